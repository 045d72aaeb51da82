//! Blocking file operations of a store.

mod checks;
mod metadata;
mod quarantine;
mod scan;
mod writing;

pub(super) use metadata::MetadataFiles;
pub(super) use quarantine::RestoreReport;
pub(super) use scan::KnownLen;

use super::{
    FolderLock, OpenStoreError,
    blob_store::{Damage, ReadError},
    disk::Closer,
    open_blob::OpenBlob,
    page_cache::{self, PageCacheReader, Piece},
};
use crate::{
    content::{BlobId, MAX_BLOB_LEN, Manifest},
    sync::lock,
    wire::{GROUP_LEN, Outboard, nodes_len},
};
use bytes::Bytes;
use rustix::buffer::spare_capacity;
use scan::id_of;
use std::{
    fs, io,
    io::Read,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

const LOCK: &str = "lock";
const TMP: &str = "tmp";
const QUARANTINE: &str = "quarantine";
const OUTBOARDS: &str = "outboards";

/// Maximum length of a blob that has no outboard file, and is read and hashed as a whole when it is opened. A spinning
/// disk reads about this much in the time of the seek to another file.
pub(super) const MAX_SHORT_LEN: u32 = 2 * 1024 * 1024;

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
    /// Whether this is the cache, which can fetch its blobs again. It deletes damaged files once the quarantine is
    /// full, whereas the origin's copy may be the only one.
    pub(super) is_cache: AtomicBool,
    /// How often a damaged file was taken out of the folder.
    quarantines: AtomicU64,
    /// Counter for unique names under `tmp`. Other processes are kept out by the lock.
    next: AtomicU64,
    page_cache: PageCacheReader,
    /// The lock file, as it was first seen.
    identity: OnceLock<fs::Metadata>,
    pub(super) closer: Closer,
    pub(super) faults: Mutex<Option<Faults>>,
}

