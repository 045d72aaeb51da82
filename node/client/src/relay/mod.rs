//! `nsn-node relay`: shows what a running relay or super-node does, and controls it.

mod changes;
mod pin;
mod screen;
mod status;
mod top;

use clap::Subcommand;
use indicatif::DecimalBytes;

use self::{
    changes::{Deny, Drain, Purge},
    pin::Pin,
};
use super::{Error, rpc::ClientArgs};

/// Subcommands of `nsn-node relay`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the state of a relay or super-node, in about ten lines.
    ///
    /// JSON is the answer of `relay_v1_status`.
    Status(ClientArgs),
    /// Show what is watched now: contents, their viewers, and where the data comes from. Ends with
    /// q.
    Top(ClientArgs),
    /// Keep contents in the relay's cache. What is missing there is fetched first.
    Pin(Pin),
    /// Remove contents from the relay's cache, also pinned ones. The next request fetches them again.
    Purge(Purge),
    /// Take down contents, or all that an account has registered on the chain: the node does not
    /// serve, fetch or announce them any more.
    Deny(Deny),
    /// Stop serving gracefully, and leave the chain running: viewers are referred to other relays.
    Drain(Drain),
}

/// Traffic such as `5.00 TB`, in decimal units like the limits of network providers.
fn traffic_size(bytes: u64) -> String {
    DecimalBytes(bytes).to_string()
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Status(node) => status::run(node).await,
            Self::Top(node) => top::run(node).await,
            Self::Pin(command) => command.run().await,
            Self::Purge(command) => command.run().await,
            Self::Deny(command) => command.run().await,
            Self::Drain(command) => command.run().await,
        }
    }
}
