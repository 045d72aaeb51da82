//! Parameters of the two gossipsub behaviours, including peer scoring.

use super::{
    Channel, Config, GossipMetrics, Topic, envelope,
    inner::Inner,
    instrumented,
    score::{THRESHOLDS, TOPIC_CAP},
};
use crate::{Identity, PeerId, Protocols, RunError};
use libp2p::gossipsub::{
    self, MessageAuthenticity, MessageId, PeerScoreParams, PeerScoreThresholds, TopicHash,
    TopicScoreParams, ValidationMode, WhitelistSubscriptionFilter, score_parameter_decay,
};
use std::time::Duration;

/// Length of a message id in bytes. An IHAVE lists ids, and a receiver closes the stream if the
/// control data exceeds its limit, so shorter ids allow more messages per heartbeat.
pub(crate) const MESSAGE_ID_BYTES: usize = 20;

/// Size of one id in an IHAVE or IWANT: id, field tag and length.
const ID_BYTES: usize = MESSAGE_ID_BYTES + 2;

/// Heartbeats whose messages one IHAVE lists (gossipsub's default).
pub(crate) const GOSSIPED_HEARTBEATS: usize = 3;

/// Fraction of the peers outside the mesh that get an IHAVE in each heartbeat, if that is more than
/// [`ControlLimits::gossip_peers`]. Zero, since gossipsub's default of a quarter means 22 of 90
/// peers: with 100 nodes and six topics, 13,000 IHAVEs a second, as many as there are copies of 30
/// messages.
const GOSSIP_FACTOR: f64 = 0.0;

/// Limits on gossipsub's control messages.
///
/// gossipsub sends one IHAVE for each topic in one RPC: `rate * heartbeat * 3` ids of 22 bytes. A
/// receiver closes the stream on an RPC with more control data than its limit, and at the fifth
/// stream of a connection it disables gossip on that connection for good, without an error. So the
/// largest IHAVE that is sent must fit into the smallest limit of a receiver; then no message rate
/// disables a connection.
#[derive(Clone, Copy, Debug)]
pub struct ControlLimits {
    /// Maximum number of ids in one IHAVE, and requested from one peer in one heartbeat.
    pub(crate) ids: usize,
    /// Maximum size of the control data in a received RPC, in bytes.
    pub(crate) bytes: usize,
    /// Peers outside the mesh that get an IHAVE for each topic in each heartbeat.
    pub(crate) gossip_peers: usize,
}

impl ControlLimits {
    /// The limits of this node: 5,000 ids take 110,000 bytes, and 128 KiB leave 21,000 for the
    /// topic and the rest. An IHAVE then lists all messages at up to 1,666 a second on one topic
    /// (5,000 ids in 3 heartbeats of 1 s); above that, each peer gets a different random subset.
    /// With two peers per heartbeat, each peer learns of a message from six others within three
    /// heartbeats, regardless of its own mesh.
    pub const OURS: Self = Self { ids: 5_000, bytes: 128 * 1024, gossip_peers: 2 };

    /// Whether the largest IHAVE or IWANT that may be sent is within the limit of a receiver, with
    /// 1 KiB for the topic's name and framing.
    const fn is_consistent(self) -> bool {
        self.ids * ID_BYTES + 1024 <= self.bytes
    }
}

const _: () = assert!(ControlLimits::OURS.is_consistent());

/// Margin above the largest payload. Author, sequence number and topic take less than 1 KiB, but
/// messages within about 8 KiB of the limit can close streams.
const HEADROOM: usize = 16 * 1024;

/// Points that a peer loses if it reads nothing while 1,000 messages a second are dropped for it,
/// see [`scoring`]. Being slow is not a fault, so as much is not recorded when a peer leaves.
pub(super) const SLOW_PEER_PENALTY: f64 = 25.0;

/// Time over which an invalid message lowers the sender's score.
const INVALID_DECAY: Duration = Duration::from_secs(600);

