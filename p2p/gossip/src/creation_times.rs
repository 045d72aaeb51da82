//! Creation times for this node's messages. The same payload with the same time would be the same
//! message, so its repetitions within a millisecond get the following ones.

use crate::Topic;
use lru::LruCache;
use std::num::NonZeroUsize;

/// Number of payloads whose last time is remembered, 100 bytes each.
const PAYLOADS: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// The last creation time of each recent payload.
pub(crate) struct CreationTimes {
    last: LruCache<(Topic, blake3::Hash), u64>,
    max_lead_ms: u64,
}

impl CreationTimes {
    /// No time will be more than `max_lead_ms` ahead of the clock, even if that is set back.
    pub(crate) fn new(max_lead_ms: u64) -> Self {
        Self { last: LruCache::sparse(PAYLOADS), max_lead_ms }
    }

    /// The creation time of a new message, in milliseconds since the Unix epoch.
    pub(crate) fn next(&mut self, topic: Topic, payload: &[u8], now_ms: u64) -> u64 {
        let last = self.last.get_or_insert_mut((topic, blake3::hash(payload)), || 0);
        let is_taken = (now_ms..now_ms + self.max_lead_ms).contains(last);
        *last = if is_taken { *last + 1 } else { now_ms };
        *last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_messages_get_later_times() {
        let mut times = CreationTimes::new(10);
        let calls = [(1, 100), (2, 100), (1, 100), (1, 101), (1, 200), (1, 50)];
        let created = calls.map(|(payload, now_ms)| times.next(Topic::Tasks, &[payload], now_ms));
        assert_eq!(created, [100, 100, 101, 102, 200, 50]);
    }
}
