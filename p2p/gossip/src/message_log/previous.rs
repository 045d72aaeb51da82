//! What a log knows of the log of the node's previous start, so that no reader gets a message of that again.

use crate::{journal::Record, message_key::Key};
use std::collections::HashMap;

/// Highest rank. It takes 24 bits of a position.
const MAX_RANK: u64 = (1 << 24) - 1;

/// The end of the previous log. Its messages have ranks, which begin at 1 with the oldest that can come again.
#[derive(Default)]
pub(crate) struct PreviousLog {
    id: u64,
    /// The number of the message before rank 1.
    base: u64,
    last_rank: u64,
    /// Those of the messages that have not come again yet.
    ranks: HashMap<Key, u64>,
}

impl PreviousLog {
    /// Takes the records of one topic, oldest first.
    pub(crate) fn new<'a>(records: impl DoubleEndedIterator<Item = &'a Record>) -> Self {
        let mut newest_first = records.rev().peekable();
        let Some(&&Record { log: id, .. }) = newest_first.peek() else { return Self::default() };
        let records: Vec<&Record> = newest_first.take_while(|record| record.log == id).collect();

        let base = records.iter().map(|it| it.number.saturating_sub(1)).min().unwrap_or(0);
        let ranks = records.iter().map(|record| (record.key, record.number - base));
        let ranks: HashMap<Key, u64> = ranks.filter(|(_, rank)| *rank <= MAX_RANK).collect();
        Self { id, base, last_rank: ranks.values().copied().max().unwrap_or(0), ranks }
    }

    pub(super) fn last_rank(&self) -> u64 {
        self.last_rank
    }

    /// The rank up to which a reader has come, at a number in a log. It is 0 for any other log.
    pub(super) fn rank_at(&self, log: u64, number: u64) -> u64 {
        if log == self.id { number.saturating_sub(self.base).min(self.last_rank) } else { 0 }
    }

    /// The rank of a message that has come again.
    pub(super) fn take(&mut self, key: Key) -> Option<u64> {
        let rank = self.ranks.remove(&key)?;
        self.ranks.shrink_to(2 * self.ranks.len());
        Some(rank)
    }
}
