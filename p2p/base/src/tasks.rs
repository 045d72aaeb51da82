//! The tasks of the overlay, whose panics are reported to its driver.
//!
//! A panic ends only its own task. Unnoticed, it would leave a connection that never closes, or a port
//! mapping that is never renewed.

use futures::FutureExt;
use std::panic::AssertUnwindSafe;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Spawns and supervises tasks. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    panicked: CancellationToken,
}

impl Tasks {
    /// Spawns a task that [`Self::finished`] waits for.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(self.supervised(task));
    }

    /// Spawns a task that may outlive the overlay, such as the closing period of a connection.
    pub fn spawn_detached(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.supervised(task));
    }

    fn supervised<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let panicked = self.panicked.clone();
        // The task's state is not used after a panic, and the panic hook has logged it.
        AssertUnwindSafe(task).catch_unwind().map(move |ended| {
            if ended.is_err() {
                panicked.cancel();
            }
        })
    }

    /// Waits until a task has panicked. Cancel-safe.
    pub async fn panicked(&self) {
        self.panicked.cancelled().await;
    }

    /// Waits until all tasks of [`Self::spawn`] have ended.
    pub async fn finished(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Number of these tasks that are running.
    pub fn running(&self) -> usize {
        self.tracker.len()
    }
}
