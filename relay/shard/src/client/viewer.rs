//! Client of one shard service.

use super::{
    Address, Config,
    prefix::VerifiedPrefix,
    redirect, retry,
    stalls::{STALLED_AFTER, StallMonitor, Stalled},
};
use crate::{
    content::{BlobId, ContentId, Manifest, ManifestError},
    liveness::unless_dead,
    pool::{DialError, Pool, Source as Peer},
    sync::lock,
    transport,
    wire::{
        Code, ExchangeError, ExchangeTimeouts, Groups, MAX_HAS, Request, ServedFrom, ServiceStatus,
        get_groups, send_request,
    },
};
use bytes::Bytes;
use codec::DecodeAll;
use libp2p::{PeerId, identity::Keypair};
use quinn::{Connection, ConnectionError};
use std::{
    collections::HashSet,
    io,
    sync::Mutex,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::sleep};

/// Maximum response to a `Has` or `Status` request, in bytes; real ones are far smaller.
const MAX_SMALL_RESPONSE: u64 = 4096;

/// Connections kept: to the configured service, and to those it redirects to.
const MAX_CONNECTIONS: usize = 4;

/// Other services that are tried if the configured one does not answer; further ones are ignored.
const MAX_ALTERNATIVES: usize = 8;

/// Time for which an alternative is used before the configured service is tried again.
const ALTERNATIVE_FOR: Duration = Duration::from_secs(300);

/// Client of one shard service. It reconnects when the connection is lost, and follows redirects to
/// other services while this one is busy.
pub struct Viewer {
    address: Address,
    pool: Pool,
    redirect: Mutex<Option<Redirect>>,
    /// At most [`MAX_ALTERNATIVES`].
    alternatives: Mutex<Vec<Address>>,
    /// The content whose manifest was fetched last.
    content: Mutex<Option<ContentId>>,
    stalls: StallMonitor,
    pub(super) config: Config,
}

/// Another service to use for a while.
#[derive(Clone, Copy)]
struct Redirect {
    address: Address,
    until: Instant,
    /// Whether the configured service did not answer. If this one refuses a request, the configured
    /// one is not tried instead.
    is_alternative: bool,
}

/// Why a request to a shard service failed.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// No UDP socket is available.
    #[error("cannot open a UDP socket: {0}")]
    Socket(#[source] io::Error),
    /// The connection could not be opened.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The request failed on an open connection.
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
    /// The manifest is invalid, although it matches the content's id.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

impl ViewError {
    /// Whether the service found no source of the blob.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Exchange(ExchangeError::Refused { code: Code::NotFound, .. }))
    }
}

impl Viewer {
    /// Connects to a shard service. `identity` authenticates this client; `None` generates a new
    /// key pair. If the service is busy, the first request connects again.
    ///
    /// # Errors
    /// When no socket is available, the service does not answer, or another peer answers.
    pub async fn connect(
        address: Address,
        identity: Option<Keypair>,
        config: Config,
    ) -> Result<Self, ViewError> {
        let endpoint =
            transport::client_endpoint(config.socket_buffer).map_err(ViewError::Socket)?;
        let identity = identity.unwrap_or_else(Keypair::generate_ed25519);
        let pool = Pool::new(endpoint, identity, config.pool.clone(), MAX_CONNECTIONS);
        let viewer = Self {
            address,
            pool,
            redirect: Mutex::default(),
            alternatives: Mutex::default(),
            content: Mutex::default(),
            stalls: StallMonitor::new(),
            config,
        };
        match viewer.connection(address).await {
            Err(error) if redirect::busy_for(&error).is_none() => Err(error),
            _ => Ok(viewer),
        }
    }

    /// Address of the configured service.
    pub fn address(&self) -> Address {
        self.address
    }

    /// Sets other services with the same contents, for example further relays of the region. They
    /// are used if the configured one does not answer. At most 8 are kept.
    pub fn set_alternatives(&self, mut others: Vec<Address>) {
        others.retain(|other| other.peer != self.address.peer);
        others.truncate(MAX_ALTERNATIVES);
        *lock(&self.alternatives) = others;
    }

    /// Whether requested data fails to arrive: set when an attempt has failed and is repeated, or
    /// after 3 s without data; `None` again with the next data.
    pub fn stalled(&self) -> watch::Receiver<Option<Stalled>> {
        self.stalls.stalled()
    }

    /// Number of verified bytes received so far, in steps of 16 KiB.
    pub fn received(&self) -> u64 {
        self.stalls.received()
    }

