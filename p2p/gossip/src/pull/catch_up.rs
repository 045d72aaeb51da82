//! Catching up: finds the messages that a neighbour has and this node lacks, and requests them.
//!
//! A node sends its summary. The neighbour lists its messages in the spans that differ, and the node requests those that
//! it does not know. If the neighbour may lack some too, it replies with its own summary.
//!
//! Summaries go to a new neighbour, after frames or messages were dropped, and after this node has caught up something.
//! Losses that neither side can see are found by a summary to one neighbour after the other.

use super::{
    Context, Exchange, Output,
    attempts::Attempts,
    frame::{Frame, MAX_ELEMENTS, Part},
    window::MAX_REQUESTS,
};
use crate::{
    EnvelopeRef, OverlayKey, PeerId, Topic,
    envelope::MAX_SMALL_PAYLOAD,
    history::{Listed, Summary, Trace, WINDOW_MS},
    identity::peer_id_of,
    message_key::{Head, Key},
    pieces::PIECE_BYTES,
    validate::{Origin, Reason, Refusal, ValidationJob},
};
use codec::Encode;
use libp2p::bytes::Bytes;
use lru::LruCache;
use rand::seq::IteratorRandom;
use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Interval of the summaries to a random neighbour.
const ROUND_INTERVAL: Duration = Duration::from_secs(4);

/// Number of messages after which no further span is listed for one summary.
const MAX_LISTED: usize = 4096;

/// Time after which an unchanged span is listed for a peer again. That may have had no room for it, or a wrong clock.
const RELIST_TIME: Duration = Duration::from_secs(15);

/// Number of messages whose requests are remembered, and of reported losses. Each takes 100 bytes.
const MAX_REMEMBERED: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();

/// Maximum number of wanted messages for each peer, of 20 bytes each.
const MAX_WANTED: usize = 32_768;

/// Time for which other neighbours can still bring a message that one no longer has.
const MISSING_TIME: Duration = Duration::from_secs(5);

/// Maximum number of such messages, of 100 bytes each. Further ones count as lost at once.
const MAX_MISSING: usize = 4096;

/// Bytes of an answer beside the payload.
const ANSWER_BYTES: usize = 128;

struct Listing {
    digest: u64,
    at: Instant,
}

/// The state of catching up with one peer.
#[derive(Default)]
pub(super) struct Comparison {
    /// Whether it gets a summary at the next tick.
    pub(super) is_due: bool,
    /// Whether it has got a summary, so that it may send lists.
    is_started: bool,
    /// The spans that were listed for the peer.
    listed: BTreeMap<u64, Listing>,
    /// What it has listed and this node lacks.
    wanted: VecDeque<Listed>,
    /// Those of them that were requested from some peer. They are wanted again unless they arrive.
    deferred: Vec<Listed>,
}

impl Comparison {
    pub(super) fn restart(&mut self) {
        self.is_due = true;
        self.listed.clear();
    }

    fn is_waiting(&self) -> bool {
        !self.wanted.is_empty() || !self.deferred.is_empty()
    }

    /// Notes that the peer no longer has a message.
    pub(super) fn forget(&mut self, key: Key) {
        self.deferred.retain(|listed| listed.key != key);
        // A check may have moved it back to the front.
        if let Some(place) = self.wanted.iter().take(2 * MAX_REQUESTS).position(|it| it.key == key)
        {
            self.wanted.remove(place);
        }
    }
}

/// A message that a peer could not deliver. Peers may say different things of it, and each is reported.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Missing {
    key: Key,
    /// `None` if the peer has forgotten the message.
    trace: Option<Trace>,
}

/// The state of catching up that concerns all peers.
pub(super) struct CatchUp {
    requested: LruCache<Key, Attempts>,
    /// With the times at which they count as lost.
    missing: HashMap<Missing, Instant>,
    reported: LruCache<Missing, ()>,
    /// Whether any peer has wanted messages.
    is_waiting: bool,
    next_round: Instant,
}

impl CatchUp {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            requested: LruCache::sparse(MAX_REMEMBERED),
            missing: HashMap::new(),
            reported: LruCache::sparse(MAX_REMEMBERED),
            is_waiting: false,
            next_round: now,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_waiting || !self.missing.is_empty()
    }

    pub(super) fn release(&mut self, key: Key) {
        if let Some(attempts) = self.requested.peek_mut(&key) {
            attempts.on_refusal();
        }
    }
}

