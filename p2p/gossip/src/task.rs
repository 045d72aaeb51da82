//! Gossip within the overlay's task: its state, and the handling of commands, events and time.

mod peers;
mod publish;
mod pull;
mod receive;

use super::{
    Channel, Command, Config, GossipEvent, GossipMetrics, LogWriter, MeshRefusal, Publication,
    Topic,
    author_rates::AuthorRateLimiter,
    creation_times::CreationTimes,
    envelope::MAX_SMALL_PAYLOAD,
    fault_ledger::{FaultLedger, guilt_of},
    forward_queue::{ForwardQueue, PendingForward},
    health::TopicHealth,
    instrumented::InstrumentedGossipsub,
    isolation::Isolation,
    mesh_admission::Topics,
    near::NearPeers,
    outbox::Outbox,
    params,
    pull::{Exchange, PullBehaviour},
    ring::{DirectPeers, Position, Role},
    topic::ByTopic,
    unwanted_messages::UnwantedRate,
    validate::{MessageValidator, Reason},
    validation_queue::{ValidationQueue, ValidationWorker, validation_queue},
};
use crate::{
    AddressPolicy, Identity, OverlayKey, PeerId, Protocols, Reputation, address::SourcePrefix,
    envelope::millis, identity::key_of, metrics_builder::gauge,
};
use libp2p::gossipsub::{Event, MessageAcceptance};
use lru::LruCache;
use std::{
    collections::{BTreeMap, HashMap},
    iter,
    net::IpAddr,
    num::NonZeroUsize,
    sync::Arc,
    time::{Duration, Instant},
};

/// Maximum number of mesh members from one network if only global addresses are used, see
/// [`Config::mesh_per_group`]. At most half of a mesh.
const PER_GROUP: usize = 2;

/// Both gossipsub behaviours, selected by topic or channel, and that of the pull protocol.
pub struct Behaviours<'a> {
    /// The behaviour of the control topics.
    pub control: &'a mut InstrumentedGossipsub,
    /// The behaviour of topic `video`.
    pub bulk: &'a mut InstrumentedGossipsub,
    /// The behaviour for large and missed messages.
    pub pull: &'a mut PullBehaviour,
}

impl Behaviours<'_> {
    fn of(&mut self, channel: Channel) -> &mut InstrumentedGossipsub {
        match channel {
            Channel::Control => self.control,
            Channel::Bulk => self.bulk,
        }
    }

    fn both(&self) -> [(Channel, &InstrumentedGossipsub); 2] {
        [(Channel::Control, self.control), (Channel::Bulk, self.bulk)]
    }

    /// The lower of the peer's scores in both behaviours.
    pub fn score(&self, peer: &PeerId) -> f64 {
        let of = |behaviour: &InstrumentedGossipsub| {
            behaviour.inner().peer_score(peer).unwrap_or_default()
        };
        of(self.control).min(of(self.bulk))
    }

    fn set_application_score(&mut self, peer: &PeerId, score: f64) {
        // Returns false if gossipsub does not know the peer, which then has no score to set.
        self.control.inner_mut().set_application_score(peer, score);
        self.bulk.inner_mut().set_application_score(peer, score);
    }

    /// The meshes of which each peer is a member.
    fn meshes(&self) -> HashMap<PeerId, Topics> {
        let mut meshes: HashMap<PeerId, Topics> = HashMap::new();
        for topic in Topic::ALL {
            let behaviour = match topic.channel() {
                Channel::Control => &*self.control,
                Channel::Bulk => &*self.bulk,
            };
            for peer in behaviour.inner().mesh_peers(&topic.hash()) {
                meshes.entry(*peer).or_default().add(topic);
            }
        }
        meshes
    }
}

/// Dependencies of [`Gossip`].
pub struct GossipDeps<'a> {
    /// Which addresses may be dialled.
    pub policy: AddressPolicy,
    /// Signs the messages of this node.
    pub identity: &'a Identity,
    /// Chain for which messages are signed.
    pub chain: &'a Protocols,
    /// Reputation from the chain.
    pub reputation: Arc<dyn Reputation>,
    /// Whether the node knows of others, so that it misses messages while it has no peer.
    pub has_bootnodes: bool,
    /// Metrics of gossip.
    pub metrics: GossipMetrics,
}

/// State of a connected peer, under 1 KiB.
struct GossipPeer {
    since: Instant,
    /// `None` over the in-process transport.
    ip: Option<IpAddr>,
    /// Whether this node has opened the first connection.
    is_dialled: bool,
    /// The shortest round trip of its pings.
    rtt: Option<Duration>,
    position: Position,
    /// `None` until it has identified itself.
    role: Option<Role>,
    subscribed: Topics,
    not_admitted: Option<MeshRefusal>,
    /// The application score last set in gossipsub.
    applied_score: f64,
    /// Number of refused messages for each of the 16 reasons.
    refused: BTreeMap<Reason, u64>,
}

