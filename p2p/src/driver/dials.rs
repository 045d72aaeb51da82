//! Starts dials, and handles those that fail.

use super::RunningOverlay;
use crate::{
    Multiaddr, PeerId, behaviour::Behaviour, bootstrap, clock::unix_ms,
    dial_error::classify_dial_error, duplicate_key,
};
use libp2p::swarm::{
    ConnectionId, DialError,
    dial_opts::{DialOpts, PeerCondition},
};
use nsn_base::failed_dials::FailedDial;
use std::time::Instant;

/// A span that prefixes the log lines of one dial with its peer. It is named so because Substrate's
/// log format prints only spans with this name, and of these only the field `name`.
pub(super) fn dial_span(peer: Option<PeerId>) -> tracing::Span {
    peer.map_or_else(tracing::Span::none, |peer| {
        tracing::debug_span!(
            target: "nsn::overlay",
            "substrate-log-prefix",
            name = %format_args!("dial peer={peer}"),
        )
    })
}

impl RunningOverlay {
    /// Starts the due reachability checks of peers in the routing table.
    pub(super) fn check_peers(&mut self) {
        let now = Instant::now();
        while let Some(check) = self.dht.next_check(now) {
            let opts = check.dial();
            self.dht.check_begun(opts.connection_id(), check);
            self.dial(opts);
        }
    }

    pub(super) fn dial_from_book(&mut self) {
        let (wanted, retry) = self.bootstrap.book_dial_quota(self.peers.connected_count());
        if wanted == 0 {
            return;
        }
        let (peers, cx) = self.peers();
        for (peer, addrs) in peers.pick_from_book(wanted, retry, &cx) {
            let opts = self.bootstrap.start_book_dial(peer, addrs);
            self.dial(opts);
        }
    }

    /// Dials a missing peer, if a probe is due.
    pub(super) fn probe(&mut self, now: Instant) {
        let is_trusted = |peer: &PeerId| self.gossip.is_trusted(peer, now);
        let known = self.peers.book.probe_targets(self.gossip.span(), is_trusted, unix_ms());
        let bootnodes = self.bootstrap.probe_targets(self.peers.connected_count(), now);
        let targets = known.chain(bootnodes).filter(|target| {
            !self.peers.is_connected(&target.peer)
                && !self.swarm.behaviour().gate.backoff.is_dialling(&target.peer)
        });
        let Some(peer) = self.probes.choose(targets, now) else { return };

        let addrs = self.peers.book.addresses_of(&peer).chain(self.bootstrap.addresses_of(&peer));
        let opts = bootstrap::dial(peer, addrs.cloned().collect());
        // Neither the backoff nor the routing table counts the failure of an address probe.
        self.gate.register_address_probe(opts.connection_id());
        self.probes.dials.insert(opts.connection_id());
        self.dial(opts);
    }

    /// Dials peers whose addresses have changed, if requests wait for them.
    pub(super) fn dial_moved_peers(&mut self, now: Instant) {
        let Behaviour { kad_client: client, shards, gate, .. } = &**self.swarm.behaviour();
        let peers = &self.peers;
        let awaited = |peer: &PeerId| {
            let awaited =
                client.is_awaited(peer) || shards.is_awaited(peer) || peers.is_awaited(peer);
            awaited && !gate.backoff.is_refused(peer, now)
        };
        for (peer, addresses) in self.moved_peers.take_awaited(awaited, now) {
            tracing::debug!(target: "nsn::overlay", %peer, "dialling a peer at its new addresses");
            // The dials at its old addresses may still be in progress.
            let opts = DialOpts::peer_id(peer).condition(PeerCondition::Disconnected);
            self.dial(opts.addresses(addresses).build());
        }
    }

    /// Starts a dial. If it fails at once, the swarm returns the error and emits no event, so the
    /// error is handled here like one that arrives later.
    pub(super) fn dial(&mut self, opts: DialOpts) {
        let (peer, id) = (opts.get_peer_id(), opts.connection_id());
        let _span = dial_span(peer).entered();
        if let Err(error) = self.swarm.dial(opts) {
            self.on_dial_failed(peer, id, &error);
        }
    }

    /// Handles a failed dial.
    pub(super) fn on_dial_failed(
        &mut self,
        peer: Option<PeerId>,
        id: ConnectionId,
        error: &DialError,
    ) {
        let now = Instant::now();
        let shown = peer.map(tracing::field::display);
        tracing::debug!(target: "nsn::overlay", peer = shown, %error, "dialling failed");
        self.on_check_failed(id, error);
        if self.probes.dials.remove(&id)
            && let Some(peer) = peer.filter(|_| classify_dial_error(error).is_some())
        {
            self.on_peer_unreachable(&peer, now);
        }
        if self.nat.on_dial_failed(id, now) || self.gate.is_address_probe(id) {
            // The failure concerns one address, not the peer.
            return;
        }
        let is_unreachable = self.peers.on_dial_failed(peer, id, error);
        let Some(peer) = peer else { return };
        if !self.swarm.is_connected(&peer)
            && let Some(dial) = self.nat.dial_to_new_neighbour(peer, error)
        {
            self.dial(dial);
        }
        if is_unreachable {
            self.on_peer_unreachable(&peer, now);
        }
        self.bootstrap.on_failed(id);
        self.dht.on_dial_failed(&peer, id, error, &mut self.swarm.behaviour_mut().kad, now);
    }

    /// The failed addresses that concern the operator: those of this node's names and of bootnodes, and
    /// all of them while no peer is connected.
    pub(super) fn list_failed_dials(&self, now: Instant) -> Vec<FailedDial> {
        let is_wanted = |peer: &PeerId| {
            let is_bootnode = self.bootstrap.addresses_of(peer).next().is_some();
            peer == self.swarm.local_peer_id()
                || self.peers.connected_count() == 0
                || (is_bootnode && !self.peers.is_connected(peer))
        };
        self.failed_dials.list(is_wanted, now)
    }

    /// Adds circuit addresses of a peer. Its backoff is cut short, since earlier dials may have lacked them.
    pub(super) fn learn_circuits(&mut self, hint: nsn_base::address::CircuitHint) {
        let peer = hint.peer;
        if self.nat.learn(hint) {
            self.swarm.behaviour_mut().gate.backoff.breakers.on_address_changed(&peer);
        }
    }

    /// Searches from time to time for another node that uses this node's key.
    pub(super) fn search_duplicate_key(&mut self, now: Instant) {
        if let Some(address) = self.duplicate_key.poll_result() {
            // The other node sees a connection with its own key, and searches too.
            self.dial(DialOpts::unknown_peer_id().address(address).build());
        }
        if self.duplicate_key.is_due(now) {
            let mut servers = self.dht.neighbours(&mut self.swarm.behaviour_mut().kad);
            servers.truncate(duplicate_key::SERVERS);
            let own = self.swarm.external_addresses().chain(self.swarm.listeners());
            let own: Vec<Multiaddr> = own.cloned().collect();
            self.duplicate_key.start(servers, &own, now);
        }
    }
}
