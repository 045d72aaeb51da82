//! A Substrate node with an overlay, and a video relay on it.
//!
//! ```text
//!  command line (cli, command, start)
//!        |
//!  service      the Substrate node: client, block network, consensus, JSON-RPC
//!        |  client, pool
//!  nsn_service  the overlay and video, as any other node would add them
//! ```
//!
//! Commands that query or command a running node are in `nsn-client`; those that create keys and
//! chains or set up a machine are here ([`key_command`], [`chain_command`], [`network_command`]).

pub mod chain_command;
pub mod chain_spec;
#[cfg(test)]
mod chain_view_tests;
pub mod cli;
pub mod client;
pub mod command;
mod error;
pub mod executor;
mod journal;
pub mod key_command;
mod library_logs;
pub mod network_command;
mod old_blocks;
pub mod rpc;
pub mod service;
mod shell;
mod start;
#[cfg(test)]
mod test_client;