/// Creates the gossipsub behaviour of a channel, subscribed to all its topics.
pub fn behaviour(
    channel: Channel,
    config: &Config,
    protocols: &Protocols,
    identity: &Identity,
    metrics: &GossipMetrics,
    limits: ControlLimits,
) -> Result<instrumented::InstrumentedGossipsub, RunError> {
    let setup = |error: String| RunError::Setup { what: "gossip", source: error.into() };
    let topics = || Topic::ALL.into_iter().filter(move |t| t.channel() == channel);
    let filter = WhitelistSubscriptionFilter(topics().map(Topic::hash).collect());
    // The signature that nodes rely on is in the message data, see `envelope`.
    let authenticity = match config.strict_sign {
        true => MessageAuthenticity::Signed(identity.keypair().clone()),
        false => MessageAuthenticity::Author(identity.peer_id()),
    };
    let mut behaviour = Inner::new_with_subscription_filter(
        authenticity,
        settings(channel, config, protocols, limits).map_err(|e| setup(e.to_string()))?,
        filter,
    )
    .map_err(|e| setup(e.to_owned()))?;
    behaviour.with_peer_score(scoring(channel, config), thresholds()).map_err(setup)?;
    for topic in topics() {
        behaviour.subscribe(&topic.ident()).map_err(|e| setup(e.to_string()))?;
    }
    let largest = config.max_payload_on(channel) + envelope::OVERHEAD;
    Ok(instrumented::InstrumentedGossipsub::new(
        behaviour,
        channel,
        largest,
        identity.peer_id(),
        config.heartbeat,
        metrics.clone(),
    ))
}

/// Maximum length of a received RPC in bytes; a longer one closes the stream.
pub fn longest_frame(channel: Channel, config: &Config, limits: ControlLimits) -> usize {
    (config.max_payload_on(channel) + envelope::OVERHEAD).max(limits.bytes) + HEADROOM
}

fn settings(
    channel: Channel,
    config: &Config,
    protocols: &Protocols,
    limits: ControlLimits,
) -> Result<gossipsub::Config, gossipsub::ConfigBuilderError> {
    let (prefix, flood) = match channel {
        Channel::Control => (protocols.control(), true),
        Channel::Bulk => (protocols.bulk(), false),
    };
    let mut settings = gossipsub::ConfigBuilder::default();
    settings
        .protocol_id_prefix(prefix)
        // A longer RPC closes the stream; an oversized message in a shorter one is refused, see
        // `instrumented`. gossipsub's own limits by topic would do the same, but libp2p clones them
        // at each poll of a connection.
        .max_transmit_size(longest_frame(channel, config, limits))
        .max_control_message_size(limits.bytes)
        .max_control_messages_sent(limits.ids)
        .connection_handler_queue_len(config.queue_on(channel))
        .flood_publish(flood)
        .mesh_n(config.mesh)
        .mesh_n_low(config.mesh_low)
        .mesh_n_high(config.mesh_high)
        .mesh_outbound_min((config.mesh / 3).min(config.mesh_low))
        .heartbeat_interval(config.heartbeat)
        .heartbeat_initial_delay(config.heartbeat)
        .history_gossip(GOSSIPED_HEARTBEATS)
        .gossip_lazy(limits.gossip_peers)
        .gossip_factor(GOSSIP_FACTOR)
        .duplicate_cache_time(config.max_ttl + config.max_skew)
        // Sending a large message takes longer than gossipsub's default of one second.
        .publish_queue_duration(Duration::from_secs(10))
        .forward_queue_duration(Duration::from_secs(5))
        // A gossipsub signature is optional, but verified if there is one.
        .validation_mode(ValidationMode::Permissive)
        .validate_messages()
        // After a restart, honest peers send messages that this node had published before.
        // gossipsub would treat them as forged and graylist the peers; validation only ignores
        // them.
        .allow_self_origin(true)
        .message_id_fn(message_id);
    settings.build()
}

