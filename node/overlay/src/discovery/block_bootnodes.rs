//! Resolves the names of the block network's boot nodes and reserved nodes, and finds out why they fail.
//!
//! litep2p tries only the first address of a name, reads `/etc/resolv.conf` once, and knows no `/dnsaddr`.
//! So each configured name is resolved here again and again, and all its addresses become known addresses of
//! the block network. That reports no errors of its dials, so while it has no peer, this task tries the
//! addresses itself.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, future::join_all, stream};
use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};
use nsn_base::{
    address::{has_name, ip_of, strip_peer_id},
    clock::tick,
    failed_dials::{DialFault, DialTarget, FailedDials},
    resolver::{ResolveError, Resolver},
    uplink::has_route,
};
use sc_network::config::{MultiaddrWithPeerId, NetworkConfiguration};
use tokio::{net::TcpStream, time::timeout};

use crate::{
    chain::BlockNetwork,
    discovery::block_peers::block_addr,
    discovery::first_peers::{overlay_addr, overlay_id},
};

/// Interval of the lookups while the block network has a peer, and while it has none.
const INTERVAL: Duration = Duration::from_secs(30);
const INTERVAL_ALONE: Duration = Duration::from_secs(5);

/// Time for which the block network is left alone after the start, before its addresses are tried here.
const FIRST_DIALS: Duration = Duration::from_secs(4);

/// Timeout of a connection that tries an address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of configured addresses that are worked on at a time.
const PARALLEL: usize = 16;

/// The configured peers of the block network.
pub(crate) struct BlockBootnodes {
    blocks: BlockNetwork,
    nodes: Vec<MultiaddrWithPeerId>,
    failures: FailedDials,
}

impl BlockBootnodes {
    /// `local` is this node, which a chain specification may name too.
    pub(crate) fn new(
        blocks: BlockNetwork,
        config: &NetworkConfiguration,
        local: PeerId,
        failures: FailedDials,
    ) -> Self {
        let all = config.boot_nodes.iter().chain(&config.default_peers_set.reserved_nodes);
        let nodes = all.filter(|node| overlay_id(&node.peer_id) != Some(local)).cloned().collect();
        Self { blocks, nodes, failures }
    }

    /// Runs until it is dropped. Returns at once if no peer is configured.
    pub(crate) async fn run(&self) {
        let started = Instant::now();
        let mut resolved_at = None;
        while !self.nodes.is_empty() {
            let is_alone = self.forget_connected().await == Some(0);
            if is_alone || resolved_at.is_none_or(|at: Instant| at.elapsed() >= INTERVAL) {
                resolved_at = Some(Instant::now());
                let needs_trial = is_alone && started.elapsed() >= FIRST_DIALS;
                let nodes = stream::iter(&self.nodes);
                nodes.for_each_concurrent(PARALLEL, |node| self.update(node, needs_trial)).await;
                self.forget_connected().await;
            }
            tick(INTERVAL_ALONE).await;
        }
    }

    /// Forgets the failures of connected peers, and returns their number; `None` while the node stops.
    async fn forget_connected(&self) -> Option<usize> {
        let connected = self.blocks.sync.peers_info().await.ok()?;
        for peer in connected.iter().filter_map(|(peer, _)| overlay_id(peer)) {
            self.failures.forget_peer(&peer);
        }
        Some(connected.len())
    }

    async fn update(&self, node: &MultiaddrWithPeerId, needs_trial: bool) {
        let (Some(peer), Some(given)) = (overlay_id(&node.peer_id), overlay_addr(&node.multiaddr))
        else {
            return;
        };
        let target = DialTarget::new(peer, &given);
        let result = dialable_addrs(&given, peer).await;
        self.failures.record_resolution(&target, &result, Instant::now());

        let addrs = result.unwrap_or_default();
        let routed =
            addrs.iter().filter(|addr| has_name(&given) && ip_of(addr).is_none_or(has_route));
        for addr in routed.filter_map(block_addr) {
            self.blocks.network.add_known_address(node.peer_id, addr);
        }

        let trials = addrs.iter().filter(|_| needs_trial).map(|addr| async {
            let fault = try_addr(addr).await;
            self.failures.record(target.resolved_to(addr), fault, Instant::now());
        });
        join_all(trials).await;
    }
}

/// The addresses for which a configured one stands, without the PeerId. Those with TLS keep their name,
/// which the certificate has.
async fn dialable_addrs(given: &Multiaddr, peer: PeerId) -> Result<Vec<Multiaddr>, ResolveError> {
    let resolver = Resolver::for_settings();
    let listed = resolver.expand_dnsaddr(&given.clone().with(Protocol::P2p(peer))).await?;
    let resolve = |addr: Multiaddr| async move {
        let has_tls = addr.iter().any(|part| matches!(part, Protocol::Wss(_) | Protocol::Tls));
        if has_tls { Ok(vec![addr]) } else { resolver.multiaddrs(&addr).await }
    };
    let results = join_all(listed.iter().map(strip_peer_id).map(resolve)).await;

    let addrs: Vec<_> = results.iter().flatten().flatten().cloned().collect();
    match results.into_iter().find_map(Result::err) {
        Some(error) if addrs.is_empty() => Err(error),
        _ => Ok(addrs),
    }
}

/// Why an address has given no peer, as far as a TCP connection to it shows.
async fn try_addr(addr: &Multiaddr) -> DialFault {
    let first = match Resolver::for_settings().multiaddrs(addr).await {
        Ok(addrs) => addrs.iter().find_map(tcp_socket),
        Err(error) => return error.into(),
    };
    let Some(socket) = first else { return DialFault::NotAllowed };
    if !has_route(socket.ip()) {
        return DialFault::NoRoute;
    }
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(socket)).await {
        Ok(Ok(_)) => DialFault::Handshake,
        Ok(Err(error)) => (&error).into(),
        Err(_) => DialFault::Timeout,
    }
}

fn tcp_socket(addr: &Multiaddr) -> Option<SocketAddr> {
    match addr.iter().nth(1)? {
        Protocol::Tcp(port) => Some(SocketAddr::new(ip_of(addr)?, port)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    fn addr(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    #[tokio::test]
    async fn names_are_replaced_unless_a_certificate_needs_them() {
        for (given, expected) in [
            ("/dns4/localhost/tcp/1/ws", "/ip4/127.0.0.1/tcp/1/ws"),
            ("/dns4/localhost/tcp/1/wss", "/dns4/localhost/tcp/1/wss"),
            ("/ip4/1.2.3.4/tcp/1", "/ip4/1.2.3.4/tcp/1"),
        ] {
            assert_eq!(
                dialable_addrs(&addr(given), PeerId::random()).await,
                Ok(vec![addr(expected)])
            );
        }
    }

    #[tokio::test]
    async fn trial_tells_an_open_port_from_a_closed_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open =
            addr(&format!("/dns4/localhost/tcp/{}/wss", listener.local_addr().unwrap().port()));
        assert_eq!(try_addr(&open).await, DialFault::Handshake);
        assert_eq!(try_addr(&addr("/ip4/127.0.0.1/tcp/1")).await, DialFault::Refused);
    }
}
