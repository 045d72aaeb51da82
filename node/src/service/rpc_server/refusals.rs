//! Logs the first unsafe call of each web origin that was refused, for operators who wonder why a
//! page does not work with their node.

use std::{
    collections::HashSet,
    sync::{Arc, Mutex},
};

use futures::{FutureExt, future::BoxFuture};
use http::{HeaderMap, header};
use jsonrpsee::{
    MethodResponse, Methods,
    server::middleware::rpc::RpcServiceT,
    types::{Request, error::METHOD_NOT_FOUND_CODE},
};
use nsn_base::sync::lock;
use tower::Layer;

/// Maximum number of logged origins: any page can invent more. 100 * 300 bytes = 30 KB.
const MAX_ORIGINS: usize = 100;

/// Maximum length of a logged origin: a scheme, a host name of 253 characters and a port.
const MAX_LEN: usize = 300;

/// Origins to which an unsafe call was refused since the node started.
#[derive(Clone)]
pub(super) struct Refusals {
    methods: Methods,
    origins: Arc<Mutex<HashSet<Arc<str>>>>,
}

impl Refusals {
    pub(super) fn new(methods: Methods) -> Self {
        Self { methods, origins: Arc::default() }
    }

    /// The middleware for a request with these headers; `None` if it has no web origin.
    pub(super) fn layer(&self, headers: &HeaderMap) -> Option<RefusalLayer> {
        let origin = headers.get(header::ORIGIN)?.to_str().ok()?;
        let refusals = self.clone();
        (origin.len() <= MAX_LEN).then(|| RefusalLayer { refusals, origin: origin.into() })
    }

    /// Adds an origin. Returns false if it is not new, or if there are too many.
    fn insert(&self, origin: &Arc<str>) -> bool {
        let mut origins = lock(&self.origins);
        origins.len() < MAX_ORIGINS && origins.insert(origin.clone())
    }
}

/// Middleware for the calls of one web origin.
#[derive(Clone)]
pub(super) struct RefusalLayer {
    refusals: Refusals,
    origin: Arc<str>,
}

impl<S> Layer<S> for RefusalLayer {
    type Service = RefusalService<S>;

    fn layer(&self, service: S) -> Self::Service {
        RefusalService { service, layer: self.clone() }
    }
}

/// RPC service that logs refusals of `service`.
#[derive(Clone)]
pub(super) struct RefusalService<S> {
    service: S,
    layer: RefusalLayer,
}

impl<'a, S> RpcServiceT<'a> for RefusalService<S>
where
    S: RpcServiceT<'a> + Clone + Send + Sync + 'static,
{
    type Future = BoxFuture<'a, MethodResponse>;

    fn call(&self, request: Request<'a>) -> Self::Future {
        let Self { service, layer: RefusalLayer { refusals, origin } } = self.clone();
        async move {
            let known = refusals.methods.method_with_name(request.method_name());
            let known = known.map(|(method, _)| method);
            let response = service.call(request).await;
            // Substrate refuses unsafe calls as if the method did not exist.
            if let Some(method) = known
                && response.as_error_code() == Some(METHOD_NOT_FOUND_CODE)
                && refusals.insert(&origin)
            {
                tracing::info!(
                    target: "rpc", %origin, %method,
                    "unsafe call of a web page refused; list its origin in --rpc-cors only if it may control this node"
                );
            }
            response
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use jsonrpsee::RpcModule;

    use super::*;

    #[test]
    fn each_origin_is_new_once_within_the_limit() {
        let refusals = Refusals::new(RpcModule::new(()).into());
        let origin = |n: usize| format!("https://{n}.example").into();
        assert!((0..MAX_ORIGINS).all(|n| refusals.insert(&origin(n))));
        assert!((0..=MAX_ORIGINS).all(|n| !refusals.insert(&origin(n))));
    }
}
