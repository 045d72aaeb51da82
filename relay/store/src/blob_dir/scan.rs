//! Lists the blob files of a folder.

use super::{BlobDir, OUTBOARDS, blob_len, entries, if_found};
use crate::{BlobFile, content::BlobId};
use std::{
    collections::HashSet, fs, io, os::unix::fs::DirEntryExt, sync::atomic::Ordering,
    time::SystemTime,
};
use tokio_util::sync::CancellationToken;

/// The length of a blob, if it is known without the metadata of its file.
pub(crate) type KnownLen = dyn Fn(&BlobId) -> Option<u32> + Send + Sync;

impl BlobDir {
    /// Names of the subfolders with blobs.
    pub(crate) fn subfolders(&self) -> io::Result<Vec<String>> {
        let mut prefixes = Vec::new();
        for folder in fs::read_dir(&self.root)? {
            let folder = folder?;
            let name = folder.file_name();
            let Some(prefix) = name.to_str().filter(|name| is_prefix(name)) else { continue };
            if folder.file_type()?.is_dir() {
                prefixes.push(prefix.to_owned());
            }
        }
        Ok(prefixes)
    }

    /// The blob files of a subfolder, in no particular order. Of blobs whose length is `known`, only the name is read.
    /// This takes minutes in a large store, so it fails early after `stop`.
    pub(crate) fn scan(
        &self,
        prefix: &str,
        known: &KnownLen,
        stop: &CancellationToken,
    ) -> io::Result<Vec<BlobFile>> {
        let check_stop =
            || if stop.is_cancelled() { Err(io::ErrorKind::Interrupted) } else { Ok(()) };
        let mut found = Vec::new();
        let mut unknown = Vec::new();
        for file in fs::read_dir(self.root.join(prefix))? {
            check_stop()?;
            let file = file?;
            let name = file.file_name();
            let Some(id) = name.to_str().and_then(|name| id_of(name, prefix)) else { continue };
            match known(&id) {
                Some(len) if file.file_type()?.is_file() => {
                    found.push(BlobFile { id, len, used: None })
                }
                _ => unknown.push((id, file)),
            }
        }

        // In this order a disk reads the inodes in one sweep.
        unknown.sort_unstable_by_key(|(_, file)| file.ino());
        for (id, file) in unknown {
            check_stop()?;
            let Some(metadata) = if_found(file.metadata())? else { continue };
            found.extend(blob_file(id, &metadata));

            // A power failure leaves such files in the cache, whose check deletes them.
            if metadata.is_file()
                && blob_len(&metadata).is_none()
                && !self.is_cache.load(Ordering::Relaxed)
            {
                tracing::warn!(
                    target: "nsn::shards", path = %file.path().display(), len = metadata.len(),
                    "ignoring a file whose length is impossible for a blob"
                );
            }
        }
        Ok(found)
    }

    /// The file of one blob, if there is one.
    pub(crate) fn blob_file(&self, id: BlobId) -> io::Result<Option<BlobFile>> {
        let metadata = if_found(fs::symlink_metadata(self.blob_path(id)))?;
        Ok(metadata.and_then(|metadata| blob_file(id, &metadata)))
    }

    /// Ids of the blobs and outboards in one of the 256 subfolders: a few thousand of 32 bytes in a
    /// cache of a million blobs.
    pub(crate) fn names(&self, prefix: u8) -> io::Result<HashSet<BlobId>> {
        let prefix = hex::encode([prefix]);
        let mut names = HashSet::new();
        for root in [self.root.clone(), self.root.join(OUTBOARDS)] {
            for entry in entries(&root.join(&prefix))? {
                let name = entry?.file_name();
                names.extend(name.to_str().and_then(|name| id_of(name, &prefix)));
            }
        }
        Ok(names)
    }
}

fn is_prefix(name: &str) -> bool {
    name.len() == 2 && is_lower_hex(name)
}

fn is_lower_hex(name: &str) -> bool {
    name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The id in the name of a blob file; `None` for other files.
pub(super) fn id_of(name: &str, prefix: &str) -> Option<BlobId> {
    let mut id = [0; 32];
    if !name.starts_with(prefix) || !is_lower_hex(name) {
        return None;
    }
    hex::decode_to_slice(name, &mut id).ok()?;
    Some(BlobId(id))
}

/// `None` if it is no regular file, or its length is impossible for a blob.
fn blob_file(id: BlobId, metadata: &fs::Metadata) -> Option<BlobFile> {
    let len = blob_len(metadata).filter(|_| metadata.is_file())?;
    Some(BlobFile { id, len, used: Some(metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH)) })
}
