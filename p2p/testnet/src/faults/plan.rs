//! What a seed chooses: the nodes, and the faults of each round. It does not fix the timing.

use nsn_p2p::{Standing, gossip::Topic};
use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, IteratorRandom},
};
use std::{ops::RangeInclusive, time::Duration};

/// Number of bootnodes. They are the first nodes.
pub(crate) const BOOTNODES: usize = 2;

/// The fewest nodes that have enough peers among themselves.
const SMALLEST_SIDE: usize = 5;

/// Share of the other nodes that is behind a NAT.
const NAT_SHARE: f64 = 0.2;

/// The topics on which each node may publish.
pub(crate) const OPEN_TOPICS: [Topic; 5] =
    [Topic::Recipes, Topic::Video, Topic::Attestations, Topic::Challenges, Topic::Tasks];

/// What the chain says about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rank {
    Unbound,
    Neutral,
    /// A validator with a high score.
    High,
    /// Too low for a mesh.
    Low,
    Graylisted,
}

impl Rank {
    const ALL: [Self; 5] = [Self::Unbound, Self::Neutral, Self::High, Self::Low, Self::Graylisted];

    pub(crate) fn standing(self) -> Option<Standing> {
        let score = match self {
            Self::Unbound => return None,
            Self::Neutral => 500,
            Self::High => 800,
            Self::Low => 300,
            Self::Graylisted => 100,
        };
        Some(Standing { total: score, director: score, validator: score, seeder: score })
    }

    pub(crate) fn is_at_least_neutral(self) -> bool {
        !matches!(self, Self::Low | Self::Graylisted)
    }
}

/// A node at the start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodePlan {
    pub(crate) rank: Rank,
    pub(crate) has_nat: bool,
}

/// One author that publishes much on one topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Burst {
    pub(crate) author: usize,
    pub(crate) topic: Topic,
}

/// A fault. It lasts for its round, unless it says otherwise.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// These nodes cannot reach the others.
    Split(Vec<usize>),
    Loss {
        percent: u32,
    },
    /// These nodes are killed, and start again at once.
    Restart(Vec<usize>),
    /// These nodes are killed, and start again after the round.
    Outage(Vec<usize>),
    /// All bootnodes are killed for good.
    LostBootnodes,
    Reputation {
        node: usize,
        during: Rank,
        after: Rank,
    },
}

/// Faults that happen together.
#[derive(Clone, Debug)]
pub(crate) struct Round {
    pub(crate) faults: Vec<Fault>,
    pub(crate) burst: Option<Burst>,
    /// Whether each node provides a new key meanwhile.
    pub(crate) has_keys: bool,
    pub(crate) duration: Duration,
}

/// A whole run.
pub struct Plan {
    pub(crate) seed: u64,
    pub(crate) nodes: Vec<NodePlan>,
    pub(crate) rounds: Vec<Round>,
}

impl Plan {
    /// Chooses a run. Its last round is a long split, since later faults would mix the meshes again.
    pub fn new(seed: u64, nodes: RangeInclusive<usize>, rounds: usize) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let count = rng.random_range(nodes);
        let bound_share = *[0.1, 0.5, 0.9].choose(rng).unwrap();
        let node = |number| {
            let bound = *[Rank::Neutral, Rank::High].choose(rng).unwrap();
            let rank = if rng.random_bool(bound_share) { bound } else { Rank::Unbound };
            NodePlan { rank, has_nat: number >= BOOTNODES && rng.random_bool(NAT_SHARE) }
        };
        let nodes = (0..count).map(node).collect();

        let mut rounds: Vec<_> = (1..rounds).map(|_| round(rng, count)).collect();
        rounds.push(last_round(rng, count));
        Self { seed, nodes, rounds }
    }

    /// The same run for a lab that has no NATs.
    #[must_use]
    pub fn without_nats(mut self) -> Self {
        self.nodes.iter_mut().for_each(|node| node.has_nat = false);
        self
    }
}

fn round(rng: &mut StdRng, nodes: usize) -> Round {
    // The faults of single nodes hit the author too, so that they meet its rate limit.
    let author = rng.random_range(BOOTNODES..nodes);
    let burst = Burst { author, topic: *OPEN_TOPICS.choose(rng).unwrap() };

    let faults = vec![fault(rng, nodes, author), fault(rng, nodes, author)];
    let duration = Duration::from_secs(rng.random_range(15..=30));
    Round { faults, burst: rng.random_bool(0.5).then_some(burst), has_keys: true, duration }
}

/// A long split. In half of them nothing else happens, since restarts and lookups lead to later dials,
/// which can join the sides by chance.
fn last_round(rng: &mut StdRng, nodes: usize) -> Round {
    let larger = rng.random_range(SMALLEST_SIDE..=nodes / 2);
    let size = if rng.random() { SMALLEST_SIDE } else { larger };
    let mut faults = vec![Fault::Split((BOOTNODES..nodes).sample(rng, size))];

    let is_quiet: bool = rng.random();
    if !is_quiet {
        let node = rng.random_range(BOOTNODES..nodes);
        faults.push(fault(rng, nodes, node));
    }

    let duration = Duration::from_secs(rng.random_range(40..=100));
    Round { faults, burst: None, has_keys: !is_quiet, duration }
}

fn fault(rng: &mut StdRng, nodes: usize, author: usize) -> Fault {
    let size = rng.random_range(1..nodes / 2);
    let some = (0..nodes).filter(|node| *node != author).sample(rng, size);

    match rng.random_range(0..8) {
        0 => Fault::Split(some),
        1 => Fault::Split(vec![author]),
        2 => Fault::Loss { percent: rng.random_range(2..=30) },
        3 => Fault::Restart([some, vec![author]].concat()),
        4 => Fault::Outage(some),
        5 => Fault::LostBootnodes,
        _ => Fault::Reputation {
            node: author,
            during: *Rank::ALL.choose(rng).unwrap(),
            after: *Rank::ALL.choose(rng).unwrap(),
        },
    }
}
