//! Admission to the routing table: a pure decision about a peer and its bucket.
//!
//! Every lookup starts at peers of the table, so an attacker that fills the table controls the
//! results (an eclipse attack). Three rules make that expensive: graylisted peers are refused, an
//! unbound peer never evicts a bound one, and the peers of one network are limited.

use super::Config;
use crate::{
    AddressPolicy, Multiaddr, PeerId,
    address::{IpGroup, ip_of},
};
use std::collections::{HashMap, HashSet};

/// Default limit of peers of one network in a bucket: a tenth of it.
const GROUP_IN_BUCKET: usize = 2;

/// Default limit of peers of one network in the table. In a network of 10,000 nodes a table holds
/// about 200 peers.
const GROUP_IN_TABLE: usize = 10;

/// Why a peer is not admitted to the routing table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableRefusal {
    /// Its account is graylisted.
    Graylisted,
    /// It advertises no address that may be dialled.
    NoAddress,
    /// The limit of its network in the bucket is reached.
    GroupInBucket,
    /// The limit of its network in the table is reached.
    GroupInTable,
    /// The bucket is full, and no entry may be evicted for this peer.
    BucketFull,
    /// None of its advertised addresses could be reached.
    Unreachable,
    /// The queue of reachability checks is full.
    Unchecked,
}

/// All reasons, so that dashboards show them from the start.
pub(crate) const TABLE_REFUSALS: [TableRefusal; 7] = [
    TableRefusal::Graylisted,
    TableRefusal::NoAddress,
    TableRefusal::GroupInBucket,
    TableRefusal::GroupInTable,
    TableRefusal::BucketFull,
    TableRefusal::Unreachable,
    TableRefusal::Unchecked,
];

impl TableRefusal {
    /// The metric label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Graylisted => "graylisted",
            Self::NoAddress => "no_address",
            Self::GroupInBucket => "group_in_bucket",
            Self::GroupInTable => "group_in_table",
            Self::BucketFull => "bucket_full",
            Self::Unreachable => "unreachable",
            Self::Unchecked => "unchecked",
        }
    }
}

/// Limits of the table's size and of peers per network.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiversityLimits {
    /// Entries in a bucket.
    pub(super) bucket: usize,
    /// Entries of one network in a bucket; `None` is no limit.
    in_bucket: Option<usize>,
    /// Entries of one network in the whole table; `None` is no limit.
    in_table: Option<usize>,
}

impl DiversityLimits {
    pub(super) fn new(config: &Config, policy: AddressPolicy) -> Self {
        let default = |n| (policy == AddressPolicy::Global).then_some(n);
        Self {
            bucket: config.replication,
            in_bucket: config.max_group_in_bucket.or(default(GROUP_IN_BUCKET)),
            in_table: config.max_group_in_table.or(default(GROUP_IN_TABLE)),
        }
    }

    /// Whether peers are limited by network at all.
    pub(super) fn is_limited(&self) -> bool {
        self.in_bucket.is_some() || self.in_table.is_some()
    }
}

/// Number of other peers in the table by network, in the same bucket and in all.
#[derive(Debug, Default)]
pub(super) struct Groups {
    pub(super) bucket: HashMap<IpGroup, usize>,
    pub(super) table: HashMap<IpGroup, usize>,
}

impl Groups {
    /// Counts a peer of the table.
    pub(super) fn add(&mut self, groups: HashSet<IpGroup>, same_bucket: bool) {
        for group in groups {
            *self.table.entry(group).or_default() += 1;
            if same_bucket {
                *self.bucket.entry(group).or_default() += 1;
            }
        }
    }

    fn check_limits(&self, group: IpGroup, limits: DiversityLimits) -> Result<(), TableRefusal> {
        let full = |counts: &HashMap<IpGroup, usize>, limit: Option<usize>| {
            limit.is_some_and(|max| counts.get(&group).copied().unwrap_or_default() >= max)
        };
        if full(&self.bucket, limits.in_bucket) {
            return Err(TableRefusal::GroupInBucket);
        }
        if full(&self.table, limits.in_table) {
            return Err(TableRefusal::GroupInTable);
        }
        Ok(())
    }

    /// The addresses whose networks are below their limits. Refuses the peer if the network it
    /// connects from is full: unlike advertised addresses, that one cannot be forged.
    pub(super) fn allow(
        &self,
        from: Option<IpGroup>,
        addresses: Vec<Multiaddr>,
        limits: DiversityLimits,
    ) -> Result<Vec<Multiaddr>, TableRefusal> {
        if let Some(group) = from {
            self.check_limits(group, limits)?;
        }
        let mut refused = TableRefusal::NoAddress;
        let mut allowed = addresses;
        allowed.retain(|addr| match group_of(addr).map(|group| self.check_limits(group, limits)) {
            Some(Err(reason)) => {
                refused = reason;
                false
            }
            _ => true,
        });
        if allowed.is_empty() { Err(refused) } else { Ok(allowed) }
    }
}

/// The network of an address; `None` for a DNS name.
pub(super) fn group_of(addr: &Multiaddr) -> Option<IpGroup> {
    ip_of(addr).map(IpGroup::from_ip)
}

/// An entry of the bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct BucketEntry {
    pub(super) peer: PeerId,
    pub(super) bound: bool,
}

/// Slot for a new peer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BucketSlot {
    /// The bucket has a free slot.
    Free,
    /// The slot of this peer, which must be evicted.
    Evict(PeerId),
}

