//! Runs disk operations on blocking threads, with a limit on their number, and refuses them while the disk has failed.

mod closer;
mod condition;
mod health;
mod shortage;

pub(crate) use closer::{Closer, FileGuard};
pub(crate) use condition::{Access, Fault};
pub use health::DiskHealth;
pub(crate) use shortage::{is_shortage, retry_on_shortage};

use super::Metrics;
use std::{future::poll_fn, io, sync::Arc, task::Poll, time::Instant};
use tokio::{sync::Semaphore, task::JoinHandle};

/// Runs disk operations on blocking threads. Clones share the limit.
#[derive(Clone)]
pub struct DiskExecutor {
    permits: Arc<Semaphore>,
    health: Arc<DiskHealth>,
    metrics: Metrics,
    /// Runs each operation on the calling task, for tests that control the order of steps.
    stepping: bool,
}

impl DiskExecutor {
    /// Runs at most `parallel` operations at a time, and at least one.
    pub fn new(parallel: usize, metrics: Metrics) -> Self {
        let parallel = parallel.max(1);
        let health = Arc::new(DiskHealth::new(parallel));
        Self { permits: Arc::new(Semaphore::new(parallel)), health, metrics, stepping: false }
    }

    /// Runs each operation on the calling task, and yields before and after it. For tests that
    /// control the order of steps.
    #[doc(hidden)]
    pub fn stepping(metrics: Metrics) -> Self {
        Self { stepping: true, ..Self::new(1, metrics) }
    }

    /// The metrics in which stores count their operations.
    pub(super) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(super) fn health(&self) -> &Arc<DiskHealth> {
        &self.health
    }

    /// Like [`Self::run`], for a read of the store's disk. It fails when the disk does.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let reading = Box::pin(self.run(self.health.track(Access::Read, work)));
        self.health.unless_failed(Fault::prevents_reads, reading).await
    }

    /// Like [`Self::run`], for a change of the store's disk. One that has begun is awaited also if the disk hangs, since
    /// its caller holds the locks that order it with later changes.
    pub(super) async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if self.stepping {
            return self.run(work).await;
        }

        let starting = Box::pin(self.start(self.health.track(Access::Write, work)));
        let running = self.health.unless_failed(Fault::prevents_writes, starting).await?;
        self.health
            .unless_failed(|fault| *fault == Fault::Abandoned, async { Ok(running.await?) })
            .await
    }

    /// Runs `work` on a blocking thread and waits for it. If the caller is cancelled, `work` still
    /// runs to the end and keeps its permit until then.
    ///
    /// # Errors
    /// If `work` panicked or the runtime is shutting down.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if self.stepping {
            yield_once().await;
            let done = work();
            yield_once().await;
            return Ok(done);
        }
        Ok(self.start(work).await?.await?)
    }

    async fn start<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        let queued_at = Instant::now();
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(io::Error::other)?;
        self.metrics.disk_wait_seconds.observe(queued_at.elapsed().as_secs_f64());
        Ok(tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        }))
    }
}

/// Yields to the other tasks once, whatever executor runs them.
async fn yield_once() {
    let mut yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn metric_excludes_the_run_time() {
        let metrics = Metrics::unregistered();
        let disk = DiskExecutor::new(1, metrics.clone());
        let measured = metrics.clone();
        let samples =
            disk.run(move || measured.disk_wait_seconds.get_sample_count()).await.unwrap();
        assert_eq!(samples, 1);

        let (release, wait) = mpsc::channel::<()>();
        let first = disk.run(move || wait.recv());
        let second = disk.run(|| ());
        let waits = async {
            // `join!` polls in order: the first operation has the permit by now, and the second
            // waits.
            assert_eq!(metrics.disk_wait_seconds.get_sample_count(), 2);
            release.send(()).unwrap();
        };
        let (_, done, ()) = tokio::join!(first, second, waits);
        done.unwrap();
        assert_eq!(metrics.disk_wait_seconds.get_sample_count(), 3);
    }
}
