//! The stored parts of a live stream become a film.

#![cfg(test)]

use bytes::Bytes;
use nsn_shard::{
    content::{BlobId, Manifest, manifest::ShardEntry},
    live::entry_of,
};
use nsn_store::{
    BlobStore, Config, DiskExecutor, FolderLock, MetricFactory, Metrics, Origin, OriginError,
    Recording,
};
use std::{cell::Cell, future::ready, io, sync::Arc};
use tempfile::TempDir;

const PART: usize = 1000;
const SHARD: usize = 3 * PART;
const FILM: usize = 10 * PART;

/// An origin with the parts of one stream.
struct Node {
    origin: Arc<Origin>,
    recording: Recording,
    _lock: FolderLock,
    _folder: TempDir,
}

async fn record(parts: &[u8], config: &Config) -> Node {
    let folder = tempfile::tempdir().unwrap();
    let disk = DiskExecutor::new(4, Metrics::new(&MetricFactory::new(None)).unwrap());
    let files = BlobStore::new(folder.path().join("shards"), config, disk);
    let origin = Arc::new(Origin::new(files, config));
    let lock = origin.lock().await.unwrap();
    origin.load_index().await.unwrap();

    let recording = Recording::new(&origin);
    for part in parts.chunks(PART) {
        recording.add(BlobId::of(part), part.to_vec().into()).await.unwrap();
    }
    Node { origin, recording, _lock: lock, _folder: folder }
}

impl Node {
    async fn join_alone(&self, joined: &Manifest) -> Result<(), OriginError> {
        let pieces = manifest(&film(), PART);
        Recording::publish_joined(&self.origin, joined, &pieces, "show".into(), lost_sender).await
    }

    async fn publish_plain(&self, parts: &[u8]) {
        let plain = manifest(parts, PART);
        Recording::publish(&self.origin, &plain, "show".into(), lost_sender).await.unwrap();
    }
}

fn film() -> Vec<u8> {
    (0..10).flat_map(|number| [number; PART]).collect()
}

fn manifest(film: &[u8], shard_len: usize) -> Manifest {
    Manifest::new("video/mp4", film.chunks(shard_len).map(entry_of).collect()).unwrap()
}

async fn lost_sender(_: ShardEntry) -> io::Result<Bytes> {
    Err(io::ErrorKind::NotFound.into())
}

#[tokio::test]
async fn joining_fetches_only_missing_parts() {
    let film = film();
    let joined = manifest(&film, SHARD);
    let pieces = manifest(&film, PART);
    let node = record(&film[..7 * PART], &Config::default()).await;

    let fetched = Cell::new(0);
    let fetch = |entry| {
        fetched.set(fetched.get() + 1);
        let part = film.chunks(PART).find(|part| entry_of(part) == entry).unwrap();
        ready(Ok(Bytes::copy_from_slice(part)))
    };
    Recording::publish_joined(&node.origin, &joined, &pieces, "show".into(), fetch).await.unwrap();
    assert_eq!(fetched.get(), 3);

    node.recording.discard().await;
    assert_eq!(node.origin.status().bytes, (FILM + joined.encode().len()) as u64);
    for shard in film.chunks(SHARD) {
        assert_eq!(node.origin.read(BlobId::of(shard)).await.unwrap().unwrap(), shard);
    }
}

#[tokio::test]
async fn parts_still_make_a_film_after_the_sender_is_lost() {
    let film = film();
    let node = record(&film[..7 * PART], &Config::default()).await;

    assert!(node.join_alone(&manifest(&film, SHARD)).await.is_err());
    assert_eq!(node.origin.status().bytes, 7 * PART as u64);
    node.publish_plain(&film[..7 * PART]).await;
}

#[tokio::test]
async fn parts_still_make_a_film_after_a_join_fails_halfway() {
    let film = film();
    let node = record(&film, &Config::default()).await;
    let mut changed = film.clone();
    changed[2 * SHARD] ^= 1;

    for wrong in
        [manifest(&changed, SHARD), manifest(&film, SHARD + 1), manifest(&film[..SHARD], SHARD)]
    {
        let error = node.join_alone(&wrong).await.unwrap_err();
        assert!(error.to_string().contains("do not match"), "{error}");
        assert_eq!(node.origin.status().bytes, FILM as u64);
    }
    node.publish_plain(&film).await;
}

#[tokio::test]
async fn film_that_does_not_fit_beside_an_interrupted_one_is_refused_at_once() {
    let film = film();
    let node = record(&film, &Config { origin_blobs: 13, ..Config::default() }).await;
    node.publish_plain(&film[..9 * PART]).await;

    // Three joined shards and the manifest are reserved together.
    let error = node.join_alone(&manifest(&film, SHARD)).await.unwrap_err();
    assert!(matches!(error, OriginError::TooManyBlobs { needed: 4, free: 2, .. }), "{error}");
    node.publish_plain(&film).await;
}
