//! Settings of the auditor.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Settings of audits, in which a validator checks the nodes that serve shards.
///
/// Upper bounds of the cost: `parallel` QUIC connections over one UDP socket, each with a receive
/// window of 64 KiB (1 MiB while it fetches a manifest); 16 KiB to hash per probe; about 14 MB of
/// memory, mostly for manifests. With a window of 100 blocks and 640 subjects (one of 100
/// validators at 1,000 subjects) there are 13 probes per second. All of it runs on the threads of
/// the off-chain services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether this node audits and reports while it is a validator. Default: true.
    #[schemars(extend("operator" = true))]
    pub enabled: bool,
    /// Probes per subject and window, 1 to 15; storage nodes always get 3. Default: 3.
    pub probes: u8,
    /// Attempts per probe while the subject is busy. At least 1. Default: 3.
    pub tries: u8,
    /// Maximum number of concurrent probes and lookups, 1 to 64. Default: 8.
    pub parallel: usize,
    /// Directory lookups per window, to find blobs that subjects provide but did not announce: this
    /// many for contents of super-nodes, and as many for registered ones. 0 disables them. Default: 16.
    pub lookups: usize,
    /// Timeout of a probe, from the first packet to the verified bytes; at most a fifth of the audit
    /// window is used. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub deadline: Duration,
    /// Timeout for a subject's service record, including the time to find and dial the subject.
    /// Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub record_timeout: Duration,
    /// Memory for manifests, in bytes. If a content's manifest is longer than a quarter of this (71
    /// GiB of video at 1 MiB per shard), only the manifest is probed, not the shards. Default: 10
    /// MiB.
    pub manifest_bytes: u32,
    /// Connections for probes.
    pub probe: nsn_relay::client::probe::Config,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enabled: true,
            probes: 3,
            tries: 3,
            parallel: 8,
            lookups: 16,
            deadline: Duration::from_secs(5),
            record_timeout: Duration::from_secs(5),
            manifest_bytes: 10 * 1024 * 1024,
            probe: nsn_relay::client::probe::Config::default(),
        }
    }
}

impl Config {
    /// Checks the range of every setting.
    ///
    /// # Errors
    /// Names the first setting that is out of range, and its range.
    pub fn validate(&self) -> Result<(), String> {
        let wrong = |text: &str| Err(text.to_owned());
        if !(1..=15).contains(&self.probes) {
            return wrong("probes must be 1 to 15");
        }
        if self.tries == 0 || self.parallel == 0 {
            return wrong("tries and parallel must be at least 1");
        }
        if self.parallel > MAX_PARALLEL {
            return wrong("parallel must be at most 64");
        }
        if self.deadline.is_zero() || self.record_timeout.is_zero() {
            return wrong("deadline and record_timeout must be above zero");
        }
        Ok(())
    }

    /// Maximum length of a manifest that is fetched as a whole, in bytes.
    pub(crate) fn max_manifest_len(&self) -> u32 {
        self.manifest_bytes / 4
    }
}

/// More concurrent probes would slow down the node's own viewers.
const MAX_PARALLEL: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_setting_out_of_range() {
        Config::default().validate().unwrap();
        let error = Config { probes: 16, ..Config::default() }.validate().unwrap_err();
        assert!(error.contains("probes"));
        let error = Config { parallel: 65, ..Config::default() }.validate().unwrap_err();
        assert!(error.contains("parallel"));
        Config { deadline: Duration::ZERO, ..Config::default() }.validate().unwrap_err();
    }
}
