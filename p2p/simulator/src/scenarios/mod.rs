//! What the simulator measures. Each scenario returns results in the format of `scripts/bench.sh`.

pub mod day;
pub mod faults;
pub mod gossip;
pub mod lookups;
mod network;
mod sides;

pub use network::Setup;
