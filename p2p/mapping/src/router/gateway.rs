//! Default gateways from the kernel's routing tables.

use super::MappingError;
use nsn_base::{
    routes::{MAX_BYTES, ROUTES, default_routes},
    uplink::{Family, Uplink, source_towards},
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use tokio::io::AsyncReadExt;

/// The kernel's IPv6 routing table and its IPv6 addresses as text.
const ROUTES_V6: &str = "/proc/net/ipv6_route";
const ADDRESSES_V6: &str = "/proc/net/if_inet6";

/// Returns the gateway of the default route with the lowest metric.
pub(super) async fn default_gateway() -> Option<Ipv4Addr> {
    parse(&read(ROUTES).await?)
}

fn parse(text: &str) -> Option<Ipv4Addr> {
    default_routes(text).min_by_key(|route| route.metric).map(|route| route.gateway)
}

/// Returns the gateway of the IPv6 default route with the lowest metric, as the address of a port.
pub(super) async fn default_gateway_v6(port: u16) -> Option<SocketAddrV6> {
    let (gateway, interface) = parse_v6(&read(ROUTES_V6).await?)?;
    // A link-local gateway needs the index of its interface: column 2, by the name in column 6.
    let index = read(ADDRESSES_V6).await?.lines().find_map(|line| {
        let columns: Vec<&str> = line.split_ascii_whitespace().collect();
        let &[_, index, _, _, _, name] = columns.as_slice() else { return None };
        u32::from_str_radix(index, 16).ok().filter(|_| name == interface)
    })?;
    Some(SocketAddrV6::new(gateway, port, 0, index))
}

/// Parses `/proc/net/ipv6_route`. Prefix length, gateway, metric and interface are columns 2, 5, 6
/// and 10; numbers are hexadecimal.
fn parse_v6(text: &str) -> Option<(Ipv6Addr, String)> {
    let routes = text.lines().filter_map(|line| {
        let columns: Vec<&str> = line.split_ascii_whitespace().collect();
        let &[_, "00", _, _, gateway, metric, _, _, _, interface] = columns.as_slice() else {
            return None;
        };
        let gateway = u128::from_str_radix(gateway, 16).ok().filter(|gateway| *gateway != 0)?;
        Some((u32::from_str_radix(metric, 16).ok()?, Ipv6Addr::from_bits(gateway), interface))
    });
    routes.min().map(|(_, gateway, interface)| (gateway, interface.to_owned()))
}

async fn read(path: &str) -> Option<String> {
    let mut text = String::new();
    let file = tokio::fs::File::open(path).await.ok()?;
    file.take(MAX_BYTES).read_to_string(&mut text).await.ok()?;
    Some(text)
}

/// Returns the local address towards the router, if the uplink leads through it too. A VPN leaves the
/// default route in place, and routes around it.
pub(super) fn local_towards(router: IpAddr, uplink: Uplink) -> Result<IpAddr, MappingError> {
    let local = source_towards(router).map_err(|_| MappingError::Io)?;
    let is_bypassed = uplink.source(Family::of(router)).is_some_and(|source| source != local);
    if is_bypassed && !router.is_loopback() { Err(MappingError::Bypassed) } else { Ok(local) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const HEADER: &str =
        "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";

    fn hex(ip: [u8; 4]) -> String {
        format!("{:08X}", u32::from_ne_bytes(ip))
    }

    fn route(to: [u8; 4], gateway: [u8; 4], flags: u32, metric: u32, mask: [u8; 4]) -> String {
        let (to, gateway, mask) = (hex(to), hex(gateway), hex(mask));
        format!("eth0\t{to}\t{gateway}\t{flags:04X}\t0\t0\t{metric}\t{mask}\t0\t0\t0\n")
    }

    #[test]
    fn default_route_with_lowest_metric_is_used() {
        let all = [0; 4];
        let text = [
            HEADER.to_owned(),
            route([10, 0, 0, 0], [10, 0, 0, 9], 3, 0, [255, 0, 0, 0]),
            route(all, [192, 168, 1, 2], 3, 600, all),
            route(all, [192, 168, 1, 1], 3, 100, all),
            route(all, [192, 168, 1, 3], 2, 50, all),
            route(all, all, 1, 10, all),
        ]
        .concat();
        assert_eq!(parse(&text), Some(Ipv4Addr::new(192, 168, 1, 1)));
        assert_eq!(parse(HEADER), None);
        assert_eq!(parse(""), None);
    }

    #[test]
    fn ipv6_default_route_with_lowest_metric_is_used() {
        let route = |length: &str, gateway: u128, metric: u32, interface: &str| {
            format!(
                "{0:032x} {length} {0:032x} 00 {gateway:032x} {metric:08x} 0 0 3 {interface}\n",
                0
            )
        };
        let router: Ipv6Addr = "fe80::1".parse().unwrap();
        let text = [
            route("40", 9, 1, "eth0"),
            route("00", 7, 600, "wlan0"),
            route("00", router.to_bits(), 100, "eth0"),
            route("00", 0, 1, "lo"),
        ];
        assert_eq!(parse_v6(&text.concat()), Some((router, "eth0".to_owned())));
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text: String, columns in "[0-9A-F\t\n ]{0,200}") {
            parse(&text);
            parse_v6(&text);
            parse(&format!("{HEADER}{columns}"));
        }
    }
}
