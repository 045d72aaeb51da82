//! Errors of building and running the shard service, and reasons for refusing requests.

use crate::{store::OpenStoreError, transport::TlsError, wire::Code};
use std::{io, net::SocketAddr};

/// Why a service could not be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// Neither an origin directory nor a cache directory was given.
    #[error("the shard service needs an origin directory, a cache directory, or both")]
    NoRole,
    /// A setting is out of range.
    #[error("{key} = {value}: {rule}")]
    Config {
        /// Key of the setting in the configuration file.
        key: &'static str,
        /// Value of the setting.
        value: String,
        /// Description of the valid values.
        rule: &'static str,
    },
    /// The TLS certificate with the node's identity could not be created.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Why a running service failed.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A data directory cannot be used.
    #[error(transparent)]
    Store(#[from] OpenStoreError),
    /// The listen address is in use by another program.
    #[error(
        "UDP {addr} is in use by another program; stop that one or choose another address with \
         --shard-listen-addr"
    )]
    InUse {
        /// The listen address.
        addr: SocketAddr,
    },
    /// Listening failed for another reason.
    #[error("cannot listen on UDP {addr}: {source}; choose another with --shard-listen-addr")]
    Listen {
        /// The listen address.
        addr: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The socket for connections to other nodes could not be opened.
    #[error("cannot open a UDP socket: {0}")]
    Socket(#[source] io::Error),
    /// The TLS certificate with the node's identity could not be created.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A subsystem ended unexpectedly.
    #[error("shard service task failed: {part}")]
    Part {
        /// Name of the subsystem.
        part: &'static str,
    },
}

/// Why a request or connection was refused. Each reason has a wire code for the peer and a label
/// for the metric `nsn_relay_refusals_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The blob is not stored here, and no source has it.
    NotFound,
    /// The operator's deny list names the content.
    Denied,
    /// The request is not a valid frame.
    BadFrame,
    /// The request did not arrive in time.
    SlowRequest,
    /// The request has more ids than allowed.
    TooManyIds,
    /// The range is not within the blob.
    Range,
    /// The maximum number of requests is reached.
    Requests,
    /// One address has reached its maximum number of requests.
    SourceRequests,
    /// The maximum number of fills is reached.
    Fills,
    /// One client has reached its maximum number of stalled fills.
    SourceSearches,
    /// The memory for response bodies is used up.
    Memory,
    /// The client has used up its quota of that memory, which applies while more than half is in
    /// use.
    SourceMemory,
    /// Every source was busy.
    UpstreamBusy,
    /// A prefetch was refused to shed load.
    Prefetch,
    /// A new viewer was refused to shed load.
    NewViewer,
    /// The maximum number of connections is reached.
    Connections,
    /// One address has reached its maximum number of connections.
    SourceConnections,
    /// The connection rate limit is exceeded, for one address or in total.
    ConnectionRate,
    /// The handshake failed or timed out.
    Handshake,
    /// The maximum number of overlay substreams is reached.
    Substreams,
    /// One peer has reached its maximum number of overlay substreams.
    PeerSubstreams,
    /// The peer is banned in the overlay.
    Banned,
    /// The viewer reads too slowly.
    SlowReader,
    /// The file was found to be damaged during the response, and no source has the blob.
    Damaged,
    /// No source delivered the blob.
    UpstreamFailed,
    /// Every source delivered wrong bytes.
    UpstreamCorrupt,
    /// The maximum number of clients that offer contents is reached.
    Offers,
    /// An offered content is not registered on the chain, or not yet at the settled block.
    NotRegistered,
    /// An offered content is not assigned to this node.
    NotAssigned,
    /// An offered content does not fit on this node.
    NoRoom,
    /// An offered content has another length than registered.
    WrongLength,
    /// The maximum number of live streams is reached.
    Channels,
    /// The maximum number of relays that follow a live stream is reached.
    Followers,
    /// The maximum number of requests that play a live stream or wait for it is reached.
    Waiting,
    /// The service is shutting down.
    ShuttingDown,
    /// The service has an internal fault.
    Internal,
}

impl Refusal {
    /// The code that the peer receives.
    pub fn code(self) -> Code {
        match self {
            // To a client of the shard protocol, this node does not have the blob.
            Self::NotFound | Self::Denied | Self::NotRegistered => Code::NotFound,
            Self::BadFrame | Self::SlowRequest | Self::Handshake | Self::NotAssigned => {
                Code::BadRequest
            }
            Self::TooManyIds | Self::NoRoom | Self::WrongLength => Code::TooLarge,
            Self::Range => Code::Range,
            Self::Requests
            | Self::SourceRequests
            | Self::Substreams
            | Self::Fills
            | Self::SourceSearches
            | Self::Memory
            | Self::SourceMemory
            | Self::UpstreamBusy
            | Self::Offers
            | Self::Channels
            | Self::Followers
            | Self::Waiting
            | Self::Prefetch
            | Self::NewViewer => Code::Busy,
            Self::Connections
            | Self::SourceConnections
            | Self::ConnectionRate
            | Self::PeerSubstreams
            | Self::Banned
            | Self::SlowReader => Code::Limited,
            Self::UpstreamFailed => Code::UpstreamFailed,
            Self::Damaged | Self::UpstreamCorrupt => Code::Corrupt,
            Self::ShuttingDown => Code::ShuttingDown,
            Self::Internal => Code::Internal,
        }
    }

    /// Value of the metric's `reason` label.
    pub fn label(self) -> &'static str {
        match self {
            Self::NotFound => "not_found",
            Self::Denied => "denied",
            Self::BadFrame => "bad_frame",
            Self::SlowRequest => "slow_request",
            Self::TooManyIds => "too_many_ids",
            Self::Range => "range",
            Self::Requests => "requests",
            Self::SourceRequests => "requests_per_source",
            Self::Fills => "fills",
            Self::SourceSearches => "searches_per_source",
            Self::Memory => "memory",
            Self::SourceMemory => "memory_per_source",
            Self::UpstreamBusy => "upstream_busy",
            Self::Prefetch => "prefetch",
            Self::NewViewer => "new_viewer",
            Self::Connections => "connections",
            Self::SourceConnections => "connections_per_source",
            Self::ConnectionRate => "connection_rate",
            Self::Handshake => "handshake",
            Self::Substreams => "substreams",
            Self::PeerSubstreams => "substreams_per_peer",
            Self::Banned => "banned",
            Self::SlowReader => "slow_reader",
            Self::Damaged => "damaged",
            Self::UpstreamFailed => "upstream_failed",
            Self::UpstreamCorrupt => "upstream_corrupt",
            Self::Offers => "offers",
            Self::NotRegistered => "not_registered",
            Self::NotAssigned => "not_assigned",
            Self::NoRoom => "no_room",
            Self::WrongLength => "wrong_length",
            Self::Channels => "live_channels",
            Self::Followers => "live_followers",
            Self::Waiting => "live_waiting",
            Self::ShuttingDown => "shutting_down",
            Self::Internal => "internal",
        }
    }
}
