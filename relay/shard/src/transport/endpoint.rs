//! QUIC endpoints of servers and clients.

use super::{
    ServerSettings,
    socket::{buffer_size, socket, sockets},
    steering::{SocketIds, Steering},
};
use futures::future::select_all;
use libp2p::identity::Keypair;
use nsn_base::ResetSecrets;
use quinn::{Endpoint, EndpointConfig, Incoming, TokioRuntime, VarInt};
use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::Arc,
};

/// The sockets of a server. Each has its own endpoint, with a task that receives packets. All
/// packets of a connection reach the same one, also if the client's address changes.
pub struct Listeners {
    endpoints: Vec<Endpoint>,
    buffer: usize,
}

impl Listeners {
    /// Binds `config.sockets` sockets.
    ///
    /// # Errors
    /// If the address is in use or does not belong to this machine.
    pub fn bind(
        config: &ServerSettings,
        tls: &quinn::ServerConfig,
        identity: &Keypair,
    ) -> io::Result<Self> {
        let (sockets, steering) =
            sockets(config.listen_addr, config.socket_buffer, config.sockets)?;
        let sizes = sockets.iter().map(buffer_size).collect::<io::Result<Vec<_>>>()?;
        let endpoints = (0..).zip(sockets).map(|(index, socket)| {
            steered_endpoint(socket, index, steering, tls.clone(), identity)
        });
        Ok(Self {
            endpoints: endpoints.collect::<io::Result<_>>()?,
            buffer: sizes.into_iter().min().unwrap_or(0),
        })
    }

    /// Size of the smallest buffer of a socket, in bytes. The system may have granted less than
    /// `config.socket_buffer`.
    pub fn buffer_size(&self) -> usize {
        self.buffer
    }

    /// The listen address with the actual port.
    ///
    /// # Errors
    /// If the system does not name it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.endpoints.first().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }

    /// The next incoming connection; `None` if a socket has failed.
    pub async fn accept(&self) -> Option<Incoming> {
        select_all(self.endpoints.iter().map(|endpoint| Box::pin(endpoint.accept()))).await.0
    }

    /// Closes all connections with `code` and `reason`, and accepts no more.
    pub fn close(&self, code: VarInt, reason: &[u8]) {
        for endpoint in &self.endpoints {
            endpoint.close(code, reason);
        }
    }

    /// Waits until all connections are closed and their peers notified.
    pub async fn wait_idle(&self) {
        for endpoint in &self.endpoints {
            endpoint.wait_idle().await;
        }
    }
}

/// Creates the endpoint on the server's socket with this index.
///
/// The keys for connection ids and reset tokens are derived from the node's key. A restarted server
/// can thus send valid stateless resets for connections of the killed process, and viewers
/// reconnect without waiting for their idle timeout.
fn steered_endpoint(
    socket: UdpSocket,
    index: u32,
    steering: Steering,
    server: quinn::ServerConfig,
    identity: &Keypair,
) -> io::Result<Endpoint> {
    let mut config = EndpointConfig::default();
    let resets = ResetSecrets::derive(identity, &format!("nsn shards {}", socket.local_addr()?));
    resets.apply(&mut config);
    // The sockets of one address share the secrets, but each accepts only its own ids.
    config.cid_generator(move || Box::new(SocketIds::new(resets.ids(), steering, index)));
    Endpoint::new(config, Some(server), socket, Arc::new(TokioRuntime))
}

/// A client endpoint, for IPv6 and IPv4 if the system supports both.
///
/// # Errors
/// If the system provides no UDP socket.
pub fn client_endpoint(buffer: usize) -> io::Result<Endpoint> {
    let any_v6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    let any_v4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    endpoint(socket(any_v6, buffer).or_else(|_| socket(any_v4, buffer))?)
}

