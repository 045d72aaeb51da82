//! BLAKE3-interleaved bodies: encodes and verifies
//! [`Encoding::Verified`](super::Encoding::Verified). No I/O.
//!
//! BLAKE3 hashes a blob as a binary tree over chunks of 1 KiB. Sixteen of them are a *group*, the
//! unit in which a blob is sent and verified. The body is bao's combined encoding in pre-order
//! without its length prefix, down to groups: each tree node above a requested group is sent as the
//! 32-byte hashes of its two children, left one first, followed by the requested parts of the left
//! child and then of the right one. A requested group is sent as its bytes. A blob of one group has
//! no node above it, so its body is the blob.
//!
//! # What a body proves
//!
//! Every group returned by [`Decoder`] is part of the blob at that position. Only the *last* group
//! proves how long the blob is: the path to it turns right at every node, and BLAKE3 hashes a chunk
//! together with its number, so a tree that ends elsewhere does not match the id. Without the last
//! group ([`GroupSpan::proves_total`]) the total is only a claim: a server with half of a blob
//! could claim that this half is the whole.

mod outboard;

use super::{Piece, Walk};
use crate::content::{BlobId, MAX_BLOB_LEN};
use bao_tree::{
    BaoTree, BlockSize, ChunkNum, ChunkRanges,
    io::{
        BaoContentItem, DecodeError, Parent,
        fsm::{ResponseDecoder, ResponseDecoderNext},
        outboard::PreOrderMemOutboard,
    },
};
use bytes::Bytes;
use iroh_io::AsyncStreamReader;

/// Length of a group: 16 KiB, the unit of verification. The last group of a blob may be shorter.
pub const GROUP_LEN: u32 = 16 * 1024;

/// Groups of 2^4 chunks.
const BLOCK: BlockSize = BlockSize::from_chunk_log(4);
const CHUNKS_PER_GROUP: u64 = 16;
/// Length of a node: the hashes of its two children.
const NODE_LEN: usize = 64;

/// Number of groups of a blob of `total` bytes.
pub fn group_count(total: u32) -> u32 {
    total.div_ceil(GROUP_LEN)
}

/// Number of nodes above the groups of a blob of `total` bytes.
pub fn node_count(total: u32) -> u32 {
    group_count(total).saturating_sub(1)
}

/// Length of the nodes above the groups of a blob of `total` bytes: 64 for each group but one.
pub fn nodes_len(total: u32) -> u32 {
    node_count(total).saturating_mul(u32::try_from(NODE_LEN).unwrap_or(u32::MAX))
}

/// Consecutive groups of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSpan {
    /// Length of the blob in bytes, 1 to [`MAX_BLOB_LEN`].
    total: u32,
    /// The first group.
    first: u32,
    /// One past the last.
    end: u32,
}

impl GroupSpan {
    /// The groups that contain `range` (first, and one past the last; `None` for all) of a blob of
    /// `total` bytes. `None` if the range is empty or not inside the blob, or if `total` is no
    /// valid blob length.
    pub fn covering(total: u32, range: Option<(u64, u64)>) -> Option<Self> {
        if !(1..=MAX_BLOB_LEN).contains(&total) {
            return None;
        }
        let (first, end) = range.unwrap_or((0, u64::from(total)));
        if first >= end || end > u64::from(total) {
            return None;
        }
        let first = u32::try_from(first).ok()? / GROUP_LEN;
        let end = group_count(u32::try_from(end).ok()?);
        Some(Self { total, first, end })
    }

    /// Length of the blob.
    pub fn total(&self) -> u32 {
        self.total
    }

    /// The first group.
    pub fn first(&self) -> u32 {
        self.first
    }

    /// One past the last group.
    pub fn end(&self) -> u32 {
        self.end
    }

    /// Bytes of the blob in these groups.
    pub fn bytes(&self) -> u32 {
        let end = self.end.saturating_mul(GROUP_LEN).min(self.total);
        end.saturating_sub(self.first.saturating_mul(GROUP_LEN))
    }

    /// Length of the encoded body: the groups and the nodes above them. Walks the tree, at most
    /// 2,047 steps.
    pub fn encoded_len(&self) -> u64 {
        let nodes = Walk::new(self).filter_map(Piece::node).count();
        u64::from(self.bytes()) + (nodes * NODE_LEN) as u64
    }

    /// Whether these groups prove the blob's length.
    pub fn proves_total(&self) -> bool {
        self.end == group_count(self.total)
    }

    /// The range in bao's form, which is open-ended if it includes the last group.
    fn ranges(&self) -> ChunkRanges {
        let first = ChunkNum(u64::from(self.first) * CHUNKS_PER_GROUP);
        if self.proves_total() {
            ChunkRanges::from(first..)
        } else {
            ChunkRanges::from(first..ChunkNum(u64::from(self.end) * CHUNKS_PER_GROUP))
        }
    }
}

/// The nodes above a blob's groups: with the blob, all that is needed to encode any part of it. 64
/// bytes for each group but one: 4 KiB for 1 MiB, 64 KiB for the largest blob.
#[derive(Clone, Debug)]
pub struct Outboard {
    root: BlobId,
    total: u32,
    /// In pre-order.
    nodes: Bytes,
}

