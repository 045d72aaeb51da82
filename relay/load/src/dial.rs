//! Client connections from any address of this machine.

use crate::Failure;
use libp2p::identity::Keypair;
use nsn_shard::{client::Address, pool::DialError, transport};
use quinn::{Connection, Endpoint};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::time::timeout;

/// Size of each socket buffer, in bytes; the system may allow less.
const SOCKET_BUFFER: usize = 4 * 1024 * 1024;
/// Idle timeout of a connection.
const IDLE: Duration = Duration::from_secs(30);

/// A UDP socket for viewer connections, each with its own key.
#[derive(Debug)]
pub struct Dialer {
    endpoint: Endpoint,
}

impl Dialer {
    /// Binds a socket to an address of this machine, which may be any of 127.0.0.0/8.
    ///
    /// # Errors
    /// If the address does not belong to this machine, or too many sockets are open.
    pub fn bind(source: IpAddr) -> io::Result<Self> {
        let socket = transport::socket(SocketAddr::new(source, 0), SOCKET_BUFFER)?;
        Ok(Self { endpoint: transport::endpoint(socket)? })
    }

    /// Connects as a new viewer, with a new key.
    ///
    /// # Errors
    /// If there is no answer in this time, or a different peer answers.
    pub async fn connect(
        &self,
        address: Address,
        within: Duration,
    ) -> Result<Connection, DialError> {
        let identity = Keypair::generate_ed25519();
        let windows = transport::Windows::SHARDS;
        let config = transport::client_config(&identity, address.peer, windows, IDLE)?;
        let addr = address.socket;
        let connecting = self
            .endpoint
            .connect_with(config, addr, transport::SERVER_NAME)
            .map_err(|source| DialError::Address { addr, source })?;
        match timeout(within, connecting).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(source)) => Err(DialError::Connection { addr, source }),
            Err(_) => Err(DialError::Timeout { addr, within }),
        }
    }
}

/// Connects as a new viewer, from a socket of its own on 127.0.0.1. The socket lives as long as the
/// connection.
pub async fn connect(address: Address) -> Result<Connection, Failure> {
    Ok(Dialer::bind(Ipv4Addr::LOCALHOST.into())?.connect(address, Duration::from_secs(10)).await?)
}
