//! Metrics of gossip. Those of a topic are looked up once, not for each message.

use super::{Channel, MeshRefusal, PublishError, Topic, topic::ByTopic, validate::Reason};
use crate::metrics_builder::{MetricsBuilder, gauge};
use prometheus_endpoint::{
    Counter, CounterVec, Gauge, GaugeVec, Histogram, PrometheusError, U64, exponential_buckets,
};

/// The metrics of one topic.
#[derive(Clone)]
pub(crate) struct TopicMetrics {
    pub(crate) mesh_size: Gauge<U64>,
    pub(crate) sent: Counter<U64>,
    pub(crate) received: Counter<U64>,
    pub(crate) duplicates: Counter<U64>,
    pub(crate) bytes_sent: Counter<U64>,
    pub(crate) bytes_received: Counter<U64>,
    pub(crate) missed: Counter<U64>,
    pub(crate) caught_up: Counter<U64>,
    pub(crate) lost: Counter<U64>,
    pub(crate) validation: Histogram,
    pub(crate) message_bytes: Histogram,
    pub(crate) propagation: Histogram,
    pub(crate) validating: Gauge<U64>,
    pub(crate) backlog: Gauge<U64>,
}

/// All metrics of gossip.
#[derive(Clone)]
pub struct GossipMetrics {
    pub(crate) topics: ByTopic<TopicMetrics>,
    /// Calls refused because a command channel was full, by handle. Shared by all domains.
    pub(super) commands_refused: CounterVec<U64>,
    refused: CounterVec<U64>,
    disabled: CounterVec<U64>,
    reopened: CounterVec<U64>,
    /// Streams closed because of too many unfinished messages.
    pub unfinished: Counter<U64>,
    pub(crate) unfinished_bytes: Gauge<U64>,
    pub(crate) pull_bytes_sent: Counter<U64>,
    unsent: CounterVec<U64>,
    pub(crate) unpublished: CounterVec<U64>,
    not_admitted: GaugeVec<U64>,
    pub(crate) ledger: GaugeVec<U64>,
}