fn message_id(message: &gossipsub::Message) -> MessageId {
    MessageId::new(&id_of(&message.topic, message.source.as_ref(), &message.data))
}

/// The first 20 bytes of `BLAKE3(topic, author, data)`. The data includes the author's signature.
/// The sequence number is left out because it is not signed.
pub(crate) fn id_of(
    topic: &TopicHash,
    author: Option<&PeerId>,
    data: &[u8],
) -> [u8; MESSAGE_ID_BYTES] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(topic.as_str().as_bytes());
    if let Some(author) = author {
        hasher.update(&author.to_bytes());
    }
    hasher.update(data);
    let mut id = [0; MESSAGE_ID_BYTES];
    hasher.finalize_xof().fill(&mut id);
    id
}

fn thresholds() -> PeerScoreThresholds {
    PeerScoreThresholds {
        gossip_threshold: THRESHOLDS.gossip,
        publish_threshold: THRESHOLDS.publish,
        graylist_threshold: THRESHOLDS.graylist,
        accept_px_threshold: TOPIC_CAP,
        opportunistic_graft_threshold: 1.0,
    }
}

/// Interval at which gossipsub's counters decay.
const DECAY_INTERVAL: Duration = Duration::from_secs(1);

/// Time over which first deliveries count.
const DELIVERY_DECAY: Duration = Duration::from_secs(300);

/// Steady state of a counter that grows by `rate` a second and is multiplied by `decay` every
/// second.
fn steady_state(rate: f64, decay: f64) -> f64 {
    rate * DECAY_INTERVAL.as_secs_f64() / (1.0 - decay)
}

/// Score parameters of a channel. The application score is added with weight 1.
fn scoring(channel: Channel, config: &Config) -> PeerScoreParams {
    PeerScoreParams {
        topics: Topic::ALL
            .into_iter()
            .filter(|t| t.channel() == channel)
            .map(|t| (t.hash(), topic_scoring(t, config)))
            .collect(),
        topic_score_cap: TOPIC_CAP,
        app_specific_weight: 1.0,
        // gossipsub does not know the addresses of peers, see `instrumented`.
        ip_colocation_factor_weight: 0.0,
        // Counts broken promises (messages that a peer offered, was asked for and did not send
        // within 3 s) and GRAFTs during the backoff. An honest peer that is asked for all it
        // offered, by a peer that just joined, sends what its queue holds and drops the rest: up to
        // `ids` in a heartbeat, once. So 1.5 times as many are free. A malicious peer offers as
        // many in each heartbeat and is 2,500 above the threshold in the second: -0.00002 * 2,500^2
        // = -125.
        behaviour_penalty_threshold: 1.5 * as_f64(ControlLimits::OURS.ids),
        behaviour_penalty_weight: -0.000_02,
        behaviour_penalty_decay: score_parameter_decay(INVALID_DECAY),
        // Counts messages dropped because the peer's send queue was full. A single burst, as above,
        // is free. Being slow is not a fault, so this affects only peers that read nothing for
        // seconds at a high rate, and only removes them from the meshes: at 1,000 dropped messages
        // a second, the counter settles at 10,000, which costs 25 points; below 500 a second it
        // costs nothing.
        slow_peer_threshold: as_f64(ControlLimits::OURS.ids),
        slow_peer_weight: -0.005,
        slow_peer_decay: 0.9,
        decay_interval: DECAY_INTERVAL,
        decay_to_zero: 0.01,
        ..PeerScoreParams::default()
    }
}

