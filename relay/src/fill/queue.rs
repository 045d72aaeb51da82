//! Requests that wait for a free fill, in the order of their arrival.
//!
//! A slot becomes free when a fill ends, but also with time, when one counts as stalled. So the first
//! request in the queue polls.

use super::{Fills, JoinResult};
use std::time::Duration;
use tokio::time::sleep;

/// Interval at which the first request looks for a slot.
const SLOT_INTERVAL: Duration = Duration::from_millis(10);

/// Time for which a request leaves the queue if its client has too many stalled fills, so that it does
/// not hold up other clients.
const QUOTA_INTERVAL: Duration = Duration::from_millis(250);

impl JoinResult {
    /// Whether a limit on fills is reached.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self, Self::Full | Self::ClientLimit)
    }
}

impl Fills {
    /// Repeats `join` until no limit refuses it. The caller limits the time.
    pub(crate) async fn wait_to_join(&self, join: impl Fn() -> JoinResult) -> JoinResult {
        let mut first = self.0.waiting.lock().await;
        loop {
            match join() {
                JoinResult::Full => sleep(SLOT_INTERVAL).await,
                JoinResult::ClientLimit => {
                    drop(first);
                    sleep(QUOTA_INTERVAL).await;
                    first = self.0.waiting.lock().await;
                }
                joined => return joined,
            }
        }
    }
}
