//! Checks whether the HTTPS address of another node takes connections.
//!
//! A node proves its own port by IP address, so it cannot see that its name leads elsewhere. The check opens a TCP
//! connection and sends nothing.

use std::{io, net::SocketAddr, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use libp2p::{Multiaddr, multiaddr::Protocol};
use nsn_base::{
    AddressPolicy,
    resolver::{ResolveError, Resolver},
};
use tokio::{net::TcpStream, time::timeout};

/// Timeout of a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of a name's addresses that are tried.
const MAX_ADDRESSES: usize = 4;

/// Whether `addr`, from a service record, takes connections. `None` if this node cannot tell: it has no name
/// server, or no route to an address that `policy` allows.
pub(super) async fn is_open(addr: &Multiaddr, policy: AddressPolicy) -> Option<bool> {
    let mut parts = addr.iter();
    let host = match parts.next()? {
        Protocol::Ip4(ip) => ip.to_string(),
        Protocol::Ip6(ip) => ip.to_string(),
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => name.into_owned(),
        _ => return None,
    };
    let Protocol::Tcp(port) = parts.next()? else { return None };
    let sockets = match Resolver::for_peers().sockets(&host, port).await {
        Ok(sockets) => sockets,
        Err(ResolveError::NotFound) => return Some(false),
        Err(ResolveError::NoAnswer | ResolveError::Busy) => return None,
    };

    let allowed = sockets.into_iter().filter(|socket| policy.allows_ip(socket.ip()));
    let mut attempts: FuturesUnordered<_> = allowed.take(MAX_ADDRESSES).map(connect).collect();
    let mut verdict = None;
    while let Some(result) = attempts.next().await {
        match result {
            Ok(()) => return Some(true),
            Err(error) if is_local(&error) => {}
            Err(_) => verdict = Some(false),
        }
    }
    verdict
}

async fn connect(socket: SocketAddr) -> io::Result<()> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(socket)).await?.map(drop)
}

/// Whether an attempt has failed on this machine, and so says nothing about the other one.
fn is_local(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, TimedOut};
    !matches!(error.kind(), ConnectionRefused | HostUnreachable | TimedOut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn port_is_open_while_it_has_a_listener() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let addr = format!("/dns4/localhost/tcp/{port}/tls/http").parse().unwrap();

        assert_eq!(is_open(&addr, AddressPolicy::Any).await, Some(true));
        assert_eq!(is_open(&addr, AddressPolicy::Global).await, None, "a forbidden address");
        drop(listener);
        assert_eq!(is_open(&addr, AddressPolicy::Any).await, Some(false));
    }
}
