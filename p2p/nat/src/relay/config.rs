//! Settings of circuit relays.

use crate::BuildError;
use nsn_base::setting_checks::{above_zero, require};
use nsn_mapping::AutoSwitch;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum duration of a circuit or reservation. libp2p encodes it as 32-bit seconds.
const MAX_DURATION: Duration = Duration::from_secs(7 * 86_400);

/// Circuit relays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Relaying for other peers.
    pub server: RelayServerConfig,
    /// Reservations at other relays.
    pub client: RelayClientConfig,
}

/// Circuit relay service for other peers. It runs only while this node is directly reachable.
/// Durations are written like `2m` or `1h`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RelayServerConfig {
    /// Whether this node relays connections for other peers while it is directly reachable.
    /// Default: true.
    #[schemars(extend("operator" = true))]
    pub enabled: bool,
    /// Maximum number of reservations of other peers at this node. Takes 1 KB each. Default: 256.
    #[schemars(extend("operator" = true))]
    pub max_reservations: usize,
    /// Lifetime of a reservation unless it is renewed, 1 min to 7 days. Default: 1 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub reservation_lasts: Duration,
    /// Maximum number of concurrent circuits through this node. Takes 20 KB each. Default: 512.
    #[schemars(extend("operator" = true))]
    pub max_circuits: usize,
    /// Maximum number of concurrent circuits from and to one peer, checked when it opens one.
    /// Default: 32.
    #[schemars(extend("operator" = true))]
    pub max_circuits_per_peer: usize,
    /// Maximum data volume of a circuit in both directions together, in bytes. Default: 256 MiB.
    #[schemars(extend("operator" = true))]
    pub max_circuit_bytes: u64,
    /// Maximum duration of a circuit, 1 min to 7 days. Default: 2 h.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub max_circuit_lasts: Duration,
    /// Maximum rate at which one source (an IPv4 address or IPv6 /64) may open circuits, per
    /// minute. The burst is one minute's quota. Many peers may share an address behind a NAT.
    /// Default: 120.
    pub source_per_minute: u32,
    /// Maximum rate at which one peer may open circuits, per minute. Default: 60.
    pub peer_per_minute: u32,
    /// Maximum rate of reservation requests from one source, including renewals, per minute.
    /// Default: 60.
    pub reservations_per_minute: u32,
    /// Sources and peers whose rate is tracked; the least recently seen are dropped first. Takes up
    /// to 360 bytes per entry. Default: 4,096.
    pub max_remembered: usize,
}

/// Reservations of this node at circuit relays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RelayClientConfig {
    /// When this node keeps reservations at circuit relays: `auto` (while it has no direct
    /// address), `always` or `never`. Default: `auto`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub enabled: ReservationMode,
    /// Number of reservations, each at a different circuit relay; 1 to 4. Default: 2.
    #[schemars(extend("operator" = true))]
    pub reservations: usize,
    /// Whether only bootnodes and peers bound to an account that is not graylisted are used as
    /// relays: `auto` (only if `address_policy` is `global`), `on` or `off`. Default: `auto`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub bound_only: AutoSwitch,
    /// Time without a direct address after which reservations are requested. With 0 the node's
    /// first directory records already contain circuit addresses. Default: 0 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub ask_after: Duration,
    /// Time of direct reachability after which reservations are released. Default: 5 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub release_after: Duration,
    /// Time after which another relay is asked if one does not respond. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Idle timeout of a connection through a relay; at most 1 h. The relay is then tried last for
    /// that peer. Both sides send a ping every 15 s, so values below 20 s close working
    /// connections. Default: 25 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub silence: Duration,
    /// Delay before a relay that refused or failed is asked again; it doubles with each failure.
    /// Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry: Duration,
    /// Maximum delay before a relay that refused or failed is asked again; at least `retry`.
    /// Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_max: Duration,
    /// Number of known relays; the disconnected one with the oldest contact is dropped first. Takes
    /// 600 bytes each. Default: 64.
    pub max_relays: usize,
}

/// When relay reservations are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReservationMode {
    /// While this node has no direct address.
    #[default]
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

impl Default for RelayServerConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            max_reservations: 256,
            reservation_lasts: Duration::from_secs(3600),
            max_circuits: 512,
            max_circuits_per_peer: 32,
            max_circuit_bytes: 256 << 20,
            max_circuit_lasts: Duration::from_secs(2 * 3600),
            source_per_minute: 120,
            peer_per_minute: 60,
            reservations_per_minute: 60,
            max_remembered: 4096,
        }
    }
}

impl Default for RelayClientConfig {
    fn default() -> Self {
        Self {
            enabled: ReservationMode::Auto,
            reservations: 2,
            bound_only: AutoSwitch::Auto,
            ask_after: Duration::ZERO,
            release_after: Duration::from_secs(300),
            timeout: Duration::from_secs(5),
            silence: Duration::from_secs(25),
            retry: Duration::from_secs(10),
            retry_max: Duration::from_secs(600),
            max_relays: 64,
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        let Self { server, client } = self;
        above_zero(server.max_circuits_per_peer, "nat.relay.server.max_circuits_per_peer")?;
        above_zero(server.max_remembered, "nat.relay.server.max_remembered")?;
        above_zero(server.max_circuit_bytes, "nat.relay.server.max_circuit_bytes")?;
        above_zero(client.max_relays, "nat.relay.client.max_relays")?;
        above_zero(client.timeout, "nat.relay.client.timeout")?;
        above_zero(client.retry, "nat.relay.client.retry")?;
        for (setting, value) in [
            ("nat.relay.server.source_per_minute", server.source_per_minute),
            ("nat.relay.server.peer_per_minute", server.peer_per_minute),
            ("nat.relay.server.reservations_per_minute", server.reservations_per_minute),
        ] {
            let problem = "must be above zero; set enabled = false to turn the relay service off";
            require(value > 0, setting, problem)?;
        }
        for (setting, value) in [
            ("nat.relay.server.reservation_lasts", server.reservation_lasts),
            ("nat.relay.server.max_circuit_lasts", server.max_circuit_lasts),
        ] {
            let is_valid = (Duration::from_secs(60)..=MAX_DURATION).contains(&value);
            require(is_valid, setting, "must be 1 minute to 7 days")?;
        }
        let is_valid = (1..=4).contains(&client.reservations);
        require(is_valid, "nat.relay.client.reservations", "must be 1 to 4")?;
        let is_valid = !client.silence.is_zero() && client.silence <= Duration::from_secs(3600);
        require(is_valid, "nat.relay.client.silence", "must be above zero and at most 1 hour")?;
        let problem = "must be at least nat.relay.client.retry";
        require(client.retry_max >= client.retry, "nat.relay.client.retry_max", problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_valid_and_errors_name_the_setting() {
        Config::default().validate().unwrap();
        let problem = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            config.validate().unwrap_err().to_string()
        };
        assert!(problem(|c| c.server.max_circuit_bytes = 0).contains("max_circuit_bytes"));
        assert!(problem(|c| c.server.max_circuit_lasts = Duration::MAX).contains("7 days"));
        assert!(problem(|c| c.client.reservations = 5).contains("1 to 4"));
        assert!(problem(|c| c.client.retry_max = Duration::ZERO).contains("retry_max"));
        assert!(problem(|c| c.client.silence = Duration::MAX).contains("silence"));
        assert!(problem(|c| c.server.peer_per_minute = 0).contains("peer_per_minute"));
    }
}
