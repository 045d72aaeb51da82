//! `nsn-node relay`: shows what a running relay or super-node does, and controls it.

mod changes;
mod pin;
mod screen;
mod status;
mod top;

use clap::Subcommand;
use indicatif::DecimalBytes;

use self::{
    changes::{Deny, Drain, Purge, Stay},
    pin::Pin,
};
use super::{Error, rpc::ClientArgs};

/// Subcommands of `nsn-node relay`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show a summary of the state of a relay or super-node.
    ///
    /// With --json, the output is the result of `relay_v1_status`.
    Status(ClientArgs),
    /// Show what viewers are watching now, and where the data comes from. Press q to quit.
    Top(ClientArgs),
    /// Fetch contents into the relay's cache, and protect them from eviction.
    Pin(Pin),
    /// Remove contents from the relay's cache, even if they are pinned.
    ///
    /// Shards of other pinned films stay. The next request fetches the others again. To prevent that, use `relay deny`.
    Purge(Purge),
    /// Block contents on this node, or everything that an account has registered.
    ///
    /// The node no longer serves, fetches or announces these contents.
    Deny(Deny),
    /// Stop serving video, and refer viewers to other relays. The chain keeps running.
    Drain(Drain),
    /// Serve video again after `relay drain`.
    Resume(ClientArgs),
    /// Take new films again, although the node was unbound.
    ///
    /// After `network remove` or `peer unbind`, a node takes no uploads, publications or streams, since its machine
    /// may be switched off. This command does not stop the unbinding: bind the node again once that has ended.
    Stay(Stay),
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
            Self::Resume(node) => changes::resume(node).await,
            Self::Stay(stay) => stay.run().await,
        }
    }
}
