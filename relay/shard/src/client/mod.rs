//! The client of the shard service: fetches blobs and whole contents from a relay or super-node and
//! verifies everything it receives.
//!
//! [`Viewer::connect`] takes an [`Address`] that includes the PeerId, so the connection
//! authenticates the service. Each 16 KiB of a blob are verified against its id as they arrive, the
//! manifest against the content's id, and the shards against the manifest. A busy service may name
//! other relays, which are asked meanwhile. A [`Prober`](probe::Prober) does not view content: it
//! tests whether a peer serves what it claims to hold.

mod address;
mod download;
mod prefix;
pub mod probe;
mod redirect;
mod retry;
mod stalls;
mod viewer;

pub use address::{Address, AddressError};
pub use download::{DownloadError, DownloadSummary, PartFile, SourceCounts};
pub use stalls::Stalled;
pub use viewer::{ViewError, Viewer};

use crate::pool::PoolConfig;
use std::time::Duration;

/// Settings of a viewer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Connections to shard services.
    pub pool: PoolConfig,
    /// Shards fetched at a time. Default: 4, which hold at most 64 MiB together.
    pub parallel: usize,
    /// Maximum time until the header of a response; a relay may have to fetch the blob first.
    /// Default: 30 s.
    pub header_timeout: Duration,
    /// Maximum time between two reads of a response body. Default: 10 s.
    pub stall_timeout: Duration,
    /// Maximum attempts per blob. Default: 6.
    pub tries: u32,
    /// Backoff before the second attempt; it doubles with each further attempt. Default: 250 ms.
    pub backoff: Duration,
    /// Maximum backoff, unless the server asks for a longer one. Default: 5 s.
    pub backoff_max: Duration,
    /// Maximum backoff that a server can ask for. Default: 30 s.
    pub retry_after_max: Duration,
    /// How long a service that went away is tried again, however often that fails, counted from the
    /// last data. 0: only `tries` counts, as always with `tries = 1`. Default: 2 min.
    pub reconnect_for: Duration,
    /// Size of the socket's buffers in each direction, in bytes; the system may allow less.
    /// Default: 4 MiB.
    pub socket_buffer: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            pool: PoolConfig::default(),
            parallel: 4,
            header_timeout: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(10),
            tries: 6,
            backoff: Duration::from_millis(250),
            backoff_max: Duration::from_secs(5),
            retry_after_max: Duration::from_secs(30),
            reconnect_for: Duration::from_secs(120),
            socket_buffer: 4 * 1024 * 1024,
        }
    }
}
