//! Order of nodes and groups in a verified body. No I/O.

use super::verified::{GroupSpan, group_count};

/// A piece of a verified body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece {
    /// The node at this position of the outboard, in pre-order.
    Node(u32),
    /// The group with this index.
    Group(u32),
}

impl Piece {
    /// Its position, if it is a node.
    pub(crate) fn node(self) -> Option<u32> {
        match self {
            Self::Node(at) => Some(at),
            Self::Group(_) => None,
        }
    }
}

/// Iterates over the pieces of the body for a span.
///
/// The leaves of the tree are groups: of `n` groups the left child has the largest power of two
/// below `n`. In pre-order its nodes directly follow their parent, and a subtree of `k` groups has
/// `k - 1` nodes, which is enough to compute the position of each node.
pub struct Walk {
    first: u32,
    end: u32,
    /// Remaining subtrees, the next one last: at most one per level, 11 of 12 bytes.
    pending: Vec<Subtree>,
}

struct Subtree {
    /// Position of its root node; unused for a single group.
    node: u32,
    /// Its first group.
    first: u32,
    groups: u32,
}

impl Walk {
    /// The pieces of the body for `span`, from the root.
    pub fn new(span: &GroupSpan) -> Self {
        let whole = Subtree { node: 0, first: 0, groups: group_count(span.total()) };
        Self { first: span.first(), end: span.end(), pending: vec![whole] }
    }
}

impl Iterator for Walk {
    type Item = Piece;

    fn next(&mut self) -> Option<Piece> {
        while let Some(Subtree { node, first, groups }) = self.pending.pop() {
            if first >= self.end || first + groups <= self.first {
                continue;
            }
            if groups <= 1 {
                return Some(Piece::Group(first));
            }
            let left = groups.next_power_of_two() / 2;
            let right = Subtree { node: node + left, first: first + left, groups: groups - left };
            self.pending.push(right);
            self.pending.push(Subtree { node: node + 1, first, groups: left });
            return Some(Piece::Node(node));
        }
        None
    }
}
