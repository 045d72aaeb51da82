//! A folder of blob files on disk.
//!
//! ```text
//! ROOT/lock                   locked while a service uses the folder
//! ROOT/tmp/                   files being written; emptied at start
//! ROOT/quarantine/            damaged files, named by blob id
//! ROOT/ab/abcd...             a blob, named by its id, in a subfolder of its first two digits
//! ROOT/outboards/ab/abcd...   its outboard, if the blob is longer than 2 MiB
//! ROOT/probe                  written and read to check the disk
//! ROOT/checked                progress of the periodic check
//! ROOT/contents/abcd...       a content of the origin, named by its id
//! ROOT/publishing/...         blobs written by an unfinished publication
//! ```
//!
//! The origin syncs a blob before it gets its final name, so such a file is complete even after a power failure. The
//! cache syncs later, since it can fetch a blob again. Reads verify the bytes, by group or as a whole, so damage
//! is found before anything is served. Only groups that many viewers read from the page cache are
//! verified once a minute instead of each time.
//!
//! The outboard is a separate file, for two reasons. The blob file contains exactly the blob, so
//! any BLAKE3 tool can check it against its name. And the outboard is derived data that is checked
//! at each read: it needs no sync, and if it is damaged, the blob is hashed again. In a common
//! file, one wrong bit in the hashes would cost an origin the blob.

use super::{
    DiskExecutor, DiskHealth,
    batch::NewBlob,
    blob_dir::{BlobDir, KnownLen, MetadataFiles, RestoreReport},
    disk::{Fault, retry_on_shortage},
    inc_and_should_log,
    open_blob::{self, OpenBlob},
};
use crate::{
    Batch, Blob,
    content::{BlobId, Manifest},
    sync::lock,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use lru::LruCache;
use std::{
    collections::HashSet,
    fs, io,
    num::NonZeroUsize,
    path::PathBuf,
    sync::{Arc, Mutex, atomic::Ordering},
    time::SystemTime,
};
use tokio::{sync::MutexGuard, task::spawn_blocking};
use tokio_util::sync::CancellationToken;

/// Number of subfolders that are scanned at a time. Viewers use the disk meanwhile, and each of their reads waits for
/// one of each scan.
const PARALLEL_SCANS: usize = 2;

/// Number of locks that serialise disk changes per blob. The low bits of its id select the lock.
const STRIPES: usize = 16;

/// A folder of blob files. Clones share it.
#[derive(Clone)]
pub struct BlobStore {
    folder: Arc<BlobDir>,
    disk: DiskExecutor,
    /// The most recently read blobs, kept open: at most `store.open_files`, each with a file
    /// descriptor and up to 64 KiB of outboard. 16 MiB at the default of 256.
    open: Arc<Mutex<LruCache<BlobId, Arc<OpenBlob>>>>,
    /// Value of the metrics' `place` label: `origin` or `cache`.
    place: &'static str,
    stripes: Arc<[tokio::sync::Mutex<()>; STRIPES]>,
}

/// A blob file found by the startup scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobFile {
    /// Id from the file name. The content is verified when it is read.
    pub id: BlobId,
    /// Length in bytes.
    pub len: u32,
    /// Modification time, which reads update now and then; `None` if the metadata was not read.
    pub used: Option<SystemTime>,
}

/// Locks a folder against other processes until dropped.
#[derive(Debug)]
pub struct FolderLock(pub(super) fs::File);

impl Drop for FolderLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a process that is being started has a copy of its descriptor
        // until it runs another program.
        let _ = self.0.unlock();
    }
}

/// Why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenStoreError {
    /// The folder cannot be created, locked or listed.
    #[error(
        "cannot use the data directory {}: {source}; check that it is a directory writable by this user, or choose another base path", path.display()
    )]
    Unusable {
        /// The path that failed.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file system does not support locks.
    #[error(
        "cannot lock the data directory {}: {source}; its file system needs lock support, so start the lock service of a network file system (NFS: rpc.statd), or choose a base path on a local disk", path.display()
    )]
    NoLocks {
        /// The folder.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another process has locked the folder.
    #[error(
        "the data directory {} is in use by another process; stop that process or choose another base path", path.display()
    )]
    InUse {
        /// The locked folder.
        path: PathBuf,
    },
}

