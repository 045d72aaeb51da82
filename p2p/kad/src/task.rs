//! The driver's part of the directory: handles commands and events, runs lookups and announces
//! keys.

use super::{
    Command, Config, DhtMetrics, ProviderRank, Status, Store, SweepCounts, admission,
    announce::Announcer,
    client::{self, Receipt, Reply},
    disk::DiskHandle,
    keyspace::Point,
    lookup::Outcome,
    lookup_manager::{Finished, LookupManager, Purpose, failure_of},
    routing::{self, IdentifiedPeer},
    rpc::Contact,
};
use crate::{
    AddressPolicy, Multiaddr, PeerId, Protocols, Reputation,
    address::{CircuitHint, is_circuit, strip_peer_id},
    identity::key_of,
    metrics_builder::gauge,
};
use libp2p::kad::{self, Event, InboundRequest, Mode};
use std::{
    collections::VecDeque,
    num::NonZeroUsize,
    sync::Arc,
    time::{Duration, Instant},
};

/// kad with this crate's record store.
pub(crate) type Behaviour = kad::Behaviour<Store>;

/// The two behaviours of the directory: kad serves requests and holds the routing table, the client
/// sends requests.
pub struct Behaviours<'a> {
    /// Serves requests and holds the routing table.
    pub kad: &'a mut Behaviour,
    /// Sends requests.
    pub client: &'a mut client::Behaviour,
}

/// Maximum records expired in one turn of the loop: 1,000 take well under 1 ms.
const EXPIRE_PER_TICK: usize = 1000;

/// Minimum lead of the wall clock over the monotonic one that counts as a suspension of the machine.
const MIN_SUSPENSION: Duration = Duration::from_secs(60);

/// Results for other parts of the overlay.
#[derive(Debug)]
pub enum Output {
    /// The lookup of a peer's addresses has ended with these, which the policy allows.
    Located(PeerId, Vec<Multiaddr>),
    /// A response listed circuit addresses of a provider.
    CircuitAddrs(CircuitHint),
}

/// The state of the directory.
pub struct Dht {
    pub(super) local: PeerId,
    pub(super) policy: AddressPolicy,
    pub(super) reputation: Arc<dyn Reputation>,
    pub(super) metrics: DhtMetrics,
    /// `None` if the directory is not persisted.
    pub(super) disk: Option<DiskHandle>,
    /// Whether records or announcements have changed since they were saved.
    pub(super) has_changed: bool,
    lookups: LookupManager,
    pub(super) announcer: Announcer,
    /// The announcer's counts that the metrics include.
    shown: SweepCounts,
    /// Both clocks at the last tick.
    clocks: Option<(Instant, u64)>,
    /// At most one per address lookup, whose number the service records limit, and 20 per response
    /// received in one turn.
    outputs: VecDeque<Output>,
    routing_table: usize,
    pub(super) routing: routing::TableManager,
}

/// Configures kad with this crate's record store and without republishing.
pub fn behaviour(
    local: PeerId,
    config: &Config,
    policy: AddressPolicy,
    protocols: &Protocols,
) -> Behaviour {
    let mut settings = kad::Config::new(protocols.kad());
    let positive = |n: usize| NonZeroUsize::new(n).unwrap_or(NonZeroUsize::MIN);
    settings
        .set_query_timeout(config.query_timeout)
        .set_substreams_timeout(config.peer_timeout)
        .set_parallelism(positive(config.parallelism))
        .set_replication_factor(positive(config.replication))
        .set_record_filtering(kad::StoreInserts::FilterBoth)
        .set_kbucket_size(positive(config.replication))
        .set_kbucket_inserts(kad::BucketInserts::Manual)
        .set_caching(kad::Caching::Disabled)
        .set_provider_record_ttl(Some(config.record_ttl))
        .set_provider_publication_interval(None)
        .set_replication_interval(None)
        .set_publication_interval(None)
        .set_periodic_bootstrap_interval(None);
    let now = Instant::now();
    let store = Store::new(local, config.store.clone(), policy, config.record_ttl, now);
    kad::Behaviour::with_config(local, store, settings)
}

