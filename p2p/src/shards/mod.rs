//! Streams for the shard service over the overlay's connections, protocol `/nsn/<chain>/shard/1`.
//!
//! A shard service listens on its own UDP port, which may be unreachable behind a NAT. The overlay
//! may still reach the node, directly or through a circuit relay, so shard requests can also use
//! substreams of overlay connections. This module opens, accepts and limits the streams; the shard
//! service defines the protocol on them.
//!
//! ```text
//!   ShardsHandle::open ──▶ Behaviour ─┬─ connected: best connection ─▶ Handler ─▶ Substream
//!                                     └─ else: dial; locate in the directory; dial again
//!
//!   ShardsHandle::accept_streams ◀── bounded queue ◀── Handler ◀── peers
//! ```
//!
//! Nodes that do not call [`accept_streams`](ShardsHandle::accept_streams) do not advertise the
//! protocol.

mod behaviour;
mod config;
mod handle;
mod handler;
mod stream_limit;

pub(crate) use behaviour::{Behaviour, Event};
pub use config::Config;
pub(crate) use handle::{Command, StreamAcceptor, channel};
pub use handle::{OpenError, ShardsHandle, Substream};

/// Values of the metric label `reason` for streams that were not opened or not accepted.
pub(crate) mod reason {
    /// A stream limit is reached.
    pub(crate) const LIMIT: &str = "limit";
    /// The shard service accepts streams too slowly.
    pub(crate) const QUEUE: &str = "queue";
    /// No connection could be established.
    pub(crate) const UNREACHABLE: &str = "unreachable";
    /// The peer does not accept shard streams.
    pub(crate) const NOT_OFFERED: &str = "not_offered";
    /// The connection was lost.
    pub(crate) const BROKEN: &str = "broken";
    /// Timed out.
    pub(crate) const TIMEOUT: &str = "timeout";

    /// All labels; the metrics export them from the start.
    pub(crate) const ALL: [&str; 6] = [LIMIT, QUEUE, UNREACHABLE, NOT_OFFERED, BROKEN, TIMEOUT];
}
