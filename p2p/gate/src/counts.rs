//! The table of connections, with the counters for each limit. All lookups take O(1). Entries are
//! removed with their last connection.

use super::Direction;
use crate::{
    PeerId,
    address::{IpGroup, SourcePrefix},
};
use libp2p::swarm::ConnectionId;
use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    hash::Hash,
    net::IpAddr,
    time::Instant,
};

/// An established connection.
#[derive(Clone, Copy, Debug)]
pub struct EstablishedConnection {
    /// The peer.
    pub peer: PeerId,
    /// Which side opened it.
    pub direction: Direction,
    /// Whether it goes through a circuit relay.
    pub is_relayed: bool,
    /// IP address of the peer; `None` for in-process connections and circuits.
    pub remote: Option<IpAddr>,
    /// When it was established.
    pub since: Instant,
}

/// Bounded by the limits of established and pending connections: about 300 bytes each, 173 KB with
/// the default limits.
#[derive(Debug, Default)]
pub(super) struct ConnectionCounts {
    open: HashMap<ConnectionId, EstablishedConnection>,
    inbound: usize,
    pending_inbound: HashMap<ConnectionId, Option<IpAddr>>,
    pending_outbound: HashSet<ConnectionId>,
    /// The connections to each peer, the oldest first.
    per_peer: HashMap<PeerId, Vec<ConnectionId>>,
    pending_per_source: HashMap<SourcePrefix, usize>,
    open_per_source: HashMap<SourcePrefix, usize>,
    per_group: HashMap<IpGroup, usize>,
}

fn decrement<K: Eq + Hash>(map: &mut HashMap<K, usize>, key: K) {
    if let Entry::Occupied(mut entry) = map.entry(key) {
        *entry.get_mut() = entry.get().saturating_sub(1);
        if *entry.get() == 0 {
            entry.remove();
        }
    }
}

impl ConnectionCounts {
    /// An inbound connection has started its handshake.
    pub(super) fn on_pending_inbound(&mut self, id: ConnectionId, remote: Option<IpAddr>) {
        if self.pending_inbound.contains_key(&id) {
            return;
        }
        self.pending_inbound.insert(id, remote);
        if let Some(ip) = remote {
            *self.pending_per_source.entry(SourcePrefix::from_ip(ip)).or_default() += 1;
            *self.per_group.entry(IpGroup::from_ip(ip)).or_default() += 1;
        }
    }

    /// This node has started to dial.
    pub(super) fn on_pending_outbound(&mut self, id: ConnectionId) {
        self.pending_outbound.insert(id);
    }

    /// A connection is no longer pending.
    pub(super) fn on_pending_ended(&mut self, id: ConnectionId) {
        self.pending_outbound.remove(&id);
        if let Some(Some(ip)) = self.pending_inbound.remove(&id) {
            decrement(&mut self.pending_per_source, SourcePrefix::from_ip(ip));
            decrement(&mut self.per_group, IpGroup::from_ip(ip));
        }
    }

    pub(super) fn opened(&mut self, id: ConnectionId, connection: EstablishedConnection) {
        self.on_pending_ended(id);
        if self.open.contains_key(&id) {
            return;
        }
        self.open.insert(id, connection);
        self.per_peer.entry(connection.peer).or_default().push(id);
        if connection.direction == Direction::Inbound {
            self.inbound += 1;
            if let Some(ip) = connection.remote {
                *self.open_per_source.entry(SourcePrefix::from_ip(ip)).or_default() += 1;
                *self.per_group.entry(IpGroup::from_ip(ip)).or_default() += 1;
            }
        }
    }

    pub(super) fn closed(&mut self, id: ConnectionId) -> Option<EstablishedConnection> {
        let connection = self.open.remove(&id)?;
        if let Entry::Occupied(mut entry) = self.per_peer.entry(connection.peer) {
            entry.get_mut().retain(|open| *open != id);
            if entry.get().is_empty() {
                entry.remove();
            }
        }
        if connection.direction == Direction::Inbound {
            self.inbound = self.inbound.saturating_sub(1);
            if let Some(ip) = connection.remote {
                decrement(&mut self.open_per_source, SourcePrefix::from_ip(ip));
                decrement(&mut self.per_group, IpGroup::from_ip(ip));
            }
        }
        Some(connection)
    }

    /// Number of established connections.
    pub(super) fn open(&self) -> usize {
        self.open.len()
    }