impl Dht {
    /// The directory without keys, contacts or a database.
    pub fn new(
        local: PeerId,
        config: &Config,
        policy: AddressPolicy,
        reputation: Arc<dyn Reputation>,
        metrics: DhtMetrics,
    ) -> Self {
        let limits = admission::DiversityLimits::new(config, policy);
        let maintenance =
            routing::TableMaintenance::new(local, config.refresh, &config.table, Instant::now());
        let lookups = LookupManager::new(local, config, policy, metrics.clone());
        Self {
            local,
            policy,
            reputation,
            lookups,
            announcer: Announcer::new(config),
            shown: SweepCounts::default(),
            clocks: None,
            metrics,
            disk: None,
            has_changed: false,
            outputs: VecDeque::new(),
            routing_table: 0,
            routing: routing::TableManager::new(limits, policy, maintenance),
        }
    }

    /// Handles a command of the handle.
    pub fn on_command(
        &mut self,
        command: Command,
        mut behaviours: Behaviours<'_>,
        (now, now_ms): (Instant, u64),
    ) {
        match command {
            Command::Provide { key, class, answer } => {
                let provided = self.announcer.provide(key, class, (now, now_ms));
                if provided.is_ok() {
                    behaviours.kad.store_mut().provide(key);
                    self.lookups.queries.cache.forget(&key);
                }
                let _ = answer.send(provided);
            }
            Command::StopProviding { key, answer } => {
                behaviours.kad.store_mut().stop_providing(&key);
                self.lookups.queries.cache.forget(&key);
                let _ = answer.send(self.announcer.stop_providing(&key));
            }
            Command::Find { key, limit, answer } => {
                self.lookups.find(key, limit, answer, &mut behaviours, now);
            }
            Command::Status { answer } => {
                let _ = answer.send(self.status(behaviours.kad));
            }
        }
    }

    /// Looks up the addresses of a peer; ends in [`Output::Located`].
    pub fn locate(&mut self, peer: PeerId, mut behaviours: Behaviours<'_>, now: Instant) {
        self.lookups.closest(peer.to_bytes(), Purpose::Locate(peer), &mut behaviours, now);
    }

    /// Handles a peer that could not be reached or whose connection was lost.
    pub fn on_peer_unreachable(&mut self, peer: &PeerId, now: Instant) {
        self.lookups.queries.cache.lost(peer, now);
    }

    /// Starts due lookups and handles completed ones. Called after every turn of the loop.
    pub fn advance(&mut self, mut behaviours: Behaviours<'_>, now: Instant, now_ms: u64) {
        if let Some(target) = self.next_refresh(behaviours.kad, now) {
            self.lookups.closest(target, Purpose::Refresh, &mut behaviours, now);
        }
        for finished in self.lookups.advance(&mut behaviours, now) {
            if let Finished::Lookup(purpose, outcome) = &finished
                && outcome.responses > 0
                && let Some(point) = purpose.point()
            {
                self.routing.maintenance.on_lookup(&point, now);
            }
            match finished {
                Finished::Lookup(Purpose::Announce(_), outcome) => {
                    self.announce(outcome, behaviours.client, now)
                }
                Finished::Lookup(Purpose::Locate(peer), outcome) => {
                    self.outputs.push_back(Output::Located(peer, outcome.located));
                }
                Finished::Lookup(Purpose::Refresh, outcome) => {
                    if self.is_refreshing_neighbours() {
                        self.announcer.on_neighbours(
                            &Point::of_peer(&self.local),
                            &outcome.closest,
                            now,
                        );
                    }
                    self.refreshed(outcome.responses > 0, now);
                }
                // The lookup manager has answered the callers.
                Finished::Lookup(Purpose::Find(_), _) => {}
                Finished::Batch(round, result) => {
                    let (outcome, is_stored) = match result {
                        Ok(Reply::AddProviders(Receipt::Stored)) => ("kept", true),
                        Ok(Reply::AddProviders(Receipt::Crowded)) => ("crowded", true),
                        Ok(_) => ("missing", false),
                        Err(failure) => (failure.label(), false),
                    };
                    self.metrics.announce.batches.with_label_values(&[outcome]).inc();
                    self.announcer.on_sent(round, is_stored, (now, now_ms));
                    self.has_changed |= is_stored;
                    self.show_announcements();
                }
            }
        }
        if let Some(key) = self.announcer.next_lookup(now) {
            self.lookups.closest(
                key.as_bytes().to_vec(),
                Purpose::Announce(key),
                &mut behaviours,
                now,
            );
        }
    }

    /// Sends the keys of a round to the peers that its lookup has found.
    fn announce(&mut self, outcome: Outcome, client: &mut client::Behaviour, now: Instant) {
        let is_complete = failure_of(&outcome).is_none();
        let Some(batch) = self.announcer.on_closest(&outcome.closest, is_complete, now) else {
            return;
        };
        let keys = Arc::<[_]>::from(batch.keys);
        for peer in outcome.closest {
            self.lookups.send_provider_records(batch.round, peer, keys.clone(), client, now);
        }
    }

