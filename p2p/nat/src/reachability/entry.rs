//! State of one address: its sources and the results of dial-backs.

use crate::{Config, PeerId, address::IpGroup, backoff};
use schemars::JsonSchema;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Maximum number of observers and of successful servers stored per address.
const MAX_WITNESSES: usize = 8;

/// Maximum number of servers to avoid after a failed dial-back.
const MAX_AVOIDED: usize = 8;

/// Status of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AddressStatus {
    /// Advertised without a dial-back: configured by the operator, or a listen address that the
    /// address policy allows.
    Trusted,
    /// Not advertised: no dial-back has reached it yet.
    Candidate,
    /// Advertised: a dial-back has reached it.
    Confirmed,
    /// Still advertised, although the last dial-back failed.
    Failing,
    /// Not advertised: dial-backs have failed repeatedly, or the address has changed.
    Withdrawn,
}

impl AddressStatus {
    /// Whether the address is advertised to peers.
    pub(crate) fn is_advertised(self) -> bool {
        matches!(self, Self::Trusted | Self::Confirmed | Self::Failing)
    }
}

/// An address of this node. Takes about 600 bytes, including the address.
#[derive(Debug)]
pub(crate) struct AddressEntry {
    /// Whether the operator configured it.
    pub(crate) operator: bool,
    /// Whether a name that the operator configured leads to it. The name's records may be outdated, so
    /// the address is advertised only until dial-backs fail.
    pub(crate) named: bool,
    /// Whether it is a listen address.
    pub(crate) listened: bool,
    /// Whether the router reports a port mapping with this external address.
    pub(crate) mapped: bool,
    /// When it was last derived from an observed IP address and a listen port, which the operator may have
    /// forwarded.
    pub(crate) forwarded: Option<Instant>,
    /// Networks from which peers observe the address, with the last time.
    pub(crate) observers: Vec<(IpGroup, Instant)>,
    pub(crate) status: AddressStatus,
    /// Servers that reached the address, with the last time.
    pub(crate) reached_by: Vec<(PeerId, Instant)>,
    /// Time of the last successful dial-back by any server.
    last_reached: Option<Instant>,
    /// Consecutive failed dial-backs.
    pub(crate) failures: u32,
    /// Servers that failed to reach the address. The next request goes to another one.
    pub(super) avoid: Vec<PeerId>,
    /// Deadline of the current dial-back.
    pub(super) testing: Option<Instant>,
    pub(super) next_test: Instant,
    /// Deadline for the next successful dial-back, after which the address is withdrawn.
    pub(super) deadline: Option<Instant>,
    pub(crate) since: Instant,
}

impl AddressEntry {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            operator: false,
            named: false,
            listened: false,
            mapped: false,
            forwarded: None,
            observers: Vec::new(),
            status: AddressStatus::Candidate,
            reached_by: Vec::new(),
            last_reached: None,
            failures: 0,
            avoid: Vec::new(),
            testing: None,
            next_test: now,
            deadline: None,
            since: now,
        }
    }

    /// Whether there is any source for the address.
    pub(super) fn has_source(&self) -> bool {
        self.is_own() || self.mapped || self.forwarded.is_some() || !self.observers.is_empty()
    }

    /// Whether only a mapping or a forwarded port explains that it can be reached.
    pub(super) fn is_opened_by_router(&self) -> bool {
        self.mapped || (self.forwarded.is_some() && self.observers.is_empty())
    }

    /// Whether the address is exempt from the limit of candidates.
    pub(super) fn is_own(&self) -> bool {
        self.operator || self.named || self.listened
    }

    pub(super) fn set_status(&mut self, status: AddressStatus, now: Instant) {
        if self.status != status {
            self.status = status;
            self.since = now;
        }
    }

    pub(super) fn on_observed(&mut self, observer: IpGroup, now: Instant) {
        update_witness(&mut self.observers, observer, now);
    }

    pub(super) fn on_reached(&mut self, server: PeerId, config: &Config, now: Instant) {
        update_witness(&mut self.reached_by, server, now);
        self.last_reached = Some(now);
        self.testing = None;
        self.failures = 0;
        self.avoid.clear();
        self.deadline = None;
        self.next_test = now + config.retest;
        let status = if self.is_own() { AddressStatus::Trusted } else { AddressStatus::Confirmed };
        self.set_status(status, now);
    }

    pub(super) fn on_failed(&mut self, server: PeerId, config: &Config, now: Instant) {
        self.testing = None;
        self.failures = self.failures.saturating_add(1);
        if !self.avoid.contains(&server) {
            if self.avoid.len() >= MAX_AVOIDED {
                self.avoid.remove(0);
            }
            self.avoid.push(server);
        }
        self.reached_by.retain(|(known, _)| *known != server);
        self.next_test = now + backoff(config.retry, self.failures, config.retest);
        if self.operator {
            return;
        }
        if self.failures >= config.withdraw_after {
            self.withdraw(now);
        } else if self.status.is_advertised() {
            self.set_status(AddressStatus::Failing, now);
        }
    }

    /// Handles a dial-back without a result.
    pub(super) fn on_unanswered(&mut self, config: &Config, now: Instant) {
        self.testing = None;
        self.next_test = now + config.retry;
    }

    pub(super) fn withdraw(&mut self, now: Instant) {
        if self.operator {
            return;
        }
        self.deadline = None;
        self.reached_by.clear();
        self.last_reached = None;
        self.set_status(AddressStatus::Withdrawn, now);
    }

    /// Schedules a test at once, with a deadline if the address is advertised.
    pub(super) fn schedule_recheck(&mut self, config: &Config, now: Instant) {
        if self.operator || self.listened {
            return;
        }
        // Previous failures may belong to the previous network.
        self.failures = 0;
        self.avoid.clear();
        self.next_test = now;
        // A server whose last peer has left would have no way to prove its address again.
        if self.status.is_advertised() && !self.named {
            self.deadline.get_or_insert(now + config.prove_within);
        }
    }

    /// Forgets all that was learned through a previous uplink, and withdraws the address.
    pub(super) fn reset(&mut self, now: Instant) {
        let Self { operator, named, listened, .. } = *self;
        let status = if operator { AddressStatus::Trusted } else { AddressStatus::Withdrawn };
        *self = Self { operator, named, listened, status, ..Self::new(now) };
    }

    /// Applies expiry and deadlines.
    pub(super) fn expire(&mut self, config: &Config, now: Instant) {
        let is_within =
            |limit: Duration| move |at: Instant| now.saturating_duration_since(at) < limit;
        let (is_recent_observation, is_recent_dial_back) =
            (is_within(config.observed_lasts), is_within(config.proof_lasts));
        self.observers.retain(|(_, at)| is_recent_observation(*at));
        self.forwarded.take_if(|at| !is_recent_observation(*at));
        self.reached_by.retain(|(_, at)| is_recent_dial_back(*at));
        if self.testing.is_some_and(|until| until <= now) {
            self.on_unanswered(config, now);
        }
        let is_confirmed = self.is_own() || self.last_reached.is_some_and(is_recent_dial_back);
        if self.deadline.is_some_and(|deadline| deadline <= now)
            || (self.status.is_advertised() && !is_confirmed)
        {
            self.withdraw(now);
        }
    }
}

/// Updates the time of a witness; evicts the oldest one if the list is full.
fn update_witness<T: PartialEq>(witnesses: &mut Vec<(T, Instant)>, witness: T, now: Instant) {
    witnesses.retain(|(known, _)| *known != witness);
    if witnesses.len() >= MAX_WITNESSES {
        witnesses.remove(0);
    }
    witnesses.push((witness, now));
}
