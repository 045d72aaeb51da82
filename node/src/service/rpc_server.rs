//! The JSON-RPC server: HTTP and WebSocket on the endpoints of the `--rpc-*` options.
//!
//! It serves what `sc-rpc-server` serves, with that crate's middleware, and decides for each request
//! whether it may call unsafe methods (`access`). In `sc-rpc-server`, any page in a browser on the
//! operator's machine may call them over a WebSocket, and so may the clients of a proxy.

mod access;
pub(super) mod bind;
mod metered;
mod origins;
mod rates;
mod refusals;
mod sharing;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use access::Access;
use forwarded_header_value::ForwardedHeaderValue;
use futures::FutureExt as _;
use http::HeaderMap;
use hyper::body::Incoming;
use jsonrpsee::{
    Methods, RpcModule,
    server::{
        PingConfig, RpcServiceBuilder, Server as RpcServer, StopHandle,
        serve_with_graceful_shutdown, stop_channel, ws,
    },
};
use metered::MeteredSocket;
use nsn_base::{fair_pool::Permit, send_budget::SendBudget};
use nsn_service::rpc::p2p::ClientAddress;
use prometheus_endpoint::Registry;
use rates::RateLimits;
use refusals::Refusals;
use sc_rpc_server::{
    Metrics, MiddlewareLayer, NodeHealthProxyLayer, RandomStringIdProvider, RpcEndpoint,
    RpcMetrics, Server, SubscriptionIdProvider,
};
use sc_service::{config::RpcConfiguration, error::Error};
use sharing::Pools;
use tokio::runtime::{Handle, Runtime};
use tower::Service;
use tower_http::cors::CorsLayer;

/// Bytes in a megabyte of the `--rpc-max-*-size` options.
const MEGABYTE: u32 = 1024 * 1024;

/// State that all connections share.
#[derive(Clone)]
struct Shared {
    methods: Methods,
    refusals: Refusals,
    metrics: Option<RpcMetrics>,
    budget: SendBudget,
    /// Creates the ids of subscriptions; random ones by default.
    id_provider: Option<Box<dyn SubscriptionIdProvider>>,
    /// Maximum length of a logged request or response, in characters.
    log_limit: u32,
    stop: StopHandle,
    runtime: Handle,
}

/// Starts the server on `runtime`, which ends with the returned handle. `has_given_port`: whether
/// the operator chose the port, so that no other one may be used.
///
/// # Errors
/// If an endpoint that is not optional cannot be bound.
pub(super) fn start(
    config: &mut RpcConfiguration,
    has_given_port: bool,
    registry: Option<&Registry>,
    module: RpcModule<()>,
    runtime: Runtime,
) -> Result<Server, Error> {
    match serve(config, has_given_port, registry, module, runtime.handle()) {
        Ok((handle, addrs)) => Ok(Server::new(handle, addrs, runtime)),
        Err(error) => {
            // Dropping a runtime blocks, which tokio forbids on the threads of another one.
            runtime.shutdown_background();
            Err(error)
        }
    }
}

