//! Early detection of a dead peer, while this node waits for a response.
//!
//! Opening a stream sends data. The peer's QUIC acknowledges it within a round trip and 25 ms,
//! regardless of the application, and until then this side retransmits it. So if nothing at all is
//! received for much longer, the connection is dead, for example because the peer's address has
//! changed. Without an open request, the idle timeout is soon enough.

use quinn::Connection;
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Sleep, sleep};

/// Number of consecutive checks without a received packet. Several, so that packets waiting in the
/// socket of a busy machine are read between them.
const MAX_CHECKS: u32 = 4;

/// Minimum waiting time in round trips, enough for three losses in a row.
const ROUND_TRIPS: u32 = 8;

/// Result of a liveness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Something was received, or nothing was sent that must be acknowledged.
    Alive,
    /// The peer does not respond.
    Silent,
}

/// Checks the connection from the opening of a stream until something is received.
pub(super) struct LivenessCheck {
    /// Whether another stream was opened since. What is received may concern only the first one,
    /// so another check must follow.
    pub(super) has_later_stream: bool,
    interval: Duration,
    next_check: Pin<Box<Sleep>>,
    /// Datagrams sent and received when the check began.
    sent: u64,
    received: u64,
    /// Number of checks without a received packet.
    checks: u32,
}

impl LivenessCheck {
    pub(super) fn new(connection: &Connection, response_timeout: Duration) -> Self {
        let stats = connection.stats();
        let interval = response_timeout.max(stats.path.rtt * ROUND_TRIPS) / MAX_CHECKS;
        let (sent, received) = (stats.udp_tx.datagrams, stats.udp_rx.datagrams);
        Self {
            has_later_stream: false,
            interval,
            next_check: Box::pin(sleep(interval)),
            sent,
            received,
            checks: 0,
        }
    }

    pub(super) fn poll(&mut self, connection: &Connection, cx: &mut Context<'_>) -> Poll<Verdict> {
        loop {
            ready!(self.next_check.as_mut().poll(cx));
            let stats = connection.stats();
            if stats.udp_rx.datagrams != self.received {
                return Poll::Ready(Verdict::Alive);
            }
            self.checks += 1;
            if self.checks >= MAX_CHECKS {
                // A single packet may need no acknowledgement; one that does is sent again.
                let is_waiting = stats.udp_tx.datagrams > self.sent + 1;
                return Poll::Ready(if is_waiting { Verdict::Silent } else { Verdict::Alive });
            }
            self.next_check = Box::pin(sleep(self.interval));
        }
    }
}
