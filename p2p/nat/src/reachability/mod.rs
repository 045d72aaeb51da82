//! State machine that determines the external addresses and the reachability of this node. Pure: no
//! clock, I/O or randomness.
//!
//! Candidates come from the operator and its names, the listeners, the router's port mappings and the
//! addresses that peers observe. The first two are advertised without a test. Others are advertised only
//! after a dial-back has reached them, and as long as dial-backs keep succeeding. So a false report
//! by a router or a peer costs only a dial-back.
//!
//! Confirmed addresses are tested periodically. After a change of the public address, or when all
//! connections are lost, all candidates are tested at once, and those not reached within
//! [`Config::prove_within`] are withdrawn. A change of the uplink withdraws them at once. No address stays advertised for longer
//! than [`Config::proof_lasts`] after its last successful dial-back.

mod entry;
#[cfg(test)]
mod tests;
mod verdict;

pub(crate) use self::entry::AddressEntry;
use self::verdict::Evidence;
pub use self::{
    entry::AddressStatus,
    verdict::{ReachabilityState, ReachabilityStatus},
};
use super::Config;
use crate::{
    AddressPolicy, Multiaddr, PeerId,
    address::{IpGroup, has_name, ip_of},
};
use libp2p::multiaddr::Protocol;
use nsn_base::uplink::{Family, Uplink, UplinkChange};
use nsn_mapping::StunReport;
use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    time::Instant,
};

/// Maximum number of listen addresses; 600 bytes each. A machine usually has a few.
const MAX_LISTENED: usize = 256;

/// Result of a dial-back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DialBack {
    /// This server reached the address and proved it with the nonce.
    Reached(PeerId),
    /// This server could not reach the address.
    Failed(PeerId),
    /// No result: there was no server, or it refused, was busy or disconnected.
    Unanswered,
}

/// Input of the state machine.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The node listens on this address.
    Listening(Multiaddr),
    /// The node no longer listens on this address.
    ListenerClosed(Multiaddr),
    /// The names among the operator's addresses lead to exactly these.
    Named(Vec<Multiaddr>),
    /// A peer in this network observes this address, on a connection dialled from the listen port.
    Observed { addr: Multiaddr, network: IpGroup },
    /// An observed IP address with a listen port, which the operator may have forwarded.
    MaybeForwarded(Multiaddr),
    /// The router is back after a restart or an outage; failed addresses are to be tested again at this time.
    RouterBack(Instant),
    /// The router has created a port mapping with this external address.
    Mapped(Multiaddr),
    /// The port mapping has ended.
    Unmapped(Multiaddr),
    /// A requested dial-back has ended.
    DialBack { addr: Multiaddr, outcome: DialBack },
    /// A STUN round has ended.
    Stun(StunReport),
    /// The number of open connections, in total and over UDP.
    Connections { open: usize, udp: usize },
    /// The NAT has lost its mappings or was replaced.
    NatRebound,
    /// The uplink has changed, or the machine has slept.
    UplinkChanged(UplinkChange),
}

/// Output of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Request a dial-back, from a server in `avoid` only if there is no other.
    Test { addr: Multiaddr, avoid: Vec<PeerId> },
    /// Advertise the address.
    Advertise(Multiaddr),
    /// Stop advertising the address.
    Withdraw(Multiaddr),
    /// Start a STUN round, including NAT behaviour discovery if `discover` is set.
    StartStunRound { discover: bool },
    /// Request all port mappings again.
    RequestMappings,
}

/// How peers reach this node directly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reach {
    /// Whether an IPv4 address is advertised; on local chains, any address.
    pub(crate) ipv4: bool,
    /// Whether such an address is one of this machine, not of a NAT.
    pub(crate) has_own_ipv4: bool,
    /// Whether an IPv6 address is proven or configured. Home routers block most of them.
    pub(crate) ipv6: bool,
    /// Whether the operator has configured an address.
    pub(crate) is_configured: bool,
}

/// The state machine. Takes 600 bytes for each candidate, listen address and configured address;
/// 180 KB at most by default.
pub(crate) struct Reachability {
    config: Config,
    policy: AddressPolicy,
    /// `None` with in-process transports, and on local chains, where all routes count.
    uplink: Option<Uplink>,
    entries: HashMap<Multiaddr, AddressEntry>,
    /// Local IP addresses, with the number of listen addresses that use each.
    local: BTreeMap<IpAddr, usize>,
    evidence: Evidence,
    /// `None` if no server is configured.
    next_stun: Option<Instant>,
    next_discovery: Instant,
    /// Last known public IPv4 and IPv6 address, and whether it is certain.
    public: [Option<(IpAddr, bool)>; 2],
    actions: Vec<Action>,
}

