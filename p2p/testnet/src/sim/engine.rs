//! Event loop of one node in the simulated network: runs its lookups in virtual time.

use super::{
    Scenario,
    world::{Index, World},
};
use crate::{
    PeerId,
    address::IpGroup,
    dht::{
        keyspace::Point,
        lookup::{Goal, Lookup, Outcome, Settings},
        lookup_pool::{self, LookupId, LookupPool},
        rpc::{Contact, KadQuery},
    },
};
use std::{
    collections::{BTreeMap, HashSet},
    time::{Duration, Instant},
};

/// Round trips before the first request to a peer: one for QUIC, which includes TLS, and one for
/// negotiating the stream's protocol.
const ROUND_TRIPS_TO_CONNECT: u32 = 2;

enum EngineEvent<T> {
    Answered { search: LookupId, question: KadQuery, peer: Index, asked: Instant, connected: bool },
    Silent { search: LookupId, peer: PeerId },
    Wake,
    Own(T),
}

/// Result of [`Engine::step`].
pub(super) enum Step<T> {
    /// A lookup has ended; `took` is its duration.
    Ended { outcome: Outcome, took: Duration },
    /// An event of the caller.
    Own(T),
}

/// A simulated node, its clock and its pending events. `T` is an event of the caller.
pub(super) struct Engine<'w, T> {
    pub(super) world: &'w mut World,
    pub(super) local: Index,
    settings: Settings,
    paths: usize,
    peer_timeout: Duration,
    max_questions: usize,
    /// Start of the simulation, and the current virtual time.
    epoch: Instant,
    pub(super) now: Instant,
    /// Pending events by time, and by order of insertion.
    scheduled: BTreeMap<(Instant, u64), EngineEvent<T>>,
    order: u64,
    /// Time of the earliest scheduled wake-up of the lookups.
    next_wake: Option<Instant>,
    /// Connected peers. Connections are never closed.
    connected: HashSet<PeerId>,
    searches: LookupPool<()>,
    in_flight: usize,
    /// Requests of lookups that the node has sent, and responses that it has received.
    pub(super) messages: u32,
}

impl<'w, T> Engine<'w, T> {
    /// Creates the engine of node `local` at `after` the start of the simulation, without
    /// connections.
    pub(super) fn new(
        world: &'w mut World,
        scenario: &Scenario,
        local: Index,
        after: Duration,
    ) -> Self {
        let config = &scenario.dht;
        let epoch = Instant::now();
        Self {
            world,
            local,
            settings: Settings {
                width: config.replication,
                parallelism: config.parallelism,
                paths: 1,
                max_group: config.max_group_in_lookup,
                timeout: config.query_timeout,
            },
            paths: config.lookup_paths,
            peer_timeout: config.peer_timeout,
            max_questions: config.max_questions,
            epoch,
            now: epoch + after,
            scheduled: BTreeMap::new(),
            order: 0,
            next_wake: None,
            connected: HashSet::new(),
            searches: LookupPool::new(config.min_patience, config.peer_timeout),
            in_flight: 0,
            messages: 0,
        }
    }

    /// Schedules an event of the caller.
    pub(super) fn at(&mut self, at: Instant, event: T) {
        self.put(at, EngineEvent::Own(event));
    }

    fn put(&mut self, at: Instant, event: EngineEvent<T>) {
        self.order += 1;
        self.scheduled.insert((at, self.order), event);
    }

    /// Starts a lookup with the closest peers of the node's routing table.
    pub(super) fn begin(&mut self, goal: Goal, question: KadQuery) {
        let Some(local) = self.world.contact(self.local).map(|contact| contact.peer) else {
            return;
        };
        let target = target_of(&question);
        let paths = if matches!(goal, Goal::Providers(_)) { self.paths } else { 1 };
        let timeout = self.searches.time(self.settings.timeout);
        let settings = Settings { paths, timeout, ..self.settings.clone() };
        let seeds = self.world.known_near(self.local, &target, settings.width);
        let mut lookup = Lookup::new(settings, goal, local, target, seeds, self.now);
        if let KadQuery::GetProviders(key) = &question {
            for provider in self.world.providers_at(self.local, key) {
                lookup.add_known_provider(provider);
            }
        }
        self.searches.start(lookup, question, (), self.now);
    }

