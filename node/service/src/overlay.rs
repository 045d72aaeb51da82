//! The overlay as a supervised service, and subscriptions that outlast its restarts.

use std::sync::Arc;

use nsn_base::{Reputation, Standing};
use nsn_chain_view::ChainView;
use nsn_p2p::{
    Overlay, OverlayKey,
    gossip::{Message, Subscription, Topic},
};
use nsn_primitives::Block;
use sc_network_sync::SyncingService;
use sp_consensus::SyncOracle as _;
use tokio::sync::watch;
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
        let (overlay, driver) = nsn_p2p::build(config.clone(), deps)?;
        let running = async move { driver.run(token).await.map_err(Into::into) };
        Ok((overlay, with_fault(running, &mut fault)))
    })
    .await;
}

/// The messages of a topic from one overlay after the other: its supervisor replaces one that fails.
pub(crate) struct TopicSubscription {
    topic: Topic,
    overlays: watch::Receiver<Option<Overlay>>,
    /// `None` while the overlay is down.
    current: Option<Subscription>,
    /// Number of messages missed in earlier overlays.
    missed_before: u64,
}

impl TopicSubscription {
    /// Subscribes to the overlay that runs, or else to the next one.
    pub(crate) fn new(topic: Topic, overlays: watch::Receiver<Option<Overlay>>) -> Self {
        let mut messages = Self { topic, overlays, current: None, missed_before: 0 };
        messages.subscribe();
        messages
    }

    fn subscribe(&mut self) {
        let overlay = self.overlays.borrow_and_update();
        // Fails if the overlay has just stopped.
        self.current =
            overlay.as_ref().and_then(|overlay| overlay.gossip.subscribe(self.topic).ok());
    }

    /// The next message; `None` when the node stops.
    pub(crate) async fn recv(&mut self) -> Option<Message> {
        loop {
            if let Some(current) = &mut self.current {
                if let Some(message) = current.recv().await {
                    return Some(message);
                }
                self.missed_before = self.missed();
                self.current = None;
            }
            self.overlays.changed().await.ok()?;
            self.subscribe();
        }
    }

    /// Number of messages that were missed because they were read too slowly.
    pub(crate) fn missed(&self) -> u64 {
        self.missed_before + self.current.as_ref().map_or(0, Subscription::missed)
    }
}
