//! Fixtures of the tests: blobs, and an origin with its folder.

use crate::{
    Blob, BlobFile, BlobStore, Config, DiskExecutor, FolderLock, Metrics, Origin,
    batch::NewBlob,
    blob_dir::KnownLen,
    content::{BlobId, ContentId, Manifest, Progress, ShardId},
    noise::noise,
    publish::{self, PublishError, PublishRequest, Published},
    wire::Outboard,
};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};
use tempfile::TempDir;
use tokio::sync::watch;

/// A pseudo-random blob.
pub(crate) fn sample(len: usize, seed: u64) -> Arc<Blob> {
    blob_of(noise(len, seed))
}

/// A blob that repeats one byte, which is never zero. It is made much faster than a pseudo-random one.
pub(crate) fn repeated(len: usize, seed: u8) -> Arc<Blob> {
    blob_of(vec![seed + 1; len])
}

fn blob_of(bytes: Vec<u8>) -> Arc<Blob> {
    let outboard = Outboard::from_blob(&bytes).unwrap();
    Arc::new(Blob::new(outboard.root(), bytes.into(), outboard).unwrap())
}

/// The file of a blob in the folder of a store.
pub(crate) fn blob_path(folder: &Path, id: BlobId) -> PathBuf {
    let name = id.to_string();
    folder.join(&name[..2]).join(name)
}

pub(crate) fn set_modified(file: &Path, time: SystemTime) {
    fs::File::options().write(true).open(file).unwrap().set_modified(time).unwrap();
}

impl BlobStore {
    pub(crate) async fn put(&self, id: BlobId, bytes: bytes::Bytes) -> std::io::Result<()> {
        self.put_all(vec![NewBlob { id, bytes }]).await
    }

    pub(crate) async fn list(&self, known: Arc<KnownLen>) -> Vec<BlobFile> {
        let mut found = Vec::new();
        self.scan(known, |files| found.extend(files)).await.unwrap();
        found
    }
}

/// An open origin in the folder `ROOT/shards`.
pub(crate) struct World {
    pub(crate) root: PathBuf,
    pub(crate) disk: DiskExecutor,
    pub(crate) files: BlobStore,
    pub(crate) origin: Arc<Origin>,
    pub(crate) publishing: publish::Config,
    pub(crate) progress: watch::Sender<Progress>,
    config: Config,
    lock: Option<FolderLock>,
    temporary: Option<TempDir>,
}

impl World {
    pub(crate) async fn new() -> Self {
        Self::with(Config::default()).await
    }

    pub(crate) async fn with(config: Config) -> Self {
        let root = tempfile::tempdir().unwrap();
        let world = Self::open(root.path(), config, 0).await;
        Self { temporary: Some(root), ..world }
    }

    /// Opens the origin for the chain whose hash repeats this byte. It publishes shards of 1,000 bytes.
    pub(crate) async fn open(root: &Path, config: Config, chain: u8) -> Self {
        let world = Self::unindexed(root, config, chain).await;
        world.origin.load_index().await.unwrap();
        world
    }

    async fn unindexed(root: &Path, config: Config, chain: u8) -> Self {
        let disk = DiskExecutor::new(4, Metrics::unregistered());
        let files = BlobStore::new(root.join("shards"), &config, disk.clone());
        let origin = Arc::new(Origin::new(files.clone(), &config).for_chain([chain; 32]));
        let lock = Some(origin.lock().await.unwrap());
        let publishing = publish::Config { shard_len: 1000, ..Default::default() };
        let (root, progress) = (root.to_owned(), watch::Sender::new(Progress::START));
        Self { root, disk, files, origin, publishing, progress, config, lock, temporary: None }
    }

    pub(crate) async fn restart(&mut self) {
        self.restart_on(0).await;
    }

    pub(crate) async fn restart_on(&mut self, chain: u8) {
        self.restart_unindexed(chain).await;
        self.origin.load_index().await.unwrap();
    }

    pub(crate) async fn restart_unindexed(&mut self, chain: u8) {
        self.lock = None;
        let world = Self::unindexed(&self.root, self.config.clone(), chain).await;
        *self = Self { temporary: self.temporary.take(), ..world };
    }

    /// A file or folder of the store.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.files.root().join(name)
    }

    pub(crate) fn blob_path(&self, id: impl Into<BlobId>) -> PathBuf {
        blob_path(self.files.root(), id.into())
    }

    /// Writes a file to publish.
    pub(crate) fn file(&self, name: &str, bytes: &[u8]) -> PublishRequest {
        let path = self.root.join(name);
        fs::write(&path, bytes).unwrap();
        PublishRequest::new(path)
    }

    pub(crate) async fn try_publish(
        &self,
        request: PublishRequest,
    ) -> Result<(Published, Vec<ShardId>), PublishError> {
        publish::publish(request, &self.publishing, &self.origin, &self.disk, &self.progress).await
    }

    pub(crate) async fn publish(&self, name: &str, bytes: &[u8]) -> (ContentId, Vec<ShardId>) {
        let (published, shards) = self.try_publish(self.file(name, bytes)).await.unwrap();
        (published.content_id, shards)
    }

    /// Reads a whole content. Returns its shards and its bytes.
    pub(crate) async fn read(&self, id: ContentId) -> (Vec<ShardId>, Vec<u8>) {
        let manifest = self.origin.read(id.into()).await.unwrap().unwrap();
        let (mut shards, mut bytes) = (Vec::new(), Vec::new());
        for shard in Manifest::decode(&manifest).unwrap().shards() {
            shards.push(shard.id);
            bytes.extend(self.origin.read(shard.id.into()).await.unwrap().unwrap());
        }
        (shards, bytes)
    }
}
