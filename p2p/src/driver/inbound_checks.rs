//! Checks whether a connected peer also accepts connections, for the overview of the network.
//!
//! A server with closed ports answers over the connections that it has opened itself, and so looks sound.

use super::RunningOverlay;
use crate::{
    PeerId,
    address::{Direction, is_circuit},
    dial_error::classify_dial_error,
};
use libp2p::swarm::{
    ConnectionId, DialError,
    dial_opts::{DialOpts, PeerCondition},
};
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// Age up to which a connection that this node has dialled answers the question without another dial.
const RECENT: Duration = Duration::from_secs(5);

/// The callers that wait for a dial. Bounded by the limit of pending dials.
pub(super) type InboundChecks = HashMap<ConnectionId, oneshot::Sender<bool>>;

impl RunningOverlay {
    /// Starts a check. Drops `answer` if this node cannot tell.
    pub(super) fn check_inbound(
        &mut self,
        peer: PeerId,
        answer: oneshot::Sender<bool>,
        now: Instant,
    ) {
        if peer == *self.swarm.local_peer_id() {
            if let Some(accepts) = self.nat.accepts_inbound(&self.swarm.behaviour().nat) {
                let _ = answer.send(accepts);
            }
            return;
        }
        let Some(advertised) = self.peers.advertised_by(&peer) else { return };
        let direct: Vec<_> = advertised.iter().filter(|addr| !is_circuit(addr)).cloned().collect();
        // Many routers do not serve their public address from inside.
        if direct.iter().any(|addr| self.nat.is_at_own_nat(addr)) {
            return;
        }
        let is_just_dialled = self.gate.oldest_connection(&peer).is_some_and(|it| {
            it.direction == Direction::Outbound && !it.is_relayed && now < it.since + RECENT
        });
        if direct.is_empty() || is_just_dialled {
            let _ = answer.send(is_just_dialled);
            return;
        }

        // From the listen port, the dial would pass a firewall as part of the existing connection.
        let opts = DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(direct);
        let opts = opts.allocate_new_port().build();
        self.gate.register_address_probe(opts.connection_id());
        self.gate.allow_extra_connection(&peer);
        self.inbound_checks.insert(opts.connection_id(), answer);
        self.dial(opts);
    }

    /// Ends the check that has opened this connection, if any. It is closed before a message can be sent
    /// over it.
    pub(super) fn on_check_connected(&mut self, id: ConnectionId) {
        if let Some(answer) = self.inbound_checks.remove(&id) {
            let _ = answer.send(true);
            self.swarm.close_connection(id);
        }
    }

    /// Ends the check of this failed dial, if any.
    pub(super) fn on_check_failed(&mut self, id: ConnectionId, error: &DialError) {
        if let Some(answer) = self.inbound_checks.remove(&id)
            && classify_dial_error(error).is_some()
        {
            let _ = answer.send(false);
        }
    }
}
