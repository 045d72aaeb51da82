//! Gossip's view of connected peers: application scores, mesh admission, direct peers, and score
//! explanations.

use super::{Behaviours, Gossip, GossipPeer, publish::rights_of};
use crate::{
    BehaviourScore, MeshRefusal, PeerId, PeerScore, RefusedCount, Topic, TopicStatus,
    address::{IpGroup, SourcePrefix},
    explain,
    identity::key_of,
    mesh_admission::{self, MeshCandidate, MeshLimits, Topics},
    metrics_builder::gauge,
    near::{self, NearPeers},
    ring::{Candidate, Position, Role, Span},
    score::{ApplicationScore, THRESHOLDS},
    validate::Reason,
};
use libp2p::gossipsub;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

impl Gossip {
    /// Records a fault of the peer and of its address, and updates its score in both behaviours.
    pub(super) fn record_fault(
        &mut self,
        peer: &PeerId,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        let Some(key) = key_of(peer) else { return };
        self.faults.record_fault(key, now);
        self.has_new_candidates = true;
        if let Some(ip) = self.peers.get(peer).and_then(|state| state.ip) {
            self.bad_sources.record_fault(SourcePrefix::from_ip(ip), now);
        }
        self.update_application_score(peer, behaviours, now);
    }

    /// The application score of a peer, connected or not.
    fn application(&self, peer: &PeerId, now: Instant) -> ApplicationScore {
        let (standing, guilt) = self.standing_and_guilt(peer, now);
        let not_admitted = self.peers.get(peer).and_then(|state| state.not_admitted);
        ApplicationScore::new(standing, guilt, not_admitted)
    }

    fn standing_and_guilt(&self, peer: &PeerId, now: Instant) -> (Option<crate::Standing>, f64) {
        let Some(key) = key_of(peer) else { return (None, 0.0) };
        (self.reputation.standing(&key), self.faults.guilt(&key, now))
    }

    /// Handles the first connection to a peer.
    pub fn on_connected(
        &mut self,
        peer: PeerId,
        ip: Option<IpAddr>,
        is_dialled: bool,
        mut behaviours: Behaviours<'_>,
        now: Instant,
    ) {
        let state = self.peers.entry(peer).or_insert_with(|| GossipPeer {
            since: now,
            ip,
            is_dialled,
            rtt: None,
            position: Position::of(&peer),
            role: None,
            subscribed: Topics::default(),
            not_admitted: None,
            applied_score: 0.0,
            refused: BTreeMap::new(),
        });
        // A peer that connected through a circuit relay gets its IP from its first direct
        // connection.
        state.ip = state.ip.or(ip);
        // gossipsub forgets the application score on disconnect, and accepts one only once
        // connected.
        self.update_application_score(&peer, &mut behaviours, now);
    }

    /// Handles the identify information of a peer.
    pub fn on_identified(&mut self, peer: &PeerId, role: Role) {
        if let Some(state) = self.peers.get_mut(peer) {
            self.has_new_candidates |= state.role.replace(role) != Some(role);
        }
    }

    /// Handles the round trip of a ping.
    pub fn on_ping(&mut self, peer: &PeerId, rtt: Duration) {
        if let Some(state) = self.peers.get_mut(peer) {
            state.rtt = Some(state.rtt.map_or(rtt, |known| known.min(rtt)));
        }
    }

    /// Selects the direct and the near peers again if peers have changed, and keeps their connections open.
    pub(super) fn select_direct_peers(&mut self, behaviours: &mut Behaviours<'_>, now: Instant) {
        if !std::mem::take(&mut self.has_new_candidates) {
            return;
        }

        let candidate = |(peer, state): (&PeerId, &GossipPeer)| {
            let is_wanted = state.subscribed != Topics::default() && self.is_trusted(peer, now);
            let role = state.role.filter(|_| is_wanted)?;
            Some(Candidate {
                peer: *peer,
                position: state.position,
                role,
                topics: state.subscribed,
            })
        };
        let candidates: Vec<Candidate> = self.oldest_first().filter_map(candidate).collect();
        self.direct.select(self.is_member, &candidates);
        self.near =
            NearPeers::select(candidates.iter().filter_map(|it| self.as_near(it)).collect());
        behaviours.control.keep_alive(self.direct.all().chain(self.near.all()));
    }

