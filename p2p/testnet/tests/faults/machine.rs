//! A machine of the lab with its overlay node, which runs on a thread of its own.

use crate::{
    lab::{Namespace, address_of},
    messages::Messages,
    plan::Rank,
};
use nsn_p2p::{
    Config, Identity, Multiaddr, OverlayKey,
    dht::{Key, ProvideClass},
};
use nsn_testnet::{GENESIS, Node, StaticReputation};
use std::{sync::Arc, thread, time::Instant};
use tempfile::TempDir;
use tokio::{
    runtime,
    sync::{mpsc, oneshot},
    time::sleep_until,
};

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

/// A running node. It is killed when `power` is dropped.
struct Process {
    node: Node,
    power: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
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
    namespace: Namespace,
    disk: TempDir,
    process: Option<Process>,
}

impl Machine {
    pub(crate) fn new(number: usize, identity: Identity, rank: Rank, namespace: Namespace) -> Self {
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
            namespace,
            disk: tempfile::tempdir().unwrap(),
            process: None,
        }
    }

    /// Its node, if that runs.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| &process.node)
    }

    /// Its address as a bootnode.
    pub(crate) fn address(&self) -> Multiaddr {
        let ip = address_of(self.number);
        format!("/ip4/{ip}/udp/9000/quic-v1/p2p/{}", self.identity.peer_id()).parse().unwrap()
    }

    /// Starts the node, unless it runs or the machine is destroyed.
    pub(crate) async fn start(&mut self, config: &Config, messages: &Messages) {
        if self.process.is_some() || self.is_destroyed {
            return;
        }

        let config = Config { dir: Some(self.disk.path().to_owned()), ..config.clone() };
        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let node = {
            // The tasks do nothing until the thread below runs them.
            let _context = runtime.enter();
            let node = Node::start(config, self.identity.clone(), GENESIS, &self.chain).unwrap();
            messages.listen(self.number, &node.overlay.gossip);
            node
        };

        let (power, power_lost) = oneshot::channel();
        let namespace = self.namespace.clone();
        let thread = thread::spawn(move || {
            namespace.enter();
            let _ = runtime.block_on(power_lost);
        });

        for key in &self.keys {
            node.overlay.dht.provide(*key, ProvideClass::Kept).await.unwrap();
        }
        self.process = Some(Process { node, power, thread });
    }

    /// Ends the node without a shutdown.
    pub(crate) fn kill(&mut self) {
        if let Some(Process { power, thread, .. }) = self.process.take() {
            drop(power);
            thread.join().unwrap();
        }
    }

    /// Provides a further key, if the node runs.
    pub(crate) async fn provide(&mut self, key: Key) {
        let Some(node) = self.node() else { return };
        node.overlay.dht.provide(key, ProvideClass::Kept).await.unwrap();
        self.keys.push(key);
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}
