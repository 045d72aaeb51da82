//! Selects the peers that may be in this node's meshes.
//!
//! gossipsub has no hook to refuse a GRAFT, but it does not graft a peer with a negative score and
//! prunes peers whose score becomes negative. So a peer that is not admitted gets a slightly
//! negative application score: it is in no mesh, but still gets gossip and messages, and its
//! messages are processed.
//!
//! The limits count the current members of the meshes, not the candidates. A peer is refused only
//! while others of its kind hold all the slots that they may. (If each node selected some of its
//! peers in advance, both sides would have to select each other; with many unbound peers hardly any
//! two would, and the meshes would be empty.)

use super::Topic;
use crate::{PeerId, address::IpGroup};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, HashMap};

/// Why a peer is not admitted to the meshes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MeshRefusal {
    /// Unbound peers hold all slots that they may.
    Unbound,
    /// Peers of its network (/16 of IPv4, /32 of IPv6) hold all slots that they may.
    IpGroup,
    /// It is unbound, and other peers misbehaved from its address.
    Source,
}

impl MeshRefusal {
    /// All reasons.
    pub const ALL: [Self; 3] = [Self::Unbound, Self::IpGroup, Self::Source];

    /// The metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unbound => "unbound",
            Self::IpGroup => "ip_group",
            Self::Source => "source",
        }
    }
}

/// A set of topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topics(u8);

const _: () = assert!(Topic::ALL.len() <= u8::BITS as usize, "each topic needs a bit");

impl Topics {
    fn bit(topic: Topic) -> u8 {
        1 << topic as u8
    }

    pub(crate) fn add(&mut self, topic: Topic) {
        self.0 |= Self::bit(topic);
    }

    pub(crate) fn remove(&mut self, topic: Topic) {
        self.0 &= !Self::bit(topic);
    }

    pub(crate) fn contains(self, topic: Topic) -> bool {
        self.0 & Self::bit(topic) != 0
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Topic> {
        Topic::ALL.into_iter().filter(move |topic| self.contains(*topic))
    }

    fn len(self) -> usize {
        self.iter().count()
    }
}

/// A connected peer whose score does not exclude it from the meshes already.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeshCandidate {
    pub(crate) peer: PeerId,
    pub(crate) bound: bool,
    /// Network of its remote address; `None` over the in-process transport.
    pub(crate) group: Option<IpGroup>,
    /// Whether peers misbehaved from its address recently.
    pub(crate) bad_source: bool,
    /// Topics to which it subscribes.
    pub(crate) subscribed: Topics,
    /// Topics in whose mesh of this node it is.
    pub(crate) meshes: Topics,
}

/// Limits on the members of the meshes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MeshLimits {
    /// Target size of a mesh. Unbound peers are limited once as many bound ones are connected.
    pub(crate) mesh: usize,
    /// Minimum size of a mesh. As many subscribers of each topic are always admitted, if there are.
    pub(crate) mesh_low: usize,
    /// Slots in all meshes together that unbound peers may hold while enough bound ones are
    /// connected. `None` if this node is unbound itself: its network may consist of unbound nodes.
    pub(crate) unbound_slots: Option<usize>,
    /// Maximum number of mesh members from one network.
    pub(crate) per_group: Option<usize>,
}

/// Selects the candidates that are not admitted. `candidates` are in the order of their connection:
/// earlier ones keep their slots, so that a peer with many keys cannot displace them.
pub(crate) fn select_refused(
    candidates: &[MeshCandidate],
    limits: MeshLimits,
) -> BTreeMap<PeerId, MeshRefusal> {
    let bound = candidates.iter().filter(|c| c.bound).count();
    let unbound_slots = limits.unbound_slots.filter(|_| bound >= limits.mesh);
    let mut unbound_used = 0;
    let mut group_used: HashMap<IpGroup, usize> = HashMap::new();
    let mut refused = BTreeMap::new();
    // Current members first: the free slots are known only when all members are counted.
    for members in [true, false] {
        for c in candidates.iter().filter(|c| (c.meshes.len() > 0) == members) {
            let full = |used: usize, needed: usize, limit: usize| match members {
                true => used + needed > limit,
                false => used >= limit,
            };
            let slots = c.meshes.len();
            let in_group = c.group.map_or(0, |g| group_used.get(&g).copied().unwrap_or_default());
            let reason = if c.bad_source && !c.bound {
                Some(MeshRefusal::Source)
            } else if !c.bound && unbound_slots.is_some_and(|n| full(unbound_used, slots, n)) {
                Some(MeshRefusal::Unbound)
            } else if c.group.is_some() && limits.per_group.is_some_and(|n| full(in_group, 1, n)) {
                Some(MeshRefusal::IpGroup)
            } else {
                None
            };
            if let Some(reason) = reason {
                refused.insert(c.peer, reason);
            } else if members {
                unbound_used += if c.bound { 0 } else { slots };
                if let Some(group) = c.group {
                    *group_used.entry(group).or_default() += 1;
                }
            }
        }
    }
    for topic in Topic::ALL {
        admit_enough(candidates, topic, limits.mesh_low, &mut refused);
    }
    refused
}