    /// Time of the next call of [`Self::advance`] if no event occurs.
    pub fn wakes_at(&self, client: &client::Behaviour, now: Instant) -> Option<Instant> {
        self.lookups.wakes_at(client, now).into_iter().chain(self.announcer.wakes_at(now)).min()
    }

    /// The next result for another part of the overlay.
    pub fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Handles the end of a client request.
    pub fn on_client(&mut self, event: client::Event, kad: &mut Behaviour, now: Instant) {
        if let Some(peer) = self.lookups.peer_of(event.id) {
            self.on_answered(&peer, event.result.as_ref().err().copied(), kad, now);
        }
        if let Ok(Reply::Query(answer)) = &event.result {
            let hints = answer.providers.iter().filter_map(|provider| {
                let circuits = provider.addresses.iter().filter(|addr| is_circuit(addr));
                let addresses: Vec<Multiaddr> = circuits.cloned().collect();
                let is_hint = !addresses.is_empty() && provider.peer != self.local;
                is_hint.then(|| CircuitHint { peer: provider.peer, addresses })
            });
            self.outputs.extend(hints.map(Output::CircuitAddrs));
        }
        self.lookups.on_event(event, now);
    }

    /// Handles an event of kad.
    pub fn on_event(&mut self, event: Event, kad: &mut Behaviour, now: Instant) {
        match event {
            Event::InboundRequest {
                request: InboundRequest::AddProvider { record: Some(record) },
            } => self.on_record(&record, kad, now),
            Event::RoutingUpdated { .. } => {
                self.routing.maintenance.changed = true;
                self.count_routing_table(kad, now);
            }
            Event::ModeChanged { new_mode } => {
                tracing::info!(
                    target: "nsn::directory",
                    mode = mode_label(new_mode),
                    "Kademlia mode changed"
                );
            }
            // Handled by kad itself; or routable peers, which enter the table after identify; or
            // kad's own queries, which `server` cancels.
            Event::OutboundQueryProgressed { .. }
            | Event::InboundRequest { .. }
            | Event::UnroutablePeer { .. }
            | Event::RoutablePeer { .. }
            | Event::PendingRoutablePeer { .. } => {}
        }
    }

    /// Stores a record received from a peer. kad has checked that the sender is the provider.
    fn on_record(&mut self, record: &kad::ProviderRecord, kad: &mut Behaviour, now: Instant) {
        let standing = key_of(&record.provider).and_then(|key| self.reputation.standing(&key));
        let (provider, rank) = (&record.provider, ProviderRank::of(standing));
        self.has_changed = true;
        let store = kad.store_mut();
        if let Err(reason) = store.add(&record.key, provider, &record.addresses, rank, now) {
            self.metrics.kad_records_refused.with_label_values(&[reason.label()]).inc();
            tracing::debug!(
                target: "nsn::directory",
                provider = %record.provider,
                reason = reason.label(),
                "provider record refused"
            );
        }
    }

    /// Handles the addresses that a peer with our kad protocol advertises; they replace its earlier
    /// ones.
    pub fn on_identified(
        &mut self,
        peer: &PeerId,
        identified: IdentifiedPeer<'_>,
        kad: &mut Behaviour,
        now: Instant,
    ) {
        let admitted = self.routing.identified(kad, peer, identified, &*self.reputation, now);
        if let Err(reason) = admitted {
            self.metrics.kad_routing_refused.with_label_values(&[reason.label()]).inc();
            tracing::debug!(
                target: "nsn::directory",
                %peer,
                reason = reason.label(),
                "peer not admitted to the routing table"
            );
        }
        self.count_routing_table(kad, now);
    }

    /// Applies changed reputation: graylisted peers leave the routing table.
    pub fn on_reputation(&mut self, kad: &mut Behaviour, now: Instant) {
        routing::remove_graylisted(kad, &*self.reputation);
        let reputation = &*self.reputation;
        kad.store_mut().on_reputation(|key| ProviderRank::of(reputation.standing(key)));
        self.count_routing_table(kad, now);
    }

    /// Removes a peer from the routing table.
    pub fn forget_peer(&mut self, peer: &PeerId, kad: &mut Behaviour, now: Instant) {
        if self.routing.forget(kad, peer) {
            self.count_routing_table(kad, now);
        }
    }

