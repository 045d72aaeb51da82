//! Lookup manager: starts lookups, sends their queries and returns their results.
//!
//! A caller's search passes [`QueryCoalescer`] (shared, cached, bounded) and becomes a lookup in
//! the [`LookupPool`]; each query of the lookup is one request of the [`client`](super::client).
//! Lookups for the node's own purposes start with [`LookupManager::closest`], announcements with
//! [`LookupManager::send_provider_records`]. [`LookupManager::advance`] returns their results.
//!
//! One turn of the driver's loop does a bounded part of the work, see [`STEPS`]; the rest waits for
//! the next turn.

use super::{
    Config, DhtMetrics, FindError, Key,
    client::{self, Reply, Request, RequestId},
    keyspace::Point,
    lookup::{End, Goal, Lookup, Outcome, Settings},
    lookup_pool::{LookupId, LookupPool, Step},
    queries::{QueryCoalescer, SubmitResult},
    routing::closest_contacts,
    rpc::{Contact, KadQuery, RequestFailure},
    task::Behaviours,
};
use crate::{AddressPolicy, PeerId, metrics_builder::gauge};
use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// Maximum lookups started, and lookup steps made, in one turn of the driver's loop. Starting one
/// reads the routing table, which takes about 50 us; a step sends one query in about 10 us: 2 ms in
/// all.
const STARTS: usize = 16;
const STEPS: usize = 64;

/// Divisor of the request limit that yields the part reserved for announcements: an eighth.
const ANNOUNCE_SHARE: usize = 8;

/// Default limit of peers of one network among the closest. To occupy all 20, an attacker needs
/// peers in ten networks.
const GROUP_IN_LOOKUP: usize = 2;

/// Purpose of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Providers of a key, for callers.
    Find(Key),
    /// Addresses of a peer.
    Locate(PeerId),
    /// The peers to which a key and its neighbours are announced.
    Announce(Key),
    /// Refresh of the routing table.
    Refresh,
}

/// Metric labels of [`Purpose`], so that dashboards show them from the start.
pub(crate) const QUERY_KINDS: [&str; 4] = ["find", "locate", "explore", "refresh"];

impl Purpose {
    fn label(self) -> &'static str {
        match self {
            Self::Find(_) => "find",
            Self::Locate(_) => "locate",
            Self::Announce(_) => "explore",
            Self::Refresh => "refresh",
        }
    }

    /// The target point, unless it is random.
    pub(crate) fn point(&self) -> Option<Point> {
        match self {
            Self::Find(key) | Self::Announce(key) => Some(Point::of_key(key)),
            Self::Locate(peer) => Some(Point::of_peer(peer)),
            Self::Refresh => None,
        }
    }
}

/// A completed lookup or request.
#[derive(Debug)]
pub(crate) enum Finished {
    /// A lookup for one of the node's own purposes.
    Lookup(Purpose, Outcome),
    /// A batch of provider records for one peer, with the announcer's round.
    Batch(u64, Result<Reply, RequestFailure>),
}

/// A caller that waits for the providers of a key.
pub(crate) type Waiter = oneshot::Sender<Result<Vec<PeerId>, FindError>>;

/// Returns results to callers; one that has gone away needs none.
fn send_results(results: Vec<(Waiter, Vec<PeerId>)>) {
    for (waiter, providers) in results {
        let _ = waiter.send(Ok(providers));
    }
}

/// Metric labels of failed lookups, so that dashboards show them from the start.
pub(super) const QUERY_FAILURES: [&str; 2] = ["timeout", "unanswered"];

/// Why the result of a lookup may be incomplete; `None` if it is complete.
pub(crate) fn failure_of(outcome: &Outcome) -> Option<FindError> {
    match outcome.end {
        End::Timeout => Some(FindError::Timeout),
        // Peers that did not respond may know what the few others do not.
        End::Converged if outcome.responses * 2 < outcome.queries => Some(FindError::Unanswered),
        End::Enough | End::Converged => None,
    }
}

/// Origin of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestOrigin {
    /// A lookup in flight.
    Lookup(LookupId),
    /// A round of the announcer; the result is returned as [`Finished`].
    Round(u64),
}

/// A request in flight.
struct InFlightRequest {
    origin: RequestOrigin,
    peer: PeerId,
    sent_at: Instant,
    /// Whether the peer was connected when the request was sent.
    connected: bool,
}

