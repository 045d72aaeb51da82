//! Settings of gossip.

use crate::{BuildError, UserPrefix};
use nsn_base::setting_checks::{above_zero, require};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const DEFAULT_TTL: Duration = Duration::from_secs(120);

/// Gossip settings. Durations are written like `10s`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether the messages that this node publishes also carry gossipsub's own signature, without which
    /// js-libp2p drops them. Each peer then has one more signature to verify. Default: true.
    #[schemars(extend("operator" = true))]
    pub strict_sign: bool,
    /// The prefixes under which users may send messages through this node, each after its topic,
    /// such as `["tasks:chat/"]`. Each account of the chain can then send them in this node's name,
    /// so list none whose readers trust the author. Default: none.
    #[schemars(with = "Vec<String>", extend("operator" = true))]
    pub user_prefixes: Vec<UserPrefix>,
    /// Maximum payload on the control topics, in bytes. Default: 1 MiB.
    pub control_max_payload: usize,
    /// Maximum payload on topic `video`, in bytes. Default: 16 MiB.
    pub bulk_max_payload: usize,
    /// Send queue for each peer on the control topics, in messages. If it is full, the message is
    /// dropped for that peer, which also lowers the peer's score. Default: 128. Worst case:
    /// forwarded messages go to at most 6 mesh peers and 2 neighbours, 8 * 128 * 1 MiB = 1 GiB,
    /// and those of up to 64 KiB to 64 leaves, 0.5 GiB; messages published here go to all 256
    /// peers, 32 GiB if 128 of full size are published within the 10 s after which they expire.
    pub control_queue: usize,
    /// Send queue for each peer on topic `video`, in messages. Default: 8. Worst case: a message
    /// goes to at most 6 mesh peers and 2 neighbours, 8 * 8 * 16 MiB = 1 GiB.
    pub bulk_queue: usize,
    /// Heartbeat interval of gossipsub, between 100 ms and 60 s. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub heartbeat: Duration,
    /// Target number of peers in the mesh of each topic (gossipsub's D). A node also forwards each
    /// message to its two neighbours on the ring. Default: 4, or `mesh_low` if that is higher.
    pub mesh: usize,
    /// Minimum number of peers in a mesh, 4 or more; below it, the node grafts further peers.
    /// Default: 4.
    pub mesh_low: usize,
    /// Number of peers at which the node prunes a mesh to its target. Default: 6, or `mesh` if that
    /// is higher.
    pub mesh_high: usize,
    /// Interval at which accepted messages are forwarded, together. Neighbours that receive a
    /// message at the same time then do not send it to each other. Delays a message by half the
    /// interval at each hop, but not for local subscribers. At most 1 s and two heartbeats; 0
    /// forwards at once. Default: 0.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub forward_within: Duration,
    /// Number of waiting messages that are forwarded at once, before the interval ends. It limits
    /// how long a batch keeps the node busy: at 1,000 messages a second, those of a whole interval
    /// would take 50 ms. A batch has at most half the length of the send queue. Default: 32.
    pub forward_together: usize,
    /// Lifetime of messages published by this node, at most `max_ttl`. Default: 120 s, or `max_ttl`
    /// if that is less.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub ttl: Duration,
    /// Maximum lifetime of a received message, up to 24 h; longer ones are reduced to it. Message
    /// ids are remembered for as long, so that a valid message cannot be replayed. Default: 120 s.
    /// Worst case: 1,000 messages a second * 130 s * 250 bytes = 33 MB.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub max_ttl: Duration,
    /// Tolerated difference between the clocks of two nodes, at most `max_ttl`. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub max_skew: Duration,
    /// Publish requests in the queue of the overlay's task. Further ones wait for room. Those that
    /// wait for the rate limit do not count. Default: 64. Worst case: 64 * 16 MiB = 1 GiB if all
    /// have the largest payload.
    pub publish_queue: usize,
    /// Number of the newest received messages that readers of a control topic can get, and of this
    /// node's own; 0 leaves that to the log's size and age. Default: 0. Worst case, with a stalled
    /// subscriber: that many messages of 1 MiB, or 256, of either kind for each topic.
    pub control_backlog: usize,
    /// Like `control_backlog`, for topic `video`. Default: 0. Worst case: 16 * 16 MiB = 256 MiB.
    pub bulk_backlog: usize,
    /// Messages that may wait for validation or for its result. Further ones are ignored
    /// (`overloaded`). A single peer may have at most as many waiting as are still free: half of
    /// them if no other peer sends. Default: 2,048.
    pub validations: usize,
    /// Total size of the messages that may wait for validation, in bytes; the largest message must
    /// fit. This is also the worst case. Default: 64 MiB.
    pub validation_bytes: usize,
    /// Memory for incoming messages above 64 KiB that are not complete yet, in bytes, over all
    /// connections. Those that arrive in pieces have as much, and beyond it the author with the most
    /// loses its oldest. Whole ones have as much on the control topics and on `video`, and wait.
    /// Two of the largest messages must fit. Default: 128 MiB.
    pub unfinished_bytes: usize,
    /// Rate limit of an unbound author on one topic, in messages a second. The node applies this and
    /// the following limits to its own messages too, so give all nodes the same values. Default: 10.
    pub unbound_messages: u32,
    /// Rate limit of an unbound author on one topic, in bytes of payload a second. Default: 64 KiB.
    pub unbound_bytes: u32,
    /// Burst of the authors' rate limits, as the time for which unused rate accumulates. With the
    /// default, one message of 1 MiB, the largest of the control topics, can be sent at once.
    /// Default: 16 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub unbound_saved: Duration,
    /// Common rate limit of all unbound authors over all topics, as a multiple of the limit of one
    /// author on one topic. Default: 64, which is 640 messages and 4 MiB a second.
    pub unbound_authors: u32,
    /// Rate limit of a bound author on one topic, as a multiple of the limit of an unbound one.
    /// Default: 32, which is 320 messages and 2 MiB a second, and two of the largest messages at
    /// once after a pause.
    pub bound_times: u32,
    /// Authors whose rate limits are tracked, counted by topic; the least recently active is
    /// evicted. Default: 4,096. Worst case: 4,096 * 2.7 KB = 11 MB.
    pub unbound_table: usize,
    /// Maximum number of unbound peers in a mesh, on average over the topics, while at least `mesh`
    /// bound peers are connected. Without effect on a node that is unbound itself. Default: 2.
    pub unbound_mesh: usize,
    /// Maximum number of peers from one network (/16 of IPv4, /32 of IPv6) in this node's meshes.
    /// Default: 2 where only global addresses are used; no limit on dev and local chains.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mesh_per_group: Option<usize>,
    /// Peers whose faults are remembered after they disconnect, and as many addresses. The entry
    /// with the fewest faults is evicted. Default: 10,000. Worst case: 10,000 * 2 * 200 bytes = 4
    /// MB.
    pub ledger_size: usize,
    /// Time after which a past fault counts half, 1 s or more. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub ledger_half_life: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            strict_sign: true,
            user_prefixes: Vec::new(),
            control_max_payload: 1 << 20,
            bulk_max_payload: 16 << 20,
            control_queue: 128,
            bulk_queue: 8,
            heartbeat: Duration::from_secs(1),
            // With the two neighbours on the ring, this is gossipsub's usual six.
            mesh: 4,
            mesh_low: 4,
            // With 5, a mesh would prune a peer for each one that joins.
            mesh_high: 6,
            forward_within: Duration::ZERO,
            forward_together: 32,
            ttl: DEFAULT_TTL,
            max_ttl: Duration::from_secs(120),
            max_skew: Duration::from_secs(10),
            publish_queue: 64,
            control_backlog: 0,
            bulk_backlog: 0,
            validations: 2048,
            validation_bytes: 64 << 20,
            unfinished_bytes: 128 << 20,
            unbound_messages: 10,
            unbound_bytes: 64 << 10,
            unbound_saved: Duration::from_secs(16),
            unbound_authors: 64,
            bound_times: 32,
            unbound_table: 4096,
            unbound_mesh: 2,
            mesh_per_group: None,
            ledger_size: 10_000,
            ledger_half_life: Duration::from_secs(600),
        }
    }
}

