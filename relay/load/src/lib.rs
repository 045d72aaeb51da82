//! Load generation for the program `nsn-load` and the benchmarks of the shard service. For
//! development only: no node contains this crate.
//!
//! [`Dialer`] connects like a viewer, from its own source address. [`fetch_and_discard`] requests a
//! body and discards it, so that the client uses little CPU. [`Baseline`] serves the same bytes
//! over the same protocol and QUIC stack without the rest of the service, for comparison.
//! [`DelayProxy`] adds network delay in front of a service.

mod baseline;
mod dial;
pub mod node;
mod pull;

pub use baseline::Baseline;
pub use dial::{Dialer, connect};
pub use nsn_relay::delay_proxy::{DelayProxy, LinkProfile};
pub use pull::{FetchStats, TIMEOUTS, fetch_and_discard};

type Failure = Box<dyn std::error::Error + Send + Sync>;
