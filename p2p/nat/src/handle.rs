//! Handle for querying the NAT status.

use super::{AddressStatus, Method, ReachabilityStatus, ReservationView, ServiceAddress, TurnView};
use crate::Closed;
use nsn_mapping::{MappingAskView, MappingView, StunView};
use prometheus_endpoint::{CounterVec, U64};
use schemars::JsonSchema;
use serde::Serialize;
use std::net::IpAddr;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

/// NAT status of this node.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "NatStatus")]
pub struct Status {
    /// Reachability, its confidence, and the NAT type; of IPv4 if it has a route.
    #[serde(flatten)]
    pub verdict: ReachabilityStatus,
    /// The uplink by IPv4, and what is reachable through it; null without a route.
    pub ipv4: Option<FamilyView>,
    /// Likewise by IPv6.
    pub ipv6: Option<FamilyView>,
    /// Whether IPv6 is not used because a VPN carries only IPv4; `ipv6` is null then.
    pub is_ipv6_hidden: bool,
    /// Whether a connected peer offers dial-backs. Without one, no address can be confirmed.
    pub dial_back_servers: bool,
    /// Addresses of this node, advertised ones first.
    pub addresses: Vec<AddressView>,
    /// Whether the last QUIC connections to several peers have carried no data after their handshakes, so
    /// that TCP is preferred.
    pub is_quic_filtered: bool,
    /// Active port mappings on the router.
    pub mappings: Vec<MappingView>,
    /// Last mapping attempt for each port and method; empty if port mapping is disabled.
    pub mapping_asks: Vec<MappingAskView>,
    /// Configured STUN servers, in the order of the configuration.
    pub stun: Vec<StunView>,
    /// TURN client; null if no server is configured.
    pub turn: Option<TurnView>,
    /// Connected peers with their connection method, by PeerId.
    pub connections: Vec<ConnectionView>,
    /// Relay reservations of this node.
    pub reservations: Vec<ReservationView>,
    /// Number of reservations that the node needs; at most 1 while it is directly reachable by IPv4.
    pub reservations_wanted: usize,
    /// Circuits that this node relays for other peers.
    pub circuits: CircuitsView,
}

/// Reachability of this node by IPv4 or IPv6.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct FamilyView {
    /// Source address of packets to the internet.
    pub source: IpAddr,
    /// Advertised addresses of the overlay, without circuits; `addresses` has their proofs.
    pub overlay: Vec<String>,
    /// Public address of the shard service; null if none is known, and on local chains.
    pub shards: Option<ServiceAddress>,
    /// Public address of HTTPS, likewise.
    pub https: Option<ServiceAddress>,
    /// Age of the older proof of these two, in seconds; null without a proof. Proofs are renewed every five minutes.
    pub proof_age_secs: Option<u64>,
}

/// One connected peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ConnectionView {
    /// PeerId.
    pub peer_id: String,
    /// Method of the best connection to the peer.
    pub method: Method,
}

/// Circuits that this node relays for other peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct CircuitsView {
    /// Whether this node is a circuit relay now.
    pub offered: bool,
    /// Reservations of other peers at this node.
    pub reservations: usize,
    /// Active circuits through this node.
    pub carried: usize,
}

/// Address of this node.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct AddressView {
    /// Multiaddress.
    pub address: String,
    /// Status of the address.
    pub standing: AddressStatus,
    /// Time in this status, in seconds.
    pub for_secs: u64,
    /// Sources of the address: `operator`, `listener`, `router`, `peers`.
    pub known_from: Vec<&'static str>,
    /// Number of networks from which peers observe this address.
    pub observed_by: usize,
    /// Number of peers that recently reached it by a dial-back.
    pub reached_by: usize,
    /// Consecutive failed dial-backs.
    pub failures: u32,
}

/// Error of [`NatHandle::status`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum StatusError {
    /// Too many requests are pending.
    #[error("too many pending NAT status requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// A caller that waits for the status.
pub type StatusRequest = oneshot::Sender<Status>;

/// Handle for the NAT status. Cheap to clone.
#[derive(Clone)]
pub struct NatHandle {
    requests: mpsc::Sender<StatusRequest>,
    refused: CounterVec<U64>,
}

/// Creates a handle, and the driver's end of its queue. `refused` counts calls that found it full.
pub fn channel(
    queue: usize,
    refused: CounterVec<U64>,
) -> (NatHandle, mpsc::Receiver<StatusRequest>) {
    let (requests, receiver) = mpsc::channel(queue);
    (NatHandle { requests, refused }, receiver)
}

impl NatHandle {
    /// Returns the NAT status of this node.
    ///
    /// # Errors
    /// If too many requests are pending, or the overlay is not running.
    pub async fn status(&self) -> Result<Status, StatusError> {
        let (request, response) = oneshot::channel();
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                self.refused.with_label_values(&["nat"]).inc();
                StatusError::Busy
            }
            mpsc::error::TrySendError::Closed(_) => Closed.into(),
        })?;
        Ok(response.await.map_err(|_| Closed)?)
    }
}
