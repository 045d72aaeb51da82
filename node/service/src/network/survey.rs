//! Which node is asked for its service record next, and what the answers show. Pure: no clock or I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};
use nsn_base::token_bucket::{TokenBucket, TokenRate};
use nsn_overview::State;
use nsn_p2p::peers::{ServiceError, ServiceRecord};
use serde::{Deserialize, Serialize};

use super::roster::{Member, Relation};
use crate::directory::https_addr;

/// Interval for partners, and until a first failure is confirmed.
const SHORT_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum interval of the checks whether a node accepts connections. Each takes two dials of the ten that an IP
/// address gets in a minute.
const INBOUND_INTERVAL: Duration = Duration::from_secs(50);

/// Requests per second to strangers and to partners, whatever their number, and the burst of each.
const STRANGER_RATE: u32 = 1;
const PARTNER_RATE: u32 = 3;
const BURST: u32 = 16;

/// Successive failures from which a node is unreachable, or accepts no connections.
const MAX_FAILURES: u8 = 2;

/// Time after which a node that answers without a record has given up its roles: a week, in milliseconds.
const ROLES_LAST_MS: u64 = 7 * 86_400_000;

/// What the nodes have answered, by PeerId.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Survey {
    nodes: BTreeMap<String, Observation>,
    #[serde(skip)]
    stranger_budget: TokenBucket,
    /// Whether a node has named its first HTTPS address since the last save.
    #[serde(skip)]
    pub(super) has_new_urls: bool,
    #[serde(skip)]
    partner_budget: TokenBucket,
}

/// What is known of a node. Roles, region and the last HTTPS address outlast a restart, so that the operator can tell
/// which machine a dead node was.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Observation {
    pub(super) services: Option<Services>,
    /// Whether the block network has shown that it runs without `--validator`.
    pub(super) is_full_node: bool,
    pub(super) seen_ms: Option<u64>,
    /// It outlasts records without an address, which a node signs while it starts.
    pub(super) last_url: Option<String>,
    #[serde(skip)]
    state: State,
    #[serde(skip)]
    failures: u8,
    #[serde(skip)]
    asked_at: Option<Instant>,
    /// Successive checks in which it has accepted no connection, and when the last check began.
    #[serde(skip)]
    inbound_failures: u8,
    #[serde(skip)]
    inbound_checked_at: Option<Instant>,
    /// Successive checks in which its HTTPS address has accepted no connection.
    #[serde(skip)]
    https_failures: u8,
}

/// Whether a node accepts connections; `None` if that was not checked, or is unknown.
#[derive(Clone, Copy, Default)]
pub(super) struct OpenPorts {
    pub(super) overlay: Option<bool>,
    pub(super) https: Option<bool>,
}

impl Observation {
    /// Whether it answers only over connections that it has opened itself.
    pub(super) fn is_outbound_only(&self) -> bool {
        self.state == State::Up && self.inbound_failures >= MAX_FAILURES
    }

    /// Whether it answers, but the HTTPS address that it announces does not.
    pub(super) fn is_https_closed(&self) -> bool {
        let has_url = self.services.as_ref().is_some_and(|it| !it.urls.is_empty());
        self.state == State::Up && has_url && self.https_failures >= MAX_FAILURES
    }
}

/// The last service record of a node. The overlay has removed addresses that its policy forbids.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Services {
    pub(super) is_relay: bool,
    pub(super) is_super_node: bool,
    pub(super) region: Option<String>,
    received_ms: u64,
    #[serde(skip)]
    pub(super) load: Option<u8>,
    #[serde(skip)]
    pub(super) urls: Vec<String>,
    #[serde(skip)]
    pub(super) shard_addrs: Vec<String>,
}

impl Survey {
    pub(super) fn get(&self, member: &Member) -> Option<&Observation> {
        self.nodes.get(&member.peer_id)
    }

    pub(super) fn state(&self, member: &Member) -> State {
        self.get(member).map_or(State::Unknown, |node| node.state)
    }

