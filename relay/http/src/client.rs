//! The client of a connection: its address, its socket, and whether it reads its responses.

pub(crate) mod forwarded;
pub(crate) mod socket;
pub(crate) mod stall;

use self::{forwarded::TrustedProxies, socket::SendBuffer, stall::StallWatch};
use crate::metrics::Metrics;
use http::{HeaderMap, HeaderName};
use nsn_relay::gateway::GatewayClient;
use std::{sync::Arc, time::Duration};

/// Maximum length of a response that any drain lets end, in bytes. Players do not recover from half a segment.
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
    /// Whether other relays answer under the same name.
    pub(crate) has_shared_name: bool,
    pub(crate) _gauge: Arc<ConnectionGauge>,
}

impl Client {
    /// This client for a response of `length` bytes, or for an endless one.
    pub(crate) fn for_response(&self, length: Option<u64>) -> Self {
        match length {
            Some(_) => Self { gateway: self.gateway.finishing(), ..self.clone() },
            None => self.clone(),
        }
    }

    /// Whether a drain breaks such a response off at once: because the viewer can go on at another address, or because
    /// the month's traffic is used up.
    pub(crate) fn leaves_at_drain(&self, length: Option<u64>) -> bool {
        length.is_none_or(|length| length > SHORT_RESPONSE)
            && (self.has_shared_name || self.gateway.service().is_traffic_capped())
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
