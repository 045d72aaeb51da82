//! Scheduling delay: how late timers fire. It reveals CPU overload, which no other counter of the
//! service shows.

use nsn_base::clock::next_tick;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// Interval between two measurements.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// The interval while there is no work, and the average is below [`NEGLIGIBLE`]. It lets the processor sleep.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const NEGLIGIBLE: Duration = Duration::from_millis(10);

/// Weight of a new measurement in the average: 1/16. The average follows a lasting change within
/// about two seconds, and one late timer changes it little.
const SMOOTHING: u64 = 16;

/// Moving average of the scheduling delay, in microseconds.
#[derive(Debug, Default)]
pub(super) struct SchedulingDelay(AtomicU64);

impl SchedulingDelay {
    /// The current average.
    pub(super) fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Relaxed))
    }

    /// Adds a measurement. Only [`Self::watch`] calls it, so load and store need not be one
    /// operation.
    fn record(&self, delay: Duration) {
        let delay = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
        let average = self.0.load(Relaxed);
        self.0.store(average - average / SMOOTHING + delay / SMOOTHING, Relaxed);
    }

    /// Measures until dropped, and passes the average to `report` each time.
    pub(super) async fn watch(&self, is_idle: impl Fn() -> bool, report: impl Fn(Duration)) {
        loop {
            let may_rest = is_idle() && self.get() < NEGLIGIBLE;
            let due =
                if may_rest { next_tick(IDLE_INTERVAL) } else { Instant::now() + MEASURE_INTERVAL };
            sleep_until(due).await;
            self.record(due.elapsed());
            report(self.get());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn average_follows_lasting_delay_only() {
        let delay = SchedulingDelay::default();
        delay.record(Duration::from_secs(1));
        assert!(delay.get() < Duration::from_millis(70));
        (0..40).for_each(|_| delay.record(Duration::from_secs(1)));
        assert!(delay.get() > Duration::from_millis(900));
        (0..100).for_each(|_| delay.record(Duration::ZERO));
        assert!(delay.get() < Duration::from_millis(10));
    }
}
