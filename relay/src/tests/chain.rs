//! A chain with a catalogue, of which all nodes see every change at once.

use crate::{
    Catalogue, CatalogueError, CatalogueIndex, CatalogueView, ContentId, ContentState, LocalNode,
    Manifest, RegisteredContent, Source, Takedowns,
    catalogue::Channel,
    placement::{Node, Placement},
    sync::lock,
};
use futures::future::{BoxFuture, ready};
use libp2p::PeerId;
use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};
use tokio::sync::{broadcast, watch};

/// The registration of a film.
pub(crate) fn registered(id: ContentId) -> RegisteredContent {
    let (title, media_type) = ("A film".to_owned(), "video/mp4".to_owned());
    let (state, publisher) = (ContentState::Active, [1; 32]);
    RegisteredContent { number: 0, id, bytes: 1, copies: 2, state, title, media_type, publisher }
}

/// Addresses of the accounts. Their keys consist of the bytes 1, 2 and 3.
pub(super) const ACCOUNTS: [&str; 3] = [PUBLISHER, "Bob", "Eve"];

/// Address of the account that registers most contents.
pub(super) const PUBLISHER: &str = "Alice";

fn key_of(address: &str) -> Option<[u8; 32]> {
    (1..).zip(ACCOUNTS).find(|(_, it)| *it == address).map(|(byte, _)| [byte; 32])
}

/// The catalogue of all nodes.
#[derive(Clone, Default)]
pub(super) struct Chain(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    contents: Vec<RegisteredContent>,
    /// Storage nodes, and whether contents are assigned to them.
    nodes: Vec<(Node, PeerId, bool)>,
    addresses: HashMap<PeerId, SocketAddr>,
    channels: Vec<Channel>,
    revision: u32,
    is_unreadable: bool,
    lacks_finality: bool,
    takedowns: watch::Sender<Arc<Takedowns>>,
    /// The manifests that the index of each node has saved.
    manifests: HashMap<(PeerId, ContentId), Manifest>,
    /// Number of the calls of [`Catalogue::content`].
    reads: usize,
    subscribers: Vec<broadcast::Sender<Arc<[RegisteredContent]>>>,
    views: Vec<(PeerId, watch::Sender<Arc<CatalogueView>>)>,
}

/// The chain as one node sees it.
struct SeenBy {
    peer: PeerId,
    chain: Chain,
    view: watch::Receiver<Arc<CatalogueView>>,
}

impl State {
    fn report(&self, number: u32) {
        for subscriber in &self.subscribers {
            let _ = subscriber.send([self.contents[number as usize].clone()].into());
        }
    }

    fn changed(&self) {
        let placement = |is_stopped_too| {
            let nodes = self.nodes.iter().filter(|(_, _, is_active)| *is_active || is_stopped_too);
            Arc::new(Placement::new(nodes.map(|(node, ..)| *node).collect()))
        };
        let (current, listed) = (placement(false), placement(true));
        let peers = self.nodes.iter().map(|(node, peer, _)| (node.index, *peer)).collect();
        let view = CatalogueView {
            placement: current,
            listed,
            peers: Arc::new(peers),
            revision: self.revision,
            next_number: u32::try_from(self.contents.len()).unwrap(),
            local: None,
        };
        for (peer, sender) in &self.views {
            let local = self.nodes.iter().find(|(_, other, is_active)| other == peer && *is_active);
            let local = local.map(|(node, ..)| LocalNode { index: node.index, units: node.units });
            sender.send_replace(Arc::new(CatalogueView { local, ..view.clone() }));
        }
    }
}

impl Chain {
    pub(super) fn seen_by(&self, peer: PeerId) -> Arc<dyn Catalogue> {
        let (sender, view) = watch::channel(Arc::default());
        let mut state = lock(&self.0);
        state.views.push((peer, sender));
        state.changed();
        Arc::new(SeenBy { peer, chain: self.clone(), view })
    }

    pub(super) fn set_address(&self, peer: PeerId, addr: SocketAddr) {
        lock(&self.0).addresses.insert(peer, addr);
    }

    /// Registers a storage node of another account than all others.
    pub(super) fn join(&self, peer: PeerId, units: u32) -> u32 {
        let mut state = lock(&self.0);
        let index = u32::try_from(state.nodes.len()).unwrap();
        let [first, ..] = index.to_le_bytes();
        let node = Node { index, account: [first; 32], units, seed: u64::from(index) };
        state.nodes.push((node, peer, true));
        state.revision += 1;
        state.changed();
        index
    }

    /// Assigns no more contents to a storage node.
    pub(super) fn drop_node(&self, peer: PeerId) {
        let mut state = lock(&self.0);
        state.nodes.iter_mut().filter(|node| node.1 == peer).for_each(|node| node.2 = false);
        state.revision += 1;
        state.changed();
    }

    /// Registers a content, and returns its number.
    pub(super) fn publish(&self, id: ContentId, bytes: u64, copies: u8) -> u32 {
        self.register(RegisteredContent { bytes, copies, ..registered(id) })
    }

    /// Like [`Self::publish`], with one of the [`ACCOUNTS`].
    pub(super) fn publish_as(&self, address: &str, film: &Manifest) -> u32 {
        let publisher = key_of(address).unwrap();
        self.register(RegisteredContent {
            publisher,
            bytes: film.total_len(),
            ..registered(film.id())
        })
    }

    fn register(&self, content: RegisteredContent) -> u32 {
        let mut state = lock(&self.0);
        let number = u32::try_from(state.contents.len()).unwrap();
        state.contents.push(RegisteredContent { number, ..content });
        state.changed();
        state.report(number);
        number
    }

