//! Probes: test whether a peer serves what it claims to hold.
//!
//! A [`Prober`] asks one peer for one random 16 KiB group of a blob and verifies it; [`Outcome`] is
//! the result. Each connection uses a new key pair, so the peer cannot recognise the prober. The
//! request sets `fill: false`: a relay without the blob answers "not found" and fetches nothing.
//!
//! ```text
//!  length known    one group ── of a blob of that length ─▶ served
//!                      └─────── of another length ──┐
//!  not known       ─────────────────────────────────┴▶ first group ▶ last group ▶ one group ▶ served
//! ```
//!
//! The last group proves the length of the blob (see
//! [`GroupSpan::proves_total`](crate::wire::GroupSpan::proves_total)), so a peer cannot pass off a
//! part of a blob as the whole. It also settles a conflict with the length that the caller
//! expected, so a peer is not blamed for a wrong length in a manifest.
//!
//! A deadline bounds the whole probe. It reads at most three groups with their proofs, 16 KiB and
//! 640 bytes each, and its connection buffers at most 64 KiB of unrequested data.

use crate::{
    content::{BlobId, ContentId, Manifest, ManifestError},
    liveness::has_responded,
    pool::{self, DialError, PoolConfig},
    transport::{self, Windows},
    wire::{
        Code, ExchangeError, ExchangeTimeouts, GROUP_LEN, GroupSpan, get_groups, group_count, kept,
    },
};
use bytes::Bytes;
use libp2p::{PeerId, identity::Keypair};
use quinn::{Connection, ConnectionError, Endpoint, TransportErrorCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Receive windows of a probe: the most that a peer can send unrequested.
const GROUP_WINDOWS: Windows = Windows { stream: 64 * 1024, connection: 64 * 1024 };

/// Receive windows for whole blobs: 80 Mbit/s at a round trip of 100 ms.
const BLOB_WINDOWS: Windows = Windows { stream: 1024 * 1024, connection: 1024 * 1024 };

/// Settings of probes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Connections to the probed peers. Each is closed when its probe ends.
    pub pool: PoolConfig,
    /// Minimum wait before a busy peer is asked again, whatever it asks for. Default: 100 ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_min: Duration,
    /// Maximum wait that a busy peer can ask for. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_max: Duration,
    /// Size of the socket's buffers in each direction, in bytes; the system may allow less.
    /// Default: 1 MiB.
    pub socket_buffer: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            pool: PoolConfig::default(),
            retry_min: Duration::from_millis(100),
            retry_max: Duration::from_secs(2),
            socket_buffer: 1024 * 1024,
        }
    }
}

/// The peer to probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// PeerId that the connection must prove.
    pub id: PeerId,
    /// UDP addresses of its shard service. The first `pool.addresses` are tried.
    pub addrs: Vec<SocketAddr>,
}

/// The blob to ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// The blob that the peer claims to hold.
    pub blob: BlobId,
    /// Its length if known, for example from a manifest. Saves two groups.
    pub len: Option<u32>,
    /// Random number that selects the group, so that the peer cannot predict it.
    pub choice: u64,
}

/// Result of a probe.
#[derive(Debug)]
pub enum Outcome {
    /// The peer delivered the group.
    Served {
        /// Verified bytes of the blob.
        bytes: u32,
        /// Time from the first packet to the last byte.
        took: Duration,
    },
    /// The peer answered that it does not hold the blob.
    NotFound,
    /// The peer failed to deliver.
    Failed(ProbeFailure),
    /// The peer could not be asked for a local reason: it has no address, or none that can be
    /// dialled. Says nothing about the peer.
    NotAsked(DialError),
}

/// Why a probe failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProbeFailure {
    /// No answer at its addresses, none after the handshake, or another peer answered.
    Unreachable,
    /// Busy, draining, or refusing this client because of a limit, until the deadline.
    Busy,
    /// It refused the request with a permanent error.
    Refused,
    /// Connected, but too slow or silent.
    Stalled,
    /// The connection or the stream broke.
    Lost,
    /// Its response cannot be decoded or states impossible lengths.
    Malformed,
    /// It claims a wrong length of the blob.
    WrongSize,
    /// It sent data that does not match the blob's id.
    WrongBytes,
    /// It sent less than its header announced.
    TooLittle,
    /// It sent more than its header announced.
    TooMuch,
}

impl ProbeFailure {
    /// All reasons.
    pub const ALL: [Self; 10] = [
        Self::Unreachable,
        Self::Busy,
        Self::Refused,
        Self::Stalled,
        Self::Lost,
        Self::Malformed,
        Self::WrongSize,
        Self::WrongBytes,
        Self::TooLittle,
        Self::TooMuch,
    ];

