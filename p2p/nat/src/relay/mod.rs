//! Circuit relays: `server` relays circuits for other peers, and `reservations` keeps this node
//! reachable through relays while it has no direct address.
//!
//! As long as a reservation is active, the relay forwards circuits to this node. The circuit
//! address is then an external address of the swarm, which identify and directory records
//! advertise. [`Reservations`] is the pure state machine that chooses the relays; libp2p's relay
//! client sends the requests and renews them in time.

mod circuits;
mod config;
mod reservations;
mod server;
#[cfg(test)]
mod tests;

pub use self::{
    circuits::CircuitTransport,
    config::{
        Config, RelayClientConfig as ClientConfig, RelayServerConfig as ServerConfig,
        ReservationMode,
    },
    reservations::ReservationView,
};
pub(crate) use self::{
    reservations::{Action, Need, RelayInfo, Reservations},
    server::{Behaviour as Server, OUTCOMES},
};
