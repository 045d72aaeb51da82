//! The pull protocol, by which a node gets what gossipsub does not bring: large messages, and those that it has missed.
//!
//! [`Exchange`] has all state and does no I/O: it takes frames and the time, and returns [`Output`]s.
//!
//! - `offers` admits a large message. `large` gets its pieces from several peers, and offers each on at once.
//! - `catch_up` compares summaries with neighbours, and requests the messages that this node lacks.
//! - `serve` answers requests from the log and from unfinished transfers, within a `budget`.
//! - `clocks` finds out whether neighbours drop this node's messages for their times.
//!
//! All requests to a peer share one `window`. `behaviour` moves the frames.

mod attempts;
mod behaviour;
mod budget;
mod catch_up;
mod clocks;
mod frame;
mod large;
mod offers;
mod serve;
#[cfg(test)]
mod tests;
mod transfer;
mod window;

pub(crate) use behaviour::Report;
pub use behaviour::{PullBehaviour, PullEvent};
pub(crate) use frame::Frame;

use crate::{
    LogWriter, PeerId, Topic,
    address::SourcePrefix,
    author_rates::AuthorRateLimiter,
    mesh_admission::Topics,
    message_key::{Head, Key},
    shares::Shares,
    validate::{MessageValidator, Refusal, ValidationJob},
};
use budget::Budget;
use catch_up::{CatchUp, Comparison};
use clocks::PeerClock;
use frame::Part;
use lru::LruCache;
use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    time::{Duration, Instant},
};
use transfer::{Rank, Transfer};
use window::Window;

/// Interval at which overdue requests go to other peers.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A request is overdue after this many times the usual time of an answer, within these limits.
const PATIENCE_FACTOR: u32 = 3;
const MIN_PATIENCE: Duration = Duration::from_secs(1);
const MAX_PATIENCE: Duration = Duration::from_secs(5);

/// Time for which a refused message is not fetched again. Clocks and the view of the chain can change.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// Number of messages with a [`Note`], of 80 bytes each.
const MAX_NOTES: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();

/// The state of gossip that the exchange uses, and the time.
pub(crate) struct Context<'a> {
    pub(crate) logs: &'a LogWriter,
    pub(crate) validator: &'a MessageValidator,
    pub(crate) limiter: &'a mut AuthorRateLimiter,
    pub(crate) now: Instant,
    pub(crate) now_ms: u64,
}

/// What the caller has to do.
#[derive(Debug)]
pub(crate) enum Output {
    /// Send a frame, or call [`Exchange::on_broken`].
    Send(PeerId, Frame),
    /// Validate a message, and then call [`Exchange::on_accepted`], or the method for its failure.
    Validate(ValidationJob),
    /// A peer has sent a wrong piece, or an offer that this node refuses.
    Refused { from: PeerId, topic: Option<Topic>, refusal: Refusal },
    /// A peer has sent data that was not requested.
    Unrequested(PeerId),
    /// A message is known to exist, and no peer has it any more.
    Lost { topic: Topic, head: Head },
}

/// What is remembered of a message that is not in the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Note {
    Refused {
        until: Instant,
    },
    /// Its transfer has failed. Its author has been charged for it.
    Unfinished,
    /// A neighbour has got no piece of it.
    Abandoned,
}

/// A connected peer that has the protocol.
struct Link {
    address: Option<SourcePrefix>,
    /// The topics on which it gets offers. It is a neighbour if there are any.
    topics: Topics,
    window: Window,
    /// The transfers in which it may have a piece to request.
    ready: BTreeSet<Rank>,
    comparison: Comparison,
    clock: PeerClock,
    /// Whether frames were lost since the last tick.
    is_broken: bool,
}

impl Link {
    fn is_neighbour(&self) -> bool {
        self.topics != Topics::default()
    }
}

/// The state of the pull protocol.
pub(crate) struct Exchange {
    local: PeerId,
    /// Bounded by the connection limit.
    links: BTreeMap<PeerId, Link>,
    transfers: BTreeMap<Key, Transfer>,
    /// The memory of the transfers, each named by its start and its key.
    shares: Shares<(Instant, Key)>,
    max_unfinished_bytes: usize,
    catch_up: CatchUp,
    notes: LruCache<Key, Note>,
    budget: Budget,
    /// Number of abandoned offers that were passed on since the last tick.
    abandoned: usize,
    /// The smoothed time of an answer, over all peers.
    answer_time: Duration,
    next_check: Instant,
    outputs: Vec<Output>,
}

