//! Results and errors of the calls of [`PeersHandle`](crate::PeersHandle).

use super::{BookView, BreakerView, RecordError, Roles, ServiceRecord};
use crate::{Closed, Multiaddr, PeerId, Standing, connections, gossip, nat::AttemptView};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use thiserror::Error;
use tokio::sync::oneshot;

/// Status of the overlay.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "OverlayStatus")]
pub struct Status {
    /// PeerId of this node.
    pub peer_id: String,
    /// Overlay key of this node, in hex.
    pub key: String,
    /// Listen addresses.
    pub listen_addrs: Vec<String>,
    /// External addresses.
    pub external_addrs: Vec<String>,
    /// Addresses of the shard service in this node's service record.
    pub shard_addrs: Vec<String>,
    /// Number of connected peers.
    pub connected_peers: usize,
    /// Peers that were connected within the last hour, and are unreachable now.
    pub lost_peers: usize,
    /// Number of connections.
    pub connections: usize,
    /// Maximum number of connections.
    pub connection_limit: usize,
    /// Details of connections and admission.
    pub admission: connections::Status,
    /// Connections refused since the process started, by reason, as in the metric
    /// `nsn_p2p_connections_refused_total`. Reasons without refusals are omitted.
    pub refused: BTreeMap<&'static str, u64>,
    /// `server` if this node serves the directory to peers, else `client`.
    pub mode: &'static str,
    /// Number of peers in the routing table.
    pub routing_table: usize,
    /// Status of each gossip topic.
    pub topics: Vec<gossip::TopicStatus>,
    /// Seconds by which this node's clock is ahead of most peers in its meshes, or behind if negative.
    /// Null unless they drop its messages for that.
    pub clock_lead_secs: Option<i64>,
}

/// A connected peer.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct PeerView {
    /// PeerId of the peer.
    pub peer_id: String,
    /// Overlay key of the peer, in hex.
    pub key: String,
    /// Addresses that the peer advertises.
    pub addresses: Vec<String>,
    /// Direction of the oldest connection: `inbound` or `outbound`.
    pub direction: &'static str,
    /// Duration of the oldest connection, in seconds.
    pub connected_secs: u64,
    /// Agent version that the peer reports.
    pub agent: Option<String>,
    /// Whether it is marked as a super-node, drained or not; `None` until it has identified itself.
    #[serde(skip)]
    pub has_origin: Option<bool>,
    /// Last round-trip time, in milliseconds.
    pub ping_ms: Option<f64>,
    /// Reputation of the account that the peer is bound to; `None` if it is unbound.
    pub reputation: Option<Standing>,
    /// Peer score of gossipsub; the lower one of the two behaviours.
    pub gossip_score: f64,
    /// Roles of the peer, if its service record is known.
    pub roles: Option<Roles>,
    /// The account that the peer is bound to (SS58); `None` if it is unbound.
    // The node sets it, since the overlay knows no accounts.
    pub account: Option<String>,
}

/// Information about a peer, connected or not.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct KnownPeer {
    /// PeerId of the peer.
    pub peer_id: String,
    /// Whether the peer is connected.
    pub connected: bool,
    /// Reputation of the account that the peer is bound to; `None` if it is unbound.
    pub reputation: Option<Standing>,
    /// Entry in the peer book.
    pub book: Option<BookView>,
    /// Addresses of the peer that this node returns in directory responses, from provider records
    /// and the routing table.
    pub directory: Vec<String>,
    /// Dial backoff, if dials to the peer have failed recently.
    pub breaker: Option<BreakerView>,
    /// The last connection attempts, one address each, oldest first; at most 8.
    pub attempts: Vec<AttemptView>,
}

/// State of the overlay that callers can watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Listen addresses.
    pub listen: Vec<Multiaddr>,
    /// Number of connected peers.
    pub connected: usize,
    /// Number of peers in the routing table.
    pub routing_table: usize,
    /// Smallest number of connected subscribers of any gossip topic.
    pub fewest_listeners: usize,
}

/// Why a query about peers failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum StatusError {
    /// Too many requests are pending.
    #[error("too many pending peer requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// Why a service record could not be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ServiceError {
    /// The peer offers no services.
    #[error("the peer offers no services")]
    NotOffered,
    /// The peer could not be found or dialled.
    #[error("the peer cannot be reached")]
    Unreachable,
    /// The peer did not answer in time.
    #[error("the peer did not answer in time")]
    Timeout,
    /// The response was invalid, the connection was closed, or the peer does not support the
    /// protocol.
    #[error("the peer sent no valid response to the service record request")]
    Protocol,
    /// The record failed verification.
    #[error("invalid service record: {0}")]
    Record(#[from] RecordError),
    /// The peer's key is not an ed25519 key.
    #[error("the peer's key is not an ed25519 key")]
    KeyType,
    /// Too many requests are pending.
    #[error("too many pending peer requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// Why connecting to a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConnectError {
    /// The address policy does not allow this address.
    #[error("the address policy of this chain does not allow dialling {0}")]
    NotAllowed(Multiaddr),
    /// This node refused the connection because of a limit, a ban, the dial backoff or the peer's
    /// reputation.
    #[error("connection refused by this node: {0}")]
    Refused(String),
    /// The dial failed.
    #[error("the peer cannot be reached: {0}")]
    Failed(String),
    /// Too many requests are pending.
    #[error("too many pending peer requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

pub(crate) type RecordSender = oneshot::Sender<Result<ServiceRecord, ServiceError>>;
pub(crate) type ConnectSender = oneshot::Sender<Result<PeerId, ConnectError>>;
