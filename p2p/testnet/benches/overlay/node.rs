//! The measured node in a process of its own. It reads commands from standard input and prints its
//! address on standard output, then one JSON object per line.

use crate::{
    Failure, bare,
    memory::{Peak, live},
    stats::quantile,
};
use nsn_p2p::{
    AddressPolicy, Config, Identity, Multiaddr, Standing,
    connections::AutoSwitch,
    gossip::{Channel, Subscription, Topic},
};
use nsn_testnet::{
    GENESIS, Node, StaticReputation,
    bench::net::{block_on, cpu_us},
    stock::{light_peer_secret, since_stamp, unix_now},
};
use serde::{Deserialize, Serialize};
use std::{
    io::{Write as _, stdout},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

/// Maximum number of latencies kept between two resets: 4 MB.
const MAX_LATENCIES: usize = 1_000_000;

/// Parameters of the measured node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setup {
    /// Runs gossipsub alone instead of an overlay.
    pub(crate) bare: bool,
    /// Listen address.
    pub(crate) listen: Multiaddr,
    /// Number of light peers that are bound to accounts with initial scores, so that the
    /// limits for bound peers apply.
    pub(crate) bound: u32,
    /// Whether connections are limited by their source address.
    pub(crate) limited: bool,
}

impl Setup {
    /// An overlay on TCP without bound peers.
    pub(crate) fn tcp() -> Result<Self, Failure> {
        Ok(Self { bare: false, listen: "/ip4/127.0.0.1/tcp/0".parse()?, bound: 0, limited: false })
    }
}

/// State of the measured node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// CPU time of the process since its start, in microseconds, including the kernel's share.
    pub(crate) cpu_us: u64,
    /// Allocated bytes now, and their maximum since the last reset.
    pub(crate) live: u64,
    pub(crate) peak: u64,
    /// Number of connected peers.
    pub(crate) connected: u64,
    /// Messages that local subscribers have received and missed since the start.
    pub(crate) delivered: u64,
    pub(crate) missed: u64,
    /// Latency percentiles since the last reset, in milliseconds: from before the author signs a
    /// message until a local subscriber receives it.
    pub(crate) p50_ms: f64,
    pub(crate) p95_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// Messages received by local subscribers.
#[derive(Clone, Default)]
pub(crate) struct ReceivedMessages(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    delivered: u64,
    missed: u64,
    latencies_us: Vec<u32>,
}

impl ReceivedMessages {
    /// Records a message whose payload has a timestamp.
    pub(crate) fn message(&self, payload: &[u8]) {
        let took = since_stamp(payload, unix_now()).unwrap_or_default();
        let mut counts = self.counts();
        counts.delivered += 1;
        if counts.latencies_us.len() < MAX_LATENCIES {
            counts.latencies_us.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        }
    }

    fn counts(&self) -> std::sync::MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn listen(self, mut subscription: Subscription) {
        let mut missed = 0;
        while let Some(message) = subscription.recv().await {
            self.message(&message.payload);
            let now = subscription.missed();
            self.counts().missed += now - missed;
            missed = now;
        }
    }

    /// Number of messages since the start.
    pub(crate) fn delivered(&self) -> u64 {
        self.counts().delivered
    }

    /// Forgets the latencies.
    pub(crate) fn reset(&self) {
        self.counts().latencies_us.clear();
    }

    /// p50, p95, p99 and maximum of the latencies, in milliseconds.
    pub(crate) fn latencies_ms(&self) -> [f64; 4] {
        let latencies = self.counts().latencies_us.clone();
        let mut ms: Vec<f64> = latencies.into_iter().map(|us| f64::from(us) / 1e3).collect();
        [0.5, 0.95, 0.99, 1.0].map(|part| quantile(&mut ms, part))
    }

    fn report(&self, peak: &Peak, connected: u64) -> Result<Report, Failure> {
        // Read first, so that the calculation of percentiles is not measured.
        let (cpu_us, live) = (cpu_us()?, live()?.try_into()?);
        let peak = peak.most()?.try_into()?;
        let delivered = self.delivered();
        let missed = self.counts().missed;
        let [p50_ms, p95_ms, p99_ms, max_ms] = self.latencies_ms();
        Ok(Report {
            cpu_us,
            live,
            peak,
            connected,
            delivered,
            missed,
            p50_ms,
            p95_ms,
            p99_ms,
            max_ms,
        })
    }
}

/// The control topics on which any peer may publish; light peers use them.
pub(crate) fn topics() -> impl Iterator<Item = Topic> {
    let open = |topic: &Topic| topic.channel() == Channel::Control && *topic != Topic::Bft;
    Topic::ALL.into_iter().filter(open)
}

/// Runs a node until standard input is closed.
pub(crate) fn serve(setup: &str) -> Result<(), Failure> {
    let setup: Setup = serde_json::from_str(setup)?;
    // One thread per core that the process may use.
    block_on(async { if setup.bare { bare::serve(&setup).await } else { overlay(&setup).await } })
}

/// A chain on which the first `count` honest light peers are bound to accounts.
pub(crate) fn with_bound_peers(count: u32) -> Result<Arc<StaticReputation>, Failure> {
    let reputation = Arc::new(StaticReputation::default());
    for index in 0..count {
        let identity = Identity::from_secret(light_peer_secret(0, "honest", index))?;
        reputation.set(identity.key(), Some(Standing::NEUTRAL));
    }
    Ok(reputation)
}

async fn overlay(setup: &Setup) -> Result<(), Failure> {
    let reputation = with_bound_peers(setup.bound)?;
    let identity = Identity::from_secret([1; 32])?;
    let node = Node::start(config(setup), identity, GENESIS, &reputation)?;
    let received = ReceivedMessages::default();
    for topic in topics() {
        tokio::spawn(received.clone().listen(node.overlay.gossip.subscribe(topic)?));
    }
    let changes = node.overlay.peers.changes();
    answer(&node.address().await?, &received, || changes.borrow().connected).await
}

/// The default configuration, with this listen address and with loopback addresses allowed.
pub(crate) fn local_config(listen: Multiaddr) -> Config {
    Config { listen: vec![listen], address_policy: AddressPolicy::Any, ..Config::default() }
}

fn config(setup: &Setup) -> Config {
    let mut config = local_config(setup.listen.clone());
    // Light peers use their connections for gossip only, and not all of them are in a mesh.
    config.peers.idle_timeout = Duration::from_secs(3600);
    if setup.limited {
        // `AddressPolicy::Any` disables these limits. A short `known_after` shortens the benchmark.
        config.admission.caps_by_address = AutoSwitch::On;
        config.admission.known_after = Duration::from_secs(1);
    }
    config
}

/// Prints the node's address, then responds to `report` and `reset` until standard input is closed.
pub(crate) async fn answer(
    address: &Multiaddr,
    received: &ReceivedMessages,
    connected: impl Fn() -> usize,
) -> Result<(), Failure> {
    writeln!(stdout(), "{address}")?;
    let (mut lines, mut peak) = (BufReader::new(stdin()).lines(), Peak::begin()?);
    while let Some(line) = lines.next_line().await? {
        match line.as_str() {
            "reset" => {
                received.reset();
                peak = Peak::begin()?;
            }
            _ => {
                let report = received.report(&peak, connected().try_into()?)?;
                writeln!(stdout(), "{}", serde_json::to_string(&report)?)?;
            }
        }
    }
    Ok(())
}
