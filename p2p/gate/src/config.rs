//! Settings of admission control for connections.

use crate::{AddressPolicy, AutoSwitch, BuildError};
use nsn_base::setting_checks::{above_zero, require};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum of `known_lifetime`.
const MAX_KNOWN_LIFETIME: Duration = Duration::from_secs(30 * 86_400);

/// Admission control for connections, besides `peers.max_connections`, `peers.max_per_peer` and
/// `peers.max_pending_inbound`. A *source* is an IPv4 address or an IPv6 /64; an *IP group* is an
/// IPv4 /16 or an IPv6 /32. Limits by address do not apply to the in-process transport. Durations
/// are written like `60s` or `24h`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Share of `peers.max_connections` reserved for outbound connections, in percent, rounded up;
    /// 20 to 90. It keeps a flood of inbound connections from isolating the node. Default: 20.
    pub outbound_reserve: usize,
    /// Maximum rate of new inbound connections, per second. Default: 100.
    pub rate: u32,
    /// Maximum burst of new inbound connections; at least 2. Half of it is reserved for known
    /// sources. Default: 100.
    pub burst: u32,
    /// Maximum rate of new inbound connections from one source, per second. Default: 10.
    pub source_rate: u32,
    /// Maximum burst of new inbound connections from one source. Default: 10.
    pub source_burst: u32,
    /// Maximum number of sources with a tracked rate; 56 bytes each. A source is tracked until its
    /// full burst is available again. If there are more, only the total rate limits new sources.
    /// With the default rates, 300 are enough. Default: 10,000.
    pub max_sources: usize,
    /// Maximum number of pending handshakes from one source. Default: 16.
    pub max_pending_per_source: usize,
    /// Maximum number of pending outbound connections. A QUIC handshake takes about 60 KB.
    /// Default: 256.
    pub max_pending_outbound: usize,
    /// Whether `max_per_ip` and `max_per_ip_group` apply: `auto` (only if `address_policy` is
    /// `global`, since nodes of development and local chains share one address), `on` or `off`.
    /// Default: `auto`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub caps_by_address: AutoSwitch,
    /// Maximum number of inbound connections from one IPv4 address or IPv6 /64. Default: 8.
    #[schemars(extend("operator" = true))]
    pub max_per_ip: usize,
    /// Maximum number of inbound connections from one IPv4 /16 or IPv6 /32. Default: 32.
    #[schemars(extend("operator" = true))]
    pub max_per_ip_group: usize,
    /// Connection time after which the source of a peer counts as known. Known sources are
    /// preferred under load. Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub known_after: Duration,
    /// Time for which a source stays known after its last peer has disconnected; at most 30 days.
    /// Default: 24 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub known_lifetime: Duration,
    /// Maximum number of known sources; the least recently seen is dropped first. Takes 96 bytes
    /// each. Default: 4,096.
    pub max_known: usize,
    /// Number of connections by which a peer may exceed `peers.max_per_peer` during dial-backs and
    /// hole punches. Default: 2.
    pub extra_per_peer: usize,
    /// Time for which the connections of `extra_per_peer` are allowed. Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub extra_for: Duration,
    /// Maximum number of bans, of peers and addresses together; at most 20,000. Takes 400 bytes
    /// each, in memory and on disk. Default: 10,000.
    pub max_bans: usize,
}

/// Settings of admission control, with those of other sections that it needs.
#[derive(Clone, Copy, Debug)]
pub struct Settings<'a> {
    /// The settings of this crate.
    pub admission: &'a Config,
    /// Decides with `caps_by_address` whether connections are limited by address.
    pub policy: AddressPolicy,
    /// This and the next two are settings of `peers`.
    pub max_connections: usize,
    /// Maximum number of connections to one peer.
    pub max_per_peer: usize,
    /// Maximum number of pending inbound connections.
    pub max_pending_inbound: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            outbound_reserve: 20,
            rate: 100,
            burst: 100,
            source_rate: 10,
            source_burst: 10,
            max_sources: 10_000,
            max_pending_per_source: 16,
            max_pending_outbound: 256,
            caps_by_address: AutoSwitch::Auto,
            max_per_ip: 8,
            max_per_ip_group: 32,
            known_after: Duration::from_secs(60),
            known_lifetime: Duration::from_secs(86_400),
            max_known: 4096,
            extra_per_peer: 2,
            extra_for: Duration::from_secs(30),
            max_bans: 10_000,
        }
    }
}

impl Config {
    /// Checks the values and how they fit together.
    pub fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.rate, "admission.rate")?;
        above_zero(self.source_rate, "admission.source_rate")?;
        above_zero(self.source_burst, "admission.source_burst")?;
        above_zero(self.max_sources, "admission.max_sources")?;
        above_zero(self.max_pending_per_source, "admission.max_pending_per_source")?;
        above_zero(self.max_pending_outbound, "admission.max_pending_outbound")?;
        above_zero(self.max_per_ip, "admission.max_per_ip")?;
        above_zero(self.max_per_ip_group, "admission.max_per_ip_group")?;
        above_zero(self.max_known, "admission.max_known")?;
        above_zero(self.max_bans, "admission.max_bans")?;
        require(
            self.burst >= 2,
            "admission.burst",
            "must be at least 2, as half of it is reserved for known sources",
        )?;
        // Files of up to 16 MiB can be read back, and a ban takes at most 700 bytes.
        require(self.max_bans <= 20_000, "admission.max_bans", "must be at most 20000")?;
        require(
            (20..=90).contains(&self.outbound_reserve),
            "admission.outbound_reserve",
            "must be 20 to 90 percent",
        )?;
        require(
            self.known_lifetime <= MAX_KNOWN_LIFETIME,
            "admission.known_lifetime",
            "must be at most 30 days",
        )
    }

    /// Maximum number of inbound connections, with `total` connections allowed.
    pub(crate) fn inbound_of(&self, total: usize) -> usize {
        total.saturating_sub(total.saturating_mul(self.outbound_reserve).div_ceil(100))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fifth_is_reserved_for_outbound_connections() {
        let config = Config::default();
        for (total, inbound) in [(256, 204), (10, 8), (5, 4), (1, 0), (0, 0)] {
            assert_eq!(config.inbound_of(total), inbound, "{total}");
            assert!((total - inbound) * 5 >= total);
        }
        let open = Config { outbound_reserve: 19, ..config };
        assert!(open.validate().is_err());
    }
}
