//! Tells a fault of the disk from one of a file.
//!
//! The file `lock` identifies a store. The empty folder below a disk that is not mounted looks like a new store, so
//! `ROOT.mounted`, beside the folder, records that it has a disk of its own.

use super::{BlobDir, LOCK, drop_pages, if_found, open_for_reading};
use crate::{
    FolderLock, OpenStoreError,
    disk::{Fault, is_shortage},
};
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::{
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::PathBuf,
};

/// The file that checks write and read.
const PROBE: &str = "probe";
const PROBE_LEN: usize = 4096;

impl BlobDir {
    pub(crate) fn mount_marker(&self) -> PathBuf {
        self.root.with_extension("mounted")
    }

    /// Whether a store was found or created in the folder.
    pub(crate) fn is_identified(&self) -> bool {
        self.identity.get().is_some()
    }

    /// Locks the folder, and prepares later checks.
    pub(crate) fn adopt(&self) -> Result<FolderLock, OpenStoreError> {
        let locked = self.lock()?;

        // Without these files the checks notice less, but the store works.
        let _ = match self.has_own_disk() {
            true => fs::write(self.mount_marker(), ""),
            false => fs::remove_file(self.mount_marker()),
        };
        let probe = self.root.join(PROBE);
        if !probe.exists() {
            let _ = fs::write(probe, [0; PROBE_LEN]);
        }
        Ok(locked)
    }

    /// Checks that the store is there. Creates the folder of a new one.
    pub(crate) fn check_reads(&self, is_thorough: bool) -> io::Result<()> {
        if !self.is_identified() {
            match if_found(fs::metadata(self.root.join(LOCK)))? {
                Some(found) => _ = self.identity.set(found),
                None if self.is_unmounted() => return Err(Fault::Missing.into()),
                None => fs::create_dir_all(&self.root)?,
            }
        }
        self.check_present()?;

        // Only the probe's own sector may be bad.
        if is_thorough && self.read_probe().is_err() {
            let _ = self.write_probe();
            self.read_probe()?;
        }
        Ok(())
    }

    /// Checks that the store can take blobs.
    pub(crate) fn check_writes(&self, is_thorough: bool) -> io::Result<()> {
        if statvfs(&self.root)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Err(rustix::io::Errno::ROFS.into());
        }
        if is_thorough {
            self.write_probe()?;
        }
        self.check_free_space(0)
    }

    /// Fails with a [`Fault`] unless the folder is the one that was identified. Only then does a missing file mean that
    /// the store lacks it.
    pub(crate) fn check_present(&self) -> io::Result<()> {
        let Some(known) = self.identity.get() else { return Ok(()) };
        let found = if_found(fs::metadata(self.root.join(LOCK))).map_err(unreadable)?;
        if found.is_some_and(|found| is_same_file(known, &found)) {
            return Ok(());
        }

        match self.is_unmounted() || !self.root.exists() {
            true => Err(Fault::Missing.into()),
            false => Err(Fault::Replaced.into()),
        }
    }

    /// The fault of the disk that has caused a read error, or else that error.
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        let checked = self.check_present().and_then(|()| self.read_probe().map_err(unreadable));
        checked.err().unwrap_or(error)
    }

    pub(crate) fn write_probe(&self) -> io::Result<()> {
        self.write(self.root.join(PROBE), &[0; PROBE_LEN])
    }

    fn read_probe(&self) -> io::Result<()> {
        let Some(mut file) = if_found(open_for_reading(&self.root.join(PROBE)))? else {
            return Ok(());
        };
        drop_pages(&file);
        file.read(&mut [0; PROBE_LEN]).map(drop)
    }

    fn is_unmounted(&self) -> bool {
        self.mount_marker().exists() && !self.has_own_disk()
    }

    fn has_own_disk(&self) -> bool {
        let device = |folder| fs::metadata(folder).ok().map(|it| it.dev());
        let devices = device(self.root.as_path()).zip(self.root.parent().and_then(device));
        devices.is_some_and(|(own, parent)| own != parent)
    }
}

/// Whether two lock files are one. Mounting a disk again may change its numbers, and some file systems change the time.
fn is_same_file(known: &fs::Metadata, found: &fs::Metadata) -> bool {
    (known.dev() == found.dev() && known.ino() == found.ino())
        || known.modified().ok() == found.modified().ok()
}

fn unreadable(error: io::Error) -> io::Error {
    if is_shortage(&error) { error } else { Fault::Unreadable(error.to_string()).into() }
}
