//! State machine of a STUN round: binding requests to all servers, and the discovery of the NAT's
//! mapping behaviour. It has no clock or I/O.
//!
//! All servers are queried in parallel, with retransmissions. Two servers at different IP addresses
//! reveal the mapping behaviour. So does a single one with an alternate address, to which discovery
//! sends one more request (RFC 5780, section 4.3).

use super::message::{self, BindingResponse, StunTransactionId};
use crate::{
    AddressPolicy,
    nat_type::{MappingBehaviour, infer_mapping},
};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

/// Error code "Try Alternate". It is not followed: a server for binding requests should not send it
/// (RFC 8489, section 12).
const TRY_ALTERNATE: u16 = 300;

/// Outcome of a request, or error of a received datagram; also a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StunOutcome {
    /// The server responded.
    Answered,
    /// There was no response to any transmission.
    Timeout,
    /// The server responded with an error.
    Refused,
    /// The server redirects to another one, which is not followed.
    Redirect,
    /// The reported reflexive address is not allowed by the address policy.
    Impossible,
    /// A datagram was not a STUN message, truncated, or not a response.
    Malformed,
    /// A datagram was too long for a response.
    Oversized,
    /// A response came from an unexpected address.
    WrongAddress,
    /// A response did not match any pending request.
    WrongTransaction,
    /// The server's name could not be resolved.
    Unresolved,
    /// The request could not be sent.
    Unsent,
}

impl StunOutcome {
    pub(crate) const ALL: [Self; 11] = [
        Self::Answered,
        Self::Timeout,
        Self::Refused,
        Self::Redirect,
        Self::Impossible,
        Self::Malformed,
        Self::Oversized,
        Self::WrongAddress,
        Self::WrongTransaction,
        Self::Unresolved,
        Self::Unsent,
    ];

    /// The metric label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Timeout => "timeout",
            Self::Refused => "refused",
            Self::Redirect => "redirect",
            Self::Impossible => "impossible",
            Self::Malformed => "malformed",
            Self::Oversized => "oversized",
            Self::WrongAddress => "wrong_address",
            Self::WrongTransaction => "wrong_transaction",
            Self::Unresolved => "unresolved",
            Self::Unsent => "unsent",
        }
    }
}

/// Result of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StunServerResult {
    /// The server's address.
    pub server: SocketAddr,
    /// The reflexive address, or the reason of the failure.
    pub result: Result<SocketAddr, StunOutcome>,
    /// Time from the first transmission to the result.
    pub took: Duration,
}

/// Result of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StunReport {
    /// One entry per server.
    pub results: Vec<StunServerResult>,
    /// Whether any server has sent a datagram, even an error or an invalid one: UDP works.
    pub has_response: bool,
    /// Mapping behaviour, if detected.
    pub mapping: Option<MappingBehaviour>,
}

/// Parameters of a round.
#[derive(Clone, Debug)]
pub(super) struct StunRules {
    /// Timeout after each transmission. The request fails after the last one.
    pub(super) retransmit: Vec<Duration>,
    pub(super) policy: AddressPolicy,
}

/// A pending request. Takes 100 bytes; there are at most as many as servers.
#[derive(Debug)]
struct StunTransaction {
    /// Random, so that off-path attackers cannot guess it.
    id: StunTransactionId,
    to: SocketAddr,
    /// For the request to an alternate address, the reflexive address that its server has reported.
    compare_with: Option<SocketAddr>,
    sent: usize,
    next: Instant,
}

/// An outgoing datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transmit {
    pub(super) to: SocketAddr,
    pub(super) bytes: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct StunRound {
    rules: StunRules,
    began: Instant,
    pending: Vec<StunTransaction>,
    /// One entry per server; `None` until its request has ended.
    results: Vec<(SocketAddr, Option<StunServerResult>)>,
    /// Whether a request is still to be sent to an alternate address.
    discover: bool,
    mapping: Option<MappingBehaviour>,
    has_response: bool,
    /// Drained after each step.
    outcomes: Vec<StunOutcome>,
}

impl StunRound {
    /// Starts a round. `discover` enables the request to an alternate address.
    pub(super) fn new(
        rules: StunRules,
        servers: &[SocketAddr],
        discover: bool,
        now: Instant,
    ) -> Self {
        let mut round = Self {
            rules,
            began: now,
            pending: Vec::new(),
            results: servers.iter().map(|server| (*server, None)).collect(),
            discover,
            mapping: None,
            has_response: false,
            outcomes: Vec::new(),
        };
        for server in servers {
            round.send_request(*server, None, now);
        }
        round
    }

    fn send_request(&mut self, to: SocketAddr, compare_with: Option<SocketAddr>, now: Instant) {
        let id = rand::random();
        self.pending.push(StunTransaction { id, to, compare_with, sent: 0, next: now });
    }