impl BlobDir {
    pub(super) fn new(root: PathBuf, config: &super::Config) -> Self {
        Self {
            root,
            quarantine: config.quarantine,
            reserve: config.reserve,
            touch_after: config.touch_after,
            is_cache: AtomicBool::new(false),
            quarantines: AtomicU64::new(0),
            next: AtomicU64::new(0),
            page_cache: PageCacheReader::default(),
            identity: OnceLock::new(),
            closer: Closer::default(),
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
        let path = self.root.join(LOCK);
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
        let _ = self.identity.set(file.metadata().map_err(unusable(&path))?);

        let tmp = self.tmp();
        // Interrupted writes were never reported as stored.
        if_found(fs::remove_dir_all(&tmp)).map_err(unusable(&tmp))?;
        fs::create_dir(&tmp).map_err(unusable(&tmp))?;
        Ok(FolderLock(file))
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
        let len = self.blob_file(id)?.ok_or(ReadError::Missing)?.len;
        self.read(id, len).map(|_| len)
    }

    /// Decodes a blob of `len` bytes as a manifest; `None` if it is none. Reads only the first group of other blobs.
    pub(super) fn manifest(&self, id: BlobId, len: u32) -> Result<Option<Manifest>, ReadError> {
        let (file, _) = self.open_unused(id, len)?;
        if len > GROUP_LEN
            && !Manifest::has_manifest_prefix(&self.read_at(&file, 0, GROUP_LEN as usize)?, len)
        {
            return Ok(None);
        }
        Ok(Manifest::decode(&self.read_all(&file, id, len)?).ok())
    }

    /// Opens a blob of `len` bytes with its outboard. That of a short blob, and a missing or damaged one, is computed.
    /// This verifies the blob before a response begins, and brings it into the page cache with one access of the disk.
    /// `next` is the blob that the reader will probably open after it.
    pub(super) fn open(
        self: Arc<Self>,
        id: BlobId,
        len: u32,
        next: Option<BlobId>,
        disk: super::DiskExecutor,
        place: &'static str,
    ) -> Result<OpenBlob, ReadError> {
        let quarantines = self.quarantines();
        let file = self.open_file(id, len)?;
        if let Some(outboard) = self.read_outboard(id, len) {
            return Ok(OpenBlob::new(file, outboard, self, disk, place, quarantines));
        }

        if let Some(next) = next {
            self.read_ahead(&file, len, next);
        }
        let outboard = self.compute_outboard(&file, id, len)?;
        self.put_outboard(&outboard);
        Ok(OpenBlob::new(file, outboard, self, disk, place, quarantines).just_verified())
    }

    /// Has the kernel load a file of `len` bytes and, if that needs the disk, also the beginning of the `next` blob. The
    /// shards of a film were written one after the other, so one seek usually serves both.
    fn read_ahead(&self, file: &fs::File, len: u32, next: BlobId) {
        if !page_cache::load(file, len)
            && let Ok(next) = open_for_reading(&self.blob_path(next))
        {
            page_cache::load_window(&next, 0);
        }
    }

    fn compute_outboard(
        &self,
        file: &fs::File,
        id: BlobId,
        len: u32,
    ) -> Result<Outboard, ReadError> {
        let matching = |bytes: &[u8]| Outboard::from_blob(bytes).filter(|it| it.root() == id);
        let bytes = self.read_unverified(file, id, len)?;
        if let Some(outboard) = matching(&bytes) {
            return Ok(outboard);
        }

        let again =
            self.read_again(file, id)?.ok_or_else(|| self.quarantine(id, file, Damage::Hash))?;
        // These bytes match the id, so a different root is a memory error and not damage of the file.
        Ok(matching(&again)
            .ok_or_else(|| io::Error::other("two hashes of the same bytes differ"))?)
    }

    fn read_outboard(&self, id: BlobId, len: u32) -> Option<Outboard> {
        if len <= MAX_SHORT_LEN {
            return None;
        }

        let expected = nodes_len(len);
        self.step(Step::Read).ok()?;
        let mut nodes = Vec::with_capacity(usize::try_from(expected).ok()?);
        let file = open_for_reading(&self.outboard_path(id)).ok()?;
        file.take(u64::from(expected) + 1).read_to_end(&mut nodes).ok()?;
        Outboard::checked(id, len, nodes.into())
    }

    /// Opens a blob of `len` bytes, and marks it as used.
    fn open_file(&self, id: BlobId, len: u32) -> Result<fs::File, ReadError> {
        let (file, metadata) = self.open_unused(id, len)?;
        if self.is_cache.load(Ordering::Relaxed) {
            self.touch(&file, &metadata);
        }
        Ok(file)
    }

    fn open_unused(&self, id: BlobId, len: u32) -> Result<(fs::File, fs::Metadata), ReadError> {
        self.step(Step::Read)?;
        let file = if_found(open_for_reading(&self.blob_path(id)))?.ok_or(ReadError::Missing)?;
        let metadata = file.metadata()?;
        if metadata.len() != u64::from(len) {
            let damage = Damage::Length { expected: len, found: metadata.len() };
            // The expected length may be the wrong one: a truncated file was listed at startup, and
            // the operator has restored it since.
            if !self.is_cache.load(Ordering::Relaxed) && self.read_from_disk(&file, id)?.is_some() {
                return Err(ReadError::Corrupt(damage));
            }
            return Err(self.quarantine(id, &file, damage));
        }
        Ok((file, metadata))
    }

    /// Reads and verifies a whole blob of `len` bytes.
    fn read_all(&self, file: &fs::File, id: BlobId, len: u32) -> Result<Bytes, ReadError> {
        let bytes = self.read_unverified(file, id, len)?;
        if BlobId::of(&bytes) == id {
            return Ok(Bytes::from(bytes));
        }
        self.read_again(file, id)?.ok_or_else(|| self.quarantine(id, file, Damage::Hash))
    }

    fn read_unverified(&self, file: &fs::File, id: BlobId, len: u32) -> Result<Vec<u8>, ReadError> {
        self.read_at(file, 0, len as usize).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                self.quarantine(id, file, Damage::Length { expected: len, found: 0 })
            }
            _ => error.into(),
        })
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

/// Opens a file without updating its access time, which would cost a write. Only a file's owner may do that.
fn open_for_reading(path: &Path) -> io::Result<fs::File> {
    match fs::File::options().read(true).custom_flags(libc::O_NOATIME).open(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => fs::File::open(path),
        opened => opened,
    }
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
