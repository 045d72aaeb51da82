//! The driver's part of the routing table's maintenance.

use super::{
    Check, CheckReason, DialOutcome,
    maintenance::CheckResult,
    refresh::{RefreshStatus, Target},
};
use crate::{
    Dht, PeerId,
    dial_error::classify_dial_error,
    disk::PersistedContact,
    identity::peer_id_of,
    rpc::{Contact, RequestFailure},
    task::Behaviour,
};
use libp2p::swarm::{
    ConnectionId, DialError,
    dial_opts::{DialOpts, PeerCondition},
};
use std::time::Instant;

/// Metric labels of refresh results, so that dashboards show them from the start.
pub(crate) const REFRESHES: [&str; 2] = ["succeeded", "failed"];

impl Check {
    /// The dial for this check. A new peer is connected already, possibly from a port that others
    /// cannot reach. So it is dialled again, and from a new local port: its router lets packets
    /// from the port in use pass.
    pub fn dial(&self) -> DialOpts {
        let newcomer = self.reason == CheckReason::Newcomer;
        let condition = match newcomer {
            true => PeerCondition::Always,
            false => PeerCondition::DisconnectedAndNotDialing,
        };
        let opts = DialOpts::peer_id(self.peer).condition(condition);
        let opts = opts.addresses(self.addresses.clone());
        if newcomer { opts.allocate_new_port().build() } else { opts.build() }
    }
}

impl Dht {
    /// The next reachability check to start.
    pub fn next_check(&mut self, now: Instant) -> Option<Check> {
        self.routing.maintenance.checks.next(now)
    }

    /// Records the dial of a check, before it starts.
    pub fn check_begun(&mut self, id: ConnectionId, check: Check) {
        self.routing.maintenance.checks.begun(id, check);
    }

    /// Handles a successful dial. If it was a reachability check, returns its reason: the
    /// connection is no longer needed.
    pub fn on_reached(
        &mut self,
        peer: &PeerId,
        id: ConnectionId,
        kad: &mut Behaviour,
        now: Instant,
    ) -> Option<CheckReason> {
        let outcome = DialOutcome::Reached;
        let checked = self.routing.on_dial_ended(kad, id, peer, outcome, &*self.reputation, now)?;
        self.count_check(&checked);
        self.count_routing_table(kad, now);
        Some(checked.reason)
    }

    /// Handles a failed dial.
    pub fn on_dial_failed(
        &mut self,
        peer: &PeerId,
        id: ConnectionId,
        error: &DialError,
        kad: &mut Behaviour,
        now: Instant,
    ) {
        let outcome =
            classify_dial_error(error).map_or(DialOutcome::NotMade, |_| DialOutcome::Failed);
        let checked = self.routing.on_dial_ended(kad, id, peer, outcome, &*self.reputation, now);
        if let Some(checked) = checked {
            self.count_check(&checked);
        }
        self.count_routing_table(kad, now);
    }

    /// Handles a response of a peer, or its absence.
    pub(crate) fn on_answered(
        &mut self,
        peer: &PeerId,
        failure: Option<RequestFailure>,
        kad: &mut Behaviour,
        now: Instant,
    ) {
        match failure {
            None => self.routing.maintenance.health.on_contact(peer, now),
            Some(
                RequestFailure::Timeout
                | RequestFailure::Unsupported
                | RequestFailure::Broken
                | RequestFailure::Malformed,
            ) => {
                self.routing.failed(kad, peer, now);
                self.count_routing_table(kad, now);
            }
            // The swarm reports failed dials separately, and a dial that was not made proves
            // nothing.
            Some(RequestFailure::Unreachable | RequestFailure::Busy) => {}
        }
    }

    /// Refreshes the table at once, near this node and in each bucket, since there are few peers.
    /// This connects to the peers found.
    pub fn refresh_table_now(&mut self, now: Instant) {
        self.routing.maintenance.refresh.schedule_by(now);
    }

    /// Refreshes the table in a moment, or after the refresh that is in progress.
    pub fn refresh_table_soon(&mut self, now: Instant) {
        self.routing.maintenance.refresh.on_growth(now);
    }

    fn count_check(&self, checked: &CheckResult) {
        let labels = [checked.reason.label(), checked.outcome.label()];
        self.metrics.kad_routing_checks.with_label_values(&labels).inc();
        if let Err(reason) = checked.admitted {
            self.metrics.kad_routing_refused.with_label_values(&[reason.label()]).inc();
        }
    }

    /// Schedules checks of the peers that were in the table before the restart.
    pub(crate) fn restore_contacts(&mut self, saved: Vec<PersistedContact>) {
        let (local, policy) = (self.local, self.policy);
        self.routing.maintenance.restore(saved, |saved| {
            let peer = peer_id_of(&saved.peer).filter(|peer| *peer != local)?;
            let addresses = super::allowed_addresses(&peer, &saved.addresses, policy);
            (!addresses.is_empty()).then_some(Contact { peer, addresses })
        });
    }

    /// Maintains the table once per tick.
    pub(crate) fn maintain_table(&mut self, kad: &mut Behaviour, now: Instant) {
        self.routing.on_tick(kad, now);
        let dead = std::mem::take(&mut self.routing.maintenance.dead);
        self.metrics.kad_routing_dead.inc_by(dead);
    }

    /// The bytes to look up, if a lookup of a refresh is due.
    pub(crate) fn next_refresh(&mut self, kad: &mut Behaviour, now: Instant) -> Option<Vec<u8>> {
        // Without any peer there is none to query.
        if self.routing_table() == 0 {
            return None;
        }
        let target = self.routing.next_refresh(kad, now)?;
        let bytes = self.routing.maintenance.bytes_of(target, &self.local, rand::random());
        if bytes.is_none() {
            self.refreshed(false, now);
        }
        bytes
    }

    /// Whether the refresh's lookup in flight is that of this node's own key.
    pub(crate) fn is_refreshing_neighbours(&self) -> bool {
        self.routing.maintenance.refresh.current == Some(Target::Own)
    }

    /// Handles the end of a refresh lookup; `found` says whether any peer responded.
    pub(crate) fn refreshed(&mut self, found: bool, now: Instant) {
        let [succeeded, failed] = REFRESHES;
        let label = match self.routing.maintenance.refresh.ended(found, now) {
            RefreshStatus::Open => return,
            RefreshStatus::Succeeded => {
                self.metrics.kad_bootstraps.inc();
                succeeded
            }
            RefreshStatus::Failed => failed,
        };
        self.metrics.kad_refreshes.with_label_values(&[label]).inc();
    }
}
