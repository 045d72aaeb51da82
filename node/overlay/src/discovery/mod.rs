//! Finds peers for the overlay and for the block network, each through the other.

mod block_bootnodes;
mod block_peers;
mod first_peers;
mod schedule;

use libp2p::{Multiaddr, PeerId};
use nsn_base::failed_dials::FailedDials;
use nsn_p2p::Overlay;
use nsn_types::{Block, Hash};
use sc_network::{
    NetworkBackend,
    config::{FullNetworkConfiguration, NetworkConfiguration},
};
use tokio::sync::watch;

pub use self::first_peers::AddressProtocol;
pub(crate) use self::first_peers::bootnodes_of_spec;
use self::{
    block_bootnodes::BlockBootnodes,
    block_peers::{BlockPeers, Exposure},
    first_peers::FirstPeers,
};
use crate::{
    chain::BlockNetwork,
    settings::Settings,
    supervisor::{ServiceSlot, next_change},
};

/// Adds the overlay's protocol and the node's configured addresses to the block network, before that starts.
pub fn register<N: NetworkBackend<Block, Hash>>(
    settings: &Settings,
    genesis: Hash,
    net_config: &mut FullNetworkConfiguration<Block, Hash, N>,
) -> AddressProtocol {
    if !settings.no_overlay {
        block_peers::add_public_addrs(
            &mut net_config.network_config,
            &settings.overlay.public_addrs,
        );
    }
    AddressProtocol::register(net_config, genesis)
}

/// The tasks that find peers.
pub(crate) struct Discovery {
    first_peers: FirstPeers,
    block_bootnodes: BlockBootnodes,
    block_peers: BlockPeers,
    overlay: ServiceSlot<Overlay>,
    /// The overlay's bootnodes after the last reload of the settings.
    pub(crate) bootnodes: watch::Sender<Vec<Multiaddr>>,
    /// The configured addresses of the block network that give no peer.
    pub(crate) failed_dials: FailedDials,
}

impl Discovery {
    pub(crate) fn new(
        blocks: BlockNetwork,
        block_config: &NetworkConfiguration,
        overlay: ServiceSlot<Overlay>,
        config: &nsn_p2p::Config,
        protocol: AddressProtocol,
        local: PeerId,
    ) -> Self {
        let policy = config.address_policy;
        let failed_dials = FailedDials::default();
        Self {
            first_peers: FirstPeers {
                blocks: blocks.clone(),
                protocol,
                bootnodes: block_config.boot_nodes.clone(),
                overlay: overlay.clone(),
                policy,
                min_peers: config.bootstrap.min_peers,
            },
            block_bootnodes: BlockBootnodes::new(
                blocks.clone(),
                block_config,
                local,
                failed_dials.clone(),
            ),
            block_peers: BlockPeers {
                blocks,
                overlay: overlay.clone(),
                exposure: Exposure::of(block_config),
                policy,
            },
            overlay,
            bootnodes: watch::Sender::default(),
            failed_dials,
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(
            self.first_peers.run(),
            self.block_bootnodes.run(),
            self.block_peers.run(),
            self.follow_bootnodes(),
        );
    }

    /// Gives each overlay the reloaded bootnodes. Removed ones are forgotten at the node's next start.
    async fn follow_bootnodes(&self) {
        let mut bootnodes = self.bootnodes.subscribe();
        let mut overlays = self.overlay.watch();
        loop {
            if let Some(overlay) = self.overlay.current() {
                overlay.add_bootnodes(bootnodes.borrow_and_update().clone());
            }
            tokio::select! {
                () = next_change(Some(&mut bootnodes)) => {}
                () = next_change(Some(&mut overlays)) => {}
            }
        }
    }
}
