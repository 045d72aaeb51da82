//! Requests to the HTTP front of a running shard service.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "clippy.toml allows these only in functions marked as tests, not in their helpers"
)]

mod access_log;
mod acme;
mod documents;
mod drain;
mod json_rpc;
mod misbehaviour;
mod network;
mod node;
mod outage;
mod pages;
mod partners;
mod players;
mod programs;
mod proxies;
mod requests;
mod starting;
mod tls;
