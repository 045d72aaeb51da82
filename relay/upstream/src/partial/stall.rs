//! Whether the fetch of a blob is stalled, so that another fill may take its slot.

use super::{PartialBlob, State};
use crate::error::FillError;
use std::{
    sync::{MutexGuard, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

/// Time after which the rate of a fetch is judged.
pub(super) const STALL_GRACE: Duration = Duration::from_secs(5);

impl PartialBlob {
    /// Sets whether the source waits for memory.
    pub fn set_waiting_for_memory(&self, is_waiting: bool) {
        self.restart_clock();
        self.waiting_for_memory.store(is_waiting, Ordering::Relaxed);
    }

    /// Whether the fetch waits for memory.
    pub fn is_waiting_for_memory(&self) -> bool {
        self.waiting_for_memory.load(Ordering::Relaxed)
    }

    pub(super) fn restart_clock(&self) {
        *self.since() = Instant::now();
    }

    /// Locks the clock. `sync::lock` would let tests of interleavings yield while the state is locked.
    fn since(&self) -> MutexGuard<'_, Instant> {
        self.since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long the fetch has had a source and memory, or has been looking for them.
    fn fetch_elapsed(&self) -> Duration {
        self.since().elapsed()
    }

    /// Whether the fetch has taken long enough for its rate to be judged.
    pub fn is_past_grace(&self) -> bool {
        self.fetch_elapsed() >= STALL_GRACE
    }

    /// Whether the fetch is stalled: no source has delivered yet, or it is too slow to be of use.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled_in(&self.state.borrow())
    }

    fn is_stalled_in(&self, state: &State) -> bool {
        match state {
            State::Unknown => true,
            State::Partial(received) => {
                !self.is_waiting_for_memory()
                    && (received.received_count == 0 || received.is_behind(self.fetch_elapsed()))
            }
            State::Whole(_) | State::Failed { .. } => false,
        }
    }

    /// Fails a stalled fetch so that another fill can take its slot. Readers are refused as busy,
    /// and no further groups are accepted.
    pub fn try_preempt(&self) -> bool {
        self.state.send_if_modified(|state| {
            let is_stalled = self.is_stalled_in(state);
            if is_stalled {
                let remnant = match state {
                    State::Partial(received) => Some(received.clone()),
                    _ => None,
                };
                *state = State::Failed { error: FillError::Preempted, len: state.len(), remnant };
            }
            is_stalled
        })
    }

    /// Whether another fill has taken its slot.
    pub fn was_preempted(&self) -> bool {
        matches!(*self.state.borrow(), State::Failed { error: FillError::Preempted, .. })
    }

    /// Pretends that the fetch started earlier, for tests.
    #[doc(hidden)]
    pub fn age(&self, by: Duration) {
        *self.since() -= by;
    }
}
