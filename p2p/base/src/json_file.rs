//! Small JSON files for state that survives a restart.
//!
//! Files are written atomically: under a temporary name, synced, then renamed, so that a crash
//! leaves the old or the new version. A corrupt file is renamed to `.bad` with one warning, and the
//! overlay starts without that state.
//!
//! All functions but [`load`] block.

use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

/// Maximum size of a file that is read, in bytes.
const MAX_LEN: u64 = 16 << 20;

/// Reads the file; `None` if it is missing or corrupt.
pub fn read_or_quarantine<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let parsed = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => Err(error),
        Ok(meta) if meta.len() > MAX_LEN => Err(io::ErrorKind::FileTooLarge.into()),
        Ok(_) => fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    parsed
        .inspect_err(|error| {
            let quarantined = path.with_extension("bad");
            let outcome = match fs::rename(path, &quarantined) {
                Ok(()) => format!("renamed to {}", quarantined.display()),
                Err(error) => format!("cannot be renamed: {error}"),
            };
            tracing::warn!(
                target: "nsn::overlay",
                path = %path.display(),
                %error,
                old_file = outcome,
                "cannot read a state file, starting with an empty one",
            );
        })
        .ok()
}

/// Reads the file on a blocking thread; the default if it is missing or corrupt.
pub async fn load<T: DeserializeOwned + Default + Send + 'static>(path: PathBuf) -> T {
    // The task fails only if it panics or the runtime shuts down.
    let value = tokio::task::spawn_blocking(move || read_or_quarantine(&path)).await;
    value.ok().flatten().unwrap_or_default()
}

/// Writes `value` to the file and creates its folder if missing.
pub fn write<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    replace(path, &serde_json::to_vec_pretty(value)?)
}

/// Like [`write()`], for a file of another format.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(folder)?;
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    // Makes the rename durable.
    File::open(folder)?.sync_all()
}

/// Makes a new file durable: its bytes, and its name. Does nothing for pipes and devices.
pub fn sync(path: &Path) -> io::Result<()> {
    if !path.is_file() {
        return Ok(());
    }
    File::open(path)?.sync_all()?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    // Best effort: this user may not list the folder.
    let _ = File::open(folder.unwrap_or(Path::new("."))).and_then(|folder| folder.sync_all());
    Ok(())
}

/// Like [`sync`], for all files in a folder.
pub fn sync_files(folder: &Path) -> io::Result<()> {
    fs::read_dir(folder)?.try_for_each(|entry| sync(&entry?.path()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn written_value_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/list.json");
        assert_eq!(read_or_quarantine::<Vec<u32>>(&path), None);
        for list in [vec![1, 2, 3], vec![]] {
            write(&path, &list).unwrap();
            assert_eq!(read_or_quarantine::<Vec<u32>>(&path), Some(list));
        }
    }

    #[test]
    fn half_written_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("list.json");
        write(&path, &[1]).unwrap();
        fs::write(path.with_extension("new"), "[1, 2").unwrap();
        assert_eq!(read_or_quarantine::<Vec<u32>>(&path), Some(vec![1]));
        write(&path, &[3]).unwrap();
        assert_eq!(read_or_quarantine::<Vec<u32>>(&path), Some(vec![3]));
    }

    #[test]
    fn oversized_file_is_quarantined_unread() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("list.json");
        File::create(&path).unwrap().set_len(MAX_LEN + 1).unwrap();
        assert_eq!(read_or_quarantine::<Vec<u32>>(&path), None);
        assert!(!path.exists() && path.with_extension("bad").exists());
    }

    proptest! {
        #[test]
        fn arbitrary_content_never_panics(bytes: Vec<u8>) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("list.json");
            fs::write(&path, &bytes).unwrap();
            let parsed = read_or_quarantine::<Vec<u32>>(&path);
            prop_assert_eq!(path.exists(), parsed.is_some());
        }
    }
}
