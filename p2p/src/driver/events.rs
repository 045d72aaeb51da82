//! Distribution of network events to the domains.

use super::{RunningOverlay, dials::dial_span, listen_addrs};
use crate::{
    PeerId, RunError,
    address::ip_of,
    behaviour::BehaviourEvent,
    bootstrap,
    clock::unix_ms,
    dht,
    dial_error::is_timeout,
    gossip::{Channel, GossipEvent},
    shards,
};
use libp2p::{
    identify, mdns,
    swarm::{ConnectionId, ListenError, SwarmEvent},
};
use std::time::Instant;

impl RunningOverlay {
    pub(super) fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) -> Result<(), RunError> {
        let now = Instant::now();
        self.has_new_listeners |= matches!(
            event,
            SwarmEvent::NewListenAddr { .. }
                | SwarmEvent::ExpiredListenAddr { .. }
                | SwarmEvent::ListenerClosed { .. }
        );
        match event {
            SwarmEvent::Behaviour(event) => self.on_behaviour(event),
            SwarmEvent::ConnectionEstablished {
                peer_id,
                connection_id,
                endpoint,
                num_established,
                ..
            } => {
                let endpoint = self.swarm.behaviour().endpoint(connection_id, endpoint);
                self.on_check_connected(connection_id);
                if endpoint.is_listener() {
                    self.duplicate_key.on_inbound(&peer_id);
                }
                let over_turn = self.nat.on_established(peer_id, connection_id, &endpoint, now);
                self.peers.on_established(peer_id, connection_id, &endpoint, over_turn);
                self.probes.dials.remove(&connection_id);
                let was_unreachable = self.peers.book.set_unreachable(&peer_id, false);
                if was_unreachable || self.bootstrap.is_unreached(&peer_id) {
                    // It may be the first peer of a part of the network that was cut off.
                    self.dht.refresh_table_soon(now);
                }
                self.bootstrap.on_connected(&peer_id, now);
                // Over the TURN server of another node, the peer was not reached at its own
                // address.
                if endpoint.is_dialer() && !endpoint.is_relayed() && !over_turn {
                    self.on_peer_reached(&peer_id, connection_id, num_established.get() > 1);
                }
                let behaviours = self.swarm.behaviour_mut().gossip();
                let ip = ip_of(endpoint.get_remote_address());
                self.gossip.on_connected(peer_id, ip, endpoint.is_dialer(), behaviours, now);
            }
            SwarmEvent::ConnectionClosed {
                peer_id,
                connection_id,
                endpoint,
                num_established,
                cause,
            } => {
                self.nat.on_closed(&peer_id, connection_id, endpoint.is_relayed(), now);
                if cause.is_some_and(|cause| is_timeout(&cause)) {
                    self.on_peer_unreachable(&peer_id, now);
                }
                if num_established == 0 {
                    self.peers.on_disconnected(&peer_id, unix_ms());
                    self.nat.on_peer_disconnected(&peer_id, now);
                    self.gossip.on_disconnected(&peer_id);
                } else {
                    // A push uses any one connection and is not acknowledged, so the last one may
                    // have been lost with this connection.
                    self.swarm.behaviour_mut().push_identify(vec![peer_id]);
                }
            }
            SwarmEvent::Dialing { peer_id: Some(peer), .. } if !self.swarm.is_connected(&peer) => {
                if let Some(dial) = self.nat.dial_to_known_neighbour(peer) {
                    self.dial(dial);
                }
            }
            SwarmEvent::OutgoingConnectionError { peer_id, connection_id, error, .. } => {
                let _span = dial_span(peer_id).entered();
                self.on_dial_failed(peer_id, connection_id, &error);
            }
            SwarmEvent::IncomingConnectionError { error, peer_id, send_back_addr, .. } => {
                tracing::debug!(target: "nsn::overlay", %error, "incoming connection failed");
                if let Some(peer) = peer_id {
                    self.duplicate_key.on_inbound(&peer);
                }
                if matches!(error, ListenError::LocalPeerId { .. }) {
                    self.duplicate_key.on_own_key(&send_back_addr, now);
                }
                self.peers.on_incoming_failed(&error);
            }
            SwarmEvent::NewListenAddr { address, listener_id } => {
                tracing::debug!(target: "nsn::overlay", %address, "overlay listens on an address");
                self.nat.on_listening(listener_id, &address, now);
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                tracing::debug!(
                    target: "nsn::overlay",
                    %address,
                    "overlay no longer listens on an address",
                );
                self.nat.on_listen_addr_expired(&address, now);
            }
            SwarmEvent::ListenerClosed { listener_id, reason, addresses } => {
                if self.nat.on_listener_closed(listener_id, &reason, now) {
                    return Ok(());
                }
                // libp2p emits no `ExpiredListenAddr` for the addresses of a closed listener.
                for addr in &addresses {
                    self.nat.on_listen_addr_expired(addr, now);
                }
                let reason = reason.err().map_or_else(|| "closed".to_owned(), |e| e.to_string());
                tracing::warn!(
                    target: "nsn::overlay",
                    ?addresses,
                    reason,
                    "overlay listener closed",
                );
                if listen_addrs(&self.swarm).next().is_none() {
                    return Err(RunError::ListenersGone { reason });
                }
            }
            SwarmEvent::ListenerError { error, .. } => {
                tracing::warn!(
                    target: "nsn::overlay",
                    %error,
                    "overlay listener reported an error",
                );
            }
            // Progress events; the domains learn of these steps in other ways.
            _ => {}
        }
        Ok(())
    }

    /// Handles a successful dial. `already_connected` means that another connection to the peer
    /// exists.
    pub(super) fn on_peer_reached(
        &mut self,
        peer: &PeerId,
        id: ConnectionId,
        already_connected: bool,
    ) {
        let kad = &mut self.swarm.behaviour_mut().kad;
        match self.dht.on_reached(peer, id, kad, Instant::now()) {
            Some(dht::CheckReason::Newcomer) if already_connected => {
                self.swarm.close_connection(id);
            }
            Some(_) => self.swarm.behaviour_mut().kad_client.mark_evictable(*peer, id),
            None => {}
        }
    }

    pub(super) fn on_behaviour(&mut self, event: BehaviourEvent) {
        let now = Instant::now();
        match event {
            BehaviourEvent::GossipControl(event) => self.on_gossip(Channel::Control, event),
            BehaviourEvent::GossipBulk(event) => self.on_gossip(Channel::Bulk, event),
            BehaviourEvent::GossipPull(event) => {
                self.gossip.on_pull(event, self.swarm.behaviour_mut().gossip(), now, unix_ms());
            }
            BehaviourEvent::Kad(event) => {
                self.dht.on_event(event, &mut self.swarm.behaviour_mut().kad, now);
            }
            BehaviourEvent::KadClient(event) => {
                self.dht.on_client(event, &mut self.swarm.behaviour_mut().kad, now);
            }
            BehaviourEvent::Services(event) => {
                let (peers, mut cx) = self.peers();
                if let Some(peer) = peers.on_services(event, &mut cx) {
                    self.dht.locate(peer, self.swarm.behaviour_mut().dht(), now);
                }
            }
            BehaviourEvent::BlockAddrs(event) => {
                self.block_addrs.on_event(event, &mut self.swarm.behaviour_mut().block_addrs);
            }
            BehaviourEvent::Shards(shards::Event::Locate(peer)) => {
                self.dht.locate(peer, self.swarm.behaviour_mut().dht(), now);
            }
            BehaviourEvent::Identify(identify::Event::Received {
                peer_id,
                connection_id,
                info,
            }) => {
                self.nat.on_identified(peer_id, connection_id, &info, now);
                self.on_identified(&peer_id, &info, now);
            }
            BehaviourEvent::Identify(identify::Event::Error { peer_id: peer, error, .. }) => {
                // Such a peer is neither checked for its chain nor added to the routing table.
                tracing::debug!(target: "nsn::overlay", %peer, %error, "identify request failed");
            }
            BehaviourEvent::Identify(_) => {}
            BehaviourEvent::Ping(event) => {
                if let Ok(rtt) = event.result {
                    self.nat.on_ping(&event.peer, rtt);
                    self.peers.on_ping(&event.peer, rtt);
                    self.gossip.on_ping(&event.peer, rtt);
                }
            }
            BehaviourEvent::Mdns(mdns::Event::Discovered(found)) => {
                for (peer, addr) in found {
                    self.dial(bootstrap::dial(peer, vec![addr]));
                }
            }
            BehaviourEvent::Mdns(mdns::Event::Expired(_)) => {}
            BehaviourEvent::Nat(event) => self.nat.on_behaviour(event, now),
            BehaviourEvent::Gate(never) | BehaviourEvent::PathSelection(never) => match never {},
        }
    }

    /// Handles the identify information of a peer.
    fn on_identified(&mut self, peer: &PeerId, info: &identify::Info, now: Instant) {
        let Some(identified) = self.peers.on_identified(peer, info, now, unix_ms()) else {
            return self.disconnect(peer, now);
        };
        self.failed_dials.forget_peer(peer);
        self.gossip.on_identified(peer, identified.role);
        if identified.can_pull {
            self.gossip.on_can_pull(*peer, &mut self.swarm.behaviour_mut().gossip());
        }
        let kad = &mut self.swarm.behaviour_mut().kad;
        match identified.server {
            Some(server) => self.dht.on_identified(peer, server, kad, now),
            // The peer may have served the directory until its addresses became unreachable.
            None => self.dht.forget_peer(peer, kad, now),
        }
        if identified.has_moved || !info.listen_addrs.is_empty() {
            self.dht.on_advertised_addresses(peer, &info.listen_addrs, kad);
        }
    }

    /// Applies a change of reputation: updates scores, and removes graylisted peers, connected or
    /// not.
    pub(super) fn on_reputation(&mut self, now: Instant) {
        self.gossip.apply_scores(self.swarm.behaviour_mut().gossip(), now);
        self.dht.on_reputation(&mut self.swarm.behaviour_mut().kad, now);
        for peer in self.peers.on_reputation() {
            tracing::info!(target: "nsn::overlay", %peer, "disconnecting a graylisted peer");
            self.disconnect(&peer, now);
        }
    }

    /// The peer was unreachable, or its connection broke: what is known of its addresses may be
    /// outdated.
    pub(super) fn on_peer_unreachable(&mut self, peer: &PeerId, now: Instant) {
        self.peers.on_peer_unreachable(peer, now);
        self.dht.on_peer_unreachable(peer, now);
        self.peers.book.set_unreachable(peer, !self.swarm.is_connected(peer));
    }

    /// Closes all connections to a peer and removes it from the routing table and the peer book.
    pub(super) fn disconnect(&mut self, peer: &PeerId, now: Instant) {
        self.peers.book.forget(peer);
        self.dht.forget_peer(peer, &mut self.swarm.behaviour_mut().kad, now);
        // Fails only if the peer is not connected, which is the desired state.
        let _ = self.swarm.disconnect_peer_id(*peer);
    }

    pub(super) fn on_gossip(&mut self, channel: Channel, event: GossipEvent) {
        let behaviours = self.swarm.behaviour_mut().gossip();
        self.gossip.on_event(channel, event, behaviours, Instant::now());
    }
}
