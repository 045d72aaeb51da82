//! The shard service: the server side of `nsn-shard/1`.
//!
//! One task accepts connections (`admission`); each connection and each request has a task of its
//! own, and none outlives `Server::run`. Everything a peer can make the service hold is bounded:
//! connections (in total and per address), streams, requests, unread request bytes (by the
//! transport's windows), and response bodies with their outboards (by `Lookup`). Responses are
//! paced (`pacing`). Under load some requests are refused early (`shed`), with a time to retry and
//! other relays to try.
//!
//! Requests also arrive over substreams of the overlay's connections, one task each (`substreams`).
//! The same limits apply, plus limits per peer and in total, since those connections are not this
//! server's. Servers of other protocols use a [`gateway`], under the same limits.
//!
//! For a refused connection, the server completes the handshake and closes it with a code, a time
//! to retry and other relays. Beyond a maximum rate it refuses before the handshake, which clients
//! read as "busy, retry in a second".
//!
//! To drain, the server refuses new connections, closes idle ones, answers new requests with code
//! 9, lets running requests finish within `drain_timeout`, and closes. Each close names other
//! relays.
//!
//! Each request for a blob leaves a record in the `access` log.

mod access;
mod admission;
mod blob_request;
mod config;
mod connection;
mod crowding;
mod documents;
pub mod gateway;
mod listen;
mod load;
mod pressure;
mod request;
mod response;
mod scheduling_delay;
mod send_buffer;
mod served;
mod shed;
mod substreams;
mod viewer;

pub use access::{AccessLogConfig, LogFormat, LogLines};
pub use admission::SPARE_DESCRIPTORS_DIVISOR;
pub use config::Config;
#[doc(hidden)]
pub use listen::listen;
pub use substreams::SubstreamsConfig;

