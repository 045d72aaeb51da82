//! The quarantine: damaged files of a store, kept for inspection and restored if they are intact.

use super::{BlobDir, QUARANTINE, Step, entries, id_of, if_found};
use crate::{
    blob_store::{Damage, ReadError},
    content::BlobId,
};
use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
};

/// Result of checking the quarantine.
#[derive(Debug, Default)]
pub(crate) struct RestoreReport {
    /// Blobs whose files were intact, and are back at their original paths.
    pub(crate) restored: Vec<BlobId>,
    /// Number of damaged files that remain, except for blobs that were stored again.
    pub(crate) damaged: usize,
}

impl BlobDir {
    /// How often a damaged file was taken out of the folder. A file that was opened at a lower
    /// count may be in the quarantine, which its descriptor does not show.
    pub(crate) fn quarantines(&self) -> u64 {
        self.quarantines.load(Ordering::Acquire)
    }

    /// Moves a damaged file to the quarantine. The cache deletes it instead if the quarantine is
    /// full. If the blob was written again since `file` was opened, the new file stays.
    pub(crate) fn quarantine(&self, id: BlobId, file: &fs::File, damage: Damage) -> ReadError {
        let path = self.blob_path(id);
        let action = match self.remove_damaged(id, &path, file) {
            Ok(action) => action,
            Err(error) => return ReadError::Io(error),
        };
        self.quarantines.fetch_add(1, Ordering::Release);
        tracing::warn!(
            target: "nsn::shards", blob = %id, %damage, action,
            "blob file is corrupt"
        );
        ReadError::Corrupt(damage)
    }

    fn remove_damaged(&self, id: BlobId, path: &Path, file: &fs::File) -> io::Result<&'static str> {
        let Some(current) = if_found(fs::symlink_metadata(path))? else {
            return Ok("already gone");
        };
        let opened = file.metadata()?;
        if (current.dev(), current.ino()) != (opened.dev(), opened.ino()) {
            return Ok("already replaced");
        }
        let quarantine = self.root.join(QUARANTINE);
        if !self.is_cache.load(Ordering::Relaxed) {
            fs::create_dir_all(&quarantine)?;
            self.step(Step::Rename)?;
            // A concurrent reader of the same file may have moved it already.
            if_found(fs::rename(path, unused_name(&quarantine, id)))?;
            let _ = self.remove_outboard(id);
            return Ok("moved to the quarantine folder");
        }
        let moved = (|| {
            fs::create_dir_all(&quarantine)?;
            if fs::read_dir(&quarantine)?.count() >= self.quarantine {
                return Ok(false);
            }
            self.step(Step::Rename)?;
            fs::rename(path, quarantine.join(id.to_string()))?;
            Ok::<_, io::Error>(true)
        })();
        match moved {
            Ok(true) => {
                let _ = self.remove_outboard(id);
                Ok("moved to the quarantine folder")
            }
            Ok(false) | Err(_) => self.remove(id).map(|()| "deleted"),
        }
    }

    /// Moves quarantined files that hash to their names back to their original paths. Reads the
    /// whole quarantine.
    pub(crate) fn restore(&self) -> io::Result<RestoreReport> {
        let mut report = RestoreReport::default();
        for entry in entries(&self.root.join(QUARANTINE))? {
            let entry = entry?;
            let name = entry.file_name();
            let id = name.to_str().and_then(|name| id_of(name.split('.').next()?, ""));
            let Some(id) = id else { continue };
            let path = self.blob_path(id);
            // The blob was published again.
            if path.exists() {
                continue;
            }
            match self.restore_file(id, &entry.path(), &path) {
                Ok(true) => {
                    report.restored.push(id);
                    tracing::info!(
                        target: "nsn::shards", blob = %id,
                        "blob restored from quarantine"
                    );
                }
                Ok(false) => report.damaged += 1,
                Err(error) => {
                    tracing::warn!(
                        target: "nsn::shards", blob = %id, %error,
                        "cannot restore a blob from quarantine"
                    );
                    report.damaged += 1;
                }
            }
        }
        Ok(report)
    }

    /// Moves a quarantined file back if it is intact, and returns whether it was.
    fn restore_file(&self, id: BlobId, from: &Path, to: &Path) -> io::Result<bool> {
        if self.read_from_disk(&fs::File::open(from)?, id)?.is_none() {
            return Ok(false);
        }
        let folder = to.parent().ok_or(io::ErrorKind::InvalidInput)?;
        fs::create_dir_all(folder)?;
        self.step(Step::Rename)?;
        fs::rename(from, to)?;
        self.sync_folder(folder)?;
        Ok(true)
    }
}

/// `QUARANTINE/abcd...`, followed by `.1`, `.2` and so on if the quarantine has earlier files of
/// this blob.
fn unused_name(quarantine: &Path, id: BlobId) -> PathBuf {
    let mut path = quarantine.join(id.to_string());
    let mut number = 0_u64;
    while path.exists() {
        number += 1;
        path = quarantine.join(format!("{id}.{number}"));
    }
    path
}