impl Reachability {
    /// Creates the state machine. `public_addrs` are the operator's addresses, which are advertised
    /// from the start.
    pub(crate) fn new(
        config: &Config,
        policy: AddressPolicy,
        public_addrs: &[Multiaddr],
        uplink: Option<Uplink>,
        now: Instant,
    ) -> Self {
        let mut this = Self {
            config: config.clone(),
            policy,
            uplink: uplink.filter(|_| policy == AddressPolicy::Global),
            entries: HashMap::new(),
            local: BTreeMap::new(),
            evidence: Evidence::new(now),
            next_stun: (!config.stun.servers.is_empty()).then_some(now),
            next_discovery: now,
            public: [None; 2],
            actions: Vec::new(),
        };
        for addr in public_addrs {
            let entry = this.entries.entry(addr.clone()).or_insert_with(|| AddressEntry::new(now));
            entry.operator = true;
            entry.status = AddressStatus::Trusted;
            this.actions.push(Action::Advertise(addr.clone()));
        }
        this
    }

    /// Processes an event. [`Self::poll`] returns the resulting actions.
    pub(crate) fn on_event(&mut self, event: Event, now: Instant) {
        match event {
            Event::Listening(addr) => self.on_listening(addr, now),
            Event::ListenerClosed(addr) => self.on_listener_closed(&addr, now),
            Event::Named(addrs) => self.on_named(&addrs, now),
            Event::Observed { addr, network } => self.on_observed(addr, network, now),
            Event::MaybeForwarded(addr) => self.on_maybe_forwarded(&addr, now),
            Event::RouterBack(test_at) => {
                let opened =
                    self.entries.values_mut().filter(|it| it.mapped || it.forwarded.is_some());
                for entry in opened.filter(|entry| !entry.status.is_advertised()) {
                    entry.schedule_recheck(&self.config, test_at);
                }
            }
            Event::Mapped(addr) => {
                if self.policy.allows(&addr)
                    && let Some(entry) = self.candidate(&addr, true, now)
                {
                    entry.mapped = true;
                }
            }
            Event::Unmapped(addr) => {
                if let Some(entry) = self.entries.get_mut(&addr) {
                    entry.mapped = false;
                    entry.schedule_recheck(&self.config, now);
                }
            }
            Event::DialBack { addr, outcome } => self.on_dial_back(&addr, outcome, now),
            Event::Stun(report) => self.on_stun_report(&report, now),
            Event::Connections { open, udp } => {
                if self.evidence.connections(open, udp, now) {
                    self.recheck_all(now);
                    self.schedule_stun(now);
                }
            }
            Event::NatRebound => {
                self.evidence.clear_observed();
                self.recheck_all(now);
                if self.entries.values().any(|entry| entry.mapped) {
                    self.request_mappings();
                }
            }
            Event::UplinkChanged(change) => self.on_uplink_changed(change, now),
        }
    }

    fn on_uplink_changed(&mut self, UplinkChange { uplink, families }: UplinkChange, now: Instant) {
        let before = self.uplink;
        self.uplink = before.and(Some(uplink));
        let described = [before.unwrap_or(uplink), uplink].map(Uplink::main_family);
        if described.iter().any(|family| families.contains(family)) {
            self.evidence.reset(now);
            self.public = [None; 2];
            self.next_discovery = now;
            self.schedule_stun(now);
        }
        let is_changed = |ip: &IpAddr| families.contains(&Family::of(*ip));
        let changed =
            self.entries.keys().filter_map(|it| Some((it.clone(), ip_of(it).filter(is_changed)?)));
        for (addr, ip) in changed.collect::<Vec<_>>() {
            // Answers leave through the uplink, so another listen address has to be proven again.
            let is_trusted = before.is_none() || uplink.contains(ip);
            self.update_entry(&addr, |entry, _| {
                entry.reset(now);
                if (entry.listened && is_trusted) || (entry.named && ip.is_ipv4()) {
                    entry.set_status(AddressStatus::Trusted, now);
                }
            });
        }
    }

