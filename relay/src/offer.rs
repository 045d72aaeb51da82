//! Publishing without a super-node: offers a local file to storage nodes, which fetch it over the
//! connection that this side has opened. So it works behind any NAT. The sender of a live stream uses
//! such a [`ReverseConnection`] too.
//!
//! ```text
//!  this program                              storage node
//!      │ ── Offer(content) ──────────────────▶ │ registered, assigned to it, room?
//!      │ ◀───────── Get(manifest) ──────────── │
//!      │ ◀──────────────── Ok ──────────────── │
//!      │ ◀───────── Get(shard), ... ────────── │
//!      │ ── Kept(content) ───────────────────▶ │ 255 once it is stored
//! ```

mod answer;
mod board;
mod round;

pub use board::Verdict;
pub use round::{NEXT_BLOCK, Recipient, RoundEnd, RoundStatus, offer_round};

pub use crate::content::publish::{LocalContent, ReadAt};

use crate::{
    client::{Address, Config, ViewError},
    content::{BlobId, ContentId},
    sync::lock,
    transport,
    wire::{Code, ExchangeError, ExchangeTimeouts, Request, send_request},
};
use bytes::Bytes;
use futures::future::BoxFuture;
use libp2p::identity::Keypair;
use nsn_shard::{
    liveness::unless_dead,
    pool::{DialError, dial},
};
use quinn::{Connection, ConnectionError, Endpoint};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{task::JoinSet, time::timeout};

/// Maximum time until a storage node accepts an offer. It fetches the manifest before.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum length of a node's response.
const MAX_RESPONSE: u64 = 4096;

/// What a client serves to the node that it has connected to.
pub trait Answers: Send + Sync + 'static {
    /// The body of the response to a request; `None` if the client does not have it.
    fn answer(&self, request: Request) -> BoxFuture<'_, Option<Bytes>>;

    /// Takes note that the node has acknowledged further bytes of a blob.
    fn acknowledged(&self, _id: BlobId, _bytes: u64) {}
}

/// A connection over which a node sends requests to its client too. It is closed when this is dropped, and
/// does not reconnect.
pub struct ReverseConnection {
    connection: Connection,
    endpoint: Endpoint,
    config: Config,
    _serving: JoinSet<()>,
}

impl ReverseConnection {
    /// Connects to a node as `identity`.
    ///
    /// # Errors
    /// When no socket is available, the node does not answer, or another peer answers.
    pub async fn connect(
        address: Address,
        identity: &Keypair,
        config: Config,
        answers: Arc<dyn Answers>,
    ) -> Result<Self, ViewError> {
        let endpoint =
            transport::client_endpoint(config.socket_buffer).map_err(ViewError::Socket)?;
        let tls = transport::offering_config(identity, address.peer, config.pool.idle_timeout)
            .map_err(DialError::from)?;
        let dialled = dial(&endpoint, &tls, &[address.socket], &config.pool).await;
        let connection = dialled.map_err(|mut errors| {
            let error = errors.pop().unwrap_or(DialError::NoAddress(address.peer));
            error.into_refusal().map_or_else(ViewError::from, ViewError::from)
        })?;
        let mut serving = JoinSet::new();
        serving.spawn(answer::serve(connection.clone(), answers));
        Ok(Self { connection, endpoint, config, _serving: serving })
    }

    /// Sends a request whose response is short.
    ///
    /// # Errors
    /// See [`ExchangeError`].
    pub async fn request(&self, request: &Request) -> Result<Bytes, ExchangeError> {
        let Config { header_timeout, stall_timeout: stall, .. } = self.config;
        let header =
            if matches!(request, Request::Offer { .. }) { ACCEPT_TIMEOUT } else { header_timeout };
        let response = send_request(&self.connection, request, ExchangeTimeouts { header, stall });
        let response = unless_dead(&self.connection, self.config.pool.unanswered, response).await?;
        response.body(MAX_RESPONSE, stall, |_| {}).await
    }

    /// The code and the text with which the node has closed the connection, if it has.
    pub fn close_reason(&self) -> Option<(Code, String)> {
        let ConnectionError::ApplicationClosed(close) = self.connection.close_reason()? else {
            return None;
        };
        Some((
            close.error_code.try_into().ok()?,
            String::from_utf8_lossy(&close.reason).into_owned(),
        ))
    }

    /// Closes the connection, and waits at most half a second until the close is delivered.
    pub async fn close(self) {
        self.connection.close(Code::Ok.into(), b"");
        let _ = timeout(Duration::from_millis(500), self.endpoint.wait_idle()).await;
    }
}

/// The offered contents.
#[derive(Default)]
struct Contents(Mutex<Vec<Arc<LocalContent>>>);

impl Answers for Contents {
    fn acknowledged(&self, id: BlobId, bytes: u64) {
        lock(&self.0).iter().for_each(|content| content.record_sent(id, bytes));
    }

    fn answer(&self, request: Request) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            let Request::Get { id, .. } = request else { return None };
            let contents = lock(&self.0).clone();
            for content in contents {
                if let Some(bytes) = content.read(id).await {
                    return Some(bytes);
                }
            }
            None
        })
    }
}

/// A connection to a storage node that fetches contents from this program.
pub struct Offerer {
    connection: ReverseConnection,
    contents: Arc<Contents>,
}

impl Offerer {
    /// Connects to a storage node, with a new key pair.
    ///
    /// # Errors
    /// See [`ReverseConnection::connect`].
    pub async fn connect(address: Address, config: Config) -> Result<Self, ViewError> {
        let (identity, contents) = (Keypair::generate_ed25519(), Arc::<Contents>::default());
        let connection =
            ReverseConnection::connect(address, &identity, config, contents.clone()).await?;
        Ok(Self { connection, contents })
    }

    /// Offers a content. Returns once the node has accepted it, and fetches the shards.
    ///
    /// # Errors
    /// [`ExchangeError::Refused`] with [`Code::Busy`] if the node has too many offers;
    /// [`Code::NotFound`] if the content is not registered at its settled block yet;
    /// [`Code::BadRequest`] if the content is not assigned to this node; [`Code::TooLarge`] if it has
    /// no room, or the file has another length than registered. Otherwise the connection has failed.
    pub async fn offer(&self, content: &Arc<LocalContent>) -> Result<(), ExchangeError> {
        let id = content.id();
        {
            let mut contents = lock(&self.contents.0);
            if !contents.iter().any(|other| other.id() == id) {
                contents.push(Arc::clone(content));
            }
        }
        self.connection.request(&Request::Offer { content: id }).await?;
        Ok(())
    }

    /// How much of each content the node stores: 0 for nothing, 1 to 254 for a part in steps of
    /// 1/254, and 255 if all of it is stored and synced. At most 120 contents.
    ///
    /// # Errors
    /// See [`ExchangeError`]. Nodes that cannot be storage nodes refuse with [`Code::BadRequest`].
    pub async fn kept(&self, contents: &[ContentId]) -> Result<Vec<u8>, ExchangeError> {
        let shares =
            self.connection.request(&Request::Kept { contents: contents.to_vec() }).await?;
        if shares.len() == contents.len() {
            Ok(shares.into())
        } else {
            let [expected, got] = [contents.len(), shares.len()]
                .map(|length| u64::try_from(length).unwrap_or(u64::MAX));
            Err(ExchangeError::TooLittle { expected, got })
        }
    }

    /// See [`ReverseConnection::close`].
    pub async fn close(self) {
        self.connection.close().await;
    }
}
