//! Metrics of NAT traversal.

use super::{
    AddressStatus, ReachabilityState,
    autonat::server::SERVER_OUTCOMES,
    reachability::{DialBack, Reachability, ReachabilityStatus},
    relay,
    strategies::{CONNECTED, REASONS, SILENT, Strategy},
    turn::TurnMetrics,
};
use crate::metrics_builder::{MetricsBuilder, gauge};
use nsn_mapping::{MappingMetrics, NatType};
use prometheus_endpoint::{
    Counter, CounterVec, Gauge, GaugeVec, HistogramVec, PrometheusError, U64, exponential_buckets,
};
use std::time::Duration;

/// Metrics of NAT traversal.
#[derive(Clone)]
pub struct NatMetrics {
    state: GaugeVec<U64>,
    kind: GaugeVec<U64>,
    confidence: Gauge<U64>,
    addresses: GaugeVec<U64>,
    pub(super) mapping: MappingMetrics,
    dial_backs: CounterVec<U64>,
    pub(crate) served: CounterVec<U64>,
    network_changes: Counter<U64>,
    attempts: CounterVec<U64>,
    successes: CounterVec<U64>,
    pub(super) failures: CounterVec<U64>,
    connect_seconds: HistogramVec,
    pub(crate) current_method: GaugeVec<U64>,
    pub(crate) reservations: Gauge<U64>,
    pub(crate) reservations_ended: CounterVec<U64>,
    /// Bytes of this node's own connections through relays, by direction.
    pub circuit_bytes: CounterVec<U64>,
    pub(crate) relay_reservations: Gauge<U64>,
    pub(crate) relay_circuits: Gauge<U64>,
    pub(crate) relay_requests: CounterVec<U64>,
    /// Bytes that this node relays for other peers.
    pub relay_bytes: Counter<U64>,
    pub(crate) turn: TurnMetrics,
}

const STATUSES: [(AddressStatus, &str); 5] = [
    (AddressStatus::Trusted, "trusted"),
    (AddressStatus::Candidate, "candidate"),
    (AddressStatus::Confirmed, "confirmed"),
    (AddressStatus::Failing, "failing"),
    (AddressStatus::Withdrawn, "withdrawn"),
];

/// Outcomes of the dial-backs that this node requests.
const DIAL_BACK_OUTCOMES: [&str; 3] = ["reached", "failed", "unanswered"];

impl NatMetrics {
    /// Creates the metrics.
    pub fn make(m: &MetricsBuilder<'_>) -> Result<Self, PrometheusError> {
        let this = Self {
            state: m.gauges(
                "nat_state",
                "Reachability of this node: 1 for the current state, 0 for the others",
                &["state"],
            )?,
            kind: m.gauges(
                "nat_type",
                "NAT type: 1 for the detected type, 0 for the others",
                &["type"],
            )?,
            confidence: m.gauge("nat_confidence_percent", "Confidence in nat_state, in percent")?,
            addresses: m.gauges(
                "nat_addresses",
                "Address candidates of this node, by status",
                &["standing"],
            )?,
            mapping: MappingMetrics::make(m)?,
            dial_backs: m.counters(
                "nat_dial_backs_total",
                "AutoNAT dial-backs requested by this node, by outcome",
                &["outcome"],
            )?,
            served: m.counters(
                "nat_dial_backs_served_total",
                "AutoNAT dial-backs requested by other peers, by outcome",
                &["outcome"],
            )?,
            network_changes: m.counter(
                "nat_network_changes_total",
                "Changes of the uplink, and times that the machine has slept",
            )?,
            attempts: m.counters(
                "nat_traversal_attempts_total",
                "Connection attempts to one address of a peer, by strategy",
                &["strategy"],
            )?,
            successes: m.counters(
                "nat_traversal_successes_total",
                "Successful connection attempts, by strategy",
                &["strategy"],
            )?,
            failures: m.counters(
                "nat_traversal_failures_total",
                "Failed connection attempts, by strategy and reason",
                &["strategy", "reason"],
            )?,
            connect_seconds: m.histograms(
                "nat_traversal_connect_seconds",
                "Duration of successful connection attempts, by strategy",
                exponential_buckets(0.005, 2.0, 12)?,
                &["strategy"],
            )?,
            current_method: m.gauges(
                "nat_traversal_current_method",
                "Established connections, by strategy",
                &["strategy"],
            )?,
            reservations: m
                .gauge("nat_reservations", "Active reservations of this node at relays")?,
            reservations_ended: m.counters(
                "nat_reservations_ended_total",
                "Relay reservations lost or refused, by reason",
                &["reason"],
            )?,
            circuit_bytes: m.counters(
                "nat_circuit_bytes_total",
                "Bytes of this node's own connections through relays, by direction",
                &["direction"],
            )?,
            relay_reservations: m.gauge(
                "nat_relay_reservations",
                "Reservations of other peers at this node as a relay",
            )?,
            relay_circuits: m
                .gauge("nat_relay_circuits", "Circuits relayed by this node for other peers")?,
            relay_requests: m.counters(
                "nat_relay_requests_total",
                "Reservation and circuit requests to this node as a relay, by kind and outcome",
                &["kind", "outcome"],
            )?,
            relay_bytes: m
                .counter("nat_relay_bytes_total", "Bytes relayed by this node for other peers")?,
            turn: TurnMetrics::make(m)?,
        };
        for strategy in Strategy::ALL {
            this.attempts.with_label_values(&[strategy.label()]).inc_by(0);
            this.successes.with_label_values(&[strategy.label()]).inc_by(0);
            for reason in REASONS {
                this.failures.with_label_values(&[strategy.label(), reason]).inc_by(0);
            }
        }
        for direction in ["sent", "received"] {
            this.circuit_bytes.with_label_values(&[direction]).inc_by(0);
        }
        for kind in ["reservation", "circuit"] {
            for outcome in relay::OUTCOMES {
                this.relay_requests.with_label_values(&[kind, outcome]).inc_by(0);
            }
        }
        for outcome in DIAL_BACK_OUTCOMES {
            this.dial_backs.with_label_values(&[outcome]).inc_by(0);
        }
        for outcome in SERVER_OUTCOMES {
            this.served.with_label_values(&[outcome]).inc_by(0);
        }
        this.ended();
        Ok(this)
    }

