//! A machine of the lab with its overlay node.

use super::{Lab, messages::Messages, plan::Rank};
use crate::{GENESIS, Node, StaticReputation};
use nsn_p2p::{
    Config, Identity, OverlayKey,
    dht::{Key, ProvideClass},
};
use std::{any::Any, sync::Arc, time::Instant};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::sleep_until};

/// A new rank of a node, and when a machine sees it.
pub(crate) struct ChainChange {
    pub(crate) key: OverlayKey,
    pub(crate) rank: Rank,
    pub(crate) at: Instant,
}

async fn follow_chain(
    chain: Arc<StaticReputation>,
    mut changes: mpsc::UnboundedReceiver<ChainChange>,
) {
    while let Some(ChainChange { key, rank, at }) = changes.recv().await {
        sleep_until(at.into()).await;
        chain.set_silently(key, rank.standing());
        chain.set_validator(key, rank == Rank::High);
    }
}

/// A running node. It is killed when this is dropped.
struct Process {
    /// Dropped first, so that the node does not notice the end of its handles.
    _power: Box<dyn Any>,
    node: Node,
}

/// A machine, on or off.
pub(crate) struct Machine {
    pub(crate) number: usize,
    pub(crate) identity: Identity,
    pub(crate) rank: Rank,
    /// Its own view of the chain, which can be behind that of others.
    chain: Arc<StaticReputation>,
    pub(crate) chain_changes: mpsc::UnboundedSender<ChainChange>,
    /// The keys that it provides.
    pub(crate) keys: Vec<Key>,
    /// Whether it stays off.
    pub(crate) is_destroyed: bool,
    process: Option<Process>,
    disk: TempDir,
}

impl Machine {
    pub(crate) fn new(number: usize, identity: Identity, rank: Rank) -> Self {
        let chain = Arc::<StaticReputation>::default();
        let (chain_changes, changes) = mpsc::unbounded_channel();
        tokio::spawn(follow_chain(chain.clone(), changes));

        Self {
            number,
            identity,
            rank,
            chain,
            chain_changes,
            keys: Vec::new(),
            is_destroyed: false,
            disk: tempfile::tempdir().unwrap(),
            process: None,
        }
    }

    /// Its node, if that runs.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| &process.node)
    }

    /// Starts the node, unless it runs or the machine is destroyed.
    pub(crate) async fn start(&mut self, lab: &dyn Lab, config: &Config, messages: &Messages) {
        if self.process.is_some() || self.is_destroyed {
            return;
        }

        let mut config = Config { dir: Some(self.disk.path().to_owned()), ..config.clone() };
        lab.adapt(self.number, &mut config);
        let mut started = None;
        let power = lab.switch_on(self.number, &mut || {
            let node =
                Node::start(config.clone(), self.identity.clone(), GENESIS, &self.chain).unwrap();
            messages.listen(self.number, &node.overlay.gossip);
            started = Some(node);
        });

        let node = started.unwrap();
        for key in &self.keys {
            node.overlay.dht.provide(*key, ProvideClass::Kept).await.unwrap();
        }
        self.process = Some(Process { _power: power, node });
    }

    /// Ends the node without a shutdown.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Provides a further key, if the node runs.
    pub(crate) async fn provide(&mut self, key: Key) {
        let Some(node) = self.node() else { return };
        node.overlay.dht.provide(key, ProvideClass::Kept).await.unwrap();
        self.keys.push(key);
    }
}
