//! Admission control shared between tasks, with clock and metrics.

use super::{
    Admission, Ban, BanError, BanTarget, ConnectionRefusal, EstablishedConnection, GateMetrics,
    InboundDecision, OTHER_CHAIN, Settings, Status, admission::Timestamp,
};
use crate::{PeerId, Standing, clock::unix_ms, metrics_builder::gauge};
use libp2p::swarm::ConnectionId;
use nsn_base::sync::lock;
use std::{
    collections::{BTreeMap, HashSet},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Shared admission control. Cheap to clone. The lock is held only briefly and never across an
/// await.
#[derive(Clone)]
pub struct ConnectionGate {
    admission: Arc<Mutex<Admission>>,
    /// Channel to the task that saves the bans. The task ends when the last sender is dropped.
    ban_sender: watch::Sender<Vec<Ban>>,
    pub(super) metrics: GateMetrics,
}

/// Tells whether a peer is banned. Cheap to clone. Unlike the gate, it does not keep the task alive
/// that saves the bans.
#[derive(Clone)]
pub struct BannedPeers(Arc<Mutex<Admission>>);

impl BannedPeers {
    /// Whether a ban of this peer is in force. Bans of IP addresses do not count.
    pub fn contains(&self, peer: &PeerId) -> bool {
        lock(&self.0).bans.is_banned(BanTarget::Peer(*peer), unix_ms())
    }
}

pub(super) fn now() -> Timestamp {
    Timestamp { instant: Instant::now(), unix_ms: unix_ms() }
}

impl ConnectionGate {
    /// `saved_bans` are those from disk; `ban_sender` receives each later list of bans.
    pub fn new(
        settings: Settings<'_>,
        local: PeerId,
        saved_bans: Vec<Ban>,
        ban_sender: watch::Sender<Vec<Ban>>,
        metrics: GateMetrics,
    ) -> Self {
        metrics.connection_limit.set(gauge(settings.max_connections));
        let admission = Admission::new(settings, local, saved_bans, now());
        let gate = Self { admission: Arc::new(Mutex::new(admission)), ban_sender, metrics };
        gate.update_ban_gauges(&gate.lock());
        gate
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Admission> {
        lock(&self.admission)
    }

    pub(super) fn count_refusal(&self, reason: ConnectionRefusal) {
        self.metrics.connections_refused.with_label_values(&[reason.label()]).inc();
    }

    /// Decides on an inbound connection; `None` if it is refused. `is_validated` states whether its
    /// address is validated.
    pub fn check_inbound(
        &self,
        from: Option<IpAddr>,
        is_validated: bool,
    ) -> Option<InboundDecision> {
        let decision = self.lock().check_inbound(from, is_validated, now());
        self.record_decision(decision)
    }

    /// Whether an inbound connection through a relay may start its handshake.
    pub fn check_inbound_circuit(&self) -> bool {
        let decision = self.lock().check_inbound_circuit(now());
        self.record_decision(decision).is_some()
    }

    fn record_decision(
        &self,
        decision: Result<InboundDecision, ConnectionRefusal>,
    ) -> Option<InboundDecision> {
        match decision {
            Ok(InboundDecision::Accept) => {}
            Ok(InboundDecision::ValidateAddress) => self.metrics.connections_proofs_asked.inc(),
            Err(reason) => self.count_refusal(reason),
        }
        decision.ok()
    }

    /// Allows a peer extra connections for a short time, for a dial-back or a hole punch.
    pub fn allow_extra_connection(&self, peer: &PeerId) {
        self.lock().allow_extra_connection(peer, now().instant);
    }

    /// Marks a dial as an address probe: a dial-back for another peer, a second connection to a
    /// peer that is connected already, a guessed circuit, or the probe of a missing peer.
    pub fn register_address_probe(&self, id: ConnectionId) {
        self.lock().register_address_probe(id);
    }

    /// Whether a dial is an address probe, so that its failure says nothing about the peer.
    pub fn is_address_probe(&self, id: ConnectionId) -> bool {
        self.lock().is_address_probe(id)
    }

    /// The oldest connection to a peer; `None` if it is not connected.
    pub fn oldest_connection(&self, peer: &PeerId) -> Option<EstablishedConnection> {
        self.lock().counts.oldest(peer)
    }

    /// The connection on which to open streams to a peer: the oldest direct one, or else the
    /// oldest.
    pub fn best_connection(&self, peer: &PeerId) -> Option<ConnectionId> {
        self.lock().counts.best(peer)
    }

    /// Number of dials that are possible now, and after the evicted connections have closed.
    pub fn free(&self) -> (usize, usize) {
        self.lock().free()
    }

    /// Number of further connections that may be evicted now.
    pub fn eviction_capacity(&self) -> usize {
        self.lock().eviction_capacity()
    }

    /// Marks a connection as evicted. Returns `false` if too many are closing already.
    pub fn mark_evicted(&self, id: ConnectionId) -> bool {
        let is_evicted = self.lock().mark_evicted(id);
        if is_evicted {
            self.metrics.connections_displaced.inc();
        }
        is_evicted
    }

    /// Whether no ban forbids dialling this IP address.
    pub fn may_dial_ip(&self, ip: IpAddr) -> bool {
        let is_allowed = self.lock().check_address(Some(ip), now()).is_ok();
        if !is_allowed {
            self.count_refusal(ConnectionRefusal::Banned);
        }
        is_allowed
    }

    /// The banned peers, now and later.
    pub fn banned_peers(&self) -> BannedPeers {
        BannedPeers(self.admission.clone())
    }

    /// Adds a ban. Returns it with the connected peers to disconnect.
    pub fn ban(
        &self,
        target: BanTarget,
        duration: Option<Duration>,
        reason: String,
    ) -> Result<(Ban, HashSet<PeerId>), BanError> {
        let mut admission = self.lock();
        let result = admission.ban(target, duration, reason, now())?;
        self.bans_changed(&admission);
        Ok(result)
    }

    /// Removes a ban. Returns `None` if there was none.
    pub fn unban(&self, target: &BanTarget) -> Option<Ban> {
        let mut admission = self.lock();
        let ban = admission.bans.lift(target, unix_ms())?;
        self.bans_changed(&admission);
        Some(ban)
    }

    /// Returns the active bans, the oldest first.
    pub fn bans(&self) -> Vec<Ban> {
        self.lock().bans.list(unix_ms())
    }

    /// Runs the periodic updates.
    pub fn on_tick(&self, standing: impl Fn(&PeerId) -> Option<Standing>) {
        let mut admission = self.lock();
        if admission.tick(standing, now()) {
            self.bans_changed(&admission);
        }
        self.update_gauges(&admission);
    }

    fn bans_changed(&self, admission: &Admission) {
        self.ban_sender.send_replace(admission.bans.list(unix_ms()));
        self.update_ban_gauges(admission);
    }

    fn update_ban_gauges(&self, admission: &Admission) {
        let (peers, sources) = admission.bans.counts();
        self.metrics.bans.with_label_values(&["peer"]).set(gauge(peers));
        self.metrics.bans.with_label_values(&["ip"]).set(gauge(sources));
        self.update_gauges(admission);
    }

    /// Connection statistics.
    pub fn status(&self) -> Status {
        self.lock().status(now())
    }

    /// Number of refused connections since the start, by reason. Reasons that have not occurred are
    /// omitted.
    pub fn refusals(&self) -> BTreeMap<&'static str, u64> {
        let labels =
            ConnectionRefusal::ALL.map(ConnectionRefusal::label).into_iter().chain([OTHER_CHAIN]);
        let counted = labels.map(|label| {
            (label, self.metrics.connections_refused.with_label_values(&[label]).get())
        });
        counted.filter(|(_, times)| *times > 0).collect()
    }

    /// Updates all gauges but those of bans, which take longer to count.
    pub(super) fn update_gauges(&self, admission: &Admission) {
        let (counts, metrics) = (&admission.counts, &self.metrics);
        metrics.active_connections.set(gauge(counts.open()));
        metrics.connected_peers.set(gauge(counts.peers()));
        for (label, open, pending) in [
            ("inbound", counts.inbound(), counts.pending_inbound()),
            ("outbound", counts.open().saturating_sub(counts.inbound()), counts.pending_outbound()),
        ] {
            metrics.connections_open.with_label_values(&[label]).set(gauge(open));
            metrics.connections_pending.with_label_values(&[label]).set(gauge(pending));
        }
        metrics.admission_recent_sources.set(gauge(admission.rate_limiter.sources()));
        metrics.admission_known_sources.set(gauge(admission.known_sources.len()));
    }
}
