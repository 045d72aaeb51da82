//! The virtual clock.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The wall clock when the virtual clock reads zero: 1 January 2030, as time since the Unix epoch.
pub const WALL_CLOCK_OFFSET: Duration = Duration::from_secs(1_893_456_000);

/// The first reading in nanoseconds: a day, since programs subtract durations from the time.
const START: u64 = 86_400 * 1_000_000_000;

/// The time in nanoseconds.
static NOW: AtomicU64 = AtomicU64::new(START);

/// The time since the program has started.
pub fn elapsed() -> Duration {
    now() - Duration::from_nanos(START)
}

/// The present time.
pub fn now() -> Duration {
    Duration::from_nanos(NOW.load(Relaxed))
}

/// The time for a program. Each reading takes a nanosecond, since code may expect two readings to differ.
pub fn read() -> Duration {
    Duration::from_nanos(NOW.fetch_add(1, Relaxed))
}

/// Lets the clock jump to a time, unless that has passed.
pub(crate) fn advance_to(time: Duration) {
    NOW.fetch_max(time.as_nanos().try_into().unwrap_or(u64::MAX), Relaxed);
}
