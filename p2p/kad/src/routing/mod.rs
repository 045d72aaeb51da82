//! Manages kad's routing table: which peers are admitted (decided by `admission`), with which
//! addresses, and when they are removed.
//!
//! kad itself only adds addresses. A peer that keeps advertising new ones would grow its entry
//! without limit, and responses that contain it beyond the size that kad decodes.
//!
//! A peer is admitted only after this node has reached it: by an earlier dial or, if the peer
//! connected by itself, by a dial to an advertised address ([`reachability_checks`]). A peer of the
//! table without recent contact is dialled again and removed after repeated failures ([`health`]).
//! Its slot goes to a reachable peer that found the bucket full before ([`replacement_cache`]).
//! Lookups near this node and in each bucket fill the table ([`refresh`]).

mod config;
mod health;
mod maintenance;
mod reachability_checks;
mod refresh;
mod replacement_cache;
mod task;

use super::{
    admission::{self, BucketEntry, BucketSlot, DiversityLimits, Groups, TableRefusal},
    task::Behaviour,
};
use crate::{
    AddressPolicy, Multiaddr, PeerId, Reputation,
    address::{IpGroup, strip_peer_id},
    client::rank_addresses,
    identity::key_of,
    rpc::Contact,
};
pub use config::Config;
use libp2p::kad::{KBucketKey, KadPeer, NodeStatus, RoutingUpdate};
use lru::LruCache;
pub use maintenance::IdentifiedPeer;
pub(super) use maintenance::TableMaintenance;
pub(crate) use maintenance::{DialOutcome, OUTCOMES};
pub(crate) use reachability_checks::Check;
pub use reachability_checks::CheckReason;
use std::{net::IpAddr, num::NonZeroUsize};
pub(crate) use task::REFRESHES;

/// Maximum addresses stored per peer.
pub(crate) const MAX_ADDRESSES: usize = 16;

/// Maximum encoded size of a peer's addresses in a response, in bytes: five over IPv4, or one of
/// maximum length.
///
/// kad rejects messages above 16 KiB. A response contains up to 20 closer peers and up to 20
/// providers, whose addresses kad takes from this table if their records have none: 2 * 20 * (320 +
/// 44 bytes of PeerId and framing) = 14.6 KB. This leaves 1.8 KB for the node's own addresses.
const MAX_BYTES: usize = 320;

/// Maximum peers whose network is remembered: more than the 256 buckets of 20 can hold.
const MAX_NETWORKS: NonZeroUsize = NonZeroUsize::new(8192).unwrap();

/// Tag and length of an encoded address, in bytes.
const FRAMING: usize = 3;

/// The addresses of a peer to store, ending in its PeerId as in kad. Skips addresses that exceed
/// the limit or name another peer.
fn allowed_addresses(
    peer: &PeerId,
    addresses: &[Multiaddr],
    policy: AddressPolicy,
) -> Vec<Multiaddr> {
    let mut remaining = MAX_BYTES;
    let mut accepted: Vec<Multiaddr> = Vec::new();
    // Ranked, so that a host with many IPv6 addresses keeps its IPv4 address.
    for address in rank_addresses(addresses.iter().filter(|a| policy.allows(a))) {
        if accepted.len() == MAX_ADDRESSES {
            break;
        }
        let Ok(address) = address.clone().with_p2p(*peer) else { continue };
        let len = address.len() + FRAMING;
        if len <= remaining && !accepted.contains(&address) {
            remaining -= len;
            accepted.push(address);
        }
    }
    accepted
}

/// Admits peers to kad's routing table and removes them.
pub(super) struct TableManager {
    limits: DiversityLimits,
    policy: AddressPolicy,
    /// The networks that peers of the table connect from, which kad does not store. Worst case:
    /// 8,192 entries of 200 bytes = 1.6 MB. Entries of other peers are ignored.
    networks: LruCache<PeerId, IpGroup>,
    pub(super) maintenance: TableMaintenance,
}

impl TableManager {
    pub(super) fn new(
        limits: DiversityLimits,
        policy: AddressPolicy,
        maintenance: TableMaintenance,
    ) -> Self {
        Self { limits, policy, networks: LruCache::sparse(MAX_NETWORKS), maintenance }
    }