    pub(super) fn add_channel(&self, channel: Channel) {
        lock(&self.0).channels.push(channel);
    }

    /// Makes all further calls fail, or succeed again.
    pub(super) fn set_unreadable(&self, is_unreadable: bool) {
        lock(&self.0).is_unreadable = is_unreadable;
    }

    pub(super) fn set_final(&self, is_final: bool) {
        lock(&self.0).lacks_finality = !is_final;
    }

    pub(super) fn set_takedowns(&self, takedowns: Takedowns) {
        lock(&self.0).takedowns.send_replace(Arc::new(takedowns));
    }

    pub(super) fn reads(&self) -> usize {
        lock(&self.0).reads
    }

    pub(super) fn retire(&self, number: u32) {
        self.set_state(number, ContentState::Retired);
    }

    pub(super) fn set_state(&self, number: u32, state: ContentState) {
        lock(&self.0).contents[number as usize].state = state;
        lock(&self.0).report(number);
    }

    /// PeerIds of the storage nodes of a content, in their order.
    pub(super) fn nodes_of(&self, number: u32, limit: usize) -> Vec<PeerId> {
        let state = lock(&self.0);
        let nodes = state.nodes.iter().filter(|(_, _, is_active)| *is_active);
        let placement = Placement::new(nodes.map(|(node, ..)| *node).collect());
        let peer = |index: u32| state.nodes[index as usize].1;
        placement.nodes_of(number, limit).into_iter().map(peer).collect()
    }
}

impl Catalogue for SeenBy {
    fn chain(&self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&Arc::as_ptr(&self.chain.0).addr().to_le_bytes());
        hash
    }

    fn is_final(&self) -> bool {
        !lock(&self.chain.0).lacks_finality
    }

    fn watch(&self) -> watch::Receiver<Arc<CatalogueView>> {
        self.view.clone()
    }

    fn content(
        &self,
        id: ContentId,
    ) -> BoxFuture<'_, Result<Option<RegisteredContent>, CatalogueError>> {
        let mut state = lock(&self.chain.0);
        state.reads += 1;
        if state.is_unreadable {
            return Box::pin(ready(Err(CatalogueError("another version".to_owned()))));
        }
        // The latest one.
        let found = state.contents.iter().rfind(|content| content.id == id).cloned();
        Box::pin(ready(Ok(found)))
    }

    fn contents(
        &self,
        numbers: Vec<u32>,
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>> {
        let state = lock(&self.chain.0);
        if state.is_unreadable {
            return Box::pin(ready(Err(CatalogueError("another version".to_owned()))));
        }
        let found = numbers.iter().filter_map(|number| state.contents.get(*number as usize));
        Box::pin(ready(Ok(found.cloned().collect())))
    }

    fn is_taken_down(&self, _: ContentId) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }

    fn index(&self) -> &dyn CatalogueIndex {
        self
    }

    fn sources(&self, peers: Vec<PeerId>) -> BoxFuture<'_, Vec<Source>> {
        let state = lock(&self.chain.0);
        let source = |peer: PeerId| {
            let addrs = vec![*state.addresses.get(&peer)?];
            Some(Source { peer, addrs, seeder_score: Some(500), load: None })
        };
        Box::pin(ready(peers.into_iter().filter_map(source).collect()))
    }

    fn parse_account(&self, address: &str) -> Option<[u8; 32]> {
        let state = lock(&self.chain.0);
        let channel = state.channels.iter().find(|it| it.address == address);
        channel.map(|it| it.account).or_else(|| key_of(address))
    }

    fn channel(&self, account: [u8; 32]) -> BoxFuture<'_, Result<Option<Channel>, CatalogueError>> {
        let state = lock(&self.chain.0);
        Box::pin(ready(Ok(state.channels.iter().find(|it| it.account == account).cloned())))
    }
}

/// An index that is always current, and saves only manifests.
impl CatalogueIndex for SeenBy {
    fn takedowns(&self) -> watch::Receiver<Arc<Takedowns>> {
        lock(&self.chain.0).takedowns.subscribe()
    }

    fn changes(&self) -> broadcast::Receiver<Arc<[RegisteredContent]>> {
        let (sender, receiver) = broadcast::channel(16);
        lock(&self.chain.0).subscribers.push(sender);
        receiver
    }

    fn rows(
        &self,
        numbers: Vec<u32>,
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>> {
        self.contents(numbers)
    }

    fn published_by(
        &self,
        account: [u8; 32],
    ) -> BoxFuture<'_, Result<Vec<RegisteredContent>, CatalogueError>> {
        Box::pin(async move {
            let all = (0..self.view.borrow().next_number).collect();
            Ok(self.contents(all).await?.into_iter().filter(|it| it.publisher == account).collect())
        })
    }

    fn manifest(&self, id: ContentId) -> BoxFuture<'_, Option<Manifest>> {
        Box::pin(ready(lock(&self.chain.0).manifests.get(&(self.peer, id)).cloned()))
    }

    fn save_manifest(&self, manifest: Manifest) -> BoxFuture<'_, ()> {
        lock(&self.chain.0).manifests.insert((self.peer, manifest.id()), manifest);
        Box::pin(ready(()))
    }

    fn save_whole(&self, _: u32) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }

    fn was_whole(&self, numbers: Vec<u32>) -> BoxFuture<'_, Result<Vec<bool>, CatalogueError>> {
        Box::pin(ready(Ok(vec![false; numbers.len()])))
    }
}
