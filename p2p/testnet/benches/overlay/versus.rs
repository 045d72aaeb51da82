//! `overlay.versus`: a network of the overlay and one of stock gossipsub carry the same messages, in turn.
//!
//! Bytes are those of the loopback device, with all headers. Those of the overlay include its directory and pings.

use crate::{
    Failure, Outcome, Outcomes,
    net100::{DRAIN, LOW_RATE, Net, SIZE, TCP},
    node::ReceivedMessages,
    stats::{real, rounded},
    stock_net::{self, Message, SETTINGS, Settings},
};
use nsn_p2p::gossip::Topic;
use nsn_testnet::{
    bench::net::{at_rest, block_on, cpu_us},
    stock::{stamped, unix_now},
};
use serde_json::{Map, Value};
use std::{
    fs,
    time::{Duration, Instant},
};
use tokio::time::{interval, sleep};

const QUIC: &str = "/ip4/127.0.0.1/udp/0/quic-v1";

/// Time in which the overlay closes the connections of joining.
const CLOSING: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
struct Load {
    address: &'static str,
    nodes: u8,
    messages: u16,
}

/// The results of one network.
struct Side {
    name: &'static str,
    bytes_per_delivery: f64,
    cpu_us_per_delivery: f64,
    lost: f64,
    p99_seconds: f64,
}

pub(crate) fn quic(quick: bool) -> Outcomes {
    compare("quic", Load::new(QUIC, quick))
}

pub(crate) fn tcp(quick: bool) -> Outcomes {
    compare("tcp", Load::new(TCP, quick))
}

fn compare(transport: &str, load: Load) -> Outcomes {
    let own = block_on(load.on_overlay())?;
    let mut others = Vec::new();
    for settings in SETTINGS {
        others.push(block_on(load.on_stock(settings))?);
    }

    let outcome = |name, unit, target, figure: fn(&Side) -> f64| {
        let sides = others.iter().chain([&own]);
        let detail: Map<_, _> =
            sides.map(|it| (it.name.into(), rounded(figure(it)).into())).collect();
        let bench = format!("overlay.versus.{transport}.{name}").leak();
        let value = rounded(figure(&own));
        Outcome { bench, value, unit, better: "lower", target, detail: Value::Object(detail) }
    };
    let ratio = |name, unit, target, figure: fn(&Side) -> f64| {
        let best = others.iter().map(figure).fold(f64::INFINITY, f64::min);
        Outcome { value: rounded(figure(&own) / best), ..outcome(name, unit, target, figure) }
    };
    Ok(vec![
        ratio("bytes", "x the best other's bytes a delivery", Some(0.8), |it| {
            it.bytes_per_delivery
        }),
        ratio("cpu", "x the best other's us a delivery", None, |it| it.cpu_us_per_delivery),
        outcome("lost", "deliveries", Some(0.0), |it| it.lost),
        outcome("p99", "s", Some(1.0), |it| it.p99_seconds),
    ])
}

impl Load {
    fn new(address: &'static str, quick: bool) -> Self {
        match quick {
            true => Self { address, nodes: 30, messages: 60 },
            false => Self { address, nodes: 100, messages: 200 },
        }
    }

    async fn on_overlay(self) -> Result<Side, Failure> {
        let net = Net::start(self.nodes, self.address, true).await?;
        // The handshakes of 100 joining nodes can fill two cores for a minute.
        at_rest().await?;
        sleep(CLOSING).await;

        // A refused message counts as lost.
        self.carry("nsn", &net.nodes, &net.received, |node, Message { topic, payload }| {
            let gossip = node.overlay.gossip.clone();
            tokio::spawn(async move { gossip.publish(topic, payload).await });
        })
        .await
    }

    async fn on_stock(self, settings: Settings) -> Result<Side, Failure> {
        let received = ReceivedMessages::default();
        let queues = stock_net::start(self.nodes, self.address, settings, &received).await?;
        self.carry(settings.name, &queues, &received, |queue, message| drop(queue.send(message)))
            .await
    }

    /// Publishes all messages. Node and topic change with each one.
    async fn carry<N>(
        self,
        name: &'static str,
        nodes: &[N],
        received: &ReceivedMessages,
        publish: impl Fn(&N, Message),
    ) -> Result<Side, Failure> {
        let bytes_before = loopback_bytes()?;
        let cpu_before = cpu_us()?;
        let mut ticks = interval(Duration::from_secs_f64(1.0 / LOW_RATE));
        let authors = nodes.iter().cycle().zip(Topic::ALL.into_iter().cycle());
        for (node, topic) in authors.take(self.messages.into()) {
            ticks.tick().await;
            publish(node, Message { topic, payload: stamped(unix_now(), SIZE) });
        }

        let expected = u64::from(self.messages) * u64::from(self.nodes - 1);
        let deadline = Instant::now() + DRAIN;
        while received.delivered() < expected && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }

        let [_, _, p99_ms, _] = received.latencies_ms();
        Ok(Side {
            name,
            bytes_per_delivery: real(loopback_bytes()? - bytes_before) / real(expected),
            cpu_us_per_delivery: real(cpu_us()? - cpu_before) / real(expected),
            lost: real(expected.saturating_sub(received.delivered())),
            p99_seconds: p99_ms / 1e3,
        })
    }
}

fn loopback_bytes() -> Result<u64, Failure> {
    let devices = fs::read_to_string("/proc/net/dev")?;
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(counters.and_then(|it| it.split_whitespace().next()).ok_or("no loopback device")?.parse()?)
}
