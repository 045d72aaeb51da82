//! The fault test of the overlay: real nodes in network namespaces, with faults that a seed chooses.
//! `docs/design/overlay-faults.md` describes it. It needs root, `ip` and `nft`.

// clippy.toml allows these lints in test functions only, and here all code is test code.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::large_futures,
    clippy::print_stdout
)]

mod invariants;
mod lab;
mod machine;
mod messages;
mod network;
mod plan;

use network::Network;
use plan::{Burst, OPEN_TOPICS, Plan, Rank};
use rand::seq::IndexedRandom;
use std::{
    collections::BTreeSet,
    env,
    time::{Duration, Instant},
};

/// Time before the first fault, in which the connections of the start are closed as idle.
const WARM_UP: Duration = Duration::from_secs(25);

/// Time after the last fault from which all must work.
const RECOVERY: Duration = Duration::from_secs(60);

/// Duration of the burst that tests delivery. It exceeds the limit of an unbound author.
const TRIAL: Duration = Duration::from_secs(15);

/// Starts a network, and runs all rounds of its plan.
async fn run_faults(plan: &Plan, speed: u32) -> Network {
    let with_nat: Vec<_> = (0..plan.nodes.len()).filter(|it| plan.nodes[*it].has_nat).collect();
    let bound = plan.nodes.iter().filter(|node| node.rank != Rank::Unbound).count();
    println!("seed {}: {} nodes, {bound} bound, NATs at {with_nat:?}", plan.seed, plan.nodes.len());

    plan.rounds.iter().for_each(|round| println!("{round:?}"));

    let mut network = Network::start(plan, speed).await;
    network.publish_for(WARM_UP, None).await;
    for round in &plan.rounds {
        network.run_round(round).await;
    }
    network
}

/// Publishes new messages and looks up all keys. Returns what has failed.
async fn try_network(network: &mut Network) -> BTreeSet<String> {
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

/// The seed is `NSN_SEED`, or else a new one.
#[tokio::test]
#[ignore = "takes four minutes and root; scripts/overlay-faults.sh runs it"]
async fn overlay_recovers_within_a_minute() {
    let seed = env::var("NSN_SEED").map_or(rand::random::<u32>().into(), |it| it.parse().unwrap());
    let mut network = run_faults(&Plan::new(seed, 12..=40, 3), 1).await;

    let repaired = Instant::now();
    network.publish_for(RECOVERY, None).await;
    let nodes = network.machines.iter().filter_map(|machine| machine.node());
    let peers: Vec<_> = nodes.map(|node| node.overlay.peers.changes().borrow().connected).collect();
    let failures = try_network(&mut network).await;

    let sound = network.sound_nodes();
    let records = network.messages.since(repaired);
    let last_loss = records.iter().rfind(|record| record.fault(&sound).is_some());
    let recovery = last_loss.map_or(Duration::ZERO, |record| record.at - repaired);
    println!("seed {seed}: no loss after {recovery:.0?}; connected peers: {peers:?}");
    assert!(failures.is_empty(), "{failures:#?}");
}

/// It judges by states, so a busy machine gets further tries for the whole [`RECOVERY`].
#[tokio::test]
#[ignore = "needs root; scripts/test.sh runs it"]
async fn overlay_with_short_timers_recovers() {
    const SEED: u64 = 4;
    const SPEED: u32 = 4;

    let seed = env::var("NSN_SEED").map_or(SEED, |it| it.parse().unwrap());
    let mut network = run_faults(&Plan::new(seed, 12..=12, 1), SPEED).await;
    let repaired = Instant::now();
    network.publish_for(RECOVERY / 3, None).await;

    while let Some(failure) = try_network(&mut network).await.first() {
        println!("after {:.0?}: {failure}", repaired.elapsed());
        assert!(repaired.elapsed() < RECOVERY);
    }
}
