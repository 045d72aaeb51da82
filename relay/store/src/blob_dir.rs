//! Blocking file operations of a store.

mod metadata;
mod quarantine;
mod scan;

pub(super) use metadata::MetadataFiles;
pub(super) use quarantine::RestoreReport;

use super::{
    FolderLock, OpenStoreError,
    blob_store::{Damage, ReadError},
    open_blob::OpenBlob,
    page_cache::{PageCacheReader, Piece},
};
use crate::{
    content::{BlobId, MAX_BLOB_LEN},
    sync::lock,
    wire::{Outboard, nodes_len},
};
use bytes::Bytes;
use rustix::buffer::spare_capacity;
use scan::id_of;
use std::{
    fs, io,
    io::{Read, Write},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

const TMP: &str = "tmp";
const QUARANTINE: &str = "quarantine";
const OUTBOARDS: &str = "outboards";

/// A file operation: one that changes the disk, or a read. Tests fail or kill the process at each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Create a folder.
    MakeFolder,
    /// Write to a temporary file.
    Write,
    /// Sync a file.
    Sync,
    /// Rename a temporary file to its final name, or move a damaged one to the quarantine.
    Rename,
    /// Sync a folder.
    SyncFolder,
    /// Delete a file.
    Remove,
    /// Read from a file.
    Read,
}

/// Fault injection for tests: called before each step, and an error fails it.
pub type Faults = Arc<dyn Fn(Step) -> io::Result<()> + Send + Sync>;

/// Hook that runs before each step that changes the disk.
static BEFORE_CHANGES: OnceLock<fn()> = OnceLock::new();

/// Installs a hook that runs before each step that changes the disk, in the whole process; only the
/// first call has an effect. For tests that kill the process at each step.
#[doc(hidden)]
pub fn before_each_change(call: fn()) {
    let _ = BEFORE_CHANGES.set(call);
}

/// A folder of blob files. [`super::blob_store`] describes the layout.
pub(super) struct BlobDir {
    pub(super) root: PathBuf,
    quarantine: usize,
    /// Disk space that stays free, in bytes.
    pub(super) reserve: u64,
    touch_after: Duration,
    /// Whether damaged files are deleted once the quarantine is full. Only the cache does so, since
    /// it can fetch its blobs again: the origin's copy may be the only one.
    pub(super) deletes_damaged: AtomicBool,
    /// How often a damaged file was taken out of the folder.
    quarantines: AtomicU64,
    /// Counter for unique names under `tmp`. Other processes are kept out by the lock.
    next: AtomicU64,
    page_cache: PageCacheReader,
    pub(super) faults: Mutex<Option<Faults>>,
}

impl BlobDir {
    pub(super) fn new(root: PathBuf, config: &super::Config) -> Self {
        Self {
            root,
            quarantine: config.quarantine,
            reserve: config.reserve,
            touch_after: config.touch_after,
            deletes_damaged: AtomicBool::new(false),
            quarantines: AtomicU64::new(0),
            next: AtomicU64::new(0),
            page_cache: PageCacheReader::default(),
            faults: Mutex::new(None),
        }
    }

    fn step(&self, step: Step) -> io::Result<()> {
        if step != Step::Read
            && let Some(call) = BEFORE_CHANGES.get()
        {
            call();
        }
        let faults = lock(&self.faults).clone();
        faults.map_or(Ok(()), |faults| faults(step))
    }

    pub(super) fn blob_path(&self, id: BlobId) -> PathBuf {
        two_levels(&self.root, id)
    }

    pub(super) fn outboard_path(&self, id: BlobId) -> PathBuf {
        two_levels(&self.root.join(OUTBOARDS), id)
    }

    fn tmp(&self) -> PathBuf {
        self.root.join(TMP)
    }

