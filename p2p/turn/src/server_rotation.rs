//! Which TURN server is tried next, and when. Pure: no clock or I/O.
//!
//! The servers are tried in turn. After a failure, a server is left alone for a time that depends
//! on the reason (RFC 8656, section 7.4), while the others are tried at once.

use super::{config::TurnConfig, outcome::TurnOutcome};
use nsn_base::backoff::backoff;
use std::time::{Duration, Instant};

/// Minimum pause after a server had no capacity for this user.
const QUOTA_PAUSE: Duration = Duration::from_secs(60);

/// Pause after a server knew another allocation for each of this many local ports.
const MISMATCH_PAUSE: Duration = Duration::from_secs(120);
const MISMATCH_PORTS: u32 = 3;

/// Pause after a server refused this node's kind of request, which must not be repeated. Only a
/// change of the server can help.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(24 * 3600);

/// Failures of one server since its last allocation.
#[derive(Clone, Copy, Debug, Default)]
struct History {
    failures: u32,
    /// Consecutive requests for an allocation that ended with [`TurnOutcome::Mismatch`].
    mismatches: u32,
    last: Option<TurnOutcome>,
    /// Not used again before this time.
    not_before: Option<Instant>,
}

/// The servers in the order of the settings: 40 bytes each.
#[derive(Debug)]
pub(super) struct ServerRotation {
    retry: Duration,
    retry_max: Duration,
    servers: Vec<History>,
    /// Where the search for the next server begins.
    next: usize,
}

impl ServerRotation {
    pub(super) fn new(config: &TurnConfig) -> Self {
        let (retry, retry_max) = (config.retry, config.retry_max);
        Self { retry, retry_max, servers: vec![History::default(); config.servers.len()], next: 0 }
    }

    /// Returns the index of the server to use now, or when there will be one; `Err(None)` without
    /// servers.
    pub(super) fn next(&mut self, now: Instant) -> Result<usize, Option<Instant>> {
        let is_due = |server: &History| server.not_before.is_none_or(|at| at <= now);
        let mut order = (self.next..self.servers.len()).chain(0..self.next);
        match order.find(|index| self.servers.get(*index).is_some_and(is_due)) {
            Some(index) => {
                self.next = index + 1;
                Ok(index)
            }
            None => Err(self.servers.iter().filter_map(|server| server.not_before).min()),
        }
    }

    /// Records why a server could not be used, or not any more if it `had_allocation`.
    pub(super) fn on_failed(
        &mut self,
        index: usize,
        outcome: TurnOutcome,
        had_allocation: bool,
        now: Instant,
    ) {
        let Some(server) = self.servers.get_mut(index) else { return };
        if had_allocation {
            *server = History::default();
        }
        server.failures = server.failures.saturating_add(1);
        let backoff = backoff(self.retry, server.failures, self.retry_max);
        let is_mismatch = outcome == TurnOutcome::Mismatch && !had_allocation;
        server.mismatches = if is_mismatch { server.mismatches + 1 } else { 0 };
        let pause = match outcome {
            TurnOutcome::Quota => backoff.max(QUOTA_PAUSE),
            // Each attempt uses another port.
            TurnOutcome::Mismatch if is_mismatch && server.mismatches < MISMATCH_PORTS => {
                Duration::ZERO
            }
            TurnOutcome::Mismatch if is_mismatch => {
                server.mismatches = 0;
                backoff.max(MISMATCH_PAUSE)
            }
            // An operator has to correct this. New credentials are tried at once, see
            // `on_new_credentials`; of changes at the server this node learns only by a request.
            TurnOutcome::Credentials
            | TurnOutcome::Unauthorized
            | TurnOutcome::Forbidden
            | TurnOutcome::Impossible => self.retry_max,
            TurnOutcome::Unsupported => UNSUPPORTED_PAUSE,
            _ => backoff,
        };
        server.last = Some(outcome);
        server.not_before = Some(now + pause);
    }

