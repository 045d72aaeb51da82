//! `nsn-node benchmark machine`: whether a machine is fast enough for a validator.
//!
//! The weight of a call is its time on Polkadot's reference hardware. A block may have a weight of
//! one second, and its author has two of the three seconds of a slot to build it. So processor and
//! memory need at least half of that hardware's speed. One second is also the time of 20,000 changes
//! in the database, which are 80 MiB in pages of 4 KiB, so the disk needs 100 MiB/s.

use std::{
    fmt,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, Subcommand};
use sc_service::BasePath;
use sc_sysinfo::{ExecutionLimit, HwBench, Metric, Requirement, Requirements, Throughput};
use serde_json::json;

/// Threads that are measured at the same time: the chain's, and those of network and JSON-RPC.
const CORES: usize = 2;

/// Time for measuring signatures, of which the SDK's other measurements have none.
const SIGNATURES_TIME: Duration = Duration::from_millis(500);

/// `nsn-node benchmark`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Measure this machine for a few seconds, and compare it with what a validator needs.
    ///
    /// Exit status: 0 if the machine is fast enough, 1 if it is too slow.
    Machine(Machine),
}

/// `nsn-node benchmark machine`.
#[derive(Debug, Args)]
pub struct Machine {
    /// Data folder of the node, whose disk is measured with a temporary file of 64 MiB [default: that
    /// of a node without --base-path].
    #[arg(long, value_name = "PATH")]
    base_path: Option<PathBuf>,

    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

impl Command {
    /// Runs the command. Stop a node on this machine first, or it is measured too.
    ///
    /// # Errors
    /// If the folder cannot be written to.
    pub fn run(&self) -> io::Result<ExitCode> {
        let Self::Machine(Machine { base_path, json }) = self;
        let base_path = match base_path {
            Some(path) => path.clone(),
            None => {
                crate::error::check_home().map_err(io::Error::other)?;
                BasePath::from_project("", "", "nsn-node").path().to_path_buf()
            }
        };
        let folder = existing_folder(&base_path)?;
        // The SDK takes only the number of cores from its requirements.
        let (metric, minimum) =
            (Metric::Blake2256Parallel { num_cores: CORES }, Throughput::from_mibs(0.0));
        let requirements =
            Requirements(vec![Requirement { metric, minimum, validator_only: false }]);
        // The SDK only logs an error of the disk, and logs are off here.
        let scratch = tempfile::tempdir_in(folder)?;
        let hardware = sc_sysinfo::gather_hwbench(Some(scratch.path()), &requirements);
        let limit = ExecutionLimit::MaxDuration(SIGNATURES_TIME);
        let report = Report::new(&hardware, sc_sysinfo::benchmark_sr25519_verify(limit));
        let text = if *json { report.to_json() } else { report.to_string() };
        // A closed pipe, as with `| head`, is not an error.
        let _ = writeln!(io::stdout(), "{text}");
        Ok(if report.is_fast() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

/// The closest existing folder of `path`: a node that never ran has none yet.
fn existing_folder(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let folder = path.ancestors().find(|folder| folder.is_dir());
    folder.map(Path::to_path_buf).ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// One measurement.
#[derive(Debug)]
struct Row {
    name: String,
    needed: Throughput,
    /// `None` if it failed: the disk is full.
    measured: Option<Throughput>,
}

impl Row {
    fn is_fast(&self) -> bool {
        self.measured.is_some_and(|measured| measured >= self.needed)
    }
}

/// All measurements.
#[derive(Debug)]
struct Report(Vec<Row>);

impl Report {
    /// Compares with what a validator needs. The reference hardware is that of
    /// `frame-benchmarking-cli`. The random writes are half pages, so they count half.
    fn new(hardware: &HwBench, signatures: Throughput) -> Self {
        let row = |name: &str, needed, measured| Row { name: name.to_owned(), needed, measured };
        let (mibs, parallel) = (Throughput::from_mibs, format!("hashing on {CORES} cores, each"));
        Self(vec![
            row("hashing", mibs(500.0), Some(hardware.cpu_hashrate_score)),
            row(&parallel, mibs(500.0), Some(hardware.parallel_cpu_hashrate_score)),
            row("checking signatures", Throughput::from_kibs(318.0), Some(signatures)),
            row("copying memory", Throughput::from_gibs(5.7), Some(hardware.memory_memcpy_score)),
            row("writing to the disk", mibs(100.0), hardware.disk_sequential_write_score),
            row("writing in random order", mibs(40.0), hardware.disk_random_write_score),
        ])
    }

    fn is_fast(&self) -> bool {
        self.0.iter().all(Row::is_fast)
    }

    fn to_json(&self) -> String {
        let rows = self.0.iter().map(|row| {
            json!({
                "name": row.name,
                "bytes_per_second": row.measured.map(|measured| measured.as_bytes().round()),
                "needed": row.needed.as_bytes().round(),
                "ok": row.is_fast(),
            })
        });
        json!({ "ok": self.is_fast(), "results": rows.collect::<Vec<_>>() }).to_string()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<28}{:>14}{:>14}", "", "measured", "needed")?;
        for row in &self.0 {
            let measured = row.measured.map_or_else(|| "failed".to_owned(), |speed| text(&speed));
            let verdict = if row.is_fast() { "" } else { "  too slow" };
            writeln!(f, "{:<28}{measured:>14}{:>14}{verdict}", row.name, text(&row.needed))?;
        }
        match self.is_fast() {
            true => write!(f, "This machine is fast enough for a validator."),
            false => write!(
                f,
                "This machine is too slow for a validator: it would miss full blocks. If other programs run on it, stop them and try again."
            ),
        }
    }
}

fn text(speed: &Throughput) -> String {
    let (value, unit) = speed.normalize();
    let decimals = usize::from(value < 10.0);
    format!("{value:.decimals$} {}", unit.to_string().replace("Bs", "B/s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(disk: Option<f64>) -> Report {
        let fast = Throughput::from_gibs(50.0);
        let hardware = HwBench {
            cpu_hashrate_score: fast,
            parallel_cpu_hashrate_score: fast,
            parallel_cpu_cores: CORES,
            memory_memcpy_score: fast,
            disk_sequential_write_score: Some(fast),
            disk_random_write_score: disk.map(Throughput::from_mibs),
        };
        Report::new(&hardware, fast)
    }

    #[test]
    fn one_slow_part_makes_a_machine_too_slow() {
        let fast = report(Some(400.0));
        assert!(fast.is_fast() && fast.to_string().ends_with("fast enough for a validator."));
        for (disk, measured) in [(Some(20.0), "20 MiB/s"), (None, "failed")] {
            let slow = report(disk);
            assert!(!slow.is_fast());
            let text = slow.to_string();
            let line = text.lines().find(|line| line.ends_with("too slow")).unwrap();
            assert!(line.contains(measured) && line.contains("40 MiB/s"), "{text}");
            let json: serde_json::Value = serde_json::from_str(&slow.to_json()).unwrap();
            assert_eq!((&json["ok"], &json["results"][5]["ok"]), (&false.into(), &false.into()));
        }
    }
}
