//! What the benchmarks of all crates share.

pub mod memory;
pub mod net;
pub mod process;
pub mod report;
pub mod stats;
pub mod validator;
