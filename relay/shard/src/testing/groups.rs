//! The groups of a blob, as they arrive.

use super::noise::blob;
use crate::{
    content::BlobId,
    wire::{GROUP_LEN, Group, GroupSpan, Node, Outboard, Piece, Walk, group_count},
};
use bytes::Bytes;

/// A pseudo-random blob, and its groups in order, each with all nodes above it.
pub fn blob_and_groups(len: usize) -> (BlobId, Bytes, Vec<(Group, Vec<Node>)>) {
    let (id, bytes) = blob(len, 6);
    let bytes = Bytes::from(bytes);
    let groups = groups(&bytes, &Outboard::from_blob(&bytes).unwrap());
    (id, bytes, groups)
}

fn groups(bytes: &Bytes, outboard: &Outboard) -> Vec<(Group, Vec<Node>)> {
    let total = outboard.total();
    let group = |index| {
        let at = u64::from(index * GROUP_LEN);
        let span = GroupSpan::covering(total, Some((at, at + 1))).unwrap();
        let node = |at| Node { at, hashes: outboard.node(at).unwrap()[..].try_into().unwrap() };
        let nodes = Walk::new(&span).filter_map(Piece::node).map(node).collect();
        let at = (index * GROUP_LEN) as usize;
        let bytes = bytes.slice(at..bytes.len().min(at + GROUP_LEN as usize));
        (Group { index, bytes }, nodes)
    };
    (0..group_count(total)).map(group).collect()
}
