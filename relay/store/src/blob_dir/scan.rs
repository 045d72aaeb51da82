//! Lists the blob files of a folder.

use super::{BlobDir, OUTBOARDS, blob_len, entries, if_found};
use crate::{BlobFile, content::BlobId};
use std::{collections::HashSet, fs, io, num::NonZero, thread, time::SystemTime};

/// Maximum number of threads of the startup scan. It uses one per core, up to as many as a disk
/// serves in parallel.
const SCANNERS: usize = 8;

impl BlobDir {
    /// The blob files, in no particular order. For blobs whose length is `known`, only the file
    /// name is read, since reading the metadata takes most of the time. Several threads share the
    /// subfolders: the rest of the time is spent in the system, per name.
    pub(crate) fn scan(
        &self,
        known: &(dyn Fn(&BlobId) -> Option<u32> + Sync),
    ) -> io::Result<Vec<BlobFile>> {
        let mut prefixes = Vec::new();
        for folder in fs::read_dir(&self.root)? {
            let folder = folder?;
            let name = folder.file_name();
            let Some(prefix) = name.to_str().filter(|name| is_prefix(name)) else { continue };
            if folder.file_type()?.is_dir() {
                prefixes.push(prefix.to_owned());
            }
        }
        let threads = thread::available_parallelism().map_or(1, NonZero::get).min(SCANNERS);
        let chunk_len = prefixes.len().div_ceil(threads).max(1);
        let mut found = Vec::new();
        thread::scope(|scope| {
            let scan = |prefixes: &[String]| {
                let mut found = Vec::new();
                prefixes.iter().try_for_each(|prefix| self.scan_one(prefix, known, &mut found))?;
                Ok(found)
            };
            let running: Vec<_> =
                prefixes.chunks(chunk_len).map(|part| scope.spawn(move || scan(part))).collect();
            for part in running {
                let result =
                    part.join().unwrap_or_else(|_| Err(io::Error::other("a scan panicked")));
                found.extend(result?);
            }
            Ok(found)
        })
    }

    fn scan_one(
        &self,
        prefix: &str,
        known: &(dyn Fn(&BlobId) -> Option<u32> + Sync),
        found: &mut Vec<BlobFile>,
    ) -> io::Result<()> {
        for file in fs::read_dir(self.root.join(prefix))? {
            let file = file?;
            let name = file.file_name();
            let Some(id) = name.to_str().and_then(|name| id_of(name, prefix)) else { continue };
            match known(&id) {
                Some(len) if file.file_type()?.is_file() => {
                    found.push(BlobFile { id, len, used: None });
                }
                _ => found.extend(blob_file(&file, id)?),
            }
        }
        Ok(())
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

/// Id, length and modification time of a blob file; `None` if its length is impossible for a blob.
fn blob_file(file: &fs::DirEntry, id: BlobId) -> io::Result<Option<BlobFile>> {
    let Some(metadata) = if_found(file.metadata())?.filter(fs::Metadata::is_file) else {
        return Ok(None);
    };
    let used = metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH);
    let len = blob_len(&metadata);
    // A file system can truncate a file in a crash.
    if len.is_none() {
        tracing::warn!(
            target: "nsn::shards", path = %file.path().display(), len = metadata.len(),
            "ignoring a file whose length is impossible for a blob"
        );
    }
    Ok(len.map(|len| BlobFile { id, len, used: Some(used) }))
}
