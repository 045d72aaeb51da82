//! Settings of shard streams.

use crate::{BuildError, setting_checks::above_zero};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Settings of shard streams: streams for the shard service over the overlay's connections.
/// Durations are written like `10s`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Maximum open inbound streams per peer; further ones are closed unread. Twice the number that
    /// the shard service serves, so that it can refuse the rest with an error code. Default: 64.
    pub inbound_per_peer: usize,
    /// Maximum open inbound streams of all peers. A request has at most 4 KiB, so unread requests
    /// take at most 8 MiB. Default: 2,048.
    pub inbound: usize,
    /// Maximum open outbound streams per peer. Default: 32.
    pub outbound_per_peer: usize,
    /// Maximum open outbound streams to all peers. Incoming data is buffered only while the reader
    /// is slower than the sender. Default: 512.
    pub outbound: usize,
    /// Maximum inbound streams that wait until the shard service accepts them. Default: 64.
    pub queue: usize,
    /// Maximum requests that wait for a connection to a peer, about 200 bytes each. Default: 256.
    pub max_waiting: usize,
    /// Timeout for opening a stream, including finding and dialling the peer. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub open_timeout: Duration,
    /// Time for which a connection is kept after its last shard stream was opened;
    /// `peers.idle_timeout` follows. Reconnecting may need hole punching, which is slow. Default:
    /// 50 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub kept_for: Duration,
    /// Timeout for negotiating a stream on an existing connection. Default: 3 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub negotiation_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            inbound_per_peer: 64,
            inbound: 2048,
            outbound_per_peer: 32,
            outbound: 512,
            queue: 64,
            max_waiting: 256,
            open_timeout: Duration::from_secs(10),
            kept_for: Duration::from_secs(50),
            negotiation_timeout: Duration::from_secs(3),
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.inbound_per_peer, "shards.inbound_per_peer")?;
        above_zero(self.inbound, "shards.inbound")?;
        above_zero(self.outbound_per_peer, "shards.outbound_per_peer")?;
        above_zero(self.outbound, "shards.outbound")?;
        above_zero(self.queue, "shards.queue")?;
        above_zero(self.max_waiting, "shards.max_waiting")?;
        above_zero(self.open_timeout, "shards.open_timeout")?;
        above_zero(self.negotiation_timeout, "shards.negotiation_timeout")
    }
}