impl Config {
    /// Maximum payload on a topic.
    pub fn max_payload(&self, topic: super::Topic) -> usize {
        self.max_payload_on(topic.channel())
    }

    /// Maximum payload on the topics of a channel.
    pub(super) fn max_payload_on(&self, channel: super::Channel) -> usize {
        match channel {
            super::Channel::Control => self.control_max_payload,
            super::Channel::Bulk => self.bulk_max_payload,
        }
    }

    /// The time that a payload of `bytes` takes at the rate limit of an author.
    pub fn time_at_rate_limit(&self, is_bound: bool, bytes: usize) -> Duration {
        let factor = if is_bound { self.bound_times } else { 1 };
        let rate = |unbound: u32| unbound.saturating_mul(factor).max(1);
        let second = Duration::from_secs(1);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        (second / rate(self.unbound_messages)).max(second * bytes / rate(self.unbound_bytes))
    }

    /// Lifetime of this node's messages.
    pub(super) fn lifetime(&self) -> Duration {
        self.ttl.min(self.max_ttl)
    }

    /// Length of each peer's send queue on a channel.
    pub(super) fn queue_on(&self, channel: super::Channel) -> usize {
        match channel {
            super::Channel::Control => self.control_queue,
            super::Channel::Bulk => self.bulk_queue,
        }
    }

