//! Connects to sources: tries the paths in the order of [`paths`](super::paths), the next one in
//! parallel when the first exceeds its head start.
//!
//! A QUIC connection normally counts as open after its handshake. Some firewalls pass nothing else, so once a
//! connection has died unused, it also has to answer a request. Otherwise it would win each race against
//! the overlay, which can use TCP.

use super::{
    Config, DialError, Source,
    paths::{OverlayConfig, PathStats, PathView},
};
use crate::{
    metrics::Metrics,
    overlay::{OpenStreamError, Overlay, Substream},
    sync::lock,
    wire::{
        Activity, ExchangeError, ExchangeTimeouts, PathKind, Request, RequestTransport,
        ResponseReader, send_request,
    },
};
use libp2p::PeerId;
use lru::LruCache;
use nsn_base::backoff::backoff;
use nsn_shard::{
    liveness::{has_died_unused, unless_dead},
    pool::Pool,
    race::staggered,
};
use quinn::Connection;
use std::{
    io,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Pause between two dials of a port that does not answer: at first, and at most.
const FIRST_REDIAL_PAUSE: Duration = Duration::from_secs(1);
const MAX_REDIAL_PAUSE: Duration = Duration::from_secs(60);

/// Time for which new QUIC connections have to answer a request, after one has died unused.
const SUSPICION_LASTS: Duration = Duration::from_mins(10);

/// Connects to sources and records how each path performed.
pub struct Connector {
    pub(super) pool: Pool,
    overlay: Option<Arc<dyn Overlay>>,
    pub(super) paths: Mutex<PathStats>,
    /// What arrives over the overlay, for at most `overlay.book` sources.
    overlay_activity: Mutex<LruCache<PeerId, Activity>>,
    config: OverlayConfig,
    unanswered: Duration,
    /// Timeout of the request that proves a QUIC connection.
    proof_timeout: Duration,
    /// When a QUIC connection has last died before it carried data.
    died_unused_at: Mutex<Option<Instant>>,
    metrics: Metrics,
}

/// Transport of requests to a source.
#[derive(Clone)]
pub enum Link {
    /// A QUIC connection to its shard service.
    Quic(Connection),
    /// Streams of the overlay.
    Overlay(Arc<OverlayLink>),
}

/// Opens streams to one source over the overlay.
pub struct OverlayLink {
    overlay: Arc<dyn Overlay>,
    peer: PeerId,
    within: Duration,
    activity: Activity,
    /// The stream that proved the path to work; the first request uses it.
    first: Mutex<Option<Substream>>,
}

/// A link, and whether its connection was used before.
pub struct ConnectedLink {
    /// The link.
    pub link: Link,
    pub(super) reused: bool,
}

impl Link {
    /// A link that opens a stream of the overlay for each request, and waits for it at most `within`.
    pub fn over(overlay: Arc<dyn Overlay>, peer: PeerId, within: Duration) -> Self {
        let link = OverlayLink {
            overlay,
            peer,
            within,
            activity: Activity::Unknown,
            first: Mutex::default(),
        };
        Self::Overlay(Arc::new(link))
    }

    /// A link with a QUIC connection of its own, for a few short answers. `None` if the source does not answer.
    pub async fn dial(source: &Source) -> Option<Self> {
        const SOCKET_BUFFER: usize = 1 << 20;

        let endpoint = nsn_shard::transport::client_endpoint(SOCKET_BUFFER).ok()?;
        let identity = libp2p::identity::Keypair::generate_ed25519();
        let pool = Pool::new(endpoint, identity, nsn_shard::pool::PoolConfig::default(), 1);
        Some(Self::Quic(pool.connection(source).await.ok()?.connection))
    }

    /// Whether it has died before it carried any data. That may be the fault of a firewall, so the source
    /// deserves another try.
    pub fn has_died_unused(&self) -> bool {
        matches!(self, Self::Quic(connection) if has_died_unused(connection))
    }

    /// Smoothed round-trip time; zero over the overlay, which does not report it.
    pub(super) fn rtt(&self) -> Duration {
        match self {
            Self::Quic(connection) => connection.rtt(),
            Self::Overlay(_) => Duration::ZERO,
        }
    }

    pub(super) fn path(&self) -> PathKind {
        match self {
            Self::Quic(_) => PathKind::Quic,
            Self::Overlay(_) => PathKind::Overlay,
        }
    }
}

impl RequestTransport for Link {
    fn activity(&self) -> Activity {
        match self {
            Self::Quic(connection) => connection.activity(),
            Self::Overlay(substreams) => substreams.activity(),
        }
    }

    async fn send(&self, frame: &[u8]) -> Result<ResponseReader, ExchangeError> {
        match self {
            Self::Quic(connection) => connection.send(frame).await,
            Self::Overlay(substreams) => substreams.send(frame).await,
        }
    }
}

impl RequestTransport for OverlayLink {
    fn activity(&self) -> Activity {
        self.activity.clone()
    }

    async fn send(&self, frame: &[u8]) -> Result<ResponseReader, ExchangeError> {
        let first = lock(&self.first).take();
        let substream = match first {
            Some(first) => first,
            None => open(&self.overlay, self.peer, self.within).await.map_err(|error| {
                let peer = self.peer;
                tracing::debug!(target: "nsn::shards", %peer, %error, "cannot open overlay stream");
                ExchangeError::Overlay(io::ErrorKind::NotConnected)
            })?,
        };
        Ok(ResponseReader::over(substream, frame).await)
    }
}

/// Opens a stream; if the existing connection turns out to be broken, once more on a new one.
async fn open(
    overlay: &Arc<dyn Overlay>,
    peer: PeerId,
    within: Duration,
) -> Result<Substream, OpenStreamError> {
    let opened = async {
        match overlay.open(peer).await {
            Err(OpenStreamError::Broken) => overlay.open(peer).await,
            opened => opened,
        }
    };
    timeout(within, opened).await.unwrap_or(Err(OpenStreamError::Timeout))
}

impl Connector {
    /// Connects through `pool`, and through the overlay if there is one and the settings permit it.
    pub fn new(
        pool: Pool,
        overlay: Option<Arc<dyn Overlay>>,
        config: &Config,
        metrics: Metrics,
    ) -> Self {
        let overlay = overlay.filter(|_| config.overlay.enabled);
        let paths = Mutex::new(PathStats::new(config));
        let proof_timeout = config.header_timeout;
        let (config, unanswered) = (config.overlay.clone(), config.pool.unanswered);
        let book = NonZeroUsize::new(config.book).unwrap_or(NonZeroUsize::MIN);
        let overlay_activity = Mutex::new(LruCache::sparse(book));
        Self {
            pool,
            overlay,
            paths,
            overlay_activity,
            config,
            unanswered,
            proof_timeout,
            died_unused_at: Mutex::default(),
            metrics,
        }
    }

    /// Opens a link to a source over the path that is ready first.
    ///
    /// # Errors
    /// If no path could be opened.
    pub async fn connect(&self, source: &Source) -> Result<ConnectedLink, DialError> {
        let peer = source.peer;
        let order = lock(&self.paths).order(peer, &self.available_paths(source), Instant::now());
        let first = order.first().copied();
        let attempt = |path| async move {
            let connected = self.connect_via(path, source).await;
            if connected.is_err() {
                self.record_failure(peer, path, Instant::now());
            }
            connected
        };
        let raced = staggered(order, self.config.head_start, attempt).await;
        let connected =
            raced.map_err(|mut errors| errors.pop().unwrap_or(DialError::NoAddress(peer)))?;
        // An existing connection says nothing about how long the other path takes to open.
        let dialled = connected.link.path() == PathKind::Overlay || !connected.reused;
        if let Some(slow) = first.filter(|first| dialled && *first != connected.link.path())
            && lock(&self.paths).record_lost_race(peer, slow, Instant::now())
        {
            let path = connected.link.path().label();
            tracing::debug!(target: "nsn::shards", %peer, path, "alternative path was faster");
            self.count_failure(slow);
        }
        Ok(connected)
    }

    /// Dials a source's own port until that succeeds, to replace a lasting link over the overlay.
    pub async fn wait_for_quic(&self, source: &Source) -> Link {
        let mut failures = 0;
        loop {
            if let Ok(connected) = self.connect_via(PathKind::Quic, source).await {
                return connected.link;
            }
            failures += 1;
            sleep(backoff(FIRST_REDIAL_PAUSE, failures, MAX_REDIAL_PAUSE)).await;
        }
    }

    /// Opens a link over one path. The caller records the outcome.
    pub(super) async fn connect_via(
        &self,
        path: PathKind,
        source: &Source,
    ) -> Result<ConnectedLink, DialError> {
        let peer = source.peer;
        match (path, &self.overlay) {
            (PathKind::Quic, _) => {
                let pooled = self.pool.connection(source).await?;
                if self.needs_proof(&pooled.connection) {
                    Box::pin(self.prove(&pooled.connection)).await?;
                }
                Ok(ConnectedLink { link: Link::Quic(pooled.connection), reused: pooled.reused })
            }
            (PathKind::Overlay, Some(overlay)) => {
                let within = self.config.open_timeout;
                let opened = open(overlay, peer, within).await;
                let first = opened.map_err(|source| DialError::Overlay { peer, source })?;
                let (overlay, first) = (Arc::clone(overlay), Mutex::new(Some(first)));
                let counter = || Activity::Counter(Arc::default());
                let activity = lock(&self.overlay_activity).get_or_insert(peer, counter).clone();
                let link =
                    Link::Overlay(Arc::new(OverlayLink { overlay, peer, within, activity, first }));
                // The underlying connection is older, and shared.
                Ok(ConnectedLink { link, reused: true })
            }
            (PathKind::Overlay, None) => Err(DialError::NoAddress(peer)),
        }
    }

    fn needs_proof(&self, connection: &Connection) -> bool {
        let is_suspect =
            lock(&self.died_unused_at).is_some_and(|at| at.elapsed() < SUSPICION_LASTS);
        is_suspect && connection.stats().frame_rx.stream == 0
    }

    /// Sends a request over a new connection. Any reaction proves the path, also a refusal.
    async fn prove(&self, connection: &Connection) -> Result<(), DialError> {
        let link = Link::Quic(connection.clone());
        let timeouts = ExchangeTimeouts { header: self.proof_timeout, stall: self.proof_timeout };
        let _ = self.exchange(&link, send_request(&link, &Request::Status, timeouts)).await;
        match link.has_died_unused() {
            true => Err(DialError::NoData { addr: connection.remote_address() }),
            false => Ok(()),
        }
    }

    /// Awaits the response to a request over a link. If the connection turns out to be dead, it is
    /// closed, so that the next request opens a new one.
    ///
    /// # Errors
    /// Those of the request.
    pub async fn exchange<T>(
        &self,
        link: &Link,
        exchange: impl Future<Output = Result<T, ExchangeError>>,
    ) -> Result<T, ExchangeError> {
        // The overlay monitors its own connections.
        let Link::Quic(connection) = link else { return exchange.await };
        let result = unless_dead(connection, self.unanswered, exchange).await;
        if result.is_err() && has_died_unused(connection) {
            *lock(&self.died_unused_at) = Some(Instant::now());
        }
        result
    }

    /// The paths available to a source, QUIC first.
    pub(super) fn available_paths(&self, source: &Source) -> Vec<PathKind> {
        let quic = (!source.addrs.is_empty()).then_some(PathKind::Quic);
        quic.into_iter().chain(self.overlay.as_ref().map(|_| PathKind::Overlay)).collect()
    }

    /// Whether a QUIC connection to a source is open, and the next request would use it.
    pub(super) fn is_quic_ready(&self, source: &Source, now: Instant) -> bool {
        let order = || lock(&self.paths).order(source.peer, &self.available_paths(source), now);
        self.pool.open(source.peer).is_some_and(|open| !self.needs_proof(&open))
            && order().first() == Some(&PathKind::Quic)
    }

    /// The paths to a source, for operators.
    pub(super) fn explain(&self, source: &Source) -> Vec<PathView> {
        lock(&self.paths).explain(source.peer, &self.available_paths(source), Instant::now())
    }

    /// Records that a source delivered what was requested, with the average time per group if there
    /// were several.
    pub(super) fn record_delivery(
        &self,
        peer: PeerId,
        path: PathKind,
        pace: Option<Duration>,
        now: Instant,
    ) {
        let mut paths = lock(&self.paths);
        if let Some(pace) = pace {
            paths.pace(peer, path, pace, now);
        }
        paths.record_success(peer, path, now);
        drop(paths);
        self.metrics.upstream_deliveries_total.with_label_values(&[path.label()]).inc();
    }

    /// Records that a path could not be opened, or broke.
    pub(super) fn record_failure(&self, peer: PeerId, path: PathKind, now: Instant) {
        lock(&self.paths).record_failure(peer, path, now);
        self.count_failure(path);
    }

    fn count_failure(&self, path: PathKind) {
        self.metrics.upstream_way_failures_total.with_label_values(&[path.label()]).inc();
    }

    /// Closes the connections to other nodes.
    pub async fn close(&self) {
        self.pool.close().await;
    }
}
