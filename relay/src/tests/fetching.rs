//! Hits, misses, ranges, and downloads of whole contents.

use super::{
    scripted::{gated, serving},
    world::{
        Node, Role, TIMEOUTS, blob, config, get_raw, noise, origin_and_relay, raw, shards_of,
        until, without_retries,
    },
};
use crate::{
    BlobId, ContentId, ProvideClass, ProviderRecord, ShardId,
    cache::PolicyKind,
    client::{Config, DownloadError, DownloadSummary, PartFile, SourceCounts, ViewError, Viewer},
    content::{Manifest, Progress, Stage, manifest::ShardEntry},
    wire::{Code, ExchangeError, ServedFrom, send_request},
};
use std::{collections::BTreeMap, fs, path::Path, time::Duration};
use tokio::sync::watch;

mod unlisted;

pub(super) fn refused(error: &ViewError) -> Option<Code> {
    match error {
        ViewError::Exchange(ExchangeError::Refused { code, .. }) => Some(*code),
        _ => None,
    }
}

/// Downloads a content into the file `out`.
async fn download(
    viewer: &Viewer,
    id: ContentId,
    out: &Path,
) -> Result<DownloadSummary, DownloadError> {
    viewer.download(&PartFile::open(out, id)?, &watch::Sender::new(Progress::START)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn miss_is_fetched_once_then_hit() {
    let (origin, relay) = origin_and_relay(config()).await;
    let manifest = origin.publish(&noise(200_000, 1)).await;
    let viewer = relay.viewer().await;
    let id = BlobId::from(manifest.shards()[1].id);
    let stored = fs::read(origin.file("shards", id)).unwrap();

    let (bytes, source) = viewer.fetch(id).await.unwrap();
    assert_eq!((&bytes[..], source), (&stored[..], Some(ServedFrom::Upstream)));
    assert_eq!(viewer.fetch(id).await.unwrap().0, bytes);
    // The second fetch may join the first fill while that is still being written.
    relay.wait_for_fills().await;
    let (again, source) = viewer.fetch(id).await.unwrap();
    assert_eq!((again, source), (bytes, Some(ServedFrom::Disk)));

    let status = relay.status();
    assert_eq!(status.upstream_fetches, 1);
    assert!(status.hits >= 1 && status.misses >= 1);
    assert_eq!(status.hits + status.misses, 3);
    // Including the hashes between its four groups, in a file of one block.
    assert_eq!((status.cache.entries, status.cache.bytes), (1, stored.len() as u64 + 4096));
    // Bytes are counted when the viewer acknowledges them, a moment later.
    until(|| relay.metrics.bytes_served_total.get() >= 3 * stored.len() as u64).await;
    let metrics = &relay.metrics;
    assert_eq!(metrics.first_byte_seconds.get_sample_count(), 3);
    assert_eq!(metrics.upstream.upstream_fetch_latency_seconds.get_sample_count(), 1);
    // This is counted even later.
    until(|| metrics.shard_serve_latency_seconds.get_sample_count() >= 3).await;
    assert_eq!(fs::read(relay.file("relay", id)).unwrap(), stored);
    assert_eq!(viewer.has(&[id, BlobId([0; 32])]).await.unwrap(), [true, false]);
    let service = viewer.status().await.unwrap();
    assert_eq!((service.origin, service.relay, service.viewers), (false, true, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn content_reaches_the_viewer_unchanged_through_a_relay() {
    let (origin, relay) = origin_and_relay(config()).await;
    let bytes = noise(24_000_001, 2);
    let manifest = origin.publish(&bytes).await;
    let shards = manifest.shards().len();
    let out = relay.path().join("out.mp4");

    let progress = watch::Sender::new(Progress::START);
    let viewer = relay.viewer().await;
    let part = PartFile::open(&out, manifest.id()).unwrap();
    let downloaded = viewer.download(&part, &progress).await.unwrap();
    assert!(fs::read(&out).unwrap() == bytes, "the bytes differ");
    assert_eq!((downloaded.shards, downloaded.resumed), (shards, 0));
    assert_eq!(downloaded.media_type, "video/mp4");
    let total = bytes.len() as u64;
    assert_eq!(*progress.borrow(), Progress { stage: Stage::Done, done: total, total });
    assert!(!relay.path().join(format!("out.mp4.{}.part", manifest.id())).exists());
    let fetches = relay.fetches();
    assert_eq!(fetches, shards as u64 + 1);

    // Another viewer is served by the relay alone.
    let again = relay.path().join("again.mp4");
    let downloaded = download(&relay.viewer().await, manifest.id(), &again).await.unwrap();
    assert!(fs::read(&again).unwrap() == bytes, "the bytes differ");
    assert_eq!(downloaded.sources.upstream, 0);
    assert_eq!(relay.fetches(), fetches);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_process_with_both_roles_serves_its_content() {
    let node = Node::start(Role::Both, config()).await;
    let bytes = noise(300_000, 3);
    let manifest = node.publish(&bytes).await;
    let out = node.path().join("out");
    let downloaded = download(&node.viewer().await, manifest.id(), &out).await.unwrap();
    assert_eq!(fs::read(&out).unwrap(), bytes);
    assert_eq!(
        downloaded.sources,
        SourceCounts { disk: manifest.shards().len() + 1, ..SourceCounts::default() }
    );
    assert_eq!(node.fetches(), 0);
    let contents = node.relay.contents();
    assert_eq!(contents.len(), 1);
    assert_eq!(contents[0].content_id, manifest.id());
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_misses_share_one_fetch() {
    const VIEWERS: usize = 50;
    let (id, bytes) = blob(100_000, 4);
    let (upstream, gate) = gated(&[(id, bytes.clone())]);
    let relay = Node::relay_of([upstream.source.clone()], config()).await;
    let viewers = futures::future::join_all((0..VIEWERS).map(|_| relay.viewer())).await;
    let fetches = viewers.iter().map(|viewer| viewer.fetch(id));
    let watching = async {
        // The source responds once all of them have missed.
        until(|| relay.metrics.cache_misses_total.get() >= VIEWERS as u64).await;
        gate.add_permits(10);
    };
    let (fetched, ()) = tokio::join!(futures::future::join_all(fetches), watching);
    for result in fetched {
        assert_eq!(result.unwrap().0, bytes);
    }
    assert_eq!(upstream.requests(), 1);
    assert_eq!(relay.fetches(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_blob_is_not_looked_up_again_soon() {
    let (origin, relay) = origin_and_relay(config()).await;
    let id = BlobId([9; 32]);
    for node in [&origin, &relay, &relay] {
        let error = node.viewer().await.fetch(id).await.unwrap_err();
        assert_eq!(refused(&error), Some(Code::NotFound), "{error}");
    }
    // The relay asks a provider that denies the blob a second time.
    assert_eq!((origin.refusals("not_found"), relay.refusals("not_found")), (3, 2));
    assert_eq!(relay.fetches(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_are_exact_and_get_code_4_outside() {
    let origin = Node::start(Role::Origin, config()).await;
    let bytes = noise(50_000, 7);
    let id = origin.publish_shard(&bytes).await;
    let connection = raw(&origin).await;
    let get = |range| get_raw(id, Some(range));
    for (at, to) in [(0, 1), (49_999, 50_000), (0, 50_000), (1234, 40_000)] {
        let (first, end) = (at as u64, to as u64);
        let answer = send_request(&connection, &get((first, end)), TIMEOUTS).await.unwrap();
        assert_eq!((answer.header().length, answer.header().total), (end - first, 50_000));
        let body = answer.body(50_000, TIMEOUTS.stall, |_| {}).await.unwrap();
        assert_eq!(&body[..], &bytes[at..to]);
    }
    for range in [(0, 50_001), (50_000, 50_001), (7, 7), (8, 7), (0, u64::MAX), (u64::MAX, 0)] {
        let error = send_request(&connection, &get(range), TIMEOUTS).await.unwrap_err();
        assert!(matches!(error, ExchangeError::Refused { code: Code::Range, .. }), "{range:?}");
    }
    assert_eq!(origin.refusals("range"), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_download_resumes() {
    let origin = Node::start(Role::Origin, config()).await;
    let bytes = noise(640_000, 8);
    let manifest = origin.publish(&bytes).await;
    let out = origin.path().join("out");
    let part = origin.path().join(format!("out.{}.part", manifest.id()));
    let foreign = origin.path().join("out.part");
    fs::write(&foreign, b"another download").unwrap();
    // Left by an earlier run: the first half, with one damaged shard, in a file that is too long.
    let mut partial_file = bytes[..320_000].to_vec();
    partial_file[70_000] ^= 1;
    partial_file.resize(900_000, 7);
    fs::write(&part, partial_file).unwrap();

    let downloaded = download(&origin.viewer().await, manifest.id(), &out).await.unwrap();
    assert_eq!(fs::read(&out).unwrap(), bytes);
    assert!(!part.exists());
    assert_eq!(fs::read(&foreign).unwrap(), b"another download");
    assert_eq!((downloaded.shards, downloaded.resumed), (10, 3));
    assert_eq!(downloaded.sources.disk, 8, "7 missing shards and the manifest");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_download_keeps_its_shards() {
    let origin = Node::start(Role::Origin, config()).await;
    let bytes = noise(640_000, 9);
    let manifest = origin.publish(&bytes).await;
    let missing = BlobId::from(manifest.shards()[9].id);
    let saved = fs::read(origin.file("shards", missing)).unwrap();
    fs::remove_file(origin.file("shards", missing)).unwrap();
    let out = origin.path().join("out");
    let settings = Config { parallel: 1, ..without_retries() };
    let viewer = Viewer::connect(origin.address(), None, settings).await.unwrap();
    let error = download(&viewer, manifest.id(), &out).await.unwrap_err();
    assert!(error.to_string().contains(&missing.to_string()), "{error}");
    assert!(!out.exists());

    // The shard is restored, and publishing again makes the service find it.
    fs::write(origin.file("shards", missing), saved).unwrap();
    let part = fs::read(origin.path().join(format!("out.{}.part", manifest.id()))).unwrap();
    assert_eq!(&part[..9 * 65536], &bytes[..9 * 65536]);
    let again = origin.publish(&bytes).await;
    assert_eq!(again.id(), manifest.id());
    let downloaded = download(&viewer, manifest.id(), &out).await.unwrap();
    assert_eq!(downloaded.resumed, 9);
    assert_eq!(downloaded.sources.disk, 2, "the missing shard and the manifest");
    assert_eq!(fs::read(&out).unwrap(), bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_manifest_fails_the_download() {
    let (shard, bytes) = blob(1000, 10);
    let with_len =
        |len| Manifest::new("a/b", vec![ShardEntry { id: ShardId(shard), len }]).unwrap();
    let manifests = [with_len(999), with_len(1001)];
    let garbage = (BlobId::of(b"no manifest"), b"no manifest".to_vec());
    let mut blobs = vec![(shard, bytes), garbage.clone()];
    blobs.extend(manifests.iter().map(|manifest| (manifest.id().into(), manifest.encode())));
    let server = serving(&blobs);
    let viewer = Viewer::connect(server.address(), None, without_retries()).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("out");
    for manifest in manifests {
        let error = download(&viewer, manifest.id(), &out).await.unwrap_err();
        assert!(matches!(error, DownloadError::ShardLen { found: 1000, .. }), "{error}");
    }
    let error = download(&viewer, ContentId(garbage.0), &out).await.unwrap_err();
    let DownloadError::Fetch { source: ViewError::Manifest(_), .. } = error else {
        panic!("{error}")
    };
    assert!(fs::read_dir(folder.path()).unwrap().next().is_none(), "no file is left");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_downloads_of_one_file_are_refused() {
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(&noise(1000, 11)).await;
    let out = origin.path().join("out");
    let viewer = origin.viewer().await;
    let part = PartFile::open(&out, manifest.id()).unwrap();
    let error = download(&viewer, manifest.id(), &out).await.unwrap_err();
    assert!(matches!(error, DownloadError::InUse(_)), "{error}");
    viewer.download(&part, &watch::Sender::new(Progress::START)).await.unwrap();
    drop(part);
    download(&viewer, manifest.id(), &out).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn eviction_respects_capacity_and_withdraws_records() {
    check_eviction(0).await;
    // The memory cache still holds blobs that the disk has evicted.
    check_eviction(64 * 1024 * 1024).await;
}

async fn check_eviction(memory: u64) {
    let mut settings = shards_of(4 * 1024 * 1024);
    settings.cache.memory = memory;
    // Four shards with the hashes between their groups.
    settings.cache.capacity = 17 * 1024 * 1024;
    settings.cache.policy = PolicyKind::Lru;
    let (origin, relay) = origin_and_relay(settings).await;
    let manifest = origin.publish(&noise(24 * 1024 * 1024, 12)).await;
    let viewer = relay.viewer().await;
    for part in manifest.shards() {
        viewer.fetch(part.id.into()).await.unwrap();
        // Concurrent writes would enter the cache in any order.
        relay.wait_for_fills().await;
        let cache = relay.status().cache;
        assert!(cache.bytes <= cache.capacity);
    }
    relay.directory.provided().wait_for(|provided| provided.len() == 4).await.unwrap();
    for part in &manifest.shards()[2..] {
        relay.wait_for_record(part.id.into(), true).await;
    }
    assert_eq!(relay.metrics.store.cache_evictions_total.get(), 2);
    assert!(relay.metrics.store.cache_utilization_percent.get() <= 100.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_relay_announces_its_cache() {
    let folder = tempfile::tempdir().unwrap();
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(&noise(200_000, 52)).await;
    let expected: BTreeMap<_, _> = manifest
        .shards()
        .iter()
        .map(|part| (ProviderRecord::Shard(part.id), ProvideClass::Cached))
        .collect();
    let relay = Node::start_at(folder.path(), Role::Relay, config()).await;
    relay.directory.add_everywhere(origin.source());
    let viewer = relay.viewer().await;
    for part in manifest.shards() {
        viewer.fetch(part.id.into()).await.unwrap();
    }
    relay.directory.provided().wait_for(|provided| *provided == expected).await.unwrap();
    relay.stop().await.unwrap();
    let relay = Node::start_at(folder.path(), Role::Relay, config()).await;
    relay.directory.provided().wait_for(|provided| *provided == expected).await.unwrap();
    let mut silent = config();
    silent.fill.announce = false;
    relay.stop().await.unwrap();
    let relay = Node::start_at(folder.path(), Role::Relay, silent).await;
    relay.viewer().await.fetch(manifest.shards()[0].id.into()).await.unwrap();
    let mut provided = relay.directory.provided();
    provided.changed().await.unwrap();
    assert!(provided.borrow().is_empty());
    relay.stop().await.unwrap();
}