    fn on_listening(&mut self, addr: Multiaddr, now: Instant) {
        if let Some(ip) = ip_of(&addr) {
            *self.local.entry(ip).or_default() += 1;
        }
        let listened = self.entries.values().filter(|entry| entry.listened).count();
        if !self.policy.allows(&addr) || listened >= MAX_LISTENED {
            return;
        }
        let entry = self.entries.entry(addr.clone()).or_insert_with(|| AddressEntry::new(now));
        entry.listened = true;
        entry.next_test = now;
        if is_hidden(self.uplink, &addr) {
            return;
        }
        let was_advertised = entry.status.is_advertised();
        entry.set_status(AddressStatus::Trusted, now);
        if !was_advertised {
            self.actions.push(Action::Advertise(addr));
        }
    }

    fn on_named(&mut self, addrs: &[Multiaddr], now: Instant) {
        for (_, entry) in
            self.entries.iter_mut().filter(|(addr, it)| it.named && !addrs.contains(addr))
        {
            entry.named = false;
            entry.schedule_recheck(&self.config, now);
        }
        for addr in addrs {
            let is_trusted = !is_hidden(self.uplink, addr);
            self.entries.entry(addr.clone()).or_insert_with(|| AddressEntry::new(now));
            self.update_entry(addr, |entry, _| {
                if !std::mem::replace(&mut entry.named, true) && is_trusted {
                    entry.set_status(AddressStatus::Trusted, now);
                    entry.next_test = now;
                }
            });
        }
    }

