//! Overlay addresses that chain peers exchange, and those of a chain specification.
//!
//! A new node behind a router knows the port of its overlay, but no external address until overlay
//! peers have dialled it. So it also names its ports with an unspecified IP. The peer that asked
//! replaces it by the address at which it reaches the node in the block network.

use std::net::{Ipv4Addr, Ipv6Addr};

use codec::{Decode as _, Encode as _};
use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};
use nsn_p2p::AddressPolicy;
use sc_service::ChainSpec;

/// Maximum number of addresses that a node names, or that are used of an answer.
const MAX_ADDRS: usize = 16;

/// Name of the property of a chain specification that lists overlay bootnodes.
const SPEC_PROPERTY: &str = "overlayBootnodes";

/// The property `overlayBootnodes` of a chain specification is invalid.
#[derive(Debug, thiserror::Error)]
#[error(
    "the chain specification's property {SPEC_PROPERTY} is invalid: {0}; list addresses such as /dns/boot.example.org/udp/9000/quic-v1/p2p/PEER_ID"
)]
pub(crate) struct SpecError(serde_json::Error);

/// The overlay bootnodes of a chain specification: the list `overlayBootnodes` in its properties.
///
/// # Errors
/// If the property is no list of addresses.
pub(crate) fn bootnodes_of_spec(spec: &dyn ChainSpec) -> Result<Vec<Multiaddr>, SpecError> {
    let listed = spec.properties().remove(SPEC_PROPERTY);
    listed.map_or(Ok(Vec::new()), |list| serde_json::from_value(list).map_err(SpecError))
}

/// Encodes an answer to a chain peer: a list of binary addresses, in SCALE.
pub(super) fn encode_answer(addrs: &[Multiaddr]) -> Vec<u8> {
    addrs.iter().map(Multiaddr::to_vec).collect::<Vec<_>>().encode()
}

/// Decodes an answer. Skips addresses of unknown protocols.
pub(super) fn decode_answer(mut bytes: &[u8]) -> Option<Vec<Multiaddr>> {
    let addrs = Vec::<Vec<u8>>::decode(&mut bytes).ok()?;
    Some(addrs.into_iter().filter_map(|addr| Multiaddr::try_from(addr).ok()).collect())
}

/// The addresses that a node names to its chain peers. `external` and `listen` are those of its
/// overlay, `chain` its external addresses in the block network.
pub(super) fn own_addrs(
    external: &[Multiaddr],
    listen: &[Multiaddr],
    chain: &[Multiaddr],
    policy: AddressPolicy,
) -> Vec<Multiaddr> {
    let any = [Multiaddr::from(Ipv4Addr::UNSPECIFIED), Multiaddr::from(Ipv6Addr::UNSPECIFIED)];
    let shared = listen.iter().filter(|addr| !is_loopback(addr));
    let at = |hosts: &[Multiaddr]| -> Vec<Multiaddr> {
        let pairs = shared.clone().flat_map(|addr| hosts.iter().map(move |host| (addr, host)));
        pairs.filter_map(|(addr, host)| at_host_of(addr, host)).collect()
    };
    let allowed = at(chain).into_iter().chain(external.iter().cloned());
    distinct(at(&any).into_iter().chain(allowed.filter(|addr| policy.allows(addr))))
}

/// The addresses in the answer of `peer` that the overlay can dial, with its PeerId. `chain` are
/// its known addresses in the block network.
pub(super) fn dialable_addrs(
    answer: impl IntoIterator<Item = Multiaddr>,
    peer: PeerId,
    chain: &[Multiaddr],
    policy: AddressPolicy,
) -> Vec<Multiaddr> {
    let complete = |addr: Multiaddr| match addr.iter().next() {
        Some(Protocol::Ip4(Ipv4Addr::UNSPECIFIED) | Protocol::Ip6(Ipv6Addr::UNSPECIFIED)) => {
            chain.iter().filter_map(|host| at_host_of(&addr, host)).collect()
        }
        _ => vec![addr],
    };
    let addrs = answer.into_iter().take(MAX_ADDRS).flat_map(complete);
    let addrs = addrs.filter(|addr| policy.allows(addr));
    distinct(addrs.filter_map(|addr| addr.with_p2p(peer).ok()))
}

/// `addr` with the IP or name of `host` in place of its IP; `None` if they differ in the family.
fn at_host_of(addr: &Multiaddr, host: &Multiaddr) -> Option<Multiaddr> {
    let mut parts = addr.iter();
    let host = match (parts.next()?, host.iter().next()?) {
        (Protocol::Ip4(_), host @ (Protocol::Ip4(_) | Protocol::Dns(_) | Protocol::Dns4(_)))
        | (Protocol::Ip6(_), host @ (Protocol::Ip6(_) | Protocol::Dns(_) | Protocol::Dns6(_))) => {
            host
        }
        _ => return None,
    };
    Some(std::iter::once(host).chain(parts).collect())
}

