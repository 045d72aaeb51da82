//! Handles the commands of the handles.

use super::{RunningOverlay, inputs::Input, listen_addrs};
use crate::{
    Multiaddr, PeerId,
    clock::unix_ms,
    connections::{Ban, BanError, BanTarget},
    identity::key_of,
    peers::{KnownPeer, LocalServices, Status},
    shards,
};
use std::time::{Duration, Instant};

impl RunningOverlay {
    pub(super) fn on_input(&mut self, input: Input) {
        let now = Instant::now();
        match input {
            Input::Gossip(commands) => {
                for command in commands {
                    self.gossip.on_command(command, self.swarm.behaviour_mut().gossip(), now);
                }
            }
            Input::Dht(command) => {
                self.dht.on_command(command, self.swarm.behaviour_mut().dht(), (now, unix_ms()));
            }
            Input::Peers(call) => call(self, now),
            Input::Nat(answer) => {
                let _ = answer.send(self.nat.status(&self.swarm.behaviour().nat, now));
            }
            Input::Shards(shards::Command { peer, answer }) => {
                self.swarm.behaviour_mut().shards.open(peer, answer, now);
            }
            Input::ReputationChanged => self.on_reputation(now),
        }
    }

    pub(super) fn set_services(&mut self, services: LocalServices, now: Instant) {
        let ports = crate::nat::ServicePorts {
            shards: services.shard_listen.first().copied(),
            https: services.https_listen,
            https_high_port: services.https_high_port,
            needs_443: services.needs_443,
            arrivals: services.arrivals.clone(),
        };
        self.nat.set_service_ports(ports, now);
        self.peers.own_record.set(services);
    }

    pub(super) fn status(&mut self) -> Status {
        let (peers, cx) = self.peers();
        let shard_addrs = peers.own_record(&cx).map(|(record, _)| record.shard_addrs);
        let dht = self.dht.status(&mut self.swarm.behaviour_mut().kad);
        let topics = self.gossip.status(self.swarm.behaviour_mut().gossip(), Instant::now());
        let admission = self.gate.status();
        Status {
            peer_id: self.peers.identity.peer_id().to_string(),
            key: hex::encode(self.peers.identity.key()),
            listen_addrs: listen_addrs(&self.swarm).map(Multiaddr::to_string).collect(),
            external_addrs: self.swarm.external_addresses().map(Multiaddr::to_string).collect(),
            shard_addrs: shard_addrs.iter().flatten().map(Multiaddr::to_string).collect(),
            connected_peers: self.peers.connected_count(),
            lost_peers: self.peers.book.count_lost(unix_ms()),
            connections: admission.inbound + admission.outbound,
            connection_limit: self.peers.config.max_connections,
            admission,
            refused: self.gate.refusals(),
            mode: dht.mode,
            routing_table: dht.routing_table,
            topics,
            clock_lead_secs: self.gossip.clock_lead_secs(Instant::now(), unix_ms()),
        }
    }

    pub(super) fn known_peer(&mut self, peer: &PeerId, now: Instant) -> KnownPeer {
        let addresses = self.dht.addresses_of(peer, &mut self.swarm.behaviour_mut().kad);
        let behaviour = self.swarm.behaviour();
        KnownPeer {
            peer_id: peer.to_string(),
            connected: self.peers.is_connected(peer),
            reputation: key_of(peer).and_then(|key| self.reputation.standing(&key)),
            book: self.peers.book.view(peer),
            directory: addresses.iter().map(Multiaddr::to_string).collect(),
            breaker: self.breakers().view(peer, now),
            attempts: behaviour.path_selection.history(peer, now),
        }
    }

    /// Bans a target and disconnects the affected peers.
    pub(super) fn ban(
        &mut self,
        target: BanTarget,
        duration: Option<Duration>,
        reason: String,
        now: Instant,
    ) -> Result<Ban, BanError> {
        let (ban, to_disconnect) = self.gate.ban(target, duration, reason)?;
        if let BanTarget::Peer(peer) = &ban.target {
            self.gossip.on_banned(peer);
            // A banned peer that is not connected must not be dialled or returned in directory
            // responses either.
            if !to_disconnect.contains(peer) {
                self.disconnect(peer, now);
            }
        }
        for peer in to_disconnect {
            tracing::info!(
                target: "nsn::overlay",
                %peer,
                banned = %ban.target,
                "disconnecting a banned peer",
            );
            self.disconnect(&peer, now);
        }
        Ok(ban)
    }
}
