//! `overlay.versus` and `overlay.strict_sign`: the CPU time of a delivery, in networks that carry the same messages
//! in turn. The simulator measures delay and bytes.

use crate::{
    Failure, Outcome, Outcomes,
    network::Net,
    node::ReceivedMessages,
    stats::{real, rounded},
};
use nsn_p2p::gossip::Topic;
use nsn_testnet::{
    bench::net::{at_rest, block_on, cpu_us},
    stock::{
        gossipsub::{self, SETTINGS, Settings},
        stamped, unix_now,
    },
};
use rand::seq::IndexedRandom;
use serde_json::{Map, Value, json};
use std::time::{Duration, Instant};
use tokio::time::{interval, sleep};

const QUIC: &str = "/ip4/127.0.0.1/udp/0/quic-v1";
const TCP: &str = "/ip4/127.0.0.1/tcp/0";

/// Time between two messages. It leaves the cores idle at times.
const GAP: Duration = Duration::from_millis(100);

/// Bytes of a payload.
const SIZE: usize = 256;

/// Time in which the overlay closes the connections of joining.
const CLOSING: Duration = Duration::from_secs(20);

/// For stock gossipsub: the pause after the start of each node, and the time for the heartbeats that form the meshes.
const START_PAUSE: Duration = Duration::from_millis(50);
const SETTLE: Duration = Duration::from_secs(8);

/// Timeout for the last messages to arrive.
const DRAIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
struct Load {
    address: &'static str,
    nodes: u8,
    messages: u16,
}

pub(crate) fn quic(quick: bool) -> Outcomes {
    compare("overlay.versus.quic.cpu", Load::new(QUIC, quick))
}

pub(crate) fn tcp(quick: bool) -> Outcomes {
    compare("overlay.versus.tcp.cpu", Load::new(TCP, quick))
}

/// The CPU time with gossipsub's own signatures, relative to that without.
pub(crate) fn strict_sign(quick: bool) -> Outcomes {
    let load = Load::new(QUIC, quick);
    let without = block_on(load.on_overlay(false))?;
    let with = block_on(load.on_overlay(true))?;
    Ok(vec![Outcome {
        bench: "overlay.strict_sign",
        value: rounded(with / without),
        unit: "times",
        better: "lower",
        target: None,
        detail: json!({ "us_without": rounded(without), "us_with": rounded(with) }),
    }])
}

fn compare(bench: &'static str, load: Load) -> Outcomes {
    let own = block_on(load.on_overlay(true))?;
    let mut detail = Map::from_iter([("nsn".into(), rounded(own).into())]);
    let mut best = f64::INFINITY;
    for settings in SETTINGS {
        let other = block_on(load.on_stock(settings))?;
        detail.insert(settings.name.into(), rounded(other).into());
        best = best.min(other);
    }

    Ok(vec![Outcome {
        bench,
        value: rounded(own / best),
        unit: "x the best other's us a delivery",
        better: "lower",
        target: Some(1.0),
        detail: Value::Object(detail),
    }])
}

impl Load {
    fn new(address: &'static str, quick: bool) -> Self {
        match quick {
            true => Self { address, nodes: 30, messages: 60 },
            false => Self { address, nodes: 100, messages: 200 },
        }
    }

    async fn on_overlay(self, strict_sign: bool) -> Result<f64, Failure> {
        let net = Net::start(self.nodes, self.address, strict_sign).await?;
        // The handshakes of 100 joining nodes can fill two cores for a minute.
        at_rest().await?;
        sleep(CLOSING).await;

        // A refused message counts as lost.
        self.carry(&net.nodes, &net.received, |node, topic, payload| {
            let gossip = node.overlay.gossip.clone();
            tokio::spawn(async move { gossip.publish(topic, payload).await });
        })
        .await
    }

    async fn on_stock(self, settings: Settings) -> Result<f64, Failure> {
        let received = ReceivedMessages::default();
        let mut nodes = Vec::new();
        for _ in 0..self.nodes {
            let received = received.clone();
            let deliver = move |payload: &[u8]| received.message(payload);
            let node = gossipsub::Node::start(settings, self.address, deliver).await?;
            nodes.sample(&mut rand::rng(), settings.dials).for_each(|peer| node.dial(peer));
            nodes.push(node);
            sleep(START_PAUSE).await;
        }

        sleep(SETTLE).await;
        self.carry(&nodes, &received, gossipsub::Node::publish).await
    }

    /// Publishes all messages, with another node and topic for each. Returns the CPU time for a delivery, in
    /// microseconds, and fails if one is lost.
    async fn carry<N>(
        self,
        nodes: &[N],
        received: &ReceivedMessages,
        publish: impl Fn(&N, Topic, Vec<u8>),
    ) -> Result<f64, Failure> {
        let cpu_before = cpu_us()?;
        let mut ticks = interval(GAP);
        let authors = nodes.iter().cycle().zip(Topic::ALL.into_iter().cycle());
        for (node, topic) in authors.take(self.messages.into()) {
            ticks.tick().await;
            publish(node, topic, stamped(unix_now(), SIZE));
        }

        let expected = u64::from(self.messages) * u64::from(self.nodes - 1);
        let deadline = Instant::now() + DRAIN;
        while received.delivered() < expected {
            if Instant::now() > deadline {
                return Err(format!("{} of {expected} deliveries", received.delivered()).into());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(real(cpu_us()? - cpu_before) / real(expected))
    }
}