/// Why a blob could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file does not exist.
    #[error("file not found")]
    Missing,
    /// The file does not match its name. It has been moved to the quarantine.
    #[error("corrupt file: {0}")]
    Corrupt(Damage),
    /// Reading from the disk failed, which says nothing about the blob.
    #[error("disk read failed")]
    Io(#[from] io::Error),
}

/// How a file differs from its blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The length is wrong.
    #[error("length is {found} bytes, expected {expected}")]
    Length {
        /// Length when it was written, in bytes.
        expected: u32,
        /// Length now, in bytes.
        found: u64,
    },
    /// The bytes do not hash to the blob's id.
    #[error("hash does not match the file name")]
    Hash,
}

impl BlobStore {
    /// A store in the folder `root`. Does not access the disk before it is locked.
    pub fn new(root: PathBuf, config: &super::Config, disk: DiskExecutor) -> Self {
        let open =
            LruCache::sparse(NonZeroUsize::new(config.open_files).unwrap_or(NonZeroUsize::MIN));
        let folder = Arc::new(BlobDir::new(root, config));
        Self {
            folder,
            disk,
            open: Arc::new(Mutex::new(open)),
            place: "origin",
            stripes: Arc::default(),
        }
    }

    /// The same store for the cache: metrics count it as such, and damaged files are deleted once
    /// the quarantine is full.
    pub(crate) fn for_cache(self) -> Self {
        self.folder.is_cache.store(true, Ordering::Relaxed);
        Self { place: "cache", ..self }
    }

    /// Injects `faults` into each further step.
    pub(crate) fn set_faults(&self, faults: Option<super::Faults>) {
        *lock(&self.folder.faults) = faults;
    }

    /// Creates the folder if needed, locks it, and deletes what interrupted writes left.
    pub(crate) async fn lock(&self) -> Result<FolderLock, OpenStoreError> {
        self.change(|folder| Ok(folder.lock())).await.map_err(|source| self.unusable(source))?
    }

    /// Lists the blobs, and passes those of each subfolder to `found`. If the length of a blob is `known`, only its name
    /// is read; a wrong length is detected when the blob is read. Takes no place in the queue of disk operations.
    pub(crate) async fn scan(
        &self,
        known: Arc<KnownLen>,
        mut found: impl FnMut(Vec<BlobFile>),
    ) -> Result<(), OpenStoreError> {
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        let scan = |prefix: String| {
            let folder = Arc::clone(&self.folder);
            let known = Arc::clone(&known);
            let stop = stop.clone();
            let scanning = spawn_blocking(move || folder.scan(&prefix, &*known, &stop));
            async {
                let found = scanning.await?;
                match found {
                    Err(error) => self.inspect(move |_| Err(error)).await,
                    found => found,
                }
            }
        };
        let scan = &scan;

        let prefixes = retry_on_shortage(|| self.inspect(BlobDir::subfolders)).await;
        let mut scans = stream::iter(prefixes.map_err(|source| self.unusable(source))?)
            .map(|prefix| retry_on_shortage(move || scan(prefix.clone())))
            .buffer_unordered(PARALLEL_SCANS);
        while let Some(files) = scans.next().await {
            found(files.map_err(|source| self.unusable(source))?);
        }
        Ok(())
    }

    /// The file of one blob, if there is one. Its bytes are not read.
    pub(crate) async fn blob_file(&self, id: BlobId) -> io::Result<Option<BlobFile>> {
        self.inspect(move |folder| folder.blob_file(id)).await
    }

    /// Reports in the metrics whether the index of this store is loading.
    pub(crate) fn set_indexing(&self, is_indexing: bool) {
        self.metrics().store_indexing.with_label_values(&[self.place]).set(is_indexing.into());
    }

