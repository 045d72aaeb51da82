//! The peer book: peers that were connected, and their addresses.
//!
//! It is saved to disk, so that a node can rejoin the network after a restart without a bootnode. A
//! peer is added once it has identified itself as a member of this chain that serves the directory.
//! The book stores addresses that were dialled successfully, and those that the peer advertises.
//! Times are passed as arguments, in Unix milliseconds.

mod config;
mod order;
mod saved;
mod writer;

use crate::{
    AddressPolicy, Multiaddr, PeerId,
    address::{IpGroup, strip_peer_id},
    bootstrap::ProbeTarget,
    gossip::ring::{Position, Span},
};
pub use config::Config;
use libp2p::multiaddr::Protocol;
pub(crate) use order::DialPriority;
pub(crate) use saved::{BookFile, DROPPED};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    time::Duration,
};
pub(crate) use writer::BookWriter;

/// File name in the overlay's folder.
const FILE: &str = "peers.json";

/// Change of a peer's last connection time that justifies writing the file: one hour, because
/// entries expire after days.
const MIN_SAVED_CHANGE_MS: u64 = 3_600_000;

/// Time after its last connection for which an unreachable peer counts as lost.
const LOST_FOR: Duration = Duration::from_secs(3600);

/// An address of a peer, without its PeerId.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KnownAddress {
    addr: Multiaddr,
    /// Time of the last successful dial; `None` if the peer only advertises the address.
    worked_ms: Option<u64>,
}

/// Entry of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct BookEntry {
    /// Best first; never empty in the book.
    addresses: Vec<KnownAddress>,
    /// Remote IP address of the last connection. Unlike an advertised address, the peer cannot
    /// invent it.
    ip: Option<IpAddr>,
    /// Time at which the peer was last known to be connected.
    last_success_ms: u64,
    /// Number of connections.
    successes: u64,
    /// Consecutive failed dials.
    failures: u32,
    /// Time of the last dial from the book since the process started.
    tried_ms: Option<u64>,
    /// Whether a dial has failed since its last connection, or that has timed out. Not saved.
    is_unreachable: bool,
    position: Position,
}

impl BookEntry {
    fn absence(&self, now_ms: u64) -> Duration {
        Duration::from_millis(now_ms.saturating_sub(self.last_success_ms))
    }

    fn is_lost(&self, now_ms: u64) -> bool {
        self.is_unreachable && self.absence(now_ms) < LOST_FOR
    }

    /// Whether a dial to the peer has succeeded, with fewer than `max_failures` failures since.
    fn proven(&self, config: &Config) -> bool {
        self.failures < config.max_failures && self.addresses.iter().any(|a| a.worked_ms.is_some())
    }

    /// The network of the last connection; `None` for the in-process transport.
    fn group(&self) -> Option<IpGroup> {
        self.ip.map(IpGroup::from_ip)
    }
}

/// Information about a connected peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectedPeerInfo<'a> {
    /// The address at which this node dialled the peer, if it did.
    pub(crate) dialled: Option<&'a Multiaddr>,
    /// The addresses that the peer advertises.
    pub(crate) advertised: &'a [Multiaddr],
    /// Remote IP address of the connection.
    pub(crate) ip: Option<IpAddr>,
    /// Whether this is an update for an existing connection.
    pub(crate) is_update: bool,
}

/// Entry of a peer in the peer book.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BookView {
    /// Addresses of the peer, best first.
    pub addresses: Vec<String>,
    /// Whether a dial to the peer has succeeded, without too many failures since.
    pub proven: bool,
    /// Time of the last connection, in milliseconds since the Unix epoch.
    pub last_success_ms: u64,
    /// Number of connections.
    pub successes: u64,
    /// Consecutive failed dials.
    pub failures: u32,
}

/// The peer book.
#[derive(Debug)]
pub(crate) struct Book {
    config: Config,
    policy: AddressPolicy,
    entries: HashMap<PeerId, BookEntry>,
    changed: bool,
}

impl Book {
    pub(crate) fn new(config: &Config, policy: AddressPolicy) -> Self {
        Self { config: config.clone(), policy, entries: HashMap::new(), changed: false }
    }

