//! Settings of the dial backoff.

use crate::BuildError;
use nsn_base::backoff::backoff;
use nsn_base::setting_checks::{above_zero, require};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Settings of the dial backoff for unreachable peers. Durations are written like `10s` or `5m`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Consecutive failures after which a peer is not dialled for a while. The first failure may be
    /// due to an old address, which a directory lookup corrects. Default: 2.
    pub failures: u32,
    /// Wait before an unreachable peer is dialled again; it doubles with each further failure.
    /// Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub base: Duration,
    /// Maximum wait before an unreachable peer is dialled again. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub max: Duration,
    /// Maximum wait after failures while this node has no connections, because its own network may
    /// be down. Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub max_alone: Duration,
    /// Minimum duration of a connection to count as a success; if the peer closes it earlier, that
    /// is a failure. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub settle: Duration,
    /// Time after its last failure at which a peer's failures are forgotten. Default: 1 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub forget_after: Duration,
    /// Maximum number of peers whose failures are remembered; the oldest failures are evicted.
    /// Default: 10,000, which is at most 10,000 * 256 bytes = 2.5 MB.
    pub peers: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            failures: 2,
            base: Duration::from_secs(1),
            max: Duration::from_secs(600),
            max_alone: Duration::from_secs(60),
            settle: Duration::from_secs(5),
            forget_after: Duration::from_secs(3600),
            peers: 10_000,
        }
    }
}

impl Config {
    /// Checks the values and how they fit together.
    pub fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.failures, "peers.breaker.failures")?;
        above_zero(self.peers, "peers.breaker.peers")?;
        require(
            !self.base.is_zero() && self.base <= self.max_alone && self.max_alone <= self.max,
            "peers.breaker.base",
            "must be above zero; base <= max_alone <= max must hold",
        )?;
        require(
            self.forget_after > self.max && self.forget_after <= Duration::from_secs(7 * 86_400),
            "peers.breaker.forget_after",
            "must be above max and at most 7days",
        )
    }

    /// The wait after this many failures; `None` while the breaker stays closed.
    pub(super) fn wait(&self, failures: u32, alone: bool) -> Option<Duration> {
        let beyond = failures.checked_sub(self.failures)?;
        let max = if alone { self.max_alone } else { self.max };
        Some(backoff(self.base, beyond.saturating_add(1), max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradictory_settings_are_rejected() {
        let base = Config::default();
        let bad = [
            Config { failures: 0, ..base.clone() },
            Config { peers: 0, ..base.clone() },
            Config { base: Duration::ZERO, ..base.clone() },
            Config { base: base.max_alone + Duration::from_secs(1), ..base.clone() },
            Config { max: base.max_alone - Duration::from_secs(1), ..base.clone() },
            Config { forget_after: base.max, ..base.clone() },
            Config { forget_after: Duration::MAX, ..base.clone() },
        ];
        for config in bad {
            assert!(config.validate().is_err(), "{config:?}");
        }
        base.validate().unwrap();
    }
}