impl Exchange {
    pub(crate) fn new(
        local: PeerId,
        max_unfinished_bytes: usize,
        logs: &LogWriter,
        now: Instant,
    ) -> Self {
        Self {
            local,
            links: BTreeMap::new(),
            transfers: BTreeMap::new(),
            shares: Shares::new(),
            max_unfinished_bytes: transfer::with_overhead(max_unfinished_bytes),
            catch_up: CatchUp::new(now),
            notes: LruCache::sparse(MAX_NOTES),
            budget: Budget::new(logs.bytes()),
            abandoned: 0,
            answer_time: Duration::ZERO,
            next_check: now,
            outputs: Vec::new(),
        }
    }

    pub(crate) fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// The memory of the unfinished transfers, in bytes.
    pub(crate) fn unfinished_bytes(&self) -> usize {
        self.shares.bytes()
    }

    /// Adds a connected peer that has the protocol, or updates its address.
    pub(crate) fn add_peer(&mut self, peer: PeerId, address: Option<SourcePrefix>) {
        let new = || Link {
            address,
            topics: Topics::default(),
            window: Window::new(),
            ready: BTreeSet::new(),
            comparison: Comparison::default(),
            clock: PeerClock::default(),
            is_broken: false,
        };
        self.links.entry(peer).or_insert_with(new).address = address;
    }

    pub(crate) fn has_peer(&self, peer: &PeerId) -> bool {
        self.links.contains_key(peer)
    }

    pub(crate) fn remove_peer(&mut self, peer: &PeerId) {
        self.links.remove(peer);
        self.transfers.values_mut().for_each(|transfer| transfer.remove_holder(peer));
    }

    /// Sets the topics on which each peer is a neighbour.
    pub(crate) fn set_neighbours(&mut self, topics_of: impl Fn(&PeerId) -> Topics) {
        for (peer, link) in &mut self.links {
            let was_neighbour = link.is_neighbour();
            link.topics = topics_of(peer);
            link.comparison.is_due |= link.is_neighbour() && !was_neighbour;
        }
    }

    /// The neighbours on a topic.
    pub(crate) fn neighbours(&self, topic: Topic) -> impl Iterator<Item = PeerId> {
        self.links
            .iter()
            .filter(move |(_, link)| link.topics.contains(topic))
            .map(|(peer, _)| *peer)
    }

    /// Notes the loss of frames from or to a peer. The next tick repairs it.
    pub(crate) fn on_broken(&mut self, peer: &PeerId) {
        self.links.entry(*peer).and_modify(|link| link.is_broken = true);
    }

    /// Handles a frame of a peer that was added.
    pub(crate) fn on_frame(&mut self, from: PeerId, frame: Frame, cx: &mut Context<'_>) {
        if !self.has_peer(&from) {
            return;
        }
        match frame {
            Frame::Summary { summary, is_reply } => self.on_summary(from, &summary, is_reply, cx),
            Frame::List(listed) => self.on_list(from, listed, cx),
            Frame::Request(part) => self.serve(from, part, cx),
            Frame::Message { topic, author, data } => {
                self.on_message(from, topic, author, data, cx)
            }
            Frame::Offer { offer, has_all } => self.on_offer(from, *offer, has_all, cx),
            Frame::Abandoned(offer) => self.on_abandoned(from, *offer, cx),
            Frame::Have { key, pieces } => self.on_have(from, key, Some(&pieces)),
            Frame::HaveAll(key) => self.on_have(from, key, None),
            Frame::Piece { key, index, bytes } => self.on_piece(from, key, index, bytes, cx),
            Frame::Gone { part, trace } if self.end_refused(from, part) => match part.piece {
                Some(_) => _ = self.transfers.entry(part.key).and_modify(|it| it.distrust(&from)),
                None => self.on_gone(from, part.key, trace, cx),
            },
            Frame::Busy(part) if self.end_refused(from, part) => {
                self.links.entry(from).and_modify(|link| link.window.pause(cx.now));
            }
            Frame::Gone { .. } | Frame::Busy(_) => {}
            Frame::TimeRequest => self.send(from, Frame::Time(cx.now_ms)),
            Frame::Time(shown_ms) => self.on_time(from, shown_ms, cx.now),
        }
        self.fill_window(from, cx);
    }

