//! Selects the direct peers, which get each message of this node also outside its meshes.
//!
//! Meshes alone do not connect all nodes: a full mesh takes no further peer, so the two sides of a
//! past outage stay apart. So the reachable nodes also form a ring, in the order of their positions,
//! and each one forwards to its two neighbours (Voulgaris and van Steen, "Hybrid dissemination",
//! 2007). Both ends of a link compute the same order, so the ring needs no messages of its own.
//!
//! Other peers are leaves. A node behind a NAT is a leaf of the two members around its position. A
//! foreign peer knows no ring, so it is a leaf of each node that it is connected to.

use crate::{PeerId, Topic, mesh_admission::Topics};
use libp2p::kad::KBucketKey;
use nsn_base::token_bucket::{TokenBucket, TokenRate};
use std::{iter, time::Instant};

/// Maximum number of leaves of a node.
const MAX_LEAVES: usize = 64;

/// Largest payload that is forwarded to leaves, in bytes. gossipsub copies a message for each peer,
/// so leaves that read nothing hold at most 64 * 128 * 64 KiB = 512 MiB on the control topics.
const MAX_LEAF_PAYLOAD: usize = 64 << 10;

/// Budget of all leaves together, in KiB a second and in one burst. A copy counts as 1 KiB at least.
/// Any peer can be a leaf, and 64 copies of a flood would fill a validator's uplink.
const LEAF_RATE: u32 = 4 << 10;
const LEAF_BURST: u32 = 64 << 10;

/// A position on the ring. It is the beginning of a peer's key in the directory, so the lookup of a
/// node's own key finds its neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position(u64);

impl Position {
    /// The position of a peer.
    pub fn of(peer: &PeerId) -> Self {
        let key = KBucketKey::from(*peer);
        Self(u64::from_be_bytes(key.hashed_bytes().first_chunk().copied().unwrap_or_default()))
    }

    /// The way from here to another position, in the direction of rising numbers.
    fn way_to(self, other: Self) -> u64 {
        other.0.wrapping_sub(self.0)
    }
}

/// The part of the ring between a node's two neighbours; all of it for a node without any.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    centre: Position,
    /// The ways from the centre to the next member, and around the ring to the previous one.
    next: u64,
    previous: u64,
}

impl Span {
    /// The span around `centre` in which none of `members` lies.
    fn new(centre: Position, members: impl Iterator<Item = Position> + Clone) -> Self {
        let ways = members.map(|member| centre.way_to(member));
        let next = ways.clone().min().unwrap_or(u64::MAX);
        Self { centre, next, previous: ways.max().unwrap_or(0) }
    }

    /// The distance of a position from the centre, if it lies in the span or at one of its ends.
    pub fn distance(&self, position: Position) -> Option<u64> {
        let way = self.centre.way_to(position);
        (way <= self.next || way >= self.previous).then(|| way.min(way.wrapping_neg()))
    }
}

/// What a peer is to the ring, by the protocols that it reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A node that serves the directory, so that others can find and dial it.
    Member,
    /// A node that cannot be dialled.
    Client,
    /// Another program, such as js-libp2p.
    Foreign,
}

/// A connected subscriber whose score is not negative.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) peer: PeerId,
    pub(crate) position: Position,
    pub(crate) role: Role,
    pub(crate) topics: Topics,
}

/// The direct peers of a node.
#[derive(Clone, Debug)]
pub(crate) struct DirectPeers {
    pub(crate) span: Span,
    neighbours: Vec<PeerId>,
    leaves: Vec<Candidate>,
    leaf_budget: TokenBucket,
}

impl DirectPeers {
    /// Those of a node without any peer.
    pub(crate) fn new(own: Position) -> Self {
        Self {
            span: Span::new(own, iter::empty()),
            neighbours: Vec::new(),
            leaves: Vec::new(),
            leaf_budget: TokenBucket::default(),
        }
    }

