//! Pool of QUIC connections to shard services.
//!
//! There is one connection per peer, shared by all requests to it. QUIC's idle timeout closes
//! unused connections. When the pool is full, the least recently used connection is removed;
//! requests that still read from it keep it open until they end.

use crate::{
    overlay::OpenStreamError,
    race::staggered,
    sync::lock,
    transport,
    wire::{ExchangeError, describe_loss},
};
use libp2p::{PeerId, identity::Keypair};
use lru::LruCache;
use quinn::{Connection, Endpoint};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    net::SocketAddr,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// MTU that QUIC's first packets need over IPv6: 1,200 bytes of payload and 48 of headers (RFC 9000,
/// 14.1). Over IPv4 it is 20 bytes less.
const MIN_MTU: u32 = 1248;

/// Settings of connections that this node opens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PoolConfig {
    /// Maximum time from the first packet to an authenticated peer, per address. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub connect_timeout: Duration,
    /// Delay after which the next address of a peer is dialled in parallel. Default: 250 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub next_address_after: Duration,
    /// Maximum addresses dialled per peer. Default: 4.
    pub addresses: usize,
    /// Time without traffic after which a connection is closed. Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub idle_timeout: Duration,
    /// Time without any received packet after a request after which a connection counts as dead and
    /// is closed; at least eight round trips. A live peer acknowledges a request at once, however
    /// busy it is. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub unanswered: Duration,
}

impl Default for PoolConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            next_address_after: Duration::from_millis(250),
            addresses: 4,
            idle_timeout: Duration::from_secs(30),
            unanswered: Duration::from_secs(1),
        }
    }
}

/// A node that may hold a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// PeerId that the connection must prove.
    pub peer: PeerId,
    /// UDP addresses of its shard service; empty if it is reachable over the overlay only.
    pub addrs: Vec<SocketAddr>,
    /// `seeder` component of its reputation, 0 to 1000; `None` for a peer that is not bound to an
    /// account.
    pub seeder_score: Option<u16>,
    /// Load it reports, from 0 (idle) to 255 (full); `None` if it reports none.
    pub load: Option<u8>,
}

impl Source {
    /// A node whose service record is missing. Only the overlay can reach it.
    pub fn unresolved(peer: PeerId) -> Self {
        Self { peer, addrs: Vec::new(), seeder_score: None, load: None }
    }

    /// Whether more than its PeerId is known.
    pub fn is_resolved(&self) -> bool {
        *self != Self::unresolved(self.peer)
    }
}

/// Why a connection could not be opened.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DialError {
    /// The peer has no known address.
    #[error("no address is known for {0}")]
    NoAddress(PeerId),
    /// TLS could not be configured.
    #[error(transparent)]
    Tls(Arc<transport::TlsError>),
    /// QUIC rejects the address.
    #[error("cannot dial {addr}: {source}")]
    Address {
        /// The address.
        addr: SocketAddr,
        /// Cause.
        source: quinn::ConnectError,
    },
    /// No answer at the address, or another peer answered.
    #[error("no connection to {addr}: {}", describe_loss(source))]
    Connection {
        /// The address.
        addr: SocketAddr,
        /// Cause.
        source: quinn::ConnectionError,
    },
    /// No stream could be opened over the overlay.
    #[error("no stream to {peer}: {source}")]
    Overlay {
        /// The peer.
        peer: PeerId,
        /// Cause.
        source: OpenStreamError,
    },
    /// The handshake succeeded, but a request got no answer.
    #[error("no data from {addr} after the handshake; a firewall may pass only QUIC's handshake")]
    NoData {
        /// The address.
        addr: SocketAddr,
    },
    /// The handshake timed out.
    #[error(
        "no answer from {addr} within {within:?}; check that the service runs, that no firewall \
         drops UDP, and that every link carries packets of {MIN_MTU} bytes (MTU)"
    )]
    Timeout {
        /// The address.
        addr: SocketAddr,
        /// The timeout.
        within: Duration,
    },
}

impl From<transport::TlsError> for DialError {
    fn from(error: transport::TlsError) -> Self {
        Self::Tls(Arc::new(error))
    }
}

impl DialError {
    /// The refusal, if the service closed the connection because it is busy; otherwise this error.
    ///
    /// # Errors
    /// `self`, if the service is not busy.
    pub fn into_refusal(self) -> Result<ExchangeError, Self> {
        match self {
            Self::Connection { addr, source } => match ExchangeError::from(source) {
                ExchangeError::Connection(source) => Err(Self::Connection { addr, source }),
                refusal => Ok(refusal),
            },
            error => Err(error),
        }
    }
}

/// Pooled connections by peer.
pub struct Pool {
    endpoint: Endpoint,
    identity: Keypair,
    config: PoolConfig,
    windows: transport::Windows,
    /// At most `max` entries, a parameter of the constructor. A connection may hold its window of
    /// unread data, but has only as many streams as there are fetches.
    slots: Mutex<LruCache<PeerId, Arc<Slot>>>,
}

/// The connection to a peer, if any. The lock is held while dialling, so that concurrent requests
/// wait for the connection instead of opening another one.
type Slot = tokio::sync::Mutex<Option<Result<Connection, DialFailure>>>;

/// A failed dial, kept for the requests that waited for it.
struct DialFailure {
    at: Instant,
    addrs: Vec<SocketAddr>,
    error: DialError,
}