    /// Ends a request that a peer has refused, and returns whether there was one.
    fn end_refused(&mut self, from: PeerId, part: Part) -> bool {
        let was_requested = self.links.get_mut(&from).is_some_and(|it| it.window.on_refusal(part));
        if was_requested {
            self.release(part);
        }
        was_requested
    }

    /// Lets another peer be asked at once.
    fn release(&mut self, part: Part) {
        match (part.piece, self.transfers.get_mut(&part.key)) {
            (Some(index), Some(transfer)) => transfer.release(index),
            (Some(_), None) => {}
            (None, _) => self.catch_up.release(part.key),
        }
    }

    /// Ends a request that has got its data, and returns whether there was one.
    fn end_answered(&mut self, from: PeerId, part: Part, now: Instant) -> bool {
        let time = self.links.get_mut(&from).and_then(|link| link.window.on_answer(part, now));
        let Some(time) = time else { return false };
        self.answer_time = (self.answer_time * 7 + time.min(MAX_PATIENCE)) / 8;
        true
    }

    fn patience(&self) -> Duration {
        (self.answer_time * PATIENCE_FACTOR).clamp(MIN_PATIENCE, MAX_PATIENCE)
    }

    /// Sends a peer as many requests as its window allows. Whole messages come before pieces.
    fn fill_window(&mut self, peer: PeerId, cx: &Context<'_>) {
        while self.links.get(&peer).is_some_and(|link| link.window.has_room(cx.now)) {
            let Some(part) =
                self.request_message(peer, cx).or_else(|| self.request_piece(peer, cx.now))
            else {
                return;
            };
            self.send(peer, Frame::Request(part));
        }
    }

    fn send(&mut self, peer: PeerId, frame: Frame) {
        self.outputs.push(Output::Send(peer, frame));
    }

    /// Whether this node has a message, or has refused it lately.
    fn is_settled(&self, key: Key, cx: &Context<'_>) -> bool {
        matches!(self.notes.peek(&key), Some(Note::Refused { until }) if *until > cx.now)
            || cx.logs.history().contains(key)
    }

    /// Handles a message that this node does not accept, whichever peer sends it.
    pub(crate) fn on_refused(&mut self, key: Key, now: Instant) {
        self.remove_transfer(key);
        self.notes.put(key, Note::Refused { until: now + REFUSAL_TIME });
    }

    /// Handles a message that a peer has sent with a wrong signature. Another peer may have the right one.
    pub(crate) fn on_forged(&mut self, from: &PeerId, key: Key) {
        self.links.entry(*from).and_modify(|link| link.comparison.forget(key));
        self.catch_up.release(key);
    }

    /// Handles a message that could not be validated now. It is tried again.
    pub(crate) fn on_overloaded(&mut self, key: Key) {
        self.transfers.entry(key).and_modify(|transfer| transfer.is_validating = false);
    }

    /// When to call [`Self::advance`] next.
    pub(crate) fn wakes_at(&self) -> Option<Instant> {
        (!self.transfers.is_empty() || self.catch_up.is_busy()).then_some(self.next_check)
    }

    /// Gives overdue requests to other peers, and ends the transfers that have failed.
    pub(crate) fn advance(&mut self, cx: &Context<'_>) {
        if self.wakes_at().is_none_or(|at| at > cx.now) {
            return;
        }
        self.next_check = cx.now + CHECK_INTERVAL;

        self.check_transfers(cx.now);
        self.check_wanted(cx);
        for peer in self.links.keys().copied().collect::<Vec<_>>() {
            self.fill_window(peer, cx);
        }
    }

    /// Does the periodic work.
    pub(crate) fn on_tick(&mut self, cx: &Context<'_>) {
        self.abandoned = 0;
        self.budget.on_tick(cx.logs.bytes() + self.shares.bytes());
        for (peer, link) in &mut self.links {
            link.window.expire(cx.now);
            if std::mem::take(&mut link.is_broken) {
                link.window.abandon();
                link.comparison.restart();
                self.transfers.values_mut().for_each(|transfer| transfer.tell_again(peer));
            }
        }
        self.send_summaries(cx);
        self.ask_for_times(cx);
    }
}
