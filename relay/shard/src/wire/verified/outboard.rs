//! Outboards loaded from disk: verified once against the id, then used to verify groups.

use super::{GROUP_LEN, GroupSpan, Outboard, Piece, Walk, group_count};
use crate::content::BlobId;
use blake3::{
    Hasher,
    hazmat::{ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root},
};
use bytes::Bytes;

impl Outboard {
    /// Loads a stored outboard: the nodes of blob `id` of `total` bytes. `None` if they do not
    /// match the id exactly. Hashes each node once: 63 of them for 1 MiB, a few microseconds.
    pub fn checked(id: BlobId, total: u32, nodes: Bytes) -> Option<Self> {
        let span = GroupSpan::covering(total, None)?;
        let outboard = Self::of_nodes(id, total, nodes)?;
        // The hashes of the subtrees that the walk has yet to enter, the next one last.
        let mut pending = vec![id.0];
        for piece in Walk::new(&span) {
            let expected = pending.pop()?;
            let Piece::Node(at) = piece else { continue };
            let (left, right) = outboard.hashes(at)?;
            let hash = match at {
                0 => merge_subtrees_root(&left, &right, Mode::Hash).into(),
                _ => merge_subtrees_non_root(&left, &right, Mode::Hash),
            };
            if hash != expected {
                return None;
            }
            pending.extend([right, left]);
        }
        Some(outboard)
    }

    /// The nodes in pre-order, as stored on disk.
    pub fn nodes(&self) -> &Bytes {
        &self.nodes
    }

    /// Checks consecutive groups in `bytes`, starting with group `first`, and returns the first one
    /// that does not match the blob; `None` if all match. About 4 us per group of 16 KiB.
    pub fn first_invalid_group(&self, first: u32, bytes: &[u8]) -> Option<u32> {
        let len = usize::try_from(GROUP_LEN).unwrap_or(usize::MAX);
        if bytes.is_empty() {
            return Some(first);
        }
        let groups = (0..=u32::MAX).zip(bytes.chunks(len));
        groups
            .map(|(offset, group)| (first.saturating_add(offset), group))
            .find(|(index, group)| !self.is_valid_group(*index, group))
            .map(|(index, _)| index)
    }

    fn is_valid_group(&self, index: u32, group: &[u8]) -> bool {
        let start = u64::from(index) * u64::from(GROUP_LEN);
        let expected_len = u64::from(self.total).saturating_sub(start).min(u64::from(GROUP_LEN));
        if u64::try_from(group.len()).ok() != Some(expected_len) || expected_len == 0 {
            return false;
        }
        if self.total <= GROUP_LEN {
            return BlobId::of(group) == self.root;
        }
        let hash = Hasher::new().set_input_offset(start).update(group).finalize_non_root();
        self.leaf(index) == Some(hash)
    }

    /// Expected hash of group `index`, for a blob of several groups.
    fn leaf(&self, index: u32) -> Option<ChainingValue> {
        let start = u64::from(index) * u64::from(GROUP_LEN);
        let span = GroupSpan::covering(self.total, Some((start, start + 1)))?;
        let parent = Walk::new(&span).filter_map(Piece::node).last()?;
        let (left, right) = self.hashes(parent)?;
        // Groups are paired from the first on, and the last one is always a right child.
        let is_left = index.is_multiple_of(2) && index + 1 < group_count(self.total);
        Some(if is_left { left } else { right })
    }

    /// The two hashes of a node.
    fn hashes(&self, at: u32) -> Option<(ChainingValue, ChainingValue)> {
        let node = self.node(at)?;
        Some((*node.first_chunk()?, *node.last_chunk()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{noise::blob, wire::nodes_len};
    use proptest::prelude::*;

    fn len() -> impl Strategy<Value = usize> {
        prop_oneof![
            1usize..40_000,
            // Close to group boundaries, where the shape of the tree changes.
            (1usize..70, 0usize..3).prop_map(|(groups, by)| groups * 16 * 1024 + by - 1),
            Just(1 << 20),
        ]
    }

    #[test]
    fn there_is_one_node_less_than_groups() {
        let lens = [1, GROUP_LEN, GROUP_LEN + 1, 1 << 20, 16 << 20];
        assert_eq!(lens.map(nodes_len), [0, 0, 64, 63 * 64, 1023 * 64]);
    }

    #[test]
    fn groups_outside_the_blob_are_invalid() {
        for len in [10, 40_000] {
            let (_, bytes) = blob(len, 1);
            let outboard = Outboard::from_blob(&bytes).unwrap();
            assert_eq!(outboard.first_invalid_group(0, &bytes), None);
            for index in [group_count(outboard.total), 1000, u32::MAX] {
                assert_eq!(outboard.first_invalid_group(index, &bytes[..10]), Some(index));
            }
            assert_eq!(outboard.first_invalid_group(0, &[]), Some(0));
            assert_eq!(outboard.first_invalid_group(0, &bytes[..9]), Some(0));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn stored_outboard_verifies_every_group(len in len(), seed: u64) {
            let (id, bytes) = blob(len, seed);
            let outboard = Outboard::from_blob(&bytes).unwrap();
            let total = u32::try_from(len).unwrap();
            let loaded = Outboard::checked(id, total, outboard.nodes().clone()).unwrap();
            prop_assert_eq!(loaded.first_invalid_group(0, &bytes), None);
            let groups = group_count(total);
            let first = u32::try_from(seed % u64::from(groups)).unwrap();
            let from = usize::try_from(first * GROUP_LEN).unwrap();
            prop_assert_eq!(loaded.first_invalid_group(first, &bytes[from..]), None);
        }

        #[test]
        fn any_flipped_bit_is_detected(
            len in len(),
            seed: u64,
            at: prop::sample::Index,
            bit in 0u8..8,
        ) {
            let (id, mut bytes) = blob(len, seed);
            let total = u32::try_from(len).unwrap();
            let outboard = Outboard::from_blob(&bytes).unwrap();
            if !outboard.nodes().is_empty() {
                let mut nodes = outboard.nodes().to_vec();
                let at = at.index(nodes.len());
                nodes[at] ^= 1 << bit;
                prop_assert!(Outboard::checked(id, total, nodes.into()).is_none());
            }
            let at = at.index(len);
            bytes[at] ^= 1 << bit;
            let group = u32::try_from(at).unwrap() / GROUP_LEN;
            prop_assert_eq!(outboard.first_invalid_group(0, &bytes), Some(group));
        }

        #[test]
        fn outboard_of_another_length_is_refused(len in len(), other in len(), seed: u64) {
            prop_assume!(len != other);
            let (id, bytes) = blob(len, seed);
            let nodes = Outboard::from_blob(&bytes).unwrap().nodes().clone();
            let total = u32::try_from(other).unwrap();
            let accepted = Outboard::checked(id, total, nodes);
            // Nodes alone do not prove a length; the groups verified against them do.
            if let Some(accepted) = accepted {
                prop_assert!(accepted.first_invalid_group(0, &bytes).is_some());
            }
        }
    }
}
