//! `relay.index`: memory use and opening time of a cache index with a million blobs.

use crate::{Failure, Outcome, Outcomes};
use nsn_relay::{
    BlobId, Metrics,
    cache::{self, Bounds, Cache, Index, PolicyKind, TouchResult},
    store::{self, BlobStore, DiskExecutor},
};
use nsn_testnet::bench::process::resident_kib;
use serde_json::json;
use std::{
    env, fs,
    io::{Write as _, stderr, stdout},
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};
use tokio::runtime::Runtime;

/// Environment variable that makes this program fill an index with the given number of blobs and
/// print the memory used.
const CHILD: &str = "NSN_BENCH_INDEX";

/// Fills an index if this process was started for that. Returns whether it was.
pub(crate) fn in_child() -> Result<bool, Failure> {
    let Ok(entries) = env::var(CHILD) else { return Ok(false) };
    let before = resident_kib("self")?;
    let mut index = fill(entries.parse()?);
    let after = resident_kib("self")?;
    // Using the index keeps the compiler from removing it.
    let is_hit = matches!(index.touch(BlobId::of(&0_u32.to_le_bytes()), 0), TouchResult::Hit(_));
    writeln!(stdout(), "{} {is_hit}", after.saturating_sub(before) * 1024)?;
    Ok(true)
}

fn fill(entries: u32) -> Index {
    let max_entries = usize::try_from(entries).unwrap_or(usize::MAX);
    let bounds = Bounds { capacity: u64::MAX, entries: max_entries, pinned: 0, ttl: 0 };
    let mut index = Index::new(bounds, PolicyKind::Frequency, 1);
    for n in 0..entries {
        let id = BlobId::of(&n.to_le_bytes());
        index.record_request(id);
        if let Ok(victims) = index.reserve(id, 1 << 20, 0) {
            index.commit(id, 1 << 20, 0, !victims.is_empty());
        }
        // A second use of every other blob fills both lists of the policy and their tables.
        if n % 2 == 0 {
            index.touch(id, 0);
        }
    }
    index
}

pub(crate) fn run(quick: bool) -> Outcomes {
    let entries: u32 = if quick { 100_000 } else { 1_000_000 };
    // Measured in a separate process, since this one would reuse memory freed by other benchmarks.
    let child = Command::new(env::current_exe()?)
        .env(CHILD, entries.to_string())
        // jemalloc returns freed memory to the system at once, so that it is not counted.
        .env("_RJEM_MALLOC_CONF", "dirty_decay_ms:0,muzzy_decay_ms:0")
        .stdout(Stdio::piped())
        .output()?;
    let printed = String::from_utf8(child.stdout)?;
    let bytes: u32 =
        printed.split_whitespace().next().ok_or("the child process printed nothing")?.parse()?;

    let runtime = Runtime::new()?;
    let root = tempfile::tempdir()?;
    writeln!(stderr(), "writing {entries} small blobs ...")?;
    write_blobs(root.path(), entries)?;
    // Otherwise the system would write the files back during the first measurement.
    rustix::fs::sync();
    let (without, found) = runtime.block_on(open(root.path(), entries))?;
    let (with, found_again) = runtime.block_on(open(root.path(), entries))?;
    if found != found_again || found != usize::try_from(entries)? {
        return Err(format!("found {found} and {found_again} of {entries}").into());
    }
    Ok(vec![
        Outcome {
            bench: "relay.index.bytes_per_entry",
            value: f64::from(bytes) / f64::from(entries),
            unit: "bytes",
            better: "lower",
            target: Some(200.0),
            detail: json!({ "entries": entries, "resident_bytes": bytes }),
        },
        Outcome {
            bench: "relay.index.open_ms",
            value: without.max(with),
            unit: "ms",
            better: "lower",
            target: Some(5_000.0),
            detail: json!({
                "entries": entries,
                "without_snapshot_ms": without,
                "with_snapshot_ms": with,
                "page_cache": "warm",
            }),
        },
    ])
}

fn write_blobs(root: &Path, entries: u32) -> Result<(), Failure> {
    for folder in 0..=u8::MAX {
        fs::create_dir(root.join(format!("{folder:02x}")))?;
    }
    for n in 0..entries {
        let bytes = n.to_le_bytes();
        let name = BlobId::of(&bytes).to_string();
        let (folder, _) = name.split_at(2);
        fs::write(root.join(folder).join(&name), bytes)?;
    }
    Ok(())
}

/// Opens a cache as a service does at its start. Returns the time in milliseconds and the number of
/// blobs. Leaves a snapshot in which each blob has 1 to 16 more requests.
async fn open(root: &Path, entries: u32) -> Result<(f64, usize), Failure> {
    let metrics = Metrics::unregistered().store;
    let disk = DiskExecutor::new(8, metrics.clone());
    let files = BlobStore::new(root.to_owned(), &store::Config::default(), disk);
    let cache = Cache::new(files, &cache::Config::default(), metrics);
    let started = Instant::now();
    let _lock = cache.lock().await?;
    cache.load_index().await?;
    let took = started.elapsed().as_secs_f64() * 1000.0;
    for n in 0..entries {
        let id = BlobId::of(&n.to_le_bytes());
        for _ in 0..=n % 16 {
            cache.record_request(id);
        }
    }
    cache.save().await;
    Ok((took, cache.status().entries))
}