impl Exchange {
    /// Sends a peer a summary soon, since it may have missed messages of this node.
    pub(crate) fn compare_with(&mut self, peer: &PeerId) {
        if let Some(link) = self.links.get_mut(peer) {
            link.comparison.is_due = true;
        }
    }

    /// The same for all neighbours. They may lack what this node has caught up, or have what it has dropped.
    pub(crate) fn compare_with_all(&mut self) {
        self.links.values_mut().for_each(|link| link.comparison.is_due = true);
    }

    pub(super) fn send_summaries(&mut self, cx: &Context<'_>) {
        let summary = cx.logs.history().summary(cx.now_ms);
        let neighbours = self.links.values_mut().filter(|link| link.is_neighbour());
        // A node without messages learns of some from its neighbours' summaries, so an idle network sends none.
        if cx.now >= self.catch_up.next_round && !summary.digests.is_empty() {
            self.catch_up.next_round = cx.now + ROUND_INTERVAL;
            if let Some(link) = neighbours.choose(&mut rand::rng()) {
                link.comparison.is_due = true;
            }
        }

        for (peer, link) in &mut self.links {
            if std::mem::take(&mut link.comparison.is_due) && link.is_neighbour() {
                link.comparison.is_started = true;
                let frame = Frame::Summary { summary: summary.clone(), is_reply: false };
                self.outputs.push(Output::Send(*peer, frame));
            }
        }
    }

    pub(super) fn on_summary(
        &mut self,
        from: PeerId,
        theirs: &Summary,
        is_reply: bool,
        cx: &Context<'_>,
    ) {
        let Some(link) = self.links.get_mut(&from) else { return };
        let client = link.client(from);
        let comparison = &mut link.comparison;
        let history = cx.logs.history();
        let own = history.summary(cx.now_ms);
        comparison.listed.retain(|_, listing| cx.now - listing.at < RELIST_TIME);

        let mut count = 0;
        for (number, span) in history.differing(theirs) {
            if comparison.listed.get(&number).is_some_and(|it| it.digest == span.digest) {
                continue;
            }
            if count >= MAX_LISTED || !self.budget.take(client, span.messages.encoded_size()) {
                // The peer replies to that with another summary.
                comparison.is_due = true;
                break;
            }
            count += span.messages.len();
            comparison.listed.insert(number, Listing { digest: span.digest, at: cx.now });
            let lists = span.messages.chunks(MAX_ELEMENTS).map(|it| Frame::List(it.to_vec()));
            self.outputs.extend(lists.map(|frame| Output::Send(from, frame)));
        }

        if !is_reply && history.may_lack(theirs) {
            comparison.is_started = true;
            self.outputs.push(Output::Send(from, Frame::Summary { summary: own, is_reply: true }));
        }
    }

    pub(super) fn on_list(&mut self, from: PeerId, mut listed: Vec<Listed>, cx: &Context<'_>) {
        listed.retain(|it| !self.is_settled(it.key, cx));
        let Some(link) = self.links.get_mut(&from).filter(|it| it.comparison.is_started) else {
            return self.outputs.push(Output::Unrequested(from));
        };

        let Comparison { wanted, deferred, .. } = &mut link.comparison;
        listed.truncate(MAX_WANTED.saturating_sub(wanted.len() + deferred.len()));
        self.catch_up.is_waiting |= !listed.is_empty();
        wanted.extend(listed);
    }

    /// Puts the next wanted message into a peer's window.
    pub(super) fn request_message(&mut self, peer: PeerId, cx: &Context<'_>) -> Option<Part> {
        let patience = self.patience();
        loop {
            let listed = self.links.get_mut(&peer)?.comparison.wanted.pop_front()?;
            let key = listed.key;
            let transfer = self.transfers.get(&key);
            if self.is_settled(key, cx) || transfer.is_some_and(|it| it.has_peer(&peer)) {
                continue;
            }

            let part = Part { key, piece: None };
            let link = self.links.get_mut(&peer)?;
            link.comparison.deferred.push(listed);
            let attempts = self.catch_up.requested.get_or_insert_mut(key, Attempts::default);
            let is_free = attempts.allows_another(patience, cx.now);
            // Each peer that has a large message is asked for its offer, and so becomes a source of pieces.
            if (is_free || transfer.is_some()) && !link.window.contains(part) {
                let payload_len = listed.payload_len as usize;
                let bytes = if payload_len > MAX_SMALL_PAYLOAD { PIECE_BYTES } else { payload_len };
                link.window.push(part, bytes + ANSWER_BYTES, cx.now);
                attempts.begin(cx.now);
                return Some(part);
            }
        }
    }

