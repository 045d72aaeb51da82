//! The inputs of the overlay's task other than network events: commands from handles, and changes of
//! the reputation.

use super::peers_handle::Call;
use crate::{dht, gossip, nat, shards};
use tokio::sync::{mpsc, watch};

/// A command from a handle, or a change on the chain.
pub(super) enum Input {
    /// All waiting commands, so that their short queue has room while messages are sent.
    Gossip(Vec<gossip::Command>),
    Dht(dht::Command),
    Peers(Call),
    Nat(nat::StatusRequest),
    Shards(shards::Command),
    ReputationChanged,
}

pub(crate) struct Inputs {
    pub(crate) gossip: mpsc::Receiver<gossip::Command>,
    pub(crate) dht: mpsc::Receiver<dht::Command>,
    pub(crate) peers: mpsc::Receiver<Call>,
    pub(crate) nat: mpsc::Receiver<nat::StatusRequest>,
    pub(crate) shards: mpsc::Receiver<shards::Command>,
    pub(crate) reputation: watch::Receiver<u64>,
}

impl Inputs {
    /// The next input. Waits forever if all senders are dropped. Cancel safe.
    pub(super) async fn next(&mut self) -> Input {
        let mut commands = Vec::new();
        let limit = self.gossip.max_capacity();
        tokio::select! {
            1.. = self.gossip.recv_many(&mut commands, limit) => Input::Gossip(commands),
            Some(command) = self.dht.recv() => Input::Dht(command),
            Some(command) = self.peers.recv() => Input::Peers(command),
            Some(request) = self.nat.recv() => Input::Nat(request),
            Some(command) = self.shards.recv() => Input::Shards(command),
            Ok(()) = self.reputation.changed() => Input::ReputationChanged,
            else => std::future::pending().await,
        }
    }
}
