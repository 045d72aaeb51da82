//! Reachability status and its confidence, derived from all observations.

use super::{AddressEntry, AddressStatus};
use crate::{
    AddressPolicy, Config, Multiaddr,
    address::{IpGroup, ip_of, is_udp},
};
use libp2p::multiaddr::Protocol;
use nsn_mapping::{FilteringBehaviour, MappingBehaviour, NatType, StunReport, infer_mapping};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Instant,
};

/// Observed UDP addresses, one per network, the oldest dropped first; 60 bytes each.
const MAX_OBSERVED_ADDRS: usize = 16;

/// Reachability of this node; also a metric label.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReachabilityState {
    /// Not enough observations yet.
    #[default]
    Unknown,
    /// Reachable at a local address or one configured by the operator.
    Public,
    /// Reachable through a port mapping on the router.
    Mapped,
    /// Behind a NAT with endpoint-independent mapping, or a firewall: hole punching works.
    Cone,
    /// Behind a NAT that uses a different public port for each destination.
    Symmetric,
    /// TCP works, but UDP is blocked.
    UdpBlocked,
    /// No peer can be reached.
    Offline,
}

impl ReachabilityState {
    pub(crate) const ALL: [Self; 7] = [
        Self::Unknown,
        Self::Public,
        Self::Mapped,
        Self::Cone,
        Self::Symmetric,
        Self::UdpBlocked,
        Self::Offline,
    ];

    /// The metric label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Public => "public",
            Self::Mapped => "mapped",
            Self::Cone => "cone",
            Self::Symmetric => "symmetric",
            Self::UdpBlocked => "udp_blocked",
            Self::Offline => "offline",
        }
    }
}

/// Reachability of this node, with its confidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ReachabilityStatus {
    /// Reachability.
    pub state: ReachabilityState,
    /// Confidence in percent: 0 without observations, 50 for one witness, 75 for two, and so on;
    /// 100 if configured by the operator.
    pub confidence: u8,
    /// NAT type.
    pub nat: NatType,
    /// Mapping behaviour; null if unknown.
    pub mapping: Option<MappingBehaviour>,
    /// Filtering behaviour; `independent` behind a full cone, otherwise null.
    pub filtering: Option<FilteringBehaviour>,
    /// Public IP address, as observed by STUN servers or peers.
    pub public_ip: Option<IpAddr>,
}

/// Observations other than the states of addresses.
#[derive(Debug)]
pub(super) struct Evidence {
    /// For each network, the observed UDP address of the listen port, with the time.
    observed_addrs: Vec<(IpGroup, SocketAddr, Instant)>,
    stun_ip: Option<IpAddr>,
    /// Number of servers that agree on `stun_ip`.
    stun_reports: usize,
    stun_mapping: Option<MappingBehaviour>,
    /// Whether any server has reported an address in the last round.
    has_stun_report: bool,
    /// Consecutive rounds without any response, not even an error.
    silent_rounds: u32,
    open: usize,
    udp: usize,
    /// Time since which there has been no connection.
    offline_since: Option<Instant>,
}