/// Withdraws refusals until the topic has enough peers for a mesh, current members first.
fn admit_enough(
    candidates: &[MeshCandidate],
    topic: Topic,
    min: usize,
    refused: &mut BTreeMap<PeerId, MeshRefusal>,
) {
    let is_subscriber =
        |c: &&MeshCandidate| c.subscribed.contains(topic) || c.meshes.contains(topic);
    let admitted =
        candidates.iter().filter(is_subscriber).filter(|c| !refused.contains_key(&c.peer)).count();
    let mut missing = min.saturating_sub(admitted);
    for members in [true, false] {
        let matching =
            candidates.iter().filter(is_subscriber).filter(|c| c.meshes.contains(topic) == members);
        for c in matching {
            if missing == 0 {
                return;
            }
            if refused.remove(&c.peer).is_some() {
                missing -= 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use proptest::prelude::*;

    const LIMITS: MeshLimits =
        MeshLimits { mesh: 6, mesh_low: 4, unbound_slots: Some(12), per_group: Some(2) };

    fn topics(bits: u8) -> Topics {
        Topics(bits & 63)
    }

    fn candidate(n: u8, bound: bool, meshes: u8) -> MeshCandidate {
        MeshCandidate {
            peer: peer_id_of(&[n; 32]).unwrap(),
            bound,
            group: None,
            bad_source: false,
            subscribed: topics(63),
            meshes: topics(meshes),
        }
    }

    fn from(n: u8, group: u8, meshes: u8) -> MeshCandidate {
        let group = Some(IpGroup::from_ip([group, 0, 0, n].into()));
        MeshCandidate { group, ..candidate(n, true, meshes) }
    }

    #[test]
    fn unbound_peers_are_admitted_without_enough_bound() {
        let all: Vec<_> = (0..50).map(|n| candidate(n, n < 5, 63)).collect();
        assert!(select_refused(&all, LIMITS).is_empty());
    }

    #[test]
    fn unbound_peers_are_limited_to_their_slots() {
        // Six bound peers and ten unbound ones, each in all six meshes: twelve slots are two of
        // them.
        let all: Vec<_> = (0..16).map(|n| candidate(n, n < 6, 63)).collect();
        let refused = select_refused(&all, LIMITS);
        assert_eq!(refused.len(), 8);
        assert!(
            !refused.contains_key(&all[6].peer) && !refused.contains_key(&all[7].peer),
            "the earliest two"
        );
        // One slot is free, so further peers are not refused.
        let mut fewer: Vec<_> = (0..8).map(|n| candidate(n, n < 6, 63)).collect();
        fewer[7].meshes = topics(31);
        fewer.push(candidate(20, false, 0));
        assert!(select_refused(&fewer, LIMITS).is_empty());
        fewer[7].meshes = topics(63);
        assert_eq!(
            select_refused(&fewer, LIMITS).into_values().collect::<Vec<_>>(),
            [MeshRefusal::Unbound]
        );
    }

    #[test]
    fn unbound_node_admits_all_unbound_peers() {
        let all: Vec<_> = (0..30).map(|n| candidate(n, n < 6, 63)).collect();
        assert!(select_refused(&all, MeshLimits { unbound_slots: None, ..LIMITS }).is_empty());
    }

    #[test]
    fn peers_of_one_network_are_limited() {
        let mut all: Vec<_> = (0..4).map(|n| from(n, 1, 1)).collect();
        all.extend((10..16).map(|n| from(n, n, 1)));
        all.push(from(20, 1, 0));
        all.push(from(21, 30, 0));
        let refused = select_refused(&all, LIMITS);
        let wanted: BTreeMap<_, _> =
            [2, 3, 10].map(|at| (all[at].peer, MeshRefusal::IpGroup)).into();
        assert_eq!(refused, wanted, "two are admitted, the others of the network refused");
        assert!(select_refused(&all, MeshLimits { per_group: None, ..LIMITS }).is_empty());
    }

    #[test]
    fn bad_address_excludes_unbound_peers_only() {
        let mut all: Vec<_> = (0..8).map(|n| candidate(n, true, 63)).collect();
        for bound in [false, true] {
            let n = if bound { 30 } else { 31 };
            all.push(MeshCandidate { bad_source: true, ..candidate(n, bound, 0) });
        }
        let refused = select_refused(&all, LIMITS);
        assert_eq!(refused.into_iter().collect::<Vec<_>>(), [(all[8].peer, MeshRefusal::Source)]);
    }

    fn any_candidates() -> impl Strategy<Value = Vec<MeshCandidate>> {
        let one = (any::<bool>(), 0u8..4, any::<bool>(), 0u8..64, 0u8..64);
        prop::collection::vec(one, 0..60).prop_map(|all| {
            let with = |(n, (bound, group, bad_source, subscribed, meshes)): (usize, _)| {
                let n = u8::try_from(n).unwrap();
                let group = (group > 0).then(|| IpGroup::from_ip([group, 0, 0, n].into()));
                let subscribed = topics(subscribed | meshes);
                MeshCandidate { group, bad_source, subscribed, ..candidate(n, bound, meshes) }
            };
            all.into_iter().enumerate().map(with).collect()
        })
    }

    proptest! {
        #[test]
        fn each_topic_keeps_enough_peers_for_a_mesh(all in any_candidates()) {
            let refused = select_refused(&all, LIMITS);
            for topic in Topic::ALL {
                let listeners = all.iter().filter(|c| c.subscribed.contains(topic));
                let left = listeners.clone().filter(|c| !refused.contains_key(&c.peer)).count();
                prop_assert!(left >= listeners.count().min(LIMITS.mesh_low));
            }
        }

        #[test]
        fn bound_peer_without_neighbours_is_always_admitted(all in any_candidates()) {
            let refused = select_refused(&all, LIMITS);
            for c in all.iter().filter(|c| c.bound && c.group.is_none()) {
                prop_assert!(!refused.contains_key(&c.peer));
            }
        }
    }
}
