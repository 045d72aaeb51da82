//! How a relay determines its region.

use super::{
    scripted::Reply,
    world::{Node, Role, ScriptedServer, config, until},
};
use crate::{
    Config, Region, SuperNode,
    wire::{Request, Response, ServiceStatus},
};
use codec::Encode;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// More than any of these tests needs, and less than a test may take.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Never responds.
const SILENT: u64 = u64::MAX;

/// A super-node with a configurable response time.
struct DelayedSuperNode {
    server: ScriptedServer,
    ms: Arc<AtomicU64>,
}

impl DelayedSuperNode {
    fn new(ms: u64) -> Self {
        let ms = Arc::new(AtomicU64::new(ms));
        let delay = Arc::clone(&ms);
        let server = ScriptedServer::start(move |request, send| {
            let ms = delay.load(SeqCst);
            async move {
                assert_eq!(request, Request::Status);
                if ms == SILENT {
                    return std::future::pending().await;
                }
                sleep(Duration::from_millis(ms)).await;
                let status =
                    ServiceStatus { origin: true, relay: false, viewers: 0, max_viewers: 9 };
                let body = status.encode();
                let length = u64::try_from(body.len()).unwrap();
                Reply::new(Response::ok(length, 0, None), body).send(send).await;
            }
        });
        Self { server, ms }
    }

    fn in_region(&self, name: &str) -> SuperNode {
        SuperNode { source: self.server.source.clone(), region: region(name) }
    }
}

fn region(name: &str) -> Region {
    name.parse().unwrap()
}

fn quick() -> Config {
    let mut settings = config();
    settings.region.every = Duration::from_secs(1);
    settings.region.retry = Duration::from_secs(1);
    settings.region.timeout = Duration::from_millis(400);
    settings
}

/// A relay whose directory lists these super-nodes, before or soon after its first measurement.
async fn relay(settings: Config, super_nodes: Vec<SuperNode>) -> Node {
    let relay = Node::start(Role::Relay, settings).await;
    relay.directory.set_super_nodes(super_nodes);
    relay
}

/// Waits until the relay is in a region.
async fn wait_for_region(relay: &Node, name: &str) {
    let mut own = relay.relay.region();
    let expected = Some(region(name));
    timeout(TEST_TIMEOUT, own.wait_for(|own| *own == expected)).await.unwrap().unwrap();
}

fn measured(relay: &Node) -> Vec<String> {
    let status = relay.status().region;
    status.measured.into_iter().map(|measured| measured.region.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn nearest_super_node_by_median_determines_the_region() {
    let [near, far, farther] =
        [DelayedSuperNode::new(2), DelayedSuperNode::new(60), DelayedSuperNode::new(90)];
    let nodes = vec![farther.in_region("near"), far.in_region("far"), near.in_region("near")];
    // All three answer, so a short timeout would only drop answers on a busy machine.
    let mut settings = quick();
    settings.region.timeout = Duration::from_secs(5);
    let relay = relay(settings, nodes).await;
    wait_for_region(&relay, "near").await;

    let metrics = &relay.metrics.upstream;
    let answered = metrics.region_measurements_total.with_label_values(&["answered"]);
    until(|| answered.get() >= 3).await;

    let mut status = relay.status().region;
    until(|| {
        status = relay.status().region;
        matches!(&status.measured[..], [first, _] if first.round_trip.as_millis() < 60)
    })
    .await;

    let [first, second] = &status.measured[..] else { unreachable!() };
    assert_eq!([&first.region, &second.region], [&region("near"), &region("far")]);
    assert!(first.round_trip.as_millis() >= 2, "{first:?}");
    assert!(second.round_trip.as_millis() >= 60, "{second:?}");
    assert_eq!((status.name, status.set), (Some(region("near")), false));
    assert!(metrics.region_round_trip_seconds.get() >= 0.002);
    assert_eq!(metrics.region_changes_total.get(), 1);
    assert!(near.server.requests() >= 3 && far.server.requests() >= 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_super_nodes_are_measured_in_parallel() {
    let silent: Vec<_> = (0..16).map(|_| DelayedSuperNode::new(SILENT)).collect();
    let far = DelayedSuperNode::new(30);
    let mut nodes: Vec<_> = silent.iter().map(|far| far.in_region("silent")).collect();
    nodes.push(far.in_region("far"));
    let started = std::time::Instant::now();
    let relay = relay(quick(), nodes).await;
    wait_for_region(&relay, "far").await;
    // One after another they would take 6.4 s; the first measurement may have been too early.
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
    let silent =
        relay.metrics.upstream.region_measurements_total.with_label_values(&["silent"]).get();
    assert!(silent >= 16, "{silent}");
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_changes_region_after_three_measurements() {
    let [one, two] = [DelayedSuperNode::new(1), DelayedSuperNode::new(80)];
    let relay = relay(quick(), vec![one.in_region("one"), two.in_region("two")]).await;
    wait_for_region(&relay, "one").await;
    // On a busy machine the first measurement may have selected the other region.
    let changes = relay.metrics.upstream.region_changes_total.get();

    let began = std::time::Instant::now();
    one.ms.store(160, SeqCst);
    wait_for_region(&relay, "two").await;
    // Three measurements, one second apart; the first may follow at once.
    assert!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
    assert_eq!(relay.metrics.upstream.region_changes_total.get(), changes + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn configured_region_is_not_measured() {
    let near = DelayedSuperNode::new(1);
    let relay = Node::start_in_region(region("here"), quick()).await;
    relay.directory.set_super_nodes(vec![near.in_region("there")]);
    let own = relay.relay.region();
    assert_eq!(*own.borrow(), Some(region("here")));
    let status = relay.status().region;
    assert!(status.set && status.measured.is_empty());
    relay.stop().await.unwrap();
    assert_eq!(near.server.requests(), 0);
    assert_eq!(*own.borrow(), Some(region("here")));
}

#[tokio::test(flavor = "multi_thread")]
async fn configured_address_of_a_super_node_is_measured() {
    let named = DelayedSuperNode::new(1);
    let mut settings = quick();
    settings.upstream.super_nodes = vec![named.server.address()];
    let mut record = named.in_region("named");
    record.source.addrs = vec![([127, 0, 0, 1], 1).into()];
    let relay = relay(settings, vec![record]).await;
    wait_for_region(&relay, "named").await;
    assert_eq!(measured(&relay).len(), 1);
}
