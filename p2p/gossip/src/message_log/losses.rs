//! What a log remembers of its losses, so that only the readers that they concern get a gap.

use crate::message_key::Head;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Number of remembered losses, of 100 bytes each, and the time for which they are remembered.
const MAX_LOSSES: usize = 8192;
const MAX_AGE: Duration = Duration::from_secs(600);

struct Loss {
    head: Head,
    at: Instant,
}

/// Losses by a number that rises along the log.
#[derive(Default)]
pub(super) struct Losses {
    recent: BTreeMap<u64, Loss>,
    /// The highest number of a loss that is no longer known. Up to it, each reader may be concerned.
    forgotten: u64,
}

impl Losses {
    pub(super) fn record(&mut self, number: u64, head: Head, now: Instant) {
        self.recent.insert(number, Loss { head, at: now });
        self.trim(now);
    }

    pub(super) fn trim(&mut self, now: Instant) {
        while let Some((&number, oldest)) = self.recent.first_key_value()
            && (self.recent.len() > MAX_LOSSES || now - oldest.at > MAX_AGE)
        {
            self.forgotten = self.forgotten.max(number);
            self.recent.remove(&number);
        }
    }

    /// Whether a loss with a number above `after`, up to `until`, may have had this prefix.
    pub(super) fn concerns(&self, after: u64, until: u64, prefix: &[u8]) -> bool {
        let is_recent = || {
            self.recent.range(after + 1..=until).any(|(_, loss)| loss.head.may_start_with(prefix))
        };
        after < until && (after < self.forgotten || is_recent())
    }
}