    pub(super) fn on_message(
        &mut self,
        from: PeerId,
        topic: Topic,
        author: OverlayKey,
        data: Bytes,
        cx: &Context<'_>,
    ) {
        let envelope = match EnvelopeRef::parse(&data) {
            Ok(envelope) => envelope,
            Err(error) => {
                return self.outputs.push(Output::Refused {
                    from,
                    topic: Some(topic),
                    refusal: error.into(),
                });
            }
        };
        let key = Key::new(&author, &envelope.hash(cx.validator.chain(), topic.name()));
        if !self.end_answered(from, Part { key, piece: None }, cx.now) {
            return self.outputs.push(Output::Unrequested(from));
        }
        if self.is_settled(key, cx) {
            return;
        }

        if cx.validator.check_age(envelope.header(), cx.now_ms)
            == Err(Refusal::Ignore(Reason::Expired))
        {
            let trace =
                Trace { topic, created_ms: envelope.created_ms, head: Head::of(envelope.payload) };
            return self.on_gone(from, key, Some(trace), cx);
        }
        self.outputs.push(Output::Validate(ValidationJob {
            topic,
            from,
            author: peer_id_of(&author).unwrap_or(from),
            origin: Origin::CatchUp(key),
            data,
            pubsub: Vec::new(),
            received: cx.now,
        }));
    }

    /// Handles a requested message that a peer no longer has, or that has expired.
    pub(super) fn on_gone(
        &mut self,
        from: PeerId,
        key: Key,
        trace: Option<Trace>,
        cx: &Context<'_>,
    ) {
        let Some(link) = self.links.get_mut(&from) else { return };
        link.comparison.forget(key);
        if let Some(transfer) = self.transfers.get_mut(&key) {
            return transfer.distrust(&from);
        }

        // Readers expect no message from before the node's start. Nothing proves a trace, so only neighbours can
        // cause a gap.
        let created_ms = trace.map_or(cx.now_ms.saturating_sub(WINDOW_MS), |it| it.created_ms);
        let is_expected = created_ms >= cx.logs.history().started_ms && link.is_neighbour();
        if is_expected && !self.notes.contains(&key) {
            self.expect(key, trace, cx.now);
        }
    }

    /// Reports a message as lost, unless a peer brings it soon.
    pub(super) fn expect(&mut self, key: Key, trace: Option<Trace>, now: Instant) {
        let missing = Missing { key, trace };
        if self.catch_up.missing.len() < MAX_MISSING {
            self.catch_up.missing.entry(missing).or_insert(now + MISSING_TIME);
        } else {
            self.report_loss(missing);
        }
    }

    fn report_loss(&mut self, missing: Missing) {
        if self.catch_up.reported.put(missing, ()).is_some() {
            return;
        }
        let head = missing.trace.map_or(Head::UNKNOWN, |it| it.head);
        let topics = Topic::ALL
            .into_iter()
            .filter(|topic| missing.trace.is_none_or(|it| it.topic == *topic));
        self.outputs.extend(topics.map(|topic| Output::Lost { topic, head }));
    }

    /// Wants the deferred messages again, and reports those that no peer has brought.
    pub(super) fn check_wanted(&mut self, cx: &Context<'_>) {
        self.catch_up.is_waiting = self.links.values().any(|link| link.comparison.is_waiting());
        for Comparison { wanted, deferred, .. } in
            self.links.values_mut().map(|it| &mut it.comparison)
        {
            deferred.drain(..).rev().for_each(|listed| wanted.push_front(listed));
            wanted.shrink_to(2 * wanted.len());
            deferred.shrink_to_fit();
        }

        if !self.catch_up.is_waiting {
            self.catch_up.requested = LruCache::sparse(MAX_REMEMBERED);
        }
        let due: Vec<_> = self.catch_up.missing.extract_if(|_, at| *at <= cx.now).collect();
        for (missing, _) in due {
            if !self.transfers.contains_key(&missing.key)
                && !cx.logs.history().contains(missing.key)
            {
                self.report_loss(missing);
            }
        }
    }
}
