//! What the benchmarks of all crates share.

pub mod memory;
pub mod net;
mod outcome;
pub mod process;
pub mod report;
pub mod stats;
pub mod validator;
