//! The overlay as a supervised service.

use std::sync::Arc;

use nsn_base::{Reputation, Standing};
use nsn_chain_view::ChainView;
use nsn_p2p::OverlayKey;
use nsn_primitives::Block;
use sc_network_sync::SyncingService;
use sp_consensus::SyncOracle as _;
use tokio_util::sync::CancellationToken;

use crate::{
    config,
    handles::Handles,
    supervisor::{Policy, supervise, with_fault},
};

/// The chain as the overlay reads it.
struct ChainReputation {
    view: ChainView,
    sync: Arc<SyncingService<Block>>,
}

impl Reputation for ChainReputation {
    fn standing(&self, key: &OverlayKey) -> Option<Standing> {
        self.view.standing(key)
    }

    fn is_validator(&self, key: &OverlayKey) -> bool {
        self.view.is_validator(key)
    }

    fn is_syncing(&self) -> bool {
        self.sync.is_major_syncing()
    }
}

/// Runs the overlay until `shutdown`, under a supervisor.
pub(crate) async fn run(
    node: Handles,
    sync: Arc<SyncingService<Block>>,
    config: nsn_p2p::Config,
    metrics: nsn_p2p::Metrics,
    policy: Policy,
    mut fault: Option<config::PanicInjection>,
    shutdown: CancellationToken,
) {
    supervise("overlay", policy, node.overlay.clone(), shutdown, move |token| {
        let deps = nsn_p2p::Deps {
            identity: node.identity.clone(),
            genesis_hash: node.genesis.0,
            reputation: Arc::new(ChainReputation { view: node.chain.clone(), sync: sync.clone() }),
            reputation_changed: node.chain.changes(),
            metrics: metrics.clone(),
            problems: node.problems.clone(),
        };
        let (overlay, driver) = nsn_p2p::build_with_logs(config.clone(), deps, node.logs.clone())?;

        // The task ends at the latest with this overlay.
        let keys = Arc::clone(&node.application_keys);
        let dht = overlay.dht.clone();
        tokio::spawn(async move { keys.restore(&dht).await });

        let running = async move { driver.run(token).await.map_err(Into::into) };
        Ok((overlay, with_fault(running, &mut fault)))
    })
    .await;
}
