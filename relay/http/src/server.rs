//! Accepts HTTP connections, over TCP or TLS, and serves their requests.

pub(crate) mod congestion;
mod joined;
pub(crate) mod listener;
mod refusal;

use crate::{
    client::{
        Client, ConnectionGauge,
        socket::{SendBuffer, Socket},
        stall::StallWatch,
    },
    handlers::Front,
    server::{
        congestion::BbrSelector,
        joined::joined,
        listener::Listener,
        refusal::{HandshakeBudget, Reason},
    },
    tls,
};
use futures::future::{AbortHandle, Abortable};
use http_body_util::BodyExt;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use nsn_base::{
    arrivals::Service,
    fair_pool::{FairPool, Permit},
};
use rustls::{ServerConfig, server::Acceptor};
use std::{
    error::Error,
    future::poll_fn,
    io,
    net::IpAddr,
    sync::Arc,
    task::Context,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::Notify,
    task::JoinSet,
    time::{interval, timeout},
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Time for a TLS handshake, and for the headers of a request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for the answer to a ping of HTTP/2, which waits behind video and has to outlast an outage.
const PING_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum size of the headers of an HTTP/2 request, in bytes.
const MAX_HEADERS: u32 = 16 * 1024;

/// Buffer of an HTTP/1.1 connection in each direction, in bytes, which bounds the headers of a
/// request too.
const BUFFER: usize = 64 * 1024;

/// Encrypted data that a connection may hold while its client reads slowly, in bytes. With four records,
/// the headers of a piece's frames would cause a second write.
const TLS_BUFFER: usize = 5 * joined::RECORD_LEN;

/// Bytes of a response that an HTTP/2 stream holds until its client accepts them: two pieces.
const MAX_STREAM_BUFFER: usize = 128 * 1024;

/// Maximum concurrent requests of an HTTP/2 connection.
const MAX_STREAMS: u32 = 100;

/// Pause after a failed `accept`, which mostly means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Shortest interval at which a connection is checked for stalled responses and for idleness.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes that a connection's socket accepts beyond those in flight. It accepts more when half of them
/// were sent: the 64 KiB for which a client has its time.
#[cfg(target_os = "linux")]
const MAX_UNSENT: u32 = 128 * 1024;

/// Maximum connections that are in the TLS handshake or being refused. No limit of their address applies
/// yet, so a further one preempts the oldest of the address that has the most.
const MAX_PENDING: usize = 1024;

/// What the connections of one listener share.
struct Server {
    /// `None` for plain HTTP.
    tls: Option<Arc<ServerConfig>>,
    front: Arc<Front>,
    bbr: Arc<BbrSelector>,
    refused_handshakes: HandshakeBudget,
    idle_timeout: Duration,
    stop: CancellationToken,
}

/// Serves connections until `stop`. Then it refuses new ones, while running responses finish until `abort`.
/// `tls` is `None` for plain HTTP.
pub(crate) async fn serve(
    mut listener: Listener,
    tls: Option<Arc<ServerConfig>>,
    front: Arc<Front>,
    bbr: Arc<BbrSelector>,
    idle_timeout: Duration,
    stop: CancellationToken,
    abort: CancellationToken,
) {
    let pending = FairPool::new(MAX_PENDING);
    let refused_handshakes = HandshakeBudget::new();
    let server = Arc::new(Server { tls, front, bbr, refused_handshakes, idle_timeout, stop });
    let Server { tls, front, stop, .. } = &*server;

    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled(), if connections.is_empty() => break,
            () = abort.cancelled() => break,
            accepted = listener.accept() => accepted,
            // The panic hook has reported a panic; other connections are not affected.
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
        };
        let (stream, addr) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(target: "nsn::http", %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if let (Some(_), Some(gateway)) = (&tls, &*front.gateway.borrow()) {
            gateway.arrivals().record(Service::Https, addr.ip(), Instant::now());
        }

        let (connection, registration) = AbortHandle::new_pair();
        let front = Arc::clone(front);
        let handshake = pending.acquire(addr.ip(), move || {
            front.metrics.count_refused("handshakes");
            connection.abort();
        });
        let serving = serve_connection(stream, addr.ip(), handshake, Arc::clone(&server));
        connections.spawn(Abortable::new(serving, registration));
    }
    connections.shutdown().await;
}

