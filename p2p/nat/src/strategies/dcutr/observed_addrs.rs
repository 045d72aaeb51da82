//! Observed addresses of this node.

use crate::{
    Multiaddr,
    address::{ip_of, is_udp},
};
use nsn_base::sync::lock;
use std::sync::{Arc, Mutex};

/// Maximum number of addresses offered for hole punching; 100 bytes each. A node has one per
/// transport and network.
const MAX_ADDRS: usize = 8;

#[derive(Clone, Debug)]
struct ObservedAddr {
    addr: Multiaddr,
    /// Whether the address is confirmed as reachable.
    is_confirmed: bool,
}

/// Observed addresses, the latest first. Cheap to clone. The lock is never held across an await.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedAddrs(Arc<Mutex<Vec<ObservedAddr>>>);

impl ObservedAddrs {
    /// Adds an address. Returns whether it is the first one with this IP address and transport.
    /// Further ports do not count, since a symmetric NAT uses a different one for each peer.
    pub(super) fn add(&self, addr: &Multiaddr, is_confirmed: bool) -> bool {
        let key = |addr: &Multiaddr| (ip_of(addr), is_udp(addr));
        let mut addrs = lock(&self.0);
        let is_new = !addrs.iter().any(|known| key(&known.addr) == key(addr));
        let was_confirmed = addrs.iter().any(|known| known.addr == *addr && known.is_confirmed);
        addrs.retain(|known| known.addr != *addr);
        if addrs.len() >= MAX_ADDRS {
            // Replace another port of the same IP address and transport. Otherwise the ports of a
            // symmetric NAT would displace the only address of another transport, which would count
            // as new again.
            let is_replaceable =
                |known: &ObservedAddr| !known.is_confirmed && key(&known.addr) == key(addr);
            let last = addrs.iter().rposition(is_replaceable);
            let last = last.or_else(|| addrs.iter().rposition(|known| !known.is_confirmed));
            addrs.remove(last.unwrap_or(MAX_ADDRS - 1));
        }
        addrs.insert(
            0,
            ObservedAddr { addr: addr.clone(), is_confirmed: is_confirmed || was_confirmed },
        );
        is_new
    }

    /// Removes an address that is no longer reachable.
    pub(super) fn withdraw(&self, addr: &Multiaddr) {
        lock(&self.0).retain(|known| known.addr != *addr);
    }

    /// Removes unconfirmed addresses after a network change. Confirmed ones are checked by
    /// dial-backs.
    pub(super) fn clear_unconfirmed(&self) {
        lock(&self.0).retain(|known| known.is_confirmed);
    }

    pub(super) fn list(&self) -> Vec<Multiaddr> {
        lock(&self.0).iter().map(|known| known.addr.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_port_of_each_transport_is_new() {
        let addrs = ObservedAddrs::default();
        let udp = |port: u16| format!("/ip4/8.8.8.8/udp/{port}/quic-v1").parse().unwrap();
        let tcp: Multiaddr = "/ip4/8.8.8.8/tcp/1".parse().unwrap();
        assert!(addrs.add(&udp(1), false) && addrs.add(&tcp, false));
        assert!(!addrs.add(&udp(2), false) && !addrs.add(&udp(1), false));
        assert_eq!(addrs.list(), [udp(1), udp(2), tcp.clone()]);
        for port in 3..100 {
            addrs.add(&udp(port), false);
        }
        assert_eq!(addrs.list().len(), MAX_ADDRS);
        assert!(
            addrs.list().contains(&tcp) && !addrs.add(&tcp, false),
            "the only TCP address remains"
        );
        addrs.clear_unconfirmed();
        assert!(addrs.list().is_empty() && addrs.add(&udp(1), false));
    }

    #[test]
    fn confirmed_addresses_survive_a_network_change() {
        let addrs = ObservedAddrs::default();
        let [tcp, udp] =
            ["tcp/1", "udp/1/quic-v1"].map(|port| format!("/ip4/8.8.8.8/{port}").parse().unwrap());
        addrs.add(&tcp, true);
        addrs.add(&udp, false);
        addrs.add(&tcp, false);
        addrs.clear_unconfirmed();
        assert_eq!(addrs.list(), std::slice::from_ref(&tcp));
        addrs.withdraw(&tcp);
        assert!(addrs.list().is_empty());
    }
}
