//! The blocks whose state the services read.

use nsn_types::Block;
use sp_blockchain::HeaderBackend;
use sp_runtime::DigestItem;

use super::{BlockRef, MAX_FINALITY_LAG};

/// The block whose state services read for `block`: itself, or its parent if it replaces the runtime. The
/// new code would misread the state there, since its migrations run in the next block.
pub fn readable_block(client: &dyn HeaderBackend<Block>, block: BlockRef) -> BlockRef {
    match client.header(block.hash) {
        Ok(Some(header)) if header.digest.logs.contains(&DigestItem::RuntimeEnvironmentUpdated) => {
            BlockRef { number: block.number.saturating_sub(1), hash: header.parent_hash }
        }
        _ => block,
    }
}

/// The finalised block, or its parent if its state cannot be read because it replaces the runtime.
pub fn finalized(client: &dyn HeaderBackend<Block>) -> BlockRef {
    let info = client.info();
    readable_block(client, BlockRef { number: info.finalized_number, hash: info.finalized_hash })
}

/// The block that services read: the finalised one, but at most [`MAX_FINALITY_LAG`] below the best one.
pub fn settled(client: &dyn HeaderBackend<Block>) -> BlockRef {
    unfinalized_at_depth(client, MAX_FINALITY_LAG).unwrap_or_else(|| finalized(client))
}

/// The block `depth` below the best one; `None` if that is finalised.
pub fn unfinalized_at_depth(client: &dyn HeaderBackend<Block>, depth: u32) -> Option<BlockRef> {
    let info = client.info();
    let number = info.best_number.saturating_sub(depth);
    if number <= info.finalized_number {
        return None;
    }

    let hash = client.hash(number).ok()??;
    Some(readable_block(client, BlockRef { number, hash }))
}
