//! Benchmarks of NAT traversal that need no network lab: part of `scripts/bench.sh nat`, or
//! `cargo bench -p nsn-testnet --bench nat -- [NAME ...] [--quick]`.
//!
//! Prints one JSON object per line on standard output, and progress on standard error. A name
//! selects all benchmarks that begin with it; without a name, all run. Results never cause a
//! failure exit status.
//!
//! | file | content |
//! | --- | --- |
//! | `leak.rs` | `nat.leak`, `nat.leak.kb` |
//! | `dial.rs` | `nat.dial100_s` |
//! | `liars.rs` | useless servers and routers |

mod dial;
mod leak;
mod liars;

use nsn_testnet::bench::{memory, net::block_on, report};
use report::Bench;
pub(crate) use report::{Failure, Outcome, Outcomes};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const BENCHES: [Bench; 2] =
    [(&["nat.leak", "nat.leak.kb"], leak::run), (&["nat.dial100_s"], dial::run)];

fn main() -> Result<(), Failure> {
    report::run(&BENCHES, std::env::args().skip(1))
}
