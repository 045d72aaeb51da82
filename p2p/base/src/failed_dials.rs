//! The addresses whose last dial has failed, with the reasons, for `nsn-node doctor`.

use crate::{
    Multiaddr, PeerId, address::strip_peer_id, dial_error::kind_of, resolver::ResolveError,
    sync::lock,
};
use lru::LruCache;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    io,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::Instant,
};

/// Maximum number of addresses that are kept, the oldest dropped first; up to 1 KB each.
const MAX_ADDRESSES: NonZeroUsize = NonZeroUsize::new(256).unwrap();

/// Why an address has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DialFault {
    /// The name has no address.
    UnknownName,
    /// No name server has answered.
    NoNameServer,
    /// This machine has no route to the address, or a router has reported that.
    NoRoute,
    /// The address policy of the chain forbids the address.
    NotAllowed,
    /// A ban or a limit of this node has prevented the dial.
    Limited,
    /// The connection was refused.
    Refused,
    /// No answer has arrived.
    Timeout,
    /// A node with another PeerId has answered.
    WrongPeer,
    /// The address takes connections, but no peer came of them.
    Handshake,
}

impl From<ResolveError> for DialFault {
    fn from(error: ResolveError) -> Self {
        match error {
            ResolveError::NotFound => Self::UnknownName,
            ResolveError::NoAnswer => Self::NoNameServer,
            ResolveError::Busy => Self::Limited,
        }
    }
}

impl From<&io::Error> for DialFault {
    fn from(error: &io::Error) -> Self {
        match kind_of(error) {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::TimedOut => Self::Timeout,
            io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::Unsupported => Self::NoRoute,
            io::ErrorKind::PermissionDenied => Self::Limited,
            _ => Self::Handshake,
        }
    }
}

/// An address whose last dial has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct FailedDial {
    /// PeerId of the dialled peer. It is that of this node for a name in `overlay.public_addrs`.
    pub peer_id: String,
    /// The address as it was configured or learned.
    pub address: String,
    /// The address to which its name has led; null if it has no name, or that was not resolved.
    pub resolved: Option<String>,
    /// Why it has failed.
    pub reason: DialFault,
    /// Time since then, in seconds.
    pub ago_secs: u64,
}

/// One address of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DialTarget {
    peer: PeerId,
    given: Multiaddr,
    resolved: Option<Multiaddr>,
}

impl DialTarget {
    /// An address as it was configured or learned.
    pub fn new(peer: PeerId, given: &Multiaddr) -> Self {
        Self { peer, given: strip_peer_id(given), resolved: None }
    }

    /// One of the addresses to which its name leads.
    pub fn resolved_to(&self, addr: &Multiaddr) -> Self {
        Self { resolved: Some(strip_peer_id(addr)).filter(|it| *it != self.given), ..self.clone() }
    }
}

struct Failure {
    reason: DialFault,
    at: Instant,
}

/// The failed addresses of one network. Clones share them.
#[derive(Clone)]
pub struct FailedDials(Arc<Mutex<LruCache<DialTarget, Failure>>>);

impl Default for FailedDials {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(LruCache::sparse(MAX_ADDRESSES))))
    }
}

impl FailedDials {
    /// Records a failure. A limit does not hide the other failures of a peer, since their retries often cause it.
    pub fn record(&self, target: DialTarget, reason: DialFault, now: Instant) {
        let mut failures = lock(&self.0);
        let is_cause = |(known, failure): (&DialTarget, &Failure)| {
            known.peer == target.peer && failure.reason != DialFault::Limited
        };
        if reason != DialFault::Limited || !failures.iter().any(is_cause) {
            failures.push(target, Failure { reason, at: now });
        }
    }

    /// Records what a name has led to. Forgets the failures of its earlier addresses, and its own.
    pub fn record_resolution(
        &self,
        name: &DialTarget,
        result: &Result<Vec<Multiaddr>, ResolveError>,
        now: Instant,
    ) {
        let current: Vec<_> = result.iter().flatten().map(|addr| name.resolved_to(addr)).collect();
        self.forget(|it| it.peer == name.peer && it.given == name.given && !current.contains(it));
        if let Err(error) = result {
            self.record(name.clone(), (*error).into(), now);
        }
    }

    /// Forgets the failures of a peer that was reached.
    pub fn forget_peer(&self, peer: &PeerId) {
        self.forget(|target| target.peer == *peer);
    }

    fn forget(&self, is_outdated: impl Fn(&DialTarget) -> bool) {
        let mut failures = lock(&self.0);
        let outdated: Vec<_> = failures
            .iter()
            .map(|(target, _)| target)
            .filter(|it| is_outdated(it))
            .cloned()
            .collect();
        for target in outdated {
            failures.pop(&target);
        }
    }

    /// The failures of the peers that `is_wanted` selects, ordered by address.
    pub fn list(&self, is_wanted: impl Fn(&PeerId) -> bool, now: Instant) -> Vec<FailedDial> {
        let view = |(target, failure): (&DialTarget, &Failure)| FailedDial {
            peer_id: target.peer.to_string(),
            address: target.given.to_string(),
            resolved: target.resolved.as_ref().map(Multiaddr::to_string),
            reason: failure.reason,
            ago_secs: now.saturating_duration_since(failure.at).as_secs(),
        };
        let mut views: Vec<_> =
            lock(&self.0).iter().filter(|(target, _)| is_wanted(&target.peer)).map(view).collect();
        views.sort_by(|a, b| (&a.address, &a.resolved).cmp(&(&b.address, &b.resolved)));
        views
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;

    #[test]
    fn only_present_addresses_of_a_name_are_listed() {
        let [name, old, new]: [Multiaddr; 3] =
            ["/dns/a.org/tcp/1", "/ip4/1.1.1.1/tcp/1", "/ip4/2.2.2.2/tcp/1"]
                .map(|it| it.parse().unwrap());
        let peer = peer_id_of(&[1; 32]).unwrap();
        let target = DialTarget::new(peer, &name);
        let failures = FailedDials::default();
        let now = Instant::now();
        let listed = || -> Vec<_> {
            failures.list(|_| true, now).into_iter().map(|it| (it.resolved, it.reason)).collect()
        };

        failures.record_resolution(&target, &Err(ResolveError::NotFound), now);
        assert_eq!(listed(), [(None, DialFault::UnknownName)]);

        for addr in [old, new] {
            failures.record_resolution(&target, &Ok(vec![addr.clone()]), now);
            failures.record(target.resolved_to(&addr), DialFault::Timeout, now);
            failures.record(target.resolved_to(&addr), DialFault::Limited, now);
            assert_eq!(listed(), [(Some(addr.to_string()), DialFault::Timeout)]);
        }
        failures.forget_peer(&peer);
        assert_eq!(listed(), []);
    }
}
