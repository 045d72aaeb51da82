//! `nsn-load` as a process of its own, and what its players take from the server.

use crate::{
    Failure,
    stats::{real, rounded},
};
use http::Uri;
use nsn_testnet::bench::process::{PipedProcess, resident_kib};
use serde_json::Value;
use std::{fs, path::Path, process::Command, thread::sleep, time::Duration};

/// The load tool, built with this program.
pub(crate) const TOOL: &str = env!("CARGO_BIN_EXE_nsn-load");

/// Time before the end of a run at which memory is measured.
const BEFORE_END: Duration = Duration::from_secs(1);

/// Nanoseconds in a unit of CPU time in `/proc`.
const TICK_NS: f64 = 1e7;

/// Players of one run.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) players: u32,
    /// Bitrate of a film in Mbit/s; 0 for downloads.
    pub(crate) rate: u32,
    /// New players per second; 0 for all at once.
    pub(crate) ramp: u32,
    /// Duration in seconds, counted from the last player's start.
    pub(crate) seconds: u32,
    /// Average time after which a player pauses, seeks or leaves, in seconds; 0 for never.
    pub(crate) act_every: u32,
}

/// Result of a run.
pub(crate) struct Run {
    /// The `summary` line of `nsn-load`.
    summary: Value,
    /// CPU time of the server in nanoseconds per byte that the players got.
    pub(crate) ns_per_byte: f64,
    /// Memory of the server in KiB, shortly before the players leave.
    pub(crate) kib: f64,
}

impl Load {
    /// Runs players with `command`, which starts the tool. The server is a process, named as in `/proc`.
    pub(crate) fn run(
        self,
        mut command: Command,
        urls: &[&Uri],
        ca: &Path,
        server: &str,
    ) -> Result<Run, Failure> {
        command.arg("play").arg("--ca").arg(ca);
        for url in urls {
            command.args(["--url", &url.to_string()]);
        }
        for (option, number) in [
            ("--players", self.players),
            ("--rate", self.rate),
            ("--ramp", self.ramp),
            ("--duration", self.seconds),
            ("--act-every", self.act_every),
        ] {
            command.args([option, &number.to_string()]);
        }
        let before = cpu_ns(server)?;
        let mut tool = PipedProcess::start(&mut command)?;
        tool.read_line()?;

        sleep(Duration::from_secs(self.seconds.into()).saturating_sub(BEFORE_END));
        let kib = resident_kib(server)?.into();
        let summary = tool.read_json()?;
        tool.finish()?;
        let mut run = Run { summary, ns_per_byte: 0.0, kib };
        run.ns_per_byte = (cpu_ns(server)? - before) / run.number("/bytes");
        Ok(run)
    }
}

impl Run {
    /// The number at a JSON pointer of the summary.
    pub(crate) fn number(&self, pointer: &str) -> f64 {
        self.summary.pointer(pointer).and_then(Value::as_f64).unwrap_or(f64::NAN)
    }

    /// Share of the players that were neither refused, nor broken off, nor stalled.
    pub(crate) fn content(&self) -> f64 {
        let [players, failed, stalled] =
            ["/players", "/failed", "/stalled_players"].map(|name| self.number(name));
        rounded(1.0 - (failed + stalled) / players)
    }

    /// Why players failed, with their numbers.
    pub(crate) fn failures(&self) -> &Value {
        self.summary.get("failures").unwrap_or(&Value::Null)
    }
}

/// CPU time that a process has used, also in the kernel.
fn cpu_ns(process: &str) -> Result<f64, Failure> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').ok_or("no name in stat")?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u64>);
    Ok(real(ticks.sum::<Result<_, _>>()?) * TICK_NS)
}