/// A connection, and whether it was used before.
pub struct PooledConnection {
    /// The connection.
    pub connection: Connection,
    /// Whether it was open already.
    pub reused: bool,
}

impl Pool {
    /// An empty pool for at most `max` peers. Its connections use `endpoint` and authenticate
    /// this node as `identity`.
    pub fn new(endpoint: Endpoint, identity: Keypair, config: PoolConfig, max: usize) -> Self {
        let max = NonZeroUsize::new(max).unwrap_or(NonZeroUsize::MIN);
        let windows = transport::Windows::SHARDS;
        Self { endpoint, identity, config, windows, slots: Mutex::new(LruCache::sparse(max)) }
    }

    /// Raises the bytes that a source may have in flight on its connection.
    #[must_use]
    pub fn with_window(mut self, bytes: u64) -> Self {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.windows.connection = self.windows.connection.max(bytes);
        self
    }

    /// The connection to a source; dials if there is none.
    ///
    /// # Errors
    /// See [`DialError`].
    pub async fn connection(&self, source: &Source) -> Result<PooledConnection, DialError> {
        let requested_at = Instant::now();
        let slot = Arc::clone(lock(&self.slots).get_or_insert_mut(source.peer, Arc::default));
        let mut last = slot.lock().await;
        match &*last {
            Some(Ok(connection)) if connection.close_reason().is_none() => {
                return Ok(PooledConnection { connection: connection.clone(), reused: true });
            }
            Some(Err(failure)) if failure.at >= requested_at && failure.addrs == source.addrs => {
                return Err(failure.error.clone());
            }
            _ => {}
        }
        let Source { peer, addrs, .. } = source;
        let tls = transport::client_config(
            &self.identity,
            *peer,
            self.windows,
            self.config.idle_timeout,
        )?;
        let dialled = dial(&self.endpoint, &tls, addrs, &self.config)
            .await
            .map_err(|mut errors| errors.pop().unwrap_or(DialError::NoAddress(*peer)));
        let failure = |error| DialFailure { at: Instant::now(), addrs: addrs.clone(), error };
        *last = Some(dialled.clone().map_err(failure));
        dialled.map(|connection| PooledConnection { connection, reused: false })
    }

    /// Removes the connection to a peer from the pool, so that the next request opens a new one.
    /// Requests that use it continue.
    pub fn forget(&self, peer: &PeerId) {
        lock(&self.slots).pop(peer);
    }

    /// The open connection to a peer, if any. Does not count as use.
    pub fn open(&self, peer: PeerId) -> Option<Connection> {
        let slot = Arc::clone(lock(&self.slots).peek(&peer)?);
        // A held lock means that the peer is being dialled, so there is no connection yet.
        let last = slot.try_lock().ok()?;
        last.as_ref()?.as_ref().ok().filter(|open| open.close_reason().is_none()).cloned()
    }

    /// Closes all connections and waits at most half a second until the close is delivered.
    pub async fn close(&self) {
        close(&self.endpoint).await;
    }
}

/// Closes all connections of an endpoint and waits at most half a second until that is delivered.
pub(crate) async fn close(endpoint: &Endpoint) {
    endpoint.close(crate::wire::Code::Ok.into(), b"");
    let _ = timeout(Duration::from_millis(500), endpoint.wait_idle()).await;
}

/// Dials the addresses of a peer, each next one in parallel after a delay, and returns the first
/// connection.
///
/// # Errors
/// The error of each address, in order of failure; empty if there is no address.
pub async fn dial(
    endpoint: &Endpoint,
    tls: &quinn::ClientConfig,
    addrs: &[SocketAddr],
    config: &PoolConfig,
) -> Result<Connection, Vec<DialError>> {
    let within = config.connect_timeout;
    let attempt = |addr| {
        let connecting = endpoint.connect_with(tls.clone(), addr, transport::SERVER_NAME);
        async move {
            let connecting = connecting.map_err(|source| DialError::Address { addr, source })?;
            match timeout(within, connecting).await {
                Ok(Ok(connection)) => Ok(connection),
                Ok(Err(source)) => Err(DialError::Connection { addr, source }),
                Err(_) => Err(DialError::Timeout { addr, within }),
            }
        }
    };
    let addrs = addrs.iter().copied().take(config.addresses);
    staggered(addrs, config.next_address_after, attempt).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    #[tokio::test]
    async fn concurrent_requests_share_a_failed_dial() {
        let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let source = Source {
            peer: PeerId::random(),
            addrs: vec![silent.local_addr().unwrap()],
            seeder_score: None,
            load: None,
        };
        let connect_timeout = Duration::from_millis(200);
        let config = PoolConfig { connect_timeout, ..PoolConfig::default() };
        let endpoint = transport::client_endpoint(65536).unwrap();
        let pool = Pool::new(endpoint, Keypair::generate_ed25519(), config, 4);
        let began = Instant::now();
        let results = join_all((0..20).map(|_| pool.connection(&source))).await;
        assert!(began.elapsed() < connect_timeout * 10, "{:?}", began.elapsed());
        assert!(results.iter().all(|result| matches!(result, Err(DialError::Timeout { .. }))));
        // A later request dials again.
        let began = Instant::now();
        assert!(pool.connection(&source).await.is_err());
        assert!(began.elapsed() >= connect_timeout);
    }
}
