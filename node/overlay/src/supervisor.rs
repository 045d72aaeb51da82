//! Supervises a service: builds and runs it, and restarts it with exponential backoff after a panic
//! or an error. The chain keeps running, unless the operator chose `--service-failure=exit`.

use std::{
    any::Any,
    future::Future,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use nsn_base::{Problems, backoff::backoff, sync::lock};
use prometheus_endpoint::{CounterVec, GaugeVec, Opts, PrometheusError, Registry, U64, register};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::Instant};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// Default of [`Policy::first_pause`].
pub(crate) const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Longest pause before a restart.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Running time after which a service has opened its ports and files, and no longer counts as failing.
const SETTLED: Duration = Duration::from_secs(5);
/// Running time after which the backoff starts again at its first pause.
const HEALTHY: Duration = Duration::from_secs(120);

/// What happens to the node when a service fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ServiceFailure {
    /// Restarts the service with exponential backoff; the chain keeps running.
    #[default]
    Degrade,
    /// Stops the node.
    Exit,
}

/// Makes a service panic once, to test its supervisor (`--test-panic`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PanicInjection {
    /// Name of the service.
    pub service: String,
    /// Time from the start of the service to the panic.
    pub after: Duration,
}

/// Holds the handle of a supervised service; empty while the service is down.
#[derive(Clone)]
pub struct ServiceSlot<H> {
    running: watch::Sender<Option<H>>,
    failure: Arc<Mutex<Option<&'static str>>>,
}

impl<H: Clone> ServiceSlot<H> {
    /// Creates an empty slot.
    pub fn empty() -> Self {
        Self { running: watch::channel(None).0, failure: Arc::default() }
    }

    /// The handle, if the service runs.
    pub fn current(&self) -> Option<H> {
        self.running.borrow().clone()
    }

    /// Notifies when the service starts or stops.
    pub fn watch(&self) -> watch::Receiver<Option<H>> {
        self.running.subscribe()
    }

    /// Why the service is down: `ended`, `error` or `panic`, as in `nsn_service_failures_total`;
    /// `None` while it runs or before its first failure. The error text is only logged, since it
    /// may contain local paths.
    pub fn failure(&self) -> Option<&'static str> {
        if self.running.borrow().is_some() {
            return None;
        }
        *lock(&self.failure)
    }

    /// Sets the handle, or clears it.
    pub fn set(&self, handle: Option<H>) {
        self.running.send_replace(handle);
    }
}

/// The future of a service's driver.
pub type ServiceFuture = Pin<Box<dyn Future<Output = Result<(), BoxError>> + Send>>;
/// Error of any service.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Metrics of the supervisors, `nsn_service_*`.
#[derive(Clone)]
pub(crate) struct Metrics {
    up: GaugeVec<U64>,
    failures: CounterVec<U64>,
}

impl Metrics {
    /// Registers the metrics.
    ///
    /// # Errors
    /// When a name is already taken in `registry`.
    pub(crate) fn register(registry: &Registry) -> Result<Self, PrometheusError> {
        let up = GaugeVec::new(
            Opts::new("nsn_service_up", "Whether the off-chain service runs (1) or not (0)"),
            &["service"],
        )?;
        let failures = CounterVec::new(
            Opts::new("nsn_service_failures_total", "Failures of off-chain services, by reason"),
            &["service", "reason"],
        )?;
        Ok(Self { up: register(up, registry)?, failures: register(failures, registry)? })
    }
}

/// How a service is supervised.
#[derive(Clone)]
pub struct Policy {
    /// Whether a failure restarts the service or stops the node.
    pub(crate) on_failure: ServiceFailure,
    /// Cancelled on a failure if `on_failure` is to stop the node.
    pub(crate) fatal: CancellationToken,
    /// Counts the failures.
    pub(crate) metrics: Metrics,
    /// Names the last error of a failing service.
    pub(crate) problems: Problems,
    /// Pause after the first failure. It doubles with each further one, up to [`LONGEST_PAUSE`].
    pub(crate) first_pause: Duration,
}

/// Kind of the problem that a service fails.
fn problem(service: &str) -> &'static str {
    match service {
        "overlay" => "overlay_failed",
        "relay" => "shard_service_failed",
        "http" => "http_failed",
        _ => "service_failed",
    }
}

