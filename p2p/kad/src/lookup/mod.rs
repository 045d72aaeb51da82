//! An iterative lookup: finds the peers closest to a point, or the providers of the key there.
//!
//! A pure state machine. It starts with known contacts, returns the next peer to query, takes
//! responses, and reports when it has ended. Time is passed in; nothing here dials, sends or waits.
//!
//! **Order.** It queries the closest known contacts first, several in parallel. It has converged
//! once the closest live contacts have all responded.
//!
//! **Disjoint paths** (S/Kademlia, section 4.4). A contact belongs to the path that first
//! discovered it and is never queried for another, so a lying peer misleads only the path that
//! discovered it. While several paths are open, each counts only for its share of the wanted
//! providers, see `providers`.
//!
//! **Diversity.** Among the closest peers only a few of one network count (`max_group`); the next
//! closest of other networks replace the rest. An attacker with many keys in few networks can
//! surround a point, but remains a minority of the queried peers.
//!
//! **Distrust.** If too many contacts named by a network do not respond, its other contacts are
//! skipped while there are alternatives: naming peers that do not exist costs nothing.
//!
//! **Late responses.** A response that is late by the measured response times no longer blocks the
//! lookup: the next peer is queried in the meantime. It still counts when it arrives. Measured
//! times mean nothing while this node itself is slow, so a lookup without any response gives up no
//! query because of them. Nor does one that has found no provider and lacks a quorum of the closest
//! peers: the late one may hold the only record.

mod providers;
mod response_timeout;
mod shortlist;
#[cfg(test)]
mod tests;

use super::{
    keyspace::Point,
    rpc::{Contact, DropReason, KadResponse},
};
use crate::{Multiaddr, PeerId, address::IpGroup};
use providers::{ProviderSource, Providers};
pub(crate) use response_timeout::ResponseTimeout;
use shortlist::{Shortlist, ShortlistEntry, State};
use std::time::{Duration, Instant};

/// Maximum disjoint paths of a lookup.
pub(crate) const MAX_PATHS: usize = 8;

/// Maximum queries of a lookup per peer it has to find: 160 with the default width of 20. A lookup
/// in a network of 10,000 peers sends about 30; the rest allows for offline peers.
const QUERIES_PER_PEER: usize = 8;

/// Multiple of the response timeout after which a late query is given up if no other peer is left
/// to query.
const GIVE_UP_FACTOR: u32 = 4;

/// Maximum addresses collected for a peer whose addresses are looked up, in all and from one
/// response: some responses are outdated and some may lie.
const MAX_LOCATED: usize = 16;
const MAX_LOCATED_PER_RESPONSE: usize = 4;

/// Settings of a lookup.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Number of closest peers to find, Kademlia's k.
    pub width: usize,
    /// Maximum queries in flight that are not late.
    pub parallelism: usize,
    /// Disjoint paths, 1 to [`MAX_PATHS`].
    pub paths: usize,
    /// Maximum peers of one network among the closest; `None` is no limit.
    pub max_group: Option<usize>,
    /// Maximum duration.
    pub timeout: Duration,
}

/// Goal of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The closest peers.
    Closest,
    /// This number of providers.
    Providers(usize),
    /// The addresses of one peer, as other peers report them, since it is unreachable at those that
    /// this node knows. Once one is reported, the lookup ends as soon as each query in flight is
    /// answered or late.
    Peer(PeerId),
}

/// Why a lookup has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Enough providers were found, or an address of the peer.
    Enough,
    /// The closest peers have all responded.
    Converged,
    /// The lookup timed out.
    Timeout,
}

/// Result of a lookup.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Why it has ended.
    pub end: End,
    /// The closest peers that responded, closest first; at most the width.
    pub closest: Vec<Contact>,
    /// Providers, at most as many as wanted; those within the shares of their paths come first.
    pub providers: Vec<PeerId>,
    /// Reported addresses of the peer that was looked up; at most [`MAX_LOCATED`].
    pub(crate) located: Vec<Multiaddr>,
    /// Queries sent.
    pub(crate) queries: usize,
    /// Responses received.
    pub(crate) responses: usize,
    /// Number of successive queries that led to the last peer in `closest`, or to the last provider
    /// if the lookup ended with enough of them.
    pub hops: u32,
}

