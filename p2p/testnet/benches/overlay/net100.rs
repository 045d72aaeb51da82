//! `overlay.net100`: a hundred full nodes in one process, on two cores.

use crate::{
    Failure, Outcome, Outcomes,
    node::{ReceivedMessages, local_config},
    stats::{quantile, real, rounded},
};
use nsn_p2p::{Identity, Standing, gossip::Topic};
use nsn_testnet::{
    GENESIS, Node, StaticReputation,
    bench::net::cpu_us,
    stock::{stamped, unix_now},
};
use serde::Serialize;
use serde_json::json;
use std::{
    io::{Write as _, stderr},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

/// Listen addresses.
const IN_PROCESS: &str = "/memory/0";
pub(crate) const TCP: &str = "/ip4/127.0.0.1/tcp/0";
/// Target rate of all nodes in messages per second, and payload size in bytes.
const RATE: f64 = 30.0;
pub(crate) const SIZE: usize = 256;
/// Rate at which CPU times are compared. It leaves the cores idle at times, also with signatures.
pub(crate) const LOW_RATE: f64 = 10.0;
/// Factor by which the rate is raised until messages are lost or late, and maximum number of steps.
const RAISE: f64 = 1.5;
const RAISES: i32 = 12;
const QUICK_RAISES: i32 = 2;
/// Maximum latency of a message.
const LIMIT: Duration = Duration::from_secs(2);
/// Timeout for the network to form.
const TIMEOUT: Duration = Duration::from_secs(240);
/// Minimum number of subscribed peers per topic, and of peers in each mesh, before messages are
/// sent: the lower limit of a mesh.
const FEWEST: usize = 4;
/// Period in which the number of connections must be stable, within a tenth of a connection per
/// node.
const SETTLED: Duration = Duration::from_secs(5);
/// Timeout for the last messages to arrive.
pub(crate) const DRAIN: Duration = Duration::from_secs(10);

/// Each node runs the real driver and is configured with one bootnode.
pub(crate) fn run(quick: bool) -> Outcomes {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(net(quick))
}

/// `overlay.strict_sign`: CPU time of the network with gossipsub's own signatures, relative to that without.
pub(crate) fn strict_sign(quick: bool) -> Outcomes {
    let count = if quick { 30 } else { 100 };
    let time = Duration::from_secs(if quick { 4 } else { 30 });
    let measure = async |strict_sign| {
        let net = Net::start(count, IN_PROCESS, strict_sign).await?;
        net.wait_until_settled().await?;
        // The connections of joining close meanwhile.
        net.carry(LOW_RATE, time).await?;
        let measured = net.carry(LOW_RATE, time).await;
        net.stop().await;
        measured
    };

    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let without = runtime.block_on(measure(false))?;
    let with = runtime.block_on(measure(true))?;
    if with.busy > SATURATED {
        return Err("the cores are saturated, so their use says nothing: use --quick".into());
    }

    Ok(vec![Outcome {
        bench: "overlay.strict_sign",
        value: rounded(with.busy / without.busy),
        unit: "times",
        better: "lower",
        target: None,
        detail: json!({ "nodes": count, "without": without, "with": with }),
    }])
}

/// Utilisation from which further work shows only as delay.
const SATURATED: f64 = 0.95;

pub(crate) struct Net {
    pub(crate) nodes: Vec<Node>,
    pub(crate) received: ReceivedMessages,
}

/// Results for one message rate.
#[derive(Serialize)]
struct RateResult {
    rate: f64,
    published: u64,
    not_published: u64,
    lost: u64,
    /// Copies of each message that all nodes received in total.
    copies: f64,
    /// p50, p95, p99 and maximum latency, in seconds.
    took: [f64; 4],
    /// Utilisation of the two cores.
    busy: f64,
    /// Connections on which gossipsub has disabled its handler, since the network started.
    handlers_disabled: f64,
}

impl RateResult {
    fn carried(&self) -> bool {
        self.lost == 0 && self.not_published == 0 && self.took[2] <= LIMIT.as_secs_f64()
    }
}

async fn net(quick: bool) -> Outcomes {
    let (count, seconds, step, raises) =
        if quick { (30, 4, 3, QUICK_RAISES) } else { (100, 60, 15, RAISES) };
    let over_tcp = match quick {
        true => None,
        false => Some(over_tcp(count, Duration::from_secs(seconds)).await?),
    };
    let started = Instant::now();
    let net = Net::start(count, IN_PROCESS, true).await?;
    let formed_after = started.elapsed();
    let idle = net.wait_until_settled().await?;
    let settled_after = started.elapsed();
    // While joining, each node opens three times the connections that it needs. Unused ones are
    // closed after ten seconds.
    let joined = net.carry(RATE, Duration::from_secs(seconds)).await?;
    net.wait_until_settled().await?;
    let first = net.carry(RATE, Duration::from_secs(seconds)).await?;
    // Overload must not slow the network down permanently, so the target rate is measured again at
    // the end.
    let (mut ceiling, mut beyond) = (None, None);
    let lowest = if first.carried() { RATE * RAISE } else { LOW_RATE };
    net.wait_until_settled().await?;
    for n in 0..raises {
        let measured = net.carry(lowest * RAISE.powi(n), Duration::from_secs(step)).await?;
        if !measured.carried() {
            beyond = Some(measured);
            break;
        }
        ceiling = Some(measured);
    }
    let again = net.carry(RATE, Duration::from_secs(step)).await?;
    let mut connected: Vec<f64> = Vec::new();
    for node in &net.nodes {
        let peers = node.overlay.peers.status().await?.connected_peers;
        connected.push(real(peers.try_into()?));
    }
    let ceiling_rate = match (&ceiling, first.carried()) {
        (Some(ceiling), _) => ceiling.rate,
        (None, true) => first.rate,
        (None, false) => 0.0,
    };
    let limited_by = match &beyond {
        Some(beyond) if beyond.busy > 0.9 => "the two cores",
        Some(_) => "not the cores: queues or limits, see lost and not_published",
        None => "not reached",
    };
    let disabled = net.counted(&["nsn_p2p_gossipsub_handlers_disabled_total"]);
    net.stop().await;
    let lost = joined.lost + joined.not_published + first.lost + first.not_published;
    Ok(vec![
        Outcome {
            bench: "overlay.net100",
            value: rounded(first.took[2]),
            unit: "s",
            better: "lower",
            target: Some(LIMIT.as_secs_f64()),
            detail: json!({
                "nodes": count,
                "carried": first,
                "just_joined": joined,
                "after_too_much": again,
                "over_tcp": over_tcp,
                "seconds_to_come_together": rounded(formed_after.as_secs_f64()),
                "seconds_to_settle": rounded(settled_after.as_secs_f64()),
                "cpu_share_without_messages": rounded(idle),
                "connections_of_a_node_p50": quantile(&mut connected, 0.5),
                "connections_of_a_node_max": quantile(&mut connected, 1.0),
            }),
        },
        Outcome {
            bench: "overlay.net100.lost",
            value: real(lost),
            unit: "deliveries",
            better: "lower",
            target: Some(0.0),
            detail: json!({ "lost_after_too_much": again.lost + again.not_published }),
        },
        Outcome {
            bench: "overlay.net100.handlers_disabled",
            value: disabled + over_tcp.as_ref().map_or(0.0, |tcp| tcp.handlers_disabled),
            unit: "connections",
            better: "lower",
            target: Some(0.0),
            detail: json!({ "over_tcp": over_tcp.map(|tcp| tcp.handlers_disabled) }),
        },
        Outcome {
            bench: "overlay.net100.ceiling",
            value: rounded(ceiling_rate),
            unit: "messages/s",
            better: "higher",
            target: Some(RATE),
            detail: json!({
                "at_the_ceiling": ceiling,
                "beyond_it": beyond,
                "set_by": limited_by,
            }),
        },
    ])
}

/// The same network over TCP sockets, with both ends on the same two cores.
async fn over_tcp(count: u8, time: Duration) -> Result<RateResult, Failure> {
    let net = Net::start(count, TCP, true).await?;
    net.wait_until_settled().await?;
    net.carry(RATE, time).await?;
    net.wait_until_settled().await?;
    let measured = net.carry(RATE, time).await?;
    net.stop().await;
    Ok(measured)
}

impl Net {
    pub(crate) async fn start(count: u8, listen: &str, strict_sign: bool) -> Result<Self, Failure> {
        let reputation = Arc::new(StaticReputation::default());
        let mut net = Self { nodes: Vec::new(), received: ReceivedMessages::default() };
        let mut bootnodes = Vec::new();
        for n in 0..count {
            let mut config = local_config(listen.parse()?);
            config.bootstrap.bootnodes = bootnodes.clone();
            config.gossip.strict_sign = strict_sign;
            let identity = Identity::from_secret([n + 1; 32])?;
            // Validators may publish on all topics.
            reputation.set_validator(identity.key(), true);
            reputation.set(identity.key(), Some(Standing::NEUTRAL));
            let node = Node::start(config, identity, GENESIS, &reputation)?;
            for topic in Topic::ALL {
                let subscription = node.overlay.gossip.subscribe(topic)?;
                tokio::spawn(net.received.clone().listen(subscription));
            }
            if n == 0 {
                bootnodes.push(node.address().await?);
            }
            net.nodes.push(node);
            // Spreads the start, as a hundred separate processes would.
            sleep(Duration::from_millis(50)).await;
        }
        timeout(TIMEOUT, net.wait_until_formed())
            .await
            .map_err(|_| "the network did not come together")??;
        Ok(net)
    }

    async fn wait_until_formed(&self) -> Result<(), Failure> {
        for node in &self.nodes {
            let mut changes = node.overlay.peers.changes();
            changes.wait_for(|c| c.fewest_listeners >= FEWEST).await?;
        }
        for node in &self.nodes {
            let meshed = || async {
                let topics = node.overlay.peers.status().await?.topics;
                Ok::<_, Failure>(topics.iter().all(|topic| topic.mesh >= FEWEST))
            };
            while !meshed().await? {
                sleep(Duration::from_millis(200)).await;
            }
        }
        Ok(())
    }

    /// Waits until the number of connections is stable. Returns the utilisation of the two cores
    /// without messages.
    async fn wait_until_settled(&self) -> Result<f64, Failure> {
        let connections = || async {
            let mut sum = 0;
            for node in &self.nodes {
                sum += node.overlay.peers.status().await?.connected_peers;
            }
            Ok::<usize, Failure>(sum)
        };
        let settle = async {
            let mut before = connections().await?;
            loop {
                let (started, cpu_before) = (Instant::now(), cpu_us()?);
                sleep(SETTLED).await;
                let cpu = real(cpu_us()? - cpu_before) / 1e6;
                let now = connections().await?;
                if now.abs_diff(before) <= self.nodes.len() / 10 {
                    return Ok(cpu / started.elapsed().as_secs_f64() / 2.0);
                }
                before = now;
            }
        };
        timeout(TIMEOUT, settle).await.map_err(|_| "the network does not settle")?
    }

    /// Sum of some counters over all nodes.
    fn counted(&self, names: &[&str]) -> f64 {
        let families = self.nodes.iter().flat_map(|node| node.registry.gather());
        let counted = families.filter(|family| names.contains(&family.get_name()));
        let each = counted.flat_map(|family| family.get_metric().to_vec());
        each.map(|metric| metric.get_counter().get_value()).sum()
    }

    /// Copies of messages that all nodes received, including duplicates.
    fn copies(&self) -> f64 {
        self.counted(&[
            "nsn_p2p_gossipsub_messages_received_total",
            "nsn_p2p_gossipsub_duplicates_total",
        ])
    }

    /// Publishes at this rate. Node and topic change with each message.
    async fn carry(&self, rate: f64, time: Duration) -> Result<RateResult, Failure> {
        writeln!(stderr(), "  {} nodes, {rate:.0} messages per second ...", self.nodes.len())?;
        self.received.reset();
        let (copies_before, delivered_before) = (self.copies(), self.received.delivered());
        let (started, cpu_before) = (Instant::now(), cpu_us()?);
        let mut ticks = interval(Duration::from_secs_f64(1.0 / rate));
        // Makes up for delays, so that the average rate is exact.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
        // Publish calls run concurrently, because each waits for its node. Bounded by the queues of
        // all nodes: 100 * 64 tasks of about 1 KiB.
        let mut publishing = JoinSet::new();
        let authors = self.nodes.iter().zip(Topic::ALL.into_iter().cycle()).cycle();
        for (node, topic) in authors {
            ticks.tick().await;
            if started.elapsed() >= time {
                break;
            }
            let payload = stamped(unix_now(), SIZE);
            let gossip = node.overlay.gossip.clone();
            publishing.spawn(async move { gossip.publish(topic, payload).await.is_ok() });
        }
        let calls = publishing.join_all().await;
        let not_published = calls.iter().filter(|published| !**published).count().try_into()?;
        let published = u64::try_from(calls.len())? - not_published;
        let busy = real(cpu_us()? - cpu_before) / 1e6 / started.elapsed().as_secs_f64() / 2.0;
        let others: u64 = self.nodes.len().saturating_sub(1).try_into()?;
        let expected = published * others;
        let (delivered, sent) = (|| self.received.delivered() - delivered_before, Instant::now());
        while delivered() < expected && sent.elapsed() <= DRAIN {
            sleep(Duration::from_millis(50)).await;
        }
        Ok(RateResult {
            rate,
            published,
            not_published,
            lost: expected.saturating_sub(delivered()),
            copies: (self.copies() - copies_before) / real(published.max(1)),
            took: self.received.latencies_ms().map(|ms| ms / 1e3),
            busy,
            handlers_disabled: self.counted(&["nsn_p2p_gossipsub_handlers_disabled_total"]),
        })
    }

    async fn stop(self) {
        // All at once, so that the nodes do not react to each other's shutdown.
        let leaving = self.nodes.into_iter().map(|node| tokio::spawn(node.stop()));
        futures::future::join_all(leaving).await;
    }
}
