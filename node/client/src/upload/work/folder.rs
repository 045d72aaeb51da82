//! The worker's folder. It has a folder `NAME.job` for each film that is begun and not finished.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Error, disk::free_bytes, text::size};

/// The end of the name of a job's folder. Nothing else in the worker's folder is deleted.
const JOB_SUFFIX: &str = ".job";

/// Bytes of the disk that stay free, since the node may use it too.
const RESERVE: u64 = 2 << 30;

const OWNER_ONLY: u32 = 0o700;

/// The folder of `--folder`.
pub(super) struct WorkFolder {
    path: PathBuf,
    _lock: File,
}

impl WorkFolder {
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let unusable = |source| Error::File { path: path.display().to_string(), source };
        let lock = create(path).and_then(|()| File::open(path)).map_err(unusable)?;
        if matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(unusable(io::Error::other(
                "another upload worker uses it: choose another --folder",
            )));
        }

        Ok(Self { path: path.canonicalize().map_err(unusable)?, _lock: lock })
    }

    /// The folder of a job, which need not exist.
    pub(super) fn of_job(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}{JOB_SUFFIX}"))
    }

    /// Deletes the folders of the jobs that are no longer open.
    pub(super) fn retain(&self, is_open: impl Fn(&str) -> bool) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name();
            if name.to_string_lossy().strip_suffix(JOB_SUFFIX).is_some_and(|job| !is_open(job)) {
                remove_all(&entry.path())?;
            }
        }
        Ok(())
    }
}

/// Creates a folder, or empties it.
pub(super) fn create_empty(path: &Path) -> io::Result<()> {
    if path.exists() {
        remove_all(path)?;
    }
    create(path)
}

/// Deletes a folder, also if the sandbox has taken the permissions from a folder in it.
pub(super) fn remove_all(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path).or_else(|_| {
        // chmod follows no symbolic links within a folder.
        Command::new("chmod").args(["-R", "u+rwX", "--"]).arg(path).output()?;
        fs::remove_dir_all(path)
    })
}

fn create(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(OWNER_ONLY).create(path)
}

/// Fails unless the disk of a folder has `len` free bytes above its reserve.
pub(super) fn require_space(folder: &Path, len: u64) -> Result<(), Error> {
    let needed = RESERVE.saturating_add(len);
    if free_bytes(folder) >= needed {
        return Ok(());
    }
    Err(Error::Argument(format!("the disk of --folder has less than {} free", size(needed))))
}
