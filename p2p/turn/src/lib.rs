//! TURN (RFC 8656): a relayed address at a server, for peers that cannot be reached in any other
//! way.
//!
//! ```text
//!   Session: Client (no I/O) ─ frames ─ ServerSocket ══ UDP or TCP ══ TURN server ══ UDP ══ peer
//!      │ datagrams, two bounded queues
//!   RelayedSocket ── Endpoint of the transport's QUIC ── swarm
//! ```
//!
//! The [`worker`] task keeps a single session with one server at a time. `client` is the protocol's
//! state machine, with `permissions` for permissions and channels; `message` and `frame` encode and
//! decode. An allocation becomes a socket ([`socket`]) on which the transport listens as on any
//! other, except that the address is not advertised: the server only forwards data from addresses
//! with a permission.
//!
//! [`wire`] has the messages by which peers agree on a relayed address. The overlay decides when to
//! send them.

mod client;
pub mod config;
mod credentials;
mod event;
mod frame;
mod message;
pub mod metrics;
pub mod outcome;
mod permission_waiters;
mod permissions;
mod server_rotation;
mod server_socket;
mod session;
pub mod socket;
#[cfg(test)]
mod tests;
pub mod wire;
pub mod worker;

pub use credentials::CredentialsError;
use nsn_base::{AddressPolicy, BuildError, human_duration, metrics_builder};
