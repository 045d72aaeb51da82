//! Choice between several connections to a peer: which to close, and when to try for a better one.

use super::{Method, Paths, Strategy};
use crate::{Multiaddr, PeerId};
use libp2p::swarm::ConnectionId;
use std::{collections::BTreeMap, time::Instant};

#[derive(Clone, Copy, Debug)]
pub(super) struct Connection {
    pub(super) peer: PeerId,
    pub(super) method: Method,
    pub(super) origin: ConnectionOrigin,
    pub(super) since: Instant,
    /// Whether the peer has identified itself on it. A handshake alone proves no path.
    pub(super) has_carried_data: bool,
    /// If this node has dialled it over TCP to avoid QUIC: when it began, or QUIC was last tried in its place.
    pub(super) fallback_tried: Option<Instant>,
    /// Number of those trials.
    pub(super) trials: u32,
    /// Closing was requested.
    pub(super) closing: bool,
}

/// Properties of a new connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::strategies) struct ConnectionOrigin {
    pub(in crate::strategies) relayed: bool,
    pub(in crate::strategies) inbound: bool,
    pub(in crate::strategies) is_udp: bool,
}

/// Why a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::strategies) enum CloseCause {
    /// This node has closed it.
    Local,
    /// The peer has closed it, or it broke.
    Remote,
    /// Nothing has arrived for too long.
    Timeout,
}

/// Action for the swarm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Close a connection that a better, stable one has replaced.
    Close(PeerId, ConnectionId),
    /// Dial direct addresses of a peer, for a better connection than the present or last one.
    Dial(PeerId, Vec<Multiaddr>),
}

impl Paths {
    /// Handles a new connection.
    pub(in crate::strategies) fn on_established(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        origin: ConnectionOrigin,
        now: Instant,
    ) {
        // In hole punching both sides dial, so an inbound connection may result from it too.
        // Otherwise connected peers are not dialled.
        let is_punched_inbound = origin.inbound
            && self.connections_to(&peer).any(|other| other.method == Method::Relayed);
        let punched = is_punched_inbound || self.punches.contains(&id);
        let method = match (origin.relayed, punched && self.config.rank(Strategy::Punch).is_some())
        {
            (true, _) => Method::Relayed,
            (false, _) if self.turn_dials.contains(&id) => Method::Turn,
            (false, true) => Method::Punched,
            (false, false) => Method::Direct,
        };
        let is_fallback = method == Method::Direct
            && !origin.inbound
            && !origin.is_udp
            && self.avoids_quic(&peer);
        let connection = Connection {
            peer,
            method,
            origin,
            since: now,
            has_carried_data: false,
            fallback_tried: is_fallback.then_some(now),
            trials: 0,
            closing: false,
        };
        self.connections.insert(id, connection);
        let best = self.best(&peer);
        let retry = self.config.retry_after(0);
        let entry = self.peer(peer);
        if best.is_some_and(Method::is_forwarded) {
            entry.retry.get_or_insert((now + retry, 0));
        } else {
            (entry.retry, entry.direct_failed) = (None, None);
        }
    }

    /// Handles the peer's identify information on a connection.
    pub(crate) fn on_identified(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let is_first = !std::mem::replace(&mut connection.has_carried_data, true);
        if is_first && connection.is_plain_quic() {
            let peer = connection.peer;
            self.on_quic_works(peer);
        }
    }

    /// Handles a closed connection. Returns the dial that replaces it, if one is needed.
    pub(in crate::strategies) fn on_closed(
        &mut self,
        id: ConnectionId,
        cause: CloseCause,
        now: Instant,
    ) -> Option<Action> {
        let closed = self.connections.remove(&id)?;
        let best = self.best(&closed.peer);
        if let Some(entry) = self.peers.peek_mut(&closed.peer) {
            match best {
                // Browsers and searches for duplicate keys come with a new key each time. They would displace
                // the peers that are worth remembering.
                None if entry.is_blank() => drop(self.peers.pop(&closed.peer)),
                None => entry.retry = None,
                // A better connection existed only briefly, for example a dial-back.
                Some(method) if method.is_forwarded() => {
                    entry.retry.get_or_insert((now, 0));
                }
                Some(_) => {}
            }
        }

        // Peers close dial-backs and surplus connections at once. Otherwise that may mean that they have
        // received nothing, behind a filter that drops only this node's packets.
        let has_failed = match cause {
            CloseCause::Local => false,
            CloseCause::Remote => !closed.origin.inbound && best.is_none(),
            CloseCause::Timeout => true,
        };
        let is_silent_quic = closed.is_plain_quic()
            && !closed.has_carried_data
            && !self.connections_to(&closed.peer).any(Connection::is_working_quic);
        if has_failed && is_silent_quic { self.on_quic_failed(closed, now) } else { None }
    }

    fn connections_to<'a>(&'a self, peer: &'a PeerId) -> impl Iterator<Item = &'a Connection> {
        self.connections.values().filter(move |connection| connection.peer == *peer)
    }

    /// Returns the method of the best connection to a peer.
    pub(super) fn best(&self, peer: &PeerId) -> Option<Method> {
        self.connections_to(peer)
            .map(|connection| connection.method)
            .min_by_key(|method| self.sort_key(*method))
    }

    /// Sort key; lower is better.
    fn sort_key(&self, method: Method) -> (usize, Method) {
        (self.config.rank(method.strategy()).unwrap_or(usize::MAX), method)
    }

    /// Returns the actions that are due. Call about once per second.
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<Action> {
        let mut actions = Vec::from_iter(self.poll_quic(now));
        let is_stable = |c: &Connection| {
            let age = now.saturating_duration_since(c.since);
            c.has_carried_data && age >= self.config.upgrade_after && !c.closing
        };
        // Direct and punched connections are equivalent.
        let is_better =
            |other: &Connection, connection: &Connection| match connection.method.is_forwarded() {
                true => self.sort_key(other.method) < self.sort_key(connection.method),
                false => other.is_plain_quic() && !other.origin.inbound,
            };
        let replaced = self.connections.iter().filter(|(_, connection)| {
            (connection.method.is_forwarded() || connection.fallback_tried.is_some())
                && !connection.closing
                && self
                    .connections_to(&connection.peer)
                    .any(|other| is_stable(other) && is_better(other, connection))
        });
        let replaced: Vec<ConnectionId> = replaced.map(|(id, _)| *id).collect();
        for id in replaced {
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.closing = true;
                actions.push(Action::Close(connection.peer, id));
            }
        }
        let config = &self.config;
        for (peer, entry) in &mut self.peers {
            let Some((at, times)) = entry.retry else { continue };
            if at > now || entry.direct.is_empty() {
                continue;
            }
            entry.retry = (times + 1 < config.retries)
                .then(|| (now + config.retry_after(times), times.saturating_add(1)));
            actions.push(Action::Dial(*peer, entry.direct.clone()));
        }
        actions
    }

    /// Returns the connected peers with the method of their best connection.
    pub(crate) fn methods(&self) -> BTreeMap<PeerId, Method> {
        let mut methods = BTreeMap::new();
        for Connection { peer, method, .. } in self.connections.values() {
            let best = methods.entry(*peer).or_insert(*method);
            if self.sort_key(*method) < self.sort_key(*best) {
                *best = *method;
            }
        }
        methods
    }

    /// Number of connections established by a method.
    pub(crate) fn count(&self, method: Method) -> usize {
        self.connections.values().filter(|connection| connection.method == method).count()
    }
}
