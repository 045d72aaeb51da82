//! Parameters, events and results of an allocation.

use super::outcome::{RequestKind, TurnMessageError, TurnOutcome};
use crate::AddressPolicy;
use std::{
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

/// Parameters of an allocation.
#[derive(Clone, Debug)]
pub(super) struct AllocationRules {
    /// Waiting time after each transmission of a request, which fails after the last one. One value
    /// over TCP.
    pub(super) timeouts: Vec<Duration>,
    pub(super) lifetime: Duration,
    /// Idle time after which a keep-alive is sent; `None` over TCP.
    pub(super) keep_alive: Option<Duration>,
    /// Whether messages are framed on a stream (TCP).
    pub(super) stream: bool,
    pub(super) max_peers: usize,
    pub(super) idle: Duration,
    pub(super) policy: AddressPolicy,
    /// Whether to request an IPv6 address.
    pub(super) v6: bool,
}

/// An allocation at a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allocation {
    /// The relayed address, at which the server accepts data for this node.
    pub relayed: SocketAddr,
    /// This node's reflexive address, as the server sees it.
    pub(super) mapped: Option<SocketAddr>,
    /// When the allocation expires if it is not refreshed.
    pub ends: Instant,
}

/// Events of an allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The allocation was created.
    Opened(Allocation),
    /// Whether an address has got a permission.
    Permitted(IpAddr, bool),
    /// A request has ended. For the metrics.
    RequestEnded(RequestKind, TurnOutcome),
    /// A received message was dropped. For the metrics.
    Dropped(TurnMessageError),
}

/// How an allocation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AllocationEnd {
    /// It ended for this reason.
    Ended(TurnOutcome),
    /// The server redirects to another one.
    Redirect(SocketAddr),
}
