//! `relay.crash.all_back_s`: time in which all viewers of a killed service are served again.
//!
//! This program starts itself as a super-node with the default limits per address and per second.
//! 2,048 viewers from 64 addresses request a shard every four seconds. The super-node is killed
//! (SIGKILL) and started again after two seconds.

use crate::{
    Failure, Outcome, Outcomes,
    node::{Node, noise, threads},
    stats::rounded,
};
use libp2p::identity::Keypair;
use nsn_load::Dialer;
use nsn_relay::{
    BlobId, Config,
    client::Address,
    wire::{ExchangeError, ExchangeTimeouts, get_groups},
};
use nsn_shard::liveness::unless_dead;
use nsn_testnet::bench::process::PipedProcess;
use quinn::Connection;
use serde_json::json;
use std::{
    env,
    io::{Read as _, Write as _, stdin, stdout},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

/// Environment variables that make this program run as a super-node: its folder and its address.
const FOLDER: &str = "NSN_BENCH_RECONNECT";
const LISTEN: &str = "NSN_BENCH_RECONNECT_LISTEN";

const VIEWERS: usize = 2048;
const QUICK_VIEWERS: usize = 256;
/// Number of source addresses in 127.0.1.0/24.
const ADDRESSES: u8 = 64;
const SHARD_LEN: usize = 16 * 1024;
const DOWNTIME: Duration = Duration::from_secs(2);
/// Interval between the requests of a viewer: a shard of 1 MiB lasts for 8 s at 1 Mbit/s, and for
/// 4 s at 2 Mbit/s.
const REQUEST_INTERVAL: Duration = Duration::from_secs(4);
/// Maximum time for all viewers to be served.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// Timeouts of the node's own viewer.
const TIMEOUTS: ExchangeTimeouts =
    ExchangeTimeouts { header: Duration::from_secs(5), stall: Duration::from_secs(5) };
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const UNANSWERED: Duration = Duration::from_secs(1);
const TARGET_SECS: f64 = 10.0;

/// Runs a super-node if this process was started for that. Returns whether it was.
pub(crate) fn in_child() -> Result<bool, Failure> {
    let Some(folder) = env::var_os(FOLDER) else { return Ok(false) };
    let listen = env::var(LISTEN)?.parse()?;
    threads("service")?.block_on(serve(Path::new(&folder), listen))?;
    Ok(true)
}

/// Publishes a shard, prints address and shard, and serves until standard input is closed.
async fn serve(folder: &Path, listen: SocketAddr) -> Result<(), Failure> {
    let mut config = Config::default();
    config.server.listen_addr = listen;
    // At the default, the last tenth of the connections is for viewers that were served before, and
    // a restarted service remembers none.
    config.server.max_connections *= 2;
    // The restarted process must have the same key.
    let identity = Keypair::ed25519_from_bytes([7; 32])?;
    let node = Node::origin_in(folder, config, identity).await?;
    let (_, shards) = node.publish(&noise(SHARD_LEN, 21)).await?;
    let shard = shards.first().ok_or("the content has no shard")?;
    writeln!(stdout(), "{} {shard}", node.address)?;
    tokio::task::spawn_blocking(|| stdin().read_to_end(&mut Vec::new())).await??;
    node.stop().await
}

/// Starts the super-node, and returns its address and its shard.
fn start(folder: &Path, listen: SocketAddr) -> Result<(PipedProcess, Address, BlobId), Failure> {
    let mut command = Command::new(env::current_exe()?);
    let mut child =
        PipedProcess::start(command.env(FOLDER, folder).env(LISTEN, listen.to_string()))?;
    let line = child.read_line()?;
    let (address, shard) = line.split_once(' ').ok_or("the super-node did not start")?;
    Ok((child, address.parse()?, shard.parse()?))
}

/// Which viewers were served since the last crash.
struct Progress {
    viewers: usize,
    crashes: AtomicUsize,
    served: AtomicUsize,
    /// The latest failure of a viewer that was not served since the last crash.
    failure: Mutex<String>,
}

impl Progress {
    /// Waits until all viewers were served since the last crash.
    async fn all_served(&self) -> Result<(), Failure> {
        let wait = async {
            while self.served.load(SeqCst) < self.viewers {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(MAX_WAIT, wait).await.map_err(|_| {
            let (served, viewers, failure) =
                (self.served.load(SeqCst), self.viewers, self.failure());
            format!("{served} of {viewers} viewers were served; last failure: {failure}").into()
        })
    }

    fn failure(&self) -> MutexGuard<'_, String> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Requests a shard again and again, and reconnects when the connection is lost.
async fn view(dialer: Arc<Dialer>, address: Address, shard: BlobId, progress: Arc<Progress>) {
    let mut counted = None;
    loop {
        let error = match dialer.connect(address, CONNECT_TIMEOUT).await {
            Ok(connection) => loop {
                let crashes = progress.crashes.load(SeqCst);
                match fetch(&connection, shard).await {
                    Ok(()) if counted != Some(crashes) => {
                        counted = Some(crashes);
                        progress.served.fetch_add(1, SeqCst);
                    }
                    Ok(()) => {}
                    Err(error) => break error.to_string(),
                }
                sleep(REQUEST_INTERVAL).await;
            },
            Err(error) => error.to_string(),
        };
        if counted != Some(progress.crashes.load(SeqCst)) {
            *progress.failure() = error;
        }
        // As the node's own viewer after a first failure.
        sleep(Duration::from_millis(250).mul_f64(1.0 + rand::random::<f64>())).await;
    }
}

async fn fetch(connection: &Connection, shard: BlobId) -> Result<(), ExchangeError> {
    let groups = get_groups(connection, shard, None, true, TIMEOUTS);
    let mut groups = unless_dead(connection, UNANSWERED, groups).await?;
    while let Some((_, rest)) = groups.next().await? {
        groups = rest;
    }
    Ok(())
}

pub(crate) fn run(quick: bool) -> Outcomes {
    let viewer_count = if quick { QUICK_VIEWERS } else { VIEWERS };
    let (folder, viewing) = (tempfile::tempdir()?, threads("viewers")?);
    let (child, address, shard) = start(folder.path(), (Ipv4Addr::LOCALHOST, 0).into())?;
    let progress = Arc::new(Progress {
        viewers: viewer_count,
        crashes: AtomicUsize::new(0),
        served: AtomicUsize::new(0),
        failure: Mutex::default(),
    });
    let mut viewers = JoinSet::new();
    {
        let _inside = viewing.enter();
        let dialers = (1..=ADDRESSES)
            .map(|host| Dialer::bind(IpAddr::from([127, 0, 1, host])).map(Arc::new))
            .collect::<Result<Vec<_>, _>>()?;
        for dialer in dialers.iter().cycle().take(viewer_count) {
            viewers.spawn(view(Arc::clone(dialer), address, shard, Arc::clone(&progress)));
        }
    }
    let began = Instant::now();
    viewing.block_on(progress.all_served())?;
    let first_secs = began.elapsed().as_secs_f64();

    // Kills it.
    drop(child);
    let killed = Instant::now();
    progress.served.store(0, SeqCst);
    progress.crashes.fetch_add(1, SeqCst);
    std::thread::sleep(DOWNTIME);
    let (child, ..) = start(folder.path(), address.socket)?;
    let up_secs = killed.elapsed().as_secs_f64();
    viewing.block_on(progress.all_served())?;
    let back_secs = killed.elapsed().as_secs_f64();

    viewing.block_on(viewers.shutdown());
    child.finish()?;
    Ok(vec![Outcome {
        bench: "relay.crash.all_back_s",
        value: rounded(back_secs),
        unit: "s from the crash until all viewers are served",
        better: "lower",
        target: Some(TARGET_SECS),
        detail: json!({
            "viewers": viewer_count,
            "addresses": ADDRESSES,
            "service_up_s": rounded(up_secs),
            "first_connected_s": rounded(first_secs),
        }),
    }])
}
