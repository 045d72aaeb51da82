//! Leases of port mappings, and the schedule of their requests. Pure: no clock or I/O.
//!
//! Each port is mapped by each protocol independently, as a router may support only one of them. A
//! mapping is renewed after half of its lease; if that fails, the request is repeated until the
//! lease ends.

use super::MappingAskView;
use crate::config::MappingConfig as Config;
use nsn_base::{
    backoff::backoff,
    uplink::{Family, Uplink, UplinkChange},
};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

/// Maximum time for which a router's refusal is taken at its word. PCP allows up to 136 years.
const MAX_REFUSAL: Duration = Duration::from_secs(86_400);

/// Minimum time between renewals, regardless of the lease.
const MIN_RENEW: Duration = Duration::from_secs(10);

/// Distances from the listen port of the external ports that replace a refused one. They keep clear of the
/// other default ports.
const FALLBACK_OFFSETS: [u16; 4] = [0, 10, 20, 30];

/// Transport protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Transport {
    /// QUIC.
    Udp,
    /// TCP.
    Tcp,
}

/// Protocol by which a port was mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MappingProtocol {
    /// UPnP IGD.
    Upnp,
    /// PCP, RFC 6887.
    Pcp,
    /// NAT-PMP, RFC 6886.
    NatPmp,
}

/// A listen port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port {
    /// Its transport protocol.
    pub transport: Transport,
    /// Its number.
    pub port: u16,
    /// The external port to ask for. The router may choose another one.
    pub external: u16,
}

impl Port {
    /// A port that is to have the same number outside.
    pub const fn new(transport: Transport, port: u16) -> Self {
        Self { transport, port, external: port }
    }

    /// The external ports to ask for, the best first. They are fixed, so that links survive a restart.
    pub(crate) fn external_ports(self) -> impl Iterator<Item = u16> {
        let fallbacks =
            FALLBACK_OFFSETS.into_iter().filter_map(move |it| self.port.checked_add(it));
        std::iter::once(self.external).chain(fallbacks.filter(move |port| *port != self.external))
    }
}

/// Method of a request. NAT-PMP needs none of its own: it uses the port of PCP, and routers without
/// PCP respond with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum MappingMethod {
    Upnp,
    Pcp,
    /// PCP at the IPv6 router, which translates nothing but opens its firewall.
    Pinhole,
}

impl MappingMethod {
    /// Label in the NAT status.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Upnp => "upnp",
            Self::Pcp => "pcp",
            Self::Pinhole => "pcp_ipv6",
        }
    }

    fn family(self) -> Family {
        if self == Self::Pinhole { Family::V6 } else { Family::V4 }
    }
}

/// Identifies a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LeaseKey {
    pub(super) method: MappingMethod,
    pub(super) port: Port,
}

/// A mapping granted by the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Granted {
    pub(super) external: SocketAddr,
    pub(super) lease: Duration,
    pub(super) protocol: MappingProtocol,
}

/// Reason of a failed request; also a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MappingError {
    /// No router was found that supports the protocol.
    NoRouter,
    /// The router did not respond in time.
    Timeout,
    /// The router refused the request.
    Refused,
    /// The response was invalid or too large.
    Malformed,
    /// An I/O error occurred.
    Io,
    /// The reported public address is not allowed by the address policy: the router is behind
    /// another NAT, or the response is false.
    Impossible,
    /// The router has mapped the port, but reports no public address.
    NoAddress,
    /// The uplink does not lead through the router, as with a VPN. A mapping would not work, and its
    /// dial-backs would reveal the router's address.
    Bypassed,
}

impl MappingError {
    pub(crate) const ALL: [Self; 8] = [
        Self::NoRouter,
        Self::Timeout,
        Self::Refused,
        Self::Malformed,
        Self::Io,
        Self::Impossible,
        Self::NoAddress,
        Self::Bypassed,
    ];

    /// The metric label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::NoRouter => "no_router",
            Self::Timeout => "timeout",
            Self::Refused => "refused",
            Self::Malformed => "malformed",
            Self::Io => "io",
            Self::Impossible => "impossible",
            Self::NoAddress => "no_address",
            Self::Bypassed => "bypassed",
        }
    }
}

/// A change of the external addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Mapped(Port, SocketAddr),
    Lost(Port, SocketAddr),
}

/// An active mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ActiveMapping {
    pub(crate) port: Port,
    pub(crate) external: SocketAddr,
    pub(crate) protocol: MappingProtocol,
    pub(crate) ends: Instant,
}

