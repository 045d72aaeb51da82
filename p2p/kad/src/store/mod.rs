//! The provider records of this node: for its own keys, and those received from other peers.
//!
//! The store is in memory only, since kad calls it while polling the swarm. Value records are
//! refused, as nothing here uses them. Time is passed in, except through kad's trait, which has no
//! such parameter.
//!
//! Eviction depends on reputation. The node's own keys have no part in it. When a key, the provider
//! table or the whole store is full, a provider bound to an account evicts an unbound one. When the
//! whole store is full, the provider with the most records loses one to a provider of equal rank.
//! So a flood from one peer costs that peer's records, and a flood from a thousand unbound peers
//! costs those of unbound peers.

mod limits;
mod providers;
mod rate_limiter;
mod records;
#[cfg(test)]
mod tests;

use super::{
    Key,
    disk::{PersistedRecord, PersistedState},
    presence_query::{self, PresenceQuery},
};
use crate::{
    AddressPolicy, Multiaddr, OverlayKey, PeerId, Standing,
    identity::{key_of, peer_id_of},
};
use libp2p::{
    kad::{
        ProviderRecord, Record, RecordKey,
        store::{Error, RecordStore, Result as StoreResult},
    },
    multiaddr::Protocol,
};
pub(super) use limits::{MAX_ADDRESS_BYTES, MAX_ADDRESSES};
pub use limits::{RecordRefusal, StoreLimits};
use providers::{Provider, Providers};
use rate_limiter::ProviderRateLimiter;
use records::Records;
use std::{
    borrow::Cow,
    collections::HashSet,
    iter::Empty,
    time::{Duration, Instant},
};

/// Rank of a provider for eviction, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ProviderRank {
    /// Its account is graylisted.
    Graylisted,
    /// It is not bound to an account.
    Unbound,
    /// It is bound to an account.
    Bound,
}

impl ProviderRank {
    /// The rank that follows from the reputation of the overlay key.
    pub fn of(standing: Option<Standing>) -> Self {
        match standing {
            None => Self::Unbound,
            Some(standing) if standing.graylisted() => Self::Graylisted,
            Some(_) => Self::Bound,
        }
    }
}

/// Metric labels of [`RemovedCounts::displaced`], so that dashboards show them from the start.
pub(crate) const DISPLACED: [&str; 4] = ["per_key", "providers", "total", "graylisted"];

/// Metric labels of [`RemovedCounts::addresses`], so that dashboards show them from the start.
pub(crate) const OMITTED_ADDRESSES: [&str; 3] = ["not_allowed", "too_long", "surplus"];

/// Records removed since the last call of [`Store::take_removed`], by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RemovedCounts {
    /// Expired records.
    pub(crate) expired: u64,
    /// Evicted by a provider of a higher rank for the same key.
    pub(crate) for_key: u64,
    /// Evicted because the provider table was full.
    pub(crate) for_provider: u64,
    /// Evicted because the store was full.
    pub(crate) for_total: u64,
    /// Records of graylisted providers.
    pub(crate) graylisted: u64,
    /// Addresses omitted from stored records, in the order of their metric labels.
    omitted: [u64; 3],
}

impl RemovedCounts {
    /// Evicted records by metric label.
    pub(crate) fn displaced(&self) -> impl Iterator<Item = (&'static str, u64)> {
        DISPLACED.into_iter().zip([
            self.for_key,
            self.for_provider,
            self.for_total,
            self.graylisted,
        ])
    }

    /// Omitted addresses by metric label.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&'static str, u64)> {
        OMITTED_ADDRESSES.into_iter().zip(self.omitted)
    }
}

/// The record store.
#[derive(Debug)]
pub struct Store {
    local: PeerId,
    limits: StoreLimits,
    policy: AddressPolicy,
    /// Lifetime of a record, in tenths of a second.
    ttl: u32,
    /// Origin of the records' times.
    started_at: Instant,
    /// Time since then for which the machine was suspended, in tenths of a second; `Instant` does
    /// not include it.
    suspended: u32,
    /// Keys that this node provides, bounded by the limits of the announcer.
    own: HashSet<Key>,
    records: Records,
    providers: Providers,
    rate_limiter: ProviderRateLimiter,
    removed: RemovedCounts,
}

