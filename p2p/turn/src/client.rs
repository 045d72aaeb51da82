//! State machine of one allocation at one server, from the first request to its end. It has no I/O
//! or clock.
//!
//! The first request is not authenticated. The server responds with a challenge, and the request is
//! repeated with long-term credentials (RFC 8489, 9.2). From then on, a response counts only if its
//! integrity is valid. A stale nonce is replaced, but only a few times for each request.

use super::{
    config::MIN_LIFETIME,
    credentials::{Credentials, RequestAuth},
    event::{Allocation, AllocationEnd, AllocationRules, Event},
    frame::{self, Frame},
    message::{self, Request, ServerMessage, TurnResponse, TurnTransactionId},
    metrics::DatagramDrop,
    outcome::{RequestKind, TurnMessageError, TurnOutcome},
    permissions::{PermissionTable, Route},
    socket::Datagram,
};
use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

/// How often a request is repeated because of a stale nonce. Usually once is enough.
const MAX_STALE: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Allocating,
    Open(Allocation),
    /// The allocation is being released, for this reason.
    Closing(TurnOutcome),
    Ended(AllocationEnd),
}

/// A request without a response yet: 200 bytes and the message, at most 1 KiB.
#[derive(Debug)]
struct Transaction {
    /// Random, so that an off-path attacker cannot guess it.
    id: TurnTransactionId,
    request: Request,
    auth: Option<RequestAuth>,
    bytes: Vec<u8>,
    sent: usize,
    stale: u8,
    next: Instant,
}

/// Bounded by the [`PermissionTable`]: one request for each entry, and one for the allocation
/// itself. With 64 peers there are at most 193 requests, 230 KB.
#[derive(Debug)]
pub(super) struct Client {
    rules: AllocationRules,
    credentials: Option<Credentials>,
    phase: Phase,
    auth: Option<RequestAuth>,
    pending: Vec<Transaction>,
    permissions: PermissionTable,
    renew: Option<Instant>,
    last_sent: Instant,
    /// Drained after each step.
    events: VecDeque<Event>,
}

impl Client {
    /// Starts with an Allocate request.
    pub(super) fn new(
        rules: AllocationRules,
        credentials: Option<Credentials>,
        now: Instant,
    ) -> Self {
        let permissions = PermissionTable::new(rules.max_peers, rules.idle);
        let request = Request::Allocate { v6: rules.v6, lifetime: seconds(rules.lifetime) };
        let mut client = Self {
            rules,
            credentials,
            phase: Phase::Allocating,
            auth: None,
            pending: Vec::new(),
            permissions,
            renew: None,
            last_sent: now,
            events: VecDeque::new(),
        };
        client.send_request(request, 0, now);
        client
    }

    fn send_request(&mut self, request: Request, stale: u8, now: Instant) {
        let (id, auth) = (rand::random(), self.auth.clone());
        match message::encode_request(id, &request, auth.as_ref()) {
            Some(bytes) => {
                let transaction =
                    Transaction { id, request, auth, bytes, sent: 0, stale, next: now };
                self.pending.push(transaction);
            }
            // The server's realm or nonce is too long to be returned.
            None => self.on_failed(&request, TurnOutcome::Impossible, now),
        }
    }

    /// Creates a permission for an IP address. [`Event::Permitted`] reports the result, at once if
    /// the permission exists or cannot be requested.
    pub(super) fn create_permission(&mut self, ip: IpAddr, now: Instant) {
        let is_allowed = self.rules.policy.allows_ip(ip) && ip.is_ipv6() == self.rules.v6;
        let permitted = if is_allowed { self.permissions.permit(ip, now) } else { None };
        match permitted {
            Some(true) => self.events.push_back(Event::Permitted(ip, true)),
            Some(false) => {}
            None => self.events.push_back(Event::Permitted(ip, false)),
        }
    }