    /// Makes the servers due that have refused the previous credentials.
    pub(super) fn on_new_credentials(&mut self) {
        let refused =
            [TurnOutcome::Unauthorized, TurnOutcome::Forbidden, TurnOutcome::Credentials].map(Some);
        for server in self.servers.iter_mut().filter(|server| refused.contains(&server.last)) {
            *server = History::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::secs;
    use proptest::prelude::*;

    fn rotation(servers: usize) -> ServerRotation {
        let server = "turn:9.9.9.9".parse().unwrap();
        ServerRotation::new(&TurnConfig { servers: vec![server; servers], ..TurnConfig::default() })
    }

    /// Pauses of a single server after these failures in a row.
    fn pauses(outcomes: &[TurnOutcome]) -> Vec<u64> {
        let (mut rotation, mut now) = (rotation(1), Instant::now());
        let pause = |outcome: &TurnOutcome| {
            assert_eq!(rotation.next(now), Ok(0));
            rotation.on_failed(0, *outcome, false, now);
            let at = rotation.servers[0].not_before.unwrap();
            let pause = at - now;
            now = at;
            pause.as_secs()
        };
        outcomes.iter().map(pause).collect()
    }

    #[test]
    fn pause_follows_from_the_reason() {
        assert_eq!(pauses(&[TurnOutcome::Timeout; 8]), [10, 20, 40, 80, 160, 320, 600, 600]);
        assert_eq!(pauses(&[TurnOutcome::Quota; 5]), [60, 60, 60, 80, 160], "486 and 508");
        assert_eq!(pauses(&[TurnOutcome::Mismatch; 4]), [0, 0, 120, 0], "437: three ports");
        assert_eq!(pauses(&[TurnOutcome::Unauthorized; 2]), [600; 2], "401");
        assert_eq!(pauses(&[TurnOutcome::Forbidden; 2]), [600; 2], "403");
        assert_eq!(pauses(&[TurnOutcome::Unsupported]), [86_400], "440");
    }

    #[test]
    fn other_servers_are_tried_at_once() {
        let (mut rotation, now) = (rotation(3), Instant::now());
        for index in [0, 1, 2] {
            assert_eq!(rotation.next(now), Ok(index));
            rotation.on_failed(index, TurnOutcome::Timeout, false, now);
        }
        assert_eq!(rotation.next(now), Err(Some(now + secs(10))));
        assert_eq!(rotation.next(now + secs(10)), Ok(0));
    }

    #[test]
    fn without_servers_none_is_selected() {
        assert_eq!(rotation(0).next(Instant::now()), Err(None));
    }

    #[test]
    fn new_credentials_are_tried_at_once() {
        let (mut rotation, now) = (rotation(2), Instant::now());
        rotation.on_failed(0, TurnOutcome::Quota, false, now);
        rotation.on_failed(1, TurnOutcome::Unauthorized, false, now);
        assert_eq!(rotation.next(now), Err(Some(now + secs(60))));
        rotation.on_new_credentials();
        assert_eq!(rotation.next(now), Ok(1), "the quota is not a matter of the password");
    }

    proptest! {
        /// Whatever happens, a server is available again within a day, and none before its time.
        #[test]
        fn every_server_gets_its_turn(
            steps in proptest::collection::vec((0..TurnOutcome::ALL.len(), any::<bool>()), 1..60),
        ) {
            let (mut rotation, mut now) = (rotation(3), Instant::now());
            for (outcome, had_allocation) in steps {
                let index = match rotation.next(now) {
                    Ok(index) => index,
                    Err(at) => {
                        let at = at.unwrap();
                        prop_assert!(now < at && at <= now + UNSUPPORTED_PAUSE);
                        now = at;
                        rotation.next(now).unwrap()
                    }
                };
                prop_assert!(rotation.servers[index].not_before.is_none_or(|at| at <= now));
                rotation.on_failed(index, TurnOutcome::ALL[outcome], had_allocation, now);
            }
        }
    }
}
