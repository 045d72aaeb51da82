//! The address policy, and helpers that take multiaddrs apart.

use crate::{Multiaddr, PeerId};
use libp2p::{core::ConnectedPoint, multiaddr::Protocol};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// Longest address that is stored, in bytes of its binary form. A QUIC address with a PeerId takes
/// about 60, a long DNS name 255 more.
pub const MAX_ADDRESS_BYTES: usize = 320;

/// Which addresses may be dialled, stored and passed on. A listen address that the policy allows
/// counts as reachable from outside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AddressPolicy {
    /// Only globally routable IPs, and DNS names, whose resolved IPs are checked when dialling. For
    /// public networks.
    #[default]
    Global,
    /// Any IP that can be dialled, including loopback and private ones, and in-process addresses.
    /// For dev and local chains.
    Any,
}

impl AddressPolicy {
    /// Whether the address may be dialled, stored or passed on. False for circuit addresses; see
    /// [`Self::allows_circuit`].
    pub fn allows(self, addr: &Multiaddr) -> bool {
        if addr.len() > MAX_ADDRESS_BYTES || is_circuit(addr) {
            return false;
        }
        let mut protocols = addr.iter();
        let host_allowed = match protocols.next() {
            Some(Protocol::Ip4(ip)) => self.allows_ip(ip.into()),
            Some(Protocol::Ip6(ip)) => self.allows_ip(ip.into()),
            Some(Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_)) => true,
            Some(Protocol::Memory(port)) => return self == Self::Any && port != 0,
            _ => false,
        };
        let port = match protocols.next() {
            Some(Protocol::Tcp(port) | Protocol::Udp(port)) => port,
            _ => 0,
        };
        host_allowed && port != 0
    }

    /// Whether this is a circuit address that may be stored and passed on: the policy must allow
    /// the address of its relay.
    pub fn allows_circuit(self, addr: &Multiaddr) -> bool {
        addr.len() <= MAX_ADDRESS_BYTES
            && CircuitAddr::parse(addr).is_some_and(|circuit| self.allows(&circuit.relay_addr))
    }

    /// Whether an IP may be dialled, stored or passed on.
    pub fn allows_ip(self, ip: IpAddr) -> bool {
        // A link-local IPv6 address cannot be dialled without the interface, which no address names.
        let is_scoped = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        if ip.is_unspecified() || ip.is_multicast() || is_scoped {
            return false;
        }
        match self {
            Self::Any => true,
            Self::Global => match canonical_ip(ip) {
                IpAddr::V4(ip) => global_v4(ip),
                IpAddr::V6(ip) => global_v6(ip),
            },
        }
    }
}

/// The IPv4 address for which an IPv6 address stands, or else the address itself. That applies to mapped
/// addresses, and to those that DNS64 makes with the well-known prefix `64:ff9b::/96` (RFC 6052).
pub fn canonical_ip(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V6(v6) => match v6.octets() {
            [0, 0x64, 0xff, 0x9b, 0, 0, 0, 0, 0, 0, 0, 0, a, b, c, d] => [a, b, c, d].into(),
            _ => ip.to_canonical(),
        },
        IpAddr::V4(_) => ip,
    }
}

/// Whether the IANA special-purpose registry lists the address as globally reachable.
/// `Ipv4Addr::is_global` is unstable.
fn global_v4(ip: Ipv4Addr) -> bool {
    let [a, b, c, _] = ip.octets();
    let shared = a == 100 && (64..128).contains(&b);
    let protocols = a == 192 && b == 0 && c == 0;
    let benchmarking = a == 198 && (b == 18 || b == 19);
    let reserved = a >= 240;
    !(a == 0
        || ip.is_loopback()
        || ip.is_private()
        || ip.is_link_local()
        || ip.is_documentation()
        || shared
        || protocols
        || benchmarking
        || reserved)
}

/// Global unicast (2000::/3) except documentation, benchmarking, ORCHID and 6to4, whose embedded
/// IPv4 address could be private.
fn global_v6(ip: Ipv6Addr) -> bool {
    let [a, b, ..] = ip.segments();
    let unicast = a & 0xe000 == 0x2000;
    let documentation = (a == 0x2001 && b == 0x0db8) || (a == 0x3fff && b < 0x1000);
    let protocols = a == 0x2001 && b < 0x0200;
    let six_to_four = a == 0x2002;
    unicast && !documentation && !protocols && !six_to_four
}

/// Which side opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The peer opened it.
    Inbound,
    /// This node opened it.
    Outbound,
}

impl Direction {
    /// The metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Inbound => "inbound",
            Self::Outbound => "outbound",
        }
    }
}