    /// Runs until the next result; `None` when no events remain.
    pub(super) fn step(&mut self) -> Option<Step<T>> {
        loop {
            if let Some(ended) = self.run_lookups() {
                return Some(ended);
            }
            let ((at, _), event) = self.scheduled.pop_first()?;
            self.now = self.now.max(at);
            match event {
                EngineEvent::Own(event) => return Some(Step::Own(event)),
                EngineEvent::Wake => self.next_wake = None,
                EngineEvent::Silent { search, peer } => {
                    self.in_flight = self.in_flight.saturating_sub(1);
                    self.searches.on_failure(search, &peer);
                }
                EngineEvent::Answered { search, question, peer, asked, connected } => {
                    self.in_flight = self.in_flight.saturating_sub(1);
                    self.searches.observe(connected, self.now.saturating_duration_since(asked));
                    self.answered(search, &question, peer);
                }
            }
        }
    }

    fn answered(&mut self, search: LookupId, question: &KadQuery, peer: Index) {
        self.messages += 1;
        let answer = self.world.answer(peer, self.local, question);
        let Some(Contact { peer, addresses }) = self.world.contact(peer) else { return };
        self.connected.insert(*peer);
        let reached = addresses.first().and_then(network_of);
        self.searches.on_answer(search, peer, reached, answer, |_| {});
    }

    /// Sends the requests of the lookups until one of them ends.
    fn run_lookups(&mut self) -> Option<Step<T>> {
        loop {
            let room = self.in_flight < self.max_questions;
            let connected = |peer: &PeerId| self.connected.contains(peer);
            match self.searches.step(self.now, room, connected) {
                Some(lookup_pool::Step::Ended { outcome, took, .. }) => {
                    return Some(Step::Ended { outcome, took });
                }
                Some(lookup_pool::Step::Ask { search, to, question }) => {
                    self.ask(search, &to.peer, question);
                }
                None => break,
            }
        }
        if let Some(wakes_at) = self.searches.wakes_at()
            && self.next_wake.is_none_or(|at| wakes_at < at)
        {
            self.next_wake = Some(wakes_at);
            self.put(wakes_at, EngineEvent::Wake);
        }
        None
    }

    fn ask(&mut self, search: LookupId, to: &PeerId, question: KadQuery) {
        self.messages += 1;
        self.in_flight += 1;
        let (asked, connected) = (self.now, self.connected.contains(to));
        // `None` for a peer that Sybils have invented; it never responds.
        let peer = self.world.index_of(to);
        match peer.and_then(|peer| Some((peer, self.exchange(peer)?))) {
            Some((peer, at)) => {
                self.put(at, EngineEvent::Answered { search, question, peer, asked, connected });
            }
            None => self.put(asked + self.peer_timeout, EngineEvent::Silent { search, peer: *to }),
        }
    }

    /// Time at which the response to a message sent now arrives; `None` if there is no response in
    /// time.
    pub(super) fn exchange(&mut self, peer: Index) -> Option<Instant> {
        let round_trip = self.world.round_trip(self.local, peer);
        let contact = self.world.contact(peer)?;
        let connect_time = if self.connected.contains(&contact.peer) {
            Duration::ZERO
        } else {
            round_trip * ROUND_TRIPS_TO_CONNECT
        };
        let arrives = self.now + connect_time + round_trip / 2;
        let is_present = self.world.is_present(peer, arrives.saturating_duration_since(self.epoch));
        (is_present && connect_time + round_trip <= self.peer_timeout)
            .then_some(arrives + round_trip / 2)
    }
}

/// The point that a request searches for.
pub(super) fn target_of(question: &KadQuery) -> Point {
    match question {
        KadQuery::FindNode(bytes) => Point::of_bytes(bytes),
        KadQuery::GetProviders(key) | KadQuery::HasProviderRecord(key, _) => Point::of_key(key),
    }
}

/// The network of an address.
fn network_of(address: &crate::Multiaddr) -> Option<IpGroup> {
    crate::address::ip_of(address).map(IpGroup::from_ip)
}
