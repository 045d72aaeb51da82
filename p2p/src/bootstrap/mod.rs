//! Finds the first peers: bootnodes, the peer book, and mDNS on dev chains.
//!
//! Once the routing table has an entry, the directory fills it (`routing` in `nsn-kad`). This module
//! establishes the first connections, and continues to dial and search while few peers are
//! connected. With any number of peers, `probes` join the parts of a split network.

mod config;
mod probes;

use crate::{Multiaddr, PeerId};
pub use config::Config;
use config::MAX_BOOTNODES;
use libp2p::swarm::{
    ConnectionId,
    dial_opts::{DialOpts, PeerCondition},
};
use nsn_base::backoff::backoff;
pub(crate) use probes::{ProbeTarget, Probes};
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// Maximum number of addresses that are added for one bootnode.
const MAX_ADDED_ADDRESSES: usize = 8;

/// Maximum wait between dials to a bootnode while no peer is connected, for example because the name
/// servers do not answer yet. The dial backoff spares bootnodes that are down.
const MAX_WAIT_ALONE: Duration = Duration::from_secs(15);

/// A bootnode, with the time of the next dial to it.
struct Node {
    peer: PeerId,
    /// The configured addresses, and after them those added later.
    addrs: Vec<Multiaddr>,
    /// Number of configured addresses; 0 if the bootnode was added later.
    configured: usize,
    next: Instant,
    tries: u32,
    /// Since when it is known without having been connected; `None` once it was.
    unreached_since: Option<Instant>,
}

/// Decides which bootnodes and how many peers of the peer book to dial.
pub(crate) struct Bootstrap {
    local: PeerId,
    config: Config,
    /// The bootnodes. At most 64 are configured, and 64 added later.
    nodes: Vec<Node>,
    next_lookup: Instant,
    /// Dials to peers of the peer book in progress, at most `book_dials`.
    dialling: HashMap<ConnectionId, PeerId>,
}

impl Bootstrap {
    /// All bootnodes are due immediately.
    pub(crate) fn new(config: &Config, local: PeerId, now: Instant) -> Self {
        let nodes = config.nodes().into_iter().filter(|(peer, _)| *peer != local);
        let node = |(peer, addrs): (_, Vec<_>)| Node {
            peer,
            configured: addrs.len(),
            addrs,
            next: now,
            tries: 0,
            unreached_since: Some(now),
        };
        Self {
            local,
            config: config.clone(),
            nodes: nodes.map(node).collect(),
            next_lookup: now + config.ask_every,
            dialling: HashMap::new(),
        }
    }

    /// Adds bootnodes that are not in the settings; see [`Overlay::add_bootnodes`].
    ///
    /// [`Overlay::add_bootnodes`]: crate::Overlay::add_bootnodes
    pub(crate) fn add_nodes(&mut self, addresses: Vec<Multiaddr>, now: Instant) {
        for (peer, addresses) in config::group_by_peer(&addresses) {
            if peer != self.local {
                self.add(peer, addresses, now);
            }
        }
    }

    /// Adds a bootnode, which is due immediately, or replaces the addresses added for it before.
    /// Beyond 64 added bootnodes, the oldest one is removed.
    fn add(&mut self, peer: PeerId, addrs: Vec<Multiaddr>, now: Instant) {
        let added = addrs.into_iter().take(MAX_ADDED_ADDRESSES);
        if let Some(node) = self.nodes.iter_mut().find(|node| node.peer == peer) {
            node.addrs.truncate(node.configured);
            node.addrs.extend(added);
            return;
        }
        let is_added = |node: &Node| node.configured == 0;
        if self.nodes.iter().filter(|node| is_added(node)).count() >= MAX_BOOTNODES
            && let Some(oldest) = self.nodes.iter().position(is_added)
        {
            self.nodes.remove(oldest);
        }
        self.nodes.push(Node {
            peer,
            addrs: added.collect(),
            configured: 0,
            next: now,
            tries: 0,
            unreached_since: Some(now),
        });
    }