/// The address without its trailing `/p2p/...`. A circuit address keeps the PeerId of its relay.
pub fn strip_peer_id(addr: &Multiaddr) -> Multiaddr {
    let mut relayed = is_circuit(addr);
    let rest = addr.iter().take_while(|part| match part {
        Protocol::P2pCircuit => {
            relayed = false;
            true
        }
        Protocol::P2p(_) => relayed,
        _ => true,
    });
    rest.collect()
}

/// Whether this is a circuit address.
pub fn is_circuit(addr: &Multiaddr) -> bool {
    addr.iter().any(|part| matches!(part, Protocol::P2pCircuit))
}

/// Whether the address begins with a domain name. False for circuit addresses, whose name is that of the
/// relay.
pub fn has_name(addr: &Multiaddr) -> bool {
    let is_name = matches!(
        addr.iter().next(),
        Some(Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_) | Protocol::Dnsaddr(_))
    );
    is_name && !is_circuit(addr)
}

/// The parts of a circuit address: `<relay_addr>/p2p/<relay>/p2p-circuit[/p2p/<peer>]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CircuitAddr {
    /// Address of the relay, without its PeerId.
    pub relay_addr: Multiaddr,
    /// The relay.
    pub relay: PeerId,
    /// The peer at the other end, if the address names one.
    pub peer: Option<PeerId>,
}

impl CircuitAddr {
    /// Parses a circuit address; `None` for an address of any other form.
    pub fn parse(addr: &Multiaddr) -> Option<Self> {
        let mut relay_addr = Multiaddr::empty();
        let mut parts = addr.iter();
        let relay = loop {
            match parts.next()? {
                Protocol::P2p(relay) => break relay,
                part => relay_addr.push(part),
            }
        };
        if !matches!(parts.next()?, Protocol::P2pCircuit) {
            return None;
        }
        let peer = match parts.next() {
            None => None,
            Some(Protocol::P2p(peer)) => Some(peer),
            Some(_) => return None,
        };
        parts.next().is_none().then_some(Self { relay_addr, relay, peer })
    }
}

/// Returns the relay of a connection, if it is a circuit.
pub fn circuit_relay(endpoint: &ConnectedPoint) -> Option<PeerId> {
    let address = match endpoint {
        ConnectedPoint::Dialer { address, .. } => address,
        ConnectedPoint::Listener { local_addr, .. } => local_addr,
    };
    CircuitAddr::parse(address).map(|circuit| circuit.relay)
}

/// Circuit addresses of a peer, as reported by the directory or another peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CircuitHint {
    /// The peer at the other end of the circuits.
    pub peer: PeerId,
    /// Other than circuit addresses are ignored.
    pub addresses: Vec<Multiaddr>,
}

/// Whether the address uses a transport over UDP. False for circuit addresses.
pub fn is_udp(addr: &Multiaddr) -> bool {
    addr.iter().any(|part| matches!(part, Protocol::Udp(_))) && !is_circuit(addr)
}

/// The address to bind for sending to `to`: any address of its family, and any port.
pub fn any_port_towards(to: SocketAddr) -> SocketAddr {
    SocketAddr::new(if to.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() }, 0)
}

/// The address of QUIC on a socket: `/ip4/../udp/../quic-v1`.
pub fn quic_addr(socket: SocketAddr) -> Multiaddr {
    Multiaddr::from(socket.ip()).with(Protocol::Udp(socket.port())).with(Protocol::QuicV1)
}

/// The socket of a QUIC address, with or without a PeerId at its end; `None` for other addresses.
pub fn quic_socket(addr: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = addr.iter();
    let ip = match parts.next()? {
        Protocol::Ip4(ip) => ip.into(),
        Protocol::Ip6(ip) => ip.into(),
        _ => return None,
    };
    let (Protocol::Udp(port), Protocol::QuicV1) = (parts.next()?, parts.next()?) else {
        return None;
    };
    match (parts.next(), parts.next()) {
        (None | Some(Protocol::P2p(_)), None) => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}

/// The PeerId at the end of an address.
pub fn peer_of(addr: &Multiaddr) -> Option<PeerId> {
    match addr.iter().last()? {
        Protocol::P2p(peer) => Some(peer),
        _ => None,
    }
}

/// The IP that the address begins with. `None` for circuit addresses, whose IP is that of the
/// relay.
pub fn ip_of(addr: &Multiaddr) -> Option<IpAddr> {
    if is_circuit(addr) {
        return None;
    }
    match addr.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// Key for limits by IP address: an IPv4 address itself, or the /64 of an IPv6 address, the
/// smallest network that one customer gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SourcePrefix([u8; 8]);

impl SourcePrefix {
    /// The key of an IP address.
    pub fn from_ip(ip: IpAddr) -> Self {
        Self(match canonical_ip(ip) {
            IpAddr::V4(ip) => {
                let [a, b, c, d] = ip.octets();
                // In 0::/8, which is not assigned.
                [0, 0, 0, 0, a, b, c, d]
            }
            IpAddr::V6(ip) => {
                let [a, b, c, d, e, f, g, h, ..] = ip.octets();
                [a, b, c, d, e, f, g, h]
            }
        })
    }

    /// Its bytes, to hash it.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for SourcePrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [0, 0, 0, 0, a, b, c, d] => write!(f, "{}", Ipv4Addr::new(a, b, c, d)),
            prefix => {
                let bits = u128::from(u64::from_be_bytes(prefix)) << 64;
                write!(f, "{}/64", Ipv6Addr::from_bits(bits))
            }
        }
    }
}

