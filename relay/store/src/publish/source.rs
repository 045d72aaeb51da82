//! The file that is published. It must not change meanwhile, or the content would be a mixture of
//! old and new bytes.

use super::PublishError;
use crate::{
    MAX_NAME,
    content::{
        BlobId, MAX_BLOB_LEN, ShardId,
        manifest::{MAX_SHARDS, ShardEntry},
    },
};
use bytes::Bytes;
use std::{
    fs, io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

/// A file with the properties that it had when it was opened.
pub(super) struct SourceFile {
    path: PathBuf,
    file: fs::File,
    version: Version,
    shard_len: u32,
    count: u64,
}

/// What differs after a change of a file: device, inode, length and time of the last write. Not the
/// time of the last change of its metadata, which a new or removed hard link updates too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    file: (u64, u64),
    len: u64,
    modified: (i64, i64),
}

impl Version {
    fn of(metadata: &fs::Metadata) -> Self {
        Self {
            file: (metadata.dev(), metadata.ino()),
            len: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
        }
    }
}

impl SourceFile {
    /// Opens a non-empty regular file, to be split into shards of `shard_len` bytes.
    pub(super) fn open(path: PathBuf, shard_len: u32) -> Result<Self, PublishError> {
        let failed = |source| PublishError::Open { path: path.clone(), source };
        let metadata = fs::symlink_metadata(&path).map_err(failed)?;
        if !metadata.is_file() {
            return Err(PublishError::NotAFile(path));
        }
        let file = fs::File::open(&path).map_err(failed)?;
        let version = Version::of(&file.metadata().map_err(failed)?);
        // The path may have been replaced by a symbolic link in between.
        if Version::of(&metadata).file != version.file {
            return Err(PublishError::NotAFile(path));
        }
        if version.len == 0 {
            return Err(PublishError::Empty(path));
        }
        let (shard_len, count) = plan(version.len, shard_len)?;
        Ok(Self { path, file, version, shard_len, count })
    }

    /// Length in bytes.
    pub(super) fn len(&self) -> u64 {
        self.version.len
    }

    /// Number of shards.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Length of a shard in bytes.
    pub(super) fn len_of(&self, index: u64) -> u64 {
        let offset = index * u64::from(self.shard_len);
        self.version.len.saturating_sub(offset).min(u64::from(self.shard_len))
    }

    /// The last component of the path, truncated to the maximum length of a name.
    pub(super) fn name(&self) -> String {
        file_name(&self.path)
    }

    /// Reads and hashes a shard. Fails if the file has changed since it was opened.
    pub(super) fn read_shard(&self, index: u64) -> Result<(ShardEntry, Bytes), PublishError> {
        let len = u32::try_from(self.len_of(index)).map_err(io::Error::other);
        let len = len.map_err(PublishError::Read)?;
        let mut bytes = vec![0; len as usize];
        let read = self.file.read_exact_at(&mut bytes, index * u64::from(self.shard_len));
        self.check(self.file.metadata())?;
        read.map_err(PublishError::Read)?;
        Ok((ShardEntry { id: ShardId(BlobId::of(&bytes)), len }, Bytes::from(bytes)))
    }

    /// Fails if another file took this one's path, or if it has changed.
    pub(super) fn check_path(&self) -> Result<(), PublishError> {
        match fs::symlink_metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(PublishError::Changed(self.path.clone()))
            }
            metadata => self.check(metadata),
        }
    }

    fn check(&self, metadata: io::Result<fs::Metadata>) -> Result<(), PublishError> {
        if Version::of(&metadata.map_err(PublishError::Read)?) == self.version {
            Ok(())
        } else {
            Err(PublishError::Changed(self.path.clone()))
        }
    }
}

/// Length and number of a file's shards.
pub(super) fn plan(total: u64, shard_len: u32) -> Result<(u32, u64), PublishError> {
    let shard_len = shard_len.clamp(1, MAX_BLOB_LEN);
    let max_shards = u64::try_from(MAX_SHARDS).unwrap_or(u64::MAX);
    let count = total.div_ceil(u64::from(shard_len));
    if count > max_shards {
        let max = max_shards * u64::from(shard_len);
        return Err(PublishError::TooLong { len: total, shard_len, max });
    }
    Ok((shard_len, count))
}

fn file_name(path: &Path) -> String {
    let mut name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    name.truncate(name.floor_char_boundary(MAX_NAME));
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_too_long_for_a_manifest_is_refused() {
        let max = u64::try_from(MAX_SHARDS).unwrap() * 1000;
        assert!(matches!(plan(max, 1000), Ok((1000, count)) if count == MAX_SHARDS as u64));
        assert!(matches!(plan(max + 1, 1000), Err(PublishError::TooLong { .. })));
    }

    #[test]
    fn long_names_are_truncated_at_a_character() {
        let name = file_name(Path::new(&format!("/tmp/{}", "é".repeat(200))));
        assert_eq!(name, "é".repeat(127));
    }
}
