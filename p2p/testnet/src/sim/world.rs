//! The simulated network: its nodes, their routing tables and their responses.

use super::{Scenario, SybilBehaviour, engine::target_of, latency::Coordinates, made::nearest_to};
use crate::{
    Multiaddr, PeerId,
    dht::{
        Key,
        keyspace::{BITS, Distance, Point},
        rpc::{Contact, KadQuery, KadResponse},
    },
    identity::peer_id_of,
};
use libp2p::multiaddr::Protocol;
use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IteratorRandom, SliceRandom, index},
};
use std::{collections::HashMap, net::Ipv4Addr, ops::Range, time::Duration};

/// Maximum providers of a key that a node stores, and returns in one response.
const PROVIDERS: usize = 20;

/// Number of peers that Sybils invent. Each Sybil returns another part of them.
const INVENTED: usize = 200;

/// First octet of the addresses of honest nodes (up to 65,536 /16 networks from here) and of
/// Sybils. All addresses are globally routable.
const HONEST_NET: u8 = 20;
const SYBIL_NET: u8 = 60;

/// Index of a node in the order of all points.
pub(super) type Index = u32;

struct Node {
    contact: Contact,
    point: Point,
    coordinates: Coordinates,
    /// Number of its /16 network.
    network: usize,
    sybil: bool,
    vanishes: Option<Duration>,
    /// Peers in its routing table, in any order.
    table: Vec<Index>,
    records: HashMap<Key, Vec<Index>>,
}

/// The nodes, sorted by their points.
///
/// Worst case: 10,000 nodes with 400 bytes each and 200 known peers take 12 MB. A record takes
/// about 60 bytes.
pub(super) struct World {
    nodes: Vec<Node>,
    by_peer: HashMap<PeerId, Index>,
    k: usize,
    loss: f64,
    conduct: Option<SybilBehaviour>,
    sybils: Vec<Index>,
    /// Non-existent peers that Sybils return.
    invented: Vec<Contact>,
    /// Whether all Sybils and all invented peers are closer to the target than any honest node.
    pub(super) surrounded: bool,
    pub(super) rng: StdRng,
}

impl World {
    /// Generates the network of a scenario, with its Sybils closest to `target`.
    pub(super) fn new(scenario: &Scenario, target: &Point) -> Self {
        let mut rng = StdRng::seed_from_u64(scenario.seed);
        let mut nodes: Vec<Node> = Vec::new();
        for n in 0..scenario.nodes {
            let network = rng.random_range(0..scenario.networks.max(1));
            nodes.extend(node(rng.random(), HONEST_NET, network, n, &mut rng));
        }
        let honest = nodes.iter().map(|node| node.point.distance(target)).min();
        let (mut surrounded, mut invented) = (true, Vec::new());
        if let Some(sybils) = &scenario.sybils {
            // Uses the same keys for every behaviour, so that behaviours are compared in equal
            // networks.
            let mut keys = nearest_to(target, sybils.count + INVENTED);
            let nearer = |key: &[u8; 32]| {
                let distance = peer_id_of(key).map(|peer| Point::of_peer(&peer).distance(target));
                distance.is_some_and(|distance| honest.is_none_or(|honest| distance < honest))
            };
            surrounded = keys.len() == sybils.count + INVENTED && keys.iter().all(nearer);
            keys.shuffle(&mut rng);
            let invented_keys = keys.split_off(sybils.count.min(keys.len()));
            for (n, key) in keys.into_iter().enumerate() {
                let network = n % sybils.networks.max(1);
                let node = node(key, SYBIL_NET, network, n, &mut rng);
                nodes.extend(node.map(|node| Node { sybil: true, ..node }));
            }
            for (n, key) in invented_keys.into_iter().enumerate() {
                // Each pretends to be in a network of its own.
                invented.extend(node(key, SYBIL_NET, n, n, &mut rng).map(|node| node.contact));
            }
        }
        if let Some(churn) = &scenario.churn {
            for node in nodes.iter_mut().filter(|node| !node.sybil) {
                let vanishes = churn.within.mul_f64(rng.random());
                node.vanishes = rng.random_bool(churn.share.clamp(0.0, 1.0)).then_some(vanishes);
            }
        }
        nodes.sort_unstable_by_key(|node| node.point);
        let by_peer = (0..).zip(&nodes).map(|(n, node)| (node.contact.peer, n)).collect();
        let sybils = (0..).zip(&nodes).filter_map(|(n, node)| node.sybil.then_some(n)).collect();
        let mut world = Self {
            nodes,
            by_peer,
            k: scenario.dht.replication,
            loss: scenario.loss,
            conduct: scenario.sybils.as_ref().map(|sybils| sybils.conduct),
            sybils,
            invented,
            surrounded,
            rng,
        };
        world.fill_routing_tables(scenario);
        world
    }

