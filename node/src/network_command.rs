//! `nsn-node network`: founds a network, lets machines join it, and shows it.
//!
//! `found` and `join` differ in where the specification comes from. Then both write the settings, start the node
//! and enrol it. Each step skips what is done, so both can be repeated.

mod found;
mod installation;
mod join;
mod machine;
mod settings;

use clap::Subcommand;
use nsn_client::{Error, network};

/// Subcommands of `nsn-node network`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a new network, with this machine as its validator and first node.
    ///
    /// It sets up and starts the node, and prints the address of its film page. It can be repeated.
    Found(found::Found),

    /// Print a token with which one machine joins, and pay the UNIT that it needs.
    Invite(network::Invite),

    /// Make this machine a relay or storage node of the network that a token names.
    ///
    /// It sets up and starts the node, and prints the address of its film page. It can be repeated.
    Join(join::Join),

    /// Show all nodes with their state and reputation, and the films that lack copies.
    ///
    /// The exit status is 1 if a film lacks copies. JSON is the answer of `network_v1_status`.
    Status(network::Status),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Found(command) => Box::pin(command.run()).await,
            Self::Invite(command) => Box::pin(command.run()).await,
            Self::Join(command) => Box::pin(command.run()).await,
            Self::Status(command) => command.run().await,
        }
    }
}