    /// Fetches a blob, verified in groups of 16 KiB as they arrive, and returns it with where the
    /// service read it from. Retries as configured, keeps the groups received so far, and follows
    /// redirects of a busy service.
    ///
    /// # Errors
    /// The last attempt's.
    pub async fn fetch(&self, id: BlobId) -> Result<(Bytes, Option<ServedFrom>), ViewError> {
        let _running = self.stalls.begin();
        let mut partial = VerifiedPrefix::default();
        let mut asked = HashSet::new();
        let mut failed = 0;
        loop {
            let address = self.current_address(Instant::now());
            asked.insert(address.peer);
            let silence = format!("no data from {}", address.socket);
            // Boxed, because callers hold several of these futures, and each has some kilobytes.
            let attempt = Box::pin(self.try_fetch(address, id, &mut partial));
            let error = match self.stalls.watch(&silence, attempt).await {
                Ok(fetched) => return Ok(fetched),
                Err(error) => error,
            };
            failed += 1;
            if self.may_return(&error) {
                failed = failed.min(self.config.tries - 1);
            }
            if failed < self.config.tries && self.follow_redirect(address, &error, &asked) {
                continue;
            }
            match retry::retry_delay(&error, failed, &self.config, rand::random()) {
                Some(wait) => {
                    tracing::debug!(
                        target: "nsn::shards",
                        blob = %id,
                        %error,
                        retry_in = ?wait,
                        "fetch failed, retrying"
                    );
                    self.stalls.report(error.to_string(), retry::is_draining(&error));
                    sleep(wait).await;
                    // An alternative that did not answer may return before the configured service does.
                    if self.may_return(&error) && retry::is_unreachable(&error) {
                        asked.clear();
                    }
                }
                None => return Err(error),
            }
        }
    }

    /// Whether the service went away or became busy only recently, so that it is tried again however
    /// often that has failed.
    fn may_return(&self, error: &ViewError) -> bool {
        self.config.tries > 1
            && (retry::is_unreachable(error) || redirect::busy_for(error).is_some())
            && self.stalls.silence() < self.config.reconnect_for
    }

    /// Fetches a shard of the content whose manifest was fetched last.
    ///
    /// The directory may list a content but not all of its shards. A relay finds those by the
    /// manifest, which it may have lost since, or never have had if this viewer was redirected to
    /// it. So after "not found" the manifest is fetched through it once more.
    pub(super) async fn fetch_shard(
        &self,
        id: BlobId,
    ) -> Result<(Bytes, Option<ServedFrom>), ViewError> {
        let error = match self.fetch(id).await {
            Err(error) if error.is_not_found() => error,
            result => return result,
        };
        let content = *lock(&self.content);
        let Some(content) = content else { return Err(error) };
        if self.fetch(content.into()).await.is_err() {
            return Err(error);
        }
        // The relay may still be storing the manifest.
        sleep(self.config.backoff).await;
        self.fetch(id).await
    }