    /// Forgets all nodes but these.
    pub(super) fn retain(&mut self, peer_ids: &BTreeSet<&str>) {
        self.nodes.retain(|id, _| peer_ids.contains(&**id));
    }

    /// The nodes to ask now: first those that have failed once, then those that have waited longest.
    /// Strangers are asked at most `every` so often, and never if that is zero.
    pub(super) fn take_due(
        &mut self,
        members: &[Member],
        every: Duration,
        now: Instant,
    ) -> Vec<PeerId> {
        let mut due = Vec::new();
        for member in members {
            let node = self.nodes.entry(member.peer_id.clone()).or_default();
            let is_suspect = (1..MAX_FAILURES).contains(&node.failures);
            let interval = match member.relation {
                Relation::Own => Duration::ZERO,
                Relation::Stranger if every.is_zero() => continue,
                Relation::Stranger if !is_suspect => every,
                Relation::Stranger => every.min(SHORT_INTERVAL),
                Relation::Trusted => SHORT_INTERVAL,
            };
            if node.asked_at.is_none_or(|asked_at| now - asked_at >= interval) {
                due.push(((!is_suspect, node.asked_at), member));
            }
        }
        due.sort_by_key(|(order, _)| *order);

        let rate = |tokens| TokenRate::per_second(tokens, BURST);
        let mut peers = Vec::new();
        for (_, member) in due {
            let is_allowed = match member.relation {
                Relation::Own => true,
                Relation::Trusted => self.partner_budget.try_take(rate(PARTNER_RATE), now),
                Relation::Stranger => self.stranger_budget.try_take(rate(STRANGER_RATE), now),
            };
            if is_allowed && let Some(node) = self.nodes.get_mut(&member.peer_id) {
                node.asked_at = Some(now);
                peers.push(member.peer);
            }
        }
        peers
    }

    /// Whether a check of a node's open ports is due. If so, it counts as begun.
    pub(super) fn take_inbound_check(&mut self, peer: PeerId, now: Instant) -> bool {
        let Some(node) = self.nodes.get_mut(&peer.to_string()) else { return false };
        // A node that has just started gets its addresses within seconds.
        let failures = [node.inbound_failures, node.https_failures];
        let is_suspect = failures.iter().any(|count| (1..MAX_FAILURES).contains(count));
        let interval = if is_suspect { SHORT_INTERVAL } else { INBOUND_INTERVAL };
        let is_due = node.inbound_checked_at.is_none_or(|at| now - at >= interval);
        if is_due {
            node.inbound_checked_at = Some(now);
        }
        is_due
    }

    /// Records whether a node accepts connections.
    pub(super) fn on_inbound_check(&mut self, peer: PeerId, ports: OpenPorts) {
        let Some(node) = self.nodes.get_mut(&peer.to_string()) else { return };
        let count = |failures: u8, is_open| match is_open {
            Some(true) => 0,
            Some(false) => failures.saturating_add(1),
            None => failures,
        };
        node.inbound_failures = count(node.inbound_failures, ports.overlay);
        node.https_failures = count(node.https_failures, ports.https);
    }

    /// Records whether a peer of the block network runs as a validator.
    pub(super) fn set_authority(&mut self, peer_id: &str, is_authority: bool) {
        if let Some(node) = self.nodes.get_mut(peer_id) {
            node.is_full_node = !is_authority;
        }
    }

    pub(super) fn on_answer(
        &mut self,
        peer: PeerId,
        answer: Result<ServiceRecord, ServiceError>,
        now_ms: u64,
    ) {
        let Some(node) = self.nodes.get_mut(&peer.to_string()) else { return };
        match answer {
            Ok(record) => {
                let services = Services::new(peer, record, now_ms);
                if let Some(url) = services.urls.first() {
                    self.has_new_urls |= node.last_url.replace(url.clone()).is_none();
                }
                node.services = Some(services);
                node.state = State::Up;
            }
            Err(ServiceError::NotOffered) => {
                node.services.take_if(|it| now_ms.saturating_sub(it.received_ms) > ROLES_LAST_MS);
                node.state = if node.services.is_some() { State::NotServing } else { State::Up };
            }
            // These say nothing about the other node.
            Err(ServiceError::Busy | ServiceError::Closed(_)) => return,
            Err(_) => {
                node.failures = node.failures.saturating_add(1);
                if node.failures >= MAX_FAILURES {
                    node.state = State::Unreachable;
                }
                return;
            }
        }
        node.failures = 0;
        node.seen_ms = Some(now_ms);
    }
}