    /// Returns the bootnodes to dial now. None are due while enough peers are connected; otherwise
    /// those that are not connected and whose wait is over. Their next wait doubles.
    pub(crate) fn due(
        &mut self,
        connected: usize,
        is_connected: impl Fn(&PeerId) -> bool,
        now: Instant,
    ) -> Vec<(PeerId, Vec<Multiaddr>)> {
        if connected >= self.config.min_peers {
            return Vec::new();
        }
        let max = if connected == 0 {
            self.config.retry_max.min(MAX_WAIT_ALONE)
        } else {
            self.config.retry_max
        };
        let base = self.config.retry_base;
        self.nodes
            .iter_mut()
            .filter(|node| node.next <= now && !is_connected(&node.peer))
            .map(|node| {
                node.tries = node.tries.saturating_add(1);
                node.next = now + backoff(base, node.tries, max);
                (node.peer, node.addrs.clone())
            })
            .collect()
    }

    /// The bootnodes that were never connected, and that [`Self::due`] no longer returns. They may
    /// lead to peers that this node knows nothing of.
    pub(crate) fn probe_targets(
        &self,
        connected: usize,
        now: Instant,
    ) -> impl Iterator<Item = ProbeTarget> {
        let has_enough = connected >= self.config.min_peers;
        self.nodes.iter().filter(move |_| has_enough).filter_map(move |node| {
            let absence = now - node.unreached_since?;
            Some(ProbeTarget { peer: node.peer, distance: None, absence })
        })
    }

    /// Whether a peer is a bootnode that was never connected.
    pub(crate) fn is_unreached(&self, peer: &PeerId) -> bool {
        self.nodes.iter().any(|node| node.peer == *peer && node.unreached_since.is_some())
    }

    /// The addresses of a peer as a bootnode.
    pub(crate) fn addresses_of(&self, peer: &PeerId) -> impl Iterator<Item = &Multiaddr> {
        self.nodes.iter().filter(move |node| node.peer == *peer).flat_map(|node| &node.addrs)
    }

    /// Makes all bootnodes due, after a change of the uplink.
    pub(crate) fn restart(&mut self, now: Instant) {
        for node in &mut self.nodes {
            (node.tries, node.next) = (0, now);
        }
    }

    /// Whether to search the directory for more peers now. The routing table is otherwise refreshed
    /// at long intervals, so a node that lost its connections would not soon reconnect to the peers
    /// in it.
    pub(crate) fn should_find_peers(&mut self, connected: usize, now: Instant) -> bool {
        let due = connected < self.config.min_peers && self.next_lookup <= now;
        if due {
            self.next_lookup = now + self.config.ask_every;
        }
        due
    }

    /// How many peers of the peer book to dial now, and the minimum time between dials to one peer.
    pub(crate) fn book_dial_quota(&self, connected: usize) -> (usize, Duration) {
        let enough = connected >= self.config.min_peers;
        let wanted =
            if enough { 0 } else { self.config.book_dials.saturating_sub(self.dialling.len()) };
        (wanted, self.config.book_retry)
    }

    /// Creates a dial to a peer of the peer book, which counts towards `book_dials` until it ends.
    pub(crate) fn start_book_dial(&mut self, peer: PeerId, addrs: Vec<Multiaddr>) -> DialOpts {
        let opts = dial(peer, addrs);
        self.dialling.insert(opts.connection_id(), peer);
        opts
    }

    /// Records a connection, which resets the wait of a bootnode.
    pub(crate) fn on_connected(&mut self, peer: &PeerId, now: Instant) {
        self.dialling.retain(|_, dialled| dialled != peer);
        if let Some(node) = self.nodes.iter_mut().find(|node| node.peer == *peer) {
            (node.tries, node.next) = (0, now + self.config.retry_base);
            node.unreached_since = None;
        }
    }

    /// Records a dial that has failed. Another one to the same peer may continue.
    pub(crate) fn on_failed(&mut self, id: ConnectionId) {
        self.dialling.remove(&id);
    }
}