    /// `None` for foreign peers, which are leaves, and for peers at a circuit relay, which limits bytes.
    fn as_near(&self, candidate: &Candidate) -> Option<near::Candidate> {
        let Candidate { peer, role, .. } = *candidate;
        let state = self.peers.get(&peer).filter(|it| it.ip.is_some() && role != Role::Foreign)?;
        Some(near::Candidate { peer, rtt: state.rtt?, is_dialled: state.is_dialled })
    }

    /// Whether reputation and faults allow a peer to be in a mesh, or to be a direct peer.
    pub fn is_trusted(&self, peer: &PeerId, now: Instant) -> bool {
        let (standing, guilt) = self.standing_and_guilt(peer, now);
        ApplicationScore::new(standing, guilt, None).total >= 0.0
    }

    /// The neighbours on the ring, the leaves, and the near peer that this node has chosen.
    pub fn direct_peers(&self) -> impl Iterator<Item = &PeerId> {
        self.direct.all().chain(&self.near.chosen)
    }

    /// The part of the ring in which a peer would be a better neighbour than the present ones.
    pub fn span(&self) -> Span {
        self.direct.span
    }

    /// The peers in the order of their connection.
    fn oldest_first(&self) -> impl Iterator<Item = (&PeerId, &GossipPeer)> {
        let mut peers: Vec<_> = self.peers.iter().collect();
        peers.sort_by_key(|(peer, state)| (state.since, *peer));
        peers.into_iter()
    }

    /// Sets the peer's current application score in gossipsub.
    fn update_application_score(
        &mut self,
        peer: &PeerId,
        behaviours: &mut Behaviours<'_>,
        now: Instant,
    ) {
        let total = self.application(peer, now).total;
        if let Some(state) = self.peers.get_mut(peer) {
            state.applied_score = total;
            behaviours.set_application_score(peer, total);
        }
    }

    /// Handles the end of the last connection to a peer.
    pub fn on_disconnected(&mut self, peer: &PeerId) {
        self.exchange.remove_peer(peer);
        if let Some(state) = self.peers.remove(peer) {
            for topic in state.subscribed.iter() {
                self.count_subscriber(topic, false);
            }
        }
    }

    pub(super) fn on_subscribed(
        &mut self,
        peer: &PeerId,
        topic: &gossipsub::TopicHash,
        is_subscribed: bool,
    ) {
        let Some(topic) = Topic::from_hash(topic) else { return };
        let Some(state) = self.peers.get_mut(peer) else { return };
        if state.subscribed.contains(topic) == is_subscribed {
            return;
        }
        if is_subscribed {
            state.subscribed.add(topic);
        } else {
            state.subscribed.remove(topic);
        }
        self.count_subscriber(topic, is_subscribed);
    }

    fn count_subscriber(&mut self, topic: Topic, is_subscribed: bool) {
        self.has_new_candidates = true;
        let count = self.subscribers.of_mut(topic);
        *count = if is_subscribed { *count + 1 } else { count.saturating_sub(1) };
    }

    /// Updates this node's rate limit, the direct peers, mesh admission and all application scores.
    pub fn apply_scores(&mut self, mut behaviours: Behaviours<'_>, now: Instant) {
        self.update_scores(&mut behaviours, now);
    }

    pub(super) fn update_scores(&mut self, behaviours: &mut Behaviours<'_>, now: Instant) {
        self.outbox.set_rights(rights_of(&self.key, &*self.reputation), now);
        self.has_new_candidates = true;
        self.select_direct_peers(behaviours, now);

        let refused = self.select_refused(behaviours, now);
        for reason in MeshRefusal::ALL {
            let count = refused.values().filter(|refusal| **refusal == reason).count();
            self.metrics.not_admitted(reason, gauge(count));
        }
        let peers: Vec<PeerId> = self.peers.keys().copied().collect();
        for peer in peers {
            if let Some(state) = self.peers.get_mut(&peer) {
                state.not_admitted = refused.get(&peer).copied();
            }
            self.update_application_score(&peer, behaviours, now);
        }
    }

