//! Agreement of two peers on a relayed address, as a state machine without I/O or clock.
//!
//! A peer that is connected over circuits alone gets a request for its reflexive addresses over a
//! circuit; they are needed for the permission. One relayed address is enough for two peers:
//!
//! - If the peer that gets the request has one, it creates permissions for the requesting peer's
//!   addresses, responds, and is dialled at its relayed address.
//! - Otherwise the requesting peer has one. It creates permissions when it gets the response, and
//!   the other peer dials it. Its first packets may arrive before the permissions; they are
//!   retransmitted.
//!
//! The dialling peer uses its own port, through any NAT, since a permission covers all ports of an
//! IP address. Only if UDP is blocked does it dial from its own relayed address.

use super::{
    config::TurnUpgrade,
    metrics::RendezvousOutcome,
    wire::{PeerCandidates, RendezvousRefusal, Response},
};
use crate::{AddressPolicy, PeerId, RateLimiter, TokenRate};
use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

/// This node's candidates and NAT properties.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LocalCandidates {
    /// Its reflexive addresses.
    pub(super) reflexive: Vec<SocketAddr>,
    /// Its relayed address at a TURN server.
    pub(super) relayed: Option<SocketAddr>,
    /// Whether outbound UDP works.
    pub(super) udp: bool,
    /// Whether its NAT assigns another port for each destination.
    pub(super) symmetric: bool,
}

impl LocalCandidates {
    fn to_peer_candidates(&self) -> PeerCandidates {
        PeerCandidates::new(self.reflexive.iter().copied(), self.relayed)
    }
}

/// Actions that the caller must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a request to a peer.
    SendRequest(PeerId, PeerCandidates),
    /// Respond to a peer's request.
    Answer(PeerId, Response),
    /// Create permissions for these addresses; [`Rendezvous::on_permitted`] with this token takes
    /// the result.
    Permit(u64, Vec<IpAddr>),
    /// Dial a peer at its relayed address, from this node's own one if `from_relayed`.
    Dial { peer: PeerId, to: SocketAddr, from_relayed: bool },
    /// An attempt has ended, for the metrics. `by_peer` if the peer had sent the request.
    Ended { by_peer: bool, outcome: RendezvousOutcome },
}

/// A tracked peer, 200 bytes.
#[derive(Debug)]
struct Peer {
    circuits: usize,
    other_connections: usize,
    /// Earliest time of the next request.
    next_request: Instant,
    /// Pause after the next failure.
    retry_delay: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The request was sent.
    Requested,
    /// Permissions were requested; then the next step follows.
    Permitting(u64, NextStep),
    /// This node dials the peer.
    Dialling,
    /// The peer dials this node.
    AwaitingDial,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    Answer,
    Dial(SocketAddr),
    Wait,
}

#[derive(Debug)]
struct Attempt {
    by_peer: bool,
    step: Step,
    ends: Instant,
}

/// Tracks peers connected over circuits, and attempts in both directions. The configuration bounds
/// all tables.
#[derive(Debug)]
pub(super) struct Rendezvous {
    config: TurnUpgrade,
    local: PeerId,
    policy: AddressPolicy,
    local_candidates: LocalCandidates,
    peers: HashMap<PeerId, Peer>,
    attempts: BTreeMap<PeerId, Attempt>,
    rate_limiter: RateLimiter<PeerId>,
    tokens: u64,
    actions: VecDeque<Action>,
}

impl Rendezvous {
    pub(super) fn new(config: &TurnUpgrade, local: PeerId, policy: AddressPolicy) -> Self {
        Self {
            config: config.clone(),
            local,
            policy,
            local_candidates: LocalCandidates { udp: true, ..LocalCandidates::default() },
            peers: HashMap::new(),
            attempts: BTreeMap::new(),
            rate_limiter: RateLimiter::new(
                Some(TokenRate::per_minute(config.peer_per_minute)),
                Some(TokenRate::per_minute(config.per_minute)),
                config.max_peers,
            ),
            tokens: 0,
            actions: VecDeque::new(),
        }
    }

    /// How long hole punching has priority.
    fn after(&self) -> Duration {
        let TurnUpgrade { after, after_symmetric, .. } = self.config;
        if self.local_candidates.symmetric { after_symmetric.min(after) } else { after }
    }

    /// Updates this node's candidates.
    pub(super) fn set_local_candidates(&mut self, candidates: LocalCandidates) {
        let lost = self.local_candidates.relayed.is_some()
            && self.local_candidates.relayed != candidates.relayed;
        self.local_candidates = candidates;
        if lost {
            // Dials to the old relayed address fail.
            let is_waiting =
                |it: &Attempt| matches!(it.step, Step::AwaitingDial | Step::Permitting(..));
            self.end_all(is_waiting, RendezvousOutcome::Gone, None);
        }
    }

