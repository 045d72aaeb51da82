//! The fault test of the overlay: a network with faults that a seed chooses, and what must hold in it.
//! `docs/design/overlay-faults.md` describes it. It runs in network namespaces, and in the simulator.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::large_futures,
    clippy::print_stderr,
    reason = "all of this is test code"
)]

mod invariants;
mod machine;
mod messages;
mod network;
mod plan;

pub use network::Network;
use nsn_p2p::{Config, Multiaddr};
pub use plan::Plan;
use plan::{Burst, OPEN_TOPICS, Rank};
use rand::seq::IndexedRandom;
use std::{
    any::Any,
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The machines of a run, by their numbers, and the network between them.
pub trait Lab {
    /// Connects the next machine. Behind a NAT, it gets only replies to its own packets.
    fn add_machine(&mut self, has_nat: bool);

    /// The public address at which a machine listens.
    fn address(&self, machine: usize) -> Multiaddr;

    /// Changes the settings of a machine's node to what the lab can carry.
    fn adapt(&self, _machine: usize, _config: &mut Config) {}

    /// Switches a machine on, and calls `start` in its tokio runtime. Dropping the result cuts the power.
    fn switch_on(&self, machine: usize, start: &mut dyn FnMut()) -> Box<dyn Any>;

    /// Drops all packets between these machines and the others.
    fn split(&mut self, side: &[usize]);

    /// Drops a random part of all packets.
    fn lose(&mut self, percent: u32);

    /// Forwards all packets again. Returns the number of those that were dropped since the last call.
    fn repair(&mut self) -> u64;
}

/// Time before the first fault, in which the connections of the start are closed as idle.
const WARM_UP: Duration = Duration::from_secs(25);

/// Time after the last fault from which all must work.
pub const RECOVERY: Duration = Duration::from_secs(60);

/// Duration of the burst that tests delivery. It exceeds the limit of an unbound author.
const TRIAL: Duration = Duration::from_secs(15);

/// Starts a network, and runs all rounds of its plan. Timers and rounds are shortened by the factor `speed`.
pub async fn run_faults(plan: &Plan, lab: Box<dyn Lab>, speed: u32) -> Network {
    let with_nat: Vec<_> = (0..plan.nodes.len()).filter(|it| plan.nodes[*it].has_nat).collect();
    let bound = plan.nodes.iter().filter(|node| node.rank != Rank::Unbound).count();
    eprintln!(
        "seed {}: {} nodes, {bound} bound, NATs at {with_nat:?}",
        plan.seed,
        plan.nodes.len()
    );

    plan.rounds.iter().for_each(|round| eprintln!("{round:?}"));

    let mut network = Network::start(plan, lab, speed).await;
    network.publish_for(WARM_UP, None).await;
    for round in &plan.rounds {
        network.run_round(round).await;
    }
    network
}

/// Publishes new messages and looks up all keys. Returns what has failed.
pub async fn try_network(network: &mut Network) -> BTreeSet<String> {
    let sound = network.sound_nodes();
    let unbound = sound.iter().find(|node| network.machines[**node].rank == Rank::Unbound);
    let topic = *OPEN_TOPICS.choose(&mut network.rng).unwrap();
    let burst = Burst { author: *unbound.unwrap_or(&sound[0]), topic };

    // Messages come first, since lookups open connections that could hide a split.
    let start = Instant::now();
    network.publish_for(TRIAL, Some(burst)).await;
    let mut failures = BTreeSet::from_iter(invariants::undelivered(network, start).await);
    failures.extend(invariants::unjoined(network).await);
    failures.extend(invariants::unfound(network).await);

    for machine in network.machines.iter().filter(|it| !it.rank.is_at_least_neutral()) {
        invariants::check_reports_no_mesh(machine).await;
    }
    failures
}

/// How a network has recovered from its last fault.
#[derive(Debug)]
pub struct Recovery {
    /// Time after which no message was lost.
    pub last_loss: Duration,
    /// Connected peers of each running node after [`RECOVERY`].
    pub peers: Vec<usize>,
    /// The invariants that do not hold then.
    pub failures: BTreeSet<String>,
}

/// Lets a network run for [`RECOVERY`] after its faults, and tries it.
pub async fn recover(network: &mut Network) -> Recovery {
    let repaired = Instant::now();
    network.publish_for(RECOVERY, None).await;
    let nodes = network.machines.iter().filter_map(|machine| machine.node());
    let peers = nodes.map(|node| node.overlay.peers.changes().borrow().connected).collect();
    let failures = try_network(network).await;

    let sound = network.sound_nodes();
    let records = network.messages.since(repaired);
    let last_loss = records.iter().rfind(|record| record.fault(&sound).is_some());
    let last_loss = last_loss.map_or(Duration::ZERO, |record| record.at - repaired);
    Recovery { last_loss, peers, failures }
}

/// Lets a network run without faults. The time is shortened like its rounds.
pub async fn rest(network: &mut Network, time: Duration) {
    network.publish_for(time, None).await;
}