impl Store {
    /// An empty store of the node `local`, whose records expire after `ttl`.
    pub fn new(
        local: PeerId,
        limits: StoreLimits,
        policy: AddressPolicy,
        ttl: Duration,
        now: Instant,
    ) -> Self {
        Self {
            local,
            rate_limiter: ProviderRateLimiter::new(&limits),
            limits,
            policy,
            ttl: tenths(ttl),
            started_at: now,
            suspended: 0,
            own: HashSet::new(),
            records: Records::new(),
            providers: Providers::default(),
            removed: RemovedCounts::default(),
        }
    }

    fn tenths_at(&self, now: Instant) -> u32 {
        tenths(now.saturating_duration_since(self.started_at)).saturating_add(self.suspended)
    }

    /// Adds time for which the machine was suspended, so that records age by it. It is capped at
    /// one lifetime, after which all records have expired; a larger step, as when a wrong clock is
    /// corrected by years, makes no difference.
    pub(crate) fn add_suspended_time(&mut self, time: Duration) {
        self.suspended = self.suspended.saturating_add(tenths(time).min(self.ttl));
    }

    fn time_of(&self, tenths: u32) -> Instant {
        self.started_at + Duration::from_millis(100) * tenths.saturating_sub(self.suspended)
    }

    /// Stores a record that `provider` itself has sent, without addresses that the policy does not
    /// allow or that are too long. A known record is renewed even if a new one would be refused.
    ///
    /// # Errors
    /// The reason for which the record is refused.
    pub fn add(
        &mut self,
        key: &RecordKey,
        provider: &PeerId,
        addresses: &[Multiaddr],
        rank: ProviderRank,
        now: Instant,
    ) -> Result<(), RecordRefusal> {
        let provider_key = key_of(provider).ok_or(RecordRefusal::ForeignProvider)?;
        if rank == ProviderRank::Graylisted {
            return Err(RecordRefusal::Graylisted);
        }
        if !self.rate_limiter.take(&provider_key, rank, now) {
            return Err(RecordRefusal::Rate);
        }
        let key = Key::from_record_key(key).ok_or(RecordRefusal::KeySize)?;
        let expires = self.tenths_at(now).saturating_add(self.ttl);
        let number = self.put(key, &provider_key, rank, expires)?;
        let (allowed, omitted) = self.filter_addresses(addresses);
        for (counted, more) in self.removed.omitted.iter_mut().zip(omitted) {
            *counted += more;
        }
        self.set_addresses(number, &allowed);
        Ok(())
    }

    /// Stores a record until `expires`, which must be no earlier than that of any other record.
    /// Returns the provider's number.
    fn put(
        &mut self,
        key: Key,
        provider: &OverlayKey,
        rank: ProviderRank,
        expires: u32,
    ) -> Result<u32, RecordRefusal> {
        let number = self.providers.number(provider);
        if let Some(number) = number {
            self.providers.set_rank(number, rank);
            if let Some((id, _)) = self.records.find(&key, number) {
                if let Some(provider) = self.providers.get_mut(number) {
                    self.records.renew(id, expires, &mut provider.records);
                }
                return Ok(number);
            }
        }
        let peer = peer_id_of(provider).ok_or(RecordRefusal::ForeignProvider)?;
        self.make_room(&key, number, rank)?;
        let number = number.unwrap_or_else(|| self.providers.add(*provider, peer, rank));
        // It was found or added above.
        let entry = self.providers.get_mut(number).ok_or(RecordRefusal::Providers)?;
        let count = entry.count() + 1;
        self.records.insert(key, number, expires, &mut entry.records);
        self.providers.set_count(number, count);
        Ok(number)
    }