/// Selects the slot for a new peer in a bucket of `size` entries. `bucket` is in kad's order:
/// disconnected peers first, the one disconnected longest at the front. Only a bound peer evicts
/// another, the first unbound one.
pub(super) fn select_slot(
    bucket: &[BucketEntry],
    size: usize,
    bound: bool,
) -> Result<BucketSlot, TableRefusal> {
    if bucket.len() < size {
        return Ok(BucketSlot::Free);
    }
    if bound && let Some(unbound) = bucket.iter().find(|entry| !entry.bound) {
        return Ok(BucketSlot::Evict(unbound.peer));
    }
    Err(TableRefusal::BucketFull)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::peer;
    use proptest::prelude::*;

    fn entry(n: u8, bound: bool) -> BucketEntry {
        BucketEntry { peer: peer(n), bound }
    }

    fn addr(group: u8) -> Multiaddr {
        format!("/ip4/8.{group}.0.1/tcp/1").parse().unwrap()
    }

    #[test]
    fn only_bound_peers_evict_from_a_full_bucket() {
        let (bound, unbound) = (true, false);
        let select = |entries: &[BucketEntry], is_bound| select_slot(entries, 2, is_bound);
        assert_eq!(select(&[entry(1, bound)], unbound), Ok(BucketSlot::Free));
        let mixed = [entry(1, bound), entry(2, unbound)];
        assert_eq!(select(&mixed, unbound), Err(TableRefusal::BucketFull));
        assert_eq!(select(&mixed, bound), Ok(BucketSlot::Evict(peer(2))));
        let all_bound = [entry(1, bound), entry(2, bound)];
        assert_eq!(select(&all_bound, bound), Err(TableRefusal::BucketFull));
    }

    #[test]
    fn network_limits_default_to_public_networks() {
        let config = Config::default();
        assert!(DiversityLimits::new(&config, AddressPolicy::Global).is_limited());
        assert!(!DiversityLimits::new(&config, AddressPolicy::Any).is_limited());
        let config = Config { max_group_in_table: Some(3), ..config };
        assert!(DiversityLimits::new(&config, AddressPolicy::Any).is_limited());
    }

    #[test]
    fn addresses_in_full_networks_are_refused() {
        let limits = DiversityLimits { bucket: 20, in_bucket: Some(1), in_table: Some(2) };
        let group = |n| group_of(&addr(n)).unwrap();
        let mut groups = Groups::default();
        groups.add(HashSet::from([group(1)]), true);
        groups.add(HashSet::from([group(2)]), false);
        groups.add(HashSet::from([group(2)]), false);
        let allow = |from: Option<u8>, advertised: &[u8]| {
            groups.allow(from.map(group), advertised.iter().map(|n| addr(*n)).collect(), limits)
        };
        assert_eq!(allow(None, &[1]), Err(TableRefusal::GroupInBucket));
        assert_eq!(allow(None, &[2]), Err(TableRefusal::GroupInTable));
        assert_eq!(allow(None, &[1, 3, 2]), Ok(vec![addr(3)]));
        assert_eq!(allow(Some(1), &[3]), Err(TableRefusal::GroupInBucket));
        assert_eq!(allow(Some(3), &[]), Err(TableRefusal::NoAddress));
        let dns_address: Multiaddr = "/dns/a.org/tcp/1".parse().unwrap();
        assert_eq!(
            groups.allow(Some(group(3)), vec![dns_address.clone()], limits),
            Ok(vec![dns_address])
        );
    }

    proptest! {
        #[test]
        fn unbound_peer_never_evicts_a_bound_one(
            bucket in proptest::collection::vec(any::<bool>(), 1..20), bound: bool,
        ) {
            let bucket: Vec<BucketEntry> =
                bucket.into_iter().zip(1u8..).map(|(bound, n)| entry(n, bound)).collect();
            match select_slot(&bucket, bucket.len(), bound) {
                Ok(BucketSlot::Evict(peer)) => {
                    let evicted = bucket.iter().find(|entry| entry.peer == peer);
                    prop_assert!(bound && !evicted.unwrap().bound);
                }
                Ok(BucketSlot::Free) => panic!("it is full"),
                Err(reason) => {
                    prop_assert_eq!(reason, TableRefusal::BucketFull);
                    prop_assert!(!bound || bucket.iter().all(|entry| entry.bound));
                }
            }
        }

        /// No network ever exceeds its limits, whatever addresses peers advertise.
        #[test]
        fn networks_stay_within_their_limits(
            advertised in proptest::collection::vec(
                (any::<bool>(), 0..5u8, proptest::collection::vec(0..5u8, 1..4)), 1..60,
            ),
        ) {
            let limits = DiversityLimits { bucket: 20, in_bucket: Some(2), in_table: Some(5) };
            let mut groups = Groups::default();
            for (same_bucket, from, advertised) in advertised {
                let from = group_of(&addr(from));
                let addresses = advertised.into_iter().map(addr).collect();
                // The limit per bucket does not apply to a peer of another bucket.
                let bucket = std::mem::take(&mut groups.bucket);
                if same_bucket {
                    groups.bucket = bucket.clone();
                }
                let allowed = groups.allow(from, addresses, limits);
                groups.bucket = bucket;
                if let Ok(allowed) = allowed {
                    let networks = allowed.iter().filter_map(group_of).chain(from).collect();
                    groups.add(networks, same_bucket);
                }
                prop_assert!(groups.bucket.values().all(|count| *count <= 2));
                prop_assert!(groups.table.values().all(|count| *count <= 5));
            }
        }
    }
}
