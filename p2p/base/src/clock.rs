//! The wall clock, and timers.

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::time::Instant;

/// Milliseconds since the Unix epoch.
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Sleeps until a time; forever if it is `None`.
pub async fn sleep_until(at: Option<impl Into<Instant>>) {
    match at {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}

/// The time of a periodic task's next turn, in a half to one and a half periods.
///
/// Turns fall on multiples of their periods, so that an idle process wakes once for all its tasks.
pub fn next_tick(period: Duration) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    *ORIGIN + nearest_multiple(ORIGIN.elapsed() + period, period)
}

/// Sleeps until [`next_tick`].
pub async fn tick(period: Duration) {
    tokio::time::sleep_until(next_tick(period)).await;
}

fn nearest_multiple(time: Duration, period: Duration) -> Duration {
    let latest = time + period / 2;
    let excess = latest.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    latest - Duration::from_nanos_u128(excess)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_turn_does_not_shift_the_next_ones() {
        let ms = Duration::from_millis;
        let turns = [3000, 3001, 3499, 3500].map(|it| nearest_multiple(ms(it), ms(1000)));
        assert_eq!(turns, [3000, 3000, 3000, 4000].map(ms));
        assert_eq!(nearest_multiple(ms(7), Duration::ZERO), ms(7));
    }
}
