//! Cache misses: `relay.miss` compares the latency through a relay with that of a direct request to
//! the super-node. `relay.coalesce`, `relay.failover_ms` and `relay.hedge` measure concurrent
//! misses, and misses with a failing or slow source.
//!
//! The relay and the direct viewer reach the super-nodes through the same delay
//! ([`DelayProxy`]). There is no delay between viewer and relay.

use crate::{
    Failure, Outcome, Outcomes,
    node::{Node, config, noise, source, threads},
    stats::{median, quantile, real, rounded},
};
use nsn_load::{DelayProxy, Dialer, FetchStats, LinkProfile, TIMEOUTS, connect, fetch_and_discard};
use nsn_relay::{
    BlobId, Config,
    client::Address,
    wire::{Encoding, Request, get_groups},
};
use prometheus_endpoint::{Histogram, prometheus::core::Collector};
use quinn::Connection;
use serde_json::json;
use std::{
    net::{IpAddr, Ipv4Addr},
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;

const SHARD_LEN: usize = 1024 * 1024;
const DELAY: Duration = Duration::from_millis(20);
/// Maximum duration of a miss in milliseconds.
const SLOW_MS: f64 = 500.0;
/// Timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A super-node behind a delay.
struct DelayedOrigin {
    origin: Node,
    proxy: DelayProxy,
}

impl DelayedOrigin {
    fn address(&self) -> Address {
        Address { socket: self.proxy.addr(), peer: self.origin.address.peer }
    }
}

/// Super-nodes with the same shards, each behind its own delay, and the threads of a benchmark.
struct Network {
    far: Vec<DelayedOrigin>,
    ids: Vec<BlobId>,
    serving: Runtime,
    viewing: Runtime,
}

impl Network {
    fn start(
        count: usize,
        settings: &Config,
        bytes: &[u8],
        link: LinkProfile,
    ) -> Result<Self, Failure> {
        let (serving, viewing) = (threads("service")?, threads("viewers")?);
        let (mut far, mut ids) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let origin = serving.block_on(Node::origin(settings.clone()))?;
            ids = serving.block_on(origin.publish(bytes))?.1;
            let proxy =
                serving.block_on(async { DelayProxy::start(origin.address.socket, link) })?;
            far.push(DelayedOrigin { origin, proxy });
        }
        Ok(Self { far, ids, serving, viewing })
    }

    /// Starts a relay that reaches the super-nodes through their delays.
    fn relay(&self) -> Result<Node, Failure> {
        self.relay_with(config())
    }

    fn relay_with(&self, settings: Config) -> Result<Node, Failure> {
        let sources = self.far.iter().map(|far| source(far.address())).collect();
        self.serving.block_on(Node::relay(settings, sources))
    }

    /// Stops a relay, if there is one, and then the super-nodes.
    fn stop(self, relay: Option<Node>) -> Result<(), Failure> {
        let mut nodes = relay.into_iter().chain(self.far.into_iter().map(|far| far.origin));
        nodes.try_for_each(|node| self.serving.block_on(node.stop()))
    }
}

fn dialler() -> Result<Dialer, Failure> {
    Ok(Dialer::bind(IpAddr::from(Ipv4Addr::LOCALHOST))?)
}

fn request(id: BlobId) -> Request {
    Request::Get { id, range: None, encoding: Encoding::Verified, fill: true }
}