impl Outboard {
    /// Hashes a blob: about 0.3 ms for 1 MiB. `None` if it is empty or too long to be a blob.
    pub fn from_blob(blob: &[u8]) -> Option<Self> {
        let total = u32::try_from(blob.len()).ok()?;
        GroupSpan::covering(total, None)?;
        let outboard = PreOrderMemOutboard::create(blob, BLOCK);
        let root = BlobId(*outboard.root.as_bytes());
        Some(Self { root, total, nodes: outboard.data.into() })
    }

    /// Id of the hashed blob.
    pub fn root(&self) -> BlobId {
        self.root
    }

    /// Assembles the outboard of a blob of `total` bytes from nodes that were verified one by one,
    /// in pre-order. `None` if their number is wrong.
    pub fn of_nodes(root: BlobId, total: u32, nodes: Bytes) -> Option<Self> {
        (nodes.len() == nodes_len(total) as usize).then_some(Self { root, total, nodes })
    }

    /// Length of the hashed blob.
    pub fn total(&self) -> u32 {
        self.total
    }

    /// Length of the nodes in bytes.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// The node at a position in pre-order: the hashes of its children, 64 bytes.
    pub fn node(&self, at: u32) -> Option<Bytes> {
        let start = (at as usize).checked_mul(NODE_LEN)?;
        Some(self.nodes.slice_ref(self.nodes.get(start..)?.get(..NODE_LEN)?))
    }
}

/// Encodes the body for `span` of `blob` without copying. Each piece is a 32-byte handle to a node
/// or a group, at most 64 KiB of handles in total. `None` if blob, outboard and span do not match.
pub fn encode(blob: &Bytes, outboard: &Outboard, span: &GroupSpan) -> Option<Vec<Bytes>> {
    if blob.len() != span.total as usize || outboard.total != span.total {
        return None;
    }
    let pieces = Walk::new(span).map(|piece| match piece {
        Piece::Node(at) => outboard.node(at),
        Piece::Group(index) => {
            Some(blob.slice_ref(blob.chunks(GROUP_LEN as usize).nth(index as usize)?))
        }
    });
    pieces.collect()
}

/// A verified group of a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Index of the group: it begins at byte `index * GROUP_LEN`.
    pub index: u32,
    /// [`GROUP_LEN`] bytes; fewer if it is the last group.
    pub bytes: Bytes,
}

/// A verified node of a blob's hash tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    /// Position in pre-order.
    pub at: u32,
    /// The hashes of its children, left one first.
    pub hashes: [u8; NODE_LEN],
}

/// Why decoding a body failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupError {
    /// This group, or a node above it, does not match the id.
    Wrong {
        /// Index of the group.
        group: u32,
    },
    /// The reader failed or ended early.
    Read,
}

/// Decodes a body and returns only verified groups. Holds one group at a time, 16 KiB.
pub(super) struct Decoder<R> {
    inner: ResponseDecoder<R>,
    tree: BaoTree,
    /// Index of the next group.
    next: u32,
}

/// Result of a decoding step.
pub(super) enum Step<R> {
    /// A verified group, and the nodes that precede it: at most 10.
    Group(Group, Vec<Node>, Decoder<R>),
    /// All requested groups were read. The caller checks that the reader ends here.
    Done(R),
}

impl<R: AsyncStreamReader> Decoder<R> {
    /// Creates a decoder of the body for `span` of blob `id`, read from `reader`.
    pub(super) fn new(id: BlobId, span: &GroupSpan, reader: R) -> Self {
        let root = blake3::Hash::from_bytes(id.0);
        let tree = BaoTree::new(u64::from(span.total), BLOCK);
        let inner = ResponseDecoder::new(root, span.ranges(), tree, reader);
        Self { inner, tree, next: span.first }
    }

    /// Reads until the next group is verified.
    ///
    /// # Errors
    /// The fault of the body, and the reader.
    pub(super) async fn next(self) -> Result<Step<R>, (GroupError, R)> {
        let Self { mut inner, tree, next } = self;
        let mut nodes = Vec::new();
        loop {
            inner = match inner.next().await {
                ResponseDecoderNext::Done(reader) => return Ok(Step::Done(reader)),
                ResponseDecoderNext::More((inner, Ok(BaoContentItem::Parent(parent)))) => {
                    nodes.extend(node(&tree, &parent));
                    inner
                }
                ResponseDecoderNext::More((inner, Ok(BaoContentItem::Leaf(leaf)))) => {
                    let group = Group { index: next, bytes: leaf.data };
                    let next = next.saturating_add(1);
                    return Ok(Step::Group(group, nodes, Self { inner, tree, next }));
                }
                ResponseDecoderNext::More((inner, Err(error))) => {
                    let fault = match error {
                        DecodeError::ParentHashMismatch(_) | DecodeError::LeafHashMismatch(_) => {
                            GroupError::Wrong { group: next }
                        }
                        DecodeError::ParentNotFound(_)
                        | DecodeError::LeafNotFound(_)
                        | DecodeError::Io(_) => GroupError::Read,
                    };
                    return Err((fault, inner.finish()));
                }
            };
        }
    }
}

fn node(tree: &BaoTree, parent: &Parent) -> Option<Node> {
    let at = u32::try_from(tree.pre_order_offset(parent.node)?).ok()?;
    let (left, right) = parent.pair;
    let hashes = [*left.as_bytes(), *right.as_bytes()].as_flattened().try_into().ok()?;
    Some(Node { at, hashes })
}

#[cfg(test)]
mod tests;
