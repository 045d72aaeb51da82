//! `dht.lookup.5000`: 5,000 simultaneous lookups by one node.

use crate::{
    Failure, Outcome, Outcomes,
    memory::{Peak, live},
    net::{all_announced, block_on, key, provide, quiet},
    stats::{quantile, real, rounded},
};
use nix::{
    errno::Errno,
    sched::{CpuSet, sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};
use nsn_p2p::Multiaddr;
use nsn_testnet::{GENESIS, Node, StaticReputation, Testnet, config, numbered, sim::Spread};
use serde_json::json;
use std::{
    fs,
    io::{Write as _, stderr},
    ops::Range,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::oneshot,
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

const NODES: u32 = 100;
const QUICK_NODES: u32 = 30;
const LOOKUPS: usize = 5_000;
const QUICK_LOOKUPS: usize = 2_000;
/// Number of runs, each with a new node that knows no peers. The worst run counts.
const TIMES: u32 = 5;
const QUICK_TIMES: u32 = 1;
/// Timeout of a lookup.
const LIMIT: Duration = Duration::from_secs(30);
/// Interval of requests that measure the delay of the event loop.
const PROBE_EVERY: Duration = Duration::from_millis(2);
/// Targets: fraction of successful lookups, and longest delay of the event loop in milliseconds.
const ANSWERED: f64 = 0.99;
const STALL_MS: f64 = 50.0;

pub(crate) fn run(quick: bool) -> Outcomes {
    block_on(lookup5000(quick))
}

/// Results of one node.
struct NodeResult {
    answered: usize,
    took_ms: Vec<f64>,
    probes_ms: Vec<f64>,
    /// Maximum growth of memory, in bytes.
    peak: usize,
}

async fn lookup5000(quick: bool) -> Outcomes {
    let (nodes, lookups, times) =
        if quick { (QUICK_NODES, QUICK_LOOKUPS, QUICK_TIMES) } else { (NODES, LOOKUPS, TIMES) };
    let net = Testnet::join(nodes, quiet).await?;
    let publisher = net.nodes.last().ok_or("there are no nodes")?;
    net.reputation.set(publisher.identity.key(), Some(nsn_p2p::Standing::NEUTRAL));
    provide(publisher, (0..lookups).map(key)).await?;
    all_announced(publisher).await?;
    let bootnode = net.nodes.first().ok_or("there are no nodes")?.address().await?;
    let chain = net.reputation.clone();
    let callers = (Handle::current(), lookups);
    let all = sched_getaffinity(Pid::from_raw(0))?;
    let first = (0..CpuSet::count()).find(|core| all.is_set(*core).unwrap_or(false));
    let (mut asked_on, mut others_on) = (CpuSet::new(), all);
    asked_on.set(first.unwrap_or(0))?;
    others_on.unset(first.unwrap_or(0))?;
    // On a machine with one core, all threads share it.
    if others_on == CpuSet::new() {
        (asked_on, others_on) = (all, all);
    }
    all_threads_on(&others_on)?;
    let results = run_nodes(nodes..nodes + times, asked_on, &callers, &bootnode, &chain).await;
    all_threads_on(&all)?;
    let mut results = results?;
    let fewest = results.iter().map(|result| result.answered).min().unwrap_or_default();
    let peak = results.iter().map(|result| result.peak).max();
    let stalls: Vec<f64> =
        results.iter_mut().map(|result| rounded(quantile(&mut result.probes_ms, 1.0))).collect();
    let took_ms = results.iter().flat_map(|result| result.took_ms.clone()).collect();
    let probes_ms = results.into_iter().flat_map(|result| result.probes_ms).collect();
    net.stop().await?;
    let share = real(fewest.try_into()?) / real(lookups.try_into()?);
    Ok(vec![
        Outcome {
            bench: "dht.lookup.5000",
            value: rounded(share),
            unit: "share answered",
            better: "higher",
            target: Some(ANSWERED),
            detail: json!({
                "how": "real nodes on the in-process transport",
                "nodes": nodes,
                "lookups": lookups,
                "times": times,
                "within_s": LIMIT.as_secs(),
                "ms": Spread::of(took_ms),
                "peak_bytes": peak,
            }),
        },
        Outcome {
            bench: "dht.lookup.5000.stall",
            value: quantile(&mut stalls.clone(), 1.0),
            unit: "ms",
            better: "lower",
            target: Some(STALL_MS),
            detail: json!({
                "longest_of_each_time_ms": stalls,
                "probes_ms": Spread::of(probes_ms),
            }),
        },
    ])
}

/// Tests one node after the other, each on a thread and a core of its own, so that the other nodes
/// and the callers do not delay it.
async fn run_nodes(
    numbers: Range<u32>,
    core: CpuSet,
    (callers, lookups): &(Handle, usize),
    bootnode: &Multiaddr,
    chain: &Arc<StaticReputation>,
) -> Result<Vec<NodeResult>, Failure> {
    let mut all = Vec::new();
    for number in numbers {
        writeln!(stderr(), "  {lookups} lookups at once ...")?;
        let (answer, received) = oneshot::channel();
        let (callers, lookups, bootnode, chain) =
            (callers.clone(), *lookups, bootnode.clone(), chain.clone());
        let thread = thread::Builder::new().name("asked".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let result = runtime.map_err(Failure::from).and_then(|runtime| {
                sched_setaffinity(Pid::from_raw(0), &core)?;
                runtime.block_on(ask(lookups, number, bootnode, &chain, &callers))
            });
            // Fails only if the receiver has gone.
            let _ = answer.send(result);
        })?;
        all.push(received.await??);
        thread.join().map_err(|_| "the node that was asked has panicked")?;
    }
    Ok(all)
}

/// Restricts all current threads of this process to some cores. Threads that they start inherit
/// this.
fn all_threads_on(cores: &CpuSet) -> Result<(), Failure> {
    for thread in fs::read_dir("/proc/self/task")? {
        let id = thread?.file_name().to_string_lossy().parse()?;
        match sched_setaffinity(Pid::from_raw(id), cores) {
            // The thread has ended meanwhile.
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Starts a node on this thread, and runs the lookups from `callers`.
async fn ask(
    lookups: usize,
    number: u32,
    bootnode: Multiaddr,
    chain: &Arc<StaticReputation>,
    callers: &Handle,
) -> Result<NodeResult, Failure> {
    let mut config = config();
    quiet(&mut config);
    config.bootstrap.bootnodes = vec![bootnode];
    let node = Node::start(config, numbered(number)?, GENESIS, chain)?;
    node.wait_for("peers to ask", |c| c.routing_table >= 10).await?;
    let handle = node.overlay.peers.clone();
    // The peers' command channel is not used otherwise, so the response time is the delay of the
    // event loop.
    let probing = tokio::spawn(async move {
        let mut took = Vec::new();
        let mut ticks = interval(PROBE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let started = Instant::now();
            if handle.status().await.is_err() {
                return took;
            }
            took.push(started.elapsed().as_secs_f64() * 1e3);
        }
    });
    let live = live()?;
    let peak = Peak::begin()?;
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for n in 0..lookups {
        let dht = node.overlay.dht.clone();
        let ask = async move {
            let found = dht.find_providers(key(n), 1).await;
            (began.elapsed(), found)
        };
        tasks.spawn_on(ask, callers);
    }
    let (mut answered, mut took_ms) = (0, Vec::new());
    while let Some(one) = tasks.join_next().await {
        let (took, found) = one?;
        // A result without the only provider counts as a failure.
        answered += usize::from(took <= LIMIT && found.is_ok_and(|found| !found.is_empty()));
        took_ms.push(took.as_secs_f64() * 1e3);
    }
    let peak = peak.most()?;
    node.stop().await??;
    let probes_ms = probing.await?;
    Ok(NodeResult { answered, took_ms, probes_ms, peak: peak.saturating_sub(live) })
}
