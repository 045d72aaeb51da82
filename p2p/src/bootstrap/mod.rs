//! Finds the first peers: bootnodes, the peer book, and mDNS on dev chains.
//!
//! Once the routing table has an entry, the directory fills it (`routing` in `nsn-kad`). This module
//! establishes the first connections, and continues to dial and search while few peers are
//! connected.

mod config;
mod schedule;

use crate::{Multiaddr, PeerId};
pub use config::Config;
use libp2p::swarm::{
    ConnectionId,
    dial_opts::{DialOpts, PeerCondition},
};
pub use schedule::DialSchedule;
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// Decides which bootnodes and how many peers of the peer book to dial.
pub(crate) struct Bootstrap {
    local: PeerId,
    schedule: DialSchedule,
    min_peers: usize,
    book_dials: usize,
    book_retry: Duration,
    /// Dials to peers of the peer book in progress, at most `book_dials`.
    dialling: HashMap<ConnectionId, PeerId>,
}

impl Bootstrap {
    pub(crate) fn new(config: &Config, local: PeerId, now: Instant) -> Self {
        let nodes = config.nodes().into_iter().filter(|(peer, _)| *peer != local);
        Self {
            local,
            schedule: DialSchedule::new(config, nodes, now),
            min_peers: config.min_peers,
            book_dials: config.book_dials,
            book_retry: config.book_retry,
            dialling: HashMap::new(),
        }
    }

    /// Adds bootnodes that are not in the settings; see [`Overlay::add_bootnodes`].
    ///
    /// [`Overlay::add_bootnodes`]: crate::Overlay::add_bootnodes
    pub(crate) fn add_nodes(&mut self, addresses: Vec<Multiaddr>, now: Instant) {
        for (peer, addresses) in config::group_by_peer(&addresses) {
            if peer != self.local {
                self.schedule.add(peer, addresses, now);
            }
        }
    }

    /// Returns the dials to bootnodes that are due.
    pub(crate) fn due(
        &mut self,
        connected: usize,
        is_connected: impl Fn(&PeerId) -> bool,
        now: Instant,
    ) -> Vec<DialOpts> {
        let due = self.schedule.due(connected, is_connected, now);
        due.into_iter().map(|(peer, addrs)| dial(peer, addrs)).collect()
    }

    /// Makes all bootnodes due, after a change of the uplink.
    pub(crate) fn restart(&mut self, now: Instant) {
        self.schedule.restart(now);
    }

    /// Whether to search the directory for more peers now.
    pub(crate) fn should_find_peers(&mut self, connected: usize, now: Instant) -> bool {
        self.schedule.should_find_peers(connected, now)
    }

    /// How many peers of the peer book to dial now, and the minimum time between dials to one peer.
    pub(crate) fn book_dial_quota(&self, connected: usize) -> (usize, Duration) {
        let enough = connected >= self.min_peers;
        let wanted = if enough { 0 } else { self.book_dials.saturating_sub(self.dialling.len()) };
        (wanted, self.book_retry)
    }

    /// Creates a dial to a peer of the peer book, which counts towards `book_dials` until it ends.
    pub(crate) fn start_book_dial(&mut self, peer: PeerId, addrs: Vec<Multiaddr>) -> DialOpts {
        let opts = dial(peer, addrs);
        self.dialling.insert(opts.connection_id(), peer);
        opts
    }

    pub(crate) fn on_connected(&mut self, peer: &PeerId, now: Instant) {
        self.dialling.retain(|_, dialled| dialled != peer);
        self.schedule.connected(peer, now);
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

    #[test]
    fn book_dials_are_limited_and_stop_at_min_peers() {
        let peer = |n| peer_id_of(&[n; 32]).unwrap();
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