    /// Updates the addresses in a connected peer's records to those it advertises. Until it
    /// reprovides, its records would lead other peers to its old addresses.
    pub fn on_advertised_addresses(
        &mut self,
        peer: &PeerId,
        addresses: &[Multiaddr],
        kad: &mut Behaviour,
    ) {
        // Identify lists addresses in any order, so the peer's own choice for its records goes first.
        let stored = kad.store_mut().addresses_of(peer);
        let (chosen, others): (Vec<_>, Vec<_>) =
            addresses.iter().partition(|it| stored.contains(it));
        let ranked = client::rank_addresses(chosen.into_iter().chain(others));
        let addresses: Vec<Multiaddr> = ranked.into_iter().cloned().collect();
        kad.store_mut().update_addresses(peer, &addresses);
    }

    /// Addresses that this node returns for a peer, from provider records and the routing table.
    pub fn addresses_of(&self, peer: &PeerId, kad: &mut Behaviour) -> Vec<Multiaddr> {
        let mut addresses = Vec::new();
        for known in
            routing::table_addresses(kad, peer).iter().chain(kad.store_mut().addresses_of(peer))
        {
            let known = strip_peer_id(known);
            if !addresses.contains(&known) {
                addresses.push(known);
            }
        }
        addresses
    }

    pub(super) fn count_routing_table(&mut self, kad: &mut Behaviour, now: Instant) {
        let before = self.routing_table;
        self.routing_table = kad.kbuckets().map(|bucket| bucket.num_entries()).sum();
        self.metrics.kad_routing_table_size.set(gauge(self.routing_table));
        self.announcer.set_peers(self.routing_table);
        if self.routing_table > before {
            self.routing.on_growth(self.routing_table, now);
        }
    }

    /// Does the periodic work: expires and saves records, and checks the own addresses.
    pub fn on_tick(&mut self, behaviours: Behaviours<'_>, now: Instant, now_ms: u64) {
        let Behaviours { kad, client } = behaviours;
        if let Some((then, then_ms)) = self.clocks.replace((now, now_ms)) {
            let passed = Duration::from_millis(now_ms.saturating_sub(then_ms));
            let suspended = passed.saturating_sub(now.saturating_duration_since(then));
            if suspended >= MIN_SUSPENSION {
                kad.store_mut().add_suspended_time(suspended);
                self.announcer.on_resumed((now, now_ms));
            }
        }
        kad.store_mut().expire(now, EXPIRE_PER_TICK);
        let removed = kad.store_mut().take_removed();
        self.metrics.kad_records_expired.inc_by(removed.expired);
        for (reason, count) in removed.displaced() {
            self.metrics.kad_records_displaced.with_label_values(&[reason]).inc_by(count);
        }
        for (reason, count) in removed.addresses() {
            self.metrics.kad_addresses_left_out.with_label_values(&[reason]).inc_by(count);
        }
        self.maintain_table(kad, now);
        self.save(kad, now, now_ms);
        self.metrics.kad_records.set(gauge(kad.store_mut().len()));
        self.count_routing_table(kad, now);
        let own = key_of(&self.local).and_then(|key| self.reputation.standing(&key));
        let is_graylisted = own.is_some_and(|standing| standing.graylisted());
        self.has_changed |= self.announcer.set_graylisted(is_graylisted, now);
        self.announcer.on_tick(&client.advertised_addresses(), own.is_some(), now);
        self.show_announcements();
    }

    fn show_announcements(&mut self) {
        let status = self.announcer.status();
        self.metrics.announce.show(&status, &std::mem::replace(&mut self.shown, status.done));
    }

    /// The peers of the routing table closest to this node, closest first: at most 20.
    pub fn neighbours(&self, kad: &mut Behaviour) -> Vec<Contact> {
        routing::closest_contacts(kad, &self.local.to_bytes(), &self.local)
    }

    /// Peers in the routing table.
    pub fn routing_table(&self) -> usize {
        self.routing_table
    }

    /// The current status.
    pub fn status(&self, kad: &mut Behaviour) -> Status {
        let sweep = self.announcer.status();
        Status {
            mode: mode_label(kad.mode()),
            routing_table: self.routing_table,
            provided: sweep.kept + sweep.cached + sweep.application,
            unannounced: sweep.unannounced,
            sweep,
            records: kad.store_mut().len(),
            lookups: self.lookups.queries.in_flight(),
            waiting: self.lookups.queries.waiting(),
        }
    }
}

fn mode_label(mode: Mode) -> &'static str {
    match mode {
        Mode::Client => "client",
        Mode::Server => "server",
    }
}
