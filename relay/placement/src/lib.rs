//! Which storage nodes keep which content. No I/O, no clock, and the same result on every machine.
//!
//! [`Placement`] is a weighted rendezvous hash over the storage nodes that the chain lists: each
//! node has a cost for each content, and the nodes of lowest cost are responsible for it. When a
//! node leaves, only its own contents move, to the node that was next in their order. [`plan`] has
//! the decisions of one storage node: what it fetches next, and what it may delete. [`audit`] selects the
//! contents that it is tested with.
//!
//! ```text
//! mix(x)                splitmix64
//! u(content, node)    = ((mix(mix(content) ^ seed) >> 11) + 0.5) / 2^53
//! cost(content, node) = -ln(u) / units
//! ```
//!
//! The hash takes the content's number on the chain and not its id. Each node's seed is drawn by
//! the chain in the block after its first registration, and kept as long as its key is bound. So it
//! is expensive to choose which contents meet which nodes.

pub mod audit;
pub mod plan;

use std::{cmp::Ordering, collections::BTreeMap};

/// Maximum number of copies of a content.
pub const MAX_COPIES: usize = 5;

/// Maximum length of a content's line: its responsible nodes and those next in line.
pub const MAX_LINE: usize = MAX_COPIES + plan::NEXT_IN_LINE;

/// A storage node, as the chain lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    /// Index of the binding between its key and its account.
    pub index: u32,
    /// The account. Of the nodes of one account, at most one keeps a content.
    pub account: [u8; 32],
    /// Room that it offers, in units of 64 GiB. Its share of the contents is proportional to it.
    pub units: u32,
    /// Random number that it got when it registered for the first time.
    pub seed: u64,
}

/// Assigns contents to a list of storage nodes. Immutable; 24 bytes for each node.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// Ordered by units, the largest first: most comparisons end at the first few nodes.
    nodes: Vec<Entry>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    seed: u64,
    units: f64,
    index: u32,
    /// Number of the account in this list.
    account: u32,
}

/// A storage node with its cost for one content.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    cost: f64,
    index: u32,
    account: u32,
}

impl Candidate {
    fn new(node: &Entry, u: f64) -> Self {
        Self { cost: cost(u, node.units), index: node.index, account: node.account }
    }

    fn precedes(&self, other: &Self) -> bool {
        let order = self.cost.total_cmp(&other.cost).then(self.index.cmp(&other.index));
        order == Ordering::Less
    }
}

impl Placement {
    /// The assignment to these nodes, whatever their order. Nodes without units get no contents.
    pub fn new(nodes: Vec<Node>) -> Self {
        let mut accounts = BTreeMap::new();
        let mut entries = Vec::with_capacity(nodes.len());
        for Node { index, account, units, seed } in nodes {
            let next = u32::try_from(accounts.len()).unwrap_or(u32::MAX);
            let account = *accounts.entry(account).or_insert(next);
            if units > 0 {
                entries.push(Entry { seed, units: units.into(), index, account });
            }
        }
        entries.sort_by(|a, b| b.units.total_cmp(&a.units).then(a.index.cmp(&b.index)));
        Self { nodes: entries }
    }

    /// Whether node `index` is one of the storage nodes.
    pub fn contains(&self, index: u32) -> bool {
        self.node(index).is_some()
    }

    /// Indexes of the storage nodes of a content in the order of responsibility, at most one of an
    /// account, at most `limit`. The first ones, as many as the content has copies, must keep it.
    pub fn nodes_of(&self, content: u32, limit: usize) -> Vec<u32> {
        if limit == 0 {
            return Vec::new();
        }
        let content = mix(content.into());
        let mut best: Vec<Candidate> = Vec::with_capacity(limit.min(self.nodes.len()) + 1);
        let mut highest = f64::INFINITY;
        for node in &self.nodes {
            let u = uniform(content, node.seed);
            if is_above(u, highest * node.units) {
                continue;
            }
            let new = Candidate::new(node, u);
            match best.iter().position(|other| other.account == new.account) {
                Some(at) if best.get(at).is_some_and(|other| new.precedes(other)) => {
                    best.remove(at);
                }
                Some(_) => continue,
                None => {}
            }
            best.insert(best.partition_point(|other| other.precedes(&new)), new);
            best.truncate(limit);
            if best.len() == limit {
                highest = best.last().map_or(highest, |last| last.cost);
            }
        }
        best.into_iter().map(|node| node.index).collect()
    }

    /// Contents in `numbers` of which node `index` is among the first [`MAX_LINE`], with its rank
    /// from 0.
    pub fn assigned(
        &self,
        index: u32,
        numbers: impl Iterator<Item = u32>,
    ) -> impl Iterator<Item = (u32, usize)> {
        let node = self.node(index);
        let contents = numbers.map_while(move |content| Some((node?, content)));
        contents.filter_map(|(node, content)| Some((content, self.rank(node, content)?)))
    }

    fn node(&self, index: u32) -> Option<&Entry> {
        self.nodes.iter().find(|node| node.index == index)
    }

    /// Counts the accounts that precede a node. On average it looks at a few dozen of ten thousand
    /// nodes, since most contents have [`MAX_LINE`] better ones among the first.
    fn rank(&self, own: &Entry, content: u32) -> Option<usize> {
        let content = mix(content.into());
        let own = Candidate::new(own, uniform(content, own.seed));
        let (mut accounts, mut rank) = ([0; MAX_LINE], 0);
        for node in &self.nodes {
            let u = uniform(content, node.seed);
            let own_cost = own.cost * node.units;
            if is_above(u, own_cost)
                || !(is_below(u, own_cost) || Candidate::new(node, u).precedes(&own))
            {
                continue;
            }
            if node.account == own.account {
                return None;
            }
            if accounts.iter().take(rank).any(|account| *account == node.account) {
                continue;
            }
            *accounts.get_mut(rank)? = node.account;
            rank += 1;
            if rank == MAX_LINE {
                return None;
            }
        }
        Some(rank)
    }
}

