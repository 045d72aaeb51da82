//! Benchmarks of the chain view: `scripts/bench.sh chain`, or `cargo bench -p nsn-chain-view
//! --bench chain -- [NAME ...] [--quick]`.
//!
//! Prints one JSON object per line to standard output and progress to standard error. NAME selects
//! all benchmarks with that prefix; without one, all run. A missed target does not fail the run.
//!
//! | file | benchmarks |
//! | --- | --- |
//! | `apply.rs` | `chain.feed.apply_vs_rebuild` |
//! | `read.rs` | `chain.feed.read_vs_hashmap`, `chain.feed.read_p999_ns` |
//! | `memory.rs` | `chain.snapshot.bytes_per_peer` |
//! | `slash.rs` | `chain.slash_to_score_ms` |
//! | `script.rs` | the chain that they follow |

mod apply;
mod memory;
mod read;
mod script;
mod slash;

use nsn_testnet::bench::{
    report::{self, Bench, Failure, Outcome, Outcomes},
    stats,
};
use peak_alloc::PeakAlloc;

/// Counts live bytes, for `chain.snapshot.bytes_per_peer`. It adds an atomic operation per
/// allocation to all benchmarks, and to both sides of each comparison.
#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

const BENCHES: [Bench; 4] = [
    (&["chain.feed.apply_vs_rebuild"], apply::run),
    (&["chain.feed.read_vs_hashmap", "chain.feed.read_p999_ns"], read::run),
    (&["chain.snapshot.bytes_per_peer"], memory::run),
    (&["chain.slash_to_score_ms"], slash::run),
];

fn main() -> Result<(), Failure> {
    report::run(&BENCHES, std::env::args().skip(1))
}
