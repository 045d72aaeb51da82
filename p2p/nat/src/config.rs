//! Settings of NAT traversal.

use super::{TurnConfig, relay, strategies};
use crate::{AddressPolicy, BuildError};
use nsn_base::setting_checks::{above_zero, require};
use nsn_mapping::{MappingConfig, StunConfig};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Upper limit of `max_candidates`; a candidate takes about 600 bytes.
const MAX_CANDIDATES: usize = 1024;

/// Reachability detection and NAT traversal. Durations are written like `10s` or `5m`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether IPv6 is used although a VPN carries only IPv4. Peers then learn the IPv6 address of the
    /// line at home. An IPv6 address in `public_addrs` has the same effect. Default: false.
    pub ipv6_beside_vpn: bool,
    /// Maximum number of address candidates, besides listen addresses and `public_addrs`;
    /// 1 to 1024. When there are more, the unconfirmed candidate that the fewest peers observe is
    /// dropped. Takes about 600 bytes per candidate. Default: 32.
    pub max_candidates: usize,
    /// Interval between dial-backs to a confirmed address. Default: 5 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retest: Duration,
    /// Delay before the next dial-back to an address that was not reached or that no server could
    /// test. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry: Duration,
    /// Timeout of a dial-back. Default: 15 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub test_timeout: Duration,
    /// Maximum number of concurrent dial-back requests of this node. Default: 4.
    pub max_tests: usize,
    /// Consecutive failed dial-backs after which an address is withdrawn, each by a different peer
    /// if possible. Default: 2.
    pub withdraw_after: u32,
    /// Time for which an address stays advertised after the network or the public address has
    /// changed, unless a dial-back confirms it. Default: 20 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub prove_within: Duration,
    /// Time for which an address stays advertised after its last successful dial-back; must be more
    /// than `retest`. Default: 15 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub proof_lasts: Duration,
    /// Lifetime of an observed address, as reported by a peer. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub observed_lasts: Duration,
    /// Lifetime of the observed TCP port of this node, which hole punching needs. After it, the
    /// node dials a peer to observe the port again. A NAT may remove the mapping of a closed TCP
    /// connection after 4 minutes (RFC 5382, section 5). Default: 2 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub seen_lasts: Duration,
    /// Delay before the next dial to observe the TCP port of this node, if the previous one gave no
    /// result. Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub seen_retry: Duration,
    /// Time without any connection after which the node considers itself offline. Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub offline_after: Duration,
    /// Dial-backs for other peers.
    pub server: DialBackServerConfig,
    /// STUN servers.
    pub stun: StunConfig,
    /// Port mapping on the router.
    pub mapping: MappingConfig,
    /// Strategies for reaching peers.
    pub strategies: strategies::Config,
    /// Circuit relays.
    pub relay: relay::Config,
    /// TURN servers.
    pub turn: TurnConfig,
}

/// AutoNAT v2 server: dials other peers back so that they can confirm their addresses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DialBackServerConfig {
    /// Whether this node dials other peers back, so that they can confirm their addresses. Default:
    /// true.
    #[schemars(extend("operator" = true))]
    pub enabled: bool,
    /// Dial-backs per minute for all peers together. Default: 60.
    pub per_minute: u32,
    /// Dial-backs per minute for one peer. Default: 12.
    pub peer_per_minute: u32,
    /// Peers whose rate is tracked; the least recently seen is dropped first. Takes about 150 bytes
    /// per peer. Default: 1,024.
    pub max_peers: usize,
    /// Maximum number of concurrent dial-backs; 1 to 128. Default: 16.
    pub max_dials: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            ipv6_beside_vpn: false,
            max_candidates: 32,
            retest: Duration::from_secs(300),
            retry: Duration::from_secs(10),
            test_timeout: Duration::from_secs(15),
            max_tests: 4,
            withdraw_after: 2,
            prove_within: Duration::from_secs(20),
            proof_lasts: Duration::from_secs(900),
            observed_lasts: Duration::from_secs(600),
            seen_lasts: Duration::from_secs(120),
            seen_retry: Duration::from_secs(60),
            offline_after: Duration::from_secs(30),
            server: DialBackServerConfig::default(),
            stun: StunConfig::default(),
            mapping: MappingConfig::default(),
            strategies: strategies::Config::default(),
            relay: relay::Config::default(),
            turn: TurnConfig::default(),
        }
    }
}

