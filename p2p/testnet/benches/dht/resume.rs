//! `dht.resume`: a node is killed while it announces its keys, and restarts.

use crate::{
    Failure, Outcome, Outcomes,
    net::{found, key, provide},
    stats::{real, rounded},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use nsn_p2p::{Config, Multiaddr, Standing};
use nsn_testnet::{GENESIS, Node, StaticReputation, Testnet, config, numbered};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    env,
    io::{BufRead as _, BufReader, Lines, Write as _, stderr, stdin, stdout},
    path::PathBuf,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Number of nodes that store records, and of keys of the killed node.
const NODES: u32 = 24;
const KEYS: usize = 10_000;
const QUICK_KEYS: usize = 3_000;
/// Number of peers that should store each key. More records per key mean that some were sent twice.
const K: u64 = 20;
/// Percentage of announced keys at which the node is killed.
const KILLED_AT: usize = 50;
/// Interval of progress reports.
const REPORT_EVERY: Duration = Duration::from_millis(10);
/// Timeout for any condition.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Number of the killed node's key.
const NUMBER: u32 = 1 << 20;
/// Lookups in flight when the announced keys are searched.
const READS_AT_ONCE: usize = 64;

/// Parameters of the killed node.
#[derive(Serialize, Deserialize)]
struct Setup {
    folder: PathBuf,
    /// The same after the restart, because a node with a new address has to announce its records
    /// again.
    listen: Multiaddr,
    bootnodes: Vec<Multiaddr>,
    keys: usize,
}

/// Progress of the killed node.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Progress {
    /// Keys restored from disk at the start, before any call to provide them.
    restored: usize,
    /// Provided keys that the node already knew to be announced.
    fresh: usize,
    /// Keys announced since the start, without those counted in `resumed`.
    announced: u64,
    /// Keys that turned out to have been announced before the node was killed.
    resumed: u64,
    /// Provider records sent to peers.
    sent: u64,
    /// Keys still to be announced, and keyspace regions with outstanding records.
    left: usize,
    /// Batches written to disk.
    batches: f64,
}

fn tcp(config: &mut Config) {
    config.listen = "/ip4/127.0.0.1/tcp/0".parse().into_iter().collect();
    // All nodes share one IP address here.
    config.admission.source_rate = config.admission.rate;
    config.admission.source_burst = config.admission.burst;
}

/// Uses real sockets, because the nodes run in two processes.
pub(crate) fn run(quick: bool) -> Outcomes {
    let keys = if quick { QUICK_KEYS } else { KEYS };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let net = runtime.block_on(Testnet::join(NODES, tcp))?;
    let bootnodes = net.nodes.iter().take(3).map(Node::address);
    let bootnodes = runtime.block_on(futures::future::try_join_all(bootnodes))?;
    // Like a super-node, which is bound to an account.
    net.reputation.set(numbered(NUMBER)?.key(), Some(Standing::NEUTRAL));
    let folder = tempfile::tempdir()?;
    // A port that was free a moment ago.
    let port = nsn_base::host::free_port();
    let listen = format!("/ip4/127.0.0.1/tcp/{port}").parse()?;
    let setup = Setup { folder: folder.path().to_owned(), listen, bootnodes, keys };

    writeln!(stderr(), "  {keys} keys; killing the node when {KILLED_AT} % are announced ...")?;
    let mut first = Provider::start(&setup)?;
    let half = u64::try_from(keys * KILLED_AT / 100)?;
    // With few keys, half of them are announced before anything is written to disk.
    let before =
        first.wait_for(|progress| progress.announced >= half && progress.batches >= 1.0)?;
    let before = first.kill()?.unwrap_or(before);

    writeln!(stderr(), "  restarting it ...")?;
    let mut second = Provider::start(&setup)?;
    let after = second.wait_for(|progress| progress.left == 0)?;
    second.kill()?;
    let provider = numbered(NUMBER)?.peer_id();
    let read = runtime.block_on(found(&net.nodes, (0..keys).map(key), provider, READS_AT_ONCE));
    runtime.block_on(net.stop())?;

    let fresh = u64::try_from(after.fresh)?;
    // No records are due again within minutes, so a key announced twice was announced
    // unnecessarily.
    let repeated = (before.announced + after.announced).saturating_sub(u64::try_from(keys)?);
    Ok(vec![
        Outcome {
            bench: "dht.resume",
            value: real(repeated),
            unit: "fresh keys announced again",
            better: "lower",
            target: Some(0.0),
            detail: json!({
                "how": "real nodes on loopback TCP; the one that is killed in a process of its own",
                "nodes": NODES,
                "keys": keys,
                "announced_before_the_kill": before.announced,
                "known_to_be_fresh_after_it": after.fresh,
                "announced_and_not_on_disk_yet": before.announced.saturating_sub(fresh),
                "found_announced_after_it": after.resumed,
                "announced_after_it": after.announced,
            }),
        },
        Outcome {
            bench: "dht.resume.records_a_key",
            value: rounded(real(before.sent + after.sent) / real(keys.try_into()?)),
            unit: "records sent",
            better: "lower",
            target: Some(real(K)),
            detail: json!({ "sent_before_the_kill": before.sent, "sent_after_it": after.sent }),
        },
        Outcome {
            bench: "dht.resume.forgotten",
            value: real(keys.saturating_sub(after.restored.min(read)).try_into()?),
            unit: "keys",
            better: "lower",
            target: Some(0.0),
            detail: json!({
                "provided_before_the_kill": keys,
                "in_mind_after_it": after.restored,
                "found_by_others_in_the_end": read,
                "found_share": rounded(real(read.try_into()?) / real(keys.try_into()?)),
            }),
        },
    ])
}