impl Services {
    fn new(peer: PeerId, record: ServiceRecord, now_ms: u64) -> Self {
        let with_peer = |addr: Multiaddr| addr.with(Protocol::P2p(peer)).to_string();
        Self {
            is_relay: record.roles.relay,
            is_super_node: record.roles.super_node,
            region: record.region.map(String::from),
            received_ms: now_ms,
            load: Some(record.load),
            urls: record.https_addrs.iter().filter_map(https_addr::url).collect(),
            shard_addrs: record.shard_addrs.into_iter().map(with_peer).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_secs(30);

    fn member(relation: Relation) -> Member {
        let peer = PeerId::random();
        Member { key: [0; 32], peer, peer_id: peer.to_string(), account: [0; 32].into(), relation }
    }

    #[test]
    fn thousand_nodes_cost_one_request_a_second() {
        let mut members: Vec<_> = (0..1000).map(|_| member(Relation::Stranger)).collect();
        members.push(member(Relation::Trusted));
        let mut survey = Survey::default();
        let start = Instant::now();

        let ticks = (0..1000).step_by(2).map(|second| start + Duration::from_secs(second));
        let asked: Vec<_> = ticks.flat_map(|now| survey.take_due(&members, EVERY, now)).collect();

        assert_eq!(BTreeSet::from_iter(&asked).len(), members.len());
        assert_eq!(asked.iter().filter(|peer| **peer == members[1000].peer).count(), 100);
        assert!(asked.len() <= 1000 + 100 + BURST as usize);
    }

    #[test]
    fn node_is_outbound_only_after_two_failed_checks() {
        let members = [member(Relation::Stranger)];
        let peer = members[0].peer;
        let mut survey = Survey::default();
        let start = Instant::now();
        survey.take_due(&members, EVERY, start);
        survey.on_answer(peer, Err(ServiceError::NotOffered), 0);
        let is_outbound_only = |survey: &Survey| survey.nodes[&peer.to_string()].is_outbound_only();

        for now in [start, start + SHORT_INTERVAL] {
            assert!(!is_outbound_only(&survey));
            assert!(survey.take_inbound_check(peer, now));
            survey.on_inbound_check(peer, OpenPorts { overlay: Some(false), https: None });
        }
        assert!(is_outbound_only(&survey));

        assert!(!survey.take_inbound_check(peer, start + INBOUND_INTERVAL));
        assert!(survey.take_inbound_check(peer, start + SHORT_INTERVAL + INBOUND_INTERVAL));
        survey.on_inbound_check(peer, OpenPorts { overlay: Some(true), https: None });
        assert!(!is_outbound_only(&survey));
    }

    #[test]
    fn second_failure_makes_a_node_unreachable() {
        let members = [member(Relation::Stranger)];
        let peer = members[0].peer;
        let mut survey = Survey::default();
        let start = Instant::now();
        assert_eq!(survey.take_due(&members, Duration::ZERO, start), []);
        assert_eq!(survey.take_due(&members, EVERY, start), [peer]);

        survey.on_answer(peer, Err(ServiceError::Timeout), 0);
        survey.on_answer(peer, Err(ServiceError::Busy), 0);
        assert_eq!(survey.state(&members[0]), State::Unknown);
        assert_eq!(survey.take_due(&members, EVERY, start + SHORT_INTERVAL), [peer]);

        survey.on_answer(peer, Err(ServiceError::Timeout), 0);
        assert_eq!(survey.state(&members[0]), State::Unreachable);
        survey.on_answer(peer, Err(ServiceError::NotOffered), 0);
        assert_eq!(survey.state(&members[0]), State::Up);
    }
}
