//! Listening on the configured addresses.

use super::OverlaySwarm;
use crate::{Config, Multiaddr, RunError, address::ip_of};
use libp2p::{TransportError, multiaddr::Protocol};
use nsn_base::error_chain::causes;
use nsn_base::host;
use socket2::{Domain, Socket, Type};
use std::{io, net::SocketAddr};

/// Listens on all addresses. Skips `/ip6/::` on a machine without IPv6 if there are others, so that
/// the default addresses and a copied configuration work there too.
pub(super) fn listen_on_all(swarm: &mut OverlaySwarm, config: &Config) -> Result<(), RunError> {
    let mut has_free_port = false;
    for address in usable(&config.listen, host::has_ipv6()) {
        // If another node has the first port, it is about to bind the others.
        if has_free_port {
            listen(swarm, &with_free_port(address))?;
            continue;
        }
        match listen(swarm, address) {
            Err(RunError::Listen { source, .. })
                if config.free_port_if_taken && is_port_taken(&source) =>
            {
                tracing::warn!(target: "nsn::overlay", "the port of {address} is taken; the overlay listens on a free port instead");
                listen(swarm, &with_free_port(address))?;
                has_free_port = true;
            }
            result => result?,
        }
    }
    Ok(())
}

fn is_port_taken(error: &io::Error) -> bool {
    let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    causes(error).any(|cause| cause.downcast_ref().is_some_and(is_in_use))
}

/// The same address with port 0, for which the system chooses a port.
fn with_free_port(address: &Multiaddr) -> Multiaddr {
    let parts = address.iter().map(|part| match part {
        Protocol::Tcp(_) => Protocol::Tcp(0),
        Protocol::Udp(_) => Protocol::Udp(0),
        part => part,
    });
    parts.collect()
}

fn usable(addresses: &[Multiaddr], has_ipv6: bool) -> Vec<&Multiaddr> {
    let is_any_ipv6 =
        |address: &Multiaddr| ip_of(address).is_some_and(|ip| ip.is_ipv6() && ip.is_unspecified());
    if has_ipv6 || addresses.iter().all(is_any_ipv6) {
        return addresses.iter().collect();
    }
    let (skipped, usable): (Vec<_>, Vec<_>) = addresses.iter().partition(|addr| is_any_ipv6(addr));
    if !skipped.is_empty() {
        tracing::info!(target: "nsn::overlay", "this machine has no IPv6: the overlay listens on IPv4 only");
    }
    usable
}

fn listen(swarm: &mut OverlaySwarm, address: &Multiaddr) -> Result<(), RunError> {
    let failed = |source| RunError::Listen { address: address.clone(), source };
    if let Some(tcp) = tcp_of(address) {
        check_port(tcp).map_err(failed)?;
    }
    match swarm.listen_on(address.clone()) {
        Ok(_) => Ok(()),
        Err(TransportError::Other(source)) => Err(failed(source)),
        Err(TransportError::MultiaddrNotSupported(_)) => Err(failed(io::Error::new(
            io::ErrorKind::Unsupported,
            "unsupported transport in this address",
        ))),
    }
}

/// Fails if another process listens on this TCP address. libp2p binds TCP with `SO_REUSEPORT`: a
/// second node of the same user would get no error, and half of the connections.
fn check_port(address: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        // As libp2p does. Otherwise `[::]` would include the IPv4 addresses, whose port this node
        // may listen on already.
        socket.set_only_v6(true)?;
    }
    // Connections of a node that has just ended do not hold the port.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(1)
}

/// The socket address of a TCP address with a fixed port.
fn tcp_of(address: &Multiaddr) -> Option<SocketAddr> {
    let ip = ip_of(address)?;
    match address.iter().nth(1)? {
        Protocol::Tcp(port) if port != 0 => Some((ip, port).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_ipv6_is_skipped_without_ipv6() {
        let both = Config::default().listen;
        assert_eq!(usable(&both, true), both.iter().collect::<Vec<_>>());
        let (ipv4, ipv6): (Vec<_>, Vec<_>) =
            both.iter().cloned().partition(|addr| ip_of(addr).is_some_and(|ip| ip.is_ipv4()));
        assert_eq!((ipv4.len(), ipv6.len()), (2, 2));
        assert_eq!(usable(&both, false), ipv4.iter().collect::<Vec<_>>());
        // Nothing else is left to listen on, so binding them must report the error.
        assert_eq!(usable(&ipv6, false), ipv6.iter().collect::<Vec<_>>());
    }
}