    /// Value of the metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Busy => "busy",
            Self::Refused => "refused",
            Self::Stalled => "stalled",
            Self::Lost => "lost",
            Self::Malformed => "malformed",
            Self::WrongSize => "wrong_size",
            Self::WrongBytes => "wrong_bytes",
            Self::TooLittle => "too_little",
            Self::TooMuch => "too_much",
        }
    }
}

/// Why a blob could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum ProbeFetchError {
    /// The peer answered that it does not hold the blob.
    #[error("not found")]
    NotFound,
    /// The peer failed to deliver.
    #[error("not delivered: {}", .0.label())]
    Missed(ProbeFailure),
    /// The peer could not be asked.
    #[error(transparent)]
    NotAsked(DialError),
    /// The blob exceeds the allowed length.
    #[error("the blob has {total} bytes, more than the {max} allowed")]
    TooLong {
        /// Length as claimed by the peer.
        total: u32,
        /// Maximum length allowed.
        max: u32,
    },
    /// The blob is not a valid manifest.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

/// A failed attempt.
enum AttemptFailure {
    /// Try again after this time, or after the minimum wait if that is longer.
    Busy(Duration),
    /// Another attempt would not help.
    Final(ProbeFetchError),
}

impl From<ProbeFailure> for AttemptFailure {
    fn from(reason: ProbeFailure) -> Self {
        Self::Final(ProbeFetchError::Missed(reason))
    }
}

impl From<ExchangeError> for AttemptFailure {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::Refused { code: Code::NotFound, .. } => {
                Self::Final(ProbeFetchError::NotFound)
            }
            ExchangeError::Refused { code: Code::Busy, busy } => {
                Self::Busy(Duration::from_millis(busy.unwrap_or_default().retry_after_ms.into()))
            }
            ExchangeError::Refused { code: Code::Limited, .. }
            | ExchangeError::Reset(Code::Busy | Code::Limited) => Self::Busy(Duration::ZERO),
            ExchangeError::Refused { .. } => ProbeFailure::Refused.into(),
            ExchangeError::Connection(ConnectionError::ApplicationClosed(close))
                if close.error_code == Code::ShuttingDown.into() =>
            {
                Self::Busy(Duration::ZERO)
            }
            ExchangeError::Connection(_)
            | ExchangeError::Overlay(_)
            | ExchangeError::Reset(_)
            | ExchangeError::ResetUnknown(_) => ProbeFailure::Lost.into(),
            ExchangeError::Malformed(_) | ExchangeError::Promise { .. } => {
                ProbeFailure::Malformed.into()
            }
            ExchangeError::TooLittle { .. } => ProbeFailure::TooLittle.into(),
            ExchangeError::TooMuch(_) => ProbeFailure::TooMuch.into(),
            ExchangeError::Stalled(_) => ProbeFailure::Stalled.into(),
            ExchangeError::WrongHash(_) | ExchangeError::WrongGroup { .. } => {
                ProbeFailure::WrongBytes.into()
            }
        }
    }
}

/// Combines the failures of all addresses of a peer. If one of them refused the connection, the
/// peer is running and counts as busy. If no address could be dialled at all, the failure is a
/// local one.
fn not_connected(peer: PeerId, mut errors: Vec<DialError>) -> AttemptFailure {
    let is_refusal = |error: &DialError| match error {
        DialError::Connection { source: ConnectionError::ConnectionClosed(close), .. } => {
            close.error_code == TransportErrorCode::CONNECTION_REFUSED
        }
        DialError::Connection { source: ConnectionError::ApplicationClosed(close), .. } => {
            matches!(
                Code::try_from(close.error_code),
                Ok(Code::Busy | Code::Limited | Code::ShuttingDown)
            )
        }
        _ => false,
    };
    let was_dialled = |error: &DialError| {
        matches!(error, DialError::Connection { .. } | DialError::Timeout { .. })
    };
    if errors.iter().any(is_refusal) {
        AttemptFailure::Busy(Duration::ZERO)
    } else if errors.iter().any(was_dialled) {
        ProbeFailure::Unreachable.into()
    } else {
        let error = errors.pop().unwrap_or(DialError::NoAddress(peer));
        AttemptFailure::Final(ProbeFetchError::NotAsked(error))
    }
}

/// Fetches random groups from peers to test what they claim to hold. Cheap to clone: all clones
/// share one UDP socket, while each connection has its own key pair.
#[derive(Clone, Debug)]
pub struct Prober {
    endpoint: Endpoint,
    config: Config,
}

