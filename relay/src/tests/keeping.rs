//! What relays and super-nodes keep, tested through the service.

use super::{
    gateway::{ADDR, gateway, get, read},
    world::{Node, Role, config, noise, origin_and_relay, raw, read_blob, shards_of, until},
};
use crate::{
    BlobId, Refusal,
    cache::{AbsenceReason, AdmitReason, PinError, Tier},
    gateway::Playback,
    store::Step,
    wire::{Code, ExchangeError, ServedFrom},
};
use std::{fs, io, sync::Arc};

#[tokio::test(flavor = "multi_thread")]
async fn blob_is_explained_pinned_and_purged() {
    let (origin, relay) = origin_and_relay(config()).await;
    let id = origin.publish_shard(&noise(100_000, 61)).await;
    let handle = &relay.relay;
    assert_eq!(handle.explain(id).tiers, []);
    assert_eq!(handle.pin(id).await, Err(PinError::NotHeld));
    let viewer = relay.viewer().await;
    viewer.fetch(id).await.unwrap();
    relay.wait_for_fills().await;
    relay.wait_for_record(id, true).await;
    let explained = handle.explain(id);
    assert_eq!((explained.tiers, explained.len), (vec![Tier::Disk], Some(65_536)));
    assert_eq!((explained.why, explained.pinned), (Some(AdmitReason::Room), false));
    let sources = handle.explain_sources(id).await;
    let [source] = &sources[..] else { panic!("{sources:?}") };
    assert_eq!(source.peer_id, origin.relay.peer_id().to_string());
    assert!(source.named && source.connected && !source.breaker_open, "{source:?}");
    assert!(source.first_p95_ms.is_some_and(|ms| ms > 0.0), "{source:?}");
    handle.pin(id).await.unwrap();
    assert!(handle.explain(id).pinned);
    assert!(handle.unpin(id).await && !handle.unpin(id).await);
    assert!(handle.purge(id).await.unwrap() && !handle.purge(id).await.unwrap());
    relay.wait_for_record(id, false).await;
    assert!(matches!(handle.explain(id).last, Some((AbsenceReason::Purged, _))));
    assert_eq!(viewer.fetch(id).await.unwrap().1, Some(ServedFrom::Upstream));
    // A node without a cache keeps what it publishes.
    let explained = origin.relay.explain(id);
    assert_eq!((explained.tiers, explained.len), (vec![Tier::Origin], Some(65_536)));
    assert_eq!(origin.relay.explain_sources(id).await, []);
    assert!(!origin.relay.purge(id).await.unwrap() && !origin.relay.unpin(id).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_refused_by_disk_is_served_from_memory() {
    let mut settings = shards_of(4 * 1024 * 1024);
    // Space for four shards on disk, and for all of them in memory.
    settings.cache.capacity = 17 * 1024 * 1024;
    settings.cache.memory = 64 * 1024 * 1024;
    let (origin, relay) = origin_and_relay(settings).await;
    let manifest = origin.publish(&noise(24 * 1024 * 1024, 62)).await;
    let viewer = relay.viewer().await;
    for round in 0..2 {
        for part in manifest.shards() {
            let (bytes, _) = viewer.fetch(part.id.into()).await.unwrap();
            assert_eq!(BlobId::of(&bytes), part.id.into());
            relay.wait_for_fills().await;
        }
        let status = relay.status();
        assert_eq!(status.upstream_fetches, 6, "round {round}");
        assert!(status.cache.bytes <= status.cache.capacity);
    }
    let refused = &relay.metrics.store.cache_admissions_refused_total;
    assert!(refused.with_label_values(&["unwanted"]).get() >= 2);
    assert_eq!(relay.metrics.cache_write_failures_total.get(), 0);
    let hits = relay.metrics.store.cache_tier_hits_total.with_label_values(&["memory"]).get();
    assert_eq!(hits, 6);
}

/// Changes a byte in the middle of a file.
fn damage(file: &std::path::Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_found_while_sending_is_repaired_from_upstream() {
    let (origin, relay) = origin_and_relay(shards_of(4 * 1024 * 1024)).await;
    let bytes = noise(4 * 1024 * 1024, 63);
    let id = origin.publish_shard(&bytes).await;
    let viewer = relay.viewer().await;
    viewer.fetch(id).await.unwrap();
    relay.wait_for_fills().await;
    damage(&relay.file("relay", id));
    // The part before the damage is read from disk.
    let (got, source) = viewer.fetch(id).await.unwrap();
    assert!(got == bytes, "every byte is right");
    assert_eq!(source, Some(ServedFrom::Disk));
    relay.wait_for_fills().await;
    assert_eq!(relay.status().upstream_fetches, 2);
    assert_eq!(relay.metrics.store.corrupt_blobs_total.with_label_values(&["cache"]).get(), 1);
    assert!(relay.path().join("relay/quarantine").join(id.to_string()).exists());
    // The cached copy is complete again.
    assert!(viewer.fetch(id).await.unwrap().0 == bytes);
    assert_eq!(relay.status().upstream_fetches, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_blob_without_other_source_is_reset() {
    let origin = Node::start(Role::Origin, shards_of(4 * 1024 * 1024)).await;
    let id = origin.publish_shard(&noise(4 * 1024 * 1024, 64)).await;
    origin.wait_for_record(id, true).await;
    damage(&origin.file("shards", id));
    let connection = raw(&origin).await;
    let error = read_blob(&connection, id).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Reset(Code::Corrupt)), "{error}");
    origin.wait_for_record(id, false).await;
    assert_eq!(origin.refusals("damaged"), 1);
    assert_eq!(origin.metrics.store.corrupt_blobs_total.with_label_values(&["origin"]).get(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_read_failure_continues_from_upstream() {
    let (origin, relay) = origin_and_relay(shards_of(1024 * 1024)).await;
    let bytes = noise(1024 * 1024, 65);
    let id = origin.publish_shard(&bytes).await;
    let viewer = relay.viewer().await;
    viewer.fetch(id).await.unwrap();
    relay.wait_for_fills().await;
    // Reads the first groups before the disk fails.
    viewer.fetch(id).await.unwrap();
    let cache = relay.relay.shared.cache.clone().unwrap();
    cache.set_faults(Some(Arc::new(|step| match step {
        Step::Read => Err(io::Error::other("on purpose")),
        _ => Ok(()),
    })));
    assert!(viewer.fetch(id).await.unwrap().0 == bytes);
    relay.wait_for_fills().await;
    assert_eq!(relay.status().upstream_fetches, 2);
    let failures = &relay.metrics.store.disk_read_failures_total;
    assert!(failures.with_label_values(&["cache"]).get() >= 1);
    cache.set_faults(None);
    assert!(viewer.fetch(id).await.unwrap().0 == bytes);
    assert_eq!(relay.status().upstream_fetches, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_shard_is_fetched_from_another_node() {
    let origin = Node::start(Role::Origin, config()).await;
    let other = Node::start(Role::Origin, config()).await;
    origin.directory.add_everywhere(other.source());
    let bytes = noise(300_000, 66);
    let id = BlobId::from(origin.publish(&bytes).await.shards()[1].id);
    other.publish(&bytes).await;
    let file = origin.file("shards", id);
    let good = fs::read(&file).unwrap();
    damage(&file);
    let viewer = origin.viewer().await;
    viewer.fetch(id).await.unwrap_err();
    let repairs = &origin.metrics.store.origin_repairs_total;
    until(|| repairs.with_label_values(&["fetched"]).get() == 1).await;
    assert_eq!(fs::read(&file).unwrap(), good);
    assert_eq!(viewer.fetch(id).await.unwrap().0, good);
    until(|| origin.relay.contents()[0].damaged_shards == 0).await;
    assert!(origin.path().join("shards/quarantine").join(id.to_string()).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn player_waits_for_the_repair_of_a_shard() {
    let origin = Node::start(Role::Origin, config()).await;
    let other = Node::start(Role::Origin, config()).await;
    origin.directory.add_everywhere(other.source());
    let bytes = noise(50_000, 68);
    let copied = origin.publish_shard(&bytes).await;
    other.publish(&bytes).await;
    let only = origin.publish_shard(&noise(50_000, 69)).await;
    let client = gateway(&origin).connect(ADDR).unwrap();
    let playback = Playback::default();

    damage(&origin.file("shards", copied));
    let body = client.get_part(get(copied, None), &playback).await.unwrap();
    assert!(read(body).await.unwrap() == bytes);

    damage(&origin.file("shards", only));
    let refused = client.get_part(get(only, None), &playback).await.err().unwrap();
    assert_eq!(refused.refusal, Refusal::UpstreamFailed);
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_finds_the_damaged_shards_that_were_not_read() {
    let mut checking = config();
    checking.cache.scrub_rate = u64::MAX;
    let origin = Node::start(Role::Origin, checking).await;
    let other = Node::start(Role::Origin, config()).await;
    origin.directory.add_everywhere(other.source());
    until(|| origin.metrics.store.origin_checks_total.get() == 1).await;

    let bytes = noise(300_000, 66);
    other.publish(&bytes).await;
    let manifest = origin.publish(&bytes).await;
    let [read, unread] = [1, 3].map(|index| BlobId::from(manifest.shards()[index].id));
    damage(&origin.file("shards", read));
    damage(&origin.file("shards", unread));

    let viewer = origin.viewer().await;
    viewer.fetch(read).await.unwrap_err();
    let repairs = &origin.metrics.store.origin_repairs_total;
    until(|| repairs.with_label_values(&["fetched"]).get() == 2).await;
    viewer.fetch(unread).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_shard_is_damage_until_it_can_be_read() {
    let origin = Node::start(Role::Origin, config()).await;
    let id = BlobId::from(origin.publish(&noise(300_000, 68)).await.shards()[1].id);
    let (file, away) = (origin.file("shards", id), origin.path().join("away"));
    // A folder cannot be read, not even by root.
    fs::rename(&file, &away).unwrap();
    fs::create_dir(&file).unwrap();
    let viewer = origin.viewer().await;
    viewer.fetch(id).await.unwrap_err();
    until(|| origin.relay.contents()[0].damaged_shards == 1).await;
    fs::remove_dir(&file).unwrap();
    fs::rename(&away, &file).unwrap();
    viewer.fetch(id).await.unwrap();
    until(|| origin.relay.contents()[0].damaged_shards == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn content_beyond_repair_delays_no_other() {
    let origin = Node::start(Role::Origin, config()).await;
    let other = Node::start(Role::Origin, config()).await;
    origin.directory.add_everywhere(other.source());
    let viewer = origin.viewer().await;
    let repairs =
        |outcome| origin.metrics.store.origin_repairs_total.with_label_values(&[outcome]).get();
    let lost = origin.publish(&noise(20 << 16, 69)).await;
    for shard in lost.shards() {
        fs::remove_file(origin.file("shards", shard.id.into())).unwrap();
        viewer.fetch(shard.id.into()).await.unwrap_err();
    }
    until(|| repairs("failed") > 0).await;
    let bytes = noise(300_000, 70);
    other.publish(&bytes).await;
    let id = origin.publish_shard(&bytes).await;
    fs::remove_file(origin.file("shards", id)).unwrap();
    viewer.fetch(id).await.unwrap_err();
    let repaired =
        tokio::time::timeout(std::time::Duration::from_secs(30), until(|| repairs("fetched") == 1));
    repaired.await.expect("within the pause of the first content");
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_content_can_be_removed_and_purged() {
    let (origin, relay) = origin_and_relay(config()).await;
    let manifest = origin.publish(&noise(300_000, 67)).await;
    let content = manifest.id();
    let mut provided = origin.directory.provided();
    provided.wait_for(|provided| provided.len() == 6).await.unwrap();
    assert_eq!(origin.relay.manifest(content).await.as_ref(), Some(&manifest));
    let viewer = relay.viewer().await;
    viewer.fetch(content.into()).await.unwrap();
    for part in manifest.shards() {
        viewer.fetch(part.id.into()).await.unwrap();
    }
    relay.wait_for_fills().await;
    let entries = || relay.status().cache.entries;
    assert_eq!(entries(), 6);
    assert!(relay.relay.purge(content.into()).await.unwrap());
    assert_eq!(entries(), 0);
    assert_eq!(relay.relay.remove_content(content).await.unwrap(), None);

    let removed = origin.relay.remove_content(content).await.unwrap().unwrap();
    assert_eq!((removed.name.as_str(), removed.shards), ("to publish.mp4", 5));
    assert!(removed.bytes > 300_000);
    assert_eq!(origin.relay.remove_content(content).await.unwrap(), None);
    assert_eq!(origin.relay.content_info(content), None);
    provided.wait_for(|provided| provided.is_empty()).await.unwrap();
    viewer.fetch(content.into()).await.unwrap_err();
}
