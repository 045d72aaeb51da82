//! Congestion control of QUIC senders: the choice of algorithms, and quinn's interface to the default.

mod floor;

use floor::Floor;
use quinn::congestion::{BbrConfig, Controller, ControllerFactory, CubicConfig, NewRenoConfig};
use quinn_proto::RttEstimator;
use serde::{Deserialize, Serialize};
use std::{any::Any, sync::Arc, time::Instant};

/// Congestion control algorithm of a sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Congestion {
    /// CUBIC with a floor under its window on paths that lose packets without a queue.
    #[default]
    LossTolerant,
    /// CUBIC (RFC 9438): reduces its rate when packets are lost.
    Cubic,
    /// BBR: adapts its rate to the measured delivery rate. quinn's implementation is experimental.
    Bbr,
    /// New Reno (RFC 9002).
    NewReno,
}

impl Congestion {
    pub(super) fn factory(self) -> Arc<dyn ControllerFactory + Send + Sync> {
        match self {
            Self::LossTolerant => Arc::new(LossTolerantFactory),
            Self::Cubic => Arc::new(CubicConfig::default()),
            Self::Bbr => Arc::new(BbrConfig::default()),
            Self::NewReno => Arc::new(NewRenoConfig::default()),
        }
    }
}

struct LossTolerantFactory;

impl ControllerFactory for LossTolerantFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let cubic = Congestion::Cubic.factory().build(now, mtu);
        Box::new(LossTolerant { cubic, floor: Floor::new(now), acked: 0, newest_sent: now })
    }
}

/// The controller whose window is the larger one of CUBIC's and the [`Floor`].
struct LossTolerant {
    cubic: Box<dyn Controller>,
    floor: Floor,
    /// Bytes of the ACK frame that quinn is reporting packet by packet.
    acked: u64,
    /// When the newest of these packets was sent.
    newest_sent: Instant,
}

impl Controller for LossTolerant {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.cubic.on_ack(now, sent, bytes, is_app_limited, rtt);
        self.acked += bytes;
        self.newest_sent = sent;
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        is_app_limited: bool,
        largest: Option<u64>,
    ) {
        self.cubic.on_end_acks(now, in_flight, is_app_limited, largest);

        let bytes = std::mem::take(&mut self.acked);
        if bytes > 0 {
            self.floor.on_ack(bytes, self.newest_sent, is_app_limited, now);
        }
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) {
        if is_persistent {
            self.floor = Floor::new(now);
        } else if lost == 0 {
            // quinn reports an ECN mark as an event without lost bytes.
            self.floor.on_mark();
        } else {
            self.floor.on_loss(lost, self.cubic.window());
        }
        self.cubic.on_congestion_event(now, sent, is_persistent, lost);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().max(self.floor.window())
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
