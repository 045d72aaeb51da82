//! Sockets, TLS and QUIC settings of shard connections, for server and client.
//!
//! Certificates carry the libp2p TLS extension, so a connection authenticates the `PeerId` of both
//! sides. The crypto provider is always aws-lc-rs, in `libp2p_tls` too. Session keys are never
//! logged.

mod congestion;
mod endpoint;
mod reuseport;
mod socket;
mod steering;
mod tls;
mod unacknowledged;

pub use congestion::Congestion;
pub use endpoint::{Listeners, client_endpoint, endpoint};
pub use socket::socket;
pub use tls::Cipher;
pub use unacknowledged::on_release;

use crate::wire::ALPN;
use bytes::Bytes;
use libp2p::{PeerId, identity::Keypair};
use quinn::{
    AckFrequencyConfig, Connection, IdleTimeout, TransportConfig, VarInt,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// Why a TLS configuration could not be created.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The certificate could not be generated from the node's key.
    #[error("cannot create a certificate from the node's key")]
    Certificate(#[from] libp2p_tls::certificate::GenError),
    /// The provider lacks the cipher suite of QUIC's initial packets.
    #[error("the TLS library does not support QUIC's initial cipher suite")]
    Suite(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    /// The TLS library rejected the key or the cipher suites.
    #[error("cannot configure TLS")]
    Setup(#[from] rustls::Error),
}

/// QUIC settings of connections that this node accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Quic {
    /// Preferred cipher: `auto`, `aes128` or `chacha20`. `auto` is AES-128-GCM if the processor has
    /// instructions for it, else ChaCha20-Poly1305. Default: `auto`.
    #[schemars(with = "String")]
    pub cipher: Cipher,
    /// Congestion control: `loss_tolerant`, `cubic`, `bbr` or `new_reno`. `loss_tolerant` is CUBIC, but
    /// keeps its rate when packets are lost without a queue. `bbr` overfills the queues of routers.
    /// Default: `loss_tolerant`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub congestion: Congestion,
    /// UDP payload size of the first packets, in bytes, until path MTU discovery finds a larger
    /// one. From 1,200 to 1,472; more than 1,452, the maximum of IPv6 over Ethernet, counts as
    /// 1,452. Every path carries the default. Default: 1,200.
    pub initial_mtu: u16,
    /// Lets the system split several packets per call (generic segmentation offload). Default:
    /// true.
    pub segmentation_offload: bool,
    /// Number of packets per acknowledgement that viewers are asked for, if they support it. 0
    /// leaves it to the viewer, which then acknowledges every second packet. Default: 0.
    pub packets_per_ack: u32,
}

impl Default for Quic {
    fn default() -> Self {
        Self {
            cipher: Cipher::Auto,
            congestion: Congestion::default(),
            initial_mtu: 1200,
            segmentation_offload: true,
            packets_per_ack: 0,
        }
    }
}

/// Settings of the server's endpoint, taken from those of the service.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// UDP address to listen on.
    pub listen_addr: SocketAddr,
    /// Number of UDP sockets at this address; one on systems that cannot distribute packets among
    /// several.
    pub sockets: usize,
    /// Size of a socket's buffers in each direction, in bytes.
    pub socket_buffer: usize,
    /// Maximum concurrent requests per connection.
    pub max_streams: u32,
    /// Maximum unacknowledged data per connection, in bytes.
    pub send_window: u64,
    /// Time without traffic after which a connection is closed.
    pub idle_timeout: Duration,
    /// QUIC settings.
    pub quic: Quic,
}

#[cfg(test)]
impl ServerSettings {
    pub(crate) fn for_tests(listen_addr: SocketAddr, sockets: usize) -> Self {
        Self {
            listen_addr,
            sockets,
            socket_buffer: 64 * 1024,
            max_streams: 200,
            send_window: 1024 * 1024,
            idle_timeout: Duration::from_secs(30),
            quic: Quic::default(),
        }
    }
}

/// Configuration of the server's endpoint.
///
/// # Errors
/// If the certificate or the TLS configuration cannot be created.
pub fn server_config(
    identity: &Keypair,
    config: &ServerSettings,
) -> Result<quinn::ServerConfig, TlsError> {
    let mut tls = tls::server(identity, config.quic.cipher)?;
    tls.alpn_protocols = vec![ALPN.to_vec()];
    tls.key_log = Arc::new(rustls::NoKeyLog {});
    // Viewers use a new certificate for each connection and never resume sessions.
    tls.send_tls13_tickets = 0;
    let crypto = QuicServerConfig::try_from(tls)?;
    let mut quic = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    let sockets = u64::try_from(config.sockets.max(1)).unwrap_or(u64::MAX);
    quic.transport_config(Arc::new(server_transport(config)))
        // Bounds unaccepted connections: 1,024 of at most 64 KiB each at a socket, and 16 MiB at
        // all sockets together.
        .max_incoming(1024)
        .incoming_buffer_size(64 * 1024)
        .incoming_buffer_size_total(16 * 1024 * 1024 / sockets);
    Ok(quic)
}

/// Unread bytes of all requests of a connection that a server accepts.
pub const REQUEST_WINDOW: u32 = 64 * 1024;

/// Maximum UDP payload of IPv6 packets of 1,500 bytes. A larger first packet would be lost.
const MAX_INITIAL_MTU: u16 = 1452;

fn server_transport(config: &ServerSettings) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(config.max_streams))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        // Requests are at most 4 KiB. With 64 KiB per connection, 2,048 connections hold at most
        // 128 MiB of unread requests. A storage node that accepts an offer widens the connection's
        // window; that of a stream cannot be changed later.
        .stream_receive_window(VarInt::from_u32(Windows::SHARDS.stream))
        .receive_window(VarInt::from_u32(REQUEST_WINDOW))
        // Unacknowledged bytes of one connection. They are slices of bodies, which count against
        // `server.body_memory` until they are acknowledged, so this limits a single viewer.
        .send_window(config.send_window)
        .max_idle_timeout(idle(config.idle_timeout))
        .initial_mtu(config.quic.initial_mtu.min(MAX_INITIAL_MTU))
        .enable_segmentation_offload(config.quic.segmentation_offload);
    transport.congestion_controller_factory(config.quic.congestion.factory());
    if config.quic.packets_per_ack > 0 {
        let mut acks = AckFrequencyConfig::default();
        // The threshold is the number of packets that may go unacknowledged.
        acks.ack_eliciting_threshold(VarInt::from_u32(config.quic.packets_per_ack - 1));
        transport.ack_frequency_config(Some(acks));
    }
    transport
}

