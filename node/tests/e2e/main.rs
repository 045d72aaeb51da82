//! End-to-end tests with real `nsn-node` processes, over JSON-RPC and the command line.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "clippy.toml allows these only in functions marked as tests, not in their helpers"
)]

mod applications;
mod audits;
mod backup;
mod bad_input;
mod dead_connections;
mod directory;
mod disk;
mod doctor;
mod equivocation;
mod faults;
mod footage;
mod four_validators;
mod harness;
mod interface;
mod killed;
mod long_chain;
mod long_texts;
mod main_job;
mod moved;
mod network;
mod offchain_workers;
mod operations;
mod own_chain;
mod pacing;
mod pasted;
mod payments;
mod players;
mod publisher;
mod refusals;
mod region;
mod relay_commands;
mod relay_rpc;
mod released;
mod reputation;
mod root;
mod rounds;
mod secret_links;
mod sick_chain;
mod slips;
mod standstill;
mod storage;
mod surroundings;
mod topics;
mod upgrade;
mod uploads;
mod versions;
mod visitors;
mod warp;
mod web_origins;

use nsn_e2e as tx;
