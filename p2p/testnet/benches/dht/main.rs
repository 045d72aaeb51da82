//! Benchmarks of the directory: `scripts/bench.sh dht`, or
//! `cargo bench -p nsn-testnet --bench dht -- [NAME ...] [--quick]`.
//!
//! Prints one JSON object per line on standard output, and progress on standard error. A name
//! selects all benchmarks that begin with it; without a name, all run. Results never cause a
//! failure exit status.
//!
//! Real nodes run in this process on the in-process transport, as many as the machine can run.
//! Larger networks and attacks are simulated (`nsn_testnet::sim`); `detail` says which
//! applies.
//!
//! | file | content |
//! | --- | --- |
//! | `provide.rs` | `dht.provide10k.found`, `dht.provide10k.n1000`, `.n10000` |
//! | `lookups.rs` | `dht.lookup.n10`, `.n100`, `.n1000`, their simulations, `dht.lookup.growth` |
//! | `many.rs` | `dht.lookup.5000` |
//! | `flood.rs` | `dht.flood` |
//! | `eclipse.rs` | `dht.eclipse` |
//! | `versus.rs` | `dht.versus` |

mod eclipse;
mod flood;
mod lookups;
mod many;
mod provide;
mod versus;

use nsn_testnet::bench::{memory, net, report, stats};
use report::Bench;
pub(crate) use report::{Failure, Outcome, Outcomes};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const BENCHES: [Bench; 12] = [
    (&["dht.provide10k.found"], provide::run),
    (&["dht.provide10k.n1000"], |quick| provide::simulated("dht.provide10k.n1000", 1_000, quick)),
    (&["dht.provide10k.n10000"], |quick| {
        provide::simulated("dht.provide10k.n10000", 10_000, quick)
    }),
    (&["dht.lookup.n10", "dht.lookup.n10.churn"], |quick| lookups::run(10, [50, 200], quick)),
    (&["dht.lookup.n100", "dht.lookup.n100.churn", "dht.lookup.n100.simulation_off"], |quick| {
        lookups::run(100, [50, 500], quick)
    }),
    (&["dht.lookup.n1000", "dht.lookup.n1000.churn", "dht.lookup.n1000.simulation_off"], |quick| {
        lookups::run(1_000, [0, 1_000], quick)
    }),
    (&["dht.lookup.n10000", "dht.lookup.n10000.churn"], |quick| {
        lookups::run(10_000, [0, 0], quick)
    }),
    (&["dht.lookup.growth"], lookups::growth),
    (&["dht.lookup.5000", "dht.lookup.5000.stall"], many::run),
    (&["dht.flood", "dht.flood.found"], flood::run),
    (&["dht.eclipse"], eclipse::run),
    (&["dht.versus.provide"], versus::providing),
];

fn main() -> Result<(), Failure> {
    report::run(&BENCHES, std::env::args().skip(1))
}
