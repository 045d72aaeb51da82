//! The uplink: how this machine reaches the internet, by IPv4 and by IPv6.
//!
//! It is read from the routing table, not from the list of interfaces. So a VPN or another default
//! route changes it, and a bridge for containers does not.

use crate::{AddressPolicy, address::SourcePrefix};
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

/// Addresses whose routes stand for the internet: those of a.root-servers.net. Nothing is sent there.
const INTERNET_V4: Ipv4Addr = Ipv4Addr::new(198, 41, 0, 4);
const INTERNET_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0x503, 0xba3e, 0, 0, 0, 2, 0x30);

/// Lead of the wall clock over the monotonic one from which the machine counts as having slept. Peers have closed all
/// connections by then, and the router may have dropped its mappings.
const SLEEP: Duration = Duration::from_secs(10);

/// The kernel's list of IPv6 addresses as text.
pub(crate) const IPV6_ADDRESSES: &str = "/proc/net/if_inet6";

/// Flags of addresses that do not last or cannot be used: temporary, duplicate, deprecated and
/// tentative (`linux/if_addr.h`).
const UNSTABLE: u8 = 0x01 | 0x08 | 0x20 | 0x40;

/// Whether [`has_route`] denies the routes to the internet by IPv6. Like them, it holds for the whole
/// process, whose services dial from several sockets.
static IS_IPV6_HIDDEN: AtomicBool = AtomicBool::new(false);

/// Version of IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Both families.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// The family of an address. An IPv4-mapped address belongs to IPv4.
    pub fn of(ip: IpAddr) -> Self {
        if ip.to_canonical().is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

/// The source addresses of packets to the internet; `None` for a family without a route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Uplink {
    /// By IPv4.
    pub v4: Option<Ipv4Addr>,
    /// By IPv6. A stable address of the same /64 replaces a temporary one (RFC 8981).
    pub v6: Option<Ipv6Addr>,
}

impl Uplink {
    /// Reads the present uplink. Sends nothing, and takes some tens of microseconds.
    pub fn read() -> Self {
        let v4 = match source_towards(INTERNET_V4.into()) {
            Ok(IpAddr::V4(ip)) if !ip.is_unspecified() => Some(ip),
            _ => None,
        };
        let v6 = match source_towards(INTERNET_V6.into()) {
            Ok(IpAddr::V6(ip)) if !ip.is_unicast_link_local() && !ip.is_loopback() => {
                Some(stable_address(ip, &fs::read_to_string(IPV6_ADDRESSES).unwrap_or_default()))
            }
            _ => None,
        };
        Self { v4, v6 }
    }

    /// The source address of a family.
    pub fn source(self, family: Family) -> Option<IpAddr> {
        match family {
            Family::V4 => self.v4.map(IpAddr::from),
            Family::V6 => self.v6.map(IpAddr::from),
        }
    }

    /// The source address of a family, if it is globally routable.
    pub fn global_source(self, family: Family) -> Option<IpAddr> {
        self.source(family).filter(|ip| AddressPolicy::Global.allows_ip(*ip))
    }

    /// Whether `ip` is the source address of IPv4, or in the /64 of that of IPv6.
    pub fn contains(self, ip: IpAddr) -> bool {
        self.source(Family::of(ip)).map(SourcePrefix::from_ip) == Some(SourcePrefix::from_ip(ip))
    }

    /// The family that decides whether this node is reachable: IPv4 if it has a route, since most
    /// nodes with IPv6 have IPv4 too, but not the reverse.
    pub fn main_family(self) -> Family {
        if self.v4.is_none() && self.v6.is_some() { Family::V6 } else { Family::V4 }
    }
}

/// A change of the uplink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UplinkChange {
    /// The uplink from now on.
    pub uplink: Uplink,
    /// The families of which nothing learned before is valid: both after the machine has slept.
    pub families: Vec<Family>,
}

/// Detects changes in successive readings of the uplink. Pure: no clock or I/O.
#[derive(Clone, Debug)]
pub struct UplinkTracker {
    current: Uplink,
    last: Reading,
}

/// The uplink at one moment, by both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The uplink.
    pub uplink: Uplink,
    /// The monotonic clock, which stops while the machine sleeps.
    pub instant: Instant,
    /// The wall clock, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

impl Reading {
    /// `uplink` at the present time.
    pub fn now(uplink: Uplink) -> Self {
        Self { uplink, instant: Instant::now(), unix_ms: crate::clock::unix_ms() }
    }
}

impl UplinkTracker {
    /// Begins with a first reading.
    pub fn new(first: Reading) -> Self {
        Self { current: first.uplink, last: first }
    }

    /// The uplink since the last change.
    pub fn current(&self) -> Uplink {
        self.current
    }

    /// Handles a reading. Another uplink counts once two readings agree on it, since routes are
    /// replaced in steps. Sleep shows on the wall clock only, and a stall of the process on both.
    pub fn on_reading(&mut self, reading: Reading) -> Option<UplinkChange> {
        let previous = std::mem::replace(&mut self.last, reading);
        let elapsed = Duration::from_millis(reading.unix_ms.saturating_sub(previous.unix_ms));
        let awake = reading.instant.saturating_duration_since(previous.instant);
        let has_slept = elapsed.saturating_sub(awake) > SLEEP;

        let uplink = reading.uplink;
        let has_moved = |family| uplink.source(family) != self.current.source(family);
        let is_outdated =
            |family: &Family| has_slept || (uplink == previous.uplink && has_moved(*family));
        let families: Vec<Family> = Family::ALL.into_iter().filter(is_outdated).collect();
        (!families.is_empty()).then(|| {
            self.current = uplink;
            UplinkChange { uplink, families }
        })
    }
}