    /// Moves quarantined files that hash to their names back to their original paths. Reads the
    /// whole quarantine.
    pub(super) async fn restore(&self) -> io::Result<RestoreReport> {
        // This takes minutes, which in the queue would count as a disk that hangs.
        let folder = Arc::clone(&self.folder);
        spawn_blocking(move || folder.restore()).await?
    }

    /// Length of a blob, taken from its file instead of the index. Reads and verifies the whole
    /// file.
    pub(super) async fn verified_len(&self, id: BlobId) -> Result<u32, ReadError> {
        self.read_blob(id, move |folder| folder.verified_len(id)).await
    }

    /// Waits for the lock that the owner of the store holds while it changes a blob's file and entry.
    pub(crate) async fn lock_blob(&self, id: BlobId) -> MutexGuard<'_, ()> {
        let [first, ..] = &*self.stripes;
        self.stripes.get(stripe_of(id)).unwrap_or(first).lock().await
    }

    /// Waits for the locks of all blobs of a batch. They are taken in a fixed order, so that two batches cannot deadlock.
    pub(crate) async fn lock_batch(&self, batch: &Batch) -> Vec<MutexGuard<'_, ()>> {
        let mut guards = Vec::new();
        for (index, stripe) in self.stripes.iter().enumerate() {
            if batch.blobs().iter().any(|blob| stripe_of(blob.id) == index) {
                guards.push(stripe.lock().await);
            }
        }
        guards
    }

    /// The folder.
    pub(crate) fn root(&self) -> &std::path::Path {
        &self.folder.root
    }

    pub(super) fn metrics(&self) -> &super::Metrics {
        self.disk.metrics()
    }

    /// Wraps an error of this folder.
    pub(crate) fn unusable(&self, source: io::Error) -> OpenStoreError {
        OpenStoreError::Unusable { path: self.folder.root.clone(), source }
    }

    pub(crate) fn folder(&self) -> &Arc<BlobDir> {
        &self.folder
    }

    pub(crate) fn health(&self) -> &Arc<DiskHealth> {
        self.disk.health()
    }

    /// Closes the files that no response reads.
    pub(crate) fn close_files(&self) {
        lock(&self.open).clear();
    }

    /// Reads names or metadata on a disk thread. What it does not find is really absent from the store.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BlobDir) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let folder = Arc::clone(&self.folder);
        let read = self.disk.read(move || {
            let found = work(&folder).map_err(|error| folder.explain(error))?;
            folder.check_present().map(|()| found)
        });
        read.await?.inspect_err(|error| self.health().suspect(error))
    }

    /// Reads a blob on a disk thread. A fault of the whole disk is not blamed on its file.
    async fn read_blob<T: Send + 'static>(
        &self,
        id: BlobId,
        work: impl FnOnce(Arc<BlobDir>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let folder = Arc::clone(&self.folder);
        let read = self.disk.read(move || match work(Arc::clone(&folder)) {
            Err(ReadError::Io(error)) => Err(folder.explain(error).into()),
            Err(ReadError::Missing) => {
                folder.check_present()?;
                Err(ReadError::Missing)
            }
            other => other,
        });
        read.await.map_err(ReadError::Io).flatten().inspect_err(|error| {
            lock(&self.open).pop(&id);
            open_blob::record_read_error(&self.disk, self.place, id, error);
        })
    }

    /// Changes files on a disk thread, unless the folder is not that of the store any more.
    async fn change<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BlobDir) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let folder = Arc::clone(&self.folder);
        let writing =
            Box::pin(self.disk.write(move || folder.check_present().and_then(|()| work(&folder))));
        let written = match self.folder.is_cache.load(Ordering::Relaxed) {
            // A change that happens late costs the cache a miss at most.
            true => self.health().unless_failed(Fault::prevents_writes, writing).await,
            false => writing.await,
        };
        written?.inspect_err(|error| self.health().suspect(error))
    }

    /// Tests whether the disk accepts data.
    pub(crate) async fn write_probe(&self) -> io::Result<()> {
        self.record_write_error(self.change(BlobDir::write_probe).await)
    }

    /// Writes and syncs blobs, and replaces existing files. After a failure some of them may be there, but none in part.
    pub(crate) async fn put_all(&self, blobs: Vec<NewBlob>) -> io::Result<()> {
        self.record_write_error(self.change(move |folder| folder.put_all(&blobs)).await)
    }

    /// Writes a blob that a power failure may lose or damage until [`Self::sync_blobs`].
    pub(crate) async fn put_unsynced(&self, blob: Blob) -> io::Result<()> {
        self.record_write_error(self.change(move |folder| folder.put_unsynced(&blob)).await)
    }

    /// Syncs those of these blobs that still have files.
    pub(crate) async fn sync_blobs(&self, ids: Vec<BlobId>) -> io::Result<()> {
        self.record_write_error(self.change(move |folder| folder.sync_blobs(&ids)).await)
    }

    /// Decodes a blob of `len` bytes as a manifest; `None` if it is none. Reads only the first group of other blobs.
    pub(crate) async fn manifest(
        &self,
        id: BlobId,
        len: u32,
    ) -> Result<Option<Manifest>, ReadError> {
        self.read_blob(id, move |folder| folder.manifest(id, len)).await
    }

    /// Reads and verifies a whole blob of `len` bytes.
    ///
    /// # Errors
    /// See [`ReadError`]. A damaged file has been moved to the quarantine.
    pub async fn read(&self, id: BlobId, len: u32) -> Result<Bytes, ReadError> {
        self.read_blob(id, move |folder| folder.read(id, len)).await
    }

    /// Verifies a whole blob of `len` bytes on the disk, without a trace in the page cache.
    ///
    /// # Errors
    /// See [`ReadError`]. A damaged file has been moved to the quarantine.
    pub(crate) async fn verify(&self, id: BlobId, len: u32) -> Result<(), ReadError> {
        self.read_blob(id, move |folder| folder.verify(id, len)).await
    }

    /// Opens a blob of `len` bytes for reading by group. Recently read blobs are still open.
    ///
    /// # Errors
    /// See [`ReadError`]. A damaged file has been moved to the quarantine.
    pub(crate) async fn open_blob(&self, id: BlobId, len: u32) -> Result<Arc<OpenBlob>, ReadError> {
        self.open_with_next(id, len, None).await
    }

    /// Like [`Self::open_blob`]. If the blob is read from the disk, the `next` one is loaded into the page cache with it.
    pub(crate) async fn open_with_next(
        &self,
        id: BlobId,
        len: u32,
        next: Option<BlobId>,
    ) -> Result<Arc<OpenBlob>, ReadError> {
        if let Some(blob) = self.still_open(id, len) {
            return Ok(blob);
        }

        let disk = self.disk.clone();
        let place = self.place;
        let opened = self.read_blob(id, move |folder| folder.open(id, len, next, disk, place));
        let blob = Arc::new(opened.await?);
        lock(&self.open).put(id, Arc::clone(&blob));
        Ok(blob)
    }

    /// Writes a blob to a file that exists only as long as it is open.
    pub(crate) async fn put_temporary(&self, blob: &Blob) -> io::Result<Arc<OpenBlob>> {
        let blob = blob.clone();
        let Self { folder, disk, place, .. } = self.clone();
        let written = self.change(move |dir| {
            let file = dir.write_temporary(blob.bytes())?;
            Ok(OpenBlob::new(file, blob.outboard().clone(), folder, disk, place, dir.quarantines()))
        });
        written.await.map(Arc::new)
    }

    fn still_open(&self, id: BlobId, len: u32) -> Option<Arc<OpenBlob>> {
        let mut open = lock(&self.open);
        let blob = open.get(&id)?;
        if blob.len() != len || !blob.is_current() {
            open.pop(&id);
            return None;
        }
        Some(Arc::clone(blob))
    }

    /// Counts a failed write, and logs the first ones.
    fn record_write_error<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            let failures = &self.disk.metrics().disk_write_failures_total;
            if inc_and_should_log(&failures.with_label_values(&[self.place])) {
                tracing::warn!(
                    target: "nsn::shards", store = self.place, %error,
                    "cannot write to a store"
                );
            }
        })
    }

    /// Deletes a blob; a missing one is no error. Open readers can still read it to the end.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn remove(&self, id: BlobId) -> io::Result<()> {
        lock(&self.open).pop(&id);
        self.change(move |folder| folder.remove(id)).await
    }

    /// Ids of all blobs and outboards that have files in one of the 256 subfolders.
    pub(crate) async fn names(&self, first: u8) -> io::Result<HashSet<BlobId>> {
        self.inspect(move |folder| folder.names(first)).await
    }

    /// Free bytes of the folder's file system.
    pub(crate) async fn free_space(&self) -> io::Result<u64> {
        self.inspect(BlobDir::free_space).await
    }

    /// Fails if a blob of `len` bytes would leave less than `reserve` bytes of the disk free.
    pub(crate) async fn check_free_space(&self, len: u32) -> io::Result<()> {
        self.inspect(move |folder| folder.check_free_space(len as usize)).await
    }

    /// Free bytes of the file system beyond `store.reserve`, and that reserve.
    pub(crate) async fn usable_space(&self) -> io::Result<(u64, u64)> {
        let reserve = self.folder.reserve;
        Ok((self.free_space().await?.saturating_sub(reserve), reserve))
    }

    /// Appends to a metadata file, which is created if needed. Not synced.
    pub(crate) async fn append_metadata(&self, name: String, bytes: Vec<u8>) -> io::Result<()> {
        self.record_write_error(
            self.change(move |folder| folder.append_metadata(&name, &bytes)).await,
        )
    }

    /// Deletes a metadata file for good; a missing one is no error.
    pub(crate) async fn remove_metadata(&self, name: String) -> io::Result<()> {
        self.change(move |folder| folder.remove_metadata(&name)).await
    }

    /// Writes a metadata file, `ROOT/NAME`, as safely as a blob.
    pub(crate) async fn write_metadata(&self, name: String, bytes: Vec<u8>) -> io::Result<()> {
        let path = self.folder.root.join(name);
        self.record_write_error(self.change(move |folder| folder.write(path, &bytes)).await)
    }

    /// Reads at most `max_len` bytes of a metadata file; `None` if it does not exist.
    pub(crate) async fn read_metadata(
        &self,
        name: &str,
        max_len: u64,
    ) -> io::Result<Option<Vec<u8>>> {
        let name = name.to_owned();
        self.inspect(move |folder| folder.read_metadata(&name, max_len)).await
    }

    /// Names of the files in `ROOT/FOLDER`, in the order in which a disk reads them fastest.
    pub(super) async fn metadata_names(&self, folder: &'static str) -> io::Result<Vec<String>> {
        self.inspect(move |dir| dir.metadata_names(folder)).await
    }

    /// Names and contents of the files in `ROOT/FOLDER`, `max_len` bytes of each.
    pub(super) async fn list_metadata(
        &self,
        folder: &'static str,
        max_len: u64,
    ) -> io::Result<MetadataFiles> {
        self.inspect(move |dir| dir.list_metadata(folder, max_len)).await
    }
}

