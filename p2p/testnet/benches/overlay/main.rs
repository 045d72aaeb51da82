//! Benchmarks of the overlay under load: `scripts/bench.sh overlay`, or
//! `cargo bench -p nsn-testnet --bench overlay -- [NAME ...] [--quick]`.
//!
//! Prints one JSON object per line on standard output, and progress on standard error. A name
//! selects all benchmarks that begin with it; without a name, all run. Results never cause a
//! failure exit status.
//!
//! To measure a single node, this program starts itself with `--node` as another process on one
//! core, and `nsn-swarm` generates the load on another core, so that CPU time and memory are the
//! node's own.
//!
//! | file | content |
//! | --- | --- |
//! | `messages.rs` | `overlay.node1000`, `overlay.cpu_vs_bare_gossipsub` |
//! | `graylist.rs` | `overlay.graylist` |
//! | `connections.rs` | `overlay.churn`, `overlay.burst`, `overlay.bytes_per_connection` |
//! | `slots.rs` | `overlay.slots_missed` |
//! | `versus.rs` | `overlay.versus`, `overlay.strict_sign`, on a `network.rs` |
//! | `node.rs`, `bare.rs` | the measured node, and the baseline |
//! | `process.rs` | control of both processes |

mod bare;
mod connections;
mod graylist;
mod messages;
mod network;
mod node;
mod process;
mod slots;
mod versus;

use nsn_testnet::bench::{memory, report, stats};
use report::Bench;
pub(crate) use report::{Failure, Outcome, Outcomes};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const BENCHES: [Bench; 10] = [
    (&["overlay.strict_sign"], versus::strict_sign),
    (&["overlay.node1000", "overlay.node1000.lost"], messages::node1000),
    (&["overlay.cpu_vs_bare_gossipsub"], messages::cpu_vs_bare),
    (&["overlay.graylist", "overlay.graylist.delivered"], graylist::run),
    (&["overlay.churn"], connections::churn),
    (
        &["overlay.burst", "overlay.burst.cpu_us_per_refusal", "overlay.burst.bytes_per_refusal"],
        connections::burst,
    ),
    (&["overlay.bytes_per_connection"], connections::idle),
    (&["overlay.slots_missed"], slots::run),
    (&["overlay.versus.quic"], versus::quic),
    (&["overlay.versus.tcp"], versus::tcp),
];

fn main() -> Result<(), Failure> {
    let mut args = std::env::args().skip(1).peekable();
    if args.next_if(|arg| arg == "--node").is_some() {
        return node::serve(&args.next().unwrap_or_default());
    }
    report::run(&BENCHES, args)
}