/// A client endpoint on `socket`.
///
/// # Errors
/// If the system refuses to use the socket.
pub fn endpoint(socket: UdpSocket) -> io::Result<Endpoint> {
    Endpoint::new(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::{SERVER_NAME, Windows, client_config, server_config};
    use std::time::{Duration, Instant};

    async fn connect(viewer: &Endpoint, addr: SocketAddr, server: &Keypair) -> quinn::Connection {
        let (key, peer) = (Keypair::generate_ed25519(), server.public().to_peer_id());
        let config = client_config(&key, peer, Windows::SHARDS, Duration::from_secs(30)).unwrap();
        viewer.connect_with(config, addr, SERVER_NAME).unwrap().await.unwrap()
    }

    fn serve(addr: SocketAddr, sockets: usize, identity: &Keypair) -> io::Result<Listeners> {
        let config = ServerSettings::for_tests(addr, sockets);
        Listeners::bind(&config, &server_config(identity, &config).unwrap(), identity)
    }

    /// A runtime that ends like a killed process, without closing its connections.
    fn process() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restarted_server_resets_all_old_connections() {
        const VIEWERS: usize = 100;
        let identity = Keypair::generate_ed25519();
        let first = process();
        let listeners = {
            let _inside = first.enter();
            serve((Ipv4Addr::LOCALHOST, 0).into(), 2, &identity).unwrap()
        };
        let addr = listeners.local_addr().unwrap();
        first.spawn(async move {
            let mut open = Vec::new();
            while let Some(incoming) = listeners.accept().await {
                open.push(incoming.await.unwrap());
            }
        });

        let viewer = client_endpoint(64 * 1024).unwrap();
        let mut connections = Vec::new();
        for _ in 0..VIEWERS {
            connections.push(connect(&viewer, addr, &identity).await);
        }
        first.shutdown_background();

        let second = process();
        let _inside = second.enter();
        let start = Instant::now();
        let _listeners = loop {
            // The first server's sockets are closed with their last tasks.
            match serve(addr, 3, &identity) {
                Ok(listeners) => break listeners,
                Err(error) => assert!(start.elapsed() < Duration::from_secs(5), "{error}"),
            }
            tokio::task::yield_now().await;
        };
        // Any further packet of a viewer is answered with a valid reset. An acknowledgement in
        // flight may have caused one already.
        for connection in &connections {
            let request = async {
                let (mut send, _receive) = connection.open_bi().await?;
                send.write_all(b"are you there?").await.map_err(|_| quinn::ConnectionError::Reset)
            };
            assert!(matches!(request.await, Ok(()) | Err(quinn::ConnectionError::Reset)));
        }
        let closed = futures::future::join_all(connections.iter().map(|open| open.closed()));
        let ends = tokio::time::timeout(Duration::from_secs(5), closed).await.unwrap();
        assert!(ends.iter().all(|end| *end == quinn::ConnectionError::Reset), "{ends:?}");
        second.shutdown_background();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn viewer_with_new_address_keeps_its_connection() {
        let identity = Keypair::generate_ed25519();
        let listeners = serve((Ipv4Addr::LOCALHOST, 0).into(), 2, &identity).unwrap();
        assert_eq!(listeners.endpoints.len(), 2);
        let listen_addr = listeners.local_addr().unwrap();
        tokio::spawn(async move {
            while let Some(incoming) = listeners.accept().await {
                // From then on the viewer uses an id of the server.
                if !incoming.remote_address_validated() {
                    incoming.retry().unwrap();
                    continue;
                }
                tokio::spawn(async move {
                    let connection = incoming.await.unwrap();
                    while let Ok((mut send, mut receive)) = connection.accept_bi().await {
                        send.write_all(&receive.read_to_end(100).await.unwrap()).await.unwrap();
                        send.finish().unwrap();
                    }
                });
            }
        });
        let new_socket = || socket((Ipv4Addr::LOCALHOST, 0).into(), 64 * 1024).unwrap();
        for _ in 0..5 {
            let viewer = endpoint(new_socket()).unwrap();
            let connection = connect(&viewer, listen_addr, &identity).await;
            // By address, every second port would lead to the other socket.
            for _ in 0..5 {
                let echo = async {
                    let (mut send, mut receive) = connection.open_bi().await.unwrap();
                    send.write_all(b"are you there?").await.unwrap();
                    send.finish().unwrap();
                    receive.read_to_end(100).await.unwrap()
                };
                let echo = tokio::time::timeout(Duration::from_secs(5), echo).await;
                assert_eq!(echo.unwrap(), b"are you there?");
                viewer.rebind(new_socket()).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn shared_address_rejects_other_services() {
        let identity = Keypair::generate_ed25519();
        let first = serve((Ipv4Addr::LOCALHOST, 0).into(), 3, &identity).unwrap();
        let listen_addr = first.local_addr().unwrap();
        assert_eq!(first.endpoints.len(), 3);
        assert!(first.endpoints.iter().all(|socket| socket.local_addr().unwrap() == listen_addr));
        for sockets in [1, 3] {
            let error = serve(listen_addr, sockets, &identity).err().unwrap();
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse, "{sockets}");
        }
        // The system may choose any of the sockets; each has a server.
        let server = tokio::spawn(async move {
            let mut open = Vec::new();
            for _ in 0..10 {
                open.push(first.accept().await.unwrap().await.unwrap());
            }
            open
        });
        let mut connected = Vec::new();
        for _ in 0..10 {
            let viewer = client_endpoint(64 * 1024).unwrap();
            connected.push(connect(&viewer, listen_addr, &identity).await);
        }
        assert_eq!(server.await.unwrap().len(), 10);
    }
}
