//! Timeouts of connections over which nothing is received.

use crate::{BuildError, setting_checks::require};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Timeouts after which connections are closed because nothing is received. The defaults let a peer
/// whose address changed be found again within 15 s, most of which is for the lookup and the dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct IdleTimeouts {
    /// Time without a received packet after which a QUIC connection is closed, 1 ms to 1 h.
    /// Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub quic_idle: Duration,
    /// Interval of keep-alive packets on an idle QUIC connection, at most half of `quic_idle`. With
    /// the default, a connection survives the loss of two in a row. Default: 1.5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub quic_keep_alive: Duration,
    /// Time without a received packet after which a QUIC connection is closed once this node has
    /// opened a stream on it, at least eight round trips. The peer's QUIC acknowledges the stream's
    /// first data at once, however busy the peer is, and lost packets are sent again. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub quic_unanswered: Duration,
    /// Idle time after which the kernel sends TCP keep-alive probes, one a second; 1 s to 1 h.
    /// Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub tcp_keep_alive: Duration,
    /// Time without an acknowledgement of a probe or of data after which the kernel closes a TCP
    /// connection. Without this limit, a connection to a peer that has vanished stays open for a
    /// quarter of an hour. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub tcp_unacknowledged: Duration,
}

impl Default for IdleTimeouts {
    fn default() -> Self {
        Self {
            quic_idle: Duration::from_secs(5),
            quic_keep_alive: Duration::from_millis(1500),
            quic_unanswered: Duration::from_secs(2),
            tcp_keep_alive: Duration::from_secs(2),
            tcp_unacknowledged: Duration::from_secs(5),
        }
    }
}

impl IdleTimeouts {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        for (setting, value) in [
            ("silence.quic_idle", self.quic_idle),
            ("silence.quic_keep_alive", self.quic_keep_alive),
            ("silence.quic_unanswered", self.quic_unanswered),
            ("silence.tcp_keep_alive", self.tcp_keep_alive),
            ("silence.tcp_unacknowledged", self.tcp_unacknowledged),
        ] {
            // The kernel takes keep-alive times in whole seconds, and QUIC in milliseconds of 62
            // bits.
            let min = if setting == "silence.tcp_keep_alive" { 1000 } else { 1 };
            let range = Duration::from_millis(min)..=Duration::from_secs(3600);
            require(range.contains(&value), setting, &format!("must be {min}ms to 1h"))?;
        }
        let is_frequent = self.quic_keep_alive * 2 <= self.quic_idle;
        require(is_frequent, "silence.quic_keep_alive", "must be at most half of silence.quic_idle")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_that_end_live_connections_are_invalid() {
        IdleTimeouts::default().validate().unwrap();
        let rare =
            IdleTimeouts { quic_keep_alive: Duration::from_secs(4), ..IdleTimeouts::default() };
        assert!(rare.validate().unwrap_err().to_string().contains("quic_keep_alive"));
        let short =
            IdleTimeouts { tcp_keep_alive: Duration::from_millis(500), ..IdleTimeouts::default() };
        assert!(short.validate().unwrap_err().to_string().contains("1000ms"));
    }
}
