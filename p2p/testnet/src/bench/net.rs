//! Networks of real nodes in this process, keys, and a node's counters.

use super::{report::Failure, stats::real};
use crate::Node;
use futures::{StreamExt, stream};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use nsn_p2p::{
    Config, PeerId,
    dht::{Key, ProvideClass, ProvideError, Status, StatusError},
};
use std::{
    future::Future,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Timeout for any condition.
pub const TIMEOUT: Duration = Duration::from_secs(300);

/// Polling interval of numbers without notifications.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Changes to [`crate::config`]: default interval for housekeeping, and
/// long intervals for gossip, which these benchmarks do not use.
pub fn quiet(config: &mut Config) {
    config.tick = Config::default().tick;
    config.gossip.heartbeat = Duration::from_secs(30);
}

/// Length of the window in which CPU time is measured, and timeout for a network to settle.
const WINDOW: Duration = Duration::from_secs(10);
const LONGEST_REST: Duration = Duration::from_secs(600);

/// Waits until this process uses less than three quarters of its cores, which means that the nodes
/// have finished joining. Pings and heartbeats of 1,000 nodes alone take more than half of two
/// cores. Returns the waiting time and the number of cores in use at the end.
pub async fn at_rest() -> Result<(Duration, f64), Failure> {
    let cores = real(std::thread::available_parallelism()?.get().try_into()?);
    let started = Instant::now();
    loop {
        let (before, since) = (cpu_us()?, Instant::now());
        sleep(WINDOW).await;
        let cores_in_use = real(cpu_us()? - before) / 1e6 / since.elapsed().as_secs_f64();
        if cores_in_use < cores * 0.75 || started.elapsed() >= LONGEST_REST {
            return Ok((started.elapsed(), cores_in_use));
        }
    }
}

/// CPU time of this process so far, in microseconds.
pub fn cpu_us() -> Result<u64, Failure> {
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds().try_into()?)
}

/// The `n`th key of a benchmark.
pub fn key(n: usize) -> Key {
    Key::shard(&numbered_bytes(0xbe, n))
}

/// 32 bytes that begin with `n`; the others are `fill`.
pub fn numbered_bytes(fill: u8, n: usize) -> [u8; 32] {
    std::array::from_fn(|at| n.to_be_bytes().get(at).copied().unwrap_or(fill))
}

/// Runs a future on all cores.
pub fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(work)
}

/// Cost of a node's lookups of one kind since its start.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    pub lookups: f64,
    /// Sum of the hops of all lookups.
    pub hops: f64,
    /// Requests of all lookups.
    pub questions: f64,
}

impl Work {
    /// Reads the node's own counters.
    pub fn of(node: &Node, kind: &str) -> Self {
        let sample = |what| node.metric(&format!("nsn_p2p_kademlia_{what}{{kind=\"{kind}\"}}"));
        Self {
            lookups: sample("query_questions_count"),
            hops: sample("query_hops_sum"),
            questions: sample("query_questions_sum"),
        }
    }

    pub fn since(self, before: Self) -> Self {
        Self {
            lookups: self.lookups - before.lookups,
            hops: self.hops - before.hops,
            questions: self.questions - before.questions,
        }
    }

    /// Requests, and one response to each.
    pub fn messages(&self) -> f64 {
        2.0 * self.questions
    }
}

/// Lets a node provide keys.
pub async fn provide(node: &Node, keys: impl IntoIterator<Item = Key>) -> Result<(), ProvideError> {
    for key in keys {
        node.overlay.dht.provide(key, ProvideClass::Kept).await?;
    }
    Ok(())
}

/// Waits until all keys of a node are announced and every peer that should store a record has been
/// sent one.
pub async fn all_announced(node: &Node) -> Result<(), Failure> {
    wait_for_status(node, |status| status.sweep.unannounced == 0 && status.sweep.visits == 0).await
}

/// Provides one key and waits until other peers store its record. The node repeats failed
/// announcements by itself.
pub async fn announce(node: &Node, key: Key) -> Result<(), Failure> {
    provide(node, [key]).await?;
    wait_for_status(node, |status| status.unannounced == 0).await
}

/// Waits until the status of a node's directory fulfils a condition.
pub async fn wait_for_status(node: &Node, wanted: impl Fn(&Status) -> bool) -> Result<(), Failure> {
    let polling = async {
        while !wanted(&node.overlay.dht.status().await?) {
            sleep(POLL_EVERY).await;
        }
        Ok::<_, StatusError>(())
    };
    Ok(timeout(TIMEOUT, polling).await.map_err(|_| "keys were not announced in time")??)
}

/// Number of keys for which the nodes find `provider`. Each key is searched by the next node, with
/// `at_once` lookups in flight.
pub async fn found(
    nodes: &[Node],
    keys: impl Iterator<Item = Key>,
    provider: PeerId,
    at_once: usize,
) -> usize {
    let lookups = keys.zip(nodes.iter().cycle()).map(|(key, node)| async move {
        let found = node.overlay.dht.find_providers(key, 1).await;
        found.is_ok_and(|found| found.contains(&provider))
    });
    stream::iter(lookups)
        .buffer_unordered(at_once)
        .filter(|found| std::future::ready(*found))
        .count()
        .await
}