/// Process of the killed node.
struct Provider {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// The process ends when this is closed.
    _stdin: Option<ChildStdin>,
}

impl Provider {
    fn start(setup: &Setup) -> Result<Self, Failure> {
        let mut command = Command::new(env::current_exe()?);
        command.arg("--provider").arg(serde_json::to_string(setup)?);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdout = child.stdout.take().ok_or("no standard output")?;
        let stdin = child.stdin.take();
        Ok(Self { child, lines: BufReader::new(stdout).lines(), _stdin: stdin })
    }

    fn next(&mut self) -> Result<Option<Progress>, Failure> {
        let Some(line) = self.lines.next() else { return Ok(None) };
        // The last line may be incomplete after a kill.
        Ok(serde_json::from_str(&line?).ok())
    }

    fn wait_for(&mut self, wanted: impl Fn(&Progress) -> bool) -> Result<Progress, Failure> {
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            let progress = self.next()?.ok_or("it has ended; what it said is above")?;
            if wanted(&progress) {
                return Ok(progress);
            }
        }
        Err("it did not come so far in time".into())
    }

    /// Kills the process with SIGKILL, as in a power failure. Returns its last report.
    fn kill(&mut self) -> Result<Option<Progress>, Failure> {
        kill(Pid::from_raw(self.child.id().try_into()?), Signal::SIGKILL)?;
        self.child.wait()?;
        let mut last = None;
        while let Some(progress) = self.next()? {
            last = Some(progress);
        }
        Ok(last)
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        // The process may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Provides keys until the process is killed or standard input is closed.
pub(crate) fn serve(setup: &str) -> Result<(), Failure> {
    let setup: Setup = serde_json::from_str(setup)?;
    // Standard input is closed when the parent process ends.
    thread::spawn(|| {
        let _ = stdin().lines().count();
        std::process::exit(1);
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(announce(&setup))
}

async fn announce(setup: &Setup) -> Result<(), Failure> {
    let mut config = config();
    tcp(&mut config);
    config.listen = vec![setup.listen.clone()];
    config.dir = Some(setup.folder.clone());
    config.bootstrap.bootnodes = setup.bootnodes.clone();
    let (identity, chain) = (numbered(NUMBER)?, Arc::new(StaticReputation::default()));
    chain.set(identity.key(), Some(Standing::NEUTRAL));
    let node = Node::start(config, identity, GENESIS, &chain)?;
    node.wait_for("peers", |c| c.routing_table >= 10).await?;
    let restored = node.overlay.dht.status().await?.sweep.unclaimed;
    let fresh = provide(&node, (0..setup.keys).map(key)).await?;
    let report = async {
        loop {
            let sweep = node.overlay.dht.status().await?.sweep;
            let (done, left) = (sweep.done, sweep.unannounced + sweep.visits);
            let (announced, resumed) = (done.announced - done.resumed, done.resumed);
            let sent = done.records - done.known;
            let batches = node.metric("nsn_p2p_kademlia_disk_batches_total");
            let progress = Progress { restored, fresh, announced, resumed, sent, left, batches };
            writeln!(stdout(), "{}", serde_json::to_string(&progress)?)?;
            sleep(REPORT_EVERY).await;
        }
    };
    timeout(TIMEOUT * 2, report).await?
}