use crate::{
    error::Refusal,
    keep::StorageNode,
    lookup::Lookup,
    metrics::Metrics,
    overlay::Overlay,
    pacing::{Pacer, Rates, UplinkPacer},
    prefetch::{PrefetchHandle, Pressure},
    reputation::ViewerReputation,
    sync::lock,
    transport::Listeners,
    upstream::Siblings,
    wire::{Busy, Code, encode_busy_close_reason, encode_close_reason},
};
use access::AccessLog;
use admission::Admission;
use gateway::Gateway;
use libp2p::PeerId;
use listen::report_buffer_size;
use nsn_base::{
    Problems,
    arrivals::{Arrivals, Service},
};
use quinn::Incoming;
use scheduling_delay::SchedulingDelay;
use served::ServedViewers;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};
use substreams::Substreams;
use tokio::{sync::watch, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

/// Time for connections to close at shutdown, once for their tasks and once for the endpoints.
/// Peers that miss the close detect it by their idle timeout. Then the access log gets as long.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Scheduling delay above which round-trip times say nothing about the uplink.
const MAX_DELAY_OF_READINGS: Duration = Duration::from_millis(25);

/// Name of the log spans of connections and requests. Substrate's log format prints the field
/// `name` of the innermost span with exactly this name in front of the message, and no other span.
const LOG_PREFIX_SPAN: &str = "substrate-log-prefix";

/// Dependencies of a server.
pub(crate) struct Deps {
    pub(crate) lookup: Lookup,
    pub(crate) standing: Arc<dyn ViewerReputation>,
    pub(crate) others: Siblings,
    pub(crate) overlay: Option<Arc<dyn Overlay>>,
    /// Receives the blobs that viewers read, to prefetch the following shards.
    pub(crate) warmer: Option<PrefetchHandle>,
    pub(crate) metrics: Metrics,
    pub(crate) problems: Problems,
    /// Accepts offers of contents; `None` if this node cannot be a storage node.
    pub(crate) storage: Option<StorageNode>,
    pub(crate) misbehaviour: Option<crate::Misbehaviour>,
}

/// State shared by all connections and requests.
struct Shared {
    lookup: Lookup,
    reputation: Arc<dyn ViewerReputation>,
    siblings: Siblings,
    prefetcher: Option<PrefetchHandle>,
    pacer: Arc<Pacer>,
    /// Further pacing of responses that go through circuit relays.
    circuit_pacer: Arc<Pacer>,
    /// Further pacing of responses to the internet, while they fill the uplink.
    uplink: Arc<UplinkPacer>,
    arrivals: Arrivals,
    storage: Option<StorageNode>,
    misbehaviour: Option<crate::Misbehaviour>,
    config: Config,
    metrics: Metrics,
    access_log: AccessLog,
    admission: Admission,
    /// Running handshakes.
    handshakes: Arc<AtomicU32>,
    scheduling_delay: SchedulingDelay,
    load: load::LoadState,
    /// At most `server.viewer_table`, about 1 MB.
    served: Mutex<ServedViewers>,
    /// Number of running requests; the drain waits for 0.
    in_flight: watch::Sender<usize>,
    /// Cancelled when the drain begins: new requests are refused.
    draining: CancellationToken,
    /// Cancelled when the drain ends: running requests are aborted.
    aborted: CancellationToken,
}

impl Shared {
    fn is_withholding(&self) -> bool {
        self.misbehaviour == Some(crate::Misbehaviour::Withhold)
    }

    fn count(&self, refusal: Refusal) {
        self.metrics.refusals_total.with_label_values(&[refusal.label()]).inc();
    }

    /// Counts a response that has ended within its body, unless the viewer or the operator is the cause.
    fn count_broken(&self, refusal: Refusal) {
        if !matches!(refusal, Refusal::SlowReader | Refusal::ShuttingDown | Refusal::Denied) {
            self.metrics.responses_broken_total.inc();
        }
    }

    /// Time to retry and relays to try instead, for refusals that are temporary.
    fn busy(&self, refusal: Refusal) -> Option<Busy> {
        let wait = match (refusal.code(), refusal) {
            (_, Refusal::NewViewer | Refusal::Connections | Refusal::SourceConnections) => {
                self.config.shed_retry_after
            }
            (_, Refusal::ConnectionRate) | (Code::Busy, _) => self.config.retry_after,
            (Code::ShuttingDown, _) => Duration::ZERO,
            _ => return None,
        };
        let retry_after_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        Some(Busy { retry_after_ms, others: self.siblings.get().to_vec() })
    }

    /// Reason sent with the close of a connection at shutdown.
    fn close_reason(&self) -> Vec<u8> {
        encode_close_reason(&self.siblings.get())
    }

    /// Whether the service's threads lack CPU time.
    fn is_overloaded(&self) -> bool {
        let max = self.config.late_at_most;
        !max.is_zero() && self.scheduling_delay.get() >= max
    }

    /// Refuses a connection: with an explanation, in a task of `connections`, as long as the budget
    /// for that lasts.
    fn refuse(
        self: &Arc<Self>,
        incoming: Incoming,
        refusal: Refusal,
        connections: &mut JoinSet<()>,
    ) {
        self.count(refusal);
        let addr = incoming.remote_address().ip();
        if !self.admission.may_explain(addr, self.is_overloaded(), Instant::now()) {
            return incoming.refuse();
        }
        let Busy { retry_after_ms, others } = self.busy(refusal).unwrap_or_default();
        let code = match refusal {
            Refusal::ShuttingDown => Code::ShuttingDown,
            _ => Code::Busy,
        };
        let reason = encode_busy_close_reason(retry_after_ms, &others);
        let handshake = Handshake::begin(&self.handshakes);
        let within = self.config.handshake_timeout;
        connections.spawn(connection::refuse(incoming, handshake, within, code, reason));
    }

    /// Records that a viewer was served until now.
    fn remember(&self, peer: PeerId) {
        lock(&self.served).record(peer, Instant::now());
    }

    fn is_returning(&self, peer: &PeerId) -> bool {
        lock(&self.served).contains(peer, Instant::now())
    }

    fn viewers(&self) -> u32 {
        u32::try_from(self.metrics.viewer_connections.get()).unwrap_or(u32::MAX)
    }
}

/// Counts a running handshake until dropped.
struct Handshake(Arc<AtomicU32>);

impl Handshake {
    fn begin(count: &Arc<AtomicU32>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The server of the shard service.
pub(crate) struct Server {
    listeners: Listeners,
    shared: Arc<Shared>,
    substreams: Substreams,
    /// Taken when the server runs.
    log_writer: Option<access::Writer>,
    problems: Problems,
}

impl Server {
    pub(crate) fn new(listeners: Listeners, config: Config, deps: Deps) -> Self {
        let Deps {
            lookup,
            standing: reputation,
            others: siblings,
            overlay,
            warmer: prefetcher,
            metrics,
            problems,
            storage,
            misbehaviour,
        } = deps;
        report_buffer_size(&problems, config.socket_buffer, listeners.buffer_size());
        let (burst, lanes) = (config.viewer_burst, config.viewer_table);
        let pacer = |total, viewer| Arc::new(Pacer::new(Rates { total, viewer, burst, lanes }));
        let substreams = Substreams::new(overlay, &config.overlay);
        let (access_log, log_writer) =
            AccessLog::new(config.access_log.clone(), &lookup, problems.clone());
        let shared = Shared {
            lookup,
            reputation,
            siblings,
            prefetcher,
            pacer: pacer(config.bytes_per_second, config.bytes_per_second_per_viewer),
            circuit_pacer: pacer(config.overlay.circuit_bytes_per_second, 0),
            uplink: UplinkPacer::new(lanes),
            arrivals: Arrivals::default(),
            storage,
            misbehaviour,
            served: Mutex::new(ServedViewers::new(config.viewer_table)),
            admission: Admission::new(&config),
            config,
            metrics,
            access_log,
            handshakes: Arc::default(),
            scheduling_delay: SchedulingDelay::default(),
            load: load::LoadState::default(),
            in_flight: watch::Sender::new(0),
            draining: CancellationToken::new(),
            aborted: CancellationToken::new(),
        };
        let log_writer = Some(log_writer);
        Self { listeners, shared: Arc::new(shared), substreams, log_writer, problems }
    }

    /// Reads the utilisation of the service.
    pub(crate) fn pressure(&self) -> Box<dyn Fn() -> Pressure + Send + Sync> {
        let shared = Arc::clone(&self.shared);
        Box::new(move || shared.pressure())
    }

    /// Handle through which servers of other protocols serve blobs.
    pub(crate) fn gateway(&self) -> Gateway {
        Gateway::new(&self.shared)
    }

    /// Serves until `stop`, then drains. It cancels `drain` when the viewers that it waits for have left.
    pub(crate) async fn run(mut self, stop: CancellationToken, drain: CancellationToken) {
        // Clients of the gateway must also end after a panic or a failed socket.
        let _aborted = self.shared.aborted.clone().drop_guard();
        let _draining = self.shared.draining.clone().drop_guard();
        let mut connections = JoinSet::new();
        // Dropped, and so aborted, when this function returns: the last response may still need it.
        let mut pacing = JoinSet::new();
        // Without a limit a pacer has nothing to do, but its limits can change.
        for pacer in [&self.shared.pacer, &self.shared.circuit_pacer] {
            let pacer = Arc::clone(pacer);
            pacing.spawn(async move { pacer.run().await });
        }
        let uplink = Arc::clone(&self.shared.uplink);
        pacing.spawn(async move { uplink.pacer.run().await });
        let (mut logging, stop_logging) = (JoinSet::new(), CancellationToken::new());
        if let Some(writer) = self.log_writer.take() {
            logging.spawn(writer.run(stop_logging.clone()));
        }
        pacing.spawn(crowding::watch(Arc::clone(&self.shared), self.problems.clone()));
        let shared = Arc::clone(&self.shared);
        pacing.spawn(async move { shared.watch_load(|| drain.cancel()).await });
        let shared = Arc::clone(&self.shared);
        pacing.spawn(async move {
            let gauge = &shared.metrics.lateness_seconds;
            let delay = &shared.scheduling_delay;
            let report = |rate| shared.metrics.uplink_bytes_per_second.set(rate);
            let uplink = shared.uplink.govern(|| delay.get() > MAX_DELAY_OF_READINGS, report);
            let is_idle = || shared.viewers() == 0 && *shared.in_flight.borrow() == 0;
            tokio::join!(delay.watch(is_idle, |delay| gauge.set(delay.as_secs_f64())), uplink);
        });
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                incoming = self.listeners.accept() => match incoming {
                    Some(incoming) => self.accept(incoming, &mut connections),
                    // The socket failed; the driver reports that the server has ended.
                    None => return,
                },
                substream = self.substreams.next() => {
                    self.substreams.accept(substream, &self.shared);
                }
                // The panic hook has reported a panic; other connections are not affected.
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
            }
        }
        self.drain(&mut connections).await;
        stop_logging.cancel();
        let _ = timeout(CLOSE_TIMEOUT, logging.join_next()).await;
    }

    fn accept(&self, incoming: Incoming, connections: &mut JoinSet<()>) {
        let (shared, addr) = (&self.shared, incoming.remote_address().ip());
        shared.arrivals.record(Service::Shards, addr, Instant::now());
        let handshakes = shared.handshakes.load(Ordering::Relaxed);
        if handshakes >= shared.config.handshakes_unproven && !incoming.remote_address_validated() {
            shared.metrics.address_checks_total.inc();
            if let Err(error) = incoming.retry() {
                error.into_incoming().refuse();
            }
            return;
        }
        match shared.admission.admit(addr, shared.is_overloaded(), Instant::now()) {
            Err(refusal) => shared.refuse(incoming, refusal, connections),
            Ok(slot) => {
                let handshake = Handshake::begin(&shared.handshakes);
                let serving = connection::serve(incoming, handshake, Arc::clone(shared));
                connections.spawn(async move {
                    let _slot = slot;
                    serving.await;
                });
            }
        }
    }

    async fn drain(self, connections: &mut JoinSet<()>) {
        let Self { listeners, shared, mut substreams, .. } = self;
        shared.draining.cancel();
        let mut in_flight = shared.in_flight.subscribe();
        let drained = async {
            tokio::select! {
                _ = in_flight.wait_for(|requests| *requests == 0) => {}
                () = async {
                    while let Some(incoming) = listeners.accept().await {
                        shared.refuse(incoming, Refusal::ShuttingDown, connections);
                    }
                } => {}
                () = substreams.refuse_all(&shared) => {}
            }
        };
        if timeout(shared.config.drain_timeout, drained).await.is_err() {
            let requests = *in_flight.borrow();
            tracing::warn!(
                target: "nsn::shards",
                requests,
                "drain timed out, aborting unfinished requests"
            );
        }
        // Each connection task sends its close. A connection that is dropped instead closes with
        // code 0, which means no error.
        shared.aborted.cancel();
        let _ = timeout(CLOSE_TIMEOUT, async { while connections.join_next().await.is_some() {} })
            .await;
        // Connections still in the handshake.
        listeners.close(Code::ShuttingDown.into(), &shared.close_reason());
        let _ = timeout(CLOSE_TIMEOUT, listeners.wait_idle()).await;
        connections.shutdown().await;
        substreams.shutdown().await;
    }
}