/// Score parameters of a topic. The names are those of the gossipsub v1.1 specification, "The Score
/// Function".
///
/// - P1, time in the mesh: 1 after five minutes.
/// - P2, first deliveries: 1 for a mesh peer that is first with its share (one in `mesh`) of the
///   expected rate, and capped there.
/// - P3, mesh deliveries, is off. It expects a minimum rate from each peer, but what a peer can
///   deliver depends on what authors publish. At half of the expected traffic, or none, every
///   honest peer would have a deficit, which counts squared.
/// - P4, invalid messages, squared: one is forgiven, and at most four graylist a peer on any topic.
///   It does not depend on the rate, since an honest peer sends none.
fn topic_scoring(topic: Topic, config: &Config) -> TopicScoreParams {
    let delivery_decay = score_parameter_decay(DELIVERY_DECAY);
    let share = topic.expected_rate() / as_f64(config.mesh);
    let expected_deliveries = steady_state(share, delivery_decay);
    TopicScoreParams {
        topic_weight: topic.weight(),
        time_in_mesh_weight: 1.0 / 300.0,
        time_in_mesh_quantum: Duration::from_secs(1),
        time_in_mesh_cap: 300.0,
        first_message_deliveries_weight: 1.0 / expected_deliveries,
        first_message_deliveries_decay: delivery_decay,
        first_message_deliveries_cap: expected_deliveries,
        mesh_message_deliveries_weight: 0.0,
        mesh_failure_penalty_weight: 0.0,
        invalid_message_deliveries_weight: -10.0,
        invalid_message_deliveries_decay: score_parameter_decay(INVALID_DECAY),
        ..TopicScoreParams::default()
    }
}

