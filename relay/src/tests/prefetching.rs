//! Prefetching: what a relay fetches before it is requested, and what it refuses to.

use super::{
    scripted::{Step, gated, serving},
    world::{
        Node, Role, ScriptedServer, TIMEOUTS, blob, config, get_as, memory_of, noise,
        origin_and_relay, raw, shards_of, until,
    },
};
use crate::{
    AccountId, AnnouncedContent, BlobId, Config, ContentId, Sponsor,
    content::Manifest,
    wire::{Priority, ServedFrom, get_blob, send_request},
};
use std::time::Duration;

const MIB: usize = 1 << 20;

/// Announced by a peer that is bound to an account in good standing.
fn announced(manifest: &Manifest) -> AnnouncedContent {
    AnnouncedContent {
        content: manifest.id(),
        total_len: manifest.total_len(),
        shards: u32::try_from(manifest.shards().len()).unwrap(),
        by: Some(Sponsor { account: AccountId([1; 32]), score: 500 }),
    }
}

fn refused(relay: &Node, reason: &str) -> u64 {
    relay.metrics.prefetches_refused_total.with_label_values(&[reason]).get()
}

fn started(relay: &Node, cause: &str) -> u64 {
    relay.metrics.prefetches_started_total.with_label_values(&[cause]).get()
}

fn failed(relay: &Node, reason: &str) -> u64 {
    relay.metrics.prefetches_failed_total.with_label_values(&[reason]).get()
}

fn holds(relay: &Node, id: impl Into<BlobId>) -> bool {
    relay.relay.explain(id.into()).len.is_some()
}

fn shards(manifest: &Manifest) -> Vec<BlobId> {
    manifest.shards().iter().map(|part| part.id.into()).collect()
}

/// Its shards and its manifest.
fn all(manifest: &Manifest) -> Vec<BlobId> {
    shards(manifest).into_iter().chain([manifest.id().into()]).collect()
}

/// A super-node that published `bytes` in shards of 64 KiB, and a relay that fetches from it.
async fn world(bytes: &[u8], settings: Config) -> (Node, Node, Manifest) {
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(bytes).await;
    let relay = Node::relay_of([origin.source()], settings).await;
    (origin, relay, manifest)
}

fn ahead(shards: usize) -> Config {
    let mut settings = config();
    settings.warm.ahead = shards;
    settings
}

/// A source that is always busy with requests of higher priority than a prefetch.
fn busy_source(blobs: &[(BlobId, Vec<u8>)]) -> ScriptedServer {
    ScriptedServer::of(blobs, |get, reply| match get.priority {
        Priority::Prefetch => reply.after(Step::Silence),
        _ => reply,
    })
}

/// Lists a source for a content in the directory of a relay.
fn list(relay: &Node, manifest: &Manifest, source: &ScriptedServer) {
    for id in all(manifest) {
        relay.directory.add(id, source.source.clone());
    }
}

/// A content of two shards: the manifest, and all blobs.
fn film(seed: u64) -> (Manifest, Vec<(BlobId, Vec<u8>)>) {
    let blobs = vec![blob(50_000, seed), blob(50_000, seed + 1)];
    let part = |(id, bytes): &(BlobId, Vec<u8>)| crate::content::manifest::ShardEntry {
        id: crate::ShardId(*id),
        len: u32::try_from(bytes.len()).unwrap(),
    };
    let manifest = Manifest::new("video/mp4", blobs.iter().map(part).collect()).unwrap();
    let mut all = vec![(manifest.id().into(), manifest.encode())];
    all.extend(blobs);
    (manifest, all)
}

/// A node with the role of a relay, and a viewer that holds 16 MiB of its memory until dropped.
async fn half_full(settings: Config) -> (Node, impl Sized) {
    let relay = Node::start(Role::Both, settings).await;
    let big = relay.publish(&noise(16 * MIB, 7000)).await;
    let connection = raw(&relay).await;
    let held = get_blob(&connection, big.shards()[0].id.into(), true, TIMEOUTS).await.unwrap();
    (relay, (connection, held))
}

