//! Runs a scenario on the simulated internet, and prints each result as a line of JSON. Start it with
//! `scripts/simulate.sh`, which builds it with the timer that it needs.

mod replaced_libc;

use clap::{Parser, Subcommand};
use nsn_simulator::{
    clock,
    kernel::kernel,
    scenarios::{Setup, cuts, day, faults, gossip, large, lookups, self_test},
};
use nsn_testnet::bench::report::Failure;
use std::{
    fmt,
    io::{IsTerminal as _, Write as _, stderr},
    panic::resume_unwind,
    process::ExitCode,
    thread,
};
use tracing_subscriber::{EnvFilter, fmt::format::Writer};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Bytes of the stack on which all hosts run.
const STACK: usize = 8 << 20;

/// Runs the overlay, and stock libp2p beside it, on a simulated internet in virtual time. RUST_LOG shows the nodes' logs.
#[derive(Parser)]
#[command(bin_name = "scripts/simulate.sh")]
struct Arguments {
    #[command(subcommand)]
    scenario: Scenario,
    #[command(flatten)]
    setup: Setup,
}

#[derive(Subcommand)]
enum Scenario {
    /// Delay, bytes and losses of messages, beside stock gossipsub
    Gossip(gossip::Options),
    /// Delay and losses of 1,000 messages a second among 100 nodes, for 10 s
    Burst,
    /// Delay and copies of large messages, and the delay of small ones beside them
    Large(large::Options),
    /// Messages that are lost or repeated while nodes are cut off, the network splits and nodes restart
    Cuts(cuts::Options),
    /// Time of lookups, also with a quarter of the nodes silent, beside stock libp2p-kad
    Lookups(lookups::Options),
    /// The invariants of the overlay after splits, loss, restarts and changes of reputation
    Faults(faults::Options),
    /// Growth of memory, tasks and sockets in a day with messages, lookups and restarts
    Day(day::Options),
    /// Whether the simulator itself wakes waiting tasks without delay
    SelfTest,
}

/// The beginning of each line of the log: the virtual time, and the address of the host.
fn write_time_and_host(line: &mut Writer<'_>) -> fmt::Result {
    let host = kernel().current();
    write!(line, "{:.3} {}", clock::elapsed().as_secs_f64(), host.ip())
}

fn run(Arguments { scenario, setup }: Arguments) -> Result<(), Failure> {
    let has_nodes = !matches!(scenario, Scenario::SelfTest);
    if has_nodes && option_env!("NSN_SIMULATOR_TIMER").is_none() {
        return Err("this build has libp2p's real timer; run scripts/simulate.sh".into());
    }
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("off"));
    let prefix: fn(&mut Writer<'_>) -> fmt::Result = write_time_and_host;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_timer(prefix)
        .with_writer(stderr)
        .with_ansi(stderr().is_terminal())
        .try_init()?;

    let outcomes = match scenario {
        Scenario::Gossip(options) => gossip::run(setup, &options),
        Scenario::Burst => gossip::run_burst(setup),
        Scenario::Large(options) => large::run(setup, &options),
        Scenario::Cuts(options) => cuts::run(setup, &options),
        Scenario::Lookups(options) => lookups::run(setup, &options),
        Scenario::Faults(options) => faults::run(setup, &options),
        Scenario::Day(options) => day::run(setup, &options),
        Scenario::SelfTest => self_test::run(setup),
    };
    Ok(outcomes?.iter().try_for_each(|outcome| outcome.print())?)
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // Addresses on the stack seed some hash maps. Those of the first thread depend on the environment's length.
    let result = match thread::Builder::new().stack_size(STACK).spawn(|| run(arguments)) {
        Ok(simulation) => simulation.join().unwrap_or_else(|panic| resume_unwind(panic)),
        Err(error) => Err(error.into()),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    let _ = writeln!(stderr(), "error: {error}");
    ExitCode::FAILURE
}
