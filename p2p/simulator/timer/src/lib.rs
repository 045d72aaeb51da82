//! The timer of libp2p on tokio's clock. The original has a thread that sleeps in real time.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep_until};

/// A future that is ready after a duration.
#[derive(Debug)]
pub struct Delay {
    /// `None` if the duration is too long for the clock.
    deadline: Option<Instant>,
    /// Created at the first poll, so that it belongs to the runtime of the task that waits.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Delay {
    /// Starts a delay.
    pub fn new(duration: Duration) -> Self {
        Self { deadline: Instant::now().checked_add(duration), sleep: None }
    }

    /// Starts it again. As with the original, a task that waits for it need not poll it again.
    pub fn reset(&mut self, duration: Duration) {
        self.deadline = Instant::now().checked_add(duration);
        if let (Some(sleep), Some(deadline)) = (&mut self.sleep, self.deadline) {
            sleep.as_mut().reset(deadline);
        }
    }
}

impl Future for Delay {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(deadline) = self.deadline else { return Poll::Pending };
        self.sleep.get_or_insert_with(|| Box::pin(sleep_until(deadline))).as_mut().poll(cx)
    }
}