    fn node(&self, index: Index) -> Option<&Node> {
        self.nodes.get(usize::try_from(index).ok()?)
    }

    pub(super) fn contact(&self, index: Index) -> Option<&Contact> {
        self.node(index).map(|node| &node.contact)
    }

    pub(super) fn index_of(&self, peer: &PeerId) -> Option<Index> {
        self.by_peer.get(peer).copied()
    }

    pub(super) fn is_sybil(&self, index: Index) -> bool {
        self.node(index).is_some_and(|node| node.sybil)
    }

    /// Whether the node is still present at `at` after the start of the simulation.
    pub(super) fn is_present(&self, index: Index, at: Duration) -> bool {
        self.node(index).is_some_and(|node| node.vanishes.is_none_or(|vanishes| at < vanishes))
    }

    /// A random honest node that never vanishes.
    pub(super) fn pick(&mut self) -> Option<Index> {
        self.pick_of(|_| true)
    }

    /// Like [`Self::pick`], but never returns `other`.
    pub(super) fn pick_but(&mut self, other: Index) -> Option<Index> {
        self.pick_of(|n| n != other)
    }

    fn pick_of(&mut self, wanted: impl Fn(Index) -> bool) -> Option<Index> {
        let stays = |node: &Node| !node.sybil && node.vanishes.is_none();
        let honest = (0..).zip(&self.nodes).filter_map(|(n, node)| stays(node).then_some(n));
        honest.filter(|n| wanted(*n)).choose(&mut self.rng)
    }

    /// Duration of a round trip between two nodes.
    pub(super) fn round_trip(&mut self, from: Index, to: Index) -> Duration {
        let coordinates = |index| self.node(index).map(|node| node.coordinates);
        let (Some(from), Some(to)) = (coordinates(from), coordinates(to)) else {
            return Duration::ZERO;
        };
        from.round_trip(&to, self.loss, &mut self.rng)
    }

    /// The `count` peers closest to a point in a node's routing table.
    pub(super) fn known_near(&self, index: Index, target: &Point, count: usize) -> Vec<Contact> {
        let table = self.node(index).map_or(&[][..], |node| &node.table);
        self.nearest(table.iter().copied(), target, count)
    }

    fn nearest(
        &self,
        among: impl Iterator<Item = Index>,
        target: &Point,
        count: usize,
    ) -> Vec<Contact> {
        let far = |n: Index| self.node(n).map(|node| (node.point.distance(target), n));
        let mut near: Vec<(Distance, Index)> = among.filter_map(far).collect();
        if count < near.len() {
            near.select_nth_unstable(count);
            near.truncate(count);
        }
        near.sort_unstable();
        near.iter().filter_map(|(_, n)| self.contact(*n).cloned()).collect()
    }