/// A lookup in flight.
///
/// Worst case 240 KB, if every queried peer lies: with the default width of 20 and three paths, 160
/// queried and 180 unqueried peers (see [`shortlist`]) of 250 bytes and four addresses of 100 bytes
/// each, and four times 64 providers of 96 bytes. Otherwise about 60 peers, 20 KB.
#[derive(Debug)]
pub struct Lookup {
    settings: Settings,
    goal: Goal,
    candidates: Shortlist,
    providers: Providers,
    /// Reported addresses of the peer that is looked up.
    located: Vec<Multiaddr>,
    deadline: Instant,
    /// Queries without a response, at most [`QUERIES_PER_PEER`] times the width.
    waiting: Vec<InFlightQuery>,
    queries: usize,
    responses: usize,
}

/// A query in flight.
#[derive(Clone, Copy, Debug)]
struct InFlightQuery {
    peer: PeerId,
    path: usize,
    late_at: Instant,
    given_up_at: Instant,
}

impl Lookup {
    /// A lookup by `local` for the point `target` that starts at the known contacts `seeds`.
    pub fn new(
        settings: Settings,
        goal: Goal,
        local: PeerId,
        target: Point,
        seeds: impl IntoIterator<Item = Contact>,
        now: Instant,
    ) -> Self {
        let paths = settings.paths.clamp(1, MAX_PATHS);
        let mut candidates =
            Shortlist::new(local, target, settings.width, paths, settings.max_group);
        let mut used_paths = 0;
        let seeds = seeds.into_iter().filter(|seed| goal != Goal::Peer(seed.peer));
        // Assigned in turn, so that each path starts with close contacts.
        for (seed, path) in seeds.zip((0..paths).cycle()) {
            // This node itself, or more than the path keeps: neither is needed.
            let _ = candidates.add(seed, path, None, 0);
            used_paths = used_paths.max(path + 1);
        }
        let deadline = now + settings.timeout;
        Self {
            settings,
            goal,
            candidates,
            providers: Providers::new(used_paths),
            located: Vec::new(),
            deadline,
            waiting: Vec::new(),
            queries: 0,
            responses: 0,
        }
    }

    /// The next peer to query, if any; it counts as queried. `timeout` returns the time after which
    /// this peer's response is late.
    pub(crate) fn next(
        &mut self,
        now: Instant,
        timeout: impl FnOnce(&PeerId) -> Duration,
    ) -> Option<Contact> {
        let enough =
            self.queries >= self.settings.width * QUERIES_PER_PEER || !self.located.is_empty();
        if enough || self.end(now).is_some() {
            return None;
        }
        let mut of_path = [0_usize; MAX_PATHS];
        let mut in_flight = 0;
        for waiting in self.waiting.iter().filter(|waiting| waiting.late_at > now) {
            in_flight += 1;
            if let Some(count) = of_path.get_mut(waiting.path) {
                *count += 1;
            }
        }
        if in_flight >= self.settings.parallelism {
            return None;
        }
        let next = self.candidates.progress(now).next;
        // The path with the fewest queries in flight; among equal ones, that of the closest
        // contact.
        let load = |path: usize| of_path.get(path).copied().unwrap_or_default();
        let contacts = next.into_iter().flatten();
        let (_, distance) = contacts.min_by_key(|(path, distance)| (load(*path), *distance))?;
        let candidate = self.candidates.get_mut(&distance)?;
        let timeout = timeout(&candidate.contact.peer);
        let late_at = now + timeout;
        candidate.state = State::Queried { late_at };
        let (contact, path) = (candidate.contact.clone(), candidate.path);
        self.candidates.decrement_unqueried(path);
        let given_up_at = now + timeout.saturating_mul(GIVE_UP_FACTOR);
        self.waiting.push(InFlightQuery { peer: contact.peer, path, late_at, given_up_at });
        self.queries += 1;
        Some(contact)
    }

    /// Handles a response from a queried peer, reached in the network `reached` if that is known.
    /// Reports rejected parts of the response to `dropped`.
    pub(crate) fn on_answer(
        &mut self,
        peer: &PeerId,
        reached: Option<IpGroup>,
        response: KadResponse,
        mut dropped: impl FnMut(DropReason),
    ) {
        let Some(candidate) = self.queried_mut(peer) else { return };
        candidate.state = State::Responded;
        candidate.reached_in(reached);
        let (path, hops, network) = (candidate.path, candidate.hops + 1, candidate.network());
        self.waiting.retain(|waiting| waiting.peer != *peer);
        self.responses += 1;
        for contact in response.closer {
            if self.goal == Goal::Peer(contact.peer) {
                self.locate(contact.addresses);
                continue;
            }
            let added = if contact.peer == *peer {
                Err(DropReason::Itself)
            } else {
                self.candidates.add(contact, path, Some(network), hops)
            };
            if let Err(reason) = added {
                dropped(reason);
            }
        }
        if let Goal::Providers(wanted) = self.goal {
            let by_network = self.settings.max_group.is_some();
            let source = if by_network {
                ProviderSource::Network(network)
            } else {
                ProviderSource::Path(path)
            };
            for provider in response.providers {
                self.providers.add_reported(provider.peer, source, hops, wanted);
            }
        }
    }

