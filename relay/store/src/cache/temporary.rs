//! Temporary files of blobs that the cache has not admitted.
//!
//! A player takes seconds for a shard. With a full cache, most cold shards are not admitted, and each
//! player would hold one in memory.

use super::Cache;
use crate::{Blob, OpenBlob, content::BlobId, sync::lock};
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

/// Total length of the files at which no further one is written: a shard for each of 4,096 players.
const MAX_BYTES: u64 = 4 * 1024 * 1024 * 1024;

/// The files by blob. Each ends with its last reader.
#[derive(Default)]
pub(super) struct TemporaryFiles(HashMap<BlobId, TemporaryFile>);

struct TemporaryFile {
    file: Weak<OpenBlob>,
    len: u32,
}

impl TemporaryFiles {
    fn has_space(&mut self) -> bool {
        self.0.retain(|_, entry| entry.file.strong_count() > 0);
        self.0.values().map(|entry| u64::from(entry.len)).sum::<u64>() < MAX_BYTES
    }
}

impl Cache {
    /// A temporary file with a blob, which all its readers share. `None` if the blob may still be
    /// admitted, or the disk is busy or full.
    pub async fn temporary_file(&self, blob: &Blob) -> Option<Arc<OpenBlob>> {
        let id = blob.id();
        let existing = lock(&self.temporary).0.get(&id).and_then(|entry| entry.file.upgrade());
        if existing.is_some() || self.writes.contains(id) {
            return existing;
        }

        let _permit = self.writers.try_acquire().ok()?;
        if !lock(&self.temporary).has_space() {
            return None;
        }

        let file = self.files.put_temporary(blob).await.ok()?;
        let entry = TemporaryFile { file: Arc::downgrade(&file), len: blob.len() };
        lock(&self.temporary).0.insert(id, entry);
        Some(file)
    }
}