pub(crate) struct LookupManager {
    local: PeerId,
    settings: Settings,
    /// Disjoint paths of a provider lookup; other lookups follow one.
    paths: usize,
    peer_timeout: Duration,
    tell_timeout: Duration,
    max_requests: usize,
    pub(super) queries: QueryCoalescer<Waiter>,
    lookups: LookupPool<Purpose>,
    /// As many as the client has in flight, 150 bytes each.
    in_flight: HashMap<RequestId, InFlightRequest>,
    last_request: RequestId,
    /// Results not yet returned: at most those of one turn.
    finished: Vec<Finished>,
    metrics: DhtMetrics,
}

impl LookupManager {
    pub(crate) fn new(
        local: PeerId,
        config: &Config,
        policy: AddressPolicy,
        metrics: DhtMetrics,
    ) -> Self {
        let default = (policy == AddressPolicy::Global).then_some(GROUP_IN_LOOKUP);
        Self {
            local,
            settings: Settings {
                width: config.replication,
                parallelism: config.parallelism,
                paths: 1,
                max_group: config.max_group_in_lookup.or(default),
                timeout: config.query_timeout,
            },
            paths: config.lookup_paths,
            peer_timeout: config.peer_timeout,
            tell_timeout: config.tell_timeout,
            max_requests: config.max_questions,
            queries: QueryCoalescer::new(config),
            lookups: LookupPool::new(config.min_patience, config.peer_timeout),
            in_flight: HashMap::new(),
            last_request: 0,
            finished: Vec::new(),
            metrics,
        }
    }

    /// Finds up to `limit` providers of a key for a caller.
    pub(crate) fn find(
        &mut self,
        key: Key,
        limit: usize,
        waiter: Waiter,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        let metrics = &self.metrics.lookups;
        match self.queries.submit(key, limit, waiter, now) {
            SubmitResult::Ready(waiter, peers) => {
                metrics.cache_hits.inc();
                let _ = waiter.send(Ok(peers));
            }
            SubmitResult::Start(wanted) => {
                metrics.cache_misses.inc();
                self.start_find(key, wanted, behaviours, now);
            }
            SubmitResult::Joined(wanted) => {
                metrics.cache_misses.inc();
                self.lookups.raise_target(&Purpose::Find(key), wanted);
            }
            SubmitResult::Queued => metrics.cache_misses.inc(),
            SubmitResult::Refused(waiter) => {
                self.metrics.commands_refused.with_label_values(&["dht"]).inc();
                let _ = waiter.send(Err(FindError::Busy));
            }
        }
    }

    fn start_find(
        &mut self,
        key: Key,
        wanted: usize,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        let known = behaviours.kad.store_mut().providers_at(&key, now);
        let known: Vec<PeerId> = known.iter().map(|record| record.provider).collect();
        let settings = Settings { paths: self.paths, ..self.settings.clone() };
        let goal = Goal::Providers(wanted);
        let mut lookup = self.lookup(settings, goal, key.as_bytes(), behaviours, now);
        for provider in &known {
            lookup.add_known_provider(*provider);
        }
        send_results(self.queries.found(&key, known));
        self.lookups.start(lookup, KadQuery::GetProviders(key), Purpose::Find(key), now);
    }

    /// Looks up the peers closest to the point of these bytes. Its end is returned as [`Finished`].
    pub(crate) fn closest(
        &mut self,
        target: Vec<u8>,
        purpose: Purpose,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        let goal = match purpose {
            Purpose::Locate(peer) => Goal::Peer(peer),
            _ => Goal::Closest,
        };
        let lookup = self.lookup(self.settings.clone(), goal, &target, behaviours, now);
        self.lookups.start(lookup, KadQuery::FindNode(target), purpose, now);
    }

    /// A lookup that starts at the closest peers of the routing table.
    fn lookup(
        &self,
        settings: Settings,
        goal: Goal,
        target: &[u8],
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) -> Lookup {
        let seeds = closest_contacts(behaviours.kad, target, &self.local);
        let settings = Settings { timeout: self.lookups.time(settings.timeout), ..settings };
        Lookup::new(settings, goal, self.local, Point::of_bytes(target), seeds, now)
    }