#[derive(Debug)]
struct Lease {
    active: Option<ActiveMapping>,
    /// The mapping before a change of the uplink, until the next request has renewed it or failed.
    outdated: Option<ActiveMapping>,
    pending: bool,
    next_request: Instant,
    failures: u32,
    /// Label of the last request's result.
    last: Option<&'static str>,
}

/// State of all mappings: up to three entries of each kind per port, 150 bytes a pair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MappingState {
    /// Active mappings.
    pub(crate) active: Vec<ActiveMapping>,
    /// Last request for each port and method.
    pub(super) attempts: Vec<MappingAskView>,
}

impl MappingState {
    /// Whether the IPv4 router has refused to map `port`.
    pub(crate) fn is_refused(&self, port: Port) -> bool {
        self.attempts.iter().any(|attempt| {
            attempt.transport == port.transport
                && attempt.port == port.port
                && attempt.way != MappingMethod::Pinhole.label()
                && attempt.last == Some(MappingError::Refused.label())
        })
    }
}

/// All leases: up to three per port, 300 bytes each.
#[derive(Debug)]
pub(super) struct Leases {
    config: Config,
    uplink: Uplink,
    ports: Vec<Port>,
    leases: BTreeMap<LeaseKey, Lease>,
    /// Drained after each step.
    changes: Vec<Change>,
    /// Active mappings that are no longer needed. Drained after each step.
    unwanted: Vec<(LeaseKey, ActiveMapping)>,
}

