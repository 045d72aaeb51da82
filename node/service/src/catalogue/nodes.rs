//! The storage nodes at one block, and what follows from their list. Pure: no clock and no I/O.

use std::{collections::BTreeMap, sync::Arc};

use nsn_chain_view::BlockRef;
use nsn_p2p::{OverlayKey, identity::peer_id_of};
use nsn_primitives::{
    AccountId,
    catalogue::{StorageNode, Summary},
};
use nsn_relay::{
    CatalogueView, LocalNode,
    placement::{Node, Placement},
};

/// Maximum number of storage nodes in memory: 65,536, which take some 20 MB. Each has paid a deposit
/// for its room. Further ones, in the order of registration, keep nothing.
pub(crate) const MAX_NODES: usize = 65_536;

/// The storage nodes at one block. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StorageNodes {
    /// The block.
    pub(crate) block: BlockRef,
    /// Figures of the catalogue.
    pub(crate) summary: Summary,
    /// The storage nodes by index, with those that stopped lately.
    pub(crate) list: Arc<[StorageNode<AccountId>]>,
    /// What the shard service knows of them.
    pub(crate) view: Arc<CatalogueView>,
}

impl Default for StorageNodes {
    fn default() -> Self {
        let (summary, list, view) = Default::default();
        Self { block: BlockRef::NONE, summary, list, view }
    }
}

impl StorageNodes {
    /// The storage node with this index, also if it stopped lately.
    pub(crate) fn get(&self, index: u32) -> Option<&StorageNode<AccountId>> {
        let position = self.list.binary_search_by_key(&index, |node| node.index).ok()?;
        self.list.get(position)
    }

    /// The storage nodes that their accounts have retired. They are listed until their deposits are returned.
    pub(crate) fn retired(&self) -> impl Iterator<Item = &StorageNode<AccountId>> {
        self.list.iter().filter(|node| node.until.is_some() && !node.dropped)
    }

    /// The storage nodes at a later `block`. `list` is their new list, if it changed since.
    pub(crate) fn advance(
        &self,
        block: BlockRef,
        summary: Summary,
        list: Option<Vec<StorageNode<AccountId>>>,
        own_key: &OverlayKey,
    ) -> Self {
        let list = list.map_or_else(|| self.list.clone(), Arc::from);
        // A paused node goes on as before, so that it has its contents when auditors ask for them.
        let is_active = |node: &&StorageNode<AccountId>| {
            node.until.is_none() || (node.dropped && node.key == *own_key)
        };
        let serving = || {
            list.iter()
                .filter(|node| is_active(node) || is_serving(node, block.number, summary.grace))
        };
        let view = &self.view;
        let is_same_list =
            view.revision == summary.nodes_revision && view.peers.len() == serving().count();
        let next_number = summary.next_number;
        let view = match is_same_list {
            true if view.next_number == next_number => view.clone(),
            true => Arc::new(CatalogueView { next_number, ..CatalogueView::clone(view) }),
            false => {
                let active = || list.iter().filter(is_active);
                let placement = Arc::new(placement(active()));
                let listed = match serving().count() == active().count() {
                    true => placement.clone(),
                    false => Arc::new(self::placement(serving())),
                };
                let peers: BTreeMap<_, _> = serving()
                    .filter_map(|node| Some((node.index, peer_id_of(&node.key)?)))
                    .collect();
                let local = active().find(|node| node.key == *own_key);
                Arc::new(CatalogueView {
                    placement,
                    listed,
                    peers: Arc::new(peers),
                    revision: summary.nodes_revision,
                    next_number,
                    local: local.map(|node| LocalNode { index: node.index, units: node.units }),
                })
            }
        };
        Self { block, summary, list, view }
    }
}

/// Whether a storage node still serves what it kept: until `grace` blocks after it has stopped.
fn is_serving(node: &StorageNode<AccountId>, block: u32, grace: u32) -> bool {
    node.until.is_none_or(|until| block < until.saturating_add(grace))
}

/// The assignment of contents to these nodes.
pub(crate) fn placement<'a>(nodes: impl Iterator<Item = &'a StorageNode<AccountId>>) -> Placement {
    let nodes = nodes.map(|node| Node {
        index: node.index,
        account: node.account.clone().into(),
        units: node.units,
        seed: node.seed,
    });
    Placement::new(nodes.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: u32 = 100;

    fn key(n: u8) -> OverlayKey {
        nsn_p2p::Identity::from_secret([n; 32]).unwrap().key()
    }

    fn node(n: u8, until: Option<u32>) -> StorageNode<AccountId> {
        StorageNode {
            index: n.into(),
            key: key(n),
            account: [n; 32].into(),
            units: 4,
            seed: n.into(),
            since: 1,
            until,
            dropped: false,
        }
    }

    fn summary(nodes_revision: u32) -> Summary {
        Summary { next_number: 9, nodes_revision, grace: GRACE, ..Summary::default() }
    }

    fn block(number: u32) -> BlockRef {
        BlockRef { number, ..BlockRef::NONE }
    }

    #[test]
    fn stopped_node_serves_during_its_grace() {
        let all = vec![node(1, None), node(2, Some(50)), node(3, None)];
        let nodes = StorageNodes::default().advance(block(60), summary(1), Some(all), &key(3));
        let view = &nodes.view;
        assert_eq!(view.peers.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!((view.placement.nodes_of(7, 5).len(), view.listed.nodes_of(7, 5).len()), (2, 3));
        assert_eq!(view.local.as_ref().map(|local| (local.index, local.units)), Some((3, 4)));
        assert_eq!(nodes.get(2).and_then(|node| node.until), Some(50));
        assert_eq!(nodes.get(4).map(|node| node.index), None);

        let later = nodes.advance(block(149), summary(1), None, &key(3));
        assert!(Arc::ptr_eq(&later.view, view), "nothing changed for the shard service");
        let later = nodes.advance(block(150), summary(1), None, &key(3));
        assert_eq!(later.view.peers.len(), 2);
        assert!(Arc::ptr_eq(&later.view.placement, &later.view.listed));
    }

    #[test]
    fn paused_node_goes_on_and_a_retired_one_does_not() {
        for dropped in [true, false] {
            let all = vec![StorageNode { dropped, ..node(1, Some(5)) }];
            let nodes = StorageNodes::default().advance(block(600), summary(1), Some(all), &key(1));
            assert_eq!(
                (nodes.view.local.is_some(), nodes.view.placement.contains(1)),
                (dropped, dropped)
            );
        }
    }
}
