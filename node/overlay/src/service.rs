//! The overlay as a supervised service.

use std::sync::Arc;

use nsn_base::{Problems, Reputation, Standing};
use nsn_chain_view::ChainView;
use nsn_p2p::{Identity, Overlay, OverlayKey, gossip::Logs};
use nsn_types::{Block, Hash};
use sc_network_sync::SyncingService;
use sp_consensus::SyncOracle as _;
use tokio_util::sync::CancellationToken;

use crate::{
    handle::keys::ApplicationKeys,
    supervisor::{PanicInjection, Policy, ServiceSlot, supervise, with_fault},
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

/// Settings and dependencies from which the overlay is built at each start.
pub(crate) struct Service {
    pub(crate) config: nsn_p2p::Config,
    pub(crate) identity: Identity,
    pub(crate) genesis: Hash,
    pub(crate) view: ChainView,
    pub(crate) sync: Arc<SyncingService<Block>>,
    pub(crate) logs: Logs,
    pub(crate) keys: Arc<ApplicationKeys>,
    pub(crate) metrics: nsn_p2p::Metrics,
    pub(crate) problems: Problems,
    pub(crate) slot: ServiceSlot<Overlay>,
    pub(crate) fault: Option<PanicInjection>,
}

impl Service {
    /// Runs until `shutdown`, under a supervisor.
    pub(crate) async fn run(mut self, policy: Policy, shutdown: CancellationToken) {
        supervise("overlay", policy, self.slot.clone(), shutdown, move |token| {
            let reputation = ChainReputation { view: self.view.clone(), sync: self.sync.clone() };
            let deps = nsn_p2p::Deps {
                identity: self.identity.clone(),
                genesis_hash: self.genesis.0,
                reputation: Arc::new(reputation),
                reputation_changed: self.view.changes(),
                metrics: self.metrics.clone(),
                problems: self.problems.clone(),
            };
            let (overlay, driver) =
                nsn_p2p::build_with_logs(self.config.clone(), deps, self.logs.clone())?;

            // The task ends at the latest with this overlay.
            let keys = Arc::clone(&self.keys);
            let dht = overlay.dht.clone();
            tokio::spawn(async move { keys.restore(&dht).await });

            let running = async move { driver.run(token).await.map_err(Into::into) };
            Ok((overlay, with_fault(running, &mut self.fault)))
        })
        .await;
    }
}