    /// Requests a blob once, without retries, or the groups that contain `range`. Returns the
    /// groups as they arrive, each verified. For players.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn open(&self, id: BlobId, range: Option<(u64, u64)>) -> Result<Groups, ViewError> {
        let address = self.current_address(Instant::now());
        self.request(&self.connection(address).await?, id, range).await
    }

    /// Requests groups of a blob over a connection, which is closed if the service does not even
    /// acknowledge the request.
    async fn request(
        &self,
        connection: &Connection,
        id: BlobId,
        range: Option<(u64, u64)>,
    ) -> Result<Groups, ViewError> {
        let groups = get_groups(connection, id, range, true, self.exchange_timeouts());
        Ok(unless_dead(connection, self.config.pool.unanswered, groups).await?)
    }

    async fn try_fetch(
        &self,
        address: Address,
        id: BlobId,
        partial: &mut VerifiedPrefix,
    ) -> Result<(Bytes, Option<ServedFrom>), ViewError> {
        let connection = self.connection(address).await?;
        let groups = match self.request(&connection, id, partial.missing()).await {
            // No length has been proven yet: either the earlier claim or this one is wrong.
            Err(ViewError::Exchange(ExchangeError::Refused { code: Code::Range, .. }))
                if partial.missing().is_some() =>
            {
                partial.forget();
                self.request(&connection, id, None).await?
            }
            Ok(groups) if partial.disputes(groups.span().total()) => {
                partial.forget();
                self.request(&connection, id, None).await?
            }
            opened => opened?,
        };
        let source = groups.source();
        tokio::select! {
            biased;
            read = partial.read(groups, &self.stalls) => Ok((read?, source)),
            () = self.wait_for_dead(&connection) => {
                Err(ExchangeError::from(ConnectionError::TimedOut).into())
            }
        }
    }

    /// Completes when no data arrives and the service does not acknowledge another request either.
    /// The connection is closed then. Without this check a service that has vanished within a
    /// response would be noticed only after the stall timeout.
    async fn wait_for_dead(&self, connection: &Connection) {
        loop {
            self.stalls.wait_for_silence().await;
            let status = send_request(connection, &Request::Status, self.exchange_timeouts());
            let status = unless_dead(connection, self.config.pool.unanswered, status).await;
            if let Err(ExchangeError::Connection(_)) = status {
                return;
            }
            sleep(STALLED_AFTER).await;
        }
    }

    /// The service to ask now.
    fn current_address(&self, now: Instant) -> Address {
        let mut redirect = lock(&self.redirect);
        match *redirect {
            Some(Redirect { address, until, .. }) if now < until => address,
            _ => {
                *redirect = None;
                self.address
            }
        }
    }

    /// Decides whether to retry at once after the service at `from` failed: at a relay that it
    /// named, at an alternative if it is busy, cannot be connected or is shutting down, or at the
    /// configured service if `from` was itself another one. After a lost connection no alternative
    /// is used yet, because the service may have restarted.
    fn follow_redirect(&self, from: Address, error: &ViewError, asked: &HashSet<PeerId>) -> bool {
        let now = Instant::now();
        let busy_for = redirect::busy_for(error);
        let is_gone = matches!(error, ViewError::Dial(_)) || retry::is_draining(error);
        let named = redirect::redirect_target(error, from.socket, asked);
        let new_redirect = if let Some(address) = named {
            let wait = busy_for.unwrap_or(Duration::MAX).min(self.config.retry_after_max);
            Some(Redirect { address, until: now + wait, is_alternative: false })
        } else if is_gone || busy_for.is_some() {
            let wait = busy_for.unwrap_or(ALTERNATIVE_FOR).min(ALTERNATIVE_FOR);
            let redirect =
                |address| Redirect { address, until: now + wait, is_alternative: is_gone };
            let alternatives = lock(&self.alternatives);
            alternatives.iter().find(|other| !asked.contains(&other.peer)).copied().map(redirect)
        } else {
            None
        };
        if let Some(Redirect { address, .. }) = &new_redirect {
            let peer = from.peer;
            tracing::debug!(target: "nsn::shards", %peer, %address, "using another relay");
        }
        let mut redirect = lock(&self.redirect);
        let stays = !is_gone && redirect.is_some_and(|current| current.is_alternative);
        let was_redirected = from != self.address && !stays;
        if new_redirect.is_some() || was_redirected {
            *redirect = new_redirect;
        }
        new_redirect.is_some() || was_redirected
    }

    async fn connection(&self, address: Address) -> Result<Connection, ViewError> {
        let Address { socket, peer } = address;
        let peer = Peer { peer, addrs: vec![socket], seeder_score: None, load: None };
        match self.pool.connection(&peer).await {
            Ok(pooled) => Ok(pooled.connection),
            Err(error) => Err(error.into_refusal().map_or_else(Into::into, Into::into)),
        }
    }

    /// Fetches and validates a content's manifest.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn manifest(
        &self,
        id: ContentId,
    ) -> Result<(Manifest, Option<ServedFrom>), ViewError> {
        let (blob, source) = self.fetch(id.into()).await?;
        let manifest = Manifest::decode(&blob)?;
        *lock(&self.content) = Some(id);
        Ok((manifest, source))
    }

    /// Asks which of `ids` the service holds itself; the answers are in the same order. At most 120
    /// ids.
    ///
    /// # Errors
    /// See [`ViewError`]. Too many ids are refused with code 3.
    pub async fn has(&self, ids: &[BlobId]) -> Result<Vec<bool>, ViewError> {
        let ids = ids.iter().take(MAX_HAS + 1).copied().collect();
        let body = self.request_small(&Request::Has { ids }).await?;
        Ok(body.iter().map(|byte| *byte != 0).collect())
    }

    /// Fetches the status of the service.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn status(&self) -> Result<ServiceStatus, ViewError> {
        let body = self.request_small(&Request::Status).await?;
        let status = ServiceStatus::decode_all(&mut &*body);
        status
            .map_err(|error| ExchangeError::from(crate::wire::FrameError::Malformed(error)).into())
    }

    async fn request_small(&self, request: &Request) -> Result<Bytes, ViewError> {
        let connection = self.connection(self.address).await?;
        let answer = send_request(&connection, request, self.exchange_timeouts()).await?;
        Ok(answer.body(MAX_SMALL_RESPONSE, self.config.stall_timeout, |_| {}).await?)
    }

    /// Closes the connections and waits at most half a second until the close is delivered.
    pub async fn close(self) {
        self.pool.close().await;
    }

    fn exchange_timeouts(&self) -> ExchangeTimeouts {
        ExchangeTimeouts { header: self.config.header_timeout, stall: self.config.stall_timeout }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::{ServerSettings, server_config};

    #[tokio::test]
    async fn refused_handshake_counts_as_busy() {
        let identity = Keypair::generate_ed25519();
        let settings = ServerSettings::for_tests(([127, 0, 0, 1], 0).into(), 1);
        let tls = server_config(&identity, &settings).unwrap();
        let server = quinn::Endpoint::server(tls, settings.listen_addr).unwrap();
        let address =
            Address { socket: server.local_addr().unwrap(), peer: identity.public().to_peer_id() };
        tokio::spawn(async move {
            while let Some(incoming) = server.accept().await {
                incoming.refuse();
            }
        });
        let config = Config { tries: 1, ..Config::default() };
        let viewer = Viewer::connect(address, None, config).await.unwrap();
        let error = viewer.fetch(BlobId([1; 32])).await.unwrap_err();
        assert_eq!(redirect::busy_for(&error), Some(Duration::from_secs(1)), "{error}");
    }
}