    /// Adds reported addresses of the peer that is looked up.
    fn locate(&mut self, addresses: Vec<Multiaddr>) {
        for address in addresses.into_iter().take(MAX_LOCATED_PER_RESPONSE) {
            if self.located.len() < MAX_LOCATED && !self.located.contains(&address) {
                self.located.push(address);
            }
        }
    }

    /// Adds a provider that is known without a query.
    pub fn add_known_provider(&mut self, provider: PeerId) {
        self.providers.add_known(provider);
    }

    /// Raises the number of providers to find.
    pub(crate) fn raise_target(&mut self, providers: usize) {
        if let Goal::Providers(wanted) = &mut self.goal {
            *wanted = providers.max(*wanted);
        }
    }

    /// Reduces the target to one provider, which later callers can use: no caller waits any more.
    pub(crate) fn settle(&mut self) {
        if let Goal::Providers(wanted) = &mut self.goal {
            *wanted = 1;
        }
    }

    /// The providers found so far that count.
    pub(crate) fn providers(&self) -> Vec<PeerId> {
        match self.goal {
            Goal::Providers(wanted) => self.providers.counted(wanted),
            Goal::Closest | Goal::Peer(_) => Vec::new(),
        }
    }

    /// Handles a failed query.
    pub(crate) fn on_failure(&mut self, peer: &PeerId) {
        if let Some(candidate) = self.queried_mut(peer) {
            candidate.state = State::Failed;
            self.waiting.retain(|waiting| waiting.peer != *peer);
        }
    }

    fn queried_mut(&mut self, peer: &PeerId) -> Option<&mut ShortlistEntry> {
        let candidate = self.candidates.of_peer_mut(peer)?;
        matches!(candidate.state, State::Queried { .. }).then_some(candidate)
    }

    /// Whether it has ended, and why.
    pub(crate) fn end(&self, now: Instant) -> Option<End> {
        let enough = match &self.goal {
            Goal::Closest => false,
            Goal::Providers(wanted) => self.providers.are_enough(*wanted),
            Goal::Peer(_) => {
                !self.located.is_empty() && self.waiting.iter().all(|query| query.late_at <= now)
            }
        };
        if enough {
            return Some(End::Enough);
        }
        if now >= self.deadline {
            return Some(End::Timeout);
        }
        let progress = self.candidates.progress(now);
        let may_query = self.queries < self.settings.width * QUERIES_PER_PEER;
        let has_next = may_query && progress.next.iter().any(Option::is_some);
        // If too few peers are left, late responses are awaited longer.
        let awaits_late = progress.responses < self.settings.width
            && self.waiting.iter().any(|waiting| waiting.given_up_at > now || !self.has_result());
        (!has_next && !progress.is_waiting && !awaits_late).then_some(End::Converged)
    }

    /// Whether it has found anything that it looks for, or knows that there is no provider. Until then a
    /// query is awaited until it fails, since callers take an empty result as proof of absence, and cache it.
    fn has_result(&self) -> bool {
        match self.goal {
            Goal::Providers(_) if self.providers.is_empty() => self.candidates.has_quorum(),
            Goal::Providers(_) | Goal::Closest | Goal::Peer(_) => self.responses > 0,
        }
    }

    /// Time at which a timer may change the result of [`Self::next`] or [`Self::end`].
    pub(crate) fn wakes_at(&self, now: Instant) -> Instant {
        let times = self.waiting.iter().flat_map(|waiting| [waiting.late_at, waiting.given_up_at]);
        times.filter(|at| *at > now).min().map_or(self.deadline, |at| at.min(self.deadline))
    }

    /// The result so far.
    pub(crate) fn outcome(&self, end: End) -> Outcome {
        let closest = self.candidates.closest();
        let hops = closest.iter().map(|(_, hops)| hops + 1).max().unwrap_or_default();
        let providers = match self.goal {
            Goal::Providers(wanted) => self.providers.all(wanted),
            Goal::Closest | Goal::Peer(_) => Vec::new(),
        };
        Outcome {
            end,
            closest: closest.into_iter().map(|(contact, _)| contact).collect(),
            hops: if end == End::Enough { self.providers.hops() } else { hops },
            providers,
            located: self.located.clone(),
            queries: self.queries,
            responses: self.responses,
        }
    }
}