    /// Evicts records if necessary for a new one of the provider `number`, which is `None` for a
    /// new provider.
    fn make_room(
        &mut self,
        key: &Key,
        number: Option<u32>,
        rank: ProviderRank,
    ) -> Result<(), RecordRefusal> {
        let count = number.and_then(|n| self.providers.get(n)).map_or(0, Provider::count);
        if usize::try_from(count).is_ok_and(|count| count >= self.limits.per_provider) {
            return Err(RecordRefusal::PerProvider);
        }
        let full = self.records.of_key(key).count() >= self.limits.per_key;
        let key_victim = match full {
            true => Some(self.select_victim_of_key(key, rank).ok_or(RecordRefusal::PerKey)?),
            false => None,
        };
        let full = number.is_none() && self.providers.len() >= self.limits.providers;
        let provider_victim = match full {
            true => Some(self.providers.smallest_below(rank).ok_or(RecordRefusal::Providers)?),
            false => None,
        };
        let full = self.records.len() >= self.limits.total;
        let total_victim = match full && key_victim.is_none() && provider_victim.is_none() {
            true => Some(
                self.providers.select_eviction_victim(rank, count).ok_or(RecordRefusal::Total)?,
            ),
            false => None,
        };
        // Nothing was evicted before this point, so a refusal has no effect.
        if let Some(id) = key_victim {
            self.drop_record(id);
            self.removed.for_key += 1;
        }
        if let Some(number) = provider_victim {
            // The provider with the fewest records has at most `total / providers`, 27 by default,
            // unless it is one of few unbound ones.
            while let Some(id) = self.providers.get(number).and_then(|p| p.records.first()) {
                self.drop_record(id);
                self.removed.for_provider += 1;
            }
        }
        if let Some(number) = total_victim
            && let Some(id) = self.providers.get(number).and_then(|p| p.records.first())
        {
            self.drop_record(id);
            self.removed.for_total += 1;
        }
        Ok(())
    }

    /// The record of a key to evict for a provider of `rank`: of the lowest rank, the one that
    /// expires first.
    fn select_victim_of_key(&self, key: &Key, rank: ProviderRank) -> Option<u32> {
        let ranked = self.records.of_key(key).filter_map(|(id, slot)| {
            let held_rank = self.providers.get(slot.provider())?.rank();
            (held_rank < rank).then_some((held_rank, slot.expires(), id))
        });
        ranked.min().map(|(.., id)| id)
    }

