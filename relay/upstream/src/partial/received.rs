//! The groups of a blob that have arrived so far.

use super::stall::STALL_GRACE;
use crate::{
    content::BlobId,
    wire::{GROUP_LEN, Group, Node, Outboard, group_count, node_count},
};
use bytes::{Bytes, BytesMut};
use nsn_store::Blob;
use std::time::Duration;

/// Minimum rate of a fetch: 4 groups, or 64 KiB, per second. That is half the rate of a video with
/// 1 Mbit/s, so a slower fetch is of no use to a viewer.
const LEAST_GROUPS_PER_SECOND: u128 = 4;

/// Received groups. Uses the blob's length, 0.4 % of it for nodes, and 33 bytes per group: up to 16
/// MiB and 132 KiB, which the fill has reserved.
#[derive(Clone)]
pub(crate) struct ReceivedGroups {
    pub(super) len: u32,
    groups: Vec<Option<Bytes>>,
    /// In pre-order.
    nodes: Vec<Option<[u8; 64]>>,
    /// Number of received groups.
    pub(super) received_count: u32,
}

impl ReceivedGroups {
    pub(super) fn new(len: u32) -> Self {
        let count = |n| usize::try_from(n).unwrap_or(usize::MAX);
        let groups = vec![None; count(group_count(len))];
        let nodes = vec![None; count(node_count(len))];
        Self { len, groups, nodes, received_count: 0 }
    }

    /// Approximate memory in bytes; 0 without any group.
    pub(crate) fn size(&self) -> u64 {
        let tables = size_of_val(self.groups.as_slice()) + size_of_val(self.nodes.as_slice());
        match u64::from(self.received_count) {
            0 => 0,
            groups => groups * u64::from(GROUP_LEN) + tables as u64,
        }
    }

    /// Whether less data has arrived than the minimum rate requires, `after` this time.
    pub(super) fn is_behind(&self, after: Duration) -> bool {
        after >= STALL_GRACE
            && u128::from(self.received_count) * 1000 < after.as_millis() * LEAST_GROUPS_PER_SECOND
    }

    pub(super) fn group(&self, index: u32) -> Option<Bytes> {
        self.groups.get(usize::try_from(index).ok()?)?.clone()
    }

    /// The node at a position in pre-order.
    pub(super) fn node(&self, at: u32) -> Option<Bytes> {
        let node = self.nodes.get(usize::try_from(at).ok()?)?;
        node.as_ref().map(|node| Bytes::copy_from_slice(node))
    }

    pub(super) fn insert(&mut self, group: Group, nodes: &[Node]) -> bool {
        let index = usize::try_from(group.index).unwrap_or(usize::MAX);
        let Some(slot) = self.groups.get_mut(index).filter(|slot| slot.is_none()) else {
            return false;
        };
        *slot = Some(group.bytes);
        self.received_count += 1;
        for node in nodes {
            let at = usize::try_from(node.at).unwrap_or(usize::MAX);
            if let Some(slot) = self.nodes.get_mut(at) {
                *slot = Some(node.hashes);
            }
        }
        true
    }

    pub(super) fn missing(&self, from: u32) -> Option<(u32, u32)> {
        let mut places = (0u32..).zip(&self.groups).skip(usize::try_from(from).ok()?);
        let (first, _) = places.find(|(_, group)| group.is_none())?;
        let end = places.find(|(_, group)| group.is_some());
        Some((first, end.map_or(group_count(self.len), |(end, _)| end)))
    }

    pub(super) fn join(&self, id: BlobId) -> Option<Blob> {
        let mut bytes = BytesMut::with_capacity(usize::try_from(self.len).ok()?);
        for group in &self.groups {
            bytes.extend_from_slice(group.as_ref()?);
        }
        let mut nodes = BytesMut::with_capacity(self.nodes.len() * 64);
        for node in &self.nodes {
            nodes.extend_from_slice(node.as_ref()?);
        }
        let outboard = Outboard::of_nodes(id, self.len, nodes.freeze())?;
        Blob::new(id, bytes.freeze(), outboard)
    }
}
