//! Contents of which the directory lists only a part.

use super::{super::world::Options, *};
use crate::client::Address;
use libp2p::identity::Keypair;

/// A super-node with a film of 100 shards, of which its directory carries 50 records.
async fn start_origin() -> (Node, Manifest, Vec<u8>) {
    let origin = Node::start(Role::Origin, config()).await;
    let bytes = noise(100 * 65_536, 60);
    let manifest = origin.publish(&bytes).await;
    assert_eq!(manifest.shards().len(), 100);
    (origin, manifest, bytes)
}

/// Lists the content and its first 49 shards in a relay's directory.
fn list_50_records(relay: &Node, origin: &Node, manifest: &Manifest) {
    relay.directory.add(manifest.id().into(), origin.source());
    for part in &manifest.shards()[..49] {
        relay.directory.add(part.id.into(), origin.source());
    }
}

/// A shard that the directory does not list.
fn unlisted(manifest: &Manifest) -> BlobId {
    manifest.shards()[70].id.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn content_with_unlisted_shards_arrives_whole() {
    let (origin, manifest, bytes) = start_origin().await;
    let relay = Node::start(Role::Relay, config()).await;
    list_50_records(&relay, &origin, &manifest);
    let out = relay.path().join("out");
    let downloaded = download(&relay.viewer().await, manifest.id(), &out).await.unwrap();
    assert!(fs::read(&out).unwrap() == bytes, "the bytes differ");
    assert_eq!(downloaded.sources.upstream + downloaded.sources.memory, 101);
    assert_eq!(relay.upstream_failures("not_found"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_relay_finds_unlisted_shards() {
    let (origin, manifest, _) = start_origin().await;
    let folder = tempfile::tempdir().unwrap();
    let relay = Node::start_at(folder.path(), Role::Relay, config()).await;
    list_50_records(&relay, &origin, &manifest);
    relay.viewer().await.manifest(manifest.id()).await.unwrap();
    until(|| relay.status().cache.entries == 1).await;
    relay.stop().await.unwrap();

    let relay = Node::start_at(folder.path(), Role::Relay, config()).await;
    list_50_records(&relay, &origin, &manifest);
    // This viewer asks for the shard alone, and not for the manifest again.
    relay.viewer().await.fetch(unlisted(&manifest)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_is_not_found_without_its_manifest() {
    let (origin, manifest, _) = start_origin().await;
    let relay = Node::start(Role::Relay, config()).await;
    list_50_records(&relay, &origin, &manifest);
    let viewer = relay.viewer().await;
    let error = viewer.fetch(unlisted(&manifest)).await.unwrap_err();
    assert_eq!(refused(&error), Some(Code::NotFound), "{error}");
    viewer.manifest(manifest.id()).await.unwrap();
    // The relay no longer remembers that it did not find the shard.
    until(|| relay.status().cache.entries == 1).await;
    viewer.fetch(unlisted(&manifest)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_continues_at_another_relay() {
    let (origin, manifest, bytes) = start_origin().await;
    let first = Node::start(Role::Relay, config()).await;
    list_50_records(&first, &origin, &manifest);
    let (identity, mut later) = (Keypair::generate_ed25519(), config());
    later.server.listen_addr.set_port(nsn_base::host::free_port());
    let second = Address { socket: later.server.listen_addr, peer: identity.public().to_peer_id() };
    let mut settings = Config { parallel: 1, ..Config::default() };
    settings.pool.connect_timeout = Duration::from_millis(300);
    settings.pool.unanswered = Duration::from_millis(200);
    let viewer = Viewer::connect(first.address(), None, settings).await.unwrap();
    viewer.set_alternatives(vec![second]);
    viewer.manifest(manifest.id()).await.unwrap();
    first.kill().await;
    // The second relay has not seen the manifest, so the viewer requests it there too.
    let span = manifest.spans().nth(70).unwrap();
    let (fetched, _second) = tokio::join!(viewer.fetch_span(span), async {
        // It starts after the viewer has tried it in vain.
        viewer.stalled().wait_for(Option::is_some).await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        let options = Options { identity: Some(identity), ..Options::default() };
        let second = Node::start_with(Role::Relay, later, options).await;
        list_50_records(&second, &origin, &manifest);
        second
    });
    assert_eq!(fetched.unwrap().0, bytes[70 * 65_536..71 * 65_536]);
}

#[tokio::test(flavor = "multi_thread")]
async fn thousand_missing_shards_cause_one_lookup() {
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(&noise(1000 * 65_536, 61)).await;
    assert_eq!(manifest.shards().len(), 1000);
    let relay = Node::start(Role::Relay, config()).await;
    relay.directory.add(manifest.id().into(), origin.source());
    let viewer = relay.viewer().await;
    viewer.manifest(manifest.id()).await.unwrap();
    let lookups = || relay.directory.lookups.load(std::sync::atomic::Ordering::SeqCst);
    let (before, began) = (lookups(), std::time::Instant::now());
    for shards in manifest.shards().chunks(4) {
        let fetches = shards.iter().map(|shard| viewer.fetch(shard.id.into()));
        futures::future::try_join_all(fetches).await.unwrap();
    }
    // The result of a lookup is used for a minute.
    let allowed = 1 + usize::try_from(began.elapsed().as_secs() / 60).unwrap();
    assert!((1..=allowed).contains(&(lookups() - before)), "{before}, then {}", lookups());
}

#[tokio::test(flavor = "multi_thread")]
async fn contents_displace_shards_in_a_full_directory() {
    let origin = Node::start(Role::Origin, config()).await;
    origin.directory.max_records.set(3).unwrap();
    let mut contents = Vec::new();
    for seed in 0..3 {
        let manifest = origin.publish(&noise(100_000, seed)).await;
        contents.push(ProviderRecord::Content(manifest.id()));
    }
    contents.sort_unstable();
    origin.directory.provided().wait_for(|provided| provided.keys().eq(&contents)).await.unwrap();
}
