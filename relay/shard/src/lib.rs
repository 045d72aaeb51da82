//! The shard protocol and its clients: what a viewer, a relay and a super-node have in common.
//!
//! - [`content`]: ids of blobs, and the manifest that lists the shards of a content;
//! - [`live`]: the signed list of the newest parts of a live stream;
//! - [`wire`]: the protocol `nsn-shard/1`, in which each group of 16 KiB can be verified on arrival;
//! - [`transport`] and [`overlay`]: the two paths that carry it, QUIC and streams of the overlay;
//! - [`pool`], [`race`] and [`liveness`]: connections to shard services;
//! - [`client`]: a viewer, and probes that test whether a peer serves what it claims to hold.
//!
//! The service itself is the crate `nsn-relay`.

pub mod client;
pub mod content;
#[doc(hidden)]
pub mod delay_proxy;
pub mod live;
pub mod liveness;
pub mod overlay;
pub mod pool;
pub mod race;
#[doc(hidden)]
pub mod testing;
pub mod transport;
pub mod wire;

use nsn_base::sync;

#[cfg(test)]
use testing::noise;
#[cfg(test)]
use testing::pipe;