fn serve(
    config: &mut RpcConfiguration,
    has_given_port: bool,
    registry: Option<&Registry>,
    module: RpcModule<()>,
    runtime: &Handle,
) -> Result<(jsonrpsee::server::ServerHandle, Vec<SocketAddr>), Error> {
    let module = with_list_of_methods(module)?;
    let metrics = RpcMetrics::new(registry)?
        .map(|metrics| metrics.with_known_methods(module.method_names().collect::<Vec<_>>()));
    let (stop, handle) = stop_channel();
    let methods = Methods::from(module);
    let shared = Shared {
        refusals: Refusals::new(methods.clone()),
        methods,
        metrics,
        budget: metered::budget(registry)?,
        id_provider: config.id_provider.take(),
        log_limit: config.request_logger_limit,
        stop,
        runtime: runtime.clone(),
    };
    let mut addrs = Vec::new();
    let endpoints = config.addr.take().unwrap_or_default();
    for endpoint in &endpoints {
        match bind::bind(endpoint, &endpoints, !has_given_port) {
            Ok(listener) => {
                let _entered = runtime.enter();
                let listener = tokio::net::TcpListener::from_std(listener)?;
                let addr = listener.local_addr()?;
                let access = Access::new(endpoint, addr);
                runtime.spawn(accept(listener, endpoint.clone(), access, shared.clone()));
                addrs.push(addr);
            }
            // Programs that prefer IPv6 for `localhost` would reach the other program.
            Err(error) if endpoint.is_optional && error.kind() == io::ErrorKind::AddrInUse => {
                tracing::warn!(target: "rpc", "{error}");
            }
            // IPv6 is missing on some machines.
            Err(error) if endpoint.is_optional => tracing::debug!(target: "rpc", "{error}"),
            Err(error) => return Err(Error::Io(error)),
        }
    }
    if addrs.is_empty() {
        let text = "cannot listen on any address for JSON-RPC; choose others";
        return Err(Error::Io(io::Error::other(text)));
    }
    // Scripts read the port from this line; a single address ends with a comma.
    let list = addrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let comma = if addrs.len() == 1 { "," } else { "" };
    tracing::info!(target: "rpc", "Running JSON-RPC server: addr={list}{comma}");
    Ok((handle, addrs))
}

/// Adds the method `rpc_methods`, which returns the names of all methods.
fn with_list_of_methods(mut module: RpcModule<()>) -> Result<RpcModule<()>, Error> {
    let mut names: Vec<_> = module.method_names().chain(["rpc_methods"]).collect();
    names.sort_unstable();
    module
        .register_method("rpc_methods", move |_, (), _| serde_json::json!({ "methods": names }))
        .map_err(|error| Error::Application(error.into()))?;
    Ok(module)
}

