//! Settings of the peer book.

use crate::{
    BuildError,
    setting_checks::{above_zero, require},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Settings of the peer book, which is saved as `peers.json` in the overlay's folder. Durations are
/// written like `60s` or `30days`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum number of peers, 1 to 4,000. Default: 1,000. With four addresses each, that is at
    /// most 1,000 * (4 * 400 + 300 bytes) = 2 MB, in memory and on disk; a typical peer takes 500
    /// bytes.
    pub peers: usize,
    /// Maximum number of addresses per peer, 1 to 8. Default: 4.
    pub addresses: usize,
    /// Maximum part of a full book that one network (IPv4 /16, IPv6 /32) may occupy, in percent.
    /// Default: 10.
    pub group_percent: u8,
    /// Consecutive failed dials after which a peer ranks like one that was never dialled
    /// successfully. Default: 10.
    pub max_failures: u32,
    /// Time after its last connection at which a peer is removed. Default: 30 days.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub max_age: Duration,
    /// Minimum interval between writes of the file. It is written only if the book has changed, and
    /// at shutdown. At most 24 h. Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub save_every: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            peers: 1000,
            addresses: 4,
            group_percent: 10,
            max_failures: 10,
            max_age: Duration::from_secs(30 * 86_400),
            save_every: Duration::from_secs(60),
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        // 4,000 peers with addresses of maximum length fit into the 16 MiB that are read at most.
        require((1..=4000).contains(&self.peers), "peers.book.peers", "must be 1 to 4000")?;
        require((1..=8).contains(&self.addresses), "peers.book.addresses", "must be 1 to 8")?;
        let is_percentage = (1..=100).contains(&self.group_percent);
        require(is_percentage, "peers.book.group_percent", "must be 1 to 100")?;
        above_zero(self.max_failures, "peers.book.max_failures")?;
        let is_valid = !self.save_every.is_zero() && self.save_every <= Duration::from_secs(86_400);
        require(is_valid, "peers.book.save_every", "must be above zero and at most 24h")
    }

    /// Maximum number of peers of one network in a full book; at least one.
    pub(super) fn group_share(&self) -> usize {
        (self.peers * usize::from(self.group_percent) / 100).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_rejected() {
        let base = Config::default();
        let bad = [
            Config { peers: 0, ..base.clone() },
            Config { peers: 4001, ..base.clone() },
            Config { addresses: 0, ..base.clone() },
            Config { group_percent: 101, ..base.clone() },
            Config { max_failures: 0, ..base.clone() },
            Config { save_every: Duration::ZERO, ..base.clone() },
            Config { save_every: Duration::MAX, ..base.clone() },
        ];
        for config in bad {
            assert!(config.validate().is_err(), "{config:?}");
        }
        base.validate().unwrap();
        assert_eq!(Config { peers: 3, ..base }.group_share(), 1);
    }
}
