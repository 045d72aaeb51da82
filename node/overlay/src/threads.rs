//! The tokio runtime of the off-chain services, on separate threads.
//!
//! Two reasons: consensus tasks of a validator must not queue behind video, and where cores are few
//! the services' threads have a lower priority ([`NICE`]). And Substrate's panic hook aborts the
//! process for a panic on any thread that has not opted out. The threads here have, so that a panic
//! ends only its task and the supervisor restarts the service.
//!
//! The task manager holds the [`DrainGuard`]. When the node stops, the guard is dropped: it signals
//! the shutdown and waits until the services have drained, up to the drain limit.

use std::{
    future::Future,
    io,
    sync::{
        Mutex,
        mpsc::{Receiver, RecvTimeoutError, channel},
    },
    time::Duration,
};

use nsn_base::sync::lock;
use tokio_util::sync::CancellationToken;

/// Time after the drain limit that the runtime has to drop the remaining tasks.
const GRACE: Duration = Duration::from_secs(5);

/// Added to the nice value of the services' threads, which ranges to 19. With 5, a thread of the
/// chain gets three times the CPU time of a services' thread on the same core. A larger value could
/// delay the chain too, since these threads hold database locks at times.
const NICE: i32 = 5;

/// Shuts the services down when dropped, and waits until they have drained.
pub(crate) struct DrainGuard {
    shutdown: CancellationToken,
    finished: Receiver<()>,
    limit: Duration,
}

impl Drop for DrainGuard {
    fn drop(&mut self) {
        self.shutdown.cancel();
        match self.finished.recv_timeout(self.limit + GRACE) {
            // Disconnected: the thread has ended, so there is nothing to wait for.
            Ok(()) | Err(RecvTimeoutError::Disconnected) => {}
            Err(RecvTimeoutError::Timeout) => tracing::warn!(
                target: "nsn::services",
                limit = ?(self.limit + GRACE),
                "off-chain services did not stop in time; abandoning them"
            ),
        }
    }
}

/// One further thread like those of the services, for work that clients can cause in any amount. It starts at
/// its first use. Dropping it ends its tasks.
#[derive(Default)]
pub(crate) struct SideThread(Mutex<Option<Threads>>);

impl SideThread {
    /// Fails if the operating system refuses a thread.
    pub(crate) fn handle(&self) -> io::Result<tokio::runtime::Handle> {
        match &mut *lock(&self.0) {
            Some(threads) => Ok(threads.handle()),
            empty => Ok(empty.insert(Threads::new(1)?).handle()),
        }
    }
}

impl Drop for SideThread {
    fn drop(&mut self) {
        // Tokio forbids waiting for a runtime on the threads of another one.
        let threads = lock(&self.0).take();
        if let Some(threads) = threads {
            threads.runtime.shutdown_background();
        }
    }
}

/// The services' runtime, before the services are started on it.
pub(crate) struct Threads {
    runtime: tokio::runtime::Runtime,
    nice: i32,
}

impl Threads {
    /// Starts `count` worker threads.
    ///
    /// # Errors
    /// If the operating system refuses a thread.
    pub(crate) fn new(count: usize) -> io::Result<Self> {
        let nice = niceness();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(count.max(1))
            .thread_name("nsn-services")
            .enable_all()
            .on_thread_start(move || init_worker_thread(nice))
            .build()?;
        Ok(Self { runtime, nice })
    }

    /// Handle to spawn other tasks on these threads.
    pub(crate) fn handle(&self) -> tokio::runtime::Handle {
        self.runtime.handle().clone()
    }

    /// Runs `services` to its end. It must end soon after `shutdown` is cancelled, and is dropped
    /// `limit` later.
    ///
    /// # Errors
    /// If the operating system refuses the thread.
    pub(crate) fn run(
        self,
        limit: Duration,
        shutdown: CancellationToken,
        services: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<DrainGuard> {
        let Self { runtime, nice } = self;
        let (done, finished) = channel();
        let stop = shutdown.clone();
        std::thread::Builder::new().name("nsn-services-main".into()).spawn(move || {
            init_worker_thread(nice);
            runtime.block_on(async {
                let overdue = async {
                    stop.cancelled().await;
                    tokio::time::sleep(limit).await;
                };
                tokio::select! {
                    () = services => {}
                    () = overdue => tracing::warn!(
                        target: "nsn::services",
                        ?limit,
                        "drain limit exceeded; aborting the remaining services"
                    ),
                }
            });
            runtime.shutdown_timeout(GRACE);
            // The receiver is gone if the guard stopped waiting.
            let _ = done.send(());
        })?;
        Ok(DrainGuard { shutdown, finished, limit })
    }
}

/// Nice value for the services' threads: [`NICE`] above that of the calling thread.
fn niceness() -> i32 {
    rustix::process::getpriority_process(None).unwrap_or(0).saturating_add(NICE).min(19)
}

/// Exempts this thread from the panic hook's abort, and lowers its priority.
fn init_worker_thread(nice: i32) {
    // Never dropped: the exemption lasts as long as the guard.
    std::mem::forget(sp_panic_handler::AbortGuard::never_abort());
    // On Linux this sets the calling thread, which passes it on to threads it starts; elsewhere it
    // would set the whole process.
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::setpriority_process(None, nice)
    {
        tracing::debug!(target: "nsn::services", %error, "cannot lower a thread's priority");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
        },
        time::Instant,
    };

    #[test]
    fn dropping_the_guard_waits_for_the_drain() {
        let shutdown = CancellationToken::new();
        let drained = Arc::new(AtomicBool::new(false));
        let (token, flag) = (shutdown.clone(), drained.clone());
        let services = async move {
            token.cancelled().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
            flag.store(true, Ordering::SeqCst);
        };
        let threads = Threads::new(1).unwrap();
        let guard = threads.run(Duration::from_secs(10), shutdown, services).unwrap();
        drop(guard);
        assert!(drained.load(Ordering::SeqCst));
    }

    #[test]
    fn worker_and_blocking_threads_have_lower_priority() {
        let threads = Threads::new(2).unwrap();
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let handle = threads.handle();
        let services = threads.runtime.block_on(async {
            let worker = handle.spawn(async move { nice() });
            // Threads of the blocking pool inherit the priority of the thread that starts them.
            let blocking = handle.spawn(async move { tokio::task::spawn_blocking(nice).await });
            [worker.await.unwrap(), blocking.await.unwrap().unwrap()]
        });
        assert_eq!(services, [nice() + NICE; 2]);
    }

    #[test]
    fn services_that_never_drain_are_aborted() {
        let start_at = Instant::now();
        let guard = Threads::new(1)
            .unwrap()
            .run(Duration::from_millis(50), CancellationToken::new(), std::future::pending())
            .unwrap();
        drop(guard);
        assert!(start_at.elapsed() < GRACE);
    }
}
