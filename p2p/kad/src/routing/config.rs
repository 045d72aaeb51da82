//! Settings for the maintenance of the routing table.

use crate::BuildError;
use nsn_base::setting_checks::{above_zero, require};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maintenance of the routing table. Durations are written like `10s` or `5min`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Time without contact after which a peer of the table is dialled to check whether it is still
    /// reachable. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub stale_after: Duration,
    /// Time until an unreachable peer is dialled again. Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub stale_retry: Duration,
    /// Consecutive failures after which a peer is removed from the table. Default: 3.
    pub max_failures: u32,
    /// Time for which a peer counts as reachable after this node has reached it, so that it is not
    /// checked when it reconnects. Default: 1 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub reachable_for: Duration,
    /// Maximum concurrent reachability checks. Default: 8.
    pub checks: usize,
    /// Maximum reachability checks per second. Default: 10.
    pub check_rate: u32,
    /// Maximum reachability checks in one burst. Default: 64.
    pub check_burst: u32,
    /// Maximum queued reachability checks. Further peers are refused until they identify themselves
    /// again. Worst case: 512 * 1 KB = 512 KB. Default: 512.
    pub check_queue: usize,
    /// Size of the replacement cache of each bucket, at most 20; 0 disables it. Worst case: 256
    /// buckets * 4 * 800 bytes = 800 KB; a typical table has 20 buckets. Default: 4.
    pub replacements: usize,
    /// Pause between the lookups of one refresh. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub refresh_pause: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            stale_after: Duration::from_secs(600),
            stale_retry: Duration::from_secs(30),
            max_failures: 3,
            reachable_for: Duration::from_secs(3600),
            checks: 8,
            check_rate: 10,
            check_burst: 64,
            check_queue: 512,
            replacements: 4,
            refresh_pause: Duration::from_secs(2),
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.checks, "dht.table.checks")?;
        above_zero(self.check_queue, "dht.table.check_queue")?;
        above_zero(self.check_rate, "dht.table.check_rate")?;
        above_zero(self.check_burst, "dht.table.check_burst")?;
        above_zero(self.max_failures, "dht.table.max_failures")?;
        above_zero(self.stale_after, "dht.table.stale_after")?;
        above_zero(self.stale_retry, "dht.table.stale_retry")?;
        require(self.replacements <= 20, "dht.table.replacements", "must be at most 20")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_refused() {
        let base = Config::default();
        let bad = [
            Config { checks: 0, ..base.clone() },
            Config { check_queue: 0, ..base.clone() },
            Config { check_rate: 0, ..base.clone() },
            Config { check_burst: 0, ..base.clone() },
            Config { max_failures: 0, ..base.clone() },
            Config { stale_after: Duration::ZERO, ..base.clone() },
            Config { stale_retry: Duration::ZERO, ..base.clone() },
            Config { replacements: 21, ..base.clone() },
        ];
        for config in bad {
            assert!(config.validate().is_err(), "{config:?}");
        }
        base.validate().unwrap();
    }
}
