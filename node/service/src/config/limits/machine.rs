//! Reads the resources of the host or container.

use std::{
    fs,
    num::NonZero,
    path::{Component, Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use rustix::process::{Resource, getrlimit};

use super::setting::convert;

/// Memory that is assumed if the system does not state it, in bytes. It gives the fixed defaults.
const ASSUMED_MEMORY: u64 = 2 << 30;

/// Descriptors that are assumed if the system states no limit: the usual maximum of Linux.
const ASSUMED_DESCRIPTORS: u64 = 1 << 20;

/// Time for which the start of the node waits for the size of a disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// The resources of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Machine {
    /// Memory in bytes.
    pub(crate) memory: u64,
    pub(crate) descriptors: u64,
    pub(crate) cores: u64,
    /// Sizes of the stores' file systems in bytes; `None` if unknown.
    pub(crate) origin_disk: Option<u64>,
    pub(crate) cache_disk: Option<u64>,
    pub(crate) is_validator: bool,
}

impl Machine {
    /// This machine, for a node that is not started yet. The SDK will raise the limit on descriptors to
    /// its maximum.
    pub(crate) fn before_start() -> Self {
        Self {
            memory: available_memory().unwrap_or(ASSUMED_MEMORY),
            descriptors: getrlimit(Resource::Nofile).maximum.unwrap_or(ASSUMED_DESCRIPTORS),
            cores: convert(thread::available_parallelism().map_or(1, NonZero::get), u64::MAX),
            origin_disk: None,
            cache_disk: None,
            is_validator: false,
        }
    }

    /// This machine, for the node in this process.
    pub(crate) fn of_node(origin_dir: &Path, cache_dir: &Path, is_validator: bool) -> Self {
        Self {
            descriptors: getrlimit(Resource::Nofile).current.unwrap_or(ASSUMED_DESCRIPTORS),
            origin_disk: disk_size(origin_dir),
            cache_disk: disk_size(cache_dir),
            is_validator,
            ..Self::before_start()
        }
    }
}

/// Size of the file system of a folder that may not exist yet, in bytes. `None` if its disk hangs.
fn disk_size(folder: &Path) -> Option<u64> {
    let folder = folder.to_owned();
    let (sender, size) = mpsc::channel();
    thread::Builder::new().spawn(move || sender.send(read_disk_size(&folder))).ok()?;
    size.recv_timeout(DISK_TIMEOUT).ok()?
}

fn read_disk_size(folder: &Path) -> Option<u64> {
    let folder = std::path::absolute(folder).ok()?;
    let disk = folder.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok())?;
    Some(disk.f_blocks.saturating_mul(disk.f_frsize)).filter(|size| *size > 0)
}

/// Memory that this process may use, in bytes: the smallest of the host's RAM and the limits of its
/// control groups. `None` if the system states neither.
pub fn available_memory() -> Option<u64> {
    available(|path| fs::read_to_string(path).ok())
}

/// Like [`available_memory`]. `read` reads a text file.
fn available(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let ram = read(Path::new("/proc/meminfo")).as_deref().and_then(total_ram);
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // The limit of a group without one is "max" in version 2, and a huge number in version 1.
    let limits =
        limit_files(&groups).into_iter().filter_map(|path| read(&path)?.trim().parse().ok());
    ram.into_iter().chain(limits).min()
}

/// `MemTotal` in the text of `/proc/meminfo`, in bytes.
fn total_ram(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

/// Files with the memory limits of this process's control groups and all groups above them, by the
/// text of `/proc/self/cgroup`. Inside a container, some of them do not exist.
fn limit_files(groups: &str) -> Vec<PathBuf> {
    let group_of = |line: &str| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, group) = rest.split_once(':')?;
        // Version 2 has one line, without controllers.
        let (root, file) = if controllers.is_empty() {
            ("/sys/fs/cgroup", "memory.max")
        } else if controllers.split(',').any(|controller| controller == "memory") {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        } else {
            return None;
        };
        // A group outside of the container's own begins with "..".
        let parts =
            Path::new(group).components().filter(|part| matches!(part, Component::Normal(_)));
        let group: PathBuf = parts.collect();
        let files = group.ancestors().map(|group| Path::new(root).join(group).join(file));
        Some(files.collect::<Vec<_>>())
    };
    groups.lines().filter_map(group_of).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;

    const GIB: u64 = 1024 * 1024 * 1024;

    fn available_with(files: &[(&str, &str)]) -> Option<u64> {
        let files: HashMap<_, _> =
            files.iter().map(|(path, text)| (PathBuf::from(path), (*text).to_owned())).collect();
        available(|path| files.get(path).cloned())
    }

    #[test]
    fn smallest_limit_above_the_process_counts() {
        let ram = ("/proc/meminfo", "MemFree: 7 kB\nMemTotal:       2097152 kB\nCached: 1 kB\n");
        assert_eq!(available_with(&[]), None);
        assert_eq!(available_with(&[ram]), Some(2 * GIB));
        let unified = [
            ram,
            ("/proc/self/cgroup", "0::/system.slice/nsn.service\n"),
            ("/sys/fs/cgroup/system.slice/nsn.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "1073741824\n"),
        ];
        assert_eq!(available_with(&unified), Some(GIB));
        // A container sees its own group as the root.
        let container =
            [ram, ("/proc/self/cgroup", "0::/\n"), ("/sys/fs/cgroup/memory.max", "536870912\n")];
        assert_eq!(available_with(&container), Some(GIB / 2));
        let version_1 = [
            ram,
            ("/proc/self/cgroup", "5:devices:/a\n4:cpu,memory:/docker/1f\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "268435456\n"),
        ];
        assert_eq!(available_with(&version_1), Some(GIB / 4));
        let unlimited = [
            ram,
            ("/proc/self/cgroup", "4:memory:/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(available_with(&unlimited), Some(2 * GIB));
    }
}