impl Default for DialBackServerConfig {
    fn default() -> Self {
        Self { enabled: true, per_minute: 60, peer_per_minute: 12, max_peers: 1024, max_dials: 16 }
    }
}

impl Config {
    /// The settings of STUN and port mapping.
    pub(super) fn mapping_settings(&self, policy: AddressPolicy) -> nsn_mapping::Settings<'_> {
        nsn_mapping::Settings { stun: &self.stun, mapping: &self.mapping, policy }
    }

    /// Checks the values.
    ///
    /// # Errors
    /// Names the first invalid setting and the valid range.
    pub fn validate(&self) -> Result<(), BuildError> {
        let server = &self.server;
        above_zero(self.retest, "nat.retest")?;
        above_zero(self.retry, "nat.retry")?;
        above_zero(self.test_timeout, "nat.test_timeout")?;
        above_zero(self.prove_within, "nat.prove_within")?;
        above_zero(self.observed_lasts, "nat.observed_lasts")?;
        above_zero(self.seen_lasts, "nat.seen_lasts")?;
        above_zero(self.seen_retry, "nat.seen_retry")?;
        above_zero(self.max_tests, "nat.max_tests")?;
        above_zero(self.withdraw_after, "nat.withdraw_after")?;
        above_zero(server.max_peers, "nat.server.max_peers")?;
        above_zero(server.max_dials, "nat.server.max_dials")?;
        let is_valid = (1..=MAX_CANDIDATES).contains(&self.max_candidates);
        require(is_valid, "nat.max_candidates", "must be 1 to 1024")?;
        let problem = "must be above zero; set enabled = false to turn dial-backs off";
        require(server.per_minute > 0, "nat.server.per_minute", problem)?;
        require(server.peer_per_minute > 0, "nat.server.peer_per_minute", problem)?;
        require(server.max_dials <= 128, "nat.server.max_dials", "must be at most 128")?;
        require(self.proof_lasts > self.retest, "nat.proof_lasts", "must be more than nat.retest")?;
        self.stun.validate()?;
        self.mapping.validate()?;
        self.strategies.validate()?;
        self.relay.validate()?;
        self.turn.validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(change: impl FnOnce(&mut Config)) -> String {
        let mut config = Config::default();
        change(&mut config);
        config.validate().unwrap_err().to_string()
    }

    #[test]
    fn default_is_valid_and_round_trips() {
        let mut config = Config::default();
        config.validate().unwrap();
        config.stun.servers = vec!["stun.example:3478".to_owned(), "[2606::1]:3478".to_owned()];
        config.validate().unwrap();
        let text = toml::to_string(&config).unwrap();
        assert!(text.contains("retransmit = [\"250ms\", \"500ms\", \"1s\"]"), "{text}");
        assert_eq!(toml::from_str::<Config>(&text).unwrap(), config);
    }

    #[test]
    fn invalid_settings_are_named() {
        let bad = problem(|c| c.stun.servers = vec!["stun.example".to_owned()]);
        assert!(bad.contains("nat.stun.servers"), "{bad}");
        let bad = problem(|c| c.proof_lasts = c.retest);
        assert!(bad.contains("nat.proof_lasts"), "{bad}");
        let bad = problem(|c| c.mapping.lease = Duration::from_secs(60));
        assert!(bad.contains("nat.mapping.lease"), "{bad}");
        let bad = problem(|c| c.max_candidates = 0);
        assert!(bad.contains("nat.max_candidates"), "{bad}");
    }
}