    /// The response of a node, as libp2p's Kademlia server gives it: the `k` closest known peers
    /// except the sender, and the stored providers. Sybils return only Sybils or invented peers.
    pub(super) fn answer(&self, index: Index, sender: Index, question: &KadQuery) -> KadResponse {
        let Some(node) = self.node(index) else { return KadResponse::default() };
        let target = target_of(question);
        let others = node.table.iter().copied().filter(|other| *other != sender);
        let closer = if node.sybil && self.conduct == Some(SybilBehaviour::Invents) {
            let first = usize::try_from(index).unwrap_or_default().wrapping_mul(self.k);
            let from = first % self.invented.len().max(1);
            self.invented.iter().cycle().skip(from).take(self.k).cloned().collect()
        } else {
            self.nearest(others, &target, self.k)
        };
        let mut answer = KadResponse { closer, ..<_>::default() };
        if let KadQuery::GetProviders(key) = question {
            let lies = node.sybil && self.conduct == Some(SybilBehaviour::Lies);
            let providers = if lies { Some(&self.sybils) } else { node.records.get(key) };
            let providers = providers.into_iter().flatten().take(PROVIDERS);
            answer.providers = providers.filter_map(|n| self.contact(*n).cloned()).collect();
        }
        answer
    }

    /// Sends a provider record to a node. Returns whether the node has stored it; Sybils drop it.
    pub(super) fn store_record(&mut self, index: Index, key: Key, provider: Index) -> bool {
        let node = usize::try_from(index).ok().and_then(|index| self.nodes.get_mut(index));
        let Some(node) = node.filter(|node| !node.sybil) else { return false };
        let providers = node.records.entry(key).or_default();
        if providers.contains(&provider) {
            return true;
        }
        let has_room = providers.len() < PROVIDERS;
        if has_room {
            providers.push(provider);
        }
        has_room
    }

    /// Number of nodes that store a record of this provider.
    pub(super) fn count_holders(&self, key: &Key, provider: Index) -> usize {
        let providers = self.nodes.iter().filter_map(|node| node.records.get(key));
        providers.filter(|providers| providers.contains(&provider)).count()
    }

    /// The providers of a key in a node's own record store.
    pub(super) fn providers_at(&self, index: Index, key: &Key) -> Vec<PeerId> {
        let providers = self.node(index).and_then(|node| node.records.get(key));
        let providers = providers.into_iter().flatten();
        providers.filter_map(|n| self.contact(*n)).map(|contact| contact.peer).collect()
    }

    /// The `count` nodes closest to a point.
    pub(super) fn truly_nearest(&self, target: &Point, count: usize) -> Vec<Contact> {
        self.nearest((0..).take(self.nodes.len()), target, count)
    }

    /// Fills the routing tables. A full bucket gets random peers from all its candidates. A bucket
    /// with fewer candidates than slots gets the fraction `known` of them.
    fn fill_routing_tables(&mut self, scenario: &Scenario) {
        let points: Vec<Point> = self.nodes.iter().map(|node| node.point).collect();
        let mut rng = StdRng::seed_from_u64(self.rng.random());
        for own in 0..points.len() {
            let sybil = self.nodes.get(own).is_some_and(|node| node.sybil);
            let table = if sybil {
                self.sybils.clone()
            } else {
                self.table(&buckets(&points, own), scenario, &mut rng)
            };
            if let Some(node) = self.nodes.get_mut(own) {
                node.table = table;
            }
        }
    }

    fn table(&self, buckets: &[Range<usize>], scenario: &Scenario, rng: &mut StdRng) -> Vec<Index> {
        let (mut table, mut networks) = (Vec::new(), HashMap::new());
        let has_room = |count: Option<&usize>, cap: Option<usize>| {
            cap.is_none_or(|cap| count.copied().unwrap_or_default() < cap)
        };
        // The order in which buckets fill is random in a real network, and matters for the limit
        // per network.
        let mut buckets = buckets.to_vec();
        buckets.shuffle(rng);
        for bucket in buckets {
            let (mut free_slots, mut in_bucket) = (self.k, HashMap::new());
            for other in self.candidates(&bucket, scenario, rng) {
                if free_slots == 0 {
                    break;
                }
                let Some(node) = self.node(other) else { continue };
                let network = (node.sybil, node.network);
                let caps = &scenario.dht;
                if has_room(in_bucket.get(&network), caps.max_group_in_bucket)
                    && has_room(networks.get(&network), caps.max_group_in_table)
                {
                    *in_bucket.entry(network).or_default() += 1;
                    *networks.entry(network).or_default() += 1;
                    table.push(other);
                    free_slots -= 1;
                }
            }
        }
        table
    }

