//! Rate of unwanted messages from a peer: ones that it forwards although it could have detected
//! that they are refused. The caller passes the time.
//!
//! An honest peer may occasionally forward an expired message, one of an unknown version, or one by
//! an author graylisted a moment ago, because clocks, versions and chain views differ. So single
//! messages cost nothing. But gossipsub remembers each for minutes, and honest peers forward only
//! what they accept themselves, so thousands of them are an attack.

use nsn_base::token_bucket::{TokenBucket, TokenRate};
use std::time::{Duration, Instant};

/// Unwanted messages that are tolerated: a rate, and a burst.
const PER_SECOND: u32 = 10;
const BURST: u32 = 500;

/// If no message from any peer was accepted for this long, this node's own clock may be wrong.
const CLOCK_TRUST: Duration = Duration::from_secs(60);

/// Rate of one peer's unwanted messages. Those above the burst count too.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UnwantedRate(TokenBucket);

impl UnwantedRate {
    /// Counts a message and returns whether it is a fault. `accepted` is when this node last
    /// accepted a message from any peer.
    pub(super) fn record(&mut self, accepted: Option<Instant>, now: Instant) -> bool {
        let rate = TokenRate::per_second(PER_SECOND, BURST);
        let is_excess = self.0.available(rate, now) == 0;
        self.0.take(rate, 1, now);
        is_excess && accepted.is_some_and(|at| now.saturating_duration_since(at) < CLOCK_TRUST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwanted_messages_become_faults_above_the_burst() {
        let start = Instant::now();
        let mut rate = UnwantedRate::default();
        let mut faults =
            |count, accepted, now| (0..count).filter(|_| rate.record(accepted, now)).count();
        assert_eq!(faults(500, Some(start), start), 0);
        assert_eq!(faults(3, Some(start), start), 3);
        assert_eq!(faults(3, None, start), 0);
        let later = start + CLOCK_TRUST;
        assert_eq!(faults(1000, Some(start), later), 0, "no message accepted since");
        assert_eq!(faults(1, Some(later), later), 1);
        let much_later = later + Duration::from_secs(600);
        assert_eq!(faults(500, Some(much_later), much_later), 0);
    }
}
