//! `relay.hit`: throughput of cache hits, relative to a baseline server with plain quinn. Both
//! serve the same blobs to the same viewers with the same settings, in turns.

use crate::{
    Failure, Outcome, Outcomes,
    node::{Node, config, noise, threads},
    stats::{median, real, rounded},
};
use bytes::Bytes;
use nsn_load::{Baseline, TIMEOUTS, connect, fetch_and_discard};
use nsn_relay::{
    BlobId,
    client::Address,
    wire::{Encoding, Request, get_groups},
};
use quinn::Connection;
use rustls::{Side, crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256, quic::Version};
use serde_json::json;
use std::{
    collections::HashMap,
    hint::black_box,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{runtime::Runtime, task::JoinSet};

/// Length of a shard in bytes, as by default.
pub(crate) const SHARD_LEN: usize = 1024 * 1024;
/// Number of concurrent streams on all connections together; at least one per connection.
const STREAMS: usize = 4;
const MIB: f64 = 1024.0 * 1024.0;
/// Payload of a QUIC packet on a path with an MTU of 1,500 bytes.
const PACKET_LEN: usize = 1452;
/// Duration of the encryption measurement.
const ENCRYPTION_TIME: Duration = Duration::from_secs(1);

/// Type of request.
#[derive(Clone, Copy)]
enum BodyKind {
    /// Only the bytes, which are discarded.
    Raw,
    /// With hashes; each chunk group is verified on arrival.
    Verified,
}

/// Number of shards and rounds, and duration of a round.
struct Effort {
    shards: usize,
    rounds: usize,
    round_time: Duration,
}

pub(crate) fn run(quick: bool) -> Outcomes {
    let effort = match quick {
        true => Effort { shards: 32, rounds: 10, round_time: Duration::from_millis(250) },
        false => Effort { shards: 128, rounds: 40, round_time: Duration::from_millis(400) },
    };
    let encryption = encryption_rate()?;
    let (serving, viewing) = (threads("service")?, threads("viewers")?);
    let servers = serving.block_on(Servers::start(effort.shards))?;
    let mut outcomes = Vec::new();
    for (bench, connections, relay, kind, target) in [
        ("relay.hit.memory.c1", 1, servers.memory.address, BodyKind::Raw, 0.95),
        ("relay.hit.memory.c16", 16, servers.memory.address, BodyKind::Raw, 0.95),
        ("relay.hit.disk.c16", 16, servers.disk.address, BodyKind::Raw, 0.88),
        ("relay.hit.verified.c1", 1, servers.memory.address, BodyKind::Verified, 0.65),
    ] {
        let (mut relay_rates, mut baseline_rates, mut ratios) =
            (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..effort.rounds {
            let ids = &servers.ids;
            let rate = |address, kind| {
                measure(&viewing, ids, address, connections, kind, effort.round_time)
            };
            let (baseline, relay) =
                (rate(servers.baseline.address, BodyKind::Raw)?, rate(relay, kind)?);
            baseline_rates.push(baseline);
            relay_rates.push(relay);
            ratios.push(relay / baseline);
        }
        let detail = json!({
            "mib_per_second": rounded(median(&mut relay_rates)),
            "bare_mib_per_second": rounded(median(&mut baseline_rates)),
            "all": relay_rates.iter().map(|rate| rounded(*rate)).collect::<Vec<_>>(),
            "bare_all": baseline_rates.iter().map(|rate| rounded(*rate)).collect::<Vec<_>>(),
            "connections": connections,
            "streams": STREAMS.max(connections),
            "shards": effort.shards,
            "a_core_seals_mib_per_second": rounded(encryption),
        });
        outcomes.push(Outcome {
            bench,
            // Neighbours on the machine slow down both sides of a round alike.
            value: rounded(median(&mut ratios)),
            unit: "x bare quinn",
            better: "higher",
            target: Some(target),
            detail,
        });
    }
    serving.block_on(servers.stop())?;
    Ok(outcomes)
}

/// Throughput in MiB/s of packet encryption on one core. Service and baseline encrypt every byte,
/// so this is the upper limit on this machine.
fn encryption_rate() -> Result<f64, Failure> {
    let suite = TLS13_AES_128_GCM_SHA256.tls13().and_then(|suite| suite.quic_suite());
    let key = suite.ok_or("no suite for QUIC")?.keys(&[0; 8], Side::Server, Version::V1).local;
    let (mut payload, header) = (vec![0; PACKET_LEN], [0; 12]);
    let (began, mut bytes) = (Instant::now(), 0_u64);
    for packet in 0.. {
        if began.elapsed() >= ENCRYPTION_TIME {
            break;
        }
        black_box(key.packet.encrypt_in_place(packet, &header, &mut payload)?);
        bytes += u64::try_from(PACKET_LEN)?;
    }
    Ok(real(bytes) / MIB / began.elapsed().as_secs_f64())
}

/// The servers to compare.
struct Servers {
    ids: Arc<Vec<BlobId>>,
    baseline: Baseline,
    /// A relay with all blobs in memory.
    memory: Node,
    /// A relay with all blobs on disk only.
    disk: Node,
    origin: Node,
}

impl Servers {
    async fn start(shards: usize) -> Result<Self, Failure> {
        let bytes = Bytes::from(noise(shards * SHARD_LEN, 1));
        let origin = Node::origin(config()).await?;
        let (_, ids) = origin.publish(&bytes).await?;
        let mut blobs = HashMap::new();
        for (n, id) in ids.iter().enumerate() {
            blobs.insert(*id, bytes.slice(n * SHARD_LEN..(n + 1) * SHARD_LEN));
        }
        let baseline = Baseline::start(&config().server, blobs)?;
        let memory = Node::relay(config(), vec![origin.source()]).await?;
        let mut without_memory = config();
        without_memory.cache.memory = 0;
        let disk = Node::relay(without_memory, vec![origin.source()]).await?;
        for relay in [&memory, &disk] {
            relay.fill_cache(&ids).await?;
        }
        Ok(Self { ids: Arc::new(ids), baseline, memory, disk, origin })
    }

    async fn stop(self) -> Result<(), Failure> {
        for node in [self.memory, self.disk, self.origin] {
            node.stop().await?;
        }
        Ok(())
    }
}

/// Total throughput of `connections` viewers in MiB/s.
fn measure(
    viewing: &Runtime,
    ids: &Arc<Vec<BlobId>>,
    address: Address,
    connections: usize,
    kind: BodyKind,
    round_time: Duration,
) -> Result<f64, Failure> {
    let ids = Arc::clone(ids);
    viewing.block_on(async move {
        let mut open = Vec::new();
        // One socket per connection, since each socket is driven by a single task.
        for _ in 0..connections {
            open.push(connect(address).await?);
        }
        let streams = STREAMS.div_ceil(connections);
        // Warm-up for congestion windows and caches.
        fetch(&open, streams, &ids, kind, round_time / 4).await?;
        let rate = fetch(&open, streams, &ids, kind, round_time).await?;
        for connection in &open {
            connection.close(0u32.into(), b"");
        }
        Ok(rate)
    })
}

/// Fetches shards on every stream for `round_time`. Returns the throughput in MiB/s.
async fn fetch(
    open: &[Connection],
    streams: usize,
    ids: &Arc<Vec<BlobId>>,
    kind: BodyKind,
    round_time: Duration,
) -> Result<f64, Failure> {
    let began = Instant::now();
    let mut running = JoinSet::new();
    for (n, connection) in open.iter().enumerate() {
        for stream in 0..streams {
            let (connection, ids) = (connection.clone(), Arc::clone(ids));
            running.spawn(async move {
                let mut bytes = 0;
                // Each stream begins at a different shard.
                let from = (n * streams + stream) * 7 % ids.len().max(1);
                for id in ids.iter().cycle().skip(from) {
                    if began.elapsed() >= round_time {
                        break;
                    }
                    bytes += fetch_shard(&connection, *id, kind).await?;
                }
                Ok::<u64, Failure>(bytes)
            });
        }
    }
    let mut bytes = 0;
    while let Some(result) = running.join_next().await {
        bytes += result??;
    }
    Ok(real(bytes) / MIB / began.elapsed().as_secs_f64())
}

/// Fetches a shard and returns its length.
async fn fetch_shard(connection: &Connection, id: BlobId, kind: BodyKind) -> Result<u64, Failure> {
    match kind {
        BodyKind::Raw => {
            let request = Request::Get { id, range: None, encoding: Encoding::Raw, fill: false };
            Ok(fetch_and_discard(connection, &request).await?.header.length)
        }
        BodyKind::Verified => {
            let mut groups = get_groups(connection, id, None, false, TIMEOUTS).await?;
            let mut bytes = 0;
            while let Some((group, rest)) = groups.next().await? {
                bytes += u64::try_from(group.bytes.len())?;
                groups = rest;
            }
            Ok(bytes)
        }
    }
}
