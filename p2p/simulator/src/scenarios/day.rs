//! A long run with messages, lookups and restarts, which shows whether memory, tasks or sockets grow.

use super::network::{Installation, Member, Setup, report_progress, start_all};
use crate::{
    kernel::kernel,
    process::{self, simulate},
};
use nsn_p2p::gossip::Topic;
use nsn_testnet::bench::{
    memory,
    net::{key, provide},
    report::{Failure, Outcome, Outcomes},
    stats::{real, rounded},
};
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use serde_json::json;
use std::time::Duration;
use tokio::time::interval;

/// Interval of the steps. Each has one message and one lookup.
const STEP: Duration = Duration::from_secs(2);
const STEPS_PER_HOUR: usize = 1800;

/// Interval of the lookups for a key without a provider, in steps. Only these ask peers for certain, since in a small
/// network each node holds all records.
const ABSENT_EVERY: usize = 30;

/// Interval of the restarts, in steps.
const RESTART_EVERY: usize = 300;

/// One of so many nodes restarts at times. The others run all the time, since a restart would hide their growth.
const RESTARTING_ONE_IN: usize = 3;

/// Hours in which tables and buffers may still fill.
const FIRST_HOURS: usize = 2;

const PAYLOAD: [u8; 256] = [0; 256];

/// Options of the scenario.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(3..))]
    nodes: u16,
    /// Virtual hours, at least 4
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u16).range(4..))]
    hours: u16,
}

/// What all nodes hold together. An hour counts with its lowest samples, since a leak raises those.
#[derive(Clone, Copy, Debug)]
struct Usage {
    bytes: usize,
    tasks: usize,
    sockets: usize,
}

impl Usage {
    fn read() -> Result<Self, Failure> {
        let sockets = kernel().sockets();
        Ok(Self { bytes: memory::live()?, tasks: process::tasks(), sockets })
    }

    fn min(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.min(other.bytes),
            tasks: self.tasks.min(other.tasks),
            sockets: self.sockets.min(other.sockets),
        }
    }
}

/// The nodes. Each provides the key with its number.
struct Network {
    installations: Vec<Installation>,
    members: Vec<Member>,
    rng: StdRng,
    failed_messages: u32,
    failed_lookups: u32,
}

impl Network {
    async fn run_hour(&mut self) -> Result<Usage, Failure> {
        let mut lowest = Usage::read()?;
        let mut steps = interval(STEP);
        for step in 1..=STEPS_PER_HOUR {
            steps.tick().await;
            self.publish_and_look_up(step.is_multiple_of(ABSENT_EVERY)).await;
            lowest = lowest.min(Usage::read()?);
            if step.is_multiple_of(RESTART_EVERY) {
                self.restart_one().await?;
            }
        }
        Ok(lowest)
    }

    /// Only nodes that never restart ask, so each failure is one too many.
    async fn publish_and_look_up(&mut self, is_absent: bool) {
        let overlay = &self.members[self.rng.random_range(..self.steady())].node.overlay;
        let topic = *Topic::ALL.choose(&mut self.rng).expect("a topic");
        self.failed_messages += u32::from(overlay.gossip.publish(topic, PAYLOAD).await.is_err());

        let provided = self.rng.random_range(..self.members.len());
        let wanted = key(if is_absent { self.members.len() + provided } else { provided });
        let providers = overlay.dht.find_providers(wanted, 1).await;
        let is_right = providers.is_ok_and(|found| found.is_empty() == is_absent);
        self.failed_lookups += u32::from(!is_right);
    }

    async fn restart_one(&mut self) -> Result<(), Failure> {
        let number = self.rng.random_range(self.steady()..self.members.len());
        drop(self.members.remove(number));
        self.members.insert(number, self.installations[number].start()?);
        Ok(provide(&self.members[number].node, [key(number)]).await?)
    }

    /// Number of the nodes that never restart. They come first.
    fn steady(&self) -> usize {
        self.members.len() - self.members.len() / RESTARTING_ONE_IN
    }
}

/// Runs the scenario.
///
/// # Errors
/// If a node refuses a message, or fails a lookup.
pub fn run(setup: Setup, options: &Options) -> Outcomes {
    let hours = simulate(setup.seed, measure(setup, options))?;
    let growth = |bench, unit, read: fn(&Usage) -> usize| {
        let values: Vec<_> = hours.iter().map(read).collect();
        let value = rounded(slope(&values[FIRST_HOURS..]) / f64::from(options.nodes));
        Outcome {
            bench,
            value,
            unit,
            better: "lower",
            target: Some(0.0),
            detail: json!({ "hours": values }),
        }
    };
    Ok(vec![
        growth("sim.day.memory", "KiB a node and hour", |it| it.bytes >> 10),
        growth("sim.day.tasks", "tasks a node and hour", |it| it.tasks),
        growth("sim.day.sockets", "sockets a node and hour", |it| it.sockets),
    ])
}

/// The growth from one value to the next, by least squares. A single hour says little, since each open connection
/// adds some hundred KiB.
fn slope(values: &[usize]) -> f64 {
    let middle = real(values.len() as u64 - 1) / 2.0;
    let offsets = (0..values.len() as u64).map(|index| real(index) - middle);
    let weighted = offsets.clone().zip(values).map(|(offset, value)| offset * real(*value as u64));
    weighted.sum::<f64>() / offsets.map(|offset| offset * offset).sum::<f64>()
}

async fn measure(setup: Setup, options: &Options) -> Result<Vec<Usage>, Failure> {
    let disks = tempfile::tempdir()?;
    let mut installations = Installation::network(setup, options.nodes.into())?;
    for (number, installation) in installations.iter_mut().enumerate() {
        installation.set_dir(disks.path().join(number.to_string()));
    }
    let members = start_all(&installations).await?;
    for (number, member) in members.iter().enumerate() {
        provide(&member.node, [key(number)]).await?;
    }

    let mut network =
        Network { installations, members, rng: setup.rng(), failed_messages: 0, failed_lookups: 0 };
    let mut hours = Vec::new();
    for hour in 1..=options.hours {
        let usage = network.run_hour().await?;
        report_progress(&format!("hour {hour}: {usage:?}"));
        hours.push(usage);
    }

    // What remains now was left behind by killed nodes or by the simulator.
    network.members.clear();
    report_progress(&format!("all nodes are off: {:?}", Usage::read()?));

    match network {
        Network { failed_messages: 0, failed_lookups: 0, .. } => Ok(hours),
        Network { failed_messages, failed_lookups, .. } => {
            Err(format!("{failed_messages} messages and {failed_lookups} lookups have failed")
                .into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slope_shows_a_trend_and_ignores_a_level_series() {
        for (values, wanted) in [([10, 13, 16, 19], 3.0), ([9, 7, 5, 3], -2.0), ([5, 9, 9, 5], 0.0)]
        {
            assert!((slope(&values) - wanted).abs() < f64::EPSILON, "{values:?}");
        }
    }
}
