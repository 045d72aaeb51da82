//! A simulated internet, on which unchanged nodes run in virtual time. `docs/design/simulator.md` describes it.
//!
//! Each host has a tokio runtime of its own, and all take turns on one thread. The program `nsn-simulator` replaces
//! the functions of libc by which they read the clock, sleep and use UDP. When all sleep, the clock jumps.
//!
//! | module | job |
//! | --- | --- |
//! | `geography` | the cities, and the delays between them |
//! | [`internet`] | lines, packets in flight and faults |
//! | [`clock`], [`random`] | what the programs read as time and as entropy |
//! | [`kernel`] | sockets, and which host runs next |
//! | [`process`] | the runtimes, and the loop that runs them |
//! | [`scenarios`] | what is measured |

#![allow(
    clippy::indexing_slicing,
    clippy::expect_used,
    reason = "a failure is a mistake in a scenario, and has to end it"
)]

pub mod clock;
mod geography;
pub mod internet;
pub mod kernel;
pub mod process;
pub mod random;
pub mod scenarios;
