//! Settings of connection strategies.

use super::Strategy;
use crate::{BuildError, backoff};
use nsn_base::setting_checks::{above_zero, require};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::HashSet, time::Duration};

/// Strategies for reaching peers. Durations are written like `300ms` or `10s`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Strategies for reaching a peer, by preference: `direct` (dial), `punch` (hole punching),
    /// `turn` (TURN server) and `relay` (circuit relay). Each starts `head_start` after the
    /// previous one, or at once if that one has failed or is not possible. A connection by an
    /// earlier strategy replaces those by later ones. Strategies that are not listed are disabled;
    /// `direct` is required, and `punch` and `turn` need `relay`. Default: `["direct", "punch",
    /// "turn", "relay"]`.
    #[schemars(with = "Vec<String>")]
    #[schemars(extend("operator" = true))]
    pub order: Vec<Strategy>,
    /// Delay between the strategies in `order`. Default: 300 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub head_start: Duration,
    /// Delay of TCP attempts while a QUIC attempt to the same peer is running. QUIC is preferred
    /// because the peer then observes the public port that other peers can dial. Default: 250 ms,
    /// the Connection Attempt Delay of RFC 8305, section 5.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub tcp_after: Duration,
    /// Delay between attempts through different relays, unless the previous one has failed.
    /// Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub next_relay: Duration,
    /// Maximum number of concurrent attempts to reach one peer; 1 to 64. Default: 8.
    pub max_attempts: usize,
    /// Timeout of an attempt at a direct address; at most 2 min. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub direct_timeout: Duration,
    /// Timeout of a hole punch to one address; at most 2 min. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub punch_timeout: Duration,
    /// Number of consecutive hole punches over one relayed connection. The count restarts when this
    /// node learns a new observed address. Default: 3.
    pub punch_tries: u8,
    /// Timeout for coordinating a hole punch with the peer; at most 2 min. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub punch_agreement: Duration,
    /// Timeout of an attempt through one relay; at most 2 min. Default: 6 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub relay_timeout: Duration,
    /// Timeout of an attempt through a TURN server; at most 2 min. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub turn_timeout: Duration,
    /// Maximum number of addresses dialled in one hole punch; the peer chooses them. Default: 20,
    /// the number that libp2p nodes send.
    pub max_punched_addresses: usize,
    /// Time that a better connection must last before a worse one to the same peer is closed.
    /// Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub upgrade_after: Duration,
    /// Time after a failed direct attempt during which other strategies start without delay. For as
    /// long, TCP is preferred after a QUIC connection has carried no data. Default: 5 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub forget_failure: Duration,
    /// Delay before a peer that is reached only through a relay or a TURN server is dialled
    /// directly, and before QUIC is tried again after a change to TCP; it doubles with each attempt.
    /// At most 2 min. Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry: Duration,
    /// Maximum delay before a relayed peer is dialled directly again; at least `retry`. Default: 10
    /// min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_max: Duration,
    /// Number of direct dials to a relayed peer, per connection. Default: 10.
    pub retries: u32,
    /// Peers whose attempts and addresses are stored; the least recently used is dropped first.
    /// Takes up to 5 KB per peer. Default: 1,024.
    pub max_peers: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            order: Strategy::ALL.to_vec(),
            head_start: Duration::from_millis(300),
            tcp_after: Duration::from_millis(250),
            next_relay: Duration::from_secs(2),
            max_attempts: 8,
            direct_timeout: Duration::from_secs(5),
            punch_timeout: Duration::from_secs(5),
            punch_tries: 3,
            punch_agreement: Duration::from_secs(10),
            relay_timeout: Duration::from_secs(6),
            turn_timeout: Duration::from_secs(10),
            max_punched_addresses: 20,
            upgrade_after: Duration::from_secs(2),
            forget_failure: Duration::from_secs(300),
            retry: Duration::from_secs(30),
            retry_max: Duration::from_secs(600),
            retries: 10,
            max_peers: 1024,
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        let (order, listed) = ("nat.strategies.order", self.order.iter().collect::<HashSet<_>>());
        require(listed.len() == self.order.len(), order, "contains a strategy twice")?;
        let problem = "must contain direct, which is also needed to connect to relays";
        require(listed.contains(&Strategy::Direct), order, problem)?;
        let needs_relay = listed.contains(&Strategy::Punch) || listed.contains(&Strategy::Turn);
        let problem = "punch and turn require relay";
        require(!needs_relay || listed.contains(&Strategy::Relay), order, problem)?;
        for (setting, value) in [
            ("nat.strategies.direct_timeout", self.direct_timeout),
            ("nat.strategies.punch_timeout", self.punch_timeout),
            ("nat.strategies.punch_agreement", self.punch_agreement),
            ("nat.strategies.relay_timeout", self.relay_timeout),
            ("nat.strategies.turn_timeout", self.turn_timeout),
            ("nat.strategies.retry", self.retry),
        ] {
            let is_valid = !value.is_zero() && value <= Duration::from_secs(120);
            require(is_valid, setting, "must be above zero and at most 2 minutes")?;
        }
        above_zero(self.punch_tries, "nat.strategies.punch_tries")?;
        above_zero(self.max_attempts, "nat.strategies.max_attempts")?;
        above_zero(self.max_punched_addresses, "nat.strategies.max_punched_addresses")?;
        above_zero(self.max_peers, "nat.strategies.max_peers")?;
        require(self.max_attempts <= 64, "nat.strategies.max_attempts", "must be at most 64")?;
        let problem = "must be at least nat.strategies.retry";
        require(self.retry_max >= self.retry, "nat.strategies.retry_max", problem)
    }

    /// Position in `order`; `None` if the strategy is disabled.
    pub(super) fn rank(&self, strategy: Strategy) -> Option<usize> {
        self.order.iter().position(|known| *known == strategy)
    }

    /// Longest timeout of all strategies.
    pub fn longest(&self) -> Duration {
        Strategy::ALL.iter().map(|strategy| self.timeout(*strategy)).max().unwrap_or_default()
    }

    /// Timeout of an attempt.
    pub(super) fn timeout(&self, strategy: Strategy) -> Duration {
        match strategy {
            Strategy::Direct => self.direct_timeout,
            Strategy::Punch => self.punch_timeout,
            Strategy::Turn => self.turn_timeout,
            Strategy::Relay => self.relay_timeout,
        }
    }

    /// Delay after this number of attempts.
    pub(super) fn retry_after(&self, times: u32) -> Duration {
        backoff(self.retry, times.saturating_add(1), self.retry_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_valid_and_errors_name_the_setting() {
        Config::default().validate().unwrap();
        let problem = |order: &[Strategy]| {
            let config = Config { order: order.to_vec(), ..Config::default() };
            config.validate().unwrap_err().to_string()
        };
        use Strategy::{Direct, Punch, Relay};
        assert!(problem(&[Relay]).contains("direct"));
        assert!(problem(&[Direct, Direct]).contains("twice"));
        assert!(problem(&[Direct, Punch]).contains("require relay"));
        let config = Config { relay_timeout: Duration::from_secs(121), ..Config::default() };
        assert!(config.validate().unwrap_err().to_string().contains("relay_timeout"));
    }

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let config = Config::default();
        let waits = [0, 1, 4, 5, 40].map(|times| config.retry_after(times).as_secs());
        assert_eq!(waits, [30, 60, 480, 600, 600]);
    }
}