#[tokio::test(flavor = "multi_thread")]
async fn announced_content_is_prefetched_and_used() {
    let (_origin, relay, manifest) = world(&noise(200_000, 7001), config()).await;
    relay.relay.handle_announcement(announced(&manifest));
    let all = all(&manifest);
    until(|| all.iter().all(|id| holds(&relay, *id))).await;
    let count = u64::try_from(all.len()).unwrap();
    assert_eq!((started(&relay, "announced"), started(&relay, "ahead")), (count, 0));
    until(|| relay.metrics.prefetch_unread_bytes.get() > 200_000).await;

    let viewer = relay.viewer().await;
    for id in &all {
        assert_eq!(viewer.fetch(*id).await.unwrap().1, Some(ServedFrom::Disk));
    }
    until(|| relay.metrics.prefetches_used_total.get() == count).await;
    until(|| relay.metrics.prefetch_unread_bytes.get() == 0).await;
    assert_eq!(relay.fetches(), count);
    assert_eq!(relay.metrics.prefetches_wasted_total.get(), 0);
    let status = relay.status().prefetch;
    assert_eq!((status.announced, status.used, status.unread_bytes), (count, count, 0));
    // A repeated announcement has no effect.
    relay.relay.handle_announcement(announced(&manifest));
    until(|| refused(&relay, "known") == 1).await;
    assert_eq!(started(&relay, "announced"), count);
}

