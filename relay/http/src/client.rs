//! The client of a connection: its address, its socket, and whether it reads its responses.

pub(crate) mod forwarded;
pub(crate) mod socket;
pub(crate) mod stall;

use self::{forwarded::TrustedProxies, socket::SendBuffer, stall::StallWatch};
use crate::metrics::Metrics;
use http::{HeaderMap, HeaderName};
use nsn_relay::gateway::GatewayClient;
use std::{sync::Arc, time::Duration};

/// Maximum length of a response that a drain lets end, in bytes. Segments are shorter.
const SHORT_RESPONSE: u64 = 8 << 20;

const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The client of a connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) gateway: GatewayClient,
    pub(crate) addr: std::net::IpAddr,
    /// Whether the viewer uses HTTPS, here or at a proxy.
    pub(crate) is_https: bool,
    pub(crate) send_buffer: SendBuffer,
    pub(crate) stall_watch: StallWatch,
    pub(crate) stall_timeout: Duration,
    /// Whether a drain breaks its responses off at once, so that the viewer goes on at another address.
    pub(crate) leaves_at_drain: bool,
    pub(crate) _gauge: Arc<ConnectionGauge>,
}

impl Client {
    /// This client for a response of `length` bytes, or for an endless one.
    pub(crate) fn for_response(&self, length: Option<u64>) -> Self {
        match length {
            Some(..=SHORT_RESPONSE) => {
                Self { gateway: self.gateway.finishing(), leaves_at_drain: false, ..self.clone() }
            }
            _ => self.clone(),
        }
    }

    /// The viewer that has sent a request: this client, or one behind it if it is a proxy.
    pub(crate) fn viewer(self, headers: &HeaderMap, proxies: &TrustedProxies) -> Self {
        let is_https = headers.get(X_FORWARDED_PROTO).map_or(self.is_https, |it| it == "https");
        match proxies.viewer(self.addr, headers) {
            Some(addr) => Self { gateway: self.gateway.forwarded(addr), addr, is_https, ..self },
            None => self,
        }
    }
}

/// Counts an open connection until dropped.
pub(crate) struct ConnectionGauge(pub(crate) Metrics);

impl Drop for ConnectionGauge {
    fn drop(&mut self) {
        self.0.connections.dec();
    }
}