/// The network of an IP address, used to require diversity: the /16 of an IPv4 address, the /32 of
/// an IPv6 address. An operator with many addresses usually has them in few such networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct IpGroup([u8; 4]);

impl IpGroup {
    /// The network of an IP address.
    pub fn from_ip(ip: IpAddr) -> Self {
        Self(match canonical_ip(ip) {
            IpAddr::V4(ip) => {
                let [a, b, ..] = ip.octets();
                [0, 0, a, b]
            }
            IpAddr::V6(ip) => {
                let [a, b, c, d, ..] = ip.octets();
                [a, b, c, d]
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn addr(s: &str) -> Multiaddr {
        s.parse().unwrap()
    }

    #[test]
    fn public_networks_take_only_global_addresses() {
        let policy = AddressPolicy::Global;
        for good in [
            "/ip4/8.8.8.8/tcp/9000",
            "/ip6/2606:4700::1/udp/9000/quic-v1",
            "/ip6/64:ff9b::8.8.8.8/tcp/9000",
            "/dns/a.org/tcp/1",
        ] {
            assert!(policy.allows(&addr(good)), "{good}");
        }
        for bad in [
            "/ip4/127.0.0.1/tcp/9000",
            "/ip4/10.0.0.1/tcp/9000",
            "/ip4/192.168.1.1/udp/9000/quic-v1",
            "/ip4/100.64.0.1/tcp/9000",
            "/ip4/169.254.0.1/tcp/9000",
            "/ip4/198.18.0.1/tcp/9000",
            "/ip4/203.0.113.1/tcp/9000",
            "/ip4/0.0.0.0/tcp/9000",
            "/ip4/8.8.8.8/tcp/0",
            "/ip6/::1/tcp/9000",
            "/ip6/fe80::1/tcp/9000",
            "/ip6/fd00::1/tcp/9000",
            "/ip6/::ffff:10.0.0.1/tcp/9000",
            "/ip6/2002:0a00:0001::1/tcp/9000",
            "/ip6/64:ff9b::10.0.0.1/tcp/9000",
            "/dnsaddr/a.org",
            "/memory/7",
            "/tcp/9000",
            "/ip4/8.8.8.8",
        ] {
            assert!(!policy.allows(&addr(bad)), "{bad}");
        }
    }

    #[test]
    fn dev_chains_take_any_usable_address() {
        let policy = AddressPolicy::Any;
        for good in ["/ip4/127.0.0.1/tcp/9000", "/ip6/::1/udp/9000/quic-v1", "/memory/7"] {
            assert!(policy.allows(&addr(good)), "{good}");
        }
        for bad in [
            "/ip4/0.0.0.0/tcp/9000",
            "/ip4/127.0.0.1/tcp/0",
            "/memory/0",
            "/ip4/224.0.0.1/tcp/1",
            "/ip6/fe80::1/tcp/9000",
        ] {
            assert!(!policy.allows(&addr(bad)), "{bad}");
        }
    }

    #[test]
    fn strip_removes_the_peer_id() {
        let peer = crate::identity::peer_id_of(&[1; 32]).unwrap();
        let with_peer = addr("/ip4/1.2.3.4/tcp/1").with(Protocol::P2p(peer));
        assert_eq!(strip_peer_id(&with_peer), addr("/ip4/1.2.3.4/tcp/1"));
        assert_eq!(ip_of(&with_peer), Some("1.2.3.4".parse().unwrap()));
    }

    #[test]
    fn circuit_address_names_relay_and_peer() {
        let [relay, peer] = [1, 2].map(|n| crate::identity::peer_id_of(&[n; 32]).unwrap());
        let at = "/ip4/8.8.8.8/udp/9000/quic-v1";
        let circuit = addr(&format!("{at}/p2p/{relay}/p2p-circuit"));
        let with_peer = circuit.clone().with(Protocol::P2p(peer));
        let parts = CircuitAddr { relay_addr: addr(at), relay, peer: Some(peer) };
        assert_eq!(CircuitAddr::parse(&with_peer), Some(parts.clone()));
        assert_eq!(CircuitAddr::parse(&circuit), Some(CircuitAddr { peer: None, ..parts }));
        assert_eq!(strip_peer_id(&with_peer), circuit);
        assert!(is_circuit(&with_peer) && !is_udp(&with_peer) && ip_of(&with_peer).is_none());
        for policy in [AddressPolicy::Global, AddressPolicy::Any] {
            assert!(policy.allows_circuit(&with_peer) && !policy.allows(&with_peer));
            assert!(!policy.allows_circuit(&addr(at)));
        }
        let private = addr(&format!("/ip4/10.0.0.1/tcp/1/p2p/{relay}/p2p-circuit"));
        assert!(!AddressPolicy::Global.allows_circuit(&private));
        for bad in [
            format!("{at}/p2p-circuit/p2p/{peer}"),
            format!("{at}/p2p/{relay}/p2p-circuit/p2p/{peer}/p2p-circuit"),
            format!("{at}/p2p/{relay}/p2p-circuit/tcp/1"),
            format!("/memory/1/p2p/{relay}/tcp/1/p2p-circuit"),
        ] {
            let bad = addr(&bad);
            assert_eq!(CircuitAddr::parse(&bad), None, "{bad}");
            assert!(!AddressPolicy::Any.allows(&bad) && !AddressPolicy::Any.allows_circuit(&bad));
        }
    }

    #[test]
    fn quic_addresses_and_sockets_map_one_to_one() {
        let peer = crate::identity::peer_id_of(&[1; 32]).unwrap();
        for socket in ["8.8.8.8:9003", "[2606:4700::1]:1"] {
            let socket = socket.parse().unwrap();
            let named = quic_addr(socket).with(Protocol::P2p(peer));
            assert_eq!(quic_socket(&quic_addr(socket)), Some(socket));
            assert_eq!((quic_socket(&named), peer_of(&named)), (Some(socket), Some(peer)));
        }
        for other in ["/ip4/8.8.8.8/tcp/1", "/dns/a.org/udp/1/quic-v1", "/ip4/8.8.8.8/udp/1"] {
            assert_eq!(quic_socket(&addr(other)), None, "{other}");
        }
        let circuit = quic_addr("8.8.8.8:1".parse().unwrap()).with(Protocol::P2p(peer));
        assert_eq!(quic_socket(&circuit.with(Protocol::P2pCircuit)), None);
    }

    #[test]
    fn addresses_of_one_network_share_a_key() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let same = |a, b| {
            (
                SourcePrefix::from_ip(ip(a)) == SourcePrefix::from_ip(ip(b)),
                IpGroup::from_ip(ip(a)) == IpGroup::from_ip(ip(b)),
            )
        };
        assert_eq!(same("8.8.8.8", "8.8.8.9"), (false, true));
        assert_eq!(same("8.8.8.8", "8.9.8.8"), (false, false));
        assert_eq!(same("8.8.8.8", "::ffff:8.8.8.8"), (true, true));
        assert_eq!(same("8.8.8.8", "64:ff9b::8.8.8.8"), (true, true));
        assert_eq!(same("2606:4700::1", "2606:4700::2"), (true, true));
        assert_eq!(same("2606:4700::1", "2606:4700:1::1"), (false, true));
        assert_eq!(same("2606:4700::1", "2606:4701::1"), (false, false));
    }

    proptest! {
        #[test]
        fn no_address_is_both_direct_and_circuit(bytes: Vec<u8>) {
            let Ok(addr) = Multiaddr::try_from(bytes) else { return Ok(()) };
            let policy = AddressPolicy::Any;
            prop_assert!(!(policy.allows(&addr) && policy.allows_circuit(&addr)));
            prop_assert!(!is_circuit(&strip_peer_id(&addr)) || is_circuit(&addr));
        }

        #[test]
        fn any_policy_allows_all_that_global_allows(ip: [u8; 16], v4: bool) {
            let ip: IpAddr = if v4 {
                <[u8; 4]>::try_from(&ip[..4]).unwrap().into()
            } else {
                ip.into()
            };
            if AddressPolicy::Global.allows_ip(ip) {
                prop_assert!(AddressPolicy::Any.allows_ip(ip));
                prop_assert!(!ip.is_loopback());
            }
        }
    }
}
