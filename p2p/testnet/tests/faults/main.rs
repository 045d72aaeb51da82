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

mod lab;

use lab::Router;
use nsn_testnet::faults::{Plan, RECOVERY, Recovery, recover, rest, run_faults, try_network};
use std::{env, time::Instant};

/// The seed is `NSN_SEED`, or else a new one.
#[tokio::test]
#[ignore = "takes four minutes and root; scripts/overlay-faults.sh runs it"]
async fn overlay_recovers_within_a_minute() {
    let seed = env::var("NSN_SEED").map_or(rand::random::<u32>().into(), |it| it.parse().unwrap());
    let plan = Plan::new(seed, 12..=40, 3);
    let mut network = run_faults(&plan, Box::new(Router::create()), 1).await;

    let Recovery { last_loss, peers, failures } = recover(&mut network).await;
    println!("seed {seed}: no loss after {last_loss:.0?}; connected peers: {peers:?}");
    assert!(failures.is_empty(), "{failures:#?}");
}

/// It judges by states, so a busy machine gets further tries for the whole [`RECOVERY`].
#[tokio::test]
#[ignore = "needs root; scripts/test.sh runs it"]
async fn overlay_with_short_timers_recovers() {
    const SEED: u64 = 4;
    const SPEED: u32 = 4;

    let seed = env::var("NSN_SEED").map_or(SEED, |it| it.parse().unwrap());
    let mut network =
        run_faults(&Plan::new(seed, 12..=12, 1), Box::new(Router::create()), SPEED).await;
    let repaired = Instant::now();
    rest(&mut network, RECOVERY / 3).await;

    while let Some(failure) = try_network(&mut network).await.first() {
        println!("after {:.0?}: {failure}", repaired.elapsed());
        assert!(repaired.elapsed() < RECOVERY);
    }
}
