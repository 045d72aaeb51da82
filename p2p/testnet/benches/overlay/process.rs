//! Processes of a benchmark: the measured node on one core, the load generator on another.

use crate::{
    Failure,
    node::{Report, Setup},
};
use nsn_testnet::bench::process::{LOAD_CORE, NODE_CORE, PipedProcess, on_core};
use serde_json::Value;
use std::{
    env,
    thread::sleep,
    time::{Duration, Instant},
};

/// The load generator, built with this program.
const SWARM: &str = env!("CARGO_BIN_EXE_nsn-swarm");

/// A node in a process of its own.
pub(crate) struct NodeProcess {
    /// Listen address with the PeerId.
    pub(crate) address: String,
    process: PipedProcess,
}

impl NodeProcess {
    pub(crate) fn start(setup: &Setup) -> Result<Self, Failure> {
        let mut command = on_core(NODE_CORE, env::current_exe()?);
        let mut process =
            PipedProcess::start(command.arg("--node").arg(serde_json::to_string(setup)?))?;
        Ok(Self { address: process.read_line()?, process })
    }

    /// Resets latencies and maximum memory.
    pub(crate) fn reset(&mut self) -> Result<(), Failure> {
        self.process.write_line("reset")
    }

    pub(crate) fn report(&mut self) -> Result<Report, Failure> {
        self.process.write_line("report")?;
        Ok(serde_json::from_value(self.process.read_json()?)?)
    }

    /// Waits until the node's report fulfils a condition, or until the timeout. Returns the last
    /// report in both cases.
    pub(crate) fn wait_for(
        &mut self,
        limit: Duration,
        wanted: impl Fn(&Report) -> bool,
    ) -> Result<Report, Failure> {
        let deadline = Instant::now() + limit;
        loop {
            let report = self.report()?;
            if wanted(&report) || Instant::now() > deadline {
                return Ok(report);
            }
            sleep(Duration::from_millis(100));
        }
    }
}

/// A run of `nsn-swarm` against a node.
pub(crate) struct Load(PipedProcess);

impl Load {
    /// Starts it with these arguments, separated by spaces.
    pub(crate) fn start(against: &str, args: &str) -> Result<Self, Failure> {
        let mut command = on_core(LOAD_CORE, SWARM);
        command.args(["--against", against]).args(args.split_whitespace());
        Ok(Self(PipedProcess::start(&mut command)?))
    }

    /// Waits until it ends. Returns its last line.
    pub(crate) fn finish(mut self) -> Result<Summary, Failure> {
        loop {
            let line = self.0.read_json()?;
            if line.get("event").is_some_and(|event| event == "summary") {
                return Ok(Summary(line));
            }
        }
    }
}

/// The summary that the load generator prints at the end.
pub(crate) struct Summary(Value);

impl Summary {
    pub(crate) fn count(&self, what: &str) -> u64 {
        self.0.get(what).and_then(Value::as_u64).unwrap_or_default()
    }

    /// Number of errors of a kind.
    pub(crate) fn errors(&self, kind: &str) -> u64 {
        self.0.get("errors").and_then(|e| e.get(kind)).and_then(Value::as_u64).unwrap_or_default()
    }
}
