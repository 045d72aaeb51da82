//! A test of the simulator itself: a task that is woken from outside its runtime runs at once.
//!
//! That depends on the internals of tokio. If it failed, tasks would wait for the next timer of their host, and all
//! measured delays would be too long.

use super::network::Setup;
use crate::{
    clock,
    process::{Process, simulate},
};
use nsn_testnet::bench::report::{Failure, Outcome, Outcomes};
use serde_json::json;
use std::time::Duration;
use tokio::{
    sync::oneshot,
    task::spawn_blocking,
    time::{interval, sleep},
};

/// Period of the timers that give each host a turn even if it is not woken.
const TICK: Duration = Duration::from_secs(1);

/// Longest allowed delay. Each reading of the clock takes a nanosecond, so it is never zero.
const MAX_DELAY: Duration = Duration::from_micros(100);

async fn tick() {
    let mut ticks = interval(TICK);
    loop {
        ticks.tick().await;
    }
}

/// The time of a chain of wake-ups: from the scenario to a host, its blocking thread, the host, a task of the scenario's
/// host, and the scenario.
async fn wake_in_turn(setup: Setup) -> Result<Duration, Failure> {
    let process = Process::start(setup.add_host());
    process.spawn(tick());
    tokio::spawn(tick());

    let (start, started) = oneshot::channel();
    let remote = process.spawn(async {
        started.await?;
        spawn_blocking(|| ()).await?;
        Ok::<_, Failure>(())
    });
    let local = tokio::spawn(remote);
    sleep(TICK / 2).await;

    let began = clock::now();
    start.send(()).map_err(|()| "the task of the host has ended")?;
    local.await???;
    // This time no task lies between the host and the scenario.
    process.spawn(async {}).await?;
    Ok(clock::now().saturating_sub(began))
}

/// Runs the scenario.
///
/// # Errors
/// If a woken task has waited.
pub fn run(setup: Setup) -> Outcomes {
    let delay = simulate(setup.seed, wake_in_turn(setup))?;
    if delay > MAX_DELAY {
        return Err(format!("woken tasks have waited for {delay:?}").into());
    }

    Ok(vec![Outcome {
        bench: "sim.self_test.delay",
        value: delay.as_secs_f64(),
        unit: "s",
        better: "lower",
        target: Some(MAX_DELAY.as_secs_f64()),
        detail: json!({}),
    }])
}
