//! A chain view for tests, with scores that they choose.

use std::collections::HashSet;

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use nsn_chain_view::{BlockRef, Chain, ChainView, Heads, Metrics, ReadError};
use nsn_primitives::Hash;
use pallet_reputation_runtime_api::{Earned, OverlayKey, PeerChange, PeerEarned, Scores};
use prometheus_endpoint::Registry;

/// A view in which `key` has the scores `before` at the finalised block and `after` at the best
/// block.
pub(crate) fn view_of(key: OverlayKey, before: Scores, after: Scores) -> ChainView {
    let metrics = Metrics::register(&Registry::new()).unwrap();
    nsn_chain_view::build(TwoBlocks { key, before, after }, metrics).0
}

/// A chain of a finalised block and the best one, with one bound key.
struct TwoBlocks {
    key: OverlayKey,
    before: Scores,
    after: Scores,
}

const FINALIZED: BlockRef = BlockRef { number: 1, hash: Hash::repeat_byte(1) };
const BEST: BlockRef = BlockRef { number: 2, hash: Hash::repeat_byte(2) };

impl Chain for TwoBlocks {
    fn heads(&self) -> Heads {
        Heads { best: BEST, finalized: FINALIZED }
    }

    fn descends(&self, block: BlockRef, ancestor: BlockRef) -> Result<bool, ReadError> {
        Ok(block.number >= ancestor.number)
    }

    fn revision(&self, at: BlockRef) -> Result<u64, ReadError> {
        Ok(at.number.into())
    }

    fn day(&self, _: BlockRef) -> Result<u16, ReadError> {
        Ok(0)
    }

    fn changes_since(&self, _: BlockRef, _: u64) -> Result<Option<Vec<PeerChange>>, ReadError> {
        Ok(None)
    }

    fn peers(&self, at: BlockRef, _: usize) -> Result<Vec<PeerEarned>, ReadError> {
        let scores = if at == BEST { self.after } else { self.before };
        Ok(vec![PeerEarned { key: self.key, earned: Earned { scores, days: [0; 3] } }])
    }

    fn validators(&self, _: BlockRef) -> Result<HashSet<OverlayKey>, ReadError> {
        Ok(HashSet::new())
    }

    fn wakeups(&self) -> BoxStream<'static, ()> {
        stream::pending().boxed()
    }
}
