//! Benchmarks of the HTTP front: `scripts/bench.sh web`, or
//! `cargo bench -p nsn-load --bench web -- [NAME ...] [--quick]`.
//!
//! | file | contents |
//! | --- | --- |
//! | `players.rs` | `web.players` |
//! | `frames.rs` | `web.first_frame`, `web.seek` |
//! | `fair_share.rs` | `web.fair_share` |
//! | `slots.rs` | `web.slots_missed` |
//! | `load.rs` | runs players with `nsn-load` |
//! | `browser.rs`, `page.html` | headless Chromium, and the page that it plays films in |
//! | `delay.rs` | a TCP path with delay |
//! | `nginx.rs`, `servers.rs` | nginx, a super-node, and relays with HTTP fronts |

mod browser;
mod delay;
mod fair_share;
mod frames;
mod load;
mod nginx;
mod players;
mod servers;
mod slots;

use nsn_load::node;
use nsn_testnet::bench::{report, stats, validator};
use report::Bench;
pub(crate) use report::{Failure, Outcome, Outcomes};

/// The allocator of the node, so that memory compares with that of a node.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const BENCHES: [Bench; 4] = [
    (
        &[
            "web.players.content",
            "web.players.cpu",
            "web.players.memory",
            "web.players.first_byte",
            "web.players.seek",
        ],
        players::run,
    ),
    (
        &[
            "web.first_frame.hit",
            "web.first_frame.miss",
            "web.first_frame.verified",
            "web.seek.hit",
            "web.seek.miss",
            "web.seek.verified",
        ],
        frames::run,
    ),
    (&["web.fair_share"], fair_share::run),
    (&["web.slots_missed"], slots::run),
];

fn main() -> Result<(), Failure> {
    report::run(&BENCHES, std::env::args().skip(1))
}