    /// Number of established inbound connections.
    pub(super) fn inbound(&self) -> usize {
        self.inbound
    }

    pub(super) fn pending_inbound(&self) -> usize {
        self.pending_inbound.len()
    }

    pub(super) fn pending_outbound(&self) -> usize {
        self.pending_outbound.len()
    }

    /// Number of connected peers.
    pub(super) fn peers(&self) -> usize {
        self.per_peer.len()
    }

    /// Number of established connections to a peer.
    pub(super) fn of_peer(&self, peer: &PeerId) -> usize {
        self.per_peer.get(peer).map_or(0, Vec::len)
    }

    /// The oldest connection to a peer.
    pub(super) fn oldest(&self, peer: &PeerId) -> Option<EstablishedConnection> {
        self.open.get(self.per_peer.get(peer)?.first()?).copied()
    }

    /// The oldest direct connection to a peer, or else the oldest one.
    pub(super) fn best(&self, peer: &PeerId) -> Option<ConnectionId> {
        let ids = self.per_peer.get(peer)?.iter().copied();
        ids.min_by_key(|id| self.open.get(id).is_none_or(|connection| connection.is_relayed))
    }

    /// Returns the peer of an established connection.
    pub(super) fn peer_of(&self, id: ConnectionId) -> Option<PeerId> {
        self.open.get(&id).map(|connection| connection.peer)
    }

    /// Number of inbound connections of a source: pending ones, and all.
    pub(super) fn of_ip(&self, ip: IpAddr) -> (usize, usize) {
        let source = SourcePrefix::from_ip(ip);
        let pending = self.pending_per_source.get(&source).copied().unwrap_or_default();
        (pending, pending + self.open_per_source.get(&source).copied().unwrap_or_default())
    }

    /// Number of inbound connections of an IP group, including pending ones.
    pub(super) fn of_group(&self, ip: IpAddr) -> usize {
        self.per_group.get(&IpGroup::from_ip(ip)).copied().unwrap_or_default()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ConnectionId, &EstablishedConnection)> {
        self.open.iter().map(|(id, connection)| (*id, connection))
    }

    /// Whether all tables are empty.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
            && self.inbound == 0
            && self.pending_inbound.is_empty()
            && self.pending_outbound.is_empty()
            && self.per_peer.is_empty()
            && self.pending_per_source.is_empty()
            && self.open_per_source.is_empty()
            && self.per_group.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use proptest::prelude::*;

    proptest! {
        /// For any sequence of events, the counters match the connections, and all tables are empty
        /// at the end.
        #[test]
        fn counters_match_the_connections(
            steps in prop::collection::vec((0usize..30, 0u8..4, 0u8..4, any::<bool>()), 0..300),
        ) {
            let now = Instant::now();
            let mut counts = ConnectionCounts::default();
            let id = ConnectionId::new_unchecked;
            for (n, action, peer, inbound) in steps {
                let remote = (n % 5 != 0).then(|| IpAddr::from([9, peer, peer, 1]));
                match action {
                    0 if inbound => counts.on_pending_inbound(id(n), remote),
                    0 => counts.on_pending_outbound(id(n)),
                    1 => counts.on_pending_ended(id(n)),
                    2 => counts.opened(id(n), EstablishedConnection {
                        peer: peer_id_of(&[peer; 32]).unwrap(),
                        direction: if inbound { Direction::Inbound } else { Direction::Outbound },
                        is_relayed: false,
                        remote,
                        since: now,
                    }),
                    _ => {
                        counts.closed(id(n));
                    }
                }
                let inbound = counts.open.values().filter(|o| o.direction == Direction::Inbound);
                prop_assert_eq!(counts.inbound(), inbound.clone().count());
                let per_peer = counts.per_peer.values().map(Vec::len);
                prop_assert_eq!(per_peer.sum::<usize>(), counts.open());
                let with_address = inbound.filter(|o| o.remote.is_some()).count();
                let pending = counts.pending_inbound.values().flatten().count();
                prop_assert_eq!(counts.open_per_source.values().sum::<usize>(), with_address);
                prop_assert_eq!(counts.pending_per_source.values().sum::<usize>(), pending);
                prop_assert_eq!(counts.per_group.values().sum::<usize>(), with_address + pending);
            }
            for n in 0..30 {
                counts.on_pending_ended(id(n));
                counts.closed(id(n));
            }
            prop_assert!(counts.is_empty());
        }
    }
}