    /// Counts the start of a connection attempt.
    pub(crate) fn count_attempt(&self, strategy: Strategy) {
        self.attempts.with_label_values(&[strategy.label()]).inc();
    }

    /// Counts the result of an attempt: [`CONNECTED`] or a failure reason.
    pub(crate) fn count_attempt_result(
        &self,
        strategy: Strategy,
        outcome: &'static str,
        duration: Duration,
    ) {
        let strategy = strategy.label();
        if outcome == CONNECTED {
            self.successes.with_label_values(&[strategy]).inc();
            self.connect_seconds.with_label_values(&[strategy]).observe(duration.as_secs_f64());
        } else {
            self.failures.with_label_values(&[strategy, outcome]).inc();
        }
    }

    /// Counts a connection through a relay that has timed out.
    pub(super) fn count_circuit_timeout(&self) {
        self.failures.with_label_values(&[Strategy::Relay.label(), SILENT]).inc();
    }

    /// Counts a hole punch that two peers could not coordinate.
    pub(super) fn count_failed_handshake(&self) {
        let (strategy, reason) = (Strategy::Punch.label(), "handshake");
        self.failures.with_label_values(&[strategy, reason]).inc();
    }

    pub(super) fn count_dial_back(&self, outcome: &DialBack) {
        let [reached, failed, unanswered] = DIAL_BACK_OUTCOMES;
        let label = match outcome {
            DialBack::Reached(_) => reached,
            DialBack::Failed(_) => failed,
            DialBack::Unanswered => unanswered,
        };
        self.dial_backs.with_label_values(&[label]).inc();
    }

    pub(super) fn count_network_change(&self) {
        self.network_changes.inc();
    }

    /// Updates the gauges of the reachability.
    pub(super) fn update(&self, reachability: &Reachability, verdict: &ReachabilityStatus) {
        self.verdict(verdict);
        for (status, label) in STATUSES {
            self.addresses.with_label_values(&[label]).set(gauge(reachability.count(status)));
        }
    }

    fn verdict(&self, verdict: &ReachabilityStatus) {
        for state in ReachabilityState::ALL {
            let value = u64::from(state == verdict.state);
            self.state.with_label_values(&[state.label()]).set(value);
        }
        for kind in NatType::ALL {
            self.kind.with_label_values(&[kind.label()]).set(u64::from(kind == verdict.nat));
        }
        self.confidence.set(verdict.confidence.into());
    }

    /// Resets the gauges when the overlay has stopped.
    pub fn ended(&self) {
        self.verdict(&ReachabilityStatus::default());
        self.mapping.ended();
        self.turn.ended();
        for (_, label) in STATUSES {
            self.addresses.with_label_values(&[label]).set(0);
        }
        for strategy in Strategy::ALL {
            self.current_method.with_label_values(&[strategy.label()]).set(0);
        }
        for gauge in [&self.reservations, &self.relay_reservations, &self.relay_circuits] {
            gauge.set(0);
        }
    }
}
