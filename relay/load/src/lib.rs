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

pub use baseline::{Baseline, BaselineError};
pub use dial::Dialer;
pub use nsn_relay::delay_proxy::{DelayProxy, LinkProfile};
pub use pull::{FetchStats, fetch_and_discard};