    /// Sends a peer a batch of provider records and checks whether it stored one of them. Its end
    /// is returned as [`Finished`].
    pub(crate) fn send_provider_records(
        &mut self,
        round: u64,
        to: Contact,
        keys: Arc<[Key]>,
        client: &mut client::Behaviour,
        now: Instant,
    ) {
        let (provider, addresses) = (self.local, client.advertised_addresses());
        let records = Request::AddProviders { keys, provider, addresses };
        let deadline = now + self.tell_timeout;
        self.send(RequestOrigin::Round(round), to, records, deadline, client, now);
    }

    fn send(
        &mut self,
        origin: RequestOrigin,
        to: Contact,
        request: Request,
        deadline: Instant,
        client: &mut client::Behaviour,
        now: Instant,
    ) {
        self.last_request += 1;
        let connected = client.is_connected(&to.peer);
        let in_flight = InFlightRequest { origin, peer: to.peer, sent_at: now, connected };
        self.in_flight.insert(self.last_request, in_flight);
        self.metrics.lookups.requests.inc();
        client.send(self.last_request, to, request, deadline);
    }

    /// The peer that a request was sent to.
    pub(crate) fn peer_of(&self, id: RequestId) -> Option<PeerId> {
        self.in_flight.get(&id).map(|request| request.peer)
    }

    /// Handles the end of a request.
    pub(crate) fn on_event(&mut self, event: client::Event, now: Instant) {
        let client::Event { id, result, reached } = event;
        let Some(InFlightRequest { origin, peer, sent_at, connected }) = self.in_flight.remove(&id)
        else {
            return;
        };
        let metrics = &self.metrics.lookups;
        match &result {
            Ok(Reply::Query(_)) => {
                let took = now.saturating_duration_since(sent_at);
                metrics.response_seconds.observe(took.as_secs_f64());
                self.lookups.observe(connected, took);
            }
            // The duration of a batch depends on its length.
            Ok(Reply::AddProviders(_)) => {}
            Err(failure) => {
                metrics.failed_requests.with_label_values(&[failure.label()]).inc();
                tracing::trace!(
                    target: "nsn::directory",
                    %peer,
                    error = %failure,
                    "request to a peer failed"
                );
            }
        }
        let lookup = match origin {
            RequestOrigin::Lookup(lookup) => lookup,
            RequestOrigin::Round(round) => {
                return self.finished.push(Finished::Batch(round, result));
            }
        };
        let Ok(Reply::Query(answer)) = result else {
            self.lookups.on_failure(lookup, &peer);
            return;
        };
        let dropped = |reason: super::rpc::DropReason| {
            metrics.dropped.with_label_values(&[reason.label()]).inc();
        };
        let found = self.lookups.on_answer(lookup, &peer, reached, answer, dropped);
        if let Some((Purpose::Find(key), providers)) = found {
            send_results(self.queries.found(key, providers));
            if self.queries.is_abandoned(key, Waiter::is_closed) {
                self.lookups.settle(lookup);
            }
        }
    }

    /// Continues the lookups by one bounded step. Returns what has completed since the last call.
    pub(crate) fn advance(
        &mut self,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) -> Vec<Finished> {
        behaviours.client.expire(now);
        for _ in 0..STARTS {
            let Some((key, wanted)) = self.queries.next_queued() else { break };
            self.start_find(key, wanted, behaviours, now);
        }
        for _ in 0..STEPS {
            let has_room = self.has_room(behaviours.client);
            let connected = |peer: &PeerId| behaviours.client.is_connected(peer);
            match self.lookups.step(now, has_room, connected) {
                None => break,
                Some(Step::Ask { search: lookup, to, question: query }) => {
                    let (origin, deadline) =
                        (RequestOrigin::Lookup(lookup), now + self.peer_timeout);
                    self.send(origin, to, Request::Query(query), deadline, behaviours.client, now);
                }
                Some(Step::Ended { search: lookup, purpose, outcome, took }) => {
                    self.cancel_requests(lookup, behaviours.client);
                    self.on_lookup_ended(purpose, outcome, took, now);
                }
            }
        }
        let metrics = &self.metrics.lookups;
        metrics.in_flight.set(gauge(behaviours.client.in_flight()));
        metrics.running.set(gauge(self.lookups.len()));
        metrics.waiting.set(gauge(self.queries.waiting()));
        std::mem::take(&mut self.finished)
    }