    /// Selects them from `candidates`, of which earlier ones are preferred as leaves.
    pub(crate) fn select(&mut self, is_member: bool, candidates: &[Candidate]) {
        let members = candidates.iter().filter(|it| it.role == Role::Member);
        self.span = Span::new(self.span.centre, members.clone().map(|it| it.position));
        let is_near = |it: &&Candidate| self.span.distance(it.position).is_some();
        self.neighbours = members.filter(is_near).map(|it| it.peer).collect();

        let leaves = candidates.iter().filter(|it| match it.role {
            Role::Member => false,
            Role::Client => is_member && is_near(it),
            Role::Foreign => true,
        });
        self.leaves = leaves.take(MAX_LEAVES).copied().collect();
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &PeerId> {
        self.neighbours.iter().chain(self.leaves.iter().map(|leaf| &leaf.peer))
    }

    /// Those that get a message with a payload of `size` bytes. Charges the budget of the leaves.
    pub(crate) fn recipients(&mut self, topic: Topic, size: usize, now: Instant) -> Vec<PeerId> {
        let rate = TokenRate::per_second(LEAF_RATE, LEAF_BURST);
        let cost = u32::try_from(size.div_ceil(1024)).unwrap_or(u32::MAX).max(1);

        let mut recipients = self.neighbours.clone();
        for leaf in self.leaves.iter().filter(|leaf| leaf.topics.contains(topic)) {
            if size > MAX_LEAF_PAYLOAD || self.leaf_budget.available(rate, now) < cost {
                break;
            }
            self.leaf_budget.take(rate, cost, now);
            recipients.push(leaf.peer);
        }
        recipients
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn candidate(number: u8, role: Role) -> Candidate {
        let peer = peer_id_of(&[number; 32]).unwrap();
        let mut topics = Topics::default();
        topics.add(Topic::Tasks);
        Candidate { peer, position: Position::of(&peer), role, topics }
    }

    #[test]
    fn first_leaves_get_small_messages_within_their_budget() {
        let now = Instant::now();
        let mut candidates = vec![candidate(0, Role::Member)];
        candidates.extend((1..100).map(|number| candidate(number, Role::Foreign)));
        let mut direct = DirectPeers::new(Position(0));
        direct.select(true, &candidates);

        let all: Vec<_> = candidates[..=MAX_LEAVES].iter().map(|it| it.peer).collect();
        let neighbour = [all[0]];
        assert_eq!(direct.recipients(Topic::Video, 1, now), neighbour);
        assert_eq!(direct.recipients(Topic::Tasks, MAX_LEAF_PAYLOAD + 1, now), neighbour);

        (0..16)
            .for_each(|_| assert_eq!(direct.recipients(Topic::Tasks, MAX_LEAF_PAYLOAD, now), all));
        assert_eq!(direct.recipients(Topic::Tasks, 0, now), neighbour);
    }

    proptest! {
        #[test]
        fn links_are_mutual_and_connect_all_nodes(
            roles in prop::collection::btree_map(1..=u8::MAX, prop_oneof![Just(Role::Member), Just(Role::Client)], 0..30),
        ) {
            let mut nodes = vec![candidate(0, Role::Member)];
            nodes.extend(roles.into_iter().map(|(number, role)| candidate(number, role)));
            let links: BTreeMap<_, _> = nodes.iter().map(|node| {
                let others: Vec<_> = nodes.iter().copied().filter(|it| it.peer != node.peer).collect();
                let mut direct = DirectPeers::new(node.position);
                direct.select(node.role == Role::Member, &others);
                (node.peer, direct)
            }).collect();

            let mut reached = BTreeSet::from([nodes[0].peer]);
            let mut open = vec![nodes[0].peer];
            while let Some(node) = open.pop() {
                prop_assert!(links[&node].neighbours.len() <= 2);
                prop_assert!(links[&node].all().all(|peer| links[peer].all().any(|other| *other == node)));
                open.extend(links[&node].all().filter(|peer| reached.insert(**peer)));
            }
            prop_assert_eq!(reached.len(), nodes.len());
        }
    }
}