/// The state of gossip.
pub struct Gossip {
    config: Config,
    identity: Identity,
    chain: Protocols,
    key: OverlayKey,
    per_group: Option<usize>,
    reputation: Arc<dyn Reputation>,
    metrics: GossipMetrics,
    logs: LogWriter,
    validation: ValidationQueue,
    validator: MessageValidator,
    limiter: AuthorRateLimiter,
    exchange: Exchange,
    isolation: Isolation,
    /// Connected peers, bounded by the connection limit.
    peers: HashMap<PeerId, GossipPeer>,
    /// Number of connected subscribers of each topic.
    subscribers: ByTopic<usize>,
    forward_queues: [ForwardQueue; 2],
    outbox: Outbox<Publication>,
    creation_times: CreationTimes,
    /// Whether this node is a member of the ring.
    is_member: bool,
    direct: DirectPeers,
    near: NearPeers,
    /// Whether peers have changed since `direct` and `near` were selected.
    has_new_candidates: bool,
    health: ByTopic<TopicHealth>,
    /// When a message was last accepted, and when a vote.
    last_accepted: Option<Instant>,
    last_accepted_vote: Option<Instant>,
    faults: FaultLedger<OverlayKey>,
    bad_sources: FaultLedger<SourcePrefix>,
    /// Rates of unwanted messages by peer. Kept after a disconnect, so that reconnecting does not
    /// reset them. Bounded like the fault ledgers, 100 bytes each.
    unwanted: LruCache<PeerId, UnwantedRate>,
}

impl Gossip {
    /// Creates the gossip state, and the worker that validates its messages.
    pub fn new(
        config: Config,
        deps: GossipDeps<'_>,
        logs: LogWriter,
        now: Instant,
    ) -> (Self, ValidationWorker) {
        let GossipDeps { policy, identity, chain, reputation, has_bootnodes, metrics } = deps;
        let validator =
            MessageValidator::new(&config, chain.clone(), identity.key(), reputation.clone());
        let (validation, worker) = validation_queue(&config, validator.clone());
        let (entries, half_life) = (config.ledger_size, config.ledger_half_life);
        let rights = publish::rights_of(&identity.key(), &*reputation);
        let position = Position::of(&identity.peer_id());
        let mut this = Self {
            identity: identity.clone(),
            chain: chain.clone(),
            key: identity.key(),
            per_group: config
                .mesh_per_group
                .or((policy == AddressPolicy::Global).then_some(PER_GROUP)),
            reputation,
            metrics,
            exchange: Exchange::new(identity.peer_id(), config.unfinished_bytes, &logs, now),
            logs,
            validation,
            validator,
            limiter: AuthorRateLimiter::new(&config),
            isolation: Isolation::new(has_bootnodes),
            peers: HashMap::new(),
            subscribers: ByTopic::new(|_| 0),
            forward_queues: ForwardQueue::of_channels(&config, now, &mut rand::rng()),
            outbox: Outbox::new(&config, rights, now),
            creation_times: CreationTimes::new(millis(config.max_skew / 2).into()),
            is_member: false,
            direct: DirectPeers::new(position),
            near: NearPeers::default(),
            has_new_candidates: false,
            health: ByTopic::new(|_| TopicHealth::default()),
            last_accepted: None,
            last_accepted_vote: None,
            faults: FaultLedger::new(entries, half_life, now),
            unwanted: LruCache::new(NonZeroUsize::new(entries).unwrap_or(NonZeroUsize::MIN)),
            bad_sources: FaultLedger::new(entries, half_life, now),
            config,
        };
        this.restore_own(now);
        (this, worker)
    }

    // Commands.

    /// Handles a command of the handle.
    pub fn on_command(&mut self, command: Command, behaviours: Behaviours<'_>, now: Instant) {
        match command {
            Command::Publish(message) => self.publish(message, now),
            Command::Explain { peer, answer } => {
                // Sending fails if the caller no longer waits, which is no error.
                let _ = answer.send(self.explain(&peer, &behaviours, now));
            }
        }
    }

    /// Withholds the logged messages of a peer that has been banned.
    pub fn on_banned(&self, peer: &PeerId) {
        self.logs.hide(peer);
    }

    fn count_sent(&self, topic: Topic, len: usize) {
        let metrics = self.metrics.topics.of(topic);
        metrics.sent.inc();
        metrics.bytes_sent.inc_by(gauge(len));
    }

    // Messages.