    /// Records a new connection, over a circuit or not.
    pub(super) fn on_connected(&mut self, peer: PeerId, circuit: bool, now: Instant) {
        if !circuit {
            self.end(&peer, RendezvousOutcome::Connected, None);
        }
        let has_capacity = self.peers.len() < self.config.max_peers;
        let (next_request, retry_delay) = (now + self.after(), self.config.retry);
        // Only peers with a circuit are tracked.
        let entry = match (circuit && has_capacity, self.peers.get_mut(&peer)) {
            (_, Some(entry)) => entry,
            (true, None) => {
                let new_peer =
                    Peer { circuits: 0, other_connections: 0, next_request, retry_delay };
                self.peers.entry(peer).or_insert(new_peer)
            }
            (false, None) => return,
        };
        if circuit {
            entry.circuits += 1;
        } else {
            entry.other_connections += 1;
            entry.retry_delay = self.config.retry;
        }
    }

    /// Records a closed connection.
    pub(super) fn on_closed(&mut self, peer: &PeerId, circuit: bool, now: Instant) {
        let after = self.after();
        let Some(entry) = self.peers.get_mut(peer) else { return };
        let count = if circuit { &mut entry.circuits } else { &mut entry.other_connections };
        *count = count.saturating_sub(1);
        if entry.circuits == 0 && entry.other_connections == 0 {
            self.peers.remove(peer);
            self.end(peer, RendezvousOutcome::Gone, None);
        } else if entry.other_connections == 0 && !circuit {
            entry.next_request = entry.next_request.max(now + after);
        }
    }

    /// Starts attempts that are due, and ends those that have timed out.
    pub(super) fn on_tick(&mut self, now: Instant) {
        self.end_all(|attempt| attempt.ends <= now, RendezvousOutcome::Timeout, Some(now));
        if self.local_candidates.relayed.is_none() {
            return;
        }
        let mut due: Vec<(Instant, PeerId)> = self
            .peers
            .iter()
            .filter(|(peer, entry)| {
                let only_circuits =
                    entry.circuits > 0 && entry.other_connections == 0 && entry.next_request <= now;
                only_circuits && !self.attempts.contains_key(*peer)
            })
            .map(|(peer, entry)| (entry.next_request, *peer))
            .collect();
        due.sort_unstable();
        for (_, peer) in due {
            if !self.start_attempt(peer, false, Step::Requested, now) {
                return;
            }
            self.actions
                .push_back(Action::SendRequest(peer, self.local_candidates.to_peer_candidates()));
        }
    }

    fn start_attempt(&mut self, peer: PeerId, by_peer: bool, step: Step, now: Instant) -> bool {
        let has_capacity = self.attempts.len() < self.config.max_attempts;
        if has_capacity {
            let ends = now + self.config.timeout;
            self.attempts.insert(peer, Attempt { by_peer, step, ends });
        }
        has_capacity
    }

    /// Handles a peer's request. The response follows as an action, at once or later.
    pub(super) fn on_request(&mut self, peer: PeerId, candidates: &PeerCandidates, now: Instant) {
        if let Some(refusal) = self.handle_request(peer, candidates, now).err() {
            self.refuse(peer, refusal);
        }
    }

    fn refuse(&mut self, peer: PeerId, refusal: RendezvousRefusal) {
        self.actions.push_back(Action::Answer(peer, Response::Refused(refusal)));
        self.actions
            .push_back(Action::Ended { by_peer: true, outcome: RendezvousOutcome::Refused });
    }

    fn handle_request(
        &mut self,
        peer: PeerId,
        candidates: &PeerCandidates,
        now: Instant,
    ) -> Result<(), RendezvousRefusal> {
        if !self.rate_limiter.take(peer, now) {
            return Err(RendezvousRefusal::Busy);
        }
        if self.peers.get(&peer).is_some_and(|entry| entry.other_connections > 0) {
            return Err(RendezvousRefusal::Underway);
        }
        if let Some(attempt) = self.attempts.get(&peer) {
            // Both peers have sent a request: that of the lower PeerId counts.
            if attempt.step != Step::Requested || self.local < peer {
                return Err(RendezvousRefusal::Underway);
            }
            self.attempts.remove(&peer);
        }
        if self.local_candidates.relayed.is_some() {
            let token = self.token();
            if !self.start_attempt(peer, true, Step::Permitting(token, NextStep::Answer), now) {
                return Err(RendezvousRefusal::Busy);
            }
            self.actions.push_back(Action::Permit(token, candidates.sender_ips(self.policy)));
            return Ok(());
        }
        let relayed = candidates.relayed(self.policy).filter(|_| self.local_candidates.udp);
        let to = relayed.ok_or(RendezvousRefusal::NoRelay)?;
        if !self.start_attempt(peer, true, Step::Dialling, now) {
            return Err(RendezvousRefusal::Busy);
        }
        self.actions.push_back(Action::Answer(
            peer,
            Response::Accepted(self.local_candidates.to_peer_candidates()),
        ));
        self.actions.push_back(Action::Dial { peer, to, from_relayed: false });
        Ok(())
    }

