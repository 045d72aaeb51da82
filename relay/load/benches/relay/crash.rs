//! `relay.crash`: restarts of a relay that was killed (SIGKILL) before each of its changes on disk.
//!
//! This program starts itself as a relay that fetches shards from an origin in this process, and
//! prints which shards it has stored. The relay is killed before its first change on disk, in the
//! next run before its second, and so on. After each kill, another relay opens the same folder
//! without upstream sources.

use crate::{
    Failure, Outcome, Outcomes,
    node::{Node, config, noise, source, threads},
    stats::{quantile, rounded},
};
use nix::sys::signal::{Signal, raise};
use nsn_load::{TIMEOUTS, connect};
use nsn_relay::{
    BlobId,
    client::Address,
    store::before_each_change,
    wire::{Code, ExchangeError, get_groups},
};
use nsn_testnet::bench::process::PipedProcess;
use quinn::Connection;
use serde_json::json;
use std::{
    env,
    io::{Read as _, Write as _, stdin, stdout},
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command, Stdio},
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Instant,
};
use tokio::runtime::Runtime;

/// Environment variable that makes this program run as a relay in the given folder.
const FOLDER: &str = "NSN_BENCH_CRASH";
/// Address of the origin, shards to fetch, and number of the change at which the relay is killed.
/// Without them, the relay serves the shards in its folder.
const SOURCE: &str = "NSN_BENCH_CRASH_SOURCE";
const SHARDS: &str = "NSN_BENCH_CRASH_SHARDS";
const STEP: &str = "NSN_BENCH_CRASH_STEP";

/// Length of a shard: four chunk groups, so that it has an outboard.
const SHARD_LEN: usize = 64 * 1024;
const SHARD_COUNT: usize = 6;

/// Number of changes so far, and the number of the one at which this process is killed.
static STEPS: AtomicUsize = AtomicUsize::new(0);
static LAST: OnceLock<usize> = OnceLock::new();

/// Runs a relay if this process was started for that. Returns whether it was.
pub(crate) fn in_child() -> Result<bool, Failure> {
    let Some(folder) = env::var_os(FOLDER) else { return Ok(false) };
    let (folder, runtime) = (Path::new(&folder), threads("service")?);
    match env::var(SOURCE) {
        Ok(source) => {
            let last: usize = env::var(STEP)?.parse()?;
            LAST.get_or_init(|| last);
            before_each_change(|| {
                if Some(&STEPS.fetch_add(1, Relaxed)) == LAST.get() {
                    let _ = raise(Signal::SIGKILL);
                }
            });
            let shards = env::var(SHARDS)?;
            let shards = shards.split(' ').map(str::parse).collect::<Result<Vec<_>, _>>()?;
            runtime.block_on(fill(folder, source.parse()?, &shards))?;
        }
        Err(_) => runtime.block_on(serve(folder))?,
    }
    Ok(true)
}

/// Fetches all shards, then deletes the first. After each step, prints the range of shards that
/// must survive a crash, as the first index and the end.
async fn fill(folder: &Path, origin: Address, shards: &[BlobId]) -> Result<(), Failure> {
    let node = Node::relay_in(folder, config(), vec![source(origin)]).await?;
    for (n, id) in shards.iter().enumerate() {
        node.fill_cache(&[*id]).await?;
        writeln!(stdout(), "0 {}", n + 1)?;
    }
    writeln!(stdout(), "1 {}", shards.len())?;
    if let Some(first) = shards.first() {
        node.relay.purge(*first).await?;
    }
    node.stop().await
}

/// Serves the shards in a folder until standard input is closed.
async fn serve(folder: &Path) -> Result<(), Failure> {
    let node = Node::relay_in(folder, config(), Vec::new()).await?;
    writeln!(stdout(), "{}", node.address)?;
    tokio::task::spawn_blocking(|| stdin().read_to_end(&mut Vec::new())).await??;
    node.stop().await
}

