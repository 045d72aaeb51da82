//! Free space of the disks that have the chain's database and the films.
//!
//! ParityDB writes through memory maps. If the disk is full, the system cannot back them and kills the
//! process (SIGBUS) without a message. So a node does not open its database then, and ends before.

use std::{
    io,
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
    time::Duration,
};

use nsn_base::Problems;
use prometheus_endpoint::{GaugeVec, Opts, PrometheusError, Registry, U64, register};
use tokio::time::{MissedTickBehavior, interval};

use super::ending::Ending;

/// Free space below which the node ends, in MiB.
const MINIMUM: u64 = 64;

/// Free space below which the node reports a problem, in MiB. Less than `shards.store.reserve`, up to
/// which films may fill the disk.
const LOW: u64 = 384;

/// Time between two checks. A disk can fill faster; then the database fails first.
const INTERVAL: Duration = Duration::from_secs(5);

/// Kind of the problem that is reported.
const PROBLEM: &str = "disk_low";

fn free_bytes(folder: &Path) -> io::Result<u64> {
    let space = rustix::fs::statvfs(folder)?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

/// Checks that the database in `folder` can be written.
///
/// # Errors
/// If less than [`MINIMUM`] is free. A folder that cannot be examined is no error, since it may not
/// exist yet.
pub(crate) fn check(folder: &Path) -> io::Result<()> {
    let free = free_bytes(folder).map_or(u64::MAX, |bytes| bytes >> 20);
    if free >= MINIMUM {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the disk is full: {free} MiB are free in {}, and the chain's database needs at least {MINIMUM} MiB; free some space and start the node again",
        folder.display()
    )))
}

/// Watches the free space while the node runs.
pub(super) struct Watch {
    folder: PathBuf,
    base_path: PathBuf,
    free: GaugeVec<U64>,
    size: GaugeVec<U64>,
    problems: Problems,
}

impl Watch {
    /// `folder` has the database, and `base_path` the folders of the films.
    ///
    /// # Errors
    /// If a metric is registered already.
    pub(super) fn new(
        folder: PathBuf,
        base_path: PathBuf,
        registry: &Registry,
        problems: Problems,
    ) -> Result<Self, PrometheusError> {
        let gauges = |name: &str, help: &str| {
            register(GaugeVec::new(Opts::new(name, help), &["folder"])?, registry)
        };
        let free = gauges("nsn_disk_free_bytes", "Free space of the disk that has a folder")?;
        let size = gauges("nsn_disk_size_bytes", "Size of the disk that has a folder")?;
        Ok(Self { folder, base_path, free, size, problems })
    }

    /// Sets the metrics of a folder if it exists. That happens on a new thread, which a disk that hangs may keep.
    fn measure(&self, name: &'static str) -> Option<JoinHandle<()>> {
        let folder = if name == "chain" { self.folder.clone() } else { self.base_path.join(name) };
        let free = self.free.clone();
        let size = self.size.clone();
        let measuring = thread::Builder::new().spawn(move || {
            let Ok(space) = rustix::fs::statvfs(&folder) else { return };
            for (gauges, blocks) in [(free, space.f_bavail), (size, space.f_blocks)] {
                gauges.with_label_values(&[name]).set(blocks.saturating_mul(space.f_frsize));
            }
        });
        measuring.ok()
    }

    /// Reports a problem while little is free, and ends the node in good order before the disk is full.
    /// Blocks its thread while the database's disk does not answer.
    pub(super) async fn run(self, ending: Ending) {
        let mut timer = interval(INTERVAL);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut measurements = ["shards", "relay", "chain"].map(|name| (name, None));
        loop {
            timer.tick().await;
            if let Err(error) = check(&self.folder) {
                return ending.end(1, error.to_string());
            }
            for (name, measuring) in &mut measurements {
                if measuring.as_ref().is_none_or(JoinHandle::is_finished) {
                    *measuring = self.measure(name);
                }
            }

            let Ok(free) = free_bytes(&self.folder) else { continue };
            if free >> 20 >= LOW {
                self.problems.clear(PROBLEM);
                continue;
            }
            self.problems.report(
                PROBLEM,
                format!(
                    "the disk of the chain's database is nearly full: {} MiB are free in {}",
                    free >> 20,
                    self.folder.display()
                ),
                format!("free some space now, since the node ends below {MINIMUM} MiB"),
            );
        }
    }
}