fn is_loopback(addr: &Multiaddr) -> bool {
    match addr.iter().next() {
        Some(Protocol::Ip4(ip)) => ip.is_loopback(),
        Some(Protocol::Ip6(ip)) => ip.is_loopback(),
        _ => false,
    }
}

/// The first [`MAX_ADDRS`] different addresses.
fn distinct(addrs: impl Iterator<Item = Multiaddr>) -> Vec<Multiaddr> {
    let mut kept = Vec::new();
    for addr in addrs {
        if kept.len() < MAX_ADDRS && !kept.contains(&addr) {
            kept.push(addr);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn addrs(texts: &[&str]) -> Vec<Multiaddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn released_answer_keeps_its_bytes() {
        let addrs = addrs(&["/ip4/8.8.8.8/tcp/1"]);
        let bytes = [1 << 2, 8 << 2, 4, 8, 8, 8, 8, 6, 0, 1];
        assert_eq!(encode_answer(&addrs), bytes);
        assert_eq!(decode_answer(&bytes), Some(addrs));
    }

    #[test]
    fn private_addresses_become_ports_on_public_chains() {
        let listen = addrs(&[
            "/ip4/127.0.0.1/udp/9000/quic-v1",
            "/ip4/10.0.0.5/udp/9000/quic-v1",
            "/ip4/172.17.0.1/udp/9000/quic-v1",
            "/ip4/10.0.0.5/tcp/9000",
        ]);
        let named = own_addrs(&[], &listen, &[], AddressPolicy::Global);
        assert_eq!(named, addrs(&["/ip4/0.0.0.0/udp/9000/quic-v1", "/ip4/0.0.0.0/tcp/9000"]));

        let chain = addrs(&["/ip4/1.2.3.4/tcp/30333", "/ip4/10.0.0.5/tcp/30333"]);
        let named = own_addrs(&[], &listen, &chain, AddressPolicy::Global);
        assert_eq!(named[2..], addrs(&["/ip4/1.2.3.4/udp/9000/quic-v1", "/ip4/1.2.3.4/tcp/9000"]));
    }

    #[test]
    fn loopback_addresses_are_named_on_test_chains() {
        let listen = addrs(&["/ip4/127.0.0.1/udp/9000/quic-v1"]);
        assert_eq!(own_addrs(&listen, &listen, &[], AddressPolicy::Any), listen);
        assert!(own_addrs(&listen, &listen, &[], AddressPolicy::Global).is_empty());
    }

    #[test]
    fn unspecified_address_is_completed_by_the_chain_address() {
        let peer = PeerId::random();
        let answer = addrs(&["/ip4/0.0.0.0/udp/9000/quic-v1", "/ip6/::/tcp/9001"]);
        let chain = addrs(&["/ip4/1.2.3.4/tcp/30333", "/dns/boot.example/tcp/30333/ws"]);
        let found = |chain: &[Multiaddr]| {
            dialable_addrs(answer.clone(), peer, chain, AddressPolicy::Global)
        };
        let expected = [
            "/ip4/1.2.3.4/udp/9000/quic-v1",
            "/dns/boot.example/udp/9000/quic-v1",
            "/dns/boot.example/tcp/9001",
        ];
        let expected = expected.map(|text| format!("{text}/p2p/{peer}"));
        assert_eq!(found(&chain), addrs(&expected.each_ref().map(String::as_str)));
        assert!(found(&[]).is_empty());
    }

    #[test]
    fn forbidden_addresses_and_those_of_other_peers_are_dropped() {
        let (peer, other) = (PeerId::random(), PeerId::random());
        let foreign = format!("/ip4/1.2.3.4/tcp/1/p2p/{other}");
        let answer = addrs(&[&foreign, "/dnsaddr/films.example", "/ip4/10.0.0.1/tcp/1"]);
        assert!(dialable_addrs(answer, peer, &[], AddressPolicy::Global).is_empty());
    }

    proptest! {
        #[test]
        fn answers_give_few_allowed_addresses(
            ports in prop::collection::vec((any::<[u8; 4]>(), any::<u16>()), 0..100),
        ) {
            let peer = PeerId::random();
            let answer = ports.into_iter().map(|(ip, port)| {
                Multiaddr::from(Ipv4Addr::from(ip)).with(Protocol::Tcp(port))
            });
            let found = dialable_addrs(answer, peer, &[], AddressPolicy::Global);
            prop_assert!(found.len() <= MAX_ADDRS);
            for mut addr in found {
                prop_assert_eq!(addr.pop(), Some(Protocol::P2p(peer)));
                prop_assert!(AddressPolicy::Global.allows(&addr));
            }
        }
    }
}
