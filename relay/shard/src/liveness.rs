//! Detects dead connections while a response is awaited.
//!
//! A QUIC peer acknowledges a request within a round trip and 25 ms, whatever its application does,
//! and this side retransmits until then. So a connection on which nothing at all arrives for much
//! longer is dead, for example because the source has moved. The idle timeout would detect that
//! too, but much later.
//!
//! A new connection may never have worked: some firewalls pass only QUIC's handshake, in one direction or
//! in both. So until it has carried data, only an acknowledgement counts as a sign of life.

use crate::wire::{Code, ExchangeError};
use quinn::{Connection, ConnectionError, ConnectionStats};
use std::time::Duration;
use tokio::time::sleep;

/// Consecutive checks without a received datagram. Several, so that datagrams waiting in the socket
/// while this machine is busy are read between two checks.
const SILENT_CHECKS: u32 = 4;

/// Minimum wait in round trips: enough for three losses in a row.
const ROUND_TRIPS: u32 = 8;

/// Awaits the response to a request that was sent over a connection. If the connection turns out to
/// be dead, it is closed, so that the next request opens a new one. `unanswered` is the maximum time
/// without any received packet.
///
/// # Errors
/// Those of `response`, and [`ConnectionError::TimedOut`].
pub async fn unless_dead<T>(
    connection: &Connection,
    unanswered: Duration,
    response: impl Future<Output = Result<T, ExchangeError>>,
) -> Result<T, ExchangeError> {
    tokio::select! {
        biased;
        response = response => response,
        () = wait_for_silence(connection, unanswered) => {
            connection.close(Code::Ok.into(), b"");
            Err(ConnectionError::TimedOut.into())
        }
    }
}

/// Resolves when nothing has arrived for `within`, although data was sent that must be
/// acknowledged. Never resolves once anything arrives.
async fn wait_for_silence(connection: &Connection, within: Duration) {
    let start = connection.stats();
    let interval = within.max(start.path.rtt * ROUND_TRIPS) / SILENT_CHECKS;
    let mut checks = 0;
    loop {
        sleep(interval).await;
        let now = connection.stats();
        if has_responded(&start, &now) {
            return std::future::pending().await;
        }
        checks += 1;
        // A datagram that must be acknowledged is retransmitted, so then more than one was sent.
        if checks >= SILENT_CHECKS && now.udp_tx.datagrams > start.udp_tx.datagrams + 1 {
            return;
        }
    }
}

/// Whether the peer has shown between two readings that it receives what this side sends.
pub(crate) fn has_responded(before: &ConnectionStats, after: &ConnectionStats) -> bool {
    if after.frame_rx.stream == 0 {
        return after.frame_rx.acks != before.frame_rx.acks;
    }
    after.udp_rx.datagrams != before.udp_rx.datagrams
}

/// Whether a connection has ended for silence before it has carried any data of the peer.
pub fn has_died_unused(connection: &Connection) -> bool {
    let is_silent = matches!(
        connection.close_reason(),
        Some(ConnectionError::LocallyClosed | ConnectionError::TimedOut)
    );
    is_silent && connection.stats().frame_rx.stream == 0
}
