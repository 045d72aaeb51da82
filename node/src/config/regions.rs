//! Settings for finding relays by region.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Settings for finding relays by region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum number of relays whose service record is requested in one search; those with the
    /// best scores come first. At least 1. Default: 32.
    pub max_asked: usize,
    /// Maximum number of service records requested at a time. At least 1. Default: 16.
    pub parallel: usize,
    /// Timeout for the service record of one relay, including the time to dial it. Default: 3 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub record_timeout: Duration,
    /// Time for which a search result is cached. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub keep_found: Duration,
    /// Time for which an empty search result is cached. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub keep_nothing: Duration,
    /// Maximum number of regions with a cached result; the least recently used one is evicted. At
    /// least 1. Default: 64. With 32 relays of up to 2.2 KiB each (eight addresses of 256 bytes),
    /// that is at most 4.5 MB.
    pub max_kept: usize,
    /// Maximum number of concurrent searches; further ones are refused. At least 1. Default: 16.
    pub max_searches: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            max_asked: 32,
            parallel: 16,
            record_timeout: Duration::from_secs(3),
            keep_found: Duration::from_secs(10),
            keep_nothing: Duration::from_secs(2),
            max_kept: 64,
            max_searches: 16,
        }
    }
}

impl Config {
    /// Checks the range of every setting.
    ///
    /// # Errors
    /// Names the first setting that is out of range.
    pub fn validate(&self) -> Result<(), String> {
        for (setting, value) in [
            ("max_asked", self.max_asked),
            ("parallel", self.parallel),
            ("max_kept", self.max_kept),
            ("max_searches", self.max_searches),
        ] {
            if value == 0 {
                return Err(format!("{setting} must be above zero"));
            }
        }
        if self.record_timeout.is_zero() {
            return Err("record_timeout must be above zero".into());
        }
        Ok(())
    }
}