    /// Admits a peer that is connected from `ip`, or refuses it with a reason. Its entry then has
    /// exactly the accepted addresses, or is removed.
    pub(super) fn admit(
        &mut self,
        kad: &mut Behaviour,
        peer: &PeerId,
        ip: Option<IpAddr>,
        addresses: &[Multiaddr],
        reputation: &dyn Reputation,
    ) -> Result<(), TableRefusal> {
        let decision = self.decide(kad, peer, ip, addresses, reputation);
        let stored = table_addresses(kad, peer);
        let (accepted, slot) = match decision {
            Ok(decision) => decision,
            Err(reason) => {
                kad.remove_peer(peer);
                return Err(reason);
            }
        };
        if let BucketSlot::Evict(evicted) = slot {
            kad.remove_peer(&evicted);
        }
        if let Some(ip) = ip {
            self.networks.push(*peer, IpGroup::from_ip(ip));
        }
        // Added before the old ones are removed: without any address the entry would lose its slot.
        for address in &accepted {
            if !matches!(kad.add_address(peer, address.clone()), RoutingUpdate::Success) {
                // kad would first dial the oldest peer of the bucket, which `server` prevents.
                kad.remove_peer(peer);
                return Err(TableRefusal::BucketFull);
            }
        }
        for outdated in stored.iter().filter(|address| !accepted.contains(address)) {
            kad.remove_address(peer, outdated);
        }
        Ok(())
    }

    /// Decides about a peer: its accepted addresses, and its slot in the bucket.
    fn decide(
        &self,
        kad: &mut Behaviour,
        peer: &PeerId,
        ip: Option<IpAddr>,
        addresses: &[Multiaddr],
        reputation: &dyn Reputation,
    ) -> Result<(Vec<Multiaddr>, BucketSlot), TableRefusal> {
        if graylisted(reputation, peer) {
            return Err(TableRefusal::Graylisted);
        }
        let mut accepted = allowed_addresses(peer, addresses, self.policy);
        if accepted.is_empty() {
            return Err(TableRefusal::NoAddress);
        }
        if self.limits.is_limited() {
            let groups = self.groups(kad, peer);
            accepted = groups.allow(ip.map(IpGroup::from_ip), accepted, self.limits)?;
        }
        let bucket = bucket(kad, peer, reputation);
        let slot = if bucket.iter().any(|entry| entry.peer == *peer) {
            BucketSlot::Free
        } else {
            admission::select_slot(&bucket, self.limits.bucket, bound(reputation, peer))?
        };
        Ok((accepted, slot))
    }

    /// The networks of all other peers in the table. Computed each time, since kad changes the
    /// table too; there are only a few hundred.
    fn groups(&self, kad: &mut Behaviour, peer: &PeerId) -> Groups {
        let own = kad.kbucket(*peer).map(|bucket| bucket.range());
        let mut groups = Groups::default();
        for bucket in kad.kbuckets() {
            let same_bucket = Some(bucket.range()) == own;
            for entry in bucket.iter() {
                let other = entry.node.key.preimage();
                if other != peer {
                    let advertised = entry.node.value.iter().filter_map(admission::group_of);
                    let from = self.networks.peek(other).copied();
                    groups.add(advertised.chain(from).collect(), same_bucket);
                }
            }
        }
        groups
    }
}

/// The peers in the table, and whether each is connected.
fn table_peers(kad: &mut Behaviour) -> Vec<(PeerId, bool)> {
    let mut peers = Vec::new();
    for bucket in kad.kbuckets() {
        peers.extend(
            bucket.iter().map(|it| (*it.node.key.preimage(), it.status == NodeStatus::Connected)),
        );
    }
    peers
}

/// Removes all peers that are graylisted now.
pub(super) fn remove_graylisted(kad: &mut Behaviour, reputation: &dyn Reputation) {
    for (peer, _) in table_peers(kad).iter().filter(|(peer, _)| graylisted(reputation, peer)) {
        kad.remove_peer(peer);
    }
}

fn graylisted(reputation: &dyn Reputation, peer: &PeerId) -> bool {
    let standing = key_of(peer).and_then(|key| reputation.standing(&key));
    standing.is_some_and(|standing| standing.graylisted())
}

