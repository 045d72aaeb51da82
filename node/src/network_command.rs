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
    /// The command sets up and starts the node, and prints the URL of its film page. You can safely
    /// run it again.
    Found(found::Found),

    /// Invite a machine: print a token for `network join`, and pay for its deposits.
    Invite(network::Invite),

    /// Join a network as a relay, storage node or validator, with a token from `network invite`.
    ///
    /// The command sets up and starts the node, and prints the URL of its film page. You can safely
    /// run it again.
    Join(join::Join),

    /// Remove a machine from the network, whether it still runs or is lost.
    ///
    /// Run the command on the computer that has your key files. It says when you can switch the
    /// machine off, and refuses if the chain could no longer finalise blocks. Run it again to see
    /// the progress, and a week later to get the deposits back.
    Remove(network::Remove),

    /// Show all nodes with their state and reputation, and the films that lack copies.
    ///
    /// The exit status is 1 if a film lacks copies, or if the chain has halted and the copies are
    /// unknown. With --json, the output is the result of `network_v1_status`.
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
