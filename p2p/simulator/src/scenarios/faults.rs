//! The overlay's fault test: splits, loss, restarts and changes of reputation, which the seed chooses.

use super::network::{Setup, address_of, report_progress};
use crate::{
    internet::Host,
    kernel::kernel,
    process::{Process, simulate},
};
use nsn_p2p::{Config, Multiaddr};
use nsn_testnet::{
    bench::report::{Outcome, Outcomes},
    faults::{Lab, Plan, Recovery, recover, run_faults},
};
use serde_json::json;
use std::any::Any;

/// Number of rounds with faults.
const ROUNDS: usize = 3;

/// Options of the scenario.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Number of nodes, at least 12
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(12..))]
    nodes: u16,
}

/// The simulated internet as a lab. It has no NATs.
struct SimulatedLab {
    setup: Setup,
    hosts: Vec<Host>,
    dropped_before: u64,
}

impl Lab for SimulatedLab {
    fn add_machine(&mut self, _has_nat: bool) {
        self.hosts.push(self.setup.add_host());
    }

    fn address(&self, machine: usize) -> Multiaddr {
        address_of(self.hosts[machine])
    }

    fn adapt(&self, machine: usize, config: &mut Config) {
        config.listen = vec![self.address(machine)];
    }

    fn switch_on(&self, machine: usize, start: &mut dyn FnMut()) -> Box<dyn Any> {
        let process = Process::start(self.hosts[machine]);
        process.enter(start);
        Box::new(process)
    }

    fn split(&mut self, side: &[usize]) {
        kernel().internet.split(side.iter().map(|machine| self.hosts[*machine]).collect());
    }

    fn lose(&mut self, percent: u32) {
        kernel().internet.lose(f64::from(percent) / 100.0);
    }

    fn repair(&mut self) -> u64 {
        let internet = &mut kernel().internet;
        internet.repair();
        let dropped = internet.traffic().dropped;
        dropped - std::mem::replace(&mut self.dropped_before, dropped)
    }
}

/// Runs the scenario.
///
/// # Errors
/// If an invariant does not hold a minute after the last fault.
pub fn run(setup: Setup, options: &Options) -> Outcomes {
    let nodes = options.nodes.into();
    let plan = Plan::new(setup.seed, nodes..=nodes, ROUNDS).without_nats();
    let Recovery { last_loss, peers, failures } = simulate(setup.seed, async {
        let lab = SimulatedLab { setup, hosts: Vec::new(), dropped_before: 0 };
        let mut network = Box::pin(run_faults(&plan, Box::new(lab), 1)).await;
        report_progress("the faults have ended; checking the invariants");
        recover(&mut network).await
    });
    if !failures.is_empty() {
        return Err(Vec::from_iter(failures).join("\n").into());
    }

    Ok(vec![Outcome {
        bench: "sim.faults.recovery",
        value: last_loss.as_secs_f64().ceil(),
        unit: "s until no message is lost",
        better: "lower",
        target: Some(60.0),
        detail: json!({ "fewest_peers": peers.iter().min(), "most_peers": peers.iter().max() }),
    }])
}