pub(crate) fn run(quick: bool) -> Outcomes {
    let (serving, viewing) = (threads("origin")?, threads("viewers")?);
    let bytes = noise(SHARD_COUNT * SHARD_LEN, 15);
    let (origin, ids) = serving.block_on(async {
        let mut settings = config();
        settings.publish.shard_len = u32::try_from(SHARD_LEN)?;
        let origin = Node::origin(settings).await?;
        let ids = origin.publish(&bytes).await?.1;
        Ok::<_, Failure>((origin, ids))
    })?;
    let shards: Vec<_> = ids.into_iter().zip(bytes.chunks(SHARD_LEN)).collect();
    let (mut restart_ms, mut kills) = (Vec::new(), 0);
    for step in (0..).step_by(if quick { 9 } else { 1 }) {
        let folder = tempfile::tempdir()?;
        let (surviving, finished) = run_until_kill(folder.path(), step, origin.address, &shards)?;
        let first_byte_ms = restart_and_check(&viewing, folder.path(), &surviving, &shards);
        restart_ms
            .extend(first_byte_ms.map_err(|error| format!("killed at step {step}: {error}"))?);
        if finished {
            break;
        }
        kills += 1;
    }
    serving.block_on(origin.stop())?;
    Ok(vec![Outcome {
        bench: "relay.crash",
        value: rounded(quantile(&mut restart_ms, 1.0)),
        unit: "ms from the start to the first byte",
        better: "lower",
        target: Some(5000.0),
        // A lost or wrong shard makes the benchmark fail, so these are always 0.
        detail: json!({
            "kills": kills,
            "lost": 0,
            "wrong": 0,
            "median_ms": rounded(quantile(&mut restart_ms, 0.5)),
        }),
    }])
}

/// Runs a relay that is killed at a step. Returns the shards that must survive, and whether the
/// relay finished before that step.
fn run_until_kill(
    folder: &Path,
    step: usize,
    origin: Address,
    shards: &[(BlobId, &[u8])],
) -> Result<(std::ops::Range<usize>, bool), Failure> {
    let ids: Vec<_> = shards.iter().map(|(id, _)| id.to_string()).collect();
    let child = Command::new(env::current_exe()?)
        .env(FOLDER, folder)
        .env(SOURCE, origin.to_string())
        .env(SHARDS, ids.join(" "))
        .env(STEP, step.to_string())
        .stderr(Stdio::inherit())
        .output()?;
    if !child.status.success() && child.status.signal() != Some(9) {
        return Err(format!("the relay ended with {} before step {step}", child.status).into());
    }
    let output = String::from_utf8(child.stdout)?;
    let surviving = match output.lines().last().and_then(|line| line.split_once(' ')) {
        Some((first, end)) => first.parse()?..end.parse()?,
        None => 0..0,
    };
    Ok((surviving, child.status.success()))
}

/// Starts a relay in the folder of a killed one, and checks all its shards. Returns the time in
/// milliseconds from its start to the first byte, if there must be a shard.
fn restart_and_check(
    viewing: &Runtime,
    folder: &Path,
    surviving: &std::ops::Range<usize>,
    shards: &[(BlobId, &[u8])],
) -> Result<Option<f64>, Failure> {
    let began = Instant::now();
    let mut child = PipedProcess::start(Command::new(env::current_exe()?).env(FOLDER, folder))?;
    let address: Address = child.read_line()?.parse()?;
    let first = viewing.block_on(async {
        let connection = connect(address).await?;
        let mut first = None;
        // The shards that must exist are requested first.
        for n in surviving.clone().chain(0..surviving.start).chain(surviving.end..shards.len()) {
            let (id, bytes) = shards.get(n).ok_or("no such shard")?;
            match first_byte(&connection, *id, bytes).await? {
                Some(at) => first = first.or(Some(at)),
                None if surviving.contains(&n) => return Err(format!("shard {n} is lost").into()),
                None => {}
            }
        }
        connection.close(0u32.into(), b"");
        Ok::<_, Failure>(first)
    })?;
    child.finish()?;
    Ok(first
        .filter(|_| !surviving.is_empty())
        .map(|at| at.duration_since(began).as_secs_f64() * 1e3))
}

/// Fetches a shard and returns the time of its first bytes; `None` if the relay does not have it.
///
/// # Errors
/// If the bytes are not those of the shard.
async fn first_byte(
    connection: &Connection,
    id: BlobId,
    bytes: &[u8],
) -> Result<Option<Instant>, Failure> {
    let mut groups = match get_groups(connection, id, None, false, TIMEOUTS).await {
        Ok(groups) => groups,
        Err(ExchangeError::Refused { code: Code::NotFound, .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let (mut first, mut received) = (None, Vec::new());
    while let Some((group, rest)) = groups.next().await? {
        first.get_or_insert_with(Instant::now);
        received.extend_from_slice(&group.bytes);
        groups = rest;
    }
    if received == bytes { Ok(first) } else { Err("received wrong bytes".into()) }
}
