//! Start, stop and restart of the service.

use super::{
    directory::Fake,
    world::{
        Node, Role, TIMEOUTS, config, endpoint_at, noise, other_relay, raw, raw_via, shards_of,
    },
};
use crate::{
    BlobId, BuildError, Deps, Metrics, NoReputation, Phase, ProviderRecord, RunError,
    content::{
        Progress,
        publish::{self, PublishError},
    },
    delay_proxy::{DelayProxy, LinkProfile},
    directory::ProvideClass,
    wire::{Busy, Code, ExchangeError, get_blob},
};
use libp2p::identity::Keypair;
use std::{collections::BTreeMap, fs, path::Path, sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

fn deps(origin_dir: Option<&Path>, cache_dir: Option<&Path>) -> Deps {
    Deps {
        identity: Keypair::generate_ed25519(),
        directory: Arc::new(Fake::default()),
        standing: Arc::new(NoReputation),
        overlay: None,
        metrics: Metrics::unregistered(),
        problems: nsn_base::Problems::default(),
        origin_dir: origin_dir.map(Into::into),
        cache_dir: cache_dir.map(Into::into),
        region: None,
        catalogue: None,
        uploads: None,
        misbehaviour: None,
    }
}

fn assert_shut_down(error: &quinn::ConnectionError) {
    let quinn::ConnectionError::ApplicationClosed(close) = error else { panic!("{error}") };
    assert_eq!(close.error_code, Code::ShuttingDown.into());
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_keeps_the_cache_and_drops_partial_writes() {
    let folder = tempfile::tempdir().unwrap();
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(&noise(300_000, 30)).await;
    let relay = Node::start_at(folder.path(), Role::Relay, config()).await;
    relay.directory.add_everywhere(origin.source());
    let viewer = relay.viewer().await;
    for part in manifest.shards() {
        viewer.fetch(part.id.into()).await.unwrap();
    }
    relay.wait_for_fills().await;
    let cache_status = relay.status().cache;
    assert_eq!(cache_status.entries, manifest.shards().len());
    let id = BlobId::from(manifest.shards()[0].id);
    let file = relay.file("relay", id);
    relay.kill().await;

    // Left by a SIGKILL while another blob was being written.
    let half = noise(100_000, 31);
    fs::write(folder.path().join("relay/tmp/0"), &half[..50_000]).unwrap();
    // A file that exists although its data was not written.
    let lost = manifest.shards()[1].id.into();
    let relay = Node::start_at(folder.path(), Role::Relay, config()).await;
    fs::write(relay.file("relay", lost), b"").unwrap();
    // The capacity follows the free space of the disk, which other programs change.
    let restarted = relay.status().cache;
    assert_eq!((restarted.entries, restarted.bytes), (cache_status.entries, cache_status.bytes));
    assert_eq!(fs::read_dir(folder.path().join("relay/tmp")).unwrap().count(), 0);
    let viewer = relay.viewer().await;
    let bytes = viewer.fetch(id).await.unwrap().0;
    assert_eq!(bytes, fs::read(file).unwrap());
    assert_eq!(relay.fetches(), 0);
    assert!(viewer.fetch(BlobId::of(&half)).await.is_err());
    assert!(viewer.fetch(lost).await.is_err(), "no source is known to this directory");
    relay.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn held_blobs_are_announced_after_publishing_and_restart() {
    let folder = tempfile::tempdir().unwrap();
    let origin = Node::start_at(folder.path(), Role::Both, config()).await;
    let manifest = origin.publish(&noise(300_000, 32)).await;
    let shards = manifest.shards().iter().map(|part| ProviderRecord::Shard(part.id));
    let records = shards.chain([ProviderRecord::Content(manifest.id())]);
    let expected: BTreeMap<_, _> = records.map(|record| (record, ProvideClass::Kept)).collect();
    let mut provided = origin.directory.provided();
    provided.wait_for(|provided| *provided == expected).await.unwrap();
    let contents = origin.relay.contents();
    origin.stop().await.unwrap();

    let origin = Node::start_at(folder.path(), Role::Both, config()).await;
    assert_eq!(origin.relay.contents(), contents);
    let mut provided = origin.directory.provided();
    provided.wait_for(|provided| *provided == expected).await.unwrap();

    // A restarted directory is empty, so everything is announced again.
    origin.directory.restart();
    provided.wait_for(|provided| *provided == expected).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_finishes_requests_and_refuses_new_ones() {
    let origin = Node::start(Role::Origin, shards_of(16 * 1024 * 1024)).await;
    let other = other_relay("/ip4/192.0.2.1/udp/9003/quic-v1");
    origin.relay.set_siblings(std::slice::from_ref(&other));
    let bytes = noise(16 * 1024 * 1024, 33);
    let id = origin.publish_shard(&bytes).await;
    let connection = raw(&origin).await;
    let pending = get_blob(&connection, id, true, TIMEOUTS).await.unwrap();
    let mut phase = origin.relay.phase();
    origin.stop.cancel();
    phase.wait_for(|phase| *phase == Phase::Draining).await.unwrap();
    // The phase changes a moment before the server starts to drain.
    let refused = loop {
        match get_blob(&connection, id, true, TIMEOUTS).await {
            Ok(_) => tokio::task::yield_now().await,
            Err(error) => break error,
        }
    };
    let ExchangeError::Refused { code: Code::ShuttingDown, busy } = refused else {
        panic!("{refused}")
    };
    assert_eq!(busy, Some(Busy { retry_after_ms: 0, others: vec![other.addr.to_vec()] }));
    assert_eq!(origin.refusals("shutting_down"), 1);
    assert!(pending.verified(TIMEOUTS.stall).await.unwrap() == bytes, "the bytes differ");
    origin.stop().await.unwrap();
    assert_shut_down(&connection.closed().await);
    assert_eq!(*phase.borrow_and_update(), Phase::Stopped { reason: None });
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_service_serves_nothing_until_stopped() {
    let origin = Node::start(Role::Origin, config()).await;
    let manifest = origin.publish(&noise(100_000, 34)).await;
    let mut provided = origin.directory.provided();
    provided.wait_for(|provided| !provided.is_empty()).await.unwrap();
    let connection = raw(&origin).await;
    // A completed request shows that the handshake is complete: earlier, the close would contain
    // less.
    let id = manifest.shards()[0].id.into();
    get_blob(&connection, id, true, TIMEOUTS).await.unwrap();
    let mut phase = origin.relay.phase();
    origin.relay.drain();
    phase.wait_for(|phase| *phase == Phase::Drained).await.unwrap();
    assert!(provided.borrow_and_update().is_empty(), "no record refers to this node");
    assert_shut_down(&connection.closed().await);
    assert_eq!(origin.relay.local_addr(), None);
    origin.stop().await.unwrap();
    assert_eq!(*phase.borrow_and_update(), Phase::Stopped { reason: None });
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_times_out_on_an_idle_reader() {
    let mut settings = shards_of(16 * 1024 * 1024);
    settings.server.drain_timeout = Duration::from_millis(200);
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(16 * 1024 * 1024, 34)).await;
    let connection = raw(&origin).await;
    let pending = get_blob(&connection, id, true, TIMEOUTS).await.unwrap();
    tokio::time::timeout(Duration::from_secs(5), origin.stop()).await.unwrap().unwrap();
    assert!(pending.verified(TIMEOUTS.stall).await.is_err());
}

/// The congestion window is full then, and quinn sends no close while it is.
#[tokio::test(flavor = "multi_thread")]
async fn viewer_on_a_slow_link_receives_the_close() {
    let mut settings = shards_of(16 * 1024 * 1024);
    settings.server.drain_timeout = Duration::from_millis(500);
    let origin = Node::start(Role::Origin, settings).await;
    let id = origin.publish_shard(&noise(16 * 1024 * 1024, 35)).await;
    // The blob would take 16 s.
    let (delay, rate) = (Duration::from_millis(10), Some(1024 * 1024));
    let proxy = DelayProxy::start(
        origin.addr,
        LinkProfile { rate, queue: 128 * 1024, ..LinkProfile::delay(delay) },
    )
    .unwrap();
    let endpoint = endpoint_at(1);
    let connection = raw_via(&endpoint, &origin, proxy.addr()).await.unwrap();
    let pending = get_blob(&connection, id, true, TIMEOUTS).await.unwrap();
    let reading = tokio::spawn(pending.verified(TIMEOUTS.stall));
    origin.stop().await.unwrap();
    let closed = tokio::time::timeout(Duration::from_secs(5), connection.closed()).await;
    assert_shut_down(&closed.unwrap());
    reading.await.unwrap().unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_service_gets_its_port_again() {
    let old = Node::start(Role::Origin, config()).await;
    let mut settings = config();
    settings.server.listen_addr = old.addr;
    // Keeps the port for three of its timeouts, which are short once a round trip was measured.
    let endpoint = crate::transport::client_endpoint(1 << 20).unwrap();
    let _connection = super::world::admitted(&endpoint, &old).await.unwrap();
    old.kill().await;
    let new = Node::start(Role::Origin, settings.clone()).await;
    assert_eq!(new.addr, settings.server.listen_addr);
    new.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_port_or_folder_gives_one_line() {
    let node = Node::start(Role::Relay, config()).await;
    let folder = tempfile::tempdir().unwrap();
    let mut settings = config();
    settings.server.listen_addr = node.addr;
    let (relay, driver) = crate::build(settings, deps(None, Some(folder.path()))).unwrap();
    let error = Box::pin(driver.run(CancellationToken::new())).await.unwrap_err();
    assert!(matches!(error, RunError::InUse { addr } if addr == node.addr), "{error}");
    let line = error.to_string();
    assert!(
        line.contains(&node.addr.to_string()) && line.contains("--shard-listen-addr"),
        "{line}"
    );
    assert_eq!(relay.ready().await.unwrap_err().reason, line);

    // A file in place of the folder: not even root can create a directory there.
    let file = folder.path().join("file");
    fs::write(&file, "").unwrap();
    let (_relay, driver) = crate::build(config(), deps(Some(&file), None)).unwrap();
    let error = Box::pin(driver.run(CancellationToken::new())).await.unwrap_err();
    let line = error.to_string();
    assert!(line.contains("cannot use the data directory") && !line.contains('\n'), "{line}");
    assert!(line.contains(&file.display().to_string()), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn folders_are_released_when_the_service_ends() {
    let folder = tempfile::tempdir().unwrap();
    let old = Node::start_at(folder.path(), Role::Both, config()).await;
    let handle = old.relay.clone();
    let (_relay, driver) =
        crate::build(config(), deps(None, Some(&folder.path().join("relay")))).unwrap();
    let error = Box::pin(driver.run(CancellationToken::new())).await.unwrap_err();
    assert!(error.to_string().contains("in use by another process"), "{error}");
    old.kill().await;
    // The old handle is still in use, as by a running RPC call.
    let new = Node::start_at(folder.path(), Role::Both, config()).await;
    assert!(handle.local_addr().is_some());
    new.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn service_without_role_or_with_bad_setting_fails() {
    assert!(matches!(crate::build(config(), deps(None, None)), Err(BuildError::NoRole)));
    let mut settings = config();
    settings.fill.parallel = 0;
    let folder = tempfile::tempdir().unwrap();
    let built = crate::build(settings, deps(Some(folder.path()), None));
    assert!(matches!(built, Err(BuildError::Config { key: "fill.parallel", .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn build_creates_no_files() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("not there");
    let (relay, _driver) = crate::build(config(), deps(Some(&path), Some(&path))).unwrap();
    assert!(!path.exists());
    assert_eq!(relay.status().phase, Phase::Starting);
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_without_a_running_origin_fails() {
    let node = Node::start(Role::Relay, config()).await;
    let request = || publish::PublishRequest::new("x".into());
    let progress = || watch::Sender::new(Progress::START);
    let error = node.relay.publish(request(), progress()).await.unwrap_err();
    assert!(matches!(error, PublishError::NoOrigin), "{error}");
    let node = Node::start(Role::Origin, config()).await;
    let handle = node.relay.clone();
    let error = handle.publish(request(), progress()).await.unwrap_err();
    assert!(matches!(error, PublishError::Open { .. }), "{error}");
    node.stop().await.unwrap();
    let error = handle.publish(request(), progress()).await.unwrap_err();
    assert!(matches!(error, PublishError::Stopped), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn status_serialises_to_json() {
    let node = Node::start(Role::Both, config()).await;
    node.publish(&noise(1000, 35)).await;
    let json = serde_json::to_value(node.relay.status()).unwrap();
    assert_eq!(json["phase"], "serving");
    assert_eq!(json["listen_addr"], node.addr.to_string());
    assert_eq!(json["origin"]["contents"], 1);
    assert_eq!(json["relay"]["cache"]["entries"], 0);
}