    fn select_refused(
        &self,
        behaviours: &Behaviours<'_>,
        now: Instant,
    ) -> BTreeMap<PeerId, MeshRefusal> {
        let meshes = behaviours.meshes();
        let candidates: Vec<MeshCandidate> = self
            .oldest_first()
            .filter_map(|(peer, state)| {
                let (standing, guilt) = self.standing_and_guilt(peer, now);
                // A peer with a negative score is in no mesh and holds no slot.
                if ApplicationScore::new(standing, guilt, None).total < 0.0 {
                    return None;
                }
                // An address is bad if its faults would graylist an unbound peer.
                let is_bad = |source| {
                    let guilt = self.bad_sources.guilt(&source, now);
                    ApplicationScore::new(None, guilt, None).total < THRESHOLDS.graylist
                };
                Some(MeshCandidate {
                    peer: *peer,
                    bound: standing.is_some(),
                    group: state.ip.map(IpGroup::from_ip),
                    bad_source: state.ip.map(SourcePrefix::from_ip).is_some_and(is_bad),
                    subscribed: state.subscribed,
                    meshes: meshes.get(peer).copied().unwrap_or_default(),
                })
            })
            .collect();
        let is_bound = self.reputation.standing(&self.key).is_some();
        let limits = MeshLimits {
            mesh: self.config.mesh,
            mesh_low: self.config.mesh_low,
            unbound_slots: is_bound.then(|| self.config.unbound_mesh * Topic::ALL.len()),
            per_group: self.per_group,
        };
        mesh_admission::select_refused(&candidates, limits)
    }

    /// The number of subscribers of the topic that has the fewest.
    pub fn min_subscribers(&self) -> usize {
        Topic::ALL.iter().map(|topic| *self.subscribers.of(*topic)).min().unwrap_or_default()
    }

    /// The state of each topic.
    pub fn status(&self, mut behaviours: Behaviours<'_>, now: Instant) -> Vec<TopicStatus> {
        let status = |topic: Topic| {
            let health = self.health.of(topic);
            let direct = self.direct.all().filter_map(|peer| self.peers.get(peer));
            TopicStatus {
                topic: topic.label(),
                mesh: behaviours.of(topic.channel()).inner().mesh_peers(&topic.hash()).count(),
                subscribers: *self.subscribers.of(topic),
                direct: direct.filter(|state| state.subscribed.contains(topic)).count(),
                without_mesh_secs: health.without_mesh_since.map(|since| (now - since).as_secs()),
                waiting: self.outbox.waiting(topic),
                last_unpublished: health.last_unpublished.map(|incident| incident.view(now)),
                last_dropped: health.last_dropped.map(|incident| incident.view(now)),
            }
        };
        Topic::ALL.map(status).into()
    }

    pub(super) fn explain(
        &self,
        peer: &PeerId,
        behaviours: &Behaviours<'_>,
        now: Instant,
    ) -> PeerScore {
        let (standing, guilt) = self.standing_and_guilt(peer, now);
        let application = self.application(peer, now);
        let state = self.peers.get(peer);
        let scores = behaviours.both().map(|(channel, behaviour)| {
            let score = behaviour.inner().peer_score(peer).unwrap_or_default();
            // gossipsub has no score of a disconnected peer; the fault ledger has what remains of
            // it.
            let measured = score - state.map_or(0.0, |state| state.applied_score);
            let score = measured + application.total;
            BehaviourScore { channel: channel.label(), score, measured }
        });
        let score = scores.iter().map(|b| b.score).fold(f64::INFINITY, f64::min);
        let meshes = behaviours.meshes().get(peer).copied().unwrap_or_default();
        let refused: Vec<(Reason, u64)> =
            state.iter().flat_map(|k| &k.refused).map(|(reason, n)| (*reason, *n)).collect();
        let mut explained = PeerScore {
            words: Vec::new(),
            peer_id: peer.to_string(),
            connected: state.is_some(),
            score,
            behaviours: scores.to_vec(),
            application,
            standing,
            guilt,
            thresholds: THRESHOLDS,
            topics: state.iter().flat_map(|k| k.subscribed.iter()).map(Topic::label).collect(),
            meshes: meshes.iter().map(Topic::label).collect(),
            refused: refused
                .iter()
                .map(|&(reason, count)| RefusedCount { reason: reason.label(), count })
                .collect(),
        };
        explained.words = explain::words(&explained, &refused, &self.config);
        explained
    }
}