fn stripe_of(id: BlobId) -> usize {
    let [low, ..] = id.0;
    usize::from(low) % STRIPES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Config,
        testing::{World, set_modified},
    };
    use std::time::Duration;

    #[tokio::test]
    async fn restart_keeps_blobs_and_deletes_temporary_files() {
        let mut world = World::new().await;
        let (id, bytes, len) = world.put(5, 1).await;
        // Left by a process that was killed while writing.
        fs::write(world.path("tmp/7"), b"hel").unwrap();
        world.restart().await;
        assert_eq!((world.origin.status().blobs, world.origin.len_of(id)), (1, Some(len)));
        assert_eq!(fs::read_dir(world.path("tmp")).unwrap().count(), 0);
        let files = &world.files;
        assert_eq!(files.read(id, len).await.unwrap(), bytes);
        files.remove(id).await.unwrap();
        files.remove(id).await.unwrap();
        assert!(matches!(files.read(id, len).await, Err(ReadError::Missing)));
    }

    #[tokio::test]
    async fn cache_bounds_its_quarantine() {
        let world = World::with(Config { quarantine: 1, ..Config::default() }).await;
        let files = world.files.clone().for_cache();
        let quarantined = || fs::read_dir(world.path("quarantine")).unwrap().count();
        for (seed, damaged, damage) in
            [(1, "second", Damage::Hash), (2, "sec", Damage::Length { expected: 6, found: 3 })]
        {
            let (id, bytes, len) = world.put(6, seed).await;
            fs::write(world.blob_path(id), damaged).unwrap();
            let error = files.read(id, len).await.unwrap_err();
            assert!(matches!(error, ReadError::Corrupt(found) if found == damage), "{error}");
            assert!(matches!(files.read(id, len).await, Err(ReadError::Missing)));
            assert_eq!(quarantined(), 1);
            files.put(id, bytes.clone()).await.unwrap();
            assert_eq!(files.read(id, len).await.unwrap(), bytes);
        }
    }

    #[tokio::test]
    async fn scan_ignores_other_files() {
        let world = World::new().await;
        let (id, folder) = (BlobId::of(b"x"), world.path("ab"));
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("note.txt"), "mine").unwrap();
        fs::write(folder.join("ab".repeat(32)), "").unwrap();
        fs::write(folder.join(id.to_string()), "in another folder").unwrap();
        fs::write(folder.join(format!("{}AB", "ab".repeat(31))), "upper case").unwrap();
        fs::write(world.path("README"), "mine").unwrap();
        assert_eq!(world.files.list(Arc::new(|_| None)).await, []);
        assert!(folder.join("note.txt").exists());
    }

    #[tokio::test]
    async fn unusable_folder_gives_a_one_line_error() {
        let world = World::new().await;
        let path = world.file("file", b"").path;
        let files = BlobStore::new(path.clone(), &Config::default(), world.disk.clone());
        let error = files.lock().await.unwrap_err().to_string();
        assert!(error.contains("cannot use the data directory"), "{error}");
        assert!(error.contains(&path.display().to_string()), "{error}");
        assert!(!error.contains('\n'), "{error}");
    }

    #[tokio::test]
    async fn folder_is_locked_until_the_lock_is_dropped() {
        let world = World::new().await;
        let files =
            BlobStore::new(world.root.join("other"), &Config::default(), world.disk.clone());
        let lock = files.lock().await.unwrap();
        let error = files.lock().await.unwrap_err();
        assert!(matches!(error, OpenStoreError::InUse { .. }), "{error}");
        // As in a process that is being started.
        let _copy = lock.0.try_clone().unwrap();
        drop(lock);
        files.lock().await.unwrap();
    }

    #[tokio::test]
    async fn read_updates_an_old_modification_time() {
        let world = World::new().await;
        let (id, _, len) = world.put(3, 1).await;
        let (files, path) = (&world.files, world.blob_path(id));
        let old = SystemTime::now() - Duration::from_secs(7200);
        set_modified(&path, old);
        let modified = || fs::metadata(&path).unwrap().modified().unwrap();
        files.verify(id, len).await.unwrap();
        assert_eq!(modified(), old, "a check is no use");
        files.read(id, len).await.unwrap();
        assert_eq!(modified(), old, "the origin needs no order of use");
        files.clone().for_cache().read(id, len).await.unwrap();
        assert!(modified() > old);
    }
}
