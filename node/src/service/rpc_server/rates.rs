//! Rate limits of calls (`--rpc-rate-limit`): one for each WebSocket, and one for the plain HTTP
//! requests of each address, since programs may open a connection for every request.

use std::{
    net::IpAddr,
    num::{NonZeroU32, NonZeroUsize},
    sync::{Arc, Mutex},
};

use http::{Method, Request};
use jsonrpsee::server::ws;
use lru::LruCache;
use nsn_base::{address::SourcePrefix, sync::lock};
use nsn_http::TrustedProxies;
use sc_rpc_server::MiddlewareLayer;

/// Maximum number of addresses; the limit of an evicted one starts anew. 4,096 * 300 bytes = 1.2 MB.
const MAX_ADDRS: NonZeroUsize = NonZeroUsize::new(4_096).unwrap();

/// Limits of the HTTP clients of an endpoint.
#[derive(Clone)]
pub(super) struct RateLimits(Arc<Mutex<LruCache<SourcePrefix, MiddlewareLayer>>>);

impl RateLimits {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(LruCache::sparse(MAX_ADDRS))))
    }

    /// The middleware that limits the calls of a request from `remote`; `None` for health checks.
    pub(super) fn layer<B>(
        &self,
        request: &Request<B>,
        remote: IpAddr,
        per_minute: NonZeroU32,
    ) -> Option<MiddlewareLayer> {
        let new = || MiddlewareLayer::new().with_rate_limit_per_minute(per_minute);
        if ws::is_upgrade_request(request) {
            return Some(new());
        }
        (request.method() == Method::POST).then(|| {
            // A proxy on this machine adds the address of its client.
            let client = TrustedProxies::default().viewer(remote, request.headers());
            let client = SourcePrefix::from_ip(client.unwrap_or(remote));
            let mut limits = lock(&self.0);
            limits.get_or_insert(client, new).clone()
        })
    }
}
