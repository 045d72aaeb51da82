//! What the simulator measures. Each scenario returns results in the format of `scripts/bench.sh`.

pub mod cuts;
pub mod day;
mod delays;
pub mod faults;
pub mod gossip;
pub mod large;
pub mod lookups;
mod network;
pub mod self_test;
mod sides;

pub use network::Setup;