    fn on_listener_closed(&mut self, addr: &Multiaddr, now: Instant) {
        if let Some(ip) = ip_of(addr)
            && let Some(count) = self.local.get_mut(&ip)
        {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.local.remove(&ip);
            }
        }
        self.update_entry(addr, |entry, _| {
            entry.listened = false;
            // The address does not work any more, even if a dial-back reached it before.
            entry.withdraw(now);
        });
    }

    fn on_observed(&mut self, addr: Multiaddr, network: IpGroup, now: Instant) {
        let Some(ip) = ip_of(&addr).filter(|_| self.policy.allows(&addr)) else { return };
        if is_described(self.uplink, ip) {
            self.evidence.on_observed(&addr, network, now);
        }
        // There is no NAT, and the port is that of an outbound connection.
        if self.local.contains_key(&ip) {
            return;
        }
        if let Some(entry) = self.candidate(&addr, false, now) {
            entry.on_observed(network, now);
        }
        if let Some(public) = self.evidence.observed_ip(&self.config, now) {
            self.on_public_ip(public, false, now);
        }
    }

    fn on_maybe_forwarded(&mut self, addr: &Multiaddr, now: Instant) {
        let is_translated = ip_of(addr).is_some_and(|ip| !self.local.contains_key(&ip));
        let has_mapping = self
            .entries
            .iter()
            .any(|(addr, entry)| entry.mapped && ip_of(addr).is_some_and(|ip| ip.is_ipv4()));

        if is_translated
            && !has_mapping
            && self.policy.allows(addr)
            && let Some(entry) = self.candidate(addr, false, now)
        {
            entry.forwarded = Some(now);
        }
    }

    /// Returns the entry of a candidate; creates it if there is capacity or a weaker one can be
    /// evicted.
    fn candidate(
        &mut self,
        addr: &Multiaddr,
        mapped: bool,
        now: Instant,
    ) -> Option<&mut AddressEntry> {
        if !self.entries.contains_key(addr) {
            let rank = |entry: &AddressEntry| {
                let is_untested = entry.status == AddressStatus::Candidate;
                (entry.status.is_advertised(), entry.mapped, is_untested, entry.observers.len())
            };
            let learned = || self.entries.iter().filter(|(_, entry)| !entry.is_own());
            if learned().count() >= self.config.max_candidates {
                let (weakest, entry) = learned().min_by_key(|(_, e)| (rank(e), e.since))?;
                if rank(entry) >= (false, mapped, true, 1) {
                    return None;
                }
                let weakest = weakest.clone();
                self.entries.remove(&weakest);
            }
            self.entries.insert(addr.clone(), AddressEntry::new(now));
        }
        self.entries.get_mut(addr)
    }

    fn on_dial_back(&mut self, addr: &Multiaddr, outcome: DialBack, now: Instant) {
        self.update_entry(addr, |entry, config| {
            // The result belongs to a previous test that has timed out, and may be outdated.
            if entry.testing.is_none() {
                return;
            }
            match outcome {
                DialBack::Reached(server) => entry.on_reached(server, config, now),
                DialBack::Failed(server) => entry.on_failed(server, config, now),
                DialBack::Unanswered => entry.on_unanswered(config, now),
            }
        });
    }

    fn on_stun_report(&mut self, report: &StunReport, now: Instant) {
        let Some((public, reports, is_unanimous)) = self.evidence.on_stun_report(report) else {
            return;
        };
        // The address is certain if at least two servers report it and none reports another one.
        self.on_public_ip(public, reports > 1 && is_unanimous, now);
    }

    /// Handles a report of the public address. Other addresses of the same family are tested again,
    /// once: if a dial-back confirms them, they belong to another uplink.
    fn on_public_ip(&mut self, public: IpAddr, certain: bool, now: Instant) {
        let [v4, v6] = &mut self.public;
        let known = if public.is_ipv4() { v4 } else { v6 };
        if *known == Some((public, true)) || *known == Some((public, certain)) {
            return;
        }
        *known = Some((public, certain));
        let is_outdated = |addr: &Multiaddr, entry: &AddressEntry| {
            let ip = ip_of(addr);
            !entry.is_own() && ip.is_some_and(|ip| ip.is_ipv4() == public.is_ipv4() && ip != public)
        };
        let stale: Vec<Multiaddr> = self
            .entries
            .iter()
            .filter(|(addr, entry)| entry.status.is_advertised() && is_outdated(addr, entry))
            .map(|(addr, _)| addr.clone())
            .collect();
        for addr in &stale {
            self.update_entry(addr, |entry, config| {
                if certain {
                    entry.withdraw(now);
                } else if entry.deadline.is_none() {
                    entry.schedule_recheck(config, now);
                }
            });
        }
        if !stale.is_empty() {
            self.next_discovery = now;
            self.request_mappings();
        }
    }

    fn request_mappings(&mut self) {
        if !self.actions.contains(&Action::RequestMappings) {
            self.actions.push(Action::RequestMappings);
        }
    }

    fn recheck_all(&mut self, now: Instant) {
        for entry in self.entries.values_mut() {
            entry.schedule_recheck(&self.config, now);
        }
    }

    fn schedule_stun(&mut self, now: Instant) {
        self.next_stun = self.next_stun.map(|_| now);
    }

    /// Modifies an entry. Emits an action if its advertisement changes.
    fn update_entry(&mut self, addr: &Multiaddr, update: impl FnOnce(&mut AddressEntry, &Config)) {
        let Some(entry) = self.entries.get_mut(addr) else { return };
        let before = entry.status.is_advertised();
        update(entry, &self.config);
        match (before, entry.status.is_advertised()) {
            (false, true) => self.actions.push(Action::Advertise(addr.clone())),
            (true, false) => {
                let mapped = entry.mapped;
                self.actions.push(Action::Withdraw(addr.clone()));
                if mapped {
                    // The router may have lost the mapping.
                    self.request_mappings();
                }
            }
            _ => {}
        }
    }

    /// Returns the pending actions. `servers` tells whether any connected peer offers dial-backs.
    /// Call after each event, and at least once per second.
    pub(crate) fn poll(&mut self, servers: bool, now: Instant) -> Vec<Action> {
        let mut expired = Vec::new();
        let addrs: Vec<Multiaddr> = self.entries.keys().cloned().collect();
        for addr in &addrs {
            self.update_entry(addr, |entry, config| {
                entry.expire(config, now);
                if !entry.has_source() && !entry.status.is_advertised() {
                    expired.push(addr);
                }
            });
        }
        for addr in expired {
            self.entries.remove(addr);
        }
        if self.next_stun.is_some_and(|at| at <= now) {
            let discover = self.next_discovery <= now;
            if discover {
                self.next_discovery = now + self.config.stun.discover_every;
            }
            self.next_stun = Some(now + self.config.stun.every);
            self.actions.push(Action::StartStunRound { discover });
        }
        if servers {
            self.start_tests(now);
        }
        std::mem::take(&mut self.actions)
    }

    fn start_tests(&mut self, now: Instant) {
        let (policy, uplink) = (self.policy, self.uplink);
        let running = self.entries.values().filter(|entry| entry.testing.is_some()).count();
        let free_slots = self.config.max_tests.saturating_sub(running);
        let mut due: Vec<(&Multiaddr, &mut AddressEntry)> = self
            .entries
            .iter_mut()
            .filter(|(addr, entry)| {
                // On local chains, peers may be unable to reach all listen addresses.
                let tested = !entry.is_own() || policy == AddressPolicy::Global;
                let tested = tested && (entry.operator || !is_hidden(uplink, addr));
                tested && ip_of(addr).is_some() && entry.testing.is_none() && entry.next_test <= now
            })
            .collect();
        // Addresses with a deadline come first, then those most likely to work.
        due.sort_by_key(|(addr, entry)| {
            let likely = (entry.mapped, entry.observers.len());
            (entry.deadline.is_none(), std::cmp::Reverse(likely), addr.to_vec())
        });
        for (addr, entry) in due.into_iter().take(free_slots) {
            entry.testing = Some(now + self.config.test_timeout);
            self.actions.push(Action::Test { addr: addr.clone(), avoid: entry.avoid.clone() });
        }
    }

    /// The advertised addresses. All of them are direct ones, as the address policy allows no others.
    pub(crate) fn advertised(&self) -> impl Iterator<Item = &Multiaddr> {
        self.entries.iter().filter(|(_, entry)| entry.status.is_advertised()).map(|(addr, _)| addr)
    }

    /// The entries that show how reachable this node is. A name cannot be tested, so its addresses stand for
    /// it if any is known.
    fn telling_entries(&self) -> impl Iterator<Item = (&Multiaddr, &AddressEntry)> + Clone {
        let has_named = self.entries.values().any(|entry| entry.named);
        self.entries.iter().filter(move |(addr, _)| !(has_named && has_name(addr)))
    }

    /// Whether an address is advertised whose dial-backs do not keep failing.
    pub(crate) fn has_working_address(&self) -> bool {
        let max_failures = self.config.withdraw_after;
        self.telling_entries()
            .any(|(_, it)| it.status.is_advertised() && it.failures < max_failures)
    }

    /// How peers reach this node directly.
    pub(crate) fn reach(&self) -> Reach {
        let mut reach = Reach::default();
        for (addr, entry) in
            self.telling_entries().filter(|(_, entry)| entry.status.is_advertised())
        {
            let is_ipv6 = matches!(addr.iter().next(), Some(Protocol::Ip6(_) | Protocol::Dns6(_)));
            reach.ipv4 |= !is_ipv6 || self.policy == AddressPolicy::Any;
            reach.has_own_ipv4 |= !is_ipv6 && entry.listened;
            let is_configured = entry.operator || entry.named;
            reach.ipv6 |= is_ipv6 && (is_configured || !entry.reached_by.is_empty());
            reach.is_configured |= is_configured;
        }
        reach
    }

    /// The public IP address that STUN servers or peers agree on, or else one that was reached.
    pub(crate) fn public_ip(&self, now: Instant) -> Option<IpAddr> {
        let reached =
            self.advertised().filter_map(ip_of).filter(|ip| is_described(self.uplink, *ip));
        self.verdict(now).public_ip.or_else(|| reached.min())
    }

    /// Returns the reachability status.
    pub(crate) fn verdict(&self, now: Instant) -> ReachabilityStatus {
        let described = |addr| ip_of(addr).is_none_or(|ip| is_described(self.uplink, ip));
        let entries = self.telling_entries().filter(|(addr, _)| described(addr));
        self.evidence.verdict(&self.config, &self.local, entries, now)
    }

    /// Returns all addresses, advertised ones first.
    pub(crate) fn addresses(&self) -> Vec<(&Multiaddr, &AddressEntry)> {
        let mut addresses: Vec<_> = self.entries.iter().collect();
        addresses.sort_by_key(|(addr, entry)| (!entry.status.is_advertised(), addr.to_vec()));
        addresses
    }

    /// Number of addresses with this status.
    pub(crate) fn count(&self, status: AddressStatus) -> usize {
        self.entries.values().filter(|entry| entry.status == status).count()
    }
}

/// Whether the reachability status describes the family of this address.
fn is_described(uplink: Option<Uplink>, ip: IpAddr) -> bool {
    uplink
        .is_none_or(|uplink| uplink == Uplink::default() || uplink.main_family() == Family::of(ip))
}

/// Whether this is an IPv6 address outside of the uplink's network. Peers do not learn it, since it is
/// the address at home if the uplink is a VPN.
fn is_hidden(uplink: Option<Uplink>, addr: &Multiaddr) -> bool {
    uplink.zip(ip_of(addr)).is_some_and(|(uplink, ip)| ip.is_ipv6() && !uplink.contains(ip))
}