/// Runs the service `name` until `shutdown`. `build` returns its handle and the future of its
/// driver; `slot` holds the handle while the driver runs.
pub async fn supervise<H: Clone>(
    name: &'static str,
    policy: Policy,
    slot: ServiceSlot<H>,
    shutdown: CancellationToken,
    mut build: impl FnMut(CancellationToken) -> Result<(H, ServiceFuture), BoxError>,
) {
    let mut failures = 0_u32;
    while !shutdown.is_cancelled() {
        let started = Instant::now();
        let built = std::panic::catch_unwind(AssertUnwindSafe(|| build(shutdown.clone())));
        let outcome = match built {
            Err(panic) => Failure::Panic(panic_text(&*panic)),
            Ok(Err(error)) => Failure::Error(error),
            Ok(Ok((handle, running))) => {
                // A separate task contains a panic of the driver. It is aborted if the supervisor is
                // dropped, at the drain limit.
                let mut task = AbortOnDropHandle::new(tokio::spawn(running));
                let up = policy.metrics.up.with_label_values(&[name]);
                slot.set(Some(handle));
                up.set(1);
                let end = match tokio::time::timeout(SETTLED, &mut task).await {
                    Ok(end) => end,
                    Err(_) => {
                        policy.problems.clear(problem(name));
                        task.await
                    }
                };
                slot.set(None);
                up.set(0);
                match end {
                    Ok(Ok(())) if shutdown.is_cancelled() => return,
                    Ok(Ok(())) => Failure::Ended,
                    Ok(Err(error)) => Failure::Error(error),
                    Err(error) => match error.try_into_panic() {
                        Ok(panic) => Failure::Panic(panic_text(&*panic)),
                        Err(_cancelled) => return,
                    },
                }
            }
        };
        if shutdown.is_cancelled() {
            return;
        }
        failures = if started.elapsed() >= HEALTHY { 1 } else { failures.saturating_add(1) };
        policy.metrics.failures.with_label_values(&[name, outcome.label()]).inc();
        *lock(&slot.failure) = Some(outcome.label());
        policy.problems.report(
            problem(name),
            format!("the service `{name}` fails: {outcome}"),
            "it starts again by itself once the cause is gone",
        );
        if policy.on_failure == ServiceFailure::Exit {
            tracing::error!(
                target: "nsn::services",
                service = %name,
                error = %outcome,
                "service failed; stopping the node (--service-failure=exit)"
            );
            policy.fatal.cancel();
            return;
        }
        let pause = backoff(policy.first_pause, failures, LONGEST_PAUSE);
        tracing::error!(
            target: "nsn::services",
            service = %name,
            error = %outcome,
            ?pause,
            "service failed; restarting it after the pause, the chain keeps running"
        );
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = shutdown.cancelled() => return,
        }
    }
}

/// Like [`supervise`], for a service that has no handle and is started by calling `run`.
pub async fn supervise_task<F>(
    name: &'static str,
    policy: Policy,
    shutdown: CancellationToken,
    run: impl Fn(CancellationToken) -> F,
) where
    F: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    let build = move |token| Ok(((), Box::pin(run(token)) as ServiceFuture));
    supervise(name, policy, ServiceSlot::empty(), shutdown, build).await;
}

/// Why a service ended before the shutdown.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("exited unexpectedly")]
    Ended,
    #[error("{0}")]
    Error(BoxError),
    #[error("panicked: {0}")]
    Panic(String),
}

impl Failure {
    const fn label(&self) -> &'static str {
        match self {
            Self::Ended => "ended",
            Self::Error(_) => "error",
            Self::Panic(_) => "panic",
        }
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "(no text)".to_owned())
}

/// Runs a driver. With `--test-panic` for this service, it panics once after the given time.
pub fn with_fault(
    driver: impl Future<Output = Result<(), BoxError>> + Send + 'static,
    fault: &mut Option<PanicInjection>,
) -> ServiceFuture {
    let Some(fault) = fault.take() else { return Box::pin(driver) };
    Box::pin(async move {
        tokio::select! {
            end = driver => end,
            () = tokio::time::sleep(fault.after) => {
                #[allow(clippy::panic, reason = "the purpose of --test-panic")]
                {
                    panic!("asked for by --test-panic");
                }
            }
        }
    })
}

/// Waits for the next change of `receiver`. Never returns if there is none, or if its sender is
/// gone.
pub async fn next_change<T>(receiver: Option<&mut watch::Receiver<T>>) {
    if let Some(receiver) = receiver
        && receiver.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn policy(on_failure: ServiceFailure) -> Policy {
        Policy {
            on_failure,
            fatal: CancellationToken::new(),
            metrics: Metrics::register(&Registry::new()).unwrap(),
            problems: Problems::default(),
            first_pause: Duration::from_millis(1),
        }
    }

    #[tokio::test]
    async fn service_restarts_after_a_panic() {
        let starts = Arc::new(AtomicU32::new(0));
        let slot = ServiceSlot::<u32>::empty();
        assert_eq!(slot.failure(), None, "not started yet");
        let mut handles = slot.watch();
        let shutdown = CancellationToken::new();
        let counter = starts.clone();
        let policy = policy(ServiceFailure::Degrade);
        let problems = policy.problems.clone();
        let supervisor =
            tokio::spawn(supervise("test", policy, slot.clone(), shutdown.clone(), move |token| {
                let start = counter.fetch_add(1, Ordering::SeqCst) + 1;
                let running: ServiceFuture = Box::pin(async move {
                    assert!(start > 2, "boom {start}");
                    token.cancelled().await;
                    Ok(())
                });
                Ok((start, running))
            }));
        handles.wait_for(|handle| *handle == Some(3)).await.unwrap();
        assert_eq!(slot.failure(), None, "running");
        let [problem] = &problems.list()[..] else { panic!("{problems:?}") };
        assert!(problem.message.contains("boom 2"), "{problem:?}");
        shutdown.cancel();
        supervisor.await.unwrap();
        assert_eq!(starts.load(Ordering::SeqCst), 3);
        assert_eq!(slot.current(), None);
        assert_eq!(slot.failure(), Some("panic"));
    }

    #[tokio::test]
    async fn exit_policy_cancels_the_fatal_token() {
        let policy = policy(ServiceFailure::Exit);
        let fatal = policy.fatal.clone();
        supervise("test", policy, ServiceSlot::<()>::empty(), CancellationToken::new(), |_| {
            Err("no such thing".into())
        })
        .await;
        assert!(fatal.is_cancelled());
    }
}