    /// Adds or updates a connected peer. A peer without an address that may be dialled is removed.
    pub(crate) fn record_connection(
        &mut self,
        peer: &PeerId,
        info: ConnectedPeerInfo<'_>,
        now_ms: u64,
    ) {
        let known = self.entries.remove(peer);
        let addresses = self.addresses(peer, info, known.as_ref(), now_ms);
        self.changed = true;
        if addresses.is_empty() {
            return;
        }
        let successes = match &known {
            Some(entry) => entry.successes.saturating_add(u64::from(!info.is_update)),
            None => 1,
        };
        let entry = BookEntry {
            addresses,
            ip: info.ip,
            last_success_ms: now_ms,
            successes,
            failures: 0,
            tried_ms: known.and_then(|entry| entry.tried_ms),
            is_unreachable: false,
            position: Position::of(peer),
        };
        self.entries.insert(*peer, entry);
        if self.entries.len() > self.config.peers
            && let Some(victim) = order::select_eviction_victim(&self.entries, &self.config)
        {
            self.entries.remove(&victim);
        }
    }

    /// Selects the addresses to store, in this order: the one just dialled; dialled earlier and
    /// still advertised; advertised; dialled earlier.
    fn addresses(
        &self,
        peer: &PeerId,
        info: ConnectedPeerInfo<'_>,
        known: Option<&BookEntry>,
        now_ms: u64,
    ) -> Vec<KnownAddress> {
        let usable = |addr: &&Multiaddr| {
            let names_other_peer =
                addr.iter().any(|part| matches!(part, Protocol::P2p(p) if p != *peer));
            !names_other_peer && self.policy.allows(addr)
        };
        let advertised: Vec<Multiaddr> =
            info.advertised.iter().filter(usable).map(strip_peer_id).collect();
        let dialled = info.dialled.filter(usable).map(strip_peer_id);
        let known = known.map(|entry| entry.addresses.as_slice()).unwrap_or_default();
        let (still_advertised, formerly_advertised): (Vec<&KnownAddress>, Vec<&KnownAddress>) =
            known
                .iter()
                .filter(|k| k.worked_ms.is_some())
                .partition(|k| advertised.contains(&k.addr));
        let dialled = dialled.map(|addr| KnownAddress { addr, worked_ms: Some(now_ms) });
        let candidates = dialled
            .into_iter()
            .chain(still_advertised.into_iter().cloned())
            .chain(advertised.into_iter().map(|addr| KnownAddress { addr, worked_ms: None }))
            .chain(formerly_advertised.into_iter().cloned());
        let mut seen = HashSet::new();
        let mut selected: Vec<KnownAddress> =
            candidates.filter(|k| seen.insert(k.addr.clone())).collect();
        selected.truncate(self.config.addresses);
        selected
    }

    /// Updates the time of a peer's last connection.
    pub(crate) fn seen(&mut self, peer: &PeerId, now_ms: u64) {
        if let Some(entry) = self.entries.get_mut(peer) {
            self.changed |= now_ms.saturating_sub(entry.last_success_ms) >= MIN_SAVED_CHANGE_MS;
            entry.last_success_ms = now_ms;
        }
    }

    /// Records a failed dial.
    pub(crate) fn failed(&mut self, peer: &PeerId) {
        if let Some(entry) = self.entries.get_mut(peer) {
            entry.failures = entry.failures.saturating_add(1);
            self.changed = true;
        }
    }

    /// Sets whether a peer is unreachable, and returns whether it was.
    pub(crate) fn set_unreachable(&mut self, peer: &PeerId, is_unreachable: bool) -> bool {
        let entry = self.entries.get_mut(peer);
        entry.is_some_and(|entry| std::mem::replace(&mut entry.is_unreachable, is_unreachable))
    }

    /// Number of unreachable peers that were connected lately.
    pub(crate) fn count_lost(&self, now_ms: u64) -> usize {
        self.entries.values().filter(|entry| entry.is_lost(now_ms)).count()
    }

    /// The lost peers, and the trusted ones within `span`.
    pub(crate) fn probe_targets(
        &self,
        span: Span,
        is_trusted: impl Fn(&PeerId) -> bool,
        now_ms: u64,
    ) -> impl Iterator<Item = ProbeTarget> {
        self.entries.iter().filter_map(move |(peer, entry)| {
            let distance = span.distance(entry.position).filter(|_| is_trusted(peer));
            let is_wanted = distance.is_some() || entry.is_lost(now_ms);
            is_wanted.then(|| ProbeTarget { peer: *peer, distance, absence: entry.absence(now_ms) })
        })
    }

    /// The addresses of a peer, best first.
    pub(crate) fn addresses_of(&self, peer: &PeerId) -> impl Iterator<Item = &Multiaddr> {
        self.entries.get(peer).into_iter().flat_map(|entry| &entry.addresses).map(|it| &it.addr)
    }

    /// Removes a peer.
    pub(crate) fn forget(&mut self, peer: &PeerId) {
        self.changed |= self.entries.remove(peer).is_some();
    }