pub(super) fn as_f64(n: usize) -> f64 {
    u32::try_from(n).map_or(f64::MAX, f64::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_ledger;
    use proptest::prelude::*;

    #[test]
    fn sizes_and_flood_publishing_differ_by_channel() {
        let protocols = Protocols::new(&[1; 32]);
        let config = Config::default();
        let control = settings(Channel::Control, &config, &protocols, ControlLimits::OURS).unwrap();
        assert!(control.flood_publish());
        assert!(control.max_transmit_size() >= (1 << 20) + HEADROOM);
        assert!(control.max_control_message_size() < control.max_transmit_size());
        assert!(control.validate_messages());
        let bulk = settings(Channel::Bulk, &config, &protocols, ControlLimits::OURS).unwrap();
        assert!(!bulk.flood_publish());
        assert!(bulk.max_transmit_size() >= (16 << 20) + HEADROOM);
        assert_eq!(bulk.connection_handler_queue_len(), config.bulk_queue);
    }

    /// gossipsub's counters of one peer, as `PeerScore` of version 0.50 maintains and weights them.
    #[derive(Default)]
    struct Counters {
        in_mesh: f64,
        first: f64,
        invalid: f64,
    }

    impl Counters {
        fn decay(&mut self, params: &TopicScoreParams) {
            self.first *= params.first_message_deliveries_decay;
            self.invalid *= params.invalid_message_deliveries_decay;
        }

        fn score(&self, params: &TopicScoreParams) -> f64 {
            let first = self.first.min(params.first_message_deliveries_cap);
            let in_mesh = self.in_mesh.min(params.time_in_mesh_cap);
            params.topic_weight
                * (in_mesh * params.time_in_mesh_weight
                    + first * params.first_message_deliveries_weight
                    + self.invalid * self.invalid * params.invalid_message_deliveries_weight)
        }
    }

    #[test]
    fn mesh_peer_with_its_share_earns_the_maximum() {
        let config = Config::default();
        for topic in Topic::ALL {
            let params = topic_scoring(topic, &config);
            let mut counters = Counters::default();
            for _ in 0..1000 {
                counters.first += topic.expected_rate() / as_f64(config.mesh);
                counters.decay(&params);
            }
            let earned = counters.score(&params) / topic.weight();
            assert!((0.95..=1.0).contains(&earned), "{topic}: {earned}");
        }
    }

    #[test]
    fn one_invalid_message_is_forgiven() {
        for topic in Topic::ALL {
            let params = topic_scoring(topic, &Config::default());
            let counters = Counters { invalid: 1.0, ..Counters::default() };
            let score = counters.score(&params) + fault_ledger::penalty(1.0);
            assert!(score > THRESHOLDS.publish, "{topic}: {score}");
        }
    }

    #[test]
    fn repeated_broken_promises_lead_to_graylisting() {
        let params = scoring(Channel::Control, &Config::default());
        let score = |broken: f64| {
            let excess = (broken - params.behaviour_penalty_threshold).max(0.0);
            excess * excess * params.behaviour_penalty_weight
        };
        let ids = ControlLimits::OURS.ids as f64;
        assert_eq!(score(ids), 0.0);
        assert!(score(2.0 * ids * params.behaviour_penalty_decay) < THRESHOLDS.graylist);
    }

    #[test]
    fn slow_peer_is_pruned_but_not_graylisted() {
        let params = scoring(Channel::Control, &Config::default());
        let score = |rate| {
            let settled = steady_state(rate, params.slow_peer_decay);
            (settled - params.slow_peer_threshold).max(0.0) * params.slow_peer_weight
        };
        assert_eq!(score(450.0), 0.0);
        assert!(score(1_000.0) + TOPIC_CAP < 0.0);
        assert!(score(1_000.0) > THRESHOLDS.graylist);
        assert_eq!(score(1_000.0).round(), -SLOW_PEER_PENALTY);
        let burst = as_f64(ControlLimits::OURS.ids);
        assert!(burst <= params.slow_peer_threshold, "drops caused by a single IWANT are free");
    }

    proptest! {
        /// At any rate, in the mesh or not, a peer that sends nothing invalid keeps a score of zero
        /// or more.
        #[test]
        fn honest_peer_never_scores_below_zero(
            rates in prop::collection::vec(0.0f64..10.0, 1..400), in_mesh: bool,
        ) {
            for topic in Topic::ALL {
                let params = topic_scoring(topic, &Config::default());
                let mut counters = Counters::default();
                for rate in &rates {
                    counters.in_mesh += f64::from(u8::from(in_mesh));
                    counters.first += rate * topic.expected_rate();
                    counters.decay(&params);
                    prop_assert!(counters.score(&params) >= 0.0);
                }
                prop_assert_eq!(params.mesh_message_deliveries_weight, 0.0);
                prop_assert_eq!(params.mesh_failure_penalty_weight, 0.0);
            }
        }

        /// Regardless of its previous score.
        #[test]
        fn flooding_peer_is_graylisted_within_three_heartbeats(
            per_heartbeat in 2u32..1000, reputation in 0.0..=crate::score::SPAN,
        ) {
            for topic in Topic::ALL {
                let params = topic_scoring(topic, &Config::default());
                let mut counters = Counters { in_mesh: 300.0, first: 1e9, ..Counters::default() };
                let mut faults = 0.0f64;
                for _ in 0..3 {
                    counters.invalid += f64::from(per_heartbeat);
                    faults = (faults + f64::from(per_heartbeat)).min(fault_ledger::MAX_GUILT);
                    counters.decay(&params);
                }
                let score = counters.score(&params).min(TOPIC_CAP)
                    + fault_ledger::penalty(faults) + reputation;
                prop_assert!(score < THRESHOLDS.graylist, "{}: {}", topic, score);
            }
        }
    }

    #[test]
    fn message_id_depends_on_topic_author_and_data() {
        let message = |topic: Topic, secret: u8, data: &[u8], number: u64| gossipsub::Message {
            source: Some(Identity::from_secret([secret; 32]).unwrap().peer_id()),
            data: data.to_vec(),
            sequence_number: Some(number),
            topic: topic.hash(),
        };
        let id = |m| message_id(&m).0;
        let first = id(message(Topic::Bft, 1, b"a", 1));
        assert_eq!(first.len(), 20);
        assert_eq!(first, id(message(Topic::Bft, 1, b"a", 2)));
        assert_ne!(first, id(message(Topic::Tasks, 1, b"a", 1)));
        assert_ne!(first, id(message(Topic::Bft, 2, b"a", 1)));
        assert_ne!(first, id(message(Topic::Bft, 1, b"b", 1)));
    }
}