impl Prober {
    /// Opens a UDP socket. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// When the system provides no UDP socket.
    pub fn new(config: Config) -> io::Result<Self> {
        Ok(Self { endpoint: transport::client_endpoint(config.socket_buffer)?, config })
    }

    /// Asks `peer` for a random group of a blob, and retries while it is busy, for at most
    /// `within`.
    pub async fn probe(&self, peer: &Peer, target: &Target, within: Duration) -> Outcome {
        let started = Instant::now();
        let ask = |connection| fetch_random_group(connection, *target, within);
        match self.retry_until_deadline(peer, GROUP_WINDOWS, within, ask).await {
            Ok(bytes) => Outcome::Served { bytes, took: started.elapsed() },
            Err(ProbeFetchError::NotFound) => Outcome::NotFound,
            Err(ProbeFetchError::NotAsked(error)) => Outcome::NotAsked(error),
            Err(ProbeFetchError::Missed(reason)) => Outcome::Failed(reason),
            // A probe fetches a group, not a blob, so neither can occur.
            Err(ProbeFetchError::TooLong { .. } | ProbeFetchError::Manifest(_)) => {
                Outcome::Failed(ProbeFailure::Malformed)
            }
        }
    }

    /// Fetches a whole blob of at most `max_len` bytes that `peer` holds, verified as it arrives.
    /// Retries while the peer is busy, for at most `within`.
    ///
    /// # Errors
    /// See [`ProbeFetchError`].
    pub async fn blob(
        &self,
        peer: &Peer,
        id: BlobId,
        max_len: u32,
        within: Duration,
    ) -> Result<Bytes, ProbeFetchError> {
        let fetch = |connection| fetch_blob(connection, id, max_len, within);
        self.retry_until_deadline(peer, BLOB_WINDOWS, within, fetch).await
    }

    /// Fetches and validates a content's manifest of at most `max_len` bytes that `peer` holds.
    ///
    /// # Errors
    /// See [`ProbeFetchError`].
    pub async fn manifest(
        &self,
        peer: &Peer,
        id: ContentId,
        max_len: u32,
        within: Duration,
    ) -> Result<Manifest, ProbeFetchError> {
        Ok(Manifest::decode(&self.blob(peer, id.into(), max_len, within).await?)?)
    }

    /// Asks `peer` how much of each content it stores, over one connection. The answer is a claim.
    ///
    /// # Errors
    /// See [`ProbeFetchError`].
    pub async fn kept(
        &self,
        peer: &Peer,
        contents: &[ContentId],
        within: Duration,
    ) -> Result<Vec<u8>, ProbeFetchError> {
        let timeouts = ExchangeTimeouts { header: within, stall: within };
        let ask = |connection: Connection| async move {
            Ok(kept(&connection, contents, timeouts).await?)
        };
        self.retry_until_deadline(peer, GROUP_WINDOWS, within, ask).await
    }

    /// Closes all connections and waits at most half a second until the close is delivered.
    pub async fn close(&self) {
        pool::close(&self.endpoint).await;
    }

    /// Connects and asks, and repeats both while the peer is busy, until the deadline.
    async fn retry_until_deadline<T, F>(
        &self,
        peer: &Peer,
        windows: Windows,
        within: Duration,
        ask: impl Fn(Connection) -> F,
    ) -> Result<T, ProbeFetchError>
    where
        F: Future<Output = Result<T, AttemptFailure>>,
    {
        // The failure if the deadline passes: it depends on how far the peer has responded.
        let mut reason = ProbeFailure::Unreachable;
        let mut last_connection = None;
        let attempts = async {
            loop {
                let result = match self.connect(peer, windows).await {
                    Err(failed) => Err(failed),
                    Ok(connection) => {
                        if reason != ProbeFailure::Busy {
                            reason = ProbeFailure::Stalled;
                        }
                        last_connection = Some((connection.clone(), connection.stats()));
                        let result = ask(connection.clone()).await;
                        connection.close(Code::Ok.into(), b"");
                        result
                    }
                };
                let wait = match result {
                    Ok(done) => return Ok(done),
                    Err(AttemptFailure::Final(error)) => return Err(error),
                    Err(AttemptFailure::Busy(wait)) => wait,
                };
                reason = ProbeFailure::Busy;
                let Config { retry_min, retry_max, .. } = self.config;
                sleep(wait.min(retry_max).max(retry_min)).await;
            }
        };
        let result =
            timeout(within, attempts).await.unwrap_or(Err(ProbeFetchError::Missed(reason)));

        // A firewall on either side may have passed only the handshake.
        let is_unanswered = last_connection.is_some_and(|(connection, before)| {
            let is_closed_by_peer = matches!(
                connection.close_reason(),
                Some(ConnectionError::ApplicationClosed(_) | ConnectionError::ConnectionClosed(_))
            );
            !is_closed_by_peer && !has_responded(&before, &connection.stats())
        });
        match result {
            Err(ProbeFetchError::Missed(ProbeFailure::Stalled | ProbeFailure::Lost))
                if is_unanswered =>
            {
                Err(ProbeFetchError::Missed(ProbeFailure::Unreachable))
            }
            result => result,
        }
    }

