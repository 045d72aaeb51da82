//! The tasks and timers of quinn.

use nsn_base::Tasks;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::{
    io,
    net::UdpSocket,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

/// Time from which on a timer may be late. Those for pacing, acknowledgements and most losses are shorter.
const LONG_TIMER: Duration = Duration::from_secs(1);

/// Interval at which long timers expire together, so that one wake-up sends the keep-alives of many connections.
const STEP: Duration = Duration::from_millis(50);

/// Runs the tasks of quinn like those of the overlay, so that a panic in one is noticed.
#[derive(Debug)]
pub(super) struct Supervised {
    tasks: Tasks,
    /// The time from which steps are counted.
    origin: Instant,
}

impl Supervised {
    pub(super) fn new(tasks: &Tasks) -> Self {
        Self { tasks: tasks.clone(), origin: TokioRuntime.now() }
    }
}

impl Runtime for Supervised {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let inner = TokioRuntime.new_timer(expiry(at, self.origin, self.now()));
        Box::pin(Timer { inner, origin: self.origin })
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.tasks.spawn_detached(task);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// A timer that expires at the [`expiry`] of its deadline.
#[derive(Debug)]
struct Timer {
    inner: Pin<Box<dyn AsyncTimer>>,
    origin: Instant,
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        let at = expiry(at, self.origin, TokioRuntime.now());
        self.inner.as_mut().reset(at);
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.inner.as_mut().poll(cx)
    }
}

/// The deadline itself if it is near, or else the next step.
fn expiry(deadline: Instant, origin: Instant, now: Instant) -> Instant {
    if deadline < now + LONG_TIMER {
        return deadline;
    }

    let since_origin = deadline.saturating_duration_since(origin).as_nanos();
    origin + Duration::from_nanos_u128(since_origin.next_multiple_of(STEP.as_nanos()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_timers_wait_for_the_next_step() {
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);

        let expiries = [3, 1006, 1007, 1501, 1549, 1550].map(|it| expiry(at(it), origin, at(7)));
        assert_eq!(expiries, [3, 1006, 1050, 1550, 1550, 1550].map(at));
    }
}
