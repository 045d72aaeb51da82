//! Which addresses of the block network a node names, and which of a peer it uses. Pure: no clock or I/O.

use std::{collections::BTreeSet, net::IpAddr};

use libp2p::{Multiaddr, multiaddr::Protocol};
use nsn_base::address::{ip_of, is_circuit, strip_peer_id};
use nsn_p2p::{AddressPolicy, BlockAddrs};
use sc_network::config::{NetworkConfiguration, NonReservedPeerMode};

use crate::discovery::first_peers::overlay_addr;

/// Default port of the block network.
const DEFAULT_PORT: u16 = 30333;

/// Maximum number of a peer's IP addresses at which that port is tried.
const MAX_GUESSED_IPS: usize = 2;

/// What the operator's options permit this node to say about its place in the block network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Exposure {
    /// `--reserved-only`: it names no address, and uses none.
    ReservedOnly,
    /// It names exactly these: those of `--public-addr`, or none with `--in-peers 0`.
    Fixed(Vec<Multiaddr>),
    /// It names these listeners at the IP addresses that its overlay advertises.
    Listeners(Vec<Multiaddr>),
}

impl Exposure {
    pub(crate) fn of(config: &NetworkConfiguration) -> Self {
        let convert =
            |addrs: &[sc_network::Multiaddr]| addrs.iter().filter_map(overlay_addr).collect();
        let set = &config.default_peers_set;

        if set.non_reserved_mode == NonReservedPeerMode::Deny {
            Self::ReservedOnly
        } else if config.default_peers_set_num_full <= set.out_peers {
            Self::Fixed(Vec::new())
        } else if config.public_addresses.is_empty() {
            Self::Listeners(convert(&config.listen_addresses))
        } else {
            Self::Fixed(convert(&config.public_addresses))
        }
    }

    /// The addresses to name. `advertised` are the overlay's proven or configured addresses, so no other IP
    /// address becomes known. `open` are the running listeners, with the ports that the system has chosen.
    pub(super) fn addrs(&self, advertised: &[Multiaddr], open: &[Multiaddr]) -> Vec<Multiaddr> {
        let addrs: BTreeSet<_> = match self {
            Self::ReservedOnly => BTreeSet::new(),
            Self::Fixed(addrs) => addrs.iter().map(strip_peer_id).collect(),
            Self::Listeners(configured) => {
                let at =
                    |ip| configured.iter().chain(open).filter_map(move |it| listener_at(it, ip));
                direct_ips(advertised).into_iter().flat_map(at).collect()
            }
        };
        addrs.into_iter().filter(is_dialable).collect()
    }
}

/// The addresses at which the block network should dial a peer. `advertised` are those of its overlay.
///
/// A peer that cannot be asked is tried at the default port, where the SDK listens with plain TCP on a
/// validator, and with WebSocket on other nodes.
pub(super) fn usable_addrs(
    answer: BlockAddrs,
    advertised: &[Multiaddr],
    policy: AddressPolicy,
) -> Vec<Multiaddr> {
    let mut addrs: Vec<_> = match answer {
        BlockAddrs::Named(addrs) => addrs.iter().map(strip_peer_id).collect(),
        BlockAddrs::Unsupported => {
            let ips = direct_ips(advertised).into_iter().filter(|ip| !ip.is_loopback());
            let plain = ips
                .take(MAX_GUESSED_IPS)
                .map(|ip| Multiaddr::from(ip).with(Protocol::Tcp(DEFAULT_PORT)));
            plain.flat_map(|addr| [addr.clone(), addr.with(Protocol::Ws("/".into()))]).collect()
        }
    };
    addrs.retain(|addr| is_dialable(addr) && policy.allows(addr));
    addrs
}

fn direct_ips(addrs: &[Multiaddr]) -> BTreeSet<IpAddr> {
    addrs.iter().filter(|addr| !is_circuit(addr)).filter_map(ip_of).collect()
}

/// The address of a listener at `ip`; `None` if it is restricted to another interface or family.
fn listener_at(listener: &Multiaddr, ip: IpAddr) -> Option<Multiaddr> {
    let local = ip_of(listener)?;
    let is_covered = local == ip || (local.is_unspecified() && local.is_ipv4() == ip.is_ipv4());
    strip_peer_id(listener).replace(0, |_| is_covered.then(|| ip.into()))
}

/// Whether an address has a port and a transport that full nodes dial.
fn is_dialable(addr: &Multiaddr) -> bool {
    let transport: Vec<_> = addr.iter().skip(1).collect();
    matches!(
        transport.as_slice(),
        [Protocol::Tcp(1..)] | [Protocol::Tcp(1..), Protocol::Ws(_) | Protocol::Wss(_)]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADVERTISED: &str =
        "/ip4/1.2.3.4/udp/9000/quic-v1 /ip4/1.2.3.4/tcp/9000 /ip4/5.5.5.5/tcp/1/p2p-circuit";

    fn addrs(text: &str) -> Vec<Multiaddr> {
        text.split_whitespace().map(|addr| addr.parse().unwrap()).collect()
    }

    fn named(listeners: &str, edit: impl FnOnce(&mut NetworkConfiguration)) -> Vec<Multiaddr> {
        let mut config = NetworkConfiguration::new_local();
        config.listen_addresses = listeners.split(' ').map(|it| it.parse().unwrap()).collect();
        edit(&mut config);
        Exposure::of(&config).addrs(&addrs(ADVERTISED), &[])
    }

    #[test]
    fn listener_is_named_with_its_port_and_transport() {
        let listeners = "/ip6/::/tcp/7/ws /ip4/0.0.0.0/tcp/7/ws /ip4/0.0.0.0/udp/7/webrtc-direct /ip4/0.0.0.0/tcp/0";
        assert_eq!(named(listeners, |_| ()), addrs("/ip4/1.2.3.4/tcp/7/ws"));
    }

    #[test]
    fn hidden_node_names_nothing() {
        let any = "/ip4/0.0.0.0/tcp/7";
        assert_eq!(
            named("/ip4/10.0.0.1/tcp/7 /ip4/127.0.0.1/tcp/7 /ip4/9.9.9.9/tcp/7", |_| ()),
            []
        );
        assert_eq!(
            named(any, |it| it.default_peers_set.non_reserved_mode = NonReservedPeerMode::Deny),
            []
        );
        assert_eq!(
            named(any, |it| it.default_peers_set_num_full = it.default_peers_set.out_peers),
            []
        );
    }

    #[test]
    fn node_behind_a_proxy_names_only_the_proxy() {
        let proxy = "/dns/proxy.example/tcp/443/wss";
        let named =
            named("/ip4/0.0.0.0/tcp/7", |it| it.public_addresses.push(proxy.parse().unwrap()));
        assert_eq!(named, addrs(proxy));
    }

    #[test]
    fn only_peers_that_cannot_be_asked_get_the_default_port() {
        let usable = |answer| usable_addrs(answer, &addrs(ADVERTISED), AddressPolicy::Global);
        assert_eq!(
            usable(BlockAddrs::Unsupported),
            addrs("/ip4/1.2.3.4/tcp/30333 /ip4/1.2.3.4/tcp/30333/ws")
        );
        assert_eq!(usable(BlockAddrs::Named(Vec::new())), []);

        let answer = addrs("/ip4/10.0.0.1/tcp/7 /ip4/1.2.3.4/udp/7 /ip4/1.2.3.4/tcp/7");
        assert_eq!(usable(BlockAddrs::Named(answer)), addrs("/ip4/1.2.3.4/tcp/7"));
    }
}