    /// Candidates of a bucket in the order of insertion; Sybils always come first.
    fn candidates(
        &self,
        bucket: &Range<usize>,
        scenario: &Scenario,
        rng: &mut StdRng,
    ) -> Vec<Index> {
        let inside = |n: &Index| usize::try_from(*n).is_ok_and(|n| bucket.contains(&n));
        let mut candidates: Vec<Index> = self.sybils.iter().copied().filter(inside).collect();
        candidates.shuffle(rng);
        // More than needed, so that the bucket fills although the limit per network rejects some.
        let spare = if scenario.dht.max_group_in_bucket.is_some() { 4 } else { 1 };
        let drawn = bucket.len().min(self.k.saturating_mul(spare));
        // If there are more candidates than slots, unknown ones leave no gap.
        let full = bucket.len() > self.k;
        let known_fraction = if full { 1.0 } else { scenario.known.clamp(0.0, 1.0) };
        for n in index::sample(rng, bucket.len(), drawn) {
            let Ok(n) = Index::try_from(bucket.start.saturating_add(n)) else { continue };
            if !self.is_sybil(n) && rng.random_bool(known_fraction) {
                candidates.push(n);
            }
        }
        candidates
    }
}

fn node(key: [u8; 32], net: u8, network: usize, number: usize, rng: &mut StdRng) -> Option<Node> {
    let peer = peer_id_of(&key)?;
    let [high, low] = u16::try_from(network).ok()?.to_be_bytes();
    let [.., c, d] = number.to_be_bytes();
    let ip = Ipv4Addr::new(net.saturating_add(high), low, c, d);
    let address = Multiaddr::from(ip).with(Protocol::Udp(9000)).with(Protocol::QuicV1);
    Some(Node {
        contact: Contact { peer, addresses: vec![address] },
        point: Point::of_peer(&peer),
        coordinates: Coordinates::random(rng),
        network,
        sybil: false,
        vanishes: None,
        table: Vec::new(),
        records: HashMap::new(),
    })
}

/// The non-empty buckets of a node's routing table, as ranges of the sorted points. Bucket `i`
/// contains the nodes that share exactly `i` leading bits with this one.
fn buckets(points: &[Point], own: usize) -> Vec<Range<usize>> {
    let Some(point) = points.get(own) else { return Vec::new() };
    let (mut buckets, mut range) = (Vec::new(), 0..points.len());
    for bit in 0..BITS {
        if range.len() <= 1 {
            break;
        }
        // Points with a zero in this bit come first.
        let ones = points.get(range.clone()).map_or(0, |p| p.partition_point(|p| !is_one(p, bit)));
        let middle = range.start + ones;
        let (zeros, ones) = (range.start..middle, middle..range.end);
        let other = if is_one(point, bit) {
            range = ones;
            zeros
        } else {
            range = zeros;
            ones
        };
        if !other.is_empty() {
            buckets.push(other);
        }
    }
    buckets
}