impl Leases {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            uplink: Uplink::default(),
            ports: Vec::new(),
            leases: BTreeMap::new(),
            changes: Vec::new(),
            unwanted: Vec::new(),
        }
    }

    /// Sets the ports to map, up to the configured number. Other mappings are removed.
    pub(super) fn set_ports(&mut self, ports: &[Port], now: Instant) {
        let ports = ports.get(..self.config.max_ports).unwrap_or(ports);
        self.ports = ports.to_vec();
        let has_ipv6 = self.uplink.global_source(Family::V6).is_some();
        let has_ipv4 = self.uplink.main_family() == Family::V4;
        let ways = [
            (MappingMethod::Upnp, self.config.upnp && has_ipv4),
            (MappingMethod::Pcp, self.config.pcp && has_ipv4),
            (MappingMethod::Pinhole, self.config.pcp && has_ipv6),
        ];
        let wanted: Vec<LeaseKey> = ways
            .iter()
            .filter(|(_, enabled)| *enabled)
            .flat_map(|(method, _)| {
                ports.iter().map(move |port| LeaseKey { method: *method, port: *port })
            })
            .collect();
        let removed: Vec<LeaseKey> =
            self.leases.keys().filter(|key| !wanted.contains(key)).copied().collect();
        for key in removed {
            if let Some(mapping) = self.leases.remove(&key).and_then(|lease| lease.active) {
                self.unwanted.push((key, mapping));
                self.on_mapping_lost(key, mapping);
            }
        }
        for key in wanted {
            let lease = Lease {
                active: None,
                outdated: None,
                pending: false,
                next_request: now,
                failures: 0,
                last: None,
            };
            self.leases.entry(key).or_insert(lease);
        }
    }

    /// The uplink, through which mappings are requested.
    pub(super) fn uplink(&self) -> Uplink {
        self.uplink
    }

    /// Ends the mappings of the changed families at once, and requests them again.
    pub(super) fn on_uplink_change(&mut self, change: &UplinkChange, now: Instant) {
        self.uplink = change.uplink;
        let ports = std::mem::take(&mut self.ports);
        self.set_ports(&ports, now);
        let mut lost = Vec::new();
        for (key, lease) in &mut self.leases {
            if change.families.contains(&key.method.family()) {
                (lease.failures, lease.next_request, lease.last) = (0, now, None);
                lost.extend(lease.active.map(|mapping| (*key, mapping)));
                lease.outdated = lease.active.take().or(lease.outdated);
            }
        }
        for (key, mapping) in lost {
            self.on_mapping_lost(key, mapping);
        }
    }

    /// Requests all mappings again, since the router may have lost them.
    pub(super) fn retry_all(&mut self, now: Instant) {
        for lease in self.leases.values_mut() {
            lease.failures = 0;
            lease.next_request = now;
        }
    }

    /// Returns the requests that are due, with the mapping to renew if there is one. Pass each
    /// result to [`Self::on_result`].
    pub(super) fn due(&mut self, now: Instant) -> Vec<(LeaseKey, Option<ActiveMapping>)> {
        let expired: Vec<(LeaseKey, ActiveMapping)> = self
            .leases
            .iter_mut()
            .filter_map(|(key, lease)| {
                Some((*key, lease.active.take_if(|mapping| mapping.ends <= now)?))
            })
            .collect();
        for (key, mapping) in expired {
            self.on_mapping_lost(key, mapping);
        }
        let due =
            self.leases.iter_mut().filter(|(_, lease)| !lease.pending && lease.next_request <= now);
        due.map(|(key, lease)| {
            lease.pending = true;
            (*key, lease.active.or(lease.outdated))
        })
        .collect()
    }

    /// Handles the result of a request. Returns `false` if the mapping is no longer needed; remove
    /// it then if it was granted.
    pub(super) fn on_result(
        &mut self,
        key: LeaseKey,
        result: Result<Granted, MappingError>,
        now: Instant,
    ) -> bool {
        let Some(lease) = self.leases.get_mut(&key) else { return false };
        lease.pending = false;
        lease.last = Some(result.err().map_or("mapped", MappingError::label));
        let outdated = lease.outdated.take();
        let Ok(Granted { external, lease: duration, protocol }) = result else {
            self.unwanted.extend(outdated.map(|mapping| (key, mapping)));
            lease.failures = lease.failures.saturating_add(1);
            let wait = backoff(self.config.retry, lease.failures, self.config.retry_max);
            lease.next_request = now + wait;
            return true;
        };
        lease.failures = 0;
        lease.next_request = now + (duration / 2).max(MIN_RENEW);
        let mapping = ActiveMapping { port: key.port, external, protocol, ends: now + duration };
        let previous = lease.active.replace(mapping);
        if previous.is_none_or(|previous| previous.external != external) {
            if let Some(previous) = previous {
                self.on_mapping_lost(key, previous);
            }
            self.changes.push(Change::Mapped(key.port, external));
        }
        true
    }

    /// Marks a granted mapping whose address is missing or not public. It is kept and renewed, since it
    /// may work at the address that peers observe, as when the router is the exposed host of a modem.
    pub(super) fn on_unusable_address(&mut self, key: LeaseKey, error: MappingError) {
        if let Some(lease) = self.leases.get_mut(&key) {
            lease.last = Some(error.label());
        }
    }

    /// Postpones the next request after a failure that the router has limited to this time.
    pub(super) fn on_refused_for(&mut self, key: LeaseKey, lasts: Duration, now: Instant) {
        let wait = lasts.clamp(self.config.retry, MAX_REFUSAL.max(self.config.retry));
        if let Some(lease) = self.leases.get_mut(&key).filter(|lease| !lease.pending) {
            lease.next_request = now + wait;
        }
    }

    /// Handles the end of a mapping. Its external address is lost unless another mapping has the
    /// same one.
    fn on_mapping_lost(&mut self, key: LeaseKey, mapping: ActiveMapping) {
        let transport = key.port.transport;
        let others = self.leases.iter().filter(|(other, _)| other.port.transport == transport);
        let mut others = others.filter_map(|(_, lease)| lease.active);
        if !others.any(|other| other.external == mapping.external) {
            self.changes.push(Change::Lost(key.port, mapping.external));
        }
    }

    /// Time of the next action of [`Self::due`].
    pub(super) fn wakes_at(&self) -> Option<Instant> {
        let ends =
            self.leases.values().filter_map(|lease| lease.active).map(|mapping| mapping.ends);
        let next =
            self.leases.values().filter(|lease| !lease.pending).map(|lease| lease.next_request);
        ends.chain(next).min()
    }

    /// Returns the changes since the last call.
    pub(super) fn changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Returns the mappings to remove from the router.
    pub(super) fn unwanted(&mut self) -> Vec<(LeaseKey, ActiveMapping)> {
        std::mem::take(&mut self.unwanted)
    }

    /// Snapshot for the NAT status.
    pub(super) fn state(&self) -> MappingState {
        let attempt = |(key, lease): (&LeaseKey, &Lease)| MappingAskView {
            way: key.method.label(),
            transport: key.port.transport,
            port: key.port.port,
            last: lease.last,
        };
        MappingState {
            active: self.leases.values().filter_map(|lease| lease.active).collect(),
            attempts: self.leases.iter().map(attempt).collect(),
        }
    }

    /// Returns all active mappings.
    pub(super) fn active(&self) -> Vec<(LeaseKey, ActiveMapping)> {
        self.leases.iter().filter_map(|(key, lease)| Some((*key, lease.active?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    const UDP: Port = Port::new(Transport::Udp, 9000);
    const TCP: Port = Port::new(Transport::Tcp, 9000);
    const HOUR: Duration = Duration::from_secs(3600);

    fn leases() -> Leases {
        Leases::new(&Config::default())
    }

    fn without_upnp() -> Leases {
        Leases::new(&Config { upnp: false, ..Config::default() })
    }

    fn with_udp_port(mut leases: Leases) -> (Leases, Instant) {
        let now = Instant::now();
        leases.set_ports(&[UDP], now);
        (leases, now)
    }

    fn granted(port: u16, lease: Duration) -> Result<Granted, MappingError> {
        Ok(Granted { external: external(port), lease, protocol: MappingProtocol::Upnp })
    }

    fn external(port: u16) -> SocketAddr {
        SocketAddr::new([8, 8, 8, 8].into(), port)
    }

    #[test]
    fn each_port_is_requested_by_both_methods() {
        let now = Instant::now();
        let mut leases = leases();
        leases.set_ports(&[UDP, TCP], now);
        assert_eq!(leases.due(now).len(), 4);
        assert_eq!(leases.due(now).len(), 0, "all requests are pending");
    }

    #[test]
    fn mapping_is_renewed_after_half_its_lease() {
        let (mut leases, mut now) = with_udp_port(leases());
        let (key, renews) = leases.due(now)[0];
        assert_eq!(renews, None);
        assert!(leases.on_result(key, granted(1000, HOUR), now));
        assert_eq!(leases.changes(), [Change::Mapped(UDP, external(1000))]);
        now += HOUR / 2 - Duration::from_secs(1);
        assert!(!leases.due(now).iter().any(|(due, _)| *due == key));
        now += Duration::from_secs(1);
        let due = leases.due(now);
        let (_, renews) = due.iter().find(|(due, _)| *due == key).unwrap();
        assert_eq!(renews.unwrap().external, external(1000));
        leases.on_result(key, granted(1000, HOUR), now);
        assert_eq!(leases.changes(), [], "the address is unchanged");
    }

    #[test]
    fn unrenewed_mapping_is_lost_when_its_lease_ends() {
        let (mut leases, mut now) = with_udp_port(leases());
        let (key, _) = leases.due(now)[0];
        leases.on_result(key, granted(1000, HOUR), now);
        leases.changes();
        let end = now + HOUR;
        while now < end {
            for (key, _) in leases.due(now) {
                leases.on_result(key, Err(MappingError::Timeout), now);
            }
            assert_eq!(leases.changes(), []);
            now = leases.wakes_at().unwrap();
        }
        leases.due(now);
        assert_eq!(leases.changes(), [Change::Lost(UDP, external(1000))]);
    }

    #[test]
    fn status_contains_the_last_results() {
        let (mut leases, now) = with_udp_port(leases());
        let last = |leases: &Leases| -> Vec<_> {
            leases.state().attempts.iter().map(|attempt| (attempt.way, attempt.last)).collect()
        };
        assert_eq!(last(&leases), [("upnp", None), ("pcp", None)]);
        let keys: Vec<LeaseKey> = leases.due(now).iter().map(|(key, _)| *key).collect();
        leases.on_result(keys[0], granted(1000, HOUR), now);
        leases.on_result(keys[1], Err(MappingError::Timeout), now);
        assert_eq!(last(&leases), [("upnp", Some("mapped")), ("pcp", Some("timeout"))]);
        leases.due(now + HOUR / 2);
        leases.on_result(keys[0], Err(MappingError::Refused), now + HOUR / 2);
        assert_eq!(last(&leases)[0], ("upnp", Some("refused")), "the renewal failed");
        assert_eq!(leases.state().active.len(), 1, "the mapping stays until its lease ends");
    }

    #[test]
    fn shared_address_is_lost_with_the_last_mapping() {
        let (mut leases, now) = with_udp_port(leases());
        let keys: Vec<LeaseKey> = leases.due(now).iter().map(|(key, _)| *key).collect();
        leases.on_result(keys[0], granted(1000, HOUR), now);
        leases.on_result(keys[1], granted(1000, HOUR * 2), now);
        leases.changes();
        leases.due(now + HOUR);
        assert_eq!(leases.changes(), []);
        leases.due(now + HOUR * 2);
        assert_eq!(leases.changes(), [Change::Lost(UDP, external(1000))]);
    }

    #[test]
    fn unneeded_and_late_mappings_are_removed() {
        let (mut leases, now) = with_udp_port(leases());
        let keys: Vec<LeaseKey> = leases.due(now).iter().map(|(key, _)| *key).collect();
        leases.on_result(keys[0], granted(1000, HOUR), now);
        leases.set_ports(&[TCP], now);
        assert_eq!(leases.unwanted().len(), 1);
        assert!(!leases.on_result(keys[1], granted(1001, HOUR), now), "too late");
        assert!(leases.active().is_empty());
    }

    #[test]
    fn refusals_back_off_until_the_network_changes() {
        let (mut leases, mut now) = with_udp_port(without_upnp());
        for wait in [30, 60, 120, 240, 480, 960, 1800, 1800] {
            let (key, _) = leases.due(now)[0];
            leases.on_result(key, Err(MappingError::Refused), now);
            assert_eq!(leases.wakes_at(), Some(now + Duration::from_secs(wait)));
            now += Duration::from_secs(wait);
        }
        let (key, _) = leases.due(now)[0];
        leases.on_result(key, Err(MappingError::Refused), now);
        leases.retry_all(now);
        assert_eq!(leases.due(now).len(), 1);
    }

    #[test]
    fn changed_uplink_ends_the_mappings_of_its_family() {
        let (mut leases, now) = with_udp_port(without_upnp());
        let (key, _) = leases.due(now)[0];
        leases.on_result(key, granted(1000, HOUR), now);
        leases.changes();
        let uplink = Uplink { v4: Some([10, 0, 0, 2].into()), v6: "2a00:1::2".parse().ok() };
        leases.on_uplink_change(&UplinkChange { uplink, families: vec![Family::V6] }, now);
        let pinhole = LeaseKey { method: MappingMethod::Pinhole, port: UDP };
        assert_eq!((leases.changes(), leases.due(now)), (vec![], vec![(pinhole, None)]));
        leases.on_uplink_change(&UplinkChange { uplink, families: vec![Family::V4] }, now);
        assert_eq!(leases.changes(), [Change::Lost(UDP, external(1000))]);
        assert_eq!(leases.due(now)[0].1.unwrap().external, external(1000), "asked for again");
        leases.on_result(key, Err(MappingError::Bypassed), now);
        assert_eq!(leases.unwanted().len(), 1, "it is removed from the router");
    }

    #[test]
    fn limited_refusal_sets_the_next_request() {
        let (mut leases, now) = with_udp_port(without_upnp());
        let (key, _) = leases.due(now)[0];
        leases.on_result(key, Err(MappingError::Refused), now);
        for (lasts, wait) in [(2400, 2400), (1, 30), (u64::from(u32::MAX), 86_400)] {
            leases.on_refused_for(key, Duration::from_secs(lasts), now);
            assert_eq!(leases.wakes_at(), Some(now + Duration::from_secs(wait)));
        }
    }

    proptest! {
        /// For any results, the number of leases is bounded, none is active after its end, and the
        /// reported addresses match the active mappings.
        #[test]
        fn reported_addresses_match_active_mappings(
            steps in vec((0..4u8, 1..40u16, 1..4000u64, any::<bool>()), 1..120),
        ) {
            let mut now = Instant::now();
            let mut leases = leases();
            let mut reported = std::collections::BTreeSet::new();
            for (what, port, wait, good) in steps {
                match what {
                    0 => {
                        let ports: Vec<Port> =
                            (0..port).map(|port| Port { port, ..UDP }).collect();
                        leases.set_ports(&ports, now);
                        leases.unwanted();
                    }
                    1 => leases.retry_all(now),
                    _ => now += Duration::from_secs(wait),
                }
                for (key, _) in leases.due(now) {
                    let result = if good {
                        granted(key.port.port + port, Duration::from_secs(wait))
                    } else {
                        Err(MappingError::Timeout)
                    };
                    leases.on_result(key, result, now);
                }
                for change in leases.changes() {
                    match change {
                        Change::Mapped(_, external) => reported.insert(external),
                        Change::Lost(_, external) => reported.remove(&external),
                    };
                }
                let active = leases.active();
                prop_assert!(leases.leases.len() <= 16);
                prop_assert!(active.iter().all(|(_, active)| active.ends > now));
                let active: std::collections::BTreeSet<_> =
                    active.into_iter().map(|(_, active)| active.external).collect();
                prop_assert_eq!(&reported, &active);
            }
        }
    }
}