    /// Checks the values and how they fit together.
    pub fn validate(&self) -> Result<(), BuildError> {
        // A smaller mesh does not survive the loss of a few peers.
        require(
            (4..=self.mesh).contains(&self.mesh_low) && self.mesh <= self.mesh_high,
            "gossip.mesh",
            "mesh_low (4 or more) <= mesh <= mesh_high must hold",
        )?;
        above_zero(self.control_queue, "gossip.control_queue")?;
        above_zero(self.bulk_queue, "gossip.bulk_queue")?;
        above_zero(self.publish_queue, "gossip.publish_queue")?;
        above_zero(self.control_max_payload, "gossip.control_max_payload")?;
        above_zero(self.bulk_max_payload, "gossip.bulk_max_payload")?;
        above_zero(self.validations, "gossip.validations")?;
        above_zero(self.forward_together, "gossip.forward_together")?;
        above_zero(self.unbound_table, "gossip.unbound_table")?;
        above_zero(self.ledger_size, "gossip.ledger_size")?;
        above_zero(self.mesh_per_group.unwrap_or(1), "gossip.mesh_per_group")?;
        let largest = self.control_max_payload.max(self.bulk_max_payload);
        require(
            self.validation_bytes >= largest + super::envelope::OVERHEAD,
            "gossip.validation_bytes",
            "the largest message must fit",
        )?;
        // Author, sequence number and topic add to the payload.
        require(
            self.unfinished_bytes >= 2 * largest.max(64 << 10),
            "gossip.unfinished_bytes",
            "two of the largest messages must fit",
        )?;
        require(
            (Duration::from_millis(100)..=Duration::from_secs(60)).contains(&self.heartbeat),
            "gossip.heartbeat",
            "must be between 100ms and 60s",
        )?;
        // gossipsub caches a message for five heartbeats, and validation may take some of them.
        require(
            self.forward_within <= Duration::from_secs(1).min(self.heartbeat * 2),
            "gossip.forward_within",
            "must be at most 1s and two heartbeats",
        )?;
        // The decay is computed in half-lives, so zero is invalid.
        require(
            self.ledger_half_life >= Duration::from_secs(1),
            "gossip.ledger_half_life",
            "must be at least 1s",
        )?;
        // An envelope stores its lifetime in milliseconds as a u32.
        require(
            (self.ttl <= self.max_ttl || self.ttl == DEFAULT_TTL)
                && self.max_ttl <= Duration::from_secs(24 * 3600),
            "gossip.max_ttl",
            "ttl <= max_ttl <= 24h must hold",
        )?;
        require(self.max_skew <= self.max_ttl, "gossip.max_skew", "must be at most max_ttl")
    }
}