    fn token(&mut self) -> u64 {
        self.tokens += 1;
        self.tokens
    }

    /// Handles a peer's response.
    pub(super) fn on_response(&mut self, peer: &PeerId, response: &Response, now: Instant) {
        if self.attempts.get(peer).is_none_or(|attempt| attempt.step != Step::Requested) {
            return;
        }
        let candidates = match response {
            Response::Accepted(candidates) => candidates,
            Response::Refused(_) => {
                self.end(peer, RendezvousOutcome::Refused, Some(now));
                return;
            }
        };
        let (step, action) = match (candidates.relayed(self.policy), self.local_candidates.udp) {
            (Some(to), true) => {
                (Step::Dialling, Action::Dial { peer: *peer, to, from_relayed: false })
            }
            (Some(to), false) => {
                let token = self.token();
                (Step::Permitting(token, NextStep::Dial(to)), Action::Permit(token, vec![to.ip()]))
            }
            (None, _) => {
                let token = self.token();
                let permit = Action::Permit(token, candidates.sender_ips(self.policy));
                (Step::Permitting(token, NextStep::Wait), permit)
            }
        };
        self.step(peer, step);
        self.actions.push_back(action);
    }

    fn step(&mut self, peer: &PeerId, step: Step) {
        if let Some(attempt) = self.attempts.get_mut(peer) {
            attempt.step = step;
        }
    }

    /// Handles a request that failed or timed out.
    pub(super) fn on_no_response(
        &mut self,
        peer: &PeerId,
        outcome: RendezvousOutcome,
        now: Instant,
    ) {
        if self.attempts.get(peer).is_some_and(|attempt| attempt.step == Step::Requested) {
            self.end(peer, outcome, Some(now));
        }
    }

    /// Handles the server's result for requested permissions.
    pub(super) fn on_permitted(&mut self, token: u64, any: bool, now: Instant) {
        let matching_step = |attempt: &Attempt| match attempt.step {
            Step::Permitting(pending, next_step) if pending == token => Some(next_step),
            _ => None,
        };
        let found =
            self.attempts.iter().find_map(|(peer, entry)| Some((*peer, matching_step(entry)?)));
        let Some((peer, next_step)) = found else { return };
        if !any {
            self.end(&peer, RendezvousOutcome::NotPermitted, Some(now));
            return;
        }
        let step = match next_step {
            NextStep::Answer => {
                let response = Response::Accepted(self.local_candidates.to_peer_candidates());
                self.actions.push_back(Action::Answer(peer, response));
                Step::AwaitingDial
            }
            NextStep::Dial(to) => {
                self.actions.push_back(Action::Dial { peer, to, from_relayed: true });
                Step::Dialling
            }
            NextStep::Wait => Step::AwaitingDial,
        };
        self.step(&peer, step);
    }

    /// Handles a failed dial to a relayed address.
    pub(super) fn on_dial_failed(&mut self, peer: &PeerId, now: Instant) {
        if self.attempts.get(peer).is_some_and(|attempt| attempt.step == Step::Dialling) {
            self.end(peer, RendezvousOutcome::DialFailed, Some(now));
        }
    }

    /// Ends an attempt. If it failed, at `failed_at`, the next one with this peer follows after a
    /// pause.
    fn end(&mut self, peer: &PeerId, outcome: RendezvousOutcome, failed_at: Option<Instant>) {
        let Some(Attempt { by_peer, step, .. }) = self.attempts.remove(peer) else { return };
        if matches!(step, Step::Permitting(_, NextStep::Answer)) {
            let refusal = match outcome {
                RendezvousOutcome::Connected => RendezvousRefusal::Underway,
                RendezvousOutcome::NotPermitted => RendezvousRefusal::NotPermitted,
                _ => RendezvousRefusal::Busy,
            };
            self.actions.push_back(Action::Answer(*peer, Response::Refused(refusal)));
        }
        self.actions.push_back(Action::Ended { by_peer, outcome });
        if let (Some(now), Some(entry)) = (failed_at, self.peers.get_mut(peer)) {
            entry.next_request = now + entry.retry_delay;
            entry.retry_delay = entry.retry_delay.saturating_mul(2).min(self.config.retry_max);
        }
    }

    /// Ends the selected attempts, like [`Self::end`].
    fn end_all(
        &mut self,
        is_selected: impl Fn(&Attempt) -> bool,
        outcome: RendezvousOutcome,
        failed_at: Option<Instant>,
    ) {
        let selected = self.attempts.iter().filter(|(_, attempt)| is_selected(attempt));
        for peer in selected.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            self.end(&peer, outcome, failed_at);
        }
    }

    /// Actions since the last call.
    pub(super) fn actions(&mut self) -> VecDeque<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Number of current attempts.
    pub(super) fn active_attempts(&self) -> usize {
        self.attempts.len()
    }
}
