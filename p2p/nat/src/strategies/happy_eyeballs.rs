//! A transport wrapper that staggers connection attempts (RFC 8305), applies their timeouts and
//! counts the results.

use super::{
    CONNECTED, SharedPaths,
    paths::{AttemptId, AttemptTransport, StartTime},
};
use crate::{
    Multiaddr, PeerId,
    address::{is_circuit, is_udp, peer_of},
    dial_error::{AttemptSkipped, kind_of},
    relay_error::RelayError,
};
use futures::{FutureExt, future::BoxFuture};
use libp2p::{
    Transport,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent},
    },
};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Instant,
};

type Connection = (PeerId, StreamMuxerBox);

/// A transport that staggers its connection attempts.
pub struct HappyEyeballs {
    inner: Boxed<Connection>,
    shared: SharedPaths,
}

impl HappyEyeballs {
    /// Wraps a transport. `shared` assigns its attempts to dials.
    pub fn new(inner: Boxed<Connection>, shared: SharedPaths) -> Self {
        Self { inner, shared }
    }
}

/// A registered attempt. Dropping it ends it as `overtaken`.
struct Attempt {
    id: AttemptId,
    shared: SharedPaths,
}

impl Attempt {
    /// Waits until the attempt may start.
    async fn wait_for_turn(&self, since: Instant) {
        loop {
            let notified = self.shared.attempt_ended.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            let start_time = self.shared.lock().start_time(self.id, since, Instant::now());
            match start_time {
                StartTime::Now => return,
                StartTime::At(at) => tokio::select! {
                    () = notified => {}
                    () = tokio::time::sleep_until(at.into()) => {}
                },
                StartTime::Later => notified.await,
            }
        }
    }

    fn finish(&self, outcome: &'static str) {
        let result = self.shared.lock().end(self.id, outcome, Instant::now());
        if let Some((strategy, duration)) = result {
            self.shared.metrics.count_attempt_result(strategy, outcome, duration);
        }
        self.shared.attempt_ended.notify_waiters();
    }
}

impl Drop for Attempt {
    /// The dial was cancelled. Has no effect if the attempt has ended already.
    fn drop(&mut self) {
        self.finish("overtaken");
    }
}

async fn run_attempt(
    attempt: Attempt,
    since: Instant,
    dial: BoxFuture<'static, io::Result<Connection>>,
) -> io::Result<Connection> {
    attempt.wait_for_turn(since).await;
    let started = attempt.shared.lock().begin(attempt.id, Instant::now());
    let Some((strategy, limit)) = started else { return dial.await };
    attempt.shared.metrics.count_attempt(strategy);
    let result = match tokio::time::timeout(limit, dial).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "connection attempt timed out")),
    };
    attempt.finish(match &result {
        Ok(_) => CONNECTED,
        Err(error) => reason(error),
    });
    result
}

/// The metric label of a failed attempt, one of [`REASONS`](super::REASONS).
fn reason(error: &io::Error) -> &'static str {
    if let Some(refusal) = RelayError::find(error) {
        return refusal.label();
    }
    match kind_of(error) {
        io::ErrorKind::ConnectionRefused => "refused",
        io::ErrorKind::TimedOut => "timeout",
        io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => "unreachable",
        io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported => "not_allowed",
        _ => "transport",
    }
}

impl Transport for HappyEyeballs {
    type Output = Connection;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<Connection> as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<Connection>>;

    fn listen_on(
        &mut self,
        id: ListenerId,
        addr: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.inner.listen_on(id, addr)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(
        &mut self,
        addr: Multiaddr,
        opts: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        let (peer, relayed) = (peer_of(&addr), is_circuit(&addr));
        let transport = if is_udp(&addr) { AttemptTransport::Quic } else { AttemptTransport::Tcp };
        let dial = self.inner.dial(addr, opts)?;
        let Some(peer) = peer else { return Ok(dial) };
        let registered = self.shared.lock().attempt(peer, relayed, transport);
        match registered {
            Ok(Some(id)) => {
                let attempt = Attempt { id, shared: self.shared.clone() };
                Ok(run_attempt(attempt, Instant::now(), dial).boxed())
            }
            Ok(None) => Ok(dial),
            Err(AttemptSkipped) => Err(TransportError::Other(io::Error::other(AttemptSkipped))),
        }
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut self.inner).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{dial_error::DialBudgetExceeded, strategies::REASONS};

    #[test]
    fn failure_reasons_are_known_metric_labels() {
        for (error, label) in [
            (io::Error::from(io::ErrorKind::ConnectionRefused), "refused"),
            (io::Error::from(io::ErrorKind::TimedOut), "timeout"),
            (io::Error::from(io::ErrorKind::NetworkUnreachable), "unreachable"),
            (io::Error::other(DialBudgetExceeded), "not_allowed"),
            (io::Error::new(io::ErrorKind::PermissionDenied, "banned"), "not_allowed"),
            (io::Error::other("anything"), "transport"),
            (io::Error::other(RelayError::Full), "relay_full"),
            (io::Error::other(RelayError::NoReservation), "relay_without_peer"),
        ] {
            assert_eq!(reason(&error), label, "{error}");
            assert!(REASONS.contains(&label), "{label}");
        }
    }
}
