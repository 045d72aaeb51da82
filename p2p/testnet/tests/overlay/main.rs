//! Integration tests of the overlay: whole nodes on the in-process transport and on real sockets,
//! and hostile peers that implement the protocols themselves.

// clippy.toml allows these lints in test functions only, and here all code is test code. A node's
// configuration has some kilobytes, and futures of tests contain several; each is created once.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::large_futures
)]

mod admission;
mod announce;
mod bare;
mod book;
mod circuits;
mod closing;
mod cost;
mod delivery;
mod dht;
mod dialling;
mod duplicate_key;
mod fuzz;
mod gossip;
mod hidden;
mod hostile;
mod idle;
mod kept;
mod lookups;
mod moved;
mod moving;
mod nat;
mod network;
mod nodes;
mod peers;
mod promises;
mod pulling;
mod questions;
mod raw;
mod reachable;
mod records;
mod refusals;
mod restart;
mod routing;
mod shards;
mod simulated;
mod swarm;
mod turn;
mod upgrade;