impl Evidence {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            observed_addrs: Vec::new(),
            stun_ip: None,
            stun_reports: 0,
            stun_mapping: None,
            has_stun_report: false,
            silent_rounds: 0,
            open: 0,
            udp: 0,
            offline_since: Some(now),
        }
    }

    /// Drops all observations of the previous network.
    pub(super) fn reset(&mut self, now: Instant) {
        let (open, udp, offline_since) = (self.open, self.udp, self.offline_since);
        *self = Self { open, udp, offline_since, ..Self::new(now) };
    }

    /// Drops observed ports after the NAT has lost its mappings. Comparing old ports with new ones
    /// would make any NAT look symmetric.
    pub(super) fn clear_observed(&mut self) {
        self.observed_addrs.clear();
    }

    pub(super) fn on_observed(&mut self, addr: &Multiaddr, network: IpGroup, now: Instant) {
        let Some(addr_port) = udp_of(addr) else { return };
        self.observed_addrs.retain(|(known, ..)| *known != network);
        if self.observed_addrs.len() >= MAX_OBSERVED_ADDRS {
            self.observed_addrs.remove(0);
        }
        self.observed_addrs.push((network, addr_port, now));
    }

    fn observed_addrs(&self, config: &Config, now: Instant) -> impl Iterator<Item = SocketAddr> {
        let is_recent =
            move |at: &Instant| now.saturating_duration_since(*at) < config.observed_lasts;
        self.observed_addrs.iter().filter(move |(.., at)| is_recent(at)).map(|(_, addr, _)| *addr)
    }

    /// Returns the public IP address, if the last two networks agree on it.
    pub(super) fn observed_ip(&self, config: &Config, now: Instant) -> Option<IpAddr> {
        let addrs: Vec<SocketAddr> = self.observed_addrs(config, now).collect();
        match addrs.as_slice() {
            [.., before, last] if before.ip() == last.ip() => Some(last.ip()),
            _ => None,
        }
    }

    /// Evaluates a STUN round. Returns the public IP address that most servers report, their
    /// number, and whether no server reports another one.
    pub(super) fn on_stun_report(&mut self, report: &StunReport) -> Option<(IpAddr, usize, bool)> {
        if report.results.is_empty() {
            // Not even a server's name could be resolved.
            self.stun_reports = 0;
            return None;
        }
        let mut reports = BTreeMap::<IpAddr, usize>::new();
        for mapped in report.results.iter().filter_map(|server| server.result.ok()) {
            *reports.entry(mapped.ip().to_canonical()).or_default() += 1;
        }
        self.has_stun_report = !reports.is_empty();
        self.silent_rounds =
            if report.has_response { 0 } else { self.silent_rounds.saturating_add(1) };
        self.stun_mapping = report.mapping.or(self.stun_mapping);
        let highest = reports.values().copied().max()?;
        let mut with_highest = reports.iter().filter(|(_, count)| **count == highest);
        let (public, is_unique) = (*with_highest.next()?.0, with_highest.next().is_none());
        if !is_unique {
            return None;
        }
        if self.stun_ip.is_some_and(|before| before != public) {
            // The previous results belong to another network.
            self.stun_mapping = report.mapping;
        }
        self.stun_ip = Some(public);
        self.stun_reports = highest;
        Some((public, highest, reports.len() == 1))
    }

    /// Updates the number of connections. Returns whether the last one was just lost.
    pub(super) fn connections(&mut self, open: usize, udp: usize, now: Instant) -> bool {
        let lost = self.open > 0 && open == 0;
        self.open = open;
        self.udp = udp;
        self.offline_since = match (open, self.offline_since) {
            (0, Some(since)) => Some(since),
            (0, None) => Some(now),
            _ => None,
        };
        lost
    }

    /// Derives the status from all observations.
    pub(super) fn verdict<'a>(
        &self,
        config: &Config,
        local: &BTreeMap<IpAddr, usize>,
        entries: impl Iterator<Item = (&'a Multiaddr, &'a AddressEntry)> + Clone,
        now: Instant,
    ) -> ReachabilityStatus {
        let observed_addrs: Vec<SocketAddr> = self.observed_addrs(config, now).collect();
        let public_ip = self.stun_ip.or_else(|| self.observed_ip(config, now));
        // Peers observe the overlay's own port, so their reports take precedence over STUN servers.
        let peer_mapping = infer_mapping(observed_addrs.iter().copied());
        let mapping = peer_mapping.or(self.stun_mapping);
        let untranslated = public_ip.is_some_and(|ip| local.contains_key(&ip));
        let translated = public_ip.is_some() && !untranslated;
        let blocked = self.silent_rounds > 0 && self.udp == 0 && self.open > 0;
        // A dial-back comes from a port to which this node has sent nothing.
        let is_unfiltered = entries.clone().any(|(addr, entry)| {
            is_udp(addr)
                && entry.status.is_advertised()
                && !entry.is_own()
                && !entry.is_opened_by_router()
        });
        let nat = if blocked {
            NatType::UdpBlocked
        } else if untranslated {
            NatType::None
        } else if is_unfiltered && mapping == Some(MappingBehaviour::Independent) {
            NatType::FullCone
        } else {
            NatType::classify(mapping)
        };
        let status = |state, confidence| ReachabilityStatus {
            state,
            confidence,
            nat,
            mapping,
            filtering: (nat == NatType::FullCone).then_some(FilteringBehaviour::Independent),
            public_ip,
        };
        let is_offline = self
            .offline_since
            .is_some_and(|since| now.saturating_duration_since(since) >= config.offline_after);
        if is_offline && self.latest_stun_reports() == 0 {
            return status(
                ReachabilityState::Offline,
                confidence_of(1 + usize::from(self.silent_rounds > 0)),
            );
        }
        let mut best: Option<(ReachabilityState, u8)> = None;
        for (addr, entry) in entries.filter(|(_, entry)| entry.status.is_advertised()) {
            let ip = ip_of(addr);
            let is_local = entry.is_own() || ip.is_some_and(|ip| local.contains_key(&ip));
            // Local chains also advertise private addresses, which prove nothing behind a NAT.
            let global = ip.is_some_and(|ip| AddressPolicy::Global.allows_ip(ip));
            if is_local && translated && !entry.operator && !entry.named && !global {
                continue;
            }
            let state = match (is_local, entry.is_opened_by_router()) {
                (true, _) => ReachabilityState::Public,
                (false, true) => ReachabilityState::Mapped,
                // Reachable thanks to the NAT's filtering behaviour; classified below.
                (false, false) => continue,
            };
            let is_configured = entry.operator || (entry.named && entry.failures == 0);
            let confidence = match (is_configured, entry.status) {
                (true, _) => 100,
                (false, AddressStatus::Trusted) => confidence_of(entry.reached_by.len() + 1),
                (false, AddressStatus::Failing) => confidence_of(entry.reached_by.len().max(1)) / 2,
                (false, _) => confidence_of(entry.reached_by.len().max(1)),
            };
            // Public takes precedence over mapped, then the higher confidence.
            let rank = |(state, confidence): (ReachabilityState, u8)| {
                (state == ReachabilityState::Public, confidence)
            };
            if best.is_none_or(|known| rank(known) < rank((state, confidence))) {
                best = Some((state, confidence));
            }
        }
        if let Some((state, confidence)) = best {
            return status(state, confidence);
        }
        if blocked {
            return status(
                ReachabilityState::UdpBlocked,
                confidence_of(usize::try_from(self.silent_rounds).unwrap_or(8)),
            );
        }
        let witnesses =
            if peer_mapping.is_some() { observed_addrs.len() } else { self.stun_reports.max(1) };
        match mapping {
            Some(MappingBehaviour::Independent) => {
                status(ReachabilityState::Cone, confidence_of(witnesses))
            }
            Some(_) => status(ReachabilityState::Symmetric, confidence_of(witnesses)),
            // The local address is public but unreachable: a firewall, which allows hole punching
            // like a NAT.
            None if untranslated => {
                status(ReachabilityState::Cone, confidence_of(self.stun_reports.max(1)))
            }
            None => status(ReachabilityState::Unknown, 0),
        }
    }

    /// Number of servers that agreed in the last round.
    fn latest_stun_reports(&self) -> usize {
        if self.has_stun_report { self.stun_reports } else { 0 }
    }
}

/// Confidence for this number of witnesses, in percent.
fn confidence_of(witnesses: usize) -> u8 {
    let doubt = u32::try_from(witnesses).map_or(0, |n| 100u8.checked_shr(n).unwrap_or(0));
    (100 - doubt).min(99)
}

/// Returns the socket address of a UDP multiaddress.
fn udp_of(addr: &Multiaddr) -> Option<SocketAddr> {
    if !is_udp(addr) {
        return None;
    }
    match addr.iter().nth(1)? {
        Protocol::Udp(port) => Some((ip_of(addr)?, port).into()),
        _ => None,
    }
}