    /// Handles an event of a behaviour.
    pub fn on_event(
        &mut self,
        channel: Channel,
        event: GossipEvent,
        mut behaviours: Behaviours<'_>,
        now: Instant,
    ) {
        let event = match event {
            GossipEvent::Event(event) => event,
            GossipEvent::Refused { from, topic, reason } => {
                self.refused(topic, reason, &from, now);
                self.record_fault(&from, &mut behaviours, now);
                return;
            }
            GossipEvent::Disabled(peer) => {
                tracing::debug!(
                    target: "nsn::gossip",
                    %peer, ?channel,
                    "gossip streams failed too often, connection closed"
                );
                return;
            }
            GossipEvent::Disconnected { peer, measured } => {
                if let Some(key) = key_of(&peer) {
                    let guilt = guilt_of(measured + params::SLOW_PEER_PENALTY);
                    self.faults.raise_to(key, guilt, now);
                }
                return;
            }
        };
        match event {
            Event::Message { propagation_source, message_id, message } => {
                self.on_message(
                    channel,
                    propagation_source,
                    message_id,
                    message,
                    &mut behaviours,
                    now,
                );
            }
            Event::Subscribed { peer_id, topic, .. } => self.on_subscribed(&peer_id, &topic, true),
            Event::Unsubscribed { peer_id, topic } => self.on_subscribed(&peer_id, &topic, false),
            Event::GossipsubNotSupported { peer_id } => {
                tracing::debug!(
                    target: "nsn::gossip",
                    peer = %peer_id, ?channel,
                    "peer does not support this gossip protocol"
                );
            }
            Event::SlowPeer { peer_id, failed_messages } => {
                let unsent = failed_messages.priority + failed_messages.non_priority;
                tracing::debug!(
                    target: "nsn::gossip",
                    peer = %peer_id, ?channel, unsent,
                    "gossip messages dropped for a slow peer"
                );
                self.metrics.unsent(channel, unsent);
                self.exchange.compare_with(&peer_id);
            }
        }
    }

    /// Sends and forwards the messages that are due. Returns whether there were any.
    pub fn advance(&mut self, mut behaviours: Behaviours<'_>, now: Instant, now_ms: u64) -> bool {
        self.hold_for_clocks(&mut behaviours, now, now_ms);
        let is_due = self.sends_at(now).is_some_and(|at| at <= now);
        if is_due {
            self.select_direct_peers(&mut behaviours, now);
        }

        self.send_due(&mut behaviours, now, now_ms);
        for queue in &mut self.forward_queues {
            let behaviour = behaviours.of(queue.channel);
            for PendingForward { id, from, topic, size } in
                iter::from_fn(|| queue.due(now)).flatten()
            {
                let mut recipients = self.direct.recipients(topic, size, now);
                recipients.extend(self.near.recipients(size));
                if size > MAX_SMALL_PAYLOAD {
                    behaviour.spare_pulling_peers(id.clone(), now);
                }
                // gossipsub sends an accepted message to the peers that have not sent it.
                behaviour.with_recipients(&recipients, |inner| {
                    inner.report_message_validation_result(&id, &from, MessageAcceptance::Accept)
                });
            }
        }
        self.with_exchange(&mut behaviours, now, now_ms, |exchange, cx| exchange.advance(cx));
        is_due
    }

    /// When to call [`Self::advance`] next, if a message or a request waits.
    pub fn wakes_at(&self, now: Instant) -> Option<Instant> {
        self.sends_at(now).into_iter().chain(self.exchange.wakes_at()).min()
    }

    fn sends_at(&self, now: Instant) -> Option<Instant> {
        let batches = self.forward_queues.iter().filter_map(ForwardQueue::wakes_at);
        batches.chain(self.outbox.wakes_at(now)).min()
    }

    fn refused(&mut self, topic: Option<Topic>, reason: Reason, from: &PeerId, now: Instant) {
        self.metrics.refused(topic, reason);
        if let Some(topic) = topic {
            self.health.of_mut(topic).on_refused(reason, now);
        }
        tracing::debug!(
            target: "nsn::gossip",
            ?topic, reason = reason.label(), peer = %from,
            "gossip message refused"
        );
        if let Some(state) = self.peers.get_mut(from) {
            *state.refused.entry(reason).or_default() += 1;
        }
    }

    /// Does the periodic work: updates scores and metrics, forgets old faults, and sends summaries. `is_member` says
    /// whether this node serves the directory.
    pub fn on_tick(
        &mut self,
        mut behaviours: Behaviours<'_>,
        is_member: bool,
        now: Instant,
        now_ms: u64,
    ) {
        self.is_member = is_member;
        self.faults.remove_forgiven(now);
        self.bad_sources.remove_forgiven(now);
        let ledger = &self.metrics.ledger;
        ledger.with_label_values(&["key"]).set(gauge(self.faults.len()));
        ledger.with_label_values(&["source"]).set(gauge(self.bad_sources.len()));
        for topic in Topic::ALL {
            let metrics = self.metrics.topics.of(topic);
            let behaviour = behaviours.of(topic.channel()).inner();
            let mesh = behaviour.mesh_peers(&topic.hash()).count();
            metrics.mesh_size.set(gauge(mesh));
            metrics.backlog.set(self.logs.on_tick(topic, now));

            let subscribers = *self.subscribers.of(topic);
            if self.health.of_mut(topic).on_tick(mesh == 0 && subscribers > 0, now) {
                tracing::warn!(
                    target: "nsn::gossip",
                    %topic, subscribers,
                    "no gossip mesh with any subscriber, so messages may be lost: run `nsn-node doctor`"
                );
            }
        }
        self.update_scores(&mut behaviours, now);

        self.check_isolation(now, now_ms);
        self.logs.history().trim(now, now_ms);
        self.select_neighbours(&behaviours);
        self.with_exchange(&mut behaviours, now, now_ms, |exchange, cx| exchange.on_tick(cx));
        self.metrics.unfinished_bytes.set(gauge(self.exchange.unfinished_bytes()));
    }
}
