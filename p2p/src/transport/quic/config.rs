//! Configuration of sockets, TLS and QUIC.

use super::runtime::Supervised;
use crate::{Identity, IdleTimeouts, RunError, nat::RelayedSocket};
use nsn_base::{ResetSecrets, Tasks, address::any_port_towards};
use quinn::{
    Endpoint, EndpointConfig, TransportConfig, VarInt, VarIntBoundsExceeded,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
    rustls,
};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
};

/// Maximum number of concurrent streams that a peer may open, as in libp2p-quic.
pub(super) const MAX_STREAMS: u32 = 256;

/// The limit until the peer has half as many open at once. quinn reserves 90 bytes for each stream that it allows.
/// It also keeps the buffers of ended streams for as many, so that each takes 450 bytes after some hours.
pub(super) const FIRST_STREAMS: u32 = 48;

/// Flow control in bytes: unread data of one stream, unread data of a connection, and sent data
/// that is not acknowledged. With a round trip of 100 ms they allow 10 and 20 MB/s. Worst case: 256
/// connections * (2 + 2) MiB = 1 GiB.
const STREAM_WINDOW: u32 = 1 << 20;
const RECEIVE_WINDOW: u32 = 2 << 20;
const SEND_WINDOW: u64 = 2 << 20;

/// Connection attempts that wait for a decision, and the bytes that are buffered for one of them (a
/// first flight takes less than 4 KiB) and for all.
const MAX_INCOMING: usize = 1024;
const INCOMING_BYTES: u64 = 16 << 10;
const ALL_INCOMING_BYTES: u64 = 4 << 20;

/// TLS and QUIC configuration of all endpoints.
pub(super) struct Settings {
    server: quinn::ServerConfig,
    client: quinn::ClientConfig,
    identity: Identity,
    runtime: Arc<Supervised>,
}

impl Settings {
    /// Creates the configuration with a certificate from the node's key.
    pub(super) fn new(
        identity: &Identity,
        idle_timeouts: IdleTimeouts,
        tasks: &Tasks,
    ) -> Result<Self, RunError> {
        let keypair = identity.keypair();
        fn setup<E: std::error::Error + Send + Sync + 'static>(source: E) -> RunError {
            RunError::Setup { what: "QUIC", source: Box::new(source) }
        }
        let transport = Arc::new(transport(idle_timeouts).map_err(setup)?);
        let mut tls = libp2p_tls::make_server_config(keypair).map_err(setup)?;
        tls.key_log = Arc::new(rustls::NoKeyLog {});
        // libp2p does not resume sessions.
        tls.send_tls13_tickets = 0;
        let tls = QuicServerConfig::try_from(tls).map_err(setup)?;
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(tls));
        server
            .transport_config(transport.clone())
            // A client goes on when its NAT assigns another port or its address changes. Limits
            // keep counting the connection under its first address.
            .migration(true)
            .max_incoming(MAX_INCOMING)
            .incoming_buffer_size(INCOMING_BYTES)
            .incoming_buffer_size_total(ALL_INCOMING_BYTES);

        let mut tls = libp2p_tls::make_client_config(keypair, None).map_err(setup)?;
        tls.key_log = Arc::new(rustls::NoKeyLog {});
        tls.resumption = rustls::client::Resumption::disabled();
        let tls = QuicClientConfig::try_from(tls).map_err(setup)?;
        let mut client = quinn::ClientConfig::new(Arc::new(tls));
        client.transport_config(transport);
        let runtime = Arc::new(Supervised::new(tasks));
        Ok(Self { server, client, identity: identity.clone(), runtime })
    }

    /// The secrets of the endpoint that listens on `addr`. Other endpoints have random ones, since their
    /// ports do not outlast a restart.
    pub(super) fn resets(&self, addr: SocketAddr) -> ResetSecrets {
        ResetSecrets::derive(self.identity.keypair(), &format!("nsn overlay {addr}"))
    }

    pub(super) fn client(&self) -> quinn::ClientConfig {
        self.client.clone()
    }

    /// Creates an endpoint that listens on `addr`, and returns its socket as well. Requires a tokio
    /// runtime.
    pub(super) fn listening(&self, addr: SocketAddr) -> io::Result<(Endpoint, UdpSocket)> {
        let socket = socket(addr)?;
        let clone = socket.try_clone()?;
        let mut config = endpoint_config();
        self.resets(socket.local_addr()?).apply(&mut config);
        Ok((Endpoint::new(config, Some(self.server.clone()), socket, self.runtime.clone())?, clone))
    }

    /// Creates an endpoint that listens on a relayed address at a TURN server. Requires a tokio
    /// runtime.
    pub(super) fn relayed(&self, socket: RelayedSocket) -> io::Result<Endpoint> {
        let (server, socket) = (Some(self.server.clone()), Arc::new(socket));
        Endpoint::new_with_abstract_socket(endpoint_config(), server, socket, self.runtime.clone())
    }

    /// Creates an endpoint for dialling addresses of the family of `to`. Requires a tokio runtime.
    pub(super) fn dialling(&self, to: SocketAddr) -> io::Result<Endpoint> {
        Endpoint::new(endpoint_config(), None, socket(any_port_towards(to))?, self.runtime.clone())
    }
}

fn endpoint_config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    config.supported_versions(vec![1]);
    config
}

fn transport(idle_timeouts: IdleTimeouts) -> Result<TransportConfig, VarIntBoundsExceeded> {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .max_concurrent_bidi_streams(VarInt::from_u32(FIRST_STREAMS))
        .datagram_receive_buffer_size(None)
        .keep_alive_interval(Some(idle_timeouts.quic_keep_alive))
        .max_idle_timeout(Some(idle_timeouts.quic_idle.try_into()?))
        .allow_spin(false)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW))
        .send_window(SEND_WINDOW);
    Ok(transport)
}

fn socket(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() {
        // Each configured listen address is for its own family.
        socket.set_only_v6(true)?;
    }
    socket.bind(&addr.into())?;
    Ok(socket.into())
}
