//! When blocks were authored, in milliseconds since 1970.

use std::{sync::atomic::Ordering, time::Duration};

use nsn_base::clock::unix_ms;
use nsn_overview::Halt;
use nsn_primitives::api::MAX_UNFINALIZED;
use sp_runtime::ConsensusEngineId;

use super::{Client, settled, storage};

/// Age of the best block from which its state is outdated.
const MAX_AGE: Duration = Duration::from_mins(10);

/// Identifier of AURA in the digest of a block, where its slot is.
pub(super) const AURA: ConsensusEngineId = *b"aura";

/// Least age of the finalised block from which the chain has halted, whatever its block time.
const MIN_HALT: Duration = Duration::from_mins(1);

/// Whether the node has all blocks that it can get: its best one is recent, or no peer has a newer one.
pub(crate) fn has_caught_up(client: &Client) -> bool {
    has_recent_block(client) || client.is_in_sync.load(Ordering::Relaxed)
}

/// The halt of the chain at `now_ms`; `None` if a block was finalised lately. A node cannot tell a halt from
/// being cut off, or from a fast clock.
pub(crate) fn halt(client: &Client, now_ms: u64) -> Option<Halt> {
    let info = client.headers().info();
    let finalized = info.finalized_number;
    let Some(best_ms) = storage::timestamp(client, info.best_hash) else {
        return Some(Halt { finalized, since_ms: None, has_new_blocks: false });
    };

    // Block 0 has no time, and after a long halt the finalised state is pruned.
    let since_ms = storage::timestamp(client, info.finalized_hash).unwrap_or_else(|| {
        let lag = client.block_time.saturating_mul(info.best_number.saturating_sub(finalized));
        best_ms.saturating_sub(u64::try_from(lag.as_millis()).unwrap_or(u64::MAX))
    });
    let limit = MIN_HALT.max(client.block_time.saturating_mul(MAX_UNFINALIZED));
    let age = |then_ms| Duration::from_millis(now_ms.saturating_sub(then_ms));

    let has_new_blocks = age(best_ms) <= limit / 2;
    (age(since_ms) > limit).then_some(Halt { finalized, since_ms: Some(since_ms), has_new_blocks })
}

/// Whether the best block is at most [`MAX_AGE`] old. Block 0 has no time, so it never is.
pub(crate) fn has_recent_block(client: &Client) -> bool {
    let authored = storage::timestamp(client, client.headers().info().best_hash);
    authored.is_some_and(|ms| Duration::from_millis(unix_ms().saturating_sub(ms)) <= MAX_AGE)
}

/// The times of blocks, whose states with their timestamps may be gone. A block with a slot of AURA has the
/// time of that. All others, future ones too, are estimated from the settled block.
pub(crate) struct Calendar<'a> {
    client: &'a Client,
    block_ms: u64,
    /// The estimate for block 0.
    first_ms: u64,
    /// Length of a slot, which on a parachain may have several blocks.
    slot_ms: Option<u64>,
}

impl<'a> Calendar<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        let last = settled(client);
        let last_ms = storage::timestamp(client, last.hash).unwrap_or(0);
        let block_ms = u64::try_from(client.block_time.as_millis()).unwrap_or(u64::MAX);

        Self {
            client,
            block_ms,
            first_ms: last_ms.saturating_sub(block_ms.saturating_mul(last.number.into())),
            // Slots are counted from 1970.
            slot_ms: slot(client, last.number).and_then(|slot| last_ms.checked_div(slot)),
        }
    }

    /// The first block after a time.
    pub(crate) fn block_after(&self, time_ms: u64) -> u32 {
        let mut blocks = 0..self.client.headers().info().best_number.saturating_add(1);
        while !blocks.is_empty() {
            let middle = blocks.start.midpoint(blocks.end);
            blocks = if self.time(middle) <= time_ms {
                middle + 1..blocks.end
            } else {
                blocks.start..middle
            };
        }
        blocks.start
    }

    pub(crate) fn time(&self, number: u32) -> u64 {
        let authored = self.slot_ms.and_then(|ms| slot(self.client, number)?.checked_mul(ms));
        authored
            .unwrap_or(self.first_ms.saturating_add(self.block_ms.saturating_mul(number.into())))
    }
}

/// The slot of a block of the best chain, if this node has its header.
fn slot(client: &Client, number: u32) -> Option<u64> {
    let headers = client.headers();
    let header = headers.header(headers.hash(number).ok()??).ok()??;
    header.digest.convert_first(|item| item.pre_runtime_try_to(&AURA))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::mock::{BLOCK_MS, MockChain};

    const START: u64 = 600_000_000 * BLOCK_MS;

    /// The times of blocks 1 to 3 of a chain that stood still for 100 slots after block 1.
    fn times(has_slots: bool) -> [u64; 3] {
        let chain = MockChain::new();
        for time_ms in [START, START + 100 * BLOCK_MS] {
            chain.author(|block| {
                block.time_ms = time_ms;
                block.slot = has_slots.then_some(time_ms / BLOCK_MS);
            });
        }
        chain.finalize(2);

        let client = chain.client();
        let calendar = Calendar::new(&client);
        [1, 2, 3].map(|number| (calendar.time(number) - START) / BLOCK_MS)
    }

    #[test]
    fn old_finalised_block_is_a_halt() {
        let chain = MockChain::new();
        let client = chain.client();
        assert_eq!(halt(&client, START).unwrap().since_ms, None);
        chain.author(|block| block.time_ms = START);
        assert_eq!(halt(&client, START), None, "the first block is not finalised yet");

        chain.finalize(1);
        let later = START + 100 * BLOCK_MS;
        let halted = Halt { finalized: 1, since_ms: Some(START), has_new_blocks: false };
        assert_eq!(halt(&client, later), Some(halted));
        chain.author(|block| block.time_ms = later);
        assert_eq!(halt(&client, later), Some(Halt { has_new_blocks: true, ..halted }));
        chain.finalize(2);
        assert_eq!(halt(&client, later), None);
    }

    #[test]
    fn blocks_without_a_slot_are_estimated() {
        assert_eq!(times(true), [0, 100, 101]);
        assert_eq!(times(false), [99, 100, 101]);
    }
}