/// Whether a bit is set; bit 0 is the highest bit of the first byte.
fn is_one(point: &Point, bit: u32) -> bool {
    let byte = usize::try_from(bit / 8).ok().and_then(|at| point.bits().get(at));
    byte.is_some_and(|byte| byte & (0x80 >> (bit % 8)) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{Churn, Sybils};
    use std::collections::HashSet;

    fn world(scenario: &Scenario) -> World {
        World::new(scenario, &target())
    }

    fn test_key() -> Key {
        Key::shard(blake3::hash(&1_u32.to_le_bytes()).as_bytes())
    }

    fn target() -> Point {
        Point::of_key(&test_key())
    }

    #[test]
    fn bucket_nodes_share_the_same_prefix_length() {
        let world = world(&Scenario { nodes: 300, ..Scenario::default() });
        let points: Vec<Point> = world.nodes.iter().map(|node| node.point).collect();
        for own in [0, 150, 299] {
            let buckets = buckets(&points, own);
            let held: usize = buckets.iter().map(Range::len).sum();
            assert_eq!(held, 299, "every other node is in one bucket");
            for bucket in buckets {
                let common = |n: usize| points[n].common_prefix(&points[own]);
                let first = common(bucket.start);
                assert!(bucket.clone().all(|n| common(n) == first && n != own));
            }
        }
    }

    #[test]
    fn buckets_are_full_and_without_duplicates() {
        let world = world(&Scenario { nodes: 400, known: 1.0, ..Scenario::default() });
        let points: Vec<Point> = world.nodes.iter().map(|node| node.point).collect();
        for own in [0, 200, 399] {
            let table: HashSet<Index> = world.nodes[own].table.iter().copied().collect();
            assert_eq!(table.len(), world.nodes[own].table.len());
            for bucket in buckets(&points, own) {
                let held = bucket
                    .clone()
                    .filter(|n| table.contains(&Index::try_from(*n).unwrap()))
                    .count();
                assert_eq!(held, bucket.len().min(20));
            }
        }
    }

    #[test]
    fn one_network_is_limited_in_a_table() {
        let mut scenario = Scenario { nodes: 400, networks: 8, ..Scenario::default() };
        scenario.dht.max_group_in_bucket = Some(2);
        scenario.dht.max_group_in_table = Some(5);
        let world = world(&scenario);
        for node in &world.nodes {
            let mut counts = [0; 8];
            for known in &node.table {
                counts[world.node(*known).unwrap().network] += 1;
            }
            assert!(counts.iter().all(|count| *count <= 5), "{counts:?}");
        }
    }

    #[test]
    fn sybils_are_closest_and_return_only_sybils() {
        let sybils = Sybils { count: 7, networks: 2, conduct: SybilBehaviour::Lies };
        let scenario = Scenario { nodes: 200, sybils: Some(sybils), ..Scenario::default() };
        let mut world = world(&scenario);
        let node = world.pick().unwrap();
        let nearest = world.truly_nearest(&target(), 8);
        let sybil = |contact: &Contact| world.is_sybil(world.index_of(&contact.peer).unwrap());
        assert_eq!(nearest.iter().filter(|contact| sybil(contact)).count(), 7);
        assert!(!sybil(&nearest[7]));
        assert!(world.surrounded);
        let key = test_key();
        let first = world.index_of(&nearest[0].peer).unwrap();
        let answer = world.answer(first, node, &KadQuery::GetProviders(key));
        assert!(!answer.closer.is_empty() && answer.closer.iter().all(sybil));
        assert!(!answer.providers.is_empty() && answer.providers.iter().all(sybil));
        assert!(!world.store_record(first, key, node));
        let honest = world.index_of(&nearest[7].peer).unwrap();
        assert!(world.store_record(honest, key, node));
        let answer = world.answer(honest, first, &KadQuery::GetProviders(key));
        assert_eq!(answer.providers, [world.contact(node).unwrap().clone()]);
    }

    #[test]
    fn a_quarter_vanishes_over_time() {
        let churn = Churn { share: 0.25, within: Duration::from_secs(60) };
        let world = world(&Scenario { nodes: 400, churn: Some(churn), ..Scenario::default() });
        let lives = |at| (0..400).filter(|n| world.is_present(*n, Duration::from_secs(at))).count();
        assert_eq!(lives(0), 400);
        assert!((320..380).contains(&lives(30)), "{}", lives(30));
        assert!((270..330).contains(&lives(60)), "{}", lives(60));
    }

    #[test]
    fn same_seed_gives_the_same_network() {
        let shape = |seed| {
            let world = world(&Scenario { seed, nodes: 300, ..Scenario::default() });
            let shape = world.nodes.into_iter().map(|node| (node.contact, node.table));
            shape.collect::<Vec<_>>()
        };
        assert_eq!(shape(1), shape(1));
        assert_ne!(shape(1), shape(2));
    }
}