fn bound(reputation: &dyn Reputation, peer: &PeerId) -> bool {
    key_of(peer).is_some_and(|key| reputation.standing(&key).is_some())
}

/// The peers in the bucket of `peer`, in kad's order.
fn bucket(kad: &mut Behaviour, peer: &PeerId, reputation: &dyn Reputation) -> Vec<BucketEntry> {
    let Some(bucket) = kad.kbucket(*peer) else { return Vec::new() };
    let entries = bucket.iter().map(|entry| {
        let peer = *entry.node.key.preimage();
        BucketEntry { peer, bound: bound(reputation, &peer) }
    });
    entries.collect()
}

/// The stored addresses of a peer in the table.
pub(super) fn table_addresses(kad: &mut Behaviour, peer: &PeerId) -> Vec<Multiaddr> {
    let Some(bucket) = kad.kbucket(*peer) else { return Vec::new() };
    let entry = bucket.iter().find(|entry| entry.node.key.preimage() == peer);
    entry.map(|entry| entry.node.value.iter().cloned().collect()).unwrap_or_default()
}

/// The peers of the table closest to the point of these bytes, closest first: at most 20.
pub(super) fn closest_contacts(kad: &mut Behaviour, target: &[u8], local: &PeerId) -> Vec<Contact> {
    let key = KBucketKey::new(target.to_vec());
    let closest = kad.find_closest_local_peers(&key, local);
    let contact = |known: KadPeer| Contact {
        peer: known.node_id,
        addresses: known.multiaddrs.iter().take(MAX_ADDRESSES).map(strip_peer_id).collect(),
    };
    closest.map(contact).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Protocols, Standing,
        fixtures::{connect, peer, tcp},
        identity::peer_id_of,
        simulated_chain::StaticReputation,
    };
    use libp2p::{multiaddr::Protocol, swarm::ConnectionId};
    use std::time::{Duration, Instant};

    fn key(n: u8) -> [u8; 32] {
        [n; 32]
    }

    fn of_peer(n: u8, ports: &[u16]) -> Vec<Multiaddr> {
        ports.iter().map(|port| tcp(*port).with(Protocol::P2p(peer(n)))).collect()
    }

    /// A real kad with buckets of two entries, and its manager.
    struct Table {
        kad: Behaviour,
        routing: TableManager,
        reputation: StaticReputation,
        now: Instant,
    }

    impl Table {
        fn new(policy: AddressPolicy) -> Self {
            Self::with(&crate::Config { replication: 2, ..crate::Config::default() }, policy)
        }

        fn with(config: &crate::Config, policy: AddressPolicy) -> Self {
            let maintenance =
                TableMaintenance::new(peer(0), config.refresh, &config.table, Instant::now());
            Self {
                kad: crate::behaviour(peer(0), config, policy, &Protocols::new(&[1; 32])),
                routing: TableManager::new(
                    DiversityLimits::new(config, policy),
                    policy,
                    maintenance,
                ),
                reputation: StaticReputation::default(),
                now: Instant::now(),
            }
        }

        /// Like the driver, after a peer has identified itself.
        fn identified(&mut self, n: u8, reached: bool) -> Result<bool, TableRefusal> {
            self.advertise(n, reached, &[tcp(n.into())])
        }

        fn advertise(
            &mut self,
            n: u8,
            reached: bool,
            advertised: &[Multiaddr],
        ) -> Result<bool, TableRefusal> {
            let identified = IdentifiedPeer { ip: None, reached, advertised };
            self.routing.identified(&mut self.kad, &peer(n), identified, &self.reputation, self.now)
        }

        /// Like the driver, after a dial has ended.
        fn dialled(&mut self, id: usize, n: u8, outcome: DialOutcome) -> Option<CheckReason> {
            let Self { kad, routing, reputation, now } = self;
            let id = ConnectionId::new_unchecked(id);
            Some(routing.on_dial_ended(kad, id, &peer(n), outcome, reputation, *now)?.reason)
        }

        /// The next peer to dial, and the reason.
        fn dials(&mut self, id: usize) -> Option<(PeerId, CheckReason)> {
            let check = self.routing.maintenance.checks.next(self.now)?;
            self.routing.maintenance.checks.begun(ConnectionId::new_unchecked(id), check.clone());
            Some((check.peer, check.reason))
        }

        fn tick(&mut self) {
            self.routing.on_tick(&mut self.kad, self.now);
        }

        fn admit(&mut self, n: u8, addresses: &[Multiaddr]) -> Result<(), TableRefusal> {
            self.routing.admit(&mut self.kad, &peer(n), None, addresses, &self.reputation)
        }

        fn connect(&mut self, n: u8) {
            connect(&mut self.kad, n, ConnectionId::new_unchecked(n.into()), tcp(1));
        }

        fn bind(&self, n: u8) {
            self.reputation.set(key(n), Some(Standing::NEUTRAL));
        }

        fn len(&mut self) -> usize {
            self.kad.kbuckets().map(|bucket| bucket.num_entries()).sum()
        }

        fn holds(&mut self, n: u8) -> bool {
            !table_addresses(&mut self.kad, &peer(n)).is_empty()
        }

        /// Peers of the farthest bucket, which half of all peers belong to.
        fn neighbours<const N: usize>(&mut self) -> [u8; N] {
            let far = self.kad.kbucket(peer(1)).unwrap().range();
            let mut same = (1..=255).filter(|n| self.kad.kbucket(peer(*n)).unwrap().range() == far);
            std::array::from_fn(|_| same.next().unwrap())
        }
    }

    #[test]
    fn only_the_newest_addresses_are_stored() {
        let mut table = Table::new(AddressPolicy::Global);
        for port in 1..1000 {
            table.admit(1, &[tcp(port), tcp(port + 1)]).unwrap();
        }
        assert_eq!(table_addresses(&mut table.kad, &peer(1)), of_peer(1, &[999, 1000]));
        table.admit(1, &[tcp(7)]).unwrap();
        assert_eq!(table_addresses(&mut table.kad, &peer(1)), of_peer(1, &[7]));
        let private: Multiaddr = "/ip4/10.0.0.1/tcp/1".parse().unwrap();
        assert_eq!(table.admit(1, &[private]), Err(TableRefusal::NoAddress));
        assert_eq!(table.len(), 0);
    }

    #[test]
    fn stored_addresses_of_a_peer_are_limited() {
        let long = |port| format!("/dns/{}/tcp/{port}", "a".repeat(250)).parse().unwrap();
        let other = tcp(1).with(Protocol::P2p(peer(2)));
        let mut advertised = vec![long(1), other, long(2)];
        let accepted = allowed_addresses(&peer(1), &advertised, AddressPolicy::Global);
        assert_eq!(accepted.len(), 1, "the first took most of the bytes");
        advertised.extend((1..100).map(tcp));
        let accepted = allowed_addresses(&peer(1), &advertised, AddressPolicy::Global);
        assert!(accepted.len() >= 5, "a name displaces no IP address: {accepted:?}");
        let advertised: Vec<_> = (1..100).chain(1..100).map(tcp).collect();
        let mut table = Table::new(AddressPolicy::Global);
        table.admit(1, &advertised).unwrap();
        let stored = table_addresses(&mut table.kad, &peer(1));
        assert!(stored.len() >= 5, "{stored:?}");
        assert!(stored.iter().map(|a| a.len() + FRAMING).sum::<usize>() <= MAX_BYTES);
    }

    #[test]
    fn graylisted_peers_are_refused_and_removed() {
        let mut table = Table::new(AddressPolicy::Any);
        table.admit(1, &[tcp(1)]).unwrap();
        table.bind(2);
        table.admit(2, &[tcp(2)]).unwrap();
        let bad = Standing { seeder: 0, ..Standing::NEUTRAL };
        table.reputation.set(key(1), Some(bad));
        remove_graylisted(&mut table.kad, &table.reputation);
        assert!(!table.holds(1) && table.holds(2));
        assert_eq!(table.admit(1, &[tcp(1)]), Err(TableRefusal::Graylisted));
        table.reputation.set(key(2), Some(bad));
        assert_eq!(table.admit(2, &[tcp(2)]), Err(TableRefusal::Graylisted));
        assert_eq!(table.len(), 0);
    }

    #[test]
    fn bound_peers_evict_unbound_ones() {
        let mut table = Table::new(AddressPolicy::Any);
        let [a, b, c, d, e] = table.neighbours();
        for n in [c, d] {
            table.bind(n);
        }
        for n in [a, b, c, d, e] {
            table.connect(n);
        }
        for n in [a, b] {
            table.admit(n, &[tcp(1)]).unwrap();
        }
        assert_eq!(table.admit(e, &[tcp(1)]), Err(TableRefusal::BucketFull));
        table.admit(c, &[tcp(1)]).unwrap();
        table.admit(d, &[tcp(1)]).unwrap();
        assert!(table.holds(c) && table.holds(d));
        assert_eq!(table.admit(a, &[tcp(1)]), Err(TableRefusal::BucketFull));
        assert_eq!(table.admit(c, &[tcp(2)]), Ok(()), "a peer in the table keeps its slot");
        assert_eq!(table_addresses(&mut table.kad, &peer(c)), of_peer(c, &[2]));
        assert_eq!(table.len(), 2);
    }

    #[test]
    fn inbound_peer_is_admitted_after_a_successful_dial() {
        let mut table = Table::new(AddressPolicy::Global);
        assert_eq!(table.identified(1, false), Ok(false));
        assert_eq!(table.len(), 0);
        assert_eq!(table.dials(1), Some((peer(1), CheckReason::Newcomer)));
        assert_eq!(table.dialled(1, 1, DialOutcome::Reached), Some(CheckReason::Newcomer));
        assert!(table.holds(1));
        assert_eq!(table.identified(2, true), Ok(true), "reached by another dial");
        assert_eq!(table.identified(3, false), Ok(false));
        table.dials(2).unwrap();
        table.dialled(2, 3, DialOutcome::Failed);
        assert!(!table.holds(3));
        // A peer known to be reachable is not dialled again when it reconnects.
        table.kad.remove_peer(&peer(1));
        assert_eq!(table.identified(1, false), Ok(true));
        table.kad.remove_peer(&peer(1));
        table.now += Config::default().reachable_for + Duration::from_secs(1);
        assert_eq!(table.identified(1, false), Ok(false));
    }

    #[test]
    fn new_addresses_are_checked_before_use() {
        let mut table = Table::new(AddressPolicy::Global);
        table.identified(1, true).unwrap();
        assert_eq!(table.advertise(1, false, &[tcp(1), tcp(2)]), Ok(true), "one more");
        assert_eq!(table.advertise(1, false, &[tcp(3)]), Ok(false));
        assert_eq!(table.dials(1), Some((peer(1), CheckReason::Newcomer)));
        assert_eq!(table_addresses(&mut table.kad, &peer(1)), of_peer(1, &[1, 2]));
        table.dialled(1, 1, DialOutcome::Reached);
        assert_eq!(table_addresses(&mut table.kad, &peer(1)), of_peer(1, &[3]));
        // Its old addresses must not be returned any longer, as it no longer advertises them.
        assert_eq!(table.advertise(1, false, &[tcp(4)]), Ok(false));
        assert_eq!(table.dials(2), Some((peer(1), CheckReason::Newcomer)));
        table.dialled(2, 1, DialOutcome::Failed);
        assert!(!table.holds(1));
    }

    #[test]
    fn refused_peer_is_not_dialled() {
        let mut table = Table::new(AddressPolicy::Global);
        table.reputation.set(key(1), Some(Standing { seeder: 0, ..Standing::NEUTRAL }));
        assert_eq!(table.identified(1, false), Err(TableRefusal::Graylisted));
        assert_eq!(table.dials(1), None);
    }

    #[test]
    fn dead_peer_is_replaced_from_the_cache() {
        let mut table = Table::new(AddressPolicy::Any);
        let [a, b, c] = table.neighbours();
        for n in [a, b, c] {
            table.connect(n);
        }
        table.identified(a, true).unwrap();
        table.identified(b, true).unwrap();
        assert_eq!(table.identified(c, true), Err(TableRefusal::BucketFull));
        table.tick();
        let settings = Config::default();
        for _ in 0..settings.max_failures {
            assert!(table.holds(a));
            assert_eq!(table.dials(1), None);
            table.routing.failed(&mut table.kad, &peer(a), table.now);
            table.now += settings.stale_retry;
        }
        assert!(!table.holds(a) && table.holds(b));
        assert_eq!(table.dials(1), Some((peer(c), CheckReason::Replacement)));
        table.dialled(1, c, DialOutcome::Reached);
        assert_eq!(table.identified(c, true), Ok(true));
        assert_eq!(table.len(), 2);
    }

    #[test]
    fn full_bucket_causes_no_dials() {
        let mut table = Table::new(AddressPolicy::Any);
        let [a, b, c] = table.neighbours();
        table.identified(a, true).unwrap();
        table.identified(b, true).unwrap();
        table.tick();
        table.now += Config::default().stale_after / 2;
        for reached in [false, true] {
            assert_eq!(table.identified(c, reached), Err(TableRefusal::BucketFull));
            assert_eq!(table.dials(1), None);
        }
    }

    #[test]
    fn silent_peer_stays_if_it_is_reachable() {
        let mut table = Table::new(AddressPolicy::Any);
        table.identified(1, true).unwrap();
        table.tick();
        assert_eq!(table.dials(1), None);
        table.now += Config::default().stale_after;
        table.tick();
        table.tick();
        assert_eq!(table.dials(1), Some((peer(1), CheckReason::Stale)));
        assert_eq!(table.dials(2), None);
        assert_eq!(table.dialled(1, 1, DialOutcome::Reached), Some(CheckReason::Stale));
        table.tick();
        assert_eq!(table.dials(2), None);
        let contacts = table.routing.contacts(&mut table.kad, 10, table.now, 5_000_000);
        let seen: Vec<_> = contacts.iter().map(|c| (c.peer, c.seen_ms)).collect();
        assert_eq!(seen, [(key(1), 5_000_000)]);
    }

    #[test]
    fn restored_contacts_are_dialled_latest_first() {
        let mut table = Table::new(AddressPolicy::Any);
        let saved = |n: u8| crate::disk::PersistedContact {
            peer: key(n),
            addresses: of_peer(n, &[1]),
            seen_ms: n.into(),
        };
        table.identified(2, true).unwrap();
        table.routing.maintenance.restore(vec![saved(1), saved(2), saved(3)], |saved| {
            let peer = peer_id_of(&saved.peer)?;
            Some(Contact { peer, addresses: saved.addresses })
        });
        let mut dialled = Vec::new();
        for id in 0..4 {
            table.tick();
            dialled.extend(table.dials(id));
        }
        assert_eq!(dialled, [(peer(3), CheckReason::Restored), (peer(1), CheckReason::Restored)]);
        assert_eq!(table.len(), 1, "they must be reached first");
    }

    #[test]
    fn peers_of_one_network_are_limited() {
        let mut table = Table::with(&crate::Config::default(), AddressPolicy::Global);
        let mut reasons = std::collections::HashSet::new();
        let mut entered = 0;
        for n in 1..=255 {
            match table.admit(n, &[tcp(n.into())]) {
                Ok(()) => entered += 1,
                Err(reason) => {
                    reasons.insert(reason.label());
                }
            }
        }
        assert_eq!(table.len(), entered);
        assert!(table.kad.kbuckets().all(|bucket| bucket.num_entries() <= 2));
        assert!(reasons.contains("group_in_bucket"), "{reasons:?}");
        // Another network has its own limit; connecting from the full network does not bypass it.
        let [.., free] = table.neighbours::<5>();
        let other: Multiaddr = "/ip4/9.9.9.9/tcp/1".parse().unwrap();
        let from = Some([8, 8, 1, 1].into());
        let admit = |table: &mut Table, from| {
            let Table { kad, routing, reputation, .. } = table;
            routing.admit(kad, &peer(free), from, &[other.clone(), tcp(1)], reputation)
        };
        assert_eq!(admit(&mut table, from), Err(TableRefusal::GroupInBucket));
        assert_eq!(admit(&mut table, None), Ok(()));
        assert_eq!(
            table_addresses(&mut table.kad, &peer(free)),
            [other.clone().with(Protocol::P2p(peer(free)))]
        );
    }
}
