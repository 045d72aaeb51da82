//! NAT traversal: how this node finds out its external addresses, and how it reaches other peers.
//!
//! ```text
//!   listeners, connections, identify ──┐
//!   AutoNAT v2 (dial-backs) ───────────┤ events            actions ┌─ external addresses of the swarm
//!   STUN, port mapping ────────────────┼──────▶ Reachability ──────┼─ dial-back requests
//!   the uplink ────────────────────────┘        (pure)             ├─ STUN rounds
//!                                                                  └─ port mappings
//! ```
//!
//! The tasks for STUN and port mapping are in [`nsn_mapping`]. `services` has the ports of the shard
//! service and of HTTPS mapped, and `service_addrs` proves their addresses.
//!
//! `strategies` chooses how peers are dialled, `relay` implements circuit relays, and `turn`
//! allocates an address at a TURN server if the node is not reachable otherwise.
//!
//! [`Nat`] runs in the overlay's task. It turns swarm events into events of `reachability` and
//! executes the resulting actions. It changes only its own [`Behaviour`]; whatever else it needs
//! from the swarm, it returns as an [`Effect`]. Identify, the directory and service records
//! advertise the external addresses of the swarm, so an address that is removed there disappears
//! from all of them.

mod autonat;
mod behaviour;
mod config;
mod delimited;
mod effect;
mod handle;
mod manual_keep_alive;
mod metrics;
mod observed_ports;
mod optional_protocol;
mod reachability;
mod relay;
mod relay_client;
mod service_addrs;
mod services;
mod status;
mod strategies;
mod task;
#[cfg(test)]
mod test_support;
mod turn;

pub use behaviour::Behaviour;
pub use config::{Config, DialBackServerConfig as ServerConfig};
pub use effect::Effect;
pub use handle::{
    AddressView, CircuitsView, ConnectionView, FamilyView, NatHandle, Status, StatusError,
    StatusRequest, channel,
};
pub use metrics::NatMetrics;
pub use nsn_base::human_duration::HumanDuration;
use nsn_base::{
    AddressPolicy, BuildError, Closed, Identity, Multiaddr, PeerId, Protocols, Reputation, address,
    backoff::backoff, dial_error, identity, metrics_builder, poll_on_wake,
    rate_limiter::RateLimiter, relay_error, token_bucket::TokenRate,
};
use nsn_gate::ConnectionGate;
pub use nsn_mapping::{AutoSwitch, StunOutcome};
pub use nsn_turn::socket::{RelayedSocket, RelayedSockets};
pub use optional_protocol::OptionalProtocol;
use prometheus_endpoint::PrometheusError;
pub use reachability::{AddressStatus, ReachabilityState, ReachabilityStatus};
pub use relay::{
    CircuitTransport, ClientConfig as RelayClientConfig, Config as RelayConfig, ReservationMode,
    ReservationView, ServerConfig as RelayServerConfig,
};
pub use relay_client::NatDeps;
pub use service_addrs::{AddressSource, ServiceAddress};
pub use services::ServicePorts;
pub use strategies::{
    Attempt, AttemptView, Behaviour as PathSelection, Config as StrategiesConfig, Method,
    SharedPaths, Strategy,
};
pub use task::{BackgroundEvent, Nat};
pub use turn::{
    TurnCarrier, TurnConfig, TurnCredentialsError, TurnEnabled, TurnOutcome, TurnServer,
    TurnServerError, TurnUpgrade, task::TurnView,
};

/// Queries the STUN servers and the router of `config` once, without a running overlay; see
/// [`nsn_mapping::probe()`].
///
/// # Errors
/// If the metrics cannot be created.
pub async fn probe(
    config: &Config,
    policy: AddressPolicy,
) -> Result<nsn_mapping::Probe, PrometheusError> {
    nsn_mapping::probe(config.mapping_settings(policy)).await
}
