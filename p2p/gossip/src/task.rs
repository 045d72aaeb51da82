//! Gossip within the overlay's task: handles commands and gossipsub's events, reports validation
//! results and delivers messages.

mod peers;
mod publish;

use super::{
    Channel, Command, Config, GossipEvent, GossipMetrics, LogWriter, MeshRefusal, Publication,
    Topic,
    creation_times::CreationTimes,
    fault_ledger::{FaultLedger, guilt_of},
    forward_queue::{ForwardQueue, PendingForward},
    health::TopicHealth,
    instrumented::InstrumentedGossipsub,
    mesh_admission::Topics,
    near::NearPeers,
    outbox::Outbox,
    params::{self, as_f64},
    ring::{DirectPeers, Position, Role},
    topic::ByTopic,
    unwanted_messages::UnwantedRate,
    validate::{Reason, ValidationJob, Verdict, millis},
    validation_queue::{ValidatedMessage, ValidationQueue, ValidationWorker, validation_queue},
};
use crate::{
    AddressPolicy, Identity, OverlayKey, PeerId, Protocols, Reputation, address::SourcePrefix,
    identity::key_of, metrics_builder::gauge,
};
use libp2p::{
    bytes::Bytes,
    gossipsub::{self, Event, MessageAcceptance, MessageId},
};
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

/// Both gossipsub behaviours, selected by topic or channel.
pub struct Behaviours<'a> {
    /// The behaviour of the control topics.
    pub control: &'a mut InstrumentedGossipsub,
    /// The behaviour of topic `video`.
    pub bulk: &'a mut InstrumentedGossipsub,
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
        let GossipDeps { policy, identity, chain, reputation, metrics } = deps;
        let (validation, worker) =
            validation_queue(&config, chain.clone(), identity.key(), reputation.clone());
        let (entries, half_life) = (config.ledger_size, config.ledger_half_life);
        let rights = publish::rights_of(&identity.key(), &*reputation);
        let position = Position::of(&identity.peer_id());
        let this = Self {
            identity: identity.clone(),
            chain: chain.clone(),
            key: identity.key(),
            per_group: config
                .mesh_per_group
                .or((policy == AddressPolicy::Global).then_some(PER_GROUP)),
            reputation,
            metrics,
            logs,
            validation,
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
                self.on_message(channel, propagation_source, message_id, message, behaviours, now);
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
            }
        }
    }

    fn on_message(
        &mut self,
        channel: Channel,
        from: PeerId,
        id: MessageId,
        message: gossipsub::Message,
        mut behaviours: Behaviours<'_>,
        now: Instant,
    ) {
        let behaviour = behaviours.of(channel).inner_mut();
        let Some(topic) = Topic::from_hash(&message.topic) else {
            // The wrapper removes messages on other topics before gossipsub sees them.
            behaviour.report_message_validation_result(&id, &from, MessageAcceptance::Ignore);
            return;
        };
        let metrics = self.metrics.topics.of(topic);
        metrics.received.inc();
        metrics.message_bytes.observe(as_f64(message.data.len()));
        let author = message.source.unwrap_or(from);
        let data = Bytes::from(message.data);
        let job = ValidationJob { topic, from, author, id, data, received: now };
        match self.validation.submit(job) {
            Ok(()) => metrics.validating.inc(),
            Err(ValidationJob { id, .. }) => {
                behaviour.report_message_validation_result(&id, &from, MessageAcceptance::Ignore);
                self.refused(Some(topic), Reason::Overloaded, &from, now);
            }
        }
    }

    /// The next validation results; `None` once the worker has ended. Cancel safe.
    pub async fn next_results(&mut self) -> Option<Vec<ValidatedMessage>> {
        self.validation.next_results().await
    }

    /// Handles validation results: delivers accepted messages and reports all results to gossipsub.
    pub fn on_results(
        &mut self,
        batch: Vec<ValidatedMessage>,
        is_banned: impl Fn(&PeerId) -> bool,
        mut behaviours: Behaviours<'_>,
        now: Instant,
        now_ms: u64,
    ) {
        for ValidatedMessage { job, outcome } in batch {
            let metrics = self.metrics.topics.of(job.topic);
            metrics.validating.dec();
            metrics.validation.observe(now.saturating_duration_since(job.received).as_secs_f64());
            let channel = job.topic.channel();
            let mut report = |acceptance| {
                let behaviour = behaviours.of(channel).inner_mut();
                behaviour.report_message_validation_result(&job.id, &job.from, acceptance);
            };
            match outcome {
                Verdict::Accept(message) => {
                    self.last_accepted = Some(now);
                    if job.topic.needs_validator() {
                        self.last_accepted_vote = Some(now);
                    }
                    let size = message.payload.len();
                    if self.reputation.standing(&message.author_key).is_none() {
                        self.outbox.on_unbound_message(size, now);
                    }
                    let [control, bulk] = &mut self.forward_queues;
                    let queue = if channel == Channel::Control { control } else { bulk };
                    queue.push(
                        PendingForward { id: job.id, from: job.from, topic: job.topic, size },
                        now,
                    );

                    let age_ms = now_ms.saturating_sub(message.created_ms);
                    metrics.propagation.observe(Duration::from_millis(age_ms).as_secs_f64());
                    self.count_sent(job.topic, job.data.len());
                    // It is still forwarded, since one operator's ban must not thin the mesh of others.
                    if !is_banned(&message.author) {
                        self.logs.append(message, false, now);
                    }
                }
                Verdict::Ignore(reason) => {
                    report(MessageAcceptance::Ignore);
                    self.refused(Some(job.topic), reason, &job.from, now);
                    // The sender cannot know how much of their rate limits others have used. It can
                    // detect all other reasons itself.
                    let is_detectable = reason != Reason::Allowance || job.author == job.from;
                    // If no vote was accepted recently, this node's list of validators may be
                    // outdated.
                    let last_accepted = match reason {
                        Reason::NotValidator => self.last_accepted_vote,
                        _ => self.last_accepted,
                    };
                    // Only peers with such messages get an entry.
                    if is_detectable
                        && self
                            .unwanted
                            .get_or_insert_mut(job.from, UnwantedRate::default)
                            .record(last_accepted, now)
                    {
                        self.record_fault(&job.from, &mut behaviours, now);
                    }
                }
                Verdict::Reject(reason) => {
                    report(MessageAcceptance::Reject);
                    self.refused(Some(job.topic), reason, &job.from, now);
                    self.record_fault(&job.from, &mut behaviours, now);
                }
            }
        }
    }

    /// Sends and forwards the messages that are due. Returns whether there were any.
    pub fn advance(&mut self, mut behaviours: Behaviours<'_>, now: Instant, now_ms: u64) -> bool {
        let is_due = self.wakes_at(now).is_some_and(|at| at <= now);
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
                // gossipsub sends an accepted message to the peers that have not sent it.
                behaviour.with_recipients(&recipients, |inner| {
                    inner.report_message_validation_result(&id, &from, MessageAcceptance::Accept)
                });
            }
        }
        is_due
    }

    /// When to call [`Self::advance`] next, if a message waits.
    pub fn wakes_at(&self, now: Instant) -> Option<Instant> {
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

    /// Does the periodic work: updates scores and metrics, and forgets old faults. `is_member` says
    /// whether this node serves the directory.
    pub fn on_tick(&mut self, mut behaviours: Behaviours<'_>, is_member: bool, now: Instant) {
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
        self.apply_scores(behaviours, now);
    }
}