    /// Keeps only the peers for which `is_wanted` returns true.
    pub(crate) fn retain(&mut self, is_wanted: impl Fn(&PeerId) -> bool) {
        let before = self.entries.len();
        self.entries.retain(|peer, _| is_wanted(peer));
        self.changed |= self.entries.len() != before;
    }

    /// Removes peers whose last connection is older than `max_age`.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let max_age = u64::try_from(self.config.max_age.as_millis()).unwrap_or(u64::MAX);
        let before = self.entries.len();
        self.entries.retain(|_, entry| now_ms.saturating_sub(entry.last_success_ms) <= max_age);
        self.changed |= self.entries.len() != before;
    }

    /// Selects up to `count` peers to dial now, with their addresses: the best ones, from as many
    /// networks as possible. They are not selected again for `retry_ms`.
    pub(crate) fn pick(
        &mut self,
        count: usize,
        retry_ms: u64,
        priority: impl Fn(&PeerId) -> DialPriority,
        now_ms: u64,
    ) -> Vec<(PeerId, Vec<Multiaddr>)> {
        if count == 0 {
            return Vec::new();
        }
        let due = self.entries.iter().filter(|(_, entry)| {
            // If the clock was set back, the peer need not wait.
            entry.tried_ms.is_none_or(|at| now_ms < at || now_ms - at >= retry_ms)
        });
        let mut picked = order::best_first(due, &self.config, priority);
        picked.truncate(count);
        let mut dials = Vec::with_capacity(picked.len());
        for peer in picked {
            let Some(entry) = self.entries.get_mut(&peer) else { continue };
            entry.tried_ms = Some(now_ms);
            dials.push((peer, entry.addresses.iter().map(|k| k.addr.clone()).collect()));
        }
        dials
    }

    pub(crate) fn view(&self, peer: &PeerId) -> Option<BookView> {
        let entry = self.entries.get(peer)?;
        Some(BookView {
            addresses: entry.addresses.iter().map(|known| known.addr.to_string()).collect(),
            proven: entry.proven(&self.config),
            last_success_ms: entry.last_success_ms,
            successes: entry.successes,
            failures: entry.failures,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use proptest::prelude::*;

    pub(super) fn peer(n: u16) -> PeerId {
        let mut key = [7; 32];
        key[..2].copy_from_slice(&n.to_be_bytes());
        peer_id_of(&key).unwrap()
    }

    pub(super) fn addr(group: u8, host: u8) -> Multiaddr {
        format!("/ip4/8.{group}.0.{host}/tcp/9000").parse().unwrap()
    }

    pub(super) fn book(peers: usize, group_percent: u8) -> Book {
        let config = Config { peers, group_percent, ..Config::default() };
        Book::new(&config, AddressPolicy::Global)
    }

    /// Records a peer that connects from an IP of a network, dialled there or not, and advertises
    /// `advertised`.
    pub(super) fn connect(
        book: &mut Book,
        n: u16,
        group: u8,
        dialled: bool,
        advertised: &[Multiaddr],
        now: u64,
    ) {
        let reached = addr(group, 99);
        let dialled = dialled.then_some(&reached);
        let ip = crate::address::ip_of(&reached);
        let info = ConnectedPeerInfo { ip, ..info(dialled, advertised) };
        book.record_connection(&peer(n), info, now);
    }

    fn info<'a>(
        dialled: Option<&'a Multiaddr>,
        advertised: &'a [Multiaddr],
    ) -> ConnectedPeerInfo<'a> {
        ConnectedPeerInfo { dialled, advertised, ip: None, is_update: false }
    }

    fn addresses(book: &Book, peer: &PeerId) -> Vec<Multiaddr> {
        book.entries[peer].addresses.iter().map(|known| known.addr.clone()).collect()
    }

    #[test]
    fn dialled_addresses_come_first() {
        let mut book = book(10, 10);
        let advertised: Vec<Multiaddr> = (1..=9).map(|n| addr(1, n)).collect();
        let dialled = addr(2, 1);
        let first = info(Some(&dialled), &advertised);
        book.record_connection(&peer(1), first, 10);
        assert_eq!(addresses(&book, &peer(1)), [addr(2, 1), addr(1, 1), addr(1, 2), addr(1, 3)]);
        // The peer gets new addresses: the one that worked earlier comes last.
        let new_addrs = [addr(3, 1), addr(3, 2)];
        let update = ConnectedPeerInfo { is_update: true, ..info(None, &new_addrs) };
        book.record_connection(&peer(1), update, 20);
        assert_eq!(addresses(&book, &peer(1)), [addr(3, 1), addr(3, 2), addr(2, 1)]);
        book.record_connection(&peer(1), info(Some(&new_addrs[1]), &new_addrs), 30);
        assert_eq!(addresses(&book, &peer(1)), [addr(3, 2), addr(3, 1), addr(2, 1)]);
        let view = book.view(&peer(1)).unwrap();
        assert_eq!((view.successes, view.last_success_ms, view.proven), (2, 30, true));
    }

    #[test]
    fn unusable_and_foreign_addresses_are_dropped() {
        let mut book = book(10, 10);
        let of_other_peer = addr(1, 1).with(Protocol::P2p(peer(2)));
        let own = addr(1, 2).with(Protocol::P2p(peer(1)));
        let private: Multiaddr = "/ip4/10.0.0.1/tcp/1".parse().unwrap();
        let advertised = [of_other_peer.clone(), own, private.clone()];
        let first = info(Some(&private), &advertised);
        book.record_connection(&peer(1), first, 1);
        assert_eq!(addresses(&book, &peer(1)), [addr(1, 2)]);
        book.record_connection(
            &peer(1),
            info(Some(&private), &[of_other_peer, private.clone()]),
            2,
        );
        assert_eq!(book.len(), 0, "one without an address leaves");
    }

    #[test]
    fn picked_peers_wait_before_the_next_dial() {
        let mut book = book(10, 100);
        for n in 1..=3 {
            connect(&mut book, n, 1, false, &[addr(1, 1)], u64::from(n));
        }
        let mut pick = |count, now| -> Vec<PeerId> {
            let picked = book.pick(count, 100, |_| DialPriority::Usable, now);
            picked.into_iter().map(|(peer, _)| peer).collect()
        };
        assert_eq!(pick(2, 1000), [peer(3), peer(2)], "the last seen first");
        assert_eq!(pick(2, 1000), [peer(1)]);
        assert!(pick(2, 1099).is_empty());
        assert_eq!(pick(9, 1100).len(), 3);
        assert_eq!(pick(9, 5).len(), 3, "the clock was set back");
    }

    #[test]
    fn old_peers_expire() {
        let mut book = book(10, 10);
        let max_age = u64::try_from(Config::default().max_age.as_millis()).unwrap();
        connect(&mut book, 1, 1, false, &[addr(1, 1)], 1000);
        connect(&mut book, 2, 1, false, &[addr(1, 1)], 1000);
        book.seen(&peer(2), 2000);
        book.expire(1000 + max_age);
        assert_eq!(book.len(), 2);
        book.expire(1001 + max_age);
        assert!(book.view(&peer(1)).is_none() && book.view(&peer(2)).is_some());
        book.retain(|p| *p != peer(2));
        assert_eq!(book.len(), 0);
    }

    proptest! {
        /// Invariants for any peers that connect: the bounds hold, and an evicted peer is not the
        /// last one of its network while there is another that ranks no better.
        #[test]
        fn bounds_and_diversity_hold(
            meets in proptest::collection::vec((0..60u16, 0..12u8, any::<bool>(), 0..8u8), 1..200)
        ) {
            const MAX: usize = 20;
            let mut book = book(MAX, 25);
            for (at, (n, group, dialled, count)) in meets.into_iter().enumerate() {
                let before = book.entries.clone();
                let advertised: Vec<Multiaddr> = (0..count).map(|host| addr(group, host)).collect();
                connect(&mut book, n, group, dialled, &advertised, u64::try_from(at).unwrap());

                prop_assert!(book.entries.len() <= MAX);
                for entry in book.entries.values() {
                    prop_assert!((1..=Config::default().addresses).contains(&entry.addresses.len()));
                }
                let evicted = before
                    .iter()
                    .find(|(p, _)| !book.entries.contains_key(p) && **p != peer(n));
                let Some((_, evicted_entry)) = evicted else { continue };
                prop_assert_eq!(book.entries.len(), MAX, "peers are evicted only from a full book");
                let size = |group| book.entries.values().filter(|e| e.group() == group).count();
                let over = |group| size(group) > MAX / 4;
                let proven = |entry: &BookEntry| entry.proven(&book.config);
                for remaining in book.entries.values() {
                    if size(evicted_entry.group()) + 1 > MAX / 4 {
                        // Its network had more than its share, and it was the least in it.
                        continue;
                    }
                    prop_assert!(!over(remaining.group()), "another network has more than its share");
                    prop_assert!(proven(remaining) || !proven(evicted_entry), "a better one left");
                    let same_rank = proven(remaining) == proven(evicted_entry);
                    if same_rank && size(evicted_entry.group()) == 0 {
                        prop_assert_eq!(size(remaining.group()), 1, "the last of its network left");
                    }
                }
            }
        }
    }
}
