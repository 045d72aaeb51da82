//! A small disk that a test can fill, and a node whose disk is full.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use crate::{
    faults::may_mount,
    harness::{Node, Setup},
};

/// A file system in memory, mounted for the processes that are started by [`enter`](Self::enter)
/// only. It ends with the last of them.
pub(crate) struct Disk {
    /// Keeps the mount while no other process uses it.
    holder: Child,
    at: PathBuf,
}

impl Disk {
    /// Mounts a disk of `size` MiB, at most 255, at `at`. `None` without the right to mount.
    pub(crate) fn mount(at: &Path, size: u32) -> Option<Self> {
        if !may_mount() {
            return None;
        }
        fs::create_dir_all(at).unwrap();
        let script = r#"mount -t tmpfs -o "size=$1m" tmpfs "$0" && echo mounted && exec sleep inf"#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).arg(at).arg(size.to_string());
        let mut holder = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut answer = String::new();
        BufReader::new(holder.stdout.take().unwrap()).read_line(&mut answer).unwrap();
        assert_eq!(answer, "mounted\n", "unshare or mount failed");
        Some(Self { holder, at: at.to_path_buf() })
    }

    /// The command that runs another one where the disk is mounted.
    pub(crate) fn enter(&self) -> Vec<String> {
        ["nsenter", "--mount", "--target", &self.holder.id().to_string()].map(str::to_owned).into()
    }

    /// Takes all free space.
    pub(crate) fn fill(&self) {
        let more_than_fits = vec![0; 1 << 28];
        let error = fs::write(self.filler(), more_than_fits).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    }

    /// Frees the space again.
    pub(crate) fn make_room(&self) {
        fs::remove_file(self.filler()).unwrap();
    }

    /// A file on the disk, as seen from outside.
    fn filler(&self) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        root.join(self.at.strip_prefix("/").unwrap()).join("filler")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_names_its_full_disk() {
    let mut setup = Setup::dev(&["--no-overlay", "--alice"]);
    let Some(disk) = Disk::mount(&setup.base, 200) else { return };
    setup.runner = disk.enter();
    let node = Node::start(&setup);
    node.wait_height(1).await;
    assert!(node.log_text().contains("building block #0"));
    disk.fill();
    let says_cause = |log: &str| {
        let base = setup.base.to_str().unwrap();
        log.lines().any(|line| line.contains("the disk is full") && line.contains(base))
    };
    let (_, status, log) = node.wait_exit();
    assert!(status.code() == Some(1) && says_cause(&log), "{status}\n{log}");
    let refused = setup.command().output().unwrap();
    let log = String::from_utf8(refused.stderr).unwrap();
    assert!(refused.status.code() == Some(1) && says_cause(&log), "{}\n{log}", refused.status);

    disk.make_room();
    let node = Node::start(&setup);
    node.wait_height(2).await;
    assert!(!node.log_text().contains("building block #0"), "only a new database needs it");
    // Even an empty disk of this size is too small for long.
    node.wait_problem("disk_low").await;
    assert!((64e6..210e6).contains(&node.metric("nsn_disk_free_bytes")));
    assert_eq!(node.metric("nsn_disk_size_bytes"), f64::from(200 << 20));
    assert!(node.stop().1.success());
}
