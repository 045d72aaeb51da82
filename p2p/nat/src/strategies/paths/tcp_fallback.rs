//! The change to TCP where QUIC's handshake succeeds, but no data follows.
//!
//! Some firewalls pass only the handshake. QUIC then wins each dial, and each connection dies. So a QUIC
//! connection counts as working only once the peer has identified itself on it. After one has ended
//! without that, TCP gets the head start for that peer, and after two peers in a row for all. From time to
//! time, QUIC is tried again at one peer that is connected over TCP instead.

use super::{Action, Connection, Method, Paths};
use crate::{PeerId, address::is_udp};
use std::time::{Duration, Instant};

/// Head start of TCP where QUIC is avoided. It covers the three round trips of TCP's handshakes, and a
/// lost first packet.
pub(super) const TCP_HEAD_START: Duration = Duration::from_secs(2);

/// What the QUIC connections to all peers have shown since one has last carried data.
#[derive(Debug, Default)]
pub(super) struct QuicFailures {
    /// The peer of the last one that has ended without data.
    last_peer: Option<PeerId>,
    /// Time of the last such end, once there were two peers.
    filtered_at: Option<Instant>,
    /// Number of trials, and time of the last one.
    trials: u32,
    tried_at: Option<Instant>,
}

impl Paths {
    /// Whether QUIC has carried no data to any peer lately, which points to a filter on this node's side.
    pub(crate) fn is_quic_filtered(&self) -> bool {
        self.quic.filtered_at.is_some()
    }

    /// Whether TCP is preferred for a peer, and holes are not punched with QUIC.
    pub(crate) fn avoids_quic(&self, peer: &PeerId) -> bool {
        self.is_quic_filtered() || self.peers.peek(peer).is_some_and(|it| it.quic_failed.is_some())
    }

    /// Forgets the failures of QUIC, since they belong to another uplink.
    pub(crate) fn forget_quic_failures(&mut self) {
        self.quic = QuicFailures::default();
        self.peers.iter_mut().for_each(|(_, entry)| entry.quic_failed = None);
    }

    /// Handles a QUIC connection that has carried data.
    pub(super) fn on_quic_works(&mut self, peer: PeerId) {
        self.quic = QuicFailures::default();
        self.peer(peer).quic_failed = None;
    }

    /// Handles a QUIC connection that has ended without data. Returns the dial that replaces it.
    pub(super) fn on_quic_failed(&mut self, closed: Connection, now: Instant) -> Option<Action> {
        let peer = closed.peer;
        let is_second_peer = self.quic.last_peer.replace(peer).is_some_and(|last| last != peer);
        let works_elsewhere = self.connections.values().any(Connection::is_working_quic);
        if (is_second_peer || self.is_quic_filtered()) && !works_elsewhere {
            self.quic.filtered_at = Some(now);
        }

        let is_connected = self.best(&peer).is_some();
        let entry = self.peer(peer);
        entry.quic_failed = Some(now);
        // The addresses stay while the peer has another connection, which may end in the same way.
        let needs_dial = !closed.origin.inbound && !is_connected && !entry.dialled_tcp.is_empty();
        needs_dial.then(|| Action::Dial(peer, std::mem::take(&mut entry.dialled_tcp)))
    }

    /// Expires old failures, and returns the trial of QUIC if one is due.
    pub(super) fn poll_quic(&mut self, now: Instant) -> Option<Action> {
        let lasts = self.config.forget_failure;
        let is_old = |at: &mut Instant| now >= *at + lasts;
        for (_, entry) in &mut self.peers {
            entry.quic_failed.take_if(is_old);
        }
        // While there are such connections, trials find out whether the filter is gone.
        if !self.connections.values().any(|it| it.fallback_tried.is_some()) {
            self.quic.filtered_at.take_if(is_old);
        }

        // One trial at a time, since each can delay requests to its peer until it has failed.
        let pause = self.config.retry_after(self.quic.trials);
        if self.quic.tried_at.is_some_and(|at| now < at + pause) {
            return None;
        }
        let quic_addrs = |peer: &PeerId| -> Vec<_> {
            let direct = self.peers.peek(peer).into_iter().flat_map(|entry| &entry.direct);
            direct.filter(|addr| is_udp(addr)).cloned().collect()
        };
        let is_due = |it: &Connection| {
            let has_waited =
                it.fallback_tried.is_some_and(|at| now >= at + it.trial_pause(&self.config));
            has_waited && !it.closing && !quic_addrs(&it.peer).is_empty()
        };
        let due = self.connections.iter().filter(|(_, it)| is_due(it));
        let (&id, &Connection { peer, .. }) =
            due.min_by_key(|(id, it)| (it.fallback_tried, **id))?;
        let addresses = quic_addrs(&peer);

        let connection = self.connections.get_mut(&id)?;
        connection.fallback_tried = Some(now);
        connection.trials = connection.trials.saturating_add(1);
        self.quic.tried_at = Some(now);
        self.quic.trials = self.quic.trials.saturating_add(1);
        Some(Action::Dial(peer, addresses))
    }
}

impl Connection {
    /// Whether it uses QUIC between the two nodes' own ports.
    pub(super) fn is_plain_quic(&self) -> bool {
        self.origin.is_udp && matches!(self.method, Method::Direct | Method::Punched)
    }

    pub(super) fn is_working_quic(&self) -> bool {
        self.is_plain_quic() && self.has_carried_data
    }

    fn trial_pause(&self, config: &super::Config) -> Duration {
        config.retry_after(self.trials)
    }
}
