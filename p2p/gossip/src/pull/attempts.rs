//! Decides when something that was requested from one peer may be requested from another. The caller passes the time.

use std::time::{Duration, Instant};

/// Number of requests from which all peers are asked at once. Otherwise a peer could refuse and offer again so quickly
/// that no other gets its turn.
const MAX_EXCLUSIVE: u8 = 3;

/// The requests for one piece or message.
#[derive(Clone, Copy, Default)]
pub(super) struct Attempts {
    count: u8,
    /// When the last one was sent, unless it was refused.
    pending_since: Option<Instant>,
}

impl Attempts {
    pub(super) fn is_first(self) -> bool {
        self.count == 0
    }

    pub(super) fn allows_another(self, patience: Duration, now: Instant) -> bool {
        self.count >= MAX_EXCLUSIVE || self.pending_since.is_none_or(|since| now - since > patience)
    }

    pub(super) fn begin(&mut self, now: Instant) {
        self.count = self.count.saturating_add(1);
        self.pending_since = Some(now);
    }

    pub(super) fn on_refusal(&mut self) {
        self.pending_since = None;
    }
}
