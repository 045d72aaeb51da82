//! The providers of the stored records, ordered by rank and number of records.

use super::{
    ProviderRank,
    records::{List, at},
};
use crate::{Multiaddr, OverlayKey, PeerId};
use std::collections::{BTreeSet, HashMap};

/// A provider. At most 800 bytes, including its addresses and its entries in three tables.
#[derive(Debug)]
pub(super) struct Provider {
    pub(super) key: OverlayKey,
    pub(super) peer: PeerId,
    pub(super) addresses: Vec<Multiaddr>,
    /// Its records, ordered by expiry.
    pub(super) records: List,
    rank: ProviderRank,
    count: u32,
}

impl Provider {
    pub(super) fn rank(&self) -> ProviderRank {
        self.rank
    }

    /// Number of its records.
    pub(super) fn count(&self) -> u32 {
        self.count
    }
}

/// All providers. Each keeps its number while it has records.
#[derive(Debug, Default)]
pub(super) struct Providers {
    entries: Vec<Option<Provider>>,
    free: Vec<u32>,
    numbers: HashMap<OverlayKey, u32>,
    /// Ordered by rank, lowest first, then by number of records.
    ranked: BTreeSet<(ProviderRank, u32, u32)>,
}

impl Providers {
    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn number(&self, key: &OverlayKey) -> Option<u32> {
        self.numbers.get(key).copied()
    }

    pub(super) fn get(&self, number: u32) -> Option<&Provider> {
        self.entries.get(at(number))?.as_ref()
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Provider> {
        self.entries.get_mut(at(number))?.as_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Provider)> {
        (0..).zip(&self.entries).filter_map(|(number, entry)| Some((number, entry.as_ref()?)))
    }

    /// Adds a provider without records and returns its number.
    pub(super) fn add(&mut self, key: OverlayKey, peer: PeerId, rank: ProviderRank) -> u32 {
        let provider =
            Provider { key, peer, addresses: Vec::new(), records: List::default(), rank, count: 0 };
        let number = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            // The configured limit is far below 2^32.
            u32::try_from(self.entries.len() - 1).unwrap_or(u32::MAX)
        });
        if let Some(entry) = self.entries.get_mut(at(number)) {
            *entry = Some(provider);
        }
        self.numbers.insert(key, number);
        self.ranked.insert((rank, 0, number));
        number
    }

    pub(super) fn remove(&mut self, number: u32) {
        let Some(provider) = self.entries.get_mut(at(number)).and_then(Option::take) else {
            return;
        };
        self.numbers.remove(&provider.key);
        self.ranked.remove(&(provider.rank, provider.count, number));
        self.free.push(number);
    }

    /// Sets the number of its records.
    pub(super) fn set_count(&mut self, number: u32, count: u32) {
        let Some(provider) = self.get_mut(number) else { return };
        let (rank, before) = (provider.rank, std::mem::replace(&mut provider.count, count));
        self.ranked.remove(&(rank, before, number));
        self.ranked.insert((rank, count, number));
    }

    /// Sets its rank.
    pub(super) fn set_rank(&mut self, number: u32, rank: ProviderRank) {
        let Some(provider) = self.get_mut(number) else { return };
        let (before, count) = (std::mem::replace(&mut provider.rank, rank), provider.count);
        self.ranked.remove(&(before, count, number));
        self.ranked.insert((rank, count, number));
    }

    /// A graylisted provider that still has records.
    pub(super) fn graylisted(&self) -> Option<u32> {
        let (rank, _, number) = self.ranked.first()?;
        (*rank == ProviderRank::Graylisted).then_some(*number)
    }

    /// The provider with the fewest records in the lowest rank, if that is below `rank`.
    pub(super) fn smallest_below(&self, rank: ProviderRank) -> Option<u32> {
        self.ranked.first().filter(|(worst, ..)| *worst < rank).map(|(.., number)| *number)
    }

    /// The provider that loses a record when the store is full and a provider of `rank` with
    /// `count` records adds one: in the lowest rank, the one with the most records. At equal rank
    /// it must keep at least as many as the other provider then has, so that two do not evict each
    /// other in turn.
    pub(super) fn select_eviction_victim(&self, rank: ProviderRank, count: u32) -> Option<u32> {
        let (worst, ..) = self.ranked.first()?;
        let largest = self.ranked.range(..=(*worst, u32::MAX, u32::MAX)).next_back()?;
        let (_, largest_count, number) = largest;
        (*worst < rank || (*worst == rank && *largest_count > count + 1)).then_some(*number)
    }
}

#[cfg(test)]
mod tests {
    use super::{ProviderRank::*, *};
    use crate::identity::peer_id_of;

    fn providers(list: &[(ProviderRank, u32)]) -> Providers {
        let mut providers = Providers::default();
        for (n, (rank, count)) in (1u8..).zip(list) {
            let key = [n; 32];
            let number = providers.add(key, peer_id_of(&key).unwrap(), *rank);
            providers.set_count(number, *count);
        }
        providers
    }

    #[test]
    fn largest_provider_of_the_lowest_rank_is_evicted() {
        let all = [(Bound, 9), (Unbound, 5), (Unbound, 3)];
        let mut table = providers(&all);
        assert_eq!(table.select_eviction_victim(Bound, 8), Some(1));
        assert_eq!(table.select_eviction_victim(Unbound, 3), Some(1));
        assert_eq!(
            table.select_eviction_victim(Unbound, 4),
            None,
            "they would evict each other in turn"
        );
        assert_eq!(table.smallest_below(Bound), Some(2));
        assert_eq!(table.smallest_below(Unbound), None);
        table.set_rank(0, Graylisted);
        assert_eq!(table.graylisted(), Some(0));
        assert_eq!(table.select_eviction_victim(Unbound, 99), Some(0));
        for number in [1, 2] {
            table.remove(number);
        }
        table.set_rank(0, Bound);
        assert_eq!(
            table.select_eviction_victim(Bound, 7),
            Some(0),
            "bound providers are compared by size too"
        );
        assert_eq!(table.select_eviction_victim(Unbound, 0), None);
        assert_eq!((table.len(), table.numbers.len(), table.ranked.len()), (1, 1, 1));
    }
}