/// Splits data into segments of at most 1/16 of the connection's `send_window`.
///
/// quinn releases a segment's part of the window only when the whole segment is acknowledged. A
/// segment as long as the window would leave the path idle for one round trip each time, and a seek
/// would wait for all of it.
pub fn split_segments<T: FromIterator<Bytes>>(
    pieces: impl IntoIterator<Item = Bytes>,
    send_window: u64,
) -> T {
    // With a tiny window, a segment still holds a few packets.
    let longest = usize::try_from(send_window / 16).unwrap_or(usize::MAX).max(4096);
    let cut = |mut piece: Bytes| {
        std::iter::from_fn(move || {
            (!piece.is_empty()).then(|| piece.split_to(piece.len().min(longest)))
        })
    };
    pieces.into_iter().flat_map(cut).collect()
}

/// Flow control windows of a client connection: bytes received but not read yet.
#[derive(Clone, Copy, Debug)]
pub struct Windows {
    /// Per stream.
    pub stream: u32,
    /// For all streams together.
    pub connection: u32,
}

impl Windows {
    /// For whole shards: 4 MiB in flight per stream allow 320 Mbit/s at a round trip of 100 ms.
    pub const SHARDS: Self = Self { stream: 4 * 1024 * 1024, connection: 16 * 1024 * 1024 };
}

