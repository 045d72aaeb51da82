//! Connection attempts as the transport runs them: staggered (RFC 8305), with their timeouts, and counted.

use super::{
    CONNECTED, SharedPaths,
    paths::{AttemptId, StartTime},
};
use crate::{
    Multiaddr,
    address::peer_of,
    dial_error::{AttemptSkipped, kind_of},
    relay_error::RelayError,
};
use std::{io, time::Instant};

/// An attempt at one address. Dropping it ends it as `overtaken`.
pub struct Attempt {
    /// `None` outside of a dial of a known peer. Such an attempt starts at once, and is not counted.
    id: Option<AttemptId>,
    shared: SharedPaths,
}

impl Attempt {
    /// Registers an attempt of the dial whose addresses the swarm is passing to the transport.
    ///
    /// # Errors
    /// If the strategy is disabled, or there are too many attempts.
    pub fn new(shared: &SharedPaths, addr: &Multiaddr) -> Result<Self, AttemptSkipped> {
        let id = match peer_of(addr) {
            Some(peer) => shared.lock().attempt(peer, addr)?,
            None => None,
        };
        Ok(Self { id, shared: shared.clone() })
    }

    /// Registers an attempt at one of the addresses to which the name of this attempt has led. This
    /// attempt only keeps their place in the dial meanwhile, and is not run.
    ///
    /// # Errors
    /// If the dial has that address already, or there are too many attempts.
    pub fn at_resolved(&self, addr: &Multiaddr) -> Result<Self, AttemptSkipped> {
        let id = self.id.map(|name| self.shared.lock().attempt_resolved(name, addr)).transpose()?;
        Ok(Self { id, shared: self.shared.clone() })
    }

    /// Waits for this attempt's turn, and then runs `dial` until the timeout of its strategy.
    ///
    /// # Errors
    /// Those of `dial`, and the timeout.
    pub async fn run<T>(self, dial: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let Some(id) = self.id else { return dial.await };
        self.wait_for_turn(id, Instant::now()).await;
        let started = self.shared.lock().begin(id, Instant::now());
        let Some((strategy, limit)) = started else { return dial.await };

        self.shared.metrics.count_attempt(strategy);
        let result = match tokio::time::timeout(limit, dial).await {
            Ok(result) => result,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "connection attempt timed out")),
        };
        self.finish(result.as_ref().map_or_else(reason, |_| CONNECTED));
        result
    }

    async fn wait_for_turn(&self, id: AttemptId, since: Instant) {
        loop {
            let notified = self.shared.attempt_ended.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            let start_time = self.shared.lock().start_time(id, since, Instant::now());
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
        let Some(id) = self.id else { return };
        let result = self.shared.lock().end(id, outcome, Instant::now());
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
