//! `nsn-node network`: founds a network, lets machines join and leave it, and shows it.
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

    /// Make this machine a relay, storage node or validator of the network that a token names.
    ///
    /// It sets up and starts the node, and prints the address of its film page. It can be repeated.
    Join(join::Join),

    /// Take a living or lost machine out of the network. Run it where the keys are.
    ///
    /// It says when the machine can be switched off, and refuses if finality would stop. It can be repeated,
    /// and a week later it returns the deposits.
    Remove(network::Remove),

    /// Show all nodes with their state and reputation, and the films that lack copies.
    ///
    /// The exit status is 1 if a film lacks copies, or if that is unknown on a halted chain.
    /// JSON is the answer of `network_v1_status`.
    Status(network::Status),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Found(command) => Box::pin(command.run()).await,
            Self::Invite(command) => Box::pin(command.run()).await,
            Self::Join(command) => Box::pin(command.run()).await,
            Self::Remove(command) => Box::pin(command.run()).await,
            Self::Status(command) => command.run().await,
        }
    }
}
