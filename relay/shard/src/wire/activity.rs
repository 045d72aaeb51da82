//! Timeouts that judge silence by connection.
//!
//! The requests of a connection share its line, and the sender orders them. So a stream without data
//! has failed only if the connection delivers nothing else either.

use super::ExchangeError;
use quinn::Connection;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::timeout;

/// Bytes per second from which on a connection counts as delivering. Status requests and their
/// acknowledgements stay below it.
const MIN_RATE: f64 = 1024.0;

/// Maximum time that a stream waits behind others: a shard of 1 MiB at 70 kbit/s.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// A measure of what arrives from a peer, over all streams.
#[derive(Clone, Debug, Default)]
pub enum Activity {
    /// There is none, so each stream is judged alone.
    #[default]
    Unknown,
    /// The datagrams of a QUIC connection.
    Quic(Connection),
    /// The bytes of all responses that share this counter, for streams of the overlay.
    Counter(Arc<AtomicU64>),
}

impl Activity {
    /// Counts bytes of a response.
    pub(super) fn count(&self, bytes: usize) {
        if let Self::Counter(counter) = self {
            counter.fetch_add(bytes as u64, Relaxed);
        }
    }

    fn received(&self) -> u64 {
        match self {
            Self::Unknown => 0,
            Self::Quic(connection) => connection.stats().udp_rx.bytes,
            Self::Counter(counter) => counter.load(Relaxed),
        }
    }

    /// Awaits a read from a stream.
    ///
    /// # Errors
    /// [`ExchangeError::Stalled`] if the peer delivers nothing for `silence`, or only other streams
    /// for two minutes.
    pub(super) async fn unless_silent<T>(
        &self,
        silence: Duration,
        read: impl Future<Output = T>,
    ) -> Result<T, ExchangeError> {
        let mut read = pin!(read);

        // Nearly all reads end here, without taking the connection's lock for its statistics.
        let mut waited = silence / 8;
        if let Ok(result) = timeout(waited, &mut read).await {
            return Ok(result);
        }

        let mut period = silence - waited;
        loop {
            let before = self.received();
            if let Ok(result) = timeout(period, &mut read).await {
                return Ok(result);
            }
            waited = waited.saturating_add(period);

            let bytes = self.received().saturating_sub(before);
            if !keeps_waiting(bytes, period, waited) {
                return Err(ExchangeError::Stalled(waited));
            }
            period = silence;
        }
    }
}

/// Whether a stream that has `waited` goes on, if its connection has received `bytes` in `period`.
fn keeps_waiting(bytes: u64, period: Duration, waited: Duration) -> bool {
    bytes as f64 > MIN_RATE * period.as_secs_f64() && waited < MAX_WAIT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_waits_only_while_its_connection_delivers() {
        let period = Duration::from_secs(3);
        assert!(keeps_waiting(16_384, period, 30 * period));
        assert!(!keeps_waiting(1000, period, period), "status requests");
        assert!(!keeps_waiting(16_384, period, MAX_WAIT));
    }
}