    /// Creates the folder if needed, locks it, and deletes what interrupted writes left.
    pub(super) fn lock(&self) -> Result<FolderLock, OpenStoreError> {
        let unusable = |path: &Path| {
            let path = path.to_owned();
            move |source| OpenStoreError::Unusable { path, source }
        };
        fs::create_dir_all(&self.root).map_err(unusable(&self.root))?;
        let path = self.root.join("lock");
        let file = fs::OpenOptions::new().create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(unusable(&path))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => {
                return Err(OpenStoreError::InUse { path: self.root.clone() });
            }
            Err(fs::TryLockError::Error(source)) if has_no_locks(&source) => {
                return Err(OpenStoreError::NoLocks { path: self.root.clone(), source });
            }
            Err(fs::TryLockError::Error(source)) => return Err(unusable(&path)(source)),
        }
        let tmp = self.tmp();
        // Interrupted writes were never reported as stored.
        if_found(fs::remove_dir_all(&tmp)).map_err(unusable(&tmp))?;
        fs::create_dir(&tmp).map_err(unusable(&tmp))?;
        Ok(FolderLock(file))
    }

    /// Writes a blob and then its outboard, which is computed if it is not given. Fails if less
    /// than `reserve` bytes of the disk would stay free.
    ///
    /// The blob is synced. The outboard is not: it is derived from the blob and checked against the
    /// id at each read, so one that a power failure damaged is computed again.
    pub(super) fn put(
        &self,
        id: BlobId,
        bytes: &[u8],
        outboard: Option<Outboard>,
    ) -> io::Result<()> {
        self.check_free_space(bytes.len())?;
        self.write(&self.blob_path(id), bytes, true)?;
        if let Some(outboard) = outboard.or_else(|| Outboard::from_blob(bytes)) {
            self.put_outboard(id, &outboard);
        }
        Ok(())
    }

    /// Best effort: without the outboard, the next open hashes the blob again.
    fn put_outboard(&self, id: BlobId, outboard: &Outboard) {
        if !outboard.nodes().is_empty()
            && let Err(error) = self.write(&self.outboard_path(id), outboard.nodes(), false)
        {
            tracing::debug!(target: "nsn::shards", blob = %id, %error, "cannot write an outboard");
        }
    }

    /// Writes a file completely or not at all. Unless `durable`, a power failure may leave a
    /// damaged file under its name.
    pub(super) fn write(&self, path: &Path, bytes: &[u8], durable: bool) -> io::Result<()> {
        let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        if !folder.is_dir() {
            self.step(Step::MakeFolder)?;
            fs::create_dir_all(folder)?;
            self.sync_folder(&self.root)?;
        }
        let tmp = self.tmp().join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
        let result = (|| {
            let mut file = fs::OpenOptions::new().write(true).create_new(true).open(&tmp)?;
            self.step(Step::Write)?;
            file.write_all(bytes)?;
            if durable {
                self.step(Step::Sync)?;
                file.sync_all()?;
            }
            self.step(Step::Rename)?;
            fs::rename(&tmp, path)?;
            if durable { self.sync_folder(folder) } else { Ok(()) }
        })();
        if result.is_err() {
            let _ = fs::remove_file(&tmp);
        }
        result
    }

    /// Writes a file without a name, which the system deletes when it is closed.
    pub(super) fn write_temporary(&self, bytes: &[u8]) -> io::Result<fs::File> {
        self.check_free_space(bytes.len())?;
        let path = self.tmp().join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
        let mut file =
            fs::OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
        fs::remove_file(&path)?;

        self.step(Step::Write)?;
        file.write_all(bytes)?;
        Ok(file)
    }

    /// Fails if less than `reserve` bytes of the disk would stay free after writing `len` bytes.
    pub(super) fn check_free_space(&self, len: usize) -> io::Result<()> {
        let len = u64::try_from(len).unwrap_or(u64::MAX);
        if self.free_space()? >= self.reserve.saturating_add(len) {
            return Ok(());
        }
        let message = format!(
            "less than {} MiB of the disk would stay free, which the chain needs (shards.store.reserve)",
            self.reserve >> 20
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.step(Step::SyncFolder)?;
        fs::File::open(folder)?.sync_all()
    }

    /// Deletes a blob, then its outboard. In this order an interruption leaves at most an outboard,
    /// which has no effect without its blob.
    pub(super) fn remove(&self, id: BlobId) -> io::Result<()> {
        self.step(Step::Remove)?;
        if_found(fs::remove_file(self.blob_path(id)))?;
        self.remove_outboard(id)
    }

    pub(super) fn remove_outboard(&self, id: BlobId) -> io::Result<()> {
        self.step(Step::Remove)?;
        if_found(fs::remove_file(self.outboard_path(id))).map(drop)
    }

    /// Reads and verifies a whole blob of `len` bytes.
    pub(super) fn read(&self, id: BlobId, len: u32) -> Result<Bytes, ReadError> {
        let file = self.open_file(id, len)?;
        self.read_all(&file, id, len)
    }

    /// Verifies a whole blob of `len` bytes on the disk, instead of a copy in the page cache. Leaves
    /// none there either, so that checking a large store does not displace the chain's data.
    pub(super) fn verify(&self, id: BlobId, len: u32) -> Result<(), ReadError> {
        let (file, _) = self.open_unused(id, len)?;
        drop_pages(&file);
        let read = self.read_all(&file, id, len);
        drop_pages(&file);
        read.map(|_| ())
    }

    /// Length of a blob, taken from its file instead of the index. Reads and verifies the whole
    /// file.
    pub(super) fn verified_len(&self, id: BlobId) -> Result<u32, ReadError> {
        let metadata = if_found(fs::symlink_metadata(self.blob_path(id)))?;
        let len = metadata.filter(fs::Metadata::is_file).as_ref().and_then(blob_len);
        let len = len.ok_or(ReadError::Missing)?;
        self.read(id, len).map(|_| len)
    }

    /// Opens a blob of `len` bytes with its outboard. If the outboard is missing or damaged, it is
    /// computed from the whole blob, which verifies the blob too. A blob of one group has no
    /// outboard and is always verified here, so that damage is found before a response begins.
    pub(super) fn open(
        self: Arc<Self>,
        id: BlobId,
        len: u32,
        disk: super::DiskExecutor,
        place: &'static str,
    ) -> Result<OpenBlob, ReadError> {
        let quarantines = self.quarantines();
        let file = self.open_file(id, len)?;
        let outboard = match self.read_outboard(id, len) {
            Some(outboard) => outboard,
            None => {
                let bytes = self.read_all(&file, id, len)?;
                // The bytes match the id already, so a different root is a memory error and not
                // damage of the file.
                let outboard = Outboard::from_blob(&bytes)
                    .filter(|computed| computed.root() == id)
                    .ok_or_else(|| io::Error::other("two hashes of the same bytes differ"))?;
                self.put_outboard(id, &outboard);
                outboard
            }
        };
        Ok(OpenBlob::new(file, outboard, self, disk, place, quarantines))
    }

    fn read_outboard(&self, id: BlobId, len: u32) -> Option<Outboard> {
        let expected = nodes_len(len);
        if expected == 0 {
            return None;
        }
        self.step(Step::Read).ok()?;
        let mut nodes = Vec::with_capacity(usize::try_from(expected).ok()?);
        let file = fs::File::open(self.outboard_path(id)).ok()?;
        file.take(u64::from(expected) + 1).read_to_end(&mut nodes).ok()?;
        Outboard::checked(id, len, nodes.into())
    }

    /// Opens a blob of `len` bytes, and marks it as used.
    fn open_file(&self, id: BlobId, len: u32) -> Result<fs::File, ReadError> {
        let (file, metadata) = self.open_unused(id, len)?;
        self.touch(&file, &metadata);
        Ok(file)
    }

    fn open_unused(&self, id: BlobId, len: u32) -> Result<(fs::File, fs::Metadata), ReadError> {
        self.step(Step::Read)?;
        let file = if_found(fs::File::open(self.blob_path(id)))?.ok_or(ReadError::Missing)?;
        let metadata = file.metadata()?;
        if metadata.len() != u64::from(len) {
            let damage = Damage::Length { expected: len, found: metadata.len() };
            // The expected length may be the wrong one: a truncated file was listed at startup, and
            // the operator has restored it since.
            if !self.deletes_damaged.load(Ordering::Relaxed)
                && self.read_from_disk(&file, id)?.is_some()
            {
                return Err(ReadError::Corrupt(damage));
            }
            return Err(self.quarantine(id, &file, damage));
        }
        Ok((file, metadata))
    }

    /// Reads and verifies a whole blob of `len` bytes.
    fn read_all(&self, file: &fs::File, id: BlobId, len: u32) -> Result<Bytes, ReadError> {
        let bytes = self.read_at(file, 0, len as usize).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                self.quarantine(id, file, Damage::Length { expected: len, found: 0 })
            }
            _ => error.into(),
        })?;
        if BlobId::of(&bytes) == id {
            return Ok(Bytes::from(bytes));
        }
        self.read_again(file, id)?.ok_or_else(|| self.quarantine(id, file, Damage::Hash))
    }

    /// Repeats a read whose bytes did not match the id: bad RAM or a failing controller returns
    /// wrong bytes of a file that is intact on the disk. `None` if the bytes do not match this time
    /// either.
    ///
    /// Callers still hold the buffer of the first read, so this one uses other memory.
    pub(super) fn read_again(&self, file: &fs::File, id: BlobId) -> io::Result<Option<Bytes>> {
        let read = self.read_from_disk(file, id)?;
        if read.is_some() {
            tracing::warn!(
                target: "nsn::shards", blob = %id,
                "first read of an intact blob file returned wrong bytes; check memory and disk"
            );
        }
        Ok(read)
    }

    /// Reads a whole file from the disk instead of the page cache. `None` if it does not hash to
    /// `id`.
    fn read_from_disk(&self, file: &fs::File, id: BlobId) -> io::Result<Option<Bytes>> {
        drop_pages(file);
        let Some(len) = blob_len(&file.metadata()?) else { return Ok(None) };
        match self.read_at(file, 0, len as usize) {
            Ok(bytes) => Ok((BlobId::of(&bytes) == id).then(|| Bytes::from(bytes))),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads `len` bytes from `offset` of a file.
    ///
    /// The buffer is not zeroed before. To zero a large one, jemalloc returns its pages to the
    /// system and gets new ones, which takes longer than reading the bytes from the page cache.
    pub(super) fn read_at(&self, file: &fs::File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.step(Step::Read)?;
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let done = u64::try_from(bytes.len()).map_err(io::Error::other)?;
            match rustix::io::pread(file, spare_capacity(&mut bytes), offset.saturating_add(done)) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The allocator may have provided more capacity than requested.
        bytes.truncate(len);
        Ok(bytes)
    }

    /// Reads some groups of a file from the page cache. `None` if not all of them are there.
    pub(super) fn read_cached(&self, file: &fs::File, offset: u64, groups: u32) -> Option<Piece> {
        self.step(Step::Read).ok()?;
        self.page_cache.read(file, offset, groups)
    }

    /// Updates the modification time, from which the recency order is restored at startup. Best
    /// effort: a wrong order costs a few misses.
    fn touch(&self, file: &fs::File, metadata: &fs::Metadata) {
        let now = SystemTime::now();
        let age = metadata.modified().ok().and_then(|modified| now.duration_since(modified).ok());
        if age.is_some_and(|age| age >= self.touch_after) {
            let _ = file.set_modified(now);
        }
    }

    /// Free bytes of the file system, as available to this user.
    pub(super) fn free_space(&self) -> io::Result<u64> {
        let space = rustix::fs::statvfs(&self.root)?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }
}

/// `ROOT/ab/abcd...`.
fn two_levels(root: &Path, id: BlobId) -> PathBuf {
    let name = id.to_string();
    let folder: String = name.chars().take(2).collect();
    root.join(folder).join(name)
}

/// Drops a file from the page cache. Best effort: on failure, the next read may be served from there.
fn drop_pages(file: &fs::File) {
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

/// Whether locking failed because the file system has no locks, such as NFS without a lock service.
fn has_no_locks(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let errno = Errno::from_io_error(error);
    errno.is_some_and(|errno| [Errno::NOLCK, Errno::OPNOTSUPP, Errno::NOSYS].contains(&errno))
}

/// Turns the error that a file or folder does not exist into `None`.
fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The entries of a folder; none if it does not exist.
fn entries(folder: &Path) -> io::Result<impl Iterator<Item = io::Result<fs::DirEntry>> + use<>> {
    Ok(if_found(fs::read_dir(folder))?.into_iter().flatten())
}

/// Length of a file, if a blob can have it.
fn blob_len(metadata: &fs::Metadata) -> Option<u32> {
    u32::try_from(metadata.len()).ok().filter(|len| (1..=MAX_BLOB_LEN).contains(len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_lock_support_is_recognised() {
        let error = |errno: rustix::io::Errno| io::Error::from_raw_os_error(errno.raw_os_error());
        assert!(has_no_locks(&error(rustix::io::Errno::NOLCK)));
        assert!(!has_no_locks(&error(rustix::io::Errno::ACCESS)));
    }
}
