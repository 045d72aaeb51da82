//! A Substrate chain node that also carries a video distribution network.
//!
//! ```text
//!  command line (cli, command, config, start)
//!        |
//!  service      the plain Substrate node: client, block network, consensus
//!        |  client                                   | handles
//!  offchain     chain view, overlay, relay  ------>  rpc   p2p_v1_*, relay_v1_*, content_v1_*
//! ```
//!
//! Commands that query or command a running node are in `nsn-client`; those that create keys and
//! chains or set up a machine are here ([`key_command`], [`chain_command`], [`network_command`]).
//!
//! The chain never waits for the video network. Its services run on a Tokio runtime of their own,
//! each under a supervisor, and read the chain through lock-free snapshots (`nsn-chain-view`).

pub mod chain_command;
pub mod chain_spec;
pub mod cli;
pub mod client;
pub mod command;
pub mod config;
mod error;
mod journal;
pub mod key_command;
pub mod network_command;
pub mod offchain;
mod old_blocks;
mod retired;
pub mod rpc;
pub mod service;
mod shell;
mod start;
