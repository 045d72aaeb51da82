//! Tests of TURN against simulated servers, over real sockets, and against coturn.

mod client;
mod coturn;
mod running;
mod server;
mod worker;

use std::{net::SocketAddr, time::Duration};

/// A credentials file that the servers of the tests accept.
const SECRET: &str = "user\npass\n";

pub(crate) fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

pub(crate) fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}