/// The generator splitmix64, as a hash.
fn mix(x: u64) -> u64 {
    let mut z = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// A number between 0 and 1 for a content, given by its mixed number, and a node.
fn uniform(content: u64, seed: u64) -> f64 {
    const SCALE: f64 = 1.0 / (1_u64 << 53) as f64;
    // 53 bits are exact in a float.
    ((mix(content ^ seed) >> 11) as f64 + 0.5) * SCALE
}

/// The logarithm is that of `libm`, since those of processors and systems differ in the last bit.
fn cost(u: f64, units: f64) -> f64 {
    -libm::log(u) / units
}

/// Far above the rounding errors of the two bounds below.
const MARGIN: f64 = 1e-9;

/// Whether `-ln(u)` is certainly above `limit`, without a logarithm: it is at least `1 - u`.
fn is_above(u: f64, limit: f64) -> bool {
    1.0 - u > limit * (1.0 + MARGIN)
}

/// Whether `-ln(u)` is certainly below `limit`: it is at most `(1 - u) / u`.
fn is_below(u: f64, limit: f64) -> bool {
    1.0 - u < limit * u * (1.0 - MARGIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of(index: u32, account: u8, units: u32) -> Node {
        Node { index, account: [account; 32], units, seed: u64::from(index) }
    }

    fn example() -> Vec<Node> {
        (1..).zip([16, 16, 32, 64, 16]).map(|(n, units)| of(n.into(), n, units)).collect()
    }

    /// Other implementations must get the same costs.
    #[test]
    fn example_of_the_documents_holds() {
        let costs =
            example().into_iter().map(|node| cost(uniform(mix(7), node.seed), node.units.into()));
        let expected = [0.08938, 0.08046, 0.02707, 0.00916, 0.03919];
        assert!(costs.zip(expected).all(|(cost, expected)| (cost - expected).abs() < 0.000_01));
        let mut nodes = example();
        assert_eq!(Placement::new(nodes.clone()).nodes_of(7, 3), [4, 3, 5]);
        nodes.remove(2);
        assert_eq!(Placement::new(nodes).nodes_of(7, 3), [4, 5, 2]);
    }

    #[test]
    fn contents_follow_the_units() {
        let placement = Placement::new(example());
        let count = |index| {
            (0..20_000).filter(|content| placement.nodes_of(*content, 1) == [index]).count()
        };
        // 16, 32 and 64 of 144 units.
        assert!((2000..2450).contains(&count(1)), "{}", count(1));
        assert!((4200..4700).contains(&count(3)), "{}", count(3));
        assert!((8600..9200).contains(&count(4)), "{}", count(4));
    }

    fn nodes() -> impl Strategy<Value = Vec<Node>> {
        let node = (0u8..12, 0u32..40, any::<u64>());
        prop::collection::vec(node, 0..30).prop_map(|nodes| {
            let indexed = (0..).zip(nodes);
            indexed
                .map(|(index, (account, units, seed))| Node { seed, ..of(index, account, units) })
                .collect()
        })
    }

    /// The definition: the cheapest node of each account, in the order of cost.
    fn by_definition(nodes: &[Node], content: u32) -> Vec<u32> {
        let mut all: Vec<_> = nodes
            .iter()
            .filter(|node| node.units > 0)
            .map(|node| {
                let u = uniform(mix(content.into()), node.seed);
                (cost(u, node.units.into()), node.index, node.account)
            })
            .collect();
        all.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        let mut accounts = Vec::new();
        all.retain(|(_, _, account)| {
            let is_new = !accounts.contains(account);
            accounts.push(*account);
            is_new
        });
        all.into_iter().map(|(_, index, _)| index).collect()
    }

    proptest! {
        #[test]
        fn shortcuts_change_no_result(
            nodes in nodes(),
            content in 0..u32::MAX - 20,
            limit in 0usize..9,
        ) {
            let placement = Placement::new(nodes.clone());
            let expected = by_definition(&nodes, content);
            let of_content = placement.nodes_of(content, limit);
            prop_assert_eq!(&of_content[..], &expected[..limit.min(expected.len())]);
            let numbers = content..content + 20;
            let lines: Vec<_> = numbers.clone().map(|it| (it, by_definition(&nodes, it))).collect();
            for node in &nodes {
                let rank = |line: &[u32]| line.iter().take(MAX_LINE).position(|it| *it == node.index);
                let ranks = lines.iter().filter_map(|(content, line)| Some((*content, rank(line)?)));
                prop_assert!(placement.assigned(node.index, numbers.clone()).eq(ranks));
            }
        }

        #[test]
        fn only_contents_of_a_lost_node_move(nodes in nodes(), lost: prop::sample::Index) {
            prop_assume!(!nodes.is_empty());
            let mut rest = nodes.clone();
            // Its account may have another node, which then takes its place.
            let lost = rest.remove(lost.index(rest.len()));
            prop_assume!(rest.iter().all(|node| node.account != lost.account));
            let (before, after) = (Placement::new(nodes), Placement::new(rest));
            for content in 0..50 {
                let mut expected = before.nodes_of(content, MAX_LINE + 1);
                expected.retain(|index| *index != lost.index);
                expected.truncate(MAX_LINE);
                prop_assert_eq!(after.nodes_of(content, MAX_LINE), expected);
            }
        }
    }
}
