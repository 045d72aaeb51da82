//! A QUIC connection of a viewer: the handshake, then one task per request.

use super::{
    Handshake, LOG_PREFIX_SPAN, Shared, pressure::CROWDED_IDLE_DIVISOR, request,
    send_buffer::SendBuffer, viewer::ViewerState,
};
use crate::{
    error::Refusal,
    pacing,
    quota::{ClientId, Slot},
    transport,
    wire::{Code, RequestReceiver, ResponseSender},
};
use libp2p::PeerId;
use prometheus_endpoint::{Gauge, U64};
use quinn::{Connection, ConnectionError, Incoming};
use std::{
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tracing::Instrument;

/// Default `max_ack_delay` of a QUIC peer (RFC 9000, 18.2).
const MAX_ACK_DELAY: Duration = Duration::from_millis(25);

/// Maximum wait for the data in flight before a connection is closed.
const MAX_IN_FLIGHT_WAIT: Duration = Duration::from_millis(400);

impl Shared {
    /// A slot for a request from this address.
    pub(super) fn admit_request(&self, ip: IpAddr) -> Result<Slot, Refusal> {
        self.admission.admit_request(ip, self.config.requests_per_source)
    }
}

/// Counts one in a gauge until dropped.
pub(super) struct GaugeGuard(Gauge<U64>);

impl GaugeGuard {
    pub(super) fn new(gauge: &Gauge<U64>) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Completes the handshake of a refused connection, and closes it with a code and a reason.
pub(super) async fn refuse(
    incoming: Incoming,
    handshake: Handshake,
    within: Duration,
    code: Code,
    reason: Vec<u8>,
) {
    let connected = timeout(within, incoming).await;
    drop(handshake);
    if let Ok(Ok(connection)) = connected {
        connection.close(code.into(), &reason);
        connection.closed().await;
    }
}

/// Accepts one connection and serves it until it is closed.
pub(super) async fn serve(incoming: Incoming, handshake: Handshake, shared: Arc<Shared>) {
    let addr = incoming.remote_address();
    let connected = timeout(shared.config.handshake_timeout, incoming).await;
    drop(handshake);
    let connection = match connected {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => {
            tracing::debug!(target: "nsn::shards", %addr, %error, "handshake failed");
            return shared.count(Refusal::Handshake);
        }
        Err(_) => {
            tracing::debug!(target: "nsn::shards", %addr, "handshake timed out");
            return shared.count(Refusal::Handshake);
        }
    };
    let Some(peer) = transport::remote_peer_id(&connection) else {
        connection.close(Refusal::Handshake.code().into(), b"no identity");
        return shared.count(Refusal::Handshake);
    };
    if shared.reputation.is_banned(&peer) {
        tracing::debug!(target: "nsn::shards", %peer, %addr, "connection of a banned peer closed");
        connection.close(Refusal::Banned.code().into(), b"banned");
        return shared.count(Refusal::Banned);
    }
    let span = tracing::debug_span!(
        target: "nsn::shards",
        LOG_PREFIX_SPAN,
        name = %format_args!("connection peer={peer}")
    );
    serve_viewer(connection, peer, addr, shared).instrument(span).await;
}

async fn serve_viewer(connection: Connection, peer: PeerId, addr: SocketAddr, shared: Arc<Shared>) {
    let _counted = GaugeGuard::new(&shared.metrics.viewer_connections);
    tracing::debug!(target: "nsn::shards", %addr, "viewer connected");
    let score = shared.reputation.score(&peer);
    let weight = pacing::weight(score, shared.config.known_weight);
    let client = if score.is_some() { ClientId::Bound(peer) } else { ClientId::at(addr.ip()) };
    let (watched, acks) = (connection.clone(), AtomicU64::new(0));
    let path = shared.uplink.watch(addr.ip(), move || {
        let quinn::ConnectionStats { udp_tx, frame_rx, path, .. } = watched.stats();
        let acknowledged = udp_tx.bytes.saturating_sub(path.lost_bytes);
        let stats = pacing::PathStats {
            acknowledged,
            lost: path.lost_packets,
            rtt: path.rtt,
            min_rtt: path.min_rtt,
        };
        // Only after a new acknowledgement: the last round trip of a vanished viewer would hide a queue.
        (acks.swap(frame_rx.acks, Relaxed) != frame_rx.acks).then_some(stats)
    });
    let mut viewer = ViewerState::new(peer, Some(addr.ip()), client, weight);
    viewer.send_buffer =
        Some(SendBuffer::new(connection.clone(), path.is_some(), shared.config.send_window));
    let _left = viewer.left.get_or_insert_default().clone().drop_guard();
    let viewer = Arc::new(viewer);
    if shared.is_returning(&peer) {
        viewer.set_served();
    }
    let error = serve_requests(&connection, addr.ip(), &viewer, &shared).await;
    if viewer.was_served() {
        shared.remember(peer);
    }
    tracing::debug!(target: "nsn::shards", reason = %error, "connection closed");
}

async fn serve_requests(
    connection: &Connection,
    ip: IpAddr,
    viewer: &Arc<ViewerState>,
    shared: &Arc<Shared>,
) -> ConnectionError {
    let mut requests = JoinSet::new();
    let (mut last_request, idle_timeout) = (Instant::now(), shared.config.idle_timeout);
    let mut last_check = last_request;
    loop {
        // While connections are scarce, a viewer that was not served yet is closed earlier.
        let is_new = !viewer.was_served() && !viewer.client.is_bound();
        let next_check = if is_new {
            last_request.max(last_check) + idle_timeout / CROWDED_IDLE_DIVISOR
        } else {
            last_request + idle_timeout
        };
        tokio::select! {
            stream = connection.accept_bi() => {
                let (mut send, mut receive) = match stream {
                    Ok(stream) => stream,
                    Err(error) => {
                        // The acknowledgement of a last byte may arrive together with the close.
                        let ending = async { while requests.join_next().await.is_some() {} };
                        let _ = timeout(MAX_IN_FLIGHT_WAIT, ending).await;
                        return error;
                    }
                };
                match shared.admit_request(ip) {
                    Ok(slot) => {
                        let (viewer, shared) = (Arc::clone(viewer), Arc::clone(shared));
                        let request = request::RequestHandler::new(
                            ResponseSender::Quic(send),
                            RequestReceiver::Quic(receive),
                            viewer,
                            shared,
                            slot,
                        );
                        requests.spawn(request.over(connection).serve());
                    }
                    // The request is not read: a reset with a code is the cheapest refusal.
                    Err(refusal) => {
                        last_request = Instant::now();
                        shared.count(refusal);
                        let _ = receive.stop(Code::Busy.into());
                        let _ = send.reset(Code::Busy.into());
                    }
                }
            }
            // The panic hook has reported a panic, and the stream was reset with code 10.
            Some(_) = requests.join_next(), if !requests.is_empty() => {
                last_request = Instant::now();
            }
            // An empty packet now and then keeps a connection alive for QUIC, so requests are what
            // counts.
            () = sleep_until(next_check), if requests.is_empty() && !idle_timeout.is_zero() => {
                last_check = Instant::now();
                let is_scarce = is_new && shared.admission.is_crowded();
                if is_scarce || last_check >= last_request + idle_timeout {
                    connection.close(Code::Ok.into(), b"idle timeout: no requests");
                    return connection.closed().await;
                }
            }
            // Nothing is in flight, so this viewer can move to another relay at once.
            () = shared.draining.cancelled(), if requests.is_empty() => break,
            () = shared.aborted.cancelled() => {
                requests.shutdown().await;
                last_request = Instant::now();
                break;
            }
        }
    }
    // quinn sends no close while the congestion window is full, and ignores acknowledgements after
    // `close`. So wait for the data in flight.
    let in_flight_wait =
        (connection.rtt() + MAX_ACK_DELAY).saturating_mul(2).min(MAX_IN_FLIGHT_WAIT);
    sleep_until(last_request + in_flight_wait).await;
    connection.close(Code::ShuttingDown.into(), &shared.close_reason());
    connection.closed().await
}