async fn serve_connection(stream: TcpStream, addr: IpAddr, handshake: Permit, server: Arc<Server>) {
    // Headers and first bytes must not wait for more.
    let _ = stream.set_nodelay(true);
    // Otherwise the system holds up to 4 MB for each client that reads slowly, and accepts nothing
    // until a third of that was read.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT);
    server.bbr.apply(&stream, addr, &server.front.reloaded.borrow().trusted_proxies);

    let stream = Socket::new(stream);
    let front = Arc::clone(&server.front);
    let Some(tls) = server.tls.clone() else {
        return match admit(addr, stream.send_buffer(), &server) {
            Ok(client) => {
                drop(handshake);
                serve_requests(stream, |_| (), client, Version::Any, &server).await;
            }
            Err(reason) => {
                refusal::serve(stream, server.builder(Version::Any), addr, reason, front).await
            }
        };
    };
    let accepted = timeout(HANDSHAKE_TIMEOUT, accept_tls(stream, addr, tls, &server)).await;
    let (stream, admitted) = match accepted {
        Ok(Ok(Some(accepted))) => accepted,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => {
            tracing::debug!(target: "nsn::http", %error, "TLS handshake failed");
            return front.metrics.count_refused("handshake");
        }
        Err(_) => return front.metrics.count_refused("handshake_timeout"),
    };
    let client = match admitted {
        Ok(client) => Client { is_https: true, ..client },
        Err(reason) => {
            return refusal::serve(stream, server.builder(Version::Any), addr, reason, front).await;
        }
    };
    drop(handshake);
    if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
        let (stream, flusher) = joined(stream);
        // The connection notices an error when it reads or writes again.
        let flush = move |cx: &mut Context<'_>| drop(flusher.poll_flush(cx));
        serve_requests(stream, flush, client, Version::Two, &server).await;
    } else {
        serve_requests(stream, |_| (), client, Version::One, &server).await;
    }
}

/// Version of HTTP on a connection.
enum Version {
    One,
    Two,
    /// The client's first bytes tell.
    Any,
}

/// Lets a client in, under the limits of the shard service.
fn admit(addr: IpAddr, send_buffer: SendBuffer, server: &Server) -> Result<Client, Reason> {
    let front = &server.front;
    let gateway = front.gateway.borrow().clone().filter(|_| !server.stop.is_cancelled());
    let Some(gateway) = gateway else {
        front.metrics.count_refused("not_running");
        return Err(Reason::NotRunning);
    };
    let connected = match front.reloaded.borrow().trusted_proxies.contains(addr) {
        true => gateway.connect_proxy(addr),
        false => gateway.connect(addr),
    };
    let connected = connected.map_err(|refused| {
        front.metrics.count_refused(refused.refusal.label());
        Reason::Refused(refused)
    })?;
    front.metrics.connections.inc();
    Ok(Client {
        gateway: connected,
        addr,
        is_https: false,
        send_buffer,
        stall_watch: StallWatch::default(),
        stall_timeout: gateway.stall_timeout(),
        has_shared_name: front.has_shared_name,
        _gauge: Arc::new(ConnectionGauge(front.metrics.clone())),
    })
}

/// Accepts a TLS connection. `None` if it needs no further answer: an ACME server has validated a
/// name, which no limit may prevent, or the client is refused and the budget for explaining that is
/// used up.
async fn accept_tls(
    stream: Socket,
    addr: IpAddr,
    config: Arc<ServerConfig>,
    server: &Server,
) -> io::Result<Option<(TlsStream<Socket>, Result<Client, Reason>)>> {
    let send_buffer = stream.send_buffer();
    let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    if tls::is_acme(&start.client_hello()) {
        start.into_stream(config).await?;
        return Ok(None);
    }
    let admitted = admit(addr, send_buffer, server);
    if admitted.is_err() && !server.refused_handshakes.take(addr, Instant::now()) {
        return Ok(None);
    }
    let tune = |connection: &mut rustls::ServerConnection| {
        connection.set_buffer_limit(Some(TLS_BUFFER));
    };
    Ok(Some((start.into_stream_with(config, tune).await?, admitted)))
}

impl Server {
    /// The limits of a connection.
    fn builder(&self, version: Version) -> auto::Builder<TokioExecutor> {
        let builder = auto::Builder::new(TokioExecutor::new());
        let mut builder = match version {
            Version::One => builder.http1_only(),
            Version::Two => builder.http2_only(),
            Version::Any => builder,
        };
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(Some(self.idle_timeout.max(HANDSHAKE_TIMEOUT)))
            .max_buf_size(BUFFER);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(MAX_STREAMS)
            .max_send_buf_size(MAX_STREAM_BUFFER)
            .max_header_list_size(MAX_HEADERS)
            .keep_alive_interval(Some(self.idle_timeout))
            .keep_alive_timeout(PING_TIMEOUT);
        builder
    }
}