/// The source address of packets to `to`. Sends nothing.
///
/// # Errors
/// If there is no route to it.
pub fn source_towards(to: IpAddr) -> io::Result<IpAddr> {
    let to = to.to_canonical();
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    // Any port will do, since only the route matters.
    socket.connect((to, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Keeps all services from dialling global IPv6 addresses, or allows it again. NAT traversal decides it.
pub fn set_ipv6_hidden(is_hidden: bool) {
    IS_IPV6_HIDDEN.store(is_hidden, Ordering::Relaxed);
}

/// What [`set_ipv6_hidden`] has set.
pub fn is_ipv6_hidden() -> bool {
    IS_IPV6_HIDDEN.load(Ordering::Relaxed)
}

/// Whether this machine has a route to `to`. Without one, QUIC would wait for its timeout, since it
/// ignores errors of sending.
pub fn has_route(to: IpAddr) -> bool {
    if is_ipv6_hidden() && Family::of(to) == Family::V6 && AddressPolicy::Global.allows_ip(to) {
        return false;
    }
    // A machine can have a default route for IPv6, and only a link-local address.
    let is_link_local = |ip| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    source_towards(to).is_ok_and(|source| is_link_local(to) || !is_link_local(source))
}

/// The lowest stable address in the /64 of `source`, or `source` if it is stable or there is none.
/// Address and flags are columns 1 and 5 of `list`, in hexadecimal.
fn stable_address(source: Ipv6Addr, list: &str) -> Ipv6Addr {
    let stable = list.lines().filter_map(|line| {
        let mut columns = line.split_ascii_whitespace();
        let ip = Ipv6Addr::from_bits(u128::from_str_radix(columns.next()?, 16).ok()?);
        let flags = u8::from_str_radix(columns.nth(3)?, 16).ok()?;
        (flags & UNSTABLE == 0 && ip.to_bits() >> 64 == source.to_bits() >> 64).then_some(ip)
    });
    stable.min_by_key(|ip| (*ip != source, *ip)).unwrap_or(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: Uplink = Uplink { v4: Some(Ipv4Addr::new(192, 168, 1, 2)), v6: None };
    const VPN: Uplink = Uplink { v4: Some(Ipv4Addr::new(10, 9, 0, 2)), v6: None };

    fn tracker() -> UplinkTracker {
        UplinkTracker::new(Reading { unix_ms: 0, ..Reading::now(HOME) })
    }

    /// A reading one second after the last one, by the monotonic clock.
    fn next(tracker: &UplinkTracker, uplink: Uplink, unix_ms: u64) -> Reading {
        Reading { uplink, instant: tracker.last.instant + Duration::from_secs(1), unix_ms }
    }

    #[test]
    fn change_needs_two_equal_readings() {
        let mut tracker = tracker();
        assert_eq!(tracker.on_reading(next(&tracker, Uplink::default(), 1000)), None);
        assert_eq!(tracker.on_reading(next(&tracker, HOME, 2000)), None, "a route was replaced");
        assert_eq!(tracker.on_reading(next(&tracker, VPN, 3000)), None);
        let change = UplinkChange { uplink: VPN, families: vec![Family::V4] };
        assert_eq!(tracker.on_reading(next(&tracker, VPN, 4000)), Some(change));
        assert_eq!((tracker.on_reading(next(&tracker, VPN, 5000)), tracker.current()), (None, VPN));
    }

    #[test]
    fn sleep_outdates_both_families() {
        let mut tracker = tracker();
        let instant = tracker.last.instant + Duration::from_secs(40);
        let late = Reading { uplink: HOME, instant, unix_ms: 40_000 };
        assert_eq!(tracker.on_reading(late), None, "a busy machine");
        let change = UplinkChange { uplink: HOME, families: Family::ALL.into() };
        assert_eq!(tracker.on_reading(next(&tracker, HOME, 8 * 3_600_000)), Some(change));
        assert_eq!(tracker.on_reading(next(&tracker, HOME, 0)), None, "the clock was set back");
    }

    #[test]
    fn stable_address_replaces_a_temporary_one() {
        let list = "2a000001000000001111222233334444 02 40 00 01     eth0\n\
                    2a000001000000000000000000000009 02 40 00 00     eth0\n\
                    2a000001000000000000000000000007 02 40 00 80     eth0\n\
                    2a000002000000000000000000000001 03 40 00 80     eth1\n";
        let stable = |ip: &str| stable_address(ip.parse().unwrap(), list).to_string();
        assert_eq!(stable("2a00:1::1111:2222:3333:4444"), "2a00:1::7");
        assert_eq!(stable("2a00:1::9"), "2a00:1::9");
        assert_eq!(stable("2a00:3::1"), "2a00:3::1");
    }

    #[test]
    fn loopback_has_a_route() {
        let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
        assert_eq!(source_towards(loopback).unwrap(), loopback);
        assert!(has_route(Ipv4Addr::LOCALHOST.to_ipv6_mapped().into()));
    }
}