async fn fetch(connection: &Connection, id: BlobId) -> Result<FetchStats, Failure> {
    Ok(fetch_and_discard(connection, &request(id)).await?)
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Quantiles of latencies in milliseconds.
fn spread(values: &mut [f64]) -> serde_json::Value {
    json!({
        "p50": rounded(quantile(values, 0.5)),
        "p95": rounded(quantile(values, 0.95)),
        "p99": rounded(quantile(values, 0.99)),
        "max": rounded(quantile(values, 1.0)),
        "count": values.len(),
    })
}

/// Upper bounds of a histogram's quantiles, in milliseconds: those of the buckets that contain
/// them.
fn upper_bounds(histogram: &Histogram) -> serde_json::Value {
    let families = histogram.collect();
    let metrics = families.iter().flat_map(|family| family.get_metric());
    let buckets: Vec<_> = metrics.flat_map(|metric| metric.get_histogram().get_bucket()).collect();
    let count = histogram.get_sample_count();
    let bound = |percent: u64| {
        let found = buckets.iter().find(|b| b.get_cumulative_count() * 100 >= count * percent);
        found.map(|bucket| rounded(bucket.get_upper_bound() * 1e3))
    };
    json!({ "p50": bound(50), "p95": bound(95), "p99": bound(99), "count": count })
}

pub(crate) fn run(quick: bool) -> Outcomes {
    let rounds = if quick { 20 } else { 60 };
    // Each round takes four shards: on an open and on a new connection, through the relay and
    // directly.
    let bytes = noise(4 * rounds * SHARD_LEN, 11);
    let net = Network::start(1, &config(), &bytes, LinkProfile::delay(DELAY))?;
    let (relay, far) = (net.relay()?, net.far.first().ok_or("no super-node")?);
    let took = net.viewing.block_on(measure_rounds(&net.ids, &relay, far))?;
    let RoundTimes { mut warm, mut direct, mut cold, mut cold_direct } = took;
    let ratio = |relay_times: &mut [f64], direct_times: &mut [f64]| {
        rounded(median(relay_times) / median(direct_times))
    };
    let slow = warm.whole.iter().chain(&cold.whole).filter(|ms| **ms > SLOW_MS).count();
    let mut outcomes = vec![Outcome {
        bench: "relay.miss.slow",
        value: real(slow.try_into()?),
        unit: "misses above 500 ms",
        better: "lower",
        target: Some(0.0),
        detail: json!({
            "misses": warm.whole.len() + cold.whole.len(),
            "upstream_fetch_ms_at_most":
                upper_bounds(&relay.metrics.upstream.upstream_fetch_latency_seconds),
        }),
    }];
    for (bench, better, target, relay_times, direct_times) in [
        ("relay.miss.ttfb", "lower", 1.25, &mut warm.first, &mut direct.first),
        ("relay.miss.whole", "lower", 1.15, &mut warm.whole, &mut direct.whole),
        ("relay.miss.cold", "lower", 0.70, &mut cold.whole, &mut cold_direct.whole),
    ] {
        let detail = json!({
            "relay_ms": spread(relay_times),
            "direct_ms": spread(direct_times),
            "one_way_ms": ms(DELAY),
        });
        let value = ratio(relay_times, direct_times);
        let unit = "x direct";
        outcomes.push(Outcome { bench, value, unit, better, target: Some(target), detail });
    }
    net.stop(Some(relay))?;
    Ok(outcomes)
}

/// Milliseconds to the first byte and to the last.
#[derive(Default)]
struct Times {
    first: Vec<f64>,
    whole: Vec<f64>,
}

#[derive(Default)]
struct RoundTimes {
    warm: Times,
    direct: Times,
    cold: Times,
    cold_direct: Times,
}

async fn measure_rounds(
    ids: &[BlobId],
    relay: &Node,
    far: &DelayedOrigin,
) -> Result<RoundTimes, Failure> {
    let mut took = RoundTimes::default();
    let dialler = dialler()?;
    let near = dialler.connect(relay.address, CONNECT_TIMEOUT).await?;
    let direct = dialler.connect(far.address(), CONNECT_TIMEOUT).await?;
    let mut ids = ids.iter();
    let mut next = || ids.next().copied().ok_or("too few shards");
    // Warm-up for connections and congestion windows.
    for _ in 0..4 {
        fetch(&near, next()?).await?;
        fetch(&direct, next()?).await?;
    }
    let add = |times: &mut Times, began: Instant, stats: &FetchStats| {
        // Includes the handshake of a new connection.
        let whole = ms(began.elapsed());
        times.whole.push(whole);
        times.first.push(whole - ms(stats.took) + ms(stats.first_byte));
    };
    while let (Ok(a), Ok(b), Ok(c), Ok(d)) = (next(), next(), next(), next()) {
        let began = Instant::now();
        add(&mut took.warm, began, &fetch(&near, a).await?);
        let began = Instant::now();
        add(&mut took.direct, began, &fetch(&direct, b).await?);
        for (address, id, times) in
            [(relay.address, c, &mut took.cold), (far.address(), d, &mut took.cold_direct)]
        {
            let began = Instant::now();
            let cold = dialler.connect(address, CONNECT_TIMEOUT).await?;
            add(times, began, &fetch(&cold, id).await?);
            cold.close(0u32.into(), b"");
        }
    }
    Ok(took)
}

/// `relay.coalesce`: many viewers request the same missing shard at once.
pub(crate) fn coalesce(quick: bool) -> Outcomes {
    let (viewers, rounds) = (100, if quick { 2 } else { 10 });
    let bytes = noise(rounds * SHARD_LEN, 12);
    let net = Network::start(1, &config(), &bytes, LinkProfile::delay(DELAY))?;
    let (relay, far) = (net.relay()?, net.far.first().ok_or("no super-node")?);
    let sent = || far.origin.metrics.bytes_sent_total.get();
    let mut max_fetches = 0.0_f64;
    let mut last = Vec::new();
    for &id in &net.ids {
        let before = sent();
        let took = net.viewing.block_on(async {
            let dialler = dialler()?;
            let mut open = Vec::new();
            for _ in 0..viewers {
                open.push(dialler.connect(relay.address, CONNECT_TIMEOUT).await?);
            }
            let began = Instant::now();
            let fetches = open.iter().map(|connection| fetch(connection, id));
            futures::future::try_join_all(fetches).await?;
            Ok::<_, Failure>(ms(began.elapsed()))
        })?;
        last.push(took);
        // Computed from the bytes that the source has sent, so it does not depend on the relay's
        // counters.
        max_fetches = max_fetches.max(real(sent() - before) / real(u64::try_from(SHARD_LEN)?));
    }
    net.stop(Some(relay))?;
    let detail = json!({
        "viewers": viewers,
        "shards": rounds,
        "last_viewer_ms": spread(&mut last),
        "sent_for_each_byte": max_fetches,
    });
    Ok(vec![Outcome {
        bench: "relay.coalesce",
        // Rounded, since the hashes add 0.4 % to the bytes.
        value: max_fetches.round(),
        unit: "upstream fetches",
        better: "lower",
        target: Some(1.0),
        detail,
    }])
}

/// `relay.failover_ms`: the source fails in the middle of a shard.
pub(crate) fn failover(quick: bool) -> Outcomes {
    let rounds = if quick { 3 } else { 20 };
    // The rate is limited so that a shard takes a quarter of a second.
    let link =
        LinkProfile { rate: Some(4 * 1024 * 1024), queue: 256 * 1024, ..LinkProfile::delay(DELAY) };
    let bytes = noise(4 * SHARD_LEN, 13);
    let net = Network::start(2, &config(), &bytes, link)?;
    let Network { far, ids, .. } = &net;
    let mut gaps = Vec::new();
    for round in 0..rounds {
        // The failure of a busy source uses up the budget of hedges, so each second relay has none.
        let mut settings = config();
        if round % 2 == 1 {
            settings.upstream.hedge.burst = 0;
        }
        // A new relay has no measurements of the sources, so it may choose either.
        let relay = net.relay_with(settings)?;
        let id = ids.get(round % ids.len()).copied().ok_or("no shard")?;
        let at = round % ids.len() * SHARD_LEN;
        let expected = bytes.get(at..at + SHARD_LEN).ok_or("no shard")?;
        gaps.push(net.viewing.block_on(measure_failover(&relay, far, id, expected))?);
        net.serving.block_on(relay.stop())?;
    }
    net.stop(None)?;
    let mut hedged: Vec<_> = gaps.iter().copied().step_by(2).collect();
    let value = rounded(quantile(&mut gaps, 1.0));
    Ok(vec![Outcome {
        bench: "relay.failover_ms",
        value,
        unit: "ms, the longest gap",
        better: "lower",
        target: Some(SLOW_MS),
        detail: json!({ "gap_ms": spread(&mut gaps), "with_hedges_ms": spread(&mut hedged), "one_way_ms": ms(DELAY) }),
    }])
}

/// Cuts off the active source after a quarter of the shard. Returns the longest wait for a chunk
/// group, in milliseconds.
async fn measure_failover(
    relay: &Node,
    far: &[DelayedOrigin],
    id: BlobId,
    bytes: &[u8],
) -> Result<f64, Failure> {
    let connection = connect(relay.address).await?;
    let served = |far: &DelayedOrigin| far.origin.metrics.viewer_connections.get();
    // Connections of the previous round close with a delay.
    while far.iter().any(|far| served(far) > 0) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut first_asked = None;
    let mut groups = get_groups(&connection, id, None, true, TIMEOUTS).await?;
    let (mut received, mut longest, mut last) = (Vec::new(), Duration::ZERO, Instant::now());
    let mut failed = None;
    while let Some((group, rest)) = groups.next().await? {
        longest = longest.max(last.elapsed());
        last = Instant::now();
        received.extend_from_slice(&group.bytes);
        // Later, the relay may connect to the other one too.
        first_asked = first_asked.or_else(|| far.iter().find(|far| served(far) > 0));
        if group.index == 16 {
            failed = first_asked;
            failed.ok_or("no source has a connection")?.proxy.cut(true);
        }
        groups = rest;
    }
    if let Some(far) = failed {
        far.proxy.cut(false);
    }
    if received != bytes {
        return Err("the viewer received wrong bytes".into());
    }
    Ok(ms(longest))
}

/// `relay.hedge`: one of three super-nodes becomes twenty times slower.
pub(crate) fn hedge(quick: bool) -> Outcomes {
    let misses = if quick { 60 } else { 400 };
    let bytes = noise(2 * misses * SHARD_LEN / 4, 14);
    let mut settings = config();
    settings.publish.shard_len = 256 * 1024;
    let shard_len = 256 * 1024;
    let link = LinkProfile {
        rate: Some(32 * 1024 * 1024),
        queue: 4 * 1024 * 1024,
        ..LinkProfile::delay(DELAY)
    };
    let net = Network::start(3, &settings, &bytes, link)?;
    let (relay, Network { far, ids, .. }) = (net.relay()?, &net);
    let (healthy, slow) = ids.split_at(ids.len() / 2);
    let mut before = net.viewing.block_on(fetch_each(&relay, healthy))?;
    // The first requests include connecting.
    before.drain(..8.min(before.len()));
    // Slows down the source that the relay uses most. It would not notice another slow one.
    let sent = |far: &&DelayedOrigin| far.origin.metrics.bytes_sent_total.get();
    let shares: Vec<_> = far.iter().map(|far| sent(&far)).collect();
    if let Some(most_used) = far.iter().max_by_key(sent) {
        let rate = link.rate.map(|rate| rate / 20);
        most_used.proxy.set(LinkProfile { delay: DELAY * 20, rate, ..link });
    }
    let mut after = net.viewing.block_on(fetch_each(&relay, slow))?;
    let hedges = |outcome| relay.metrics.upstream.hedges_total.with_label_values(&[outcome]).get();
    let detail = json!({
        "healthy_ms": spread(&mut before),
        "one_slow_ms": spread(&mut after),
        "hedges": { "asked": hedges("asked"), "won": hedges("won"), "lost": hedges("lost") },
        "fetches": relay.metrics.upstream.upstream_fetches_total.get(),
        "shard_bytes": shard_len,
        "sent_by_each_while_healthy": shares,
    });
    let value = rounded(quantile(&mut after, 0.99) / quantile(&mut before, 0.99));
    net.stop(Some(relay))?;
    Ok(vec![Outcome {
        bench: "relay.hedge",
        value,
        unit: "x healthy p99",
        better: "lower",
        target: Some(1.3),
        detail,
    }])
}

async fn fetch_each(relay: &Node, ids: &[BlobId]) -> Result<Vec<f64>, Failure> {
    let connection = connect(relay.address).await?;
    let mut took = Vec::new();
    for id in ids {
        took.push(ms(fetch(&connection, *id).await?.took));
    }
    Ok(took)
}