/// Serves the requests of a connection until it ends. `flush` is called whenever there is nothing more
/// to write.
async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut flush: impl FnMut(&mut Context<'_>) + Send,
    client: Client,
    version: Version,
    server: &Server,
) {
    let front = Arc::clone(&server.front);
    let running = TaskTracker::new();
    let requested = Arc::new(Notify::new());
    let stats = client.send_buffer.clone().into_stats();
    let _watched = front.gateway.borrow().as_ref().map(|it| it.uplink().watch(client.addr, stats));
    let stall_watch = client.stall_watch.clone();
    let max_check_interval = client.stall_timeout.min(server.idle_timeout);
    let draining = client.gateway.draining();
    let gateway = client.gateway.clone();
    let metrics = front.metrics.clone();
    let service = service_fn({
        let running = running.clone();
        let requested = Arc::clone(&requested);
        move |request: hyper::Request<Incoming>| {
            let (front, client) = (Arc::clone(&front), client.clone());
            let token = running.token();
            requested.notify_one();
            async move {
                let response = front.respond(client, request).await;
                // The body holds the token, so that the request counts until its last byte. Unlike
                // `map_frame`, `map_err` keeps the length of a body.
                let response = response.map(|body| {
                    body.map_err(move |error| {
                        let _running = &token;
                        error
                    })
                });
                Ok::<_, std::convert::Infallible>(response)
            }
        }
    });
    let builder = server.builder(version);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let mut checks = interval(CHECK_INTERVAL);
    let mut last_active = Instant::now();
    let mut is_idle = false;
    let mut closing_since = None;
    let mut _drain_guard = None;
    // The connection belongs to this run of the shard service. A client that kept it open would be
    // refused for as long, also when the service has started again.
    let mut ending = std::pin::pin!(async {
        tokio::select! {
            () = server.stop.cancelled() => {}
            () = draining.cancelled() => {}
        }
    });
    loop {
        let driven = poll_fn(|cx| {
            let ended = connection.as_mut().poll(cx);
            if ended.is_pending() {
                flush(cx);
            }
            ended
        });
        tokio::select! {
            ended = driven => {
                if let Err(error) = ended {
                    tracing::debug!(target: "nsn::http", %error, "connection closed");
                    if let Some(reason) = violation(&*error) {
                        metrics.count_refused(reason);
                    }
                }
                return;
            }
            now = checks.tick() => {
                let now = now.into_std();
                if stall_watch.check(now) {
                    // Dropping the connection ends its responses and frees their memory.
                    return tracing::debug!(target: "nsn::http", "client reads too slowly");
                }
                if !running.is_empty() {
                    // No response can stall earlier, and each check costs nearly as much as a piece.
                    let pause = stall_watch.time_left(now).min(max_check_interval).max(CHECK_INTERVAL);
                    checks.reset_after(pause);
                    last_active = now + pause - CHECK_INTERVAL;
                } else if closing_since.is_some_and(|since| now - since >= HANDSHAKE_TIMEOUT) {
                    // The client does not answer the goodbye.
                    return;
                } else if closing_since.is_none() && now - last_active >= server.idle_timeout {
                    closing_since = Some(now);
                    connection.as_mut().graceful_shutdown();
                } else if closing_since.is_none() {
                    // Nothing can stall before the next request, and most connections of a relay are idle.
                    is_idle = true;
                    checks.reset_after(server.idle_timeout.saturating_sub(last_active.elapsed()));
                }
            }
            () = requested.notified(), if is_idle => {
                is_idle = false;
                last_active = Instant::now();
                checks.reset();
            }
            () = &mut ending, if closing_since.is_none() => {
                // A body ends before a slow client has taken its last bytes from the connection.
                let is_sending = !running.is_empty() && stall_watch.has_streamed();
                _drain_guard = is_sending.then(|| gateway.delay_drain());
                closing_since = Some(Instant::now());
                checks.reset();
                connection.as_mut().graceful_shutdown();
            }
        }
    }
}

/// How a client has violated the protocol, if the connection ended for that reason.
fn violation(error: &(dyn Error + 'static)) -> Option<&'static str> {
    let error = error.downcast_ref::<hyper::Error>()?;
    if error.is_parse_too_large() {
        Some("headers_too_large")
    } else if error.is_parse() {
        Some("malformed")
    } else {
        // Errors of h2 that are not from the socket: invalid frames, and floods of valid ones.
        let source = error.source()?;
        (!source.is::<io::Error>()).then_some("http2")
    }
}
