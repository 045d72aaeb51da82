//! The kernel's IPv4 default routes, and what they show about a VPN.

use crate::{
    AddressPolicy,
    uplink::{IPV6_ADDRESSES, Uplink, source_towards},
};
use std::{
    fs,
    io::Read as _,
    net::{IpAddr, Ipv4Addr},
};

/// The kernel's main routing table as text.
pub const ROUTES: &str = "/proc/net/route";

/// Maximum number of bytes read of a table: about 500 routes. Default routes are among the first.
pub const MAX_BYTES: u64 = 64 * 1024;

/// Flags of a route that is up and uses a gateway (`linux/route.h`).
const UP_AND_GATEWAY: u32 = 0x3;

/// A default route through a router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultRoute<'a> {
    /// Name of the interface.
    pub interface: &'a str,
    /// The router.
    pub gateway: Ipv4Addr,
    /// The lowest one is preferred.
    pub metric: u32,
}

/// Parses the text of [`ROUTES`]. Addresses are hexadecimal in native byte order.
pub fn default_routes(table: &str) -> impl Iterator<Item = DefaultRoute<'_>> {
    table.lines().skip(1).filter_map(|line| {
        let columns: Vec<&str> = line.split_ascii_whitespace().take(8).collect();
        let &[interface, destination, gateway, flags, _, _, metric, mask] = columns.as_slice()
        else {
            return None;
        };
        let hex = |text| u32::from_str_radix(text, 16).ok();
        let is_default = hex(destination)? == 0
            && hex(mask)? == 0
            && hex(flags)? & UP_AND_GATEWAY == UP_AND_GATEWAY;

        let gateway = Ipv4Addr::from(hex(gateway)?.to_ne_bytes());
        let route = DefaultRoute { interface, gateway, metric: metric.parse().ok()? };
        (is_default && !gateway.is_unspecified()).then_some(route)
    })
}

/// Whether IPv6 leaves through a home router that IPv4 avoids, as with a VPN for IPv4 alone. Sends nothing.
pub fn is_ipv6_beside_vpn(uplink: Uplink) -> bool {
    if uplink.v6.is_none() {
        return false;
    }
    let read = |path| {
        let mut text = String::new();
        let _ =
            fs::File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_string(&mut text));
        text
    };
    let local_towards = |gateway: Ipv4Addr| source_towards(gateway.into()).ok();
    bypassed_router(uplink, &read(ROUTES), &read(IPV6_ADDRESSES), local_towards).is_some()
}

/// The IPv4 router on the interface of the IPv6 source address, if the uplink does not lead through it. A
/// VPN leaves that route in place, and adds narrower ones, a lower metric or another table.
fn bypassed_router(
    uplink: Uplink,
    routes: &str,
    ipv6_addresses: &str,
    local_towards: impl Fn(Ipv4Addr) -> Option<IpAddr>,
) -> Option<Ipv4Addr> {
    let v4 = uplink.v4?;
    let v6 = format!("{:032x}", uplink.v6?.to_bits());
    let line = ipv6_addresses.lines().find(|line| line.starts_with(&v6))?;
    let interface = line.split_ascii_whitespace().last()?;

    let routes = default_routes(routes).filter(|route| route.interface == interface);
    let router = routes.min_by_key(|route| route.metric)?.gateway;
    let local = local_towards(router)?;
    // A server with several public addresses may prefer another one than that next to its router.
    (local != v4 && !AddressPolicy::Global.allows_ip(local)).then_some(router)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: &str = "2a000001000000000000000000000002 02 40 00 00     eth0\n\
                             2a000009000000000000000000000002 03 40 00 80     tun0\n";

    /// Whether IPv6 is hidden if each interface has a default route, and the host has address 2 on it.
    fn is_hidden(router: [u8; 4], v4: [u8; 4], v6: &str) -> bool {
        let routes = format!(
            "Iface\ntun0 00000000 {:08X} 0003 0 0 50 00000000\neth0 00000000 {:08X} 0003 0 0 100 00000000\n",
            u32::from_ne_bytes([10, 9, 0, 1]),
            u32::from_ne_bytes(router),
        );
        let uplink = Uplink { v4: Some(v4.into()), v6: v6.parse().ok() };
        let local = |gateway: Ipv4Addr| Some(Ipv4Addr::from_bits(gateway.to_bits() + 1).into());
        bypassed_router(uplink, &routes, ADDRESSES, local).is_some()
    }

    #[test]
    fn only_a_vpn_for_ipv4_alone_hides_ipv6() {
        let home = [192, 168, 1, 1];

        assert!(is_hidden(home, [10, 9, 0, 2], "2a00:1::2"));
        assert!(!is_hidden(home, [192, 168, 1, 2], "2a00:1::2"), "no VPN");
        assert!(!is_hidden(home, [10, 9, 0, 2], "2a00:9::2"), "a VPN for both");
        assert!(!is_hidden([11, 0, 0, 1], [12, 0, 0, 7], "2a00:1::2"), "a floating address");
    }
}
