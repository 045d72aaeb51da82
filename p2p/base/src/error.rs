//! Errors of building and running the overlay. The errors of each handle's operations are defined
//! next to the handle.

use crate::Multiaddr;
use std::io;
use thiserror::Error;

/// The driver has ended or was dropped without running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the overlay is not running")]
pub struct Closed;

/// The configuration is invalid.
#[derive(Debug, Error)]
pub enum BuildError {
    /// A setting has an invalid value.
    #[error("overlay setting `{setting}`: {problem}")]
    Setting {
        /// Path of the setting, for example `bootstrap.bootnodes`.
        setting: &'static str,
        /// What is wrong, and which values are valid.
        problem: String,
    },
}

/// Why `Driver::run` ended before `shutdown` was cancelled.
#[derive(Debug, Error)]
pub enum RunError {
    /// A configured address cannot be listened on.
    #[error(
        "the overlay cannot listen on {address}: {source}; stop the process that uses the port, or choose another address with --overlay-listen-addr"
    )]
    Listen {
        /// The address as configured.
        address: Multiaddr,
        /// Error of the system or the transport.
        source: io::Error,
    },
    /// Transport or gossip could not be set up.
    #[error("the overlay cannot set up {what}: {source}")]
    Setup {
        /// The part that failed.
        what: &'static str,
        /// The cause.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A task of the overlay has panicked.
    #[error("a task of the overlay has panicked")]
    Panicked,
    /// Every listener has closed, so no peer could reach the node.
    #[error("all overlay listeners have closed (last error: {reason})")]
    ListenersGone {
        /// Why the last listener closed.
        reason: String,
    },
}