    /// The addresses that are stored, and the number of those that are not: not allowed, too long,
    /// surplus.
    fn filter_addresses<'a>(&self, addresses: &'a [Multiaddr]) -> (Vec<&'a Multiaddr>, [u64; 3]) {
        let (policy, max) = (self.policy, self.limits.addresses.min(MAX_ADDRESSES));
        let [mut not_allowed, mut too_long, mut surplus] = [0; 3];
        let mut allowed = Vec::with_capacity(max);
        for address in addresses {
            if address.len() > MAX_ADDRESS_BYTES {
                too_long += 1;
            } else if !policy.allows(address) && !policy.allows_circuit(address) {
                not_allowed += 1;
            } else if allowed.len() >= max {
                surplus += 1;
            } else {
                allowed.push(address);
            }
        }
        (allowed, [not_allowed, too_long, surplus])
    }

    fn set_addresses(&mut self, number: u32, allowed: &[&Multiaddr]) {
        let Some(provider) = self.providers.get_mut(number) else { return };
        if !allowed.iter().copied().eq(&provider.addresses) {
            provider.addresses = allowed.iter().copied().cloned().collect();
        }
    }

    /// Updates the addresses of a provider that has records here. An empty list is ignored: a
    /// provider that has just lost its relay reservation would be unreachable until it reprovides
    /// its keys.
    pub(crate) fn update_addresses(&mut self, provider: &PeerId, addresses: &[Multiaddr]) {
        let Some(number) = key_of(provider).and_then(|key| self.providers.number(&key)) else {
            return;
        };
        let (allowed, _) = self.filter_addresses(addresses);
        if !allowed.is_empty() {
            self.set_addresses(number, &allowed);
        }
    }

    /// The stored addresses of a provider.
    pub(crate) fn addresses_of(&self, provider: &PeerId) -> &[Multiaddr] {
        let number = key_of(provider).and_then(|key| self.providers.number(&key));
        let provider = number.and_then(|number| self.providers.get(number));
        provider.map(|provider| provider.addresses.as_slice()).unwrap_or_default()
    }

    /// Adds a key that this node provides.
    pub fn provide(&mut self, key: Key) {
        self.own.insert(key);
    }

    /// Removes a key that this node no longer provides.
    pub fn stop_providing(&mut self, key: &Key) {
        self.own.remove(key);
    }

    /// The unexpired providers of a key, with this node first if it is one.
    pub fn providers_at(&self, key: &Key, now: Instant) -> Vec<ProviderRecord> {
        // kad adds this node's addresses to its responses.
        let own = self
            .own
            .contains(key)
            .then(|| ProviderRecord::new(key.record_key(), self.local, Vec::new()));
        let at = self.tenths_at(now);
        let others = self.records.of_key(key).filter(|(_, slot)| slot.expires() > at);
        let others = others.filter_map(|(_, slot)| {
            let provider = self.providers.get(slot.provider())?;
            (provider.rank() > ProviderRank::Graylisted).then(|| ProviderRecord {
                key: key.record_key(),
                provider: provider.peer,
                expires: Some(self.time_of(slot.expires())),
                addresses: provider.addresses.clone(),
            })
        });
        own.into_iter().chain(others).collect()
    }

    /// Answers a presence query: which of a provider's records this node received within the given
    /// time. 400 keys take 0.1 ms.
    pub(crate) fn answer_presence_query(&self, query: &PresenceQuery, now: Instant) -> Vec<u8> {
        let number = self.providers.number(&query.provider);
        // Expiry of a record that is received now.
        let newest = self.tenths_at(now).saturating_add(self.ttl);
        let since = newest.saturating_sub(tenths(query.within));
        let is_present = |key: &Key| {
            let record = number.and_then(|number| self.records.find(key, number));
            record.is_some_and(|(_, slot)| slot.expires() >= since)
        };
        presence_query::to_bits(query.keys.iter().map(is_present))
    }

    /// Removes expired records and those of graylisted providers, at most `max` per call so that
    /// the swarm does not stall. Returns the number of removed records.
    pub fn expire(&mut self, now: Instant, max: usize) -> usize {
        self.rate_limiter.expire(now);
        let at = self.tenths_at(now);
        let mut dropped = 0;
        while dropped < max {
            let first = self.providers.graylisted().and_then(|number| self.providers.get(number));
            if let Some(id) = first.and_then(|provider| provider.records.first()) {
                self.drop_record(id);
                self.removed.graylisted += 1;
            } else if let Some(id) = self.records.oldest()
                && self.records.get(id).is_some_and(|slot| slot.expires() <= at)
            {
                self.drop_record(id);
                self.removed.expired += 1;
            } else {
                break;
            }
            dropped += 1;
        }
        dropped
    }

    /// Applies changed reputation, in at most as many steps as there are providers.
    pub fn on_reputation(&mut self, rank: impl Fn(&OverlayKey) -> ProviderRank) {
        let changed = self.providers.iter().filter_map(|(number, provider)| {
            Some((number, rank(&provider.key))).filter(|(_, after)| *after != provider.rank())
        });
        let changed: Vec<_> = changed.collect();
        for (number, rank) in changed {
            self.providers.set_rank(number, rank);
        }
    }

    fn drop_record(&mut self, id: u32) {
        let Some(slot) = self.records.get(id) else { return };
        let number = slot.provider();
        let Some(provider) = self.providers.get_mut(number) else { return };
        let count = provider.count() - 1;
        self.records.remove(id, &mut provider.records);
        match count {
            0 => self.providers.remove(number),
            _ => self.providers.set_count(number, count),
        }
    }

    /// Number of records stored for other peers.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Whether no record is stored for other peers.
    pub fn is_empty(&self) -> bool {
        self.records.len() == 0
    }

    /// Takes the counts of records removed since the last call.
    pub(crate) fn take_removed(&mut self) -> RemovedCounts {
        std::mem::take(&mut self.removed)
    }

    /// Restores saved records, as far as the current limits and ranks allow. None lives longer than
    /// a new one, even if the clock was set back.
    pub(crate) fn restore(
        &mut self,
        state: &mut PersistedState,
        rank: impl Fn(&OverlayKey) -> ProviderRank,
        now: Instant,
        now_ms: u64,
    ) {
        // The lists are ordered by expiry.
        state.records.sort_unstable_by_key(|record| record.expires_ms);
        let (at, local) = (self.tenths_at(now), key_of(&self.local));
        for PersistedRecord { key, provider, expires_ms } in state.records.drain(..) {
            let remaining = tenths(Duration::from_millis(expires_ms.saturating_sub(now_ms)));
            let rank = rank(&provider);
            if remaining > 0 && Some(provider) != local && rank > ProviderRank::Graylisted {
                let _ = self.put(key, &provider, rank, at.saturating_add(remaining.min(self.ttl)));
            }
        }
        for (provider, addresses) in state.providers.drain(..) {
            if let Some(number) = self.providers.number(&provider) {
                let (allowed, _) = self.filter_addresses(&addresses);
                self.set_addresses(number, &allowed);
            }
        }
    }

    /// Copies the records and their providers, to be saved.
    pub(crate) fn to_persisted(&self, now: Instant, now_ms: u64) -> PersistedState {
        let at = self.tenths_at(now);
        let records = self.records.ids().filter_map(|id| {
            let slot = self.records.get(id)?;
            let expires_ms = now_ms + u64::from(slot.expires().checked_sub(at)?) * 100;
            let provider = self.providers.get(slot.provider())?.key;
            Some(PersistedRecord { key: *slot.key(), provider, expires_ms })
        });
        let providers =
            self.providers.iter().map(|(_, it)| (it.key, it.addresses.clone())).collect();
        PersistedState { records: records.collect(), providers, ..PersistedState::default() }
    }
}