/// Accepts connections of one endpoint until the server stops.
async fn accept(
    listener: tokio::net::TcpListener,
    endpoint: RpcEndpoint,
    access: Access,
    shared: Shared,
) {
    // Any page may call the safe methods, so any page may read the responses.
    let middleware =
        tower::ServiceBuilder::new().layer(NodeHealthProxyLayer).layer(CorsLayer::permissive());
    let ping = PingConfig::new()
        .ping_interval(Duration::from_secs(30))
        .inactive_limit(Duration::from_secs(60))
        .max_failures(3);
    let builder = RpcServer::builder()
        .max_request_body_size(endpoint.max_payload_in_mb.saturating_mul(MEGABYTE))
        .max_response_body_size(endpoint.max_payload_out_mb.saturating_mul(MEGABYTE))
        // `Pools` has the actual limit. A preempted session counts here until it has ended.
        .max_connections(endpoint.max_connections.saturating_mul(2))
        .max_subscriptions_per_connection(endpoint.max_subscriptions_per_connection)
        .set_message_buffer_capacity(endpoint.max_buffer_capacity_per_connection)
        .set_batch_request_config(endpoint.batch_config)
        .enable_ws_ping(ping)
        .set_http_middleware(middleware)
        .custom_tokio_runtime(shared.runtime.clone());
    let builder = match shared.id_provider.clone() {
        Some(provider) => builder.set_id_provider(provider),
        None => builder.set_id_provider(RandomStringIdProvider::new(16)),
    };
    let builder = builder.to_service_builder();
    let limits = RateLimits::new();
    let pools = Pools::new(endpoint.max_connections);

    loop {
        let (socket, remote) = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Usually the process is out of file descriptors. The pause keeps this loop
                    // from using a whole core.
                    tracing::debug!(target: "rpc", %error, "RPC connection not accepted");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            },
            () = shared.stop.clone().shutdown() => break,
        };
        // This fails only if no file descriptor is free, which the next `accept` notices too.
        let Ok((admitted, permit)) = pools.admit(&socket, remote.ip()) else { continue };
        let guard = shared.budget.open(admitted.closer(), Instant::now());
        let quota = guard.quota();
        let socket = MeteredSocket { socket, guard };

        let (endpoint, access, builder) = (endpoint.clone(), access.clone(), builder.clone());
        let (connection, stop, limits) = (shared.clone(), shared.stop.clone(), limits.clone());
        let service = tower::service_fn(move |mut request: http::Request<Incoming>| {
            let is_websocket = ws::is_upgrade_request(&request);
            let deny_unsafe = access.check(&request);
            request.extensions_mut().insert(deny_unsafe);
            request.extensions_mut().insert(quota.clone());
            let client = ClientAddress(admitted.client(request.headers()));
            request.extensions_mut().insert(client);

            let transport = if is_websocket { "ws" } else { "http" };
            let metrics =
                connection.metrics.clone().map(|metrics| Metrics::new(metrics, transport));
            let rate = endpoint
                .rate_limit
                .filter(|_| !is_exempt(&endpoint, remote.ip(), request.headers()));
            let limit = rate.and_then(|rate| limits.layer(&request, remote.ip(), rate));
            let layer = match metrics {
                Some(metrics) => Some(limit.unwrap_or_default().with_metrics(metrics)),
                None => limit,
            };
            let rpc = RpcServiceBuilder::new()
                .rpc_logger(connection.log_limit)
                .option_layer(layer.clone())
                .option_layer(connection.refusals.layer(request.headers()));

            let session = admitted.begin_session(request.headers());
            let builder = match session {
                Some(_) => builder.clone(),
                // jsonrpsee then answers 429.
                None => builder.clone().max_connections(0),
            };
            let mut service = builder
                .set_rpc_middleware(rpc)
                .build(connection.methods.clone(), connection.stop.clone());
            let runtime = connection.runtime.clone();
            async move {
                if is_websocket {
                    let closed = service.on_session_closed();
                    runtime.spawn(watch_websocket(closed, session, layer));
                }
                service.call(request).await
            }
        });
        let serving = serve_with_graceful_shutdown(socket, service, stop.shutdown());
        shared.runtime.spawn(serving.map(move |_| drop(permit)));
    }
}

/// Keeps the permit of a WebSocket, and counts it in the metrics, until it is `closed`.
async fn watch_websocket(
    closed: impl Future<Output = ()>,
    _session: Option<Permit>,
    layer: Option<MiddlewareLayer>,
) {
    let Some(layer) = layer else { return closed.await };

    let opened = Instant::now();
    layer.ws_connect();
    closed.await;
    layer.ws_disconnect(opened);
}

/// Whether the client's address is exempt from the rate limit (`--rpc-rate-limit-whitelisted-ips`).
fn is_exempt(endpoint: &RpcEndpoint, remote: IpAddr, headers: &HeaderMap) -> bool {
    let proxied = if endpoint.rate_limit_trust_proxy_headers { proxied_ip(headers) } else { None };
    let client = proxied.unwrap_or(remote);
    endpoint.rate_limit_whitelisted_ips.iter().any(|network| network.contains(client))
}

/// The client's address as a proxy reports it: `Forwarded`, else `X-Forwarded-For`, else
/// `X-Real-IP`.
fn proxied_ip(headers: &HeaderMap) -> Option<IpAddr> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    text("forwarded")
        .and_then(|value| ForwardedHeaderValue::from_forwarded(value).ok())
        .and_then(|value| value.remotest_forwarded_for_ip())
        .or_else(|| {
            text("x-forwarded-for")
                .and_then(|value| ForwardedHeaderValue::from_x_forwarded_for(value).ok())
                .and_then(|value| value.remotest_forwarded_for_ip())
        })
        .or_else(|| text("x-real-ip").and_then(|value| value.parse().ok()))
}