/// Configuration of a connection to `peer`, for viewers and relays.
///
/// # Errors
/// If the certificate or the TLS configuration cannot be created.
pub fn client_config(
    identity: &Keypair,
    peer: PeerId,
    windows: Windows,
    idle_timeout: Duration,
) -> Result<quinn::ClientConfig, TlsError> {
    let mut tls = libp2p_tls::make_client_config(identity, Some(peer))?;
    tls.alpn_protocols = vec![ALPN.to_vec()];
    tls.key_log = Arc::new(rustls::NoKeyLog {});
    tls.resumption = rustls::client::Resumption::disabled();
    let crypto = QuicClientConfig::try_from(tls)?;
    let mut quic = quinn::ClientConfig::new(Arc::new(crypto));
    quic.transport_config(Arc::new(client_transport(windows, idle_timeout)));
    Ok(quic)
}

fn client_transport(windows: Windows, idle_timeout: Duration) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        // Data accumulates only while it is not read.
        .stream_receive_window(VarInt::from_u32(windows.stream))
        .receive_window(VarInt::from_u32(windows.connection))
        .send_window(64 * 1024)
        .congestion_controller_factory(Congestion::default().factory())
        .max_idle_timeout(idle(idle_timeout));
    transport
}

/// Blobs that a storage node requests at a time from a client that offers a content. The client
/// holds them in memory: 16 MiB at most with shards of 1 MiB.
pub const OFFERED_STREAMS: u32 = 16;

/// Configuration of a connection to the storage node `peer`, which fetches contents from this side:
/// it may open streams.
///
/// # Errors
/// If the certificate or the TLS configuration cannot be created.
pub fn offering_config(
    identity: &Keypair,
    peer: PeerId,
    idle_timeout: Duration,
) -> Result<quinn::ClientConfig, TlsError> {
    // Of the node's responses and requests, none is longer than a few KiB.
    let windows = Windows { stream: 64 * 1024, connection: 1024 * 1024 };
    let mut quic = client_config(identity, peer, windows, idle_timeout)?;
    let mut transport = client_transport(windows, idle_timeout);
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(OFFERED_STREAMS))
        .send_window(Windows::SHARDS.connection.into());
    quic.transport_config(Arc::new(transport));
    Ok(quic)
}

/// Limits the timeout to the longest that QUIC can express.
fn idle(timeout: Duration) -> Option<IdleTimeout> {
    Some(IdleTimeout::try_from(timeout).unwrap_or_else(|_| VarInt::MAX.into()))
}

/// Server name for TLS, which requires one. It is not verified: the certificate authenticates a
/// PeerId.
pub const SERVER_NAME: &str = "nsn";

/// The authenticated PeerId of the other side.
pub fn remote_peer_id(connection: &Connection) -> Option<PeerId> {
    let chain = connection.peer_identity()?;
    let chain = chain.downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>().ok()?;
    let certificate = libp2p_tls::certificate::parse(chain.first()?).ok()?;
    Some(certificate.peer_id())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn segments_are_complete_and_bounded(
            pieces in prop::collection::vec(0usize..100_000, 0..8),
            window in 0u64..1_000_000,
        ) {
            let noise = Bytes::from(crate::noise::noise(pieces.iter().sum(), 1));
            let mut rest = noise.clone();
            let pieces: Vec<_> = pieces.into_iter().map(|len| rest.split_to(len)).collect();
            let segments: Vec<Bytes> = split_segments(pieces, window);
            let longest = usize::try_from(window / 16).unwrap().max(4096);
            prop_assert!(segments.iter().all(|segment| (1..=longest).contains(&segment.len())));
            prop_assert!(segments.concat() == noise);
        }
    }
}
