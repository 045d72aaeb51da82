//! Benchmarks of the shard service: `scripts/bench.sh relay`, or
//! `cargo bench -p nsn-load --bench relay -- [NAME ...] [--quick]`.
//!
//! Prints one JSON object per line on standard output, and progress on standard error. NAME selects
//! the benchmarks that begin with it; the default is all. A missed target is not an error.
//!
//! The services run in this process, with real files and loopback sockets, on their own threads.
//! The viewers share the cores with them, also in the baselines.
//!
//! | file | contents |
//! | --- | --- |
//! | `absent.rs` | `relay.absent` |
//! | `crash.rs` | `relay.crash` |
//! | `hit.rs` | `relay.hit.memory.c1`, `.c16`, `relay.hit.disk.c16`, `relay.hit.verified.c1` |
//! | `hit_ratio.rs` | `relay.hit_ratio`, `.scan`, `.quarter` |
//! | `index.rs` | `relay.index.bytes_per_entry`, `relay.index.open_ms` |
//! | `miss.rs` | `relay.miss.ttfb`, `.whole`, `.cold`, `.slow`, `relay.coalesce`, `relay.failover_ms`, `relay.hedge` |
//! | `reconnect.rs` | `relay.crash.all_back_s` |

mod absent;
mod crash;
mod hit;
mod hit_ratio;
mod index;
mod miss;
mod reconnect;

use nsn_load::node;
use nsn_testnet::bench::{memory, report, stats};
use report::Bench;
pub(crate) use report::{Failure, Outcome, Outcomes};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const BENCHES: [Bench; 10] = [
    (
        &[
            "relay.hit.memory.c1",
            "relay.hit.memory.c16",
            "relay.hit.disk.c16",
            "relay.hit.verified.c1",
        ],
        hit::run,
    ),
    (&["relay.miss.ttfb", "relay.miss.whole", "relay.miss.cold", "relay.miss.slow"], miss::run),
    (&["relay.coalesce"], miss::coalesce),
    (&["relay.failover_ms"], miss::failover),
    (&["relay.hedge"], miss::hedge),
    (&["relay.absent"], absent::run),
    (&["relay.hit_ratio", "relay.hit_ratio.scan", "relay.hit_ratio.quarter"], hit_ratio::run),
    (&["relay.index.bytes_per_entry", "relay.index.open_ms"], index::run),
    (&["relay.crash"], crash::run),
    (&["relay.crash.all_back_s"], reconnect::run),
];

fn main() -> Result<(), Failure> {
    if index::in_child()? || crash::in_child()? || reconnect::in_child()? {
        return Ok(());
    }
    report::run(&BENCHES, std::env::args().skip(1))
}