fn tenths(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis() / 100).unwrap_or(u32::MAX)
}

impl RecordStore for Store {
    type RecordsIter<'a> = Empty<Cow<'a, Record>>;
    type ProvidedIter<'a> = Empty<Cow<'a, ProviderRecord>>;

    /// There are no value records. The name is either that of a provider's record, see
    /// [`Key::presence_name`], for which an empty value with the record's expiry is returned; or a
    /// [`PresenceQuery`] for the recently received records of a provider.
    fn get(&self, name: &RecordKey) -> Option<Cow<'_, Record>> {
        if let Some(query) = PresenceQuery::decode(name.as_ref()) {
            // The name of a presence query is too long to be returned.
            return Some(Cow::Owned(Record {
                key: RecordKey::new(&[]),
                value: self.answer_presence_query(&query, Instant::now()),
                publisher: None,
                expires: None,
            }));
        }
        let (key, provider) = Key::from_presence_name(name)?;
        let (_, slot) = self.records.find(&key, self.providers.number(&provider)?)?;
        let expires = Some(self.time_of(slot.expires()));
        Some(Cow::Owned(Record { key: name.clone(), value: Vec::new(), publisher: None, expires }))
    }

    fn put(&mut self, _: Record) -> StoreResult<()> {
        Err(Error::MaxRecords)
    }

    fn remove(&mut self, _: &RecordKey) {}

    fn records(&self) -> Self::RecordsIter<'_> {
        std::iter::empty()
    }

    /// kad does not call this: it passes records of other peers on for [`Store::add`], and the
    /// announcer publishes this node's keys.
    fn add_provider(&mut self, _: ProviderRecord) -> StoreResult<()> {
        Err(Error::MaxProvidedKeys)
    }

    /// kad omits a provider from its responses if the record has no address and the provider is not
    /// in the routing table. A provider behind a NAT would never be found, so an address with only
    /// its PeerId is returned instead.
    fn providers(&self, key: &RecordKey) -> Vec<ProviderRecord> {
        let Some(key) = Key::from_record_key(key) else { return Vec::new() };
        let mut providers = self.providers_at(&key, Instant::now());
        for record in &mut providers {
            if record.addresses.is_empty() && record.provider != self.local {
                record.addresses.push(Multiaddr::empty().with(Protocol::P2p(record.provider)));
            }
        }
        providers
    }

    /// Only republishing by kad reads this, which is disabled.
    fn provided(&self) -> Self::ProvidedIter<'_> {
        std::iter::empty()
    }

    fn remove_provider(&mut self, key: &RecordKey, provider: &PeerId) {
        let Some(key) = Key::from_record_key(key) else { return };
        let number = key_of(provider).and_then(|provider| self.providers.number(&provider));
        if let Some((id, _)) = number.and_then(|number| self.records.find(&key, number)) {
            self.drop_record(id);
        }
    }
}