#[tokio::test(flavor = "multi_thread")]
async fn mismatching_manifest_stops_the_prefetch() {
    let (_origin, relay, manifest) = world(&noise(200_000, 7003), config()).await;
    let good = announced(&manifest);
    relay.relay.handle_announcement(AnnouncedContent { shards: good.shards + 1, ..good });
    until(|| refused(&relay, "untrue") == 1).await;
    assert_eq!(started(&relay, "announced"), 1, "the manifest alone");
    // A shard is no manifest.
    let shard = ContentId(shards(&manifest)[0]);
    relay.relay.handle_announcement(AnnouncedContent { content: shard, ..good });
    until(|| refused(&relay, "untrue") == 2).await;
    // No content has so many shards.
    relay.relay.handle_announcement(AnnouncedContent {
        content: ContentId(BlobId([1; 32])),
        shards: 1 << 30,
        ..good
    });
    until(|| refused(&relay, "untrue") == 3).await;
    assert_eq!(relay.fetches(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn prefetch_of_a_too_long_shard_ends() {
    let (id, bytes) = blob(16 * MIB, 7008);
    let part = crate::content::manifest::ShardEntry { id: crate::ShardId(id), len: 1 };
    let manifest = Manifest::new("video/mp4", vec![part]).unwrap();
    let blobs = [(manifest.id().into(), manifest.encode()), (id, bytes)];
    let source = serving(&blobs);
    let relay = Node::start(Role::Relay, config()).await;
    list(&relay, &manifest, &source);
    relay.relay.handle_announcement(announced(&manifest));
    until(|| refused(&relay, "untrue") == 1).await;
    relay.wait_for_fills().await;
    assert!(!holds(&relay, id));
    assert_eq!(failed(&relay, "untrue"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_prefetches_stay_within_their_share() {
    let mut settings = config();
    settings.cache.capacity = 16 * 1024 * 1024;
    settings.cache.free_headroom = 0;
    // 167,772 bytes.
    settings.warm.cache_percent = 1;
    let (_origin, relay, manifest) = world(&noise(6 * 65_536, 7006), settings).await;
    relay.relay.handle_announcement(announced(&manifest));
    until(|| refused(&relay, "share") == 4).await;
    assert_eq!(started(&relay, "announced"), 3);
    until(|| relay.metrics.prefetch_unread_bytes.get() > 131_072).await;
    assert!(relay.metrics.prefetch_unread_bytes.get() <= 167_772);
}

#[tokio::test(flavor = "multi_thread")]
async fn prefetch_does_not_displace_popular_blobs() {
    let mut settings = shards_of(4 * 1024 * 1024);
    // Space for four shards, and a little more.
    settings.cache.capacity = 17 * 1024 * 1024;
    settings.cache.free_headroom = 0;
    settings.warm.cache_percent = 100;
    let (origin, relay) = origin_and_relay(settings).await;
    let popular = origin.publish(&noise(16 * MIB, 7007)).await;
    let viewer = relay.viewer().await;
    for _ in 0..2 {
        for id in shards(&popular) {
            viewer.fetch(id).await.unwrap();
            relay.wait_for_fills().await;
        }
    }
    let new = origin.publish(&noise(8 * MIB, 7008)).await;
    relay.relay.handle_announcement(announced(&new));
    until(|| refused(&relay, "admission") == 2).await;
    assert_eq!(started(&relay, "announced"), 1, "its manifest found room");
    assert!(shards(&popular).into_iter().all(|id| holds(&relay, id)));
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_relay_starts_no_prefetch() {
    let mut settings = memory_of(32);
    settings.warm.ahead = 2;
    settings.server.shed_prefetch_above = 75;
    settings.warm.patience = Duration::from_millis(300);
    let (relay, held) = half_full(settings).await;
    let (manifest, blobs) = film(7010);
    let source = serving(&blobs);
    list(&relay, &manifest, &source);
    relay.relay.handle_announcement(announced(&manifest));
    until(|| refused(&relay, "busy") == 1).await;
    assert_eq!(source.priorities(), []);
    // Shards after a read are refused at once.
    let viewer = relay.viewer().await;
    viewer.fetch(manifest.id().into()).await.unwrap();
    viewer.fetch(shards(&manifest)[0]).await.unwrap();
    until(|| refused(&relay, "busy") >= 2).await;
    assert_eq!(started(&relay, "ahead") + started(&relay, "announced"), 0);

    drop(held);
    let (another, blobs) = film(7020);
    let source = serving(&blobs);
    list(&relay, &another, &source);
    // The server may notice a moment later that its viewer has left.
    until(|| {
        relay.relay.handle_announcement(announced(&another));
        started(&relay, "announced") > 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn overloaded_relay_cancels_its_prefetches() {
    let mut settings = memory_of(32);
    settings.server.shed_prefetch_above = 40;
    settings.warm.idle_below = 40;
    settings.warm.parallel = 1;
    let relay = Node::start(Role::Both, settings).await;
    let big = relay.publish(&noise(16 * MIB, 7030)).await;
    let (manifest, blobs) = film(7031);
    let (source, gate) = gated(&blobs);
    gate.add_permits(1);
    relay.directory.add_everywhere(source.source.clone());
    // The manifest arrives; the first shard is being fetched, and the second is queued.
    relay.relay.handle_announcement(announced(&manifest));
    until(|| source.priorities().len() == 2).await;
    assert_eq!(failed(&relay, "dropped"), 0);

    let connection = raw(&relay).await;
    let id = big.shards()[0].id.into();
    let held = get_blob(&connection, id, true, TIMEOUTS).await.unwrap();
    until(|| failed(&relay, "dropped") == 1 && refused(&relay, "busy") == 1).await;
    until(|| relay.metrics.fills_abandoned_total.get() == 1).await;
    relay.wait_for_fills().await;
    // Viewers are served nevertheless, even with the blob whose prefetch was cancelled.
    gate.add_permits(9);
    let first = shards(&manifest)[0];
    assert_eq!(relay.viewer().await.fetch(first).await.unwrap().1, Some(ServedFrom::Upstream));
    assert_eq!(held.verified(TIMEOUTS.stall).await.unwrap().len(), 16 * MIB);
    assert_eq!(source.priorities().last(), Some(&(first, Priority::Play)));
}

#[tokio::test(flavor = "multi_thread")]
async fn announcements_beyond_the_queue_are_refused() {
    let mut settings = memory_of(32);
    settings.warm.queue = 1;
    settings.server.shed_prefetch_above = 0;
    let (relay, _held) = half_full(settings).await;
    for seed in [7040, 7050] {
        relay.relay.handle_announcement(announced(&film(seed).0));
    }
    until(|| refused(&relay, "queue") == 1).await;
    assert_eq!(relay.fetches(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_content_is_not_looked_up_again_soon() {
    let mut settings = config();
    settings.fill.absent_for = Duration::from_secs(600);
    let relay = Node::start(Role::Relay, settings).await;
    let (manifest, _) = film(7060);
    relay.relay.handle_announcement(announced(&manifest));
    until(|| failed(&relay, "failed") == 1).await;
    relay.relay.handle_announcement(announced(&manifest));
    until(|| refused(&relay, "absent") == 1).await;
    assert_eq!(started(&relay, "announced"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_joins_a_running_prefetch() {
    let (manifest, blobs) = film(7070);
    let (source, gate) = gated(&blobs);
    gate.add_permits(1);
    let relay = Node::relay_of([source.source.clone()], config()).await;
    relay.relay.handle_announcement(announced(&manifest));
    until(|| source.priorities().len() == 3).await;
    assert!(source.priorities().iter().all(|(_, priority)| *priority == Priority::Prefetch));
    // Both shards are being fetched. One is requested meanwhile.
    let viewer = relay.viewer().await;
    let first = shards(&manifest)[0];
    let (fetched, ()) = tokio::join!(viewer.fetch(first), async {
        until(|| relay.metrics.prefetches_used_total.get() == 1).await;
        gate.add_permits(9);
    });
    fetched.unwrap();
    until(|| holds(&relay, first)).await;
    assert_eq!(relay.fetches(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn demand_request_upgrades_a_running_prefetch() {
    let (manifest, blobs) = film(7075);
    let source = busy_source(&blobs);
    let relay = Node::relay_of([source.source.clone()], ahead(1)).await;
    let (viewer, ids) = (relay.viewer().await, shards(&manifest));
    viewer.fetch(manifest.id().into()).await.unwrap();
    viewer.fetch(ids[0]).await.unwrap();
    until(|| source.priorities().contains(&(ids[1], Priority::Prefetch))).await;
    viewer.fetch(ids[1]).await.unwrap();
    assert_eq!(source.priorities().last(), Some(&(ids[1], Priority::Play)));
    assert_eq!(relay.fetches(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn prefetches_of_viewers_leave_fills_for_others() {
    let blobs: Vec<_> = (7076..7080).map(|seed| blob(50_000, seed)).collect();
    let ids: Vec<_> = blobs.iter().map(|(id, _)| *id).collect();
    let source = busy_source(&blobs);
    let mut settings = config();
    settings.fill.parallel = 4;
    let relay = Node::relay_of([source.source.clone()], settings).await;
    let connection = raw(&relay).await;
    let prefetch = |id| {
        let request = get_as(Priority::Prefetch, id, None);
        let connection = connection.clone();
        async move { send_request(&connection, &request, TIMEOUTS).await }
    };
    let waiting: Vec<_> = ids[..3].iter().map(|id| tokio::spawn(prefetch(*id))).collect();
    until(|| source.priorities().len() == 3).await;
    assert!(source.priorities().iter().all(|(_, priority)| *priority == Priority::Prefetch));
    prefetch(ids[3]).await.unwrap_err();
    assert_eq!(relay.refusals("prefetch"), 1);
    relay.viewer().await.fetch(ids[3]).await.unwrap();
    drop(waiting);
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_after_a_read_are_prefetched() {
    let (_origin, relay, manifest) = world(&noise(640_000, 7080), ahead(3)).await;
    let ids = shards(&manifest);
    let viewer = relay.viewer().await;
    viewer.fetch(manifest.id().into()).await.unwrap();
    viewer.fetch(ids[0]).await.unwrap();
    until(|| ids[..4].iter().all(|id| holds(&relay, *id))).await;
    // A read in the middle, as after a seek.
    viewer.fetch(ids[6]).await.unwrap();
    until(|| ids[6..].iter().all(|id| holds(&relay, *id))).await;
    assert!(!holds(&relay, ids[5]));
    for id in &ids {
        viewer.fetch(*id).await.unwrap();
        relay.wait_for_fills().await;
    }
    // Each blob was fetched once, by prefetch or on request.
    let all = u64::try_from(ids.len()).unwrap() + 1;
    until(|| relay.fetches() == all).await;
    until(|| relay.metrics.prefetch_unread_bytes.get() == 0).await;
    let used = relay.metrics.prefetches_used_total.get();
    assert_eq!(used, started(&relay, "ahead"));
    assert!(used >= 6, "{used}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_manifest_leads_to_prefetches_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(&noise(300_000, 7090)).await;
    let relay = Node::start_at(folder.path(), Role::Relay, config()).await;
    relay.directory.add_everywhere(origin.source());
    relay.viewer().await.fetch(manifest.id().into()).await.unwrap();
    until(|| holds(&relay, manifest.id())).await;
    relay.wait_for_fills().await;
    let ids = shards(&manifest);
    relay.stop().await.unwrap();

    let relay = Node::start_at(folder.path(), Role::Relay, ahead(2)).await;
    relay.directory.add_everywhere(origin.source());
    assert!(!holds(&relay, ids[0]));
    let viewer = relay.viewer().await;
    viewer.fetch(manifest.id().into()).await.unwrap();
    until(|| holds(&relay, ids[1])).await;
    viewer.fetch(ids[2]).await.unwrap();
    until(|| ids.iter().all(|id| holds(&relay, *id))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prefetch_of_a_viewer_triggers_no_further_ones() {
    let (_origin, relay, manifest) = world(&noise(300_000, 7100), ahead(3)).await;
    let ids = shards(&manifest);
    let viewer = relay.viewer().await;
    viewer.fetch(manifest.id().into()).await.unwrap();
    until(|| holds(&relay, ids[2])).await;
    let connection = raw(&relay).await;
    let request = get_as(Priority::Prefetch, ids[1], None);
    let answer = send_request(&connection, &request, TIMEOUTS).await.unwrap();
    answer.body(1 << 20, TIMEOUTS.stall, |_| {}).await.unwrap();
    // This read triggers prefetches of the three shards after it. The request before it has been
    // processed by then.
    viewer.fetch(ids[0]).await.unwrap();
    until(|| holds(&relay, ids[3])).await;
    relay.wait_for_fills().await;
    assert_eq!(relay.fetches(), 5, "the manifest and four shards");
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_prefetch_counts_as_wasted() {
    let mut settings = config();
    settings.warm.judge_after = Duration::from_millis(300);
    settings.warm.judge_every = Duration::from_millis(50);
    let (_origin, relay, manifest) = world(&noise(100_000, 7110), settings).await;
    relay.relay.handle_announcement(announced(&manifest));
    until(|| relay.metrics.prefetches_wasted_total.get() == 3).await;
    until(|| relay.metrics.prefetch_unread_bytes.get() == 0).await;
    assert_eq!(relay.metrics.prefetches_used_total.get(), 0);
    assert!(shards(&manifest).into_iter().all(|id| holds(&relay, id)), "still in the cache");
}

#[tokio::test(flavor = "multi_thread")]
async fn purged_unread_prefetch_is_wasted_at_once() {
    let mut settings = config();
    // A blob whose write takes longer than this would count as wasted too.
    settings.warm.judge_every = Duration::from_secs(2);
    let (_origin, relay, manifest) = world(&noise(60_000, 7120), settings).await;
    relay.relay.handle_announcement(announced(&manifest));
    let id = shards(&manifest)[0];
    until(|| holds(&relay, id)).await;
    relay.wait_for_fills().await;
    assert!(relay.relay.purge(id).await.unwrap());
    until(|| relay.metrics.prefetches_wasted_total.get() == 1).await;
    assert!(holds(&relay, manifest.id()));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_cache_ignores_announcements() {
    let origin = Node::start(Role::Origin, config()).await;
    let (manifest, blobs) = film(7130);
    let source = serving(&blobs);
    origin.directory.add_everywhere(source.source.clone());
    origin.relay.handle_announcement(announced(&manifest));
    origin.relay.handle_announcement(AnnouncedContent { by: None, ..announced(&manifest) });
    assert_eq!(origin.relay.status().relay, None);
    origin.stop().await.unwrap();
    assert_eq!(source.requests(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn announcement_without_good_standing_causes_no_fetch() {
    let (_origin, relay, manifest) = world(&noise(100_000, 7002), config()).await;
    let good = announced(&manifest);
    relay.relay.handle_announcement(AnnouncedContent { by: None, ..good });
    until(|| refused(&relay, "unbound") == 1).await;
    let low = Sponsor { account: AccountId([1; 32]), score: 499 };
    relay.relay.handle_announcement(AnnouncedContent { by: Some(low), ..good });
    until(|| refused(&relay, "reputation") == 1).await;
    assert_eq!(relay.metrics.upstream.upstream_fetches_total.get(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn account_over_its_hourly_budget_is_refused() {
    let mut settings = config();
    settings.warm.account_bytes = 150_000;
    let (origin, relay, manifest) = world(&noise(300_000, 7004), settings).await;
    relay.relay.handle_announcement(announced(&manifest));
    // Two shards of 64 KiB, out of five.
    until(|| refused(&relay, "account") == 3).await;
    assert_eq!(started(&relay, "announced"), 3);
    let another = origin.publish(&noise(60_000, 7005)).await;
    let good = announced(&another);
    let other = Sponsor { account: AccountId([2; 32]), score: 500 };
    relay.relay.handle_announcement(AnnouncedContent { by: Some(other), ..good });
    until(|| holds(&relay, shards(&another)[0])).await;
    assert_eq!(refused(&relay, "account"), 3);
}