impl GossipMetrics {
    /// Creates the metrics. `commands_refused` is shared by all domains.
    pub fn make(
        m: &MetricsBuilder<'_>,
        commands_refused: CounterVec<U64>,
    ) -> Result<Self, PrometheusError> {
        let by_topic = &["topic"];
        let counters = |name, help| m.counters(name, help, by_topic);
        let gauges = |name, help| m.gauges(name, help, by_topic);
        let mesh_size = gauges("gossipsub_mesh_size", "Peers in the mesh of each topic")?;
        let sent = counters(
            "gossipsub_messages_sent_total",
            "Messages published here, or accepted and forwarded to the mesh",
        )?;
        let received = counters(
            "gossipsub_messages_received_total",
            "Messages received for the first time, valid or not",
        )?;
        let duplicates =
            counters("gossipsub_duplicates_total", "Duplicates of known messages, from any peer")?;
        let bytes_sent = counters(
            "gossipsub_message_bytes_sent_total",
            "Bytes of messages published here or forwarded; each message counts once",
        )?;
        let bytes_received = counters(
            "gossipsub_message_bytes_received_total",
            "Bytes of messages received, duplicates included",
        )?;
        let missed = counters(
            "gossipsub_messages_missed_total",
            "Messages that local subscribers missed because they were too slow",
        )?;
        let caught_up = counters(
            "gossipsub_messages_caught_up_total",
            "Small messages that gossipsub has not brought, and that were requested from a neighbour",
        )?;
        let lost = counters(
            "gossipsub_messages_lost_total",
            "Messages that this node knows of and could not get from any peer",
        )?;
        let validation = m.histograms(
            "gossipsub_validation_seconds",
            "Time to validate a message, waiting included",
            exponential_buckets(0.000_01, 4.0, 10)?,
            by_topic,
        )?;
        let message_bytes = m.histograms(
            "gossipsub_message_bytes",
            "Size of received messages",
            exponential_buckets(64.0, 4.0, 10)?,
            by_topic,
        )?;
        let propagation = m.histograms(
            "gossipsub_propagation_seconds",
            "Time from the creation of a message, by its author's clock, to its acceptance here",
            exponential_buckets(0.001, 3.0, 10)?,
            by_topic,
        )?;
        let validating = gauges(
            "gossipsub_validations_in_flight",
            "Messages waiting for validation or for its result",
        )?;
        let backlog = gauges(
            "gossipsub_backlog_messages",
            "Messages that the slowest local subscriber has not read yet",
        )?;
        let topics = ByTopic::new(|topic| {
            let label = &[topic.label()];
            TopicMetrics {
                mesh_size: mesh_size.with_label_values(label),
                sent: sent.with_label_values(label),
                received: received.with_label_values(label),
                duplicates: duplicates.with_label_values(label),
                bytes_sent: bytes_sent.with_label_values(label),
                bytes_received: bytes_received.with_label_values(label),
                missed: missed.with_label_values(label),
                caught_up: caught_up.with_label_values(label),
                lost: lost.with_label_values(label),
                validation: validation.with_label_values(label),
                message_bytes: message_bytes.with_label_values(label),
                propagation: propagation.with_label_values(label),
                validating: validating.with_label_values(label),
                backlog: backlog.with_label_values(label),
            }
        });
        let by_channel = &["channel"];
        let this = Self {
            topics,
            commands_refused,
            refused: m.counters(
                "gossipsub_messages_refused_total",
                "Messages that were not accepted, by reason; topic `none` is an unknown one",
                &["topic", "reason"],
            )?,
            disabled: m.counters(
                "gossipsub_handlers_disabled_total",
                "Connections on which gossipsub was disabled after repeated stream failures",
                by_channel,
            )?,
            reopened: m.counters(
                "gossipsub_streams_reopened_total",
                "Gossip streams reopened by peers, for example after an oversized or malformed message",
                by_channel,
            )?,
            unfinished: m.counter(
                "gossipsub_messages_unfinished_total",
                "Large incoming messages that timed out",
            )?,
            unfinished_bytes: m.gauge(
                "gossipsub_unfinished_bytes",
                "Memory of the large messages whose pieces are still arriving",
            )?,
            pull_bytes_sent: m.counter(
                "gossipsub_pull_bytes_sent_total",
                "Bytes sent for large messages and for catching up",
            )?,
            unsent: m.counters(
                "gossipsub_messages_unsent_total",
                "Messages dropped because the peer was too slow to receive them",
                by_channel,
            )?,
            unpublished: m.counters(
                "gossipsub_messages_unpublished_total",
                "Messages that this node could not publish because of a limit, by reason",
                &["reason"],
            )?,
            not_admitted: m.gauges(
                "gossipsub_peers_not_admitted",
                "Connected peers not admitted to any mesh, by reason",
                &["reason"],
            )?,
            ledger: m.gauges(
                "gossipsub_ledger_entries",
                "Peers and addresses with remembered faults",
                &["by"],
            )?,
        };
        // A metric with labels is exported only once it was touched; dashboards need the zero.
        for channel in [Channel::Control, Channel::Bulk] {
            for counter in [&this.disabled, &this.reopened, &this.unsent] {
                counter.with_label_values(&[channel.label()]).inc_by(0);
            }
        }
        for reason in MeshRefusal::ALL {
            this.not_admitted(reason, 0);
        }
        for reason in PublishError::LIMIT_LABELS {
            this.unpublished.with_label_values(&[reason]).inc_by(0);
        }
        Ok(this)
    }

    pub(crate) fn refused(&self, topic: Option<Topic>, reason: Reason) {
        let labels = [topic.map_or("none", Topic::label), reason.label()];
        self.refused.with_label_values(&labels).inc();
    }

    /// Counter of messages that were too long to be read, so that their topic is unknown.
    pub fn oversized(&self) -> Counter<U64> {
        self.refused.with_label_values(&["none", Reason::Oversized.label()])
    }

    pub(crate) fn disabled(&self, channel: Channel) {
        self.disabled.with_label_values(&[channel.label()]).inc();
    }

    pub(crate) fn reopened(&self, channel: Channel) {
        self.reopened.with_label_values(&[channel.label()]).inc();
    }

    pub(crate) fn unsent(&self, channel: Channel, messages: usize) {
        let messages = gauge(messages);
        self.unsent.with_label_values(&[channel.label()]).inc_by(messages);
    }

    pub(crate) fn not_admitted(&self, reason: MeshRefusal, peers: u64) {
        self.not_admitted.with_label_values(&[reason.label()]).set(peers);
    }

    /// Resets the gauges when the overlay has stopped.
    pub fn ended(&self) {
        self.unfinished_bytes.set(0);
        for topic in Topic::ALL {
            let metrics = self.topics.of(topic);
            for gauge in [&metrics.mesh_size, &metrics.validating, &metrics.backlog] {
                gauge.set(0);
            }
        }
        for reason in MeshRefusal::ALL {
            self.not_admitted(reason, 0);
        }
        for by in ["key", "source"] {
            self.ledger.with_label_values(&[by]).set(0);
        }
    }

    /// Metrics without a registry.
    #[cfg(test)]
    pub(crate) fn unregistered() -> Self {
        let builder = MetricsBuilder(None);
        let refused = builder.counters("commands_refused_total", "Refused calls", &["handle"]);
        Self::make(&builder, refused.unwrap()).unwrap()
    }
}