    /// Encodes a datagram for `to`, as ChannelData or as a Send indication.
    pub(super) fn send(
        &mut self,
        to: SocketAddr,
        payload: &[u8],
        now: Instant,
    ) -> Result<Vec<u8>, DatagramDrop> {
        if !matches!(self.phase, Phase::Open(_)) {
            return Err(DatagramDrop::NotPermitted);
        }
        let bytes = match self.permissions.route(to, now) {
            Route::Channel(number) => {
                frame::encode_channel_data(number, payload, self.rules.stream)
            }
            Route::Indication => message::encode_send_indication(rand::random(), to, payload),
            Route::NotPermitted => return Err(DatagramDrop::NotPermitted),
        };
        self.last_sent = now;
        bytes.ok_or(DatagramDrop::TooLong)
    }

    /// Returns the messages to send now, and fails requests that have timed out.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<Vec<u8>> {
        let mut messages = Vec::new();
        if let Phase::Open(allocation) = self.phase {
            self.request_refreshes(allocation, now);
        }
        if matches!(self.phase, Phase::Ended(_)) {
            return messages;
        }
        // A failed request may cause another one, which is sent at once.
        while let Some(index) = self.pending.iter().position(|transaction| transaction.next <= now)
        {
            let wait =
                self.pending.get(index).and_then(|t| self.rules.timeouts.get(t.sent)).copied();
            match (wait, self.pending.get_mut(index)) {
                (Some(wait), Some(transaction)) => {
                    transaction.sent += 1;
                    transaction.next = now + wait;
                    messages.push(transaction.bytes.clone());
                }
                _ => {
                    let transaction = self.pending.swap_remove(index);
                    self.on_failed(&transaction.request, TurnOutcome::Timeout, now);
                }
            }
        }
        if !messages.is_empty() {
            self.last_sent = now;
        } else if self.keep_alive_at().is_some_and(|at| at <= now) {
            self.last_sent = now;
            messages.extend(message::encode_binding_indication(rand::random()));
        }
        messages
    }

    /// Refreshes the allocation now, if there is one. If this node's address has changed, the
    /// server refuses that, and the allocation ends.
    pub(super) fn renew(&mut self, now: Instant) {
        self.renew = self.renew.map(|at| at.min(now));
    }

    /// Requests refreshes that are due.
    fn request_refreshes(&mut self, allocation: Allocation, now: Instant) {
        if now >= allocation.ends {
            self.end(AllocationEnd::Ended(TurnOutcome::Expired));
            return;
        }
        if self.renew.is_some_and(|at| at <= now) {
            self.renew = None;
            self.send_request(Request::Refresh { lifetime: seconds(self.rules.lifetime) }, 0, now);
        }
        self.permissions.expire(now);
        for request in self.permissions.due_requests(now) {
            self.send_request(request, 0, now);
        }
    }

    fn keep_alive_at(&self) -> Option<Instant> {
        let is_open = matches!(self.phase, Phase::Open(_));
        Some(self.last_sent + self.rules.keep_alive.filter(|_| is_open)?)
    }

    /// When to call [`Self::poll`] next; `None` once the allocation has ended.
    pub(super) fn wakes_at(&self, now: Instant) -> Option<Instant> {
        let requests = self.pending.iter().map(|transaction| transaction.next);
        let deadlines = match self.phase {
            Phase::Ended(_) => return None,
            Phase::Open(allocation) => [
                Some(allocation.ends),
                self.renew,
                self.permissions.wakes_at(now),
                self.keep_alive_at(),
            ],
            Phase::Allocating | Phase::Closing(_) => [None; 4],
        };
        requests.chain(deadlines.into_iter().flatten()).min()
    }

    /// Processes a datagram from the server, or a frame of its stream, and returns data from a
    /// peer.
    pub(super) fn on_bytes(&mut self, bytes: &[u8], now: Instant) -> Option<Datagram> {
        self.read(bytes, now).unwrap_or_else(|error| {
            self.events.push_back(Event::Dropped(error));
            None
        })
    }

    fn read(&mut self, bytes: &[u8], now: Instant) -> Result<Option<Datagram>, TurnMessageError> {
        if let Frame::ChannelData(number, payload) = frame::read(bytes)? {
            let peer = self.permissions.peer_of_channel(number, now);
            let peer = peer.ok_or(TurnMessageError::Unexpected)?;
            return Ok(Some(Datagram { peer, payload: payload.to_vec() }));
        }
        match message::decode_message(bytes)? {
            ServerMessage::Data(data) if self.permissions.accepts_from(data.peer, now) => {
                Ok(Some(data))
            }
            ServerMessage::Data(_) => Err(TurnMessageError::Unexpected),
            ServerMessage::Response { id, kind, response } => {
                self.on_response(bytes, id, kind, response, now).map(|()| None)
            }
        }
    }

    fn on_response(
        &mut self,
        bytes: &[u8],
        id: TurnTransactionId,
        kind: RequestKind,
        response: TurnResponse,
        now: Instant,
    ) -> Result<(), TurnMessageError> {
        let matches = |known: &Transaction| known.id == id && known.request.kind() == kind;
        let index =
            self.pending.iter().position(matches).ok_or(TurnMessageError::WrongTransaction)?;
        let auth = self.pending.get(index).and_then(|known| known.auth.as_ref());
        // These errors have no integrity if the server no longer knows the nonce (RFC 8489, 9.2.5).
        let refused = matches!(response, TurnResponse::Refused { code: 401 | 438, .. });
        if auth.is_some_and(|auth| !refused && !message::is_authentic(bytes, auth)) {
            return Err(TurnMessageError::Unauthentic);
        }
        let Transaction { request, auth, stale, .. } = self.pending.swap_remove(index);
        match response {
            TurnResponse::Done { relayed, mapped, lifetime } => {
                self.on_success(&request, relayed, mapped, lifetime, now);
            }
            TurnResponse::Redirect(to) if kind == RequestKind::Allocate => {
                self.push_outcome(kind, TurnOutcome::Redirect);
                self.end(AllocationEnd::Redirect(to));
            }
            TurnResponse::Redirect(_) => self.on_failed(&request, TurnOutcome::Refused, now),
            TurnResponse::Refused { code, challenge } => {
                let retry = match code {
                    401 => auth.is_none(),
                    438 => stale < MAX_STALE,
                    _ => false,
                };
                let auth = challenge.filter(|_| retry).and_then(|challenge| {
                    self.credentials.as_ref().and_then(|known| known.authenticate(&challenge))
                });
                match auth {
                    Some(auth) => {
                        self.auth = Some(auth);
                        self.send_request(request, stale + u8::from(code == 438), now);
                    }
                    None if code == 401 && self.credentials.is_none() => {
                        self.on_failed(&request, TurnOutcome::Credentials, now);
                    }
                    None => self.on_failed(&request, TurnOutcome::of_code(code), now),
                }
            }
        }
        Ok(())
    }

    fn on_success(
        &mut self,
        request: &Request,
        relayed: Option<SocketAddr>,
        mapped: Option<SocketAddr>,
        lifetime: Option<u32>,
        now: Instant,
    ) {
        let granted = Duration::from_secs(lifetime.unwrap_or_default().into());
        match *request {
            Request::Allocate { v6, .. } => {
                let policy = self.rules.policy;
                let is_valid = |addr: &SocketAddr| {
                    addr.port() != 0 && addr.is_ipv6() == v6 && policy.allows_ip(addr.ip())
                };
                let Some(relayed) = relayed.filter(is_valid).filter(|_| granted >= MIN_LIFETIME)
                else {
                    self.push_outcome(request.kind(), TurnOutcome::Impossible);
                    self.release(TurnOutcome::Impossible, now);
                    return;
                };
                let mapped = mapped.filter(|addr| addr.port() != 0 && policy.allows_ip(addr.ip()));
                let allocation = Allocation { relayed, mapped, ends: now + granted };
                self.phase = Phase::Open(allocation);
                self.renew = Some(now + granted / 2);
                self.events.push_back(Event::Opened(allocation));
            }
            Request::Refresh { .. } => match &mut self.phase {
                Phase::Closing(reason) => {
                    let end = AllocationEnd::Ended(*reason);
                    self.end(end);
                }
                Phase::Open(_) if granted < MIN_LIFETIME => {
                    self.push_outcome(request.kind(), TurnOutcome::Impossible);
                    self.release(TurnOutcome::Impossible, now);
                    return;
                }
                Phase::Open(allocation) => {
                    allocation.ends = now + granted;
                    self.renew = Some(now + granted / 2);
                }
                Phase::Allocating | Phase::Ended(_) => {}
            },
            Request::CreatePermission(ip) => {
                self.permissions.on_permission_result(ip, true, now);
                self.events.push_back(Event::Permitted(ip, true));
            }
            Request::ChannelBind { number, .. } => {
                self.permissions.on_channel_result(number, true, now)
            }
        }
        self.push_outcome(request.kind(), TurnOutcome::Done);
    }

    fn on_failed(&mut self, request: &Request, outcome: TurnOutcome, now: Instant) {
        self.push_outcome(request.kind(), outcome);
        match request {
            Request::Allocate { .. } => self.end(AllocationEnd::Ended(outcome)),
            Request::Refresh { .. } => match self.phase {
                Phase::Closing(reason) => self.end(AllocationEnd::Ended(reason)),
                // The allocation lasts until its lifetime ends (RFC 8656, 8), so try again.
                Phase::Open(_) if outcome == TurnOutcome::Timeout => self.renew = Some(now),
                _ => self.end(AllocationEnd::Ended(outcome)),
            },
            Request::CreatePermission(ip) => {
                if outcome == TurnOutcome::Timeout
                    && self.permissions.on_permission_timeout(*ip, now)
                {
                    return;
                }
                self.permissions.on_permission_result(*ip, false, now);
                self.events.push_back(Event::Permitted(*ip, false));
                // The server has lost the allocation, so every further request would fail too.
                if outcome == TurnOutcome::Mismatch {
                    self.end(AllocationEnd::Ended(outcome));
                }
            }
            Request::ChannelBind { number, .. } => {
                self.permissions.on_channel_result(*number, false, now)
            }
        }
    }

    fn push_outcome(&mut self, kind: RequestKind, outcome: TurnOutcome) {
        self.events.push_back(Event::RequestEnded(kind, outcome));
    }

    fn end(&mut self, end: AllocationEnd) {
        self.phase = Phase::Ended(end);
        self.pending.clear();
    }

    /// Releases the allocation. It ends with the server's response, whatever that is.
    pub(super) fn close(&mut self, now: Instant) {
        match self.phase {
            Phase::Open(_) => self.release(TurnOutcome::Released, now),
            // There may be nothing to release; otherwise the allocation expires.
            Phase::Allocating => self.end(AllocationEnd::Ended(TurnOutcome::Released)),
            Phase::Closing(_) | Phase::Ended(_) => {}
        }
    }

    /// Gives the allocation back, so that it does not count towards the user's quota until it
    /// expires. It then ends for this reason.
    fn release(&mut self, reason: TurnOutcome, now: Instant) {
        self.pending.clear();
        self.phase = Phase::Closing(reason);
        self.send_request(Request::Refresh { lifetime: 0 }, 0, now);
    }

    /// How the allocation ended; `None` before.
    pub(super) fn end_reason(&self) -> Option<AllocationEnd> {
        match self.phase {
            Phase::Ended(end) => Some(end),
            _ => None,
        }
    }

    /// The allocation, while it exists.
    pub(super) fn allocation(&self) -> Option<Allocation> {
        match self.phase {
            Phase::Open(allocation) => Some(allocation),
            _ => None,
        }
    }

    /// Number of permissions and channels at the server.
    pub(super) fn counts(&self, now: Instant) -> (usize, usize) {
        self.permissions.counts(now)
    }

    /// Events since the last call.
    pub(super) fn events(&mut self) -> VecDeque<Event> {
        std::mem::take(&mut self.events)
    }
}

fn seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}