/// Creates a dial that does nothing if the peer is connected or being dialled. It includes the
/// addresses that behaviours know, because the given ones may be outdated.
pub(crate) fn dial(peer: PeerId, addrs: Vec<Multiaddr>) -> DialOpts {
    DialOpts::peer_id(peer)
        .condition(PeerCondition::DisconnectedAndNotDialing)
        .addresses(addrs)
        .extend_addresses_through_behaviour()
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;

    fn peer(n: u8) -> PeerId {
        peer_id_of(&[n; 32]).unwrap()
    }

    /// An address of the bootnode `n`.
    fn addr(port: u8, n: u8) -> Multiaddr {
        format!("/memory/{port}/p2p/{}", peer(n)).parse().unwrap()
    }

    fn schedule(now: Instant) -> Bootstrap {
        let config = Config {
            bootnodes: [1, 2].map(|n| addr(1, n)).to_vec(),
            min_peers: 2,
            retry_base: Duration::from_secs(1),
            retry_max: Duration::from_secs(5),
            ..Config::default()
        };
        Bootstrap::new(&config, peer(0), now)
    }

    fn due(schedule: &mut Bootstrap, connected: &[PeerId], now: Instant) -> Vec<PeerId> {
        let due = schedule.due(connected.len(), |p| connected.contains(p), now);
        due.into_iter().map(|(peer, _)| peer).collect()
    }

    #[test]
    fn wait_doubles_up_to_the_maximum() {
        let mut now = Instant::now();
        let mut schedule = schedule(now);
        for wait in [1, 2, 4, 5, 5] {
            assert_eq!(due(&mut schedule, &[], now), [peer(1), peer(2)]);
            now += Duration::from_secs(wait);
            assert!(due(&mut schedule, &[], now - Duration::from_millis(1)).is_empty());
        }
    }

    #[test]
    fn added_bootnodes_are_dialled_and_limited() {
        let now = Instant::now();
        let mut schedule = schedule(now);
        due(&mut schedule, &[], now);
        schedule.add_nodes((3..=67).map(|n| addr(n, n)).collect(), now);
        for address in [addr(9, 1), addr(8, 1), addr(1, 67)] {
            schedule.add_nodes(vec![address], now);
        }
        let dialled = schedule.due(0, |_| false, now);
        assert_eq!(dialled.len(), 64, "the oldest was removed");
        assert_eq!(dialled.last(), Some(&(peer(67), vec![addr(1, 67)])));
        let later = schedule.due(0, |_| false, now + Duration::from_secs(5));
        assert_eq!(later[0], (peer(1), vec![addr(1, 1), addr(8, 1)]), "configured ones remain");
    }

    #[test]
    fn lookups_repeat_while_peers_are_few() {
        let now = Instant::now();
        let mut schedule = schedule(now);
        let later = now + Config::default().ask_every;
        assert!(!schedule.should_find_peers(0, now));
        assert!(!schedule.should_find_peers(2, later), "enough peers");
        assert!(schedule.should_find_peers(1, later));
        assert!(!schedule.should_find_peers(1, later));
        assert!(schedule.should_find_peers(1, later + Config::default().ask_every));
    }

    #[test]
    fn no_dials_with_enough_peers() {
        let now = Instant::now();
        let mut schedule = schedule(now);
        assert!(due(&mut schedule, &[peer(8), peer(9)], now).is_empty());
        assert_eq!(due(&mut schedule, &[peer(1)], now), [peer(2)]);
    }

    #[test]
    fn connected_bootnode_is_retried_soon() {
        let mut now = Instant::now();
        let mut schedule = schedule(now);
        for _ in 0..4 {
            due(&mut schedule, &[], now);
            now += Duration::from_secs(5);
        }
        schedule.on_connected(&peer(1), now);
        now += Duration::from_secs(1);
        assert!(due(&mut schedule, &[], now).contains(&peer(1)));
    }

    #[test]
    fn book_dials_are_limited_and_stop_at_min_peers() {
        let config = Config { min_peers: 2, book_dials: 3, ..Config::default() };
        let now = Instant::now();
        let mut bootstrap = Bootstrap::new(&config, peer(0), now);
        let wanted = |bootstrap: &Bootstrap, connected| bootstrap.book_dial_quota(connected).0;
        assert_eq!(wanted(&bootstrap, 0), 3);
        let [first, ..] = [1, 2, 3].map(|n| {
            let addrs = vec!["/memory/1".parse().unwrap()];
            bootstrap.start_book_dial(peer(n), addrs).connection_id()
        });
        assert_eq!(wanted(&bootstrap, 0), 0);
        bootstrap.on_failed(first);
        bootstrap.on_failed(first);
        bootstrap.on_failed(dial(peer(2), Vec::new()).connection_id());
        assert_eq!(wanted(&bootstrap, 0), 1);
        bootstrap.on_connected(&peer(2), now);
        assert_eq!(wanted(&bootstrap, 1), 2);
        assert_eq!(wanted(&bootstrap, 2), 0, "enough");
    }
}