    /// Time of the next call of [`Self::advance`] if no event occurs.
    pub(crate) fn wakes_at(&self, client: &client::Behaviour, now: Instant) -> Option<Instant> {
        let due = !self.finished.is_empty()
            || self.queries.is_due()
            || self.lookups.is_due(self.has_room(client));
        let later = self.lookups.wakes_at().into_iter().chain(client.expires_at()).min();
        if due { Some(now) } else { later }
    }

    fn has_room(&self, client: &client::Behaviour) -> bool {
        client.in_flight() < self.max_requests - self.max_requests / ANNOUNCE_SHARE
    }

    /// Cancels the requests of an ended lookup that were not sent yet.
    fn cancel_requests(&mut self, lookup: LookupId, client: &mut client::Behaviour) {
        self.in_flight.retain(|id, request| {
            request.origin != RequestOrigin::Lookup(lookup) || !client.cancel(*id, &request.peer)
        });
    }

    fn on_lookup_ended(
        &mut self,
        purpose: Purpose,
        outcome: Outcome,
        took: Duration,
        now: Instant,
    ) {
        let kind = purpose.label();
        self.metrics.kad_query_duration.with_label_values(&[kind]).observe(took.as_secs_f64());
        let lookups = &self.metrics.lookups;
        let count = |count: usize| f64::from(u32::try_from(count).unwrap_or(u32::MAX));
        lookups.queries_per_lookup.with_label_values(&[kind]).observe(count(outcome.queries));
        if outcome.hops > 0 {
            lookups.hops.with_label_values(&[kind]).observe(outcome.hops.into());
        }
        if outcome.end == End::Timeout {
            self.metrics.kad_query_timeouts.inc();
        }
        if let Some(failure) = failure_of(&outcome) {
            let [timeout, unanswered] = QUERY_FAILURES;
            let reason = if failure == FindError::Timeout { timeout } else { unanswered };
            lookups.failures.with_label_values(&[kind, reason]).inc();
        }
        match purpose {
            Purpose::Find(key) => self.on_find_ended(&key, outcome, now),
            Purpose::Locate(_) | Purpose::Announce(_) | Purpose::Refresh => {
                self.finished.push(Finished::Lookup(purpose, outcome));
            }
        }
    }

    /// Returns the result of an ended lookup to the remaining callers.
    fn on_find_ended(&mut self, key: &Key, outcome: Outcome, now: Instant) {
        let failure = failure_of(&outcome);
        send_results(self.queries.found(key, outcome.providers));
        let waiters = match outcome.end {
            End::Enough => self.queries.ended(key, false, now),
            End::Converged if failure.is_none() && outcome.queries > 0 => {
                self.queries.ended(key, true, now)
            }
            // The result is not cached. If this node knew no peer to query, its own records are the
            // result for now.
            End::Converged | End::Timeout => self.queries.failed(key),
        };
        for (waiter, providers) in waiters {
            let _ = waiter.send(match failure {
                Some(failure) if providers.is_empty() => Err(failure),
                _ => Ok(providers),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_responses_make_the_result_unreliable() {
        let outcome = |end, queries, responses| Outcome {
            end,
            closest: Vec::new(),
            providers: Vec::new(),
            located: Vec::new(),
            queries,
            responses,
            hops: 1,
        };
        let failure = |end, queries, responses| failure_of(&outcome(end, queries, responses));
        assert_eq!(failure(End::Converged, 0, 0), None, "no peer was known");
        assert_eq!(failure(End::Converged, 20, 10), None);
        assert_eq!(failure(End::Converged, 20, 9), Some(FindError::Unanswered));
        assert_eq!(failure(End::Enough, 20, 1), None);
        assert_eq!(failure(End::Timeout, 20, 20), Some(FindError::Timeout));
    }

    #[test]
    fn every_query_kind_has_its_label() {
        let (key, peer) = (Key::test(1), crate::identity::peer_id_of(&[1; 32]).unwrap());
        let purposes =
            [Purpose::Find(key), Purpose::Locate(peer), Purpose::Announce(key), Purpose::Refresh];
        assert_eq!(purposes.map(Purpose::label), QUERY_KINDS);
    }
}