    /// Returns the datagrams to send now, and ends requests that have timed out.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<Transmit> {
        let mut transmits = Vec::new();
        for mut request in std::mem::take(&mut self.pending) {
            if request.next <= now {
                let Some(wait) = self.rules.retransmit.get(request.sent) else {
                    self.end(&request, Err(StunOutcome::Timeout), now);
                    continue;
                };
                request.sent += 1;
                request.next = now + *wait;
                let bytes = message::encode_binding_request(request.id);
                transmits.push(Transmit { to: request.to, bytes });
            }
            self.pending.push(request);
        }
        transmits
    }

    /// Time of the next action of [`Self::poll`]; `None` when the round is complete.
    pub(super) fn wakes_at(&self) -> Option<Instant> {
        self.pending.iter().map(|request| request.next).min()
    }

    /// Ends the requests to an address that could not be sent to.
    pub(super) fn on_unsent(&mut self, to: SocketAddr, now: Instant) {
        while let Some(index) = self.pending.iter().position(|request| request.to == to) {
            let request = self.pending.swap_remove(index);
            self.end(&request, Err(StunOutcome::Unsent), now);
        }
    }

    /// Handles a received datagram.
    pub(super) fn on_datagram(&mut self, from: SocketAddr, bytes: &[u8], now: Instant) {
        self.has_response |= self.results.iter().any(|(server, _)| *server == from);
        let (id, response) = match message::decode_binding_response(bytes) {
            Ok(read) => read,
            // Any host can send to this socket, so an invalid datagram ends no request.
            Err(outcome) => return self.outcomes.push(outcome),
        };
        let Some(index) = self.pending.iter().position(|request| request.id == id) else {
            self.outcomes.push(StunOutcome::WrongTransaction);
            return;
        };
        if self.pending.get(index).is_none_or(|request| request.to != from) {
            self.outcomes.push(StunOutcome::WrongAddress);
            return;
        }
        let request = self.pending.swap_remove(index);
        let result = match response {
            BindingResponse::Mapped { mapped, .. } if !self.is_allowed(mapped) => {
                Err(StunOutcome::Impossible)
            }
            BindingResponse::Mapped { mapped, other } => {
                if let Some(other) = other {
                    self.start_discovery(request.to, other, mapped, now);
                }
                Ok(mapped)
            }
            BindingResponse::Refused(TRY_ALTERNATE) => Err(StunOutcome::Redirect),
            BindingResponse::Refused(_) => Err(StunOutcome::Refused),
        };
        self.end(&request, result, now);
    }

    fn is_allowed(&self, addr: SocketAddr) -> bool {
        addr.port() != 0 && self.rules.policy.allows_ip(addr.ip())
    }

    /// Sends a request to the alternate address of the first suitable server.
    fn start_discovery(
        &mut self,
        server: SocketAddr,
        other: SocketAddr,
        mapped: SocketAddr,
        now: Instant,
    ) {
        let is_suitable = other.is_ipv4() == server.is_ipv4()
            && other.port() != server.port()
            && self.is_allowed(other)
            // The address of a configured server is queried anyway.
            && !self.results.iter().any(|(known, _)| known.ip() == other.ip());
        if self.discover && is_suitable {
            self.discover = false;
            self.send_request(SocketAddr::new(other.ip(), server.port()), Some(mapped), now);
        }
    }

    fn end(
        &mut self,
        request: &StunTransaction,
        result: Result<SocketAddr, StunOutcome>,
        now: Instant,
    ) {
        if let Some(first) = request.compare_with {
            self.mapping = result.ok().map(|mapped| match mapped == first {
                true => MappingBehaviour::Independent,
                false => MappingBehaviour::Dependent,
            });
            return;
        }
        self.outcomes.push(result.err().unwrap_or(StunOutcome::Answered));
        if let Some((server, entry)) = self.results.iter_mut().find(|(to, _)| *to == request.to) {
            let took = now.saturating_duration_since(self.began);
            *entry = Some(StunServerResult { server: *server, result, took });
        }
    }

    /// Returns the outcomes and datagram errors since the last call.
    pub(super) fn outcomes(&mut self) -> Vec<StunOutcome> {
        std::mem::take(&mut self.outcomes)
    }

    /// Returns the results, which are complete when the round has ended.
    pub(super) fn report(&self) -> StunReport {
        let results: Vec<StunServerResult> =
            self.results.iter().filter_map(|(_, results)| *results).collect();
        let mapping = self.mapping.or_else(|| infer_from_results(&results));
        StunReport { results, has_response: self.has_response, mapping }
    }
}

/// Infers the mapping behaviour from servers with different addresses. `None` with a single server,
/// or if the reported IP addresses differ.
fn infer_from_results(results: &[StunServerResult]) -> Option<MappingBehaviour> {
    let mut seen = BTreeMap::<IpAddr, SocketAddr>::new();
    for StunServerResult { server, result, .. } in results {
        if let Ok(mapped) = result {
            seen.entry(server.ip()).or_insert(*mapped);
        }
    }
    infer_mapping(seen.into_values())
}