    /// Connects to a peer with a new key pair.
    async fn connect(&self, peer: &Peer, windows: Windows) -> Result<Connection, AttemptFailure> {
        let Self { endpoint, config } = self;
        let identity = Keypair::generate_ed25519();
        let tls = transport::client_config(&identity, peer.id, windows, config.pool.idle_timeout)
            .map_err(|error| not_connected(peer.id, vec![error.into()]))?;
        let dialled = pool::dial(endpoint, &tls, &peer.addrs, &config.pool);
        dialled.await.map_err(|errors| not_connected(peer.id, errors))
    }
}

/// Index of the group that `choice` selects in a blob of `len` bytes.
fn select_group(choice: u64, len: u32) -> u32 {
    let count = u64::from(group_count(len).max(1));
    u32::try_from(choice % count).unwrap_or(0)
}

/// Fetches a random group, and the proof of the blob's length if that is unknown or disputed.
/// Returns the number of verified bytes.
async fn fetch_random_group(
    connection: Connection,
    target: Target,
    within: Duration,
) -> Result<u32, AttemptFailure> {
    let Target { blob, len, choice } = target;
    let ask = |group, len| fetch_group(&connection, blob, group, len, within);
    if let Some(len) = len
        && let Some(span) = ask(select_group(choice, len), Some(len)).await?
    {
        return Ok(span.bytes());
    }
    // A peer that disputes the expected length and fails to prove another one has claimed a wrong
    // length.
    let unproven = |error| match error {
        ExchangeError::WrongGroup { .. } if len.is_some() => ProbeFailure::WrongSize.into(),
        error => AttemptFailure::from(error),
    };
    // Any blob has a first byte.
    let first = ask(0, None).await.map_err(unproven)?.ok_or(ProbeFailure::Malformed)?;
    let (total, mut bytes) = (first.total(), first.bytes());
    if len == Some(total) {
        // It disputed this length in its previous response.
        return Err(ProbeFailure::WrongSize.into());
    }
    let last = group_count(total).saturating_sub(1);
    let mut done = vec![0];
    for group in [last, select_group(choice, total)] {
        if done.contains(&group) {
            continue;
        }
        done.push(group);
        let answered = match ask(group, Some(total)).await {
            Err(error) if group == last => return Err(unproven(error)),
            result => result?,
        };
        bytes = bytes.saturating_add(answered.ok_or(ProbeFailure::WrongSize)?.bytes());
    }
    Ok(bytes)
}

/// Fetches and verifies one group of a blob whose expected length is `len`. `None` if the peer
/// claims another length.
async fn fetch_group(
    connection: &Connection,
    blob: BlobId,
    group: u32,
    len: Option<u32>,
    within: Duration,
) -> Result<Option<GroupSpan>, ExchangeError> {
    let first = u64::from(group) * u64::from(GROUP_LEN);
    let range = Some((first, first.saturating_add(1)));
    let groups = match get_groups(connection, blob, range, false, exchange_timeouts(within)).await {
        Err(ExchangeError::Refused { code: Code::Range, .. }) => return Ok(None),
        result => result?,
    };
    let span = groups.span();
    if len.is_some_and(|len| len != span.total()) {
        return Ok(None);
    }
    groups.all().await?;
    Ok(Some(span))
}

async fn fetch_blob(
    connection: Connection,
    id: BlobId,
    max_len: u32,
    within: Duration,
) -> Result<Bytes, AttemptFailure> {
    let groups = get_groups(&connection, id, None, false, exchange_timeouts(within)).await?;
    let total = groups.span().total();
    if total > max_len {
        return Err(AttemptFailure::Final(ProbeFetchError::TooLong { total, max: max_len }));
    }
    Ok(groups.all().await?)
}

/// Sets both timeouts to the deadline of the whole probe, which is what limits it.
fn exchange_timeouts(within: Duration) -> ExchangeTimeouts {
    ExchangeTimeouts { header: within, stall: within }
}
