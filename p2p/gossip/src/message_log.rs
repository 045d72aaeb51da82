//! The recent messages of one topic, in the order of their arrival. The caller passes the time.
//!
//! All readers share the log; each is only a [`Cursor`]. Peers catch up from it too. Received messages and this node's
//! own are limited separately, so that publishing costs a subscriber no message. Among the received ones, each author
//! has its [share](crate::shares).

mod losses;
mod previous;
#[cfg(test)]
pub(crate) mod tests;

use crate::{
    Message, PeerId,
    author_rates::Charge,
    journal::Record,
    message_key::{Head, Key},
    pieces::Pieces,
    shares::{Owner, Shares},
};
use libp2p::bytes::Bytes;
use losses::Losses;
pub(crate) use previous::PreviousLog;
use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};
use thiserror::Error;

/// Bytes that an entry takes beside its signed envelope.
const ENTRY_BYTES: usize = 512;

/// Bits of the interruptions in the text of a position. `read_before` is in the bits above, since released nodes
/// accept only four numbers.
const INTERRUPTION_BITS: u32 = 40;

/// A place in a log. As text it is opaque to applications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// Random id of the log, which differs between topics, nodes and starts of a node.
    log: u64,
    /// Number of times that messages may have failed to get into the log.
    interruptions: u64,
    /// Numbers of messages before this place.
    received: u64,
    own: u64,
    /// The rank up to which the reader has got the messages of the [`PreviousLog`].
    read_before: u64,
}

impl Position {
    /// Number of messages before this place, which is also the number of the last one.
    fn number(self) -> u64 {
        self.received.saturating_add(self.own)
    }

    /// Number of own messages before this place, or of received ones.
    fn count(self, is_own: bool) -> u64 {
        if is_own { self.own } else { self.received }
    }
}

/// A text that is not a [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid position: pass the `position` of a message or the `next` of a page unchanged")]
pub struct InvalidPosition;

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log, interruptions, received, own, read_before } = self;
        let both = read_before << INTERRUPTION_BITS | interruptions;
        write!(f, "{log:x}-{both:x}-{received:x}-{own:x}")
    }
}

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let mut numbers = text.trim().splitn(4, '-').map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || numbers.next().flatten().ok_or(InvalidPosition);
        let [log, both, received, own] = [next()?, next()?, next()?, next()?];
        let interruptions = both % (1 << INTERRUPTION_BITS);
        Ok(Self { log, interruptions, received, own, read_before: both >> INTERRUPTION_BITS })
    }
}

/// Where a reader begins.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// At the oldest message in the log.
    Oldest,
    /// Behind a position. One of another log means the oldest message, after a gap. If that is the log of the node's
    /// previous start, the messages before the position are left out.
    After(Position),
    /// At the next message that arrives, unless it had arrived before a restart.
    Next,
}

/// The messages that a reader wants.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The first bytes of their payload.
    pub prefix: Vec<u8>,
    /// Whether they include those of this node.
    pub has_own: bool,
}

/// How far a reader has come, and what it has lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The place from which to continue.
    pub position: Position,
    /// Number of messages, of any prefix, that left the log before the reader got them.
    pub missed: u64,
    /// Whether messages may be missing since the last one that it got.
    pub has_gap: bool,
}

/// A message as one reader gets it.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The message.
    pub message: Message,
    /// The reader's progress, with the position behind this message.
    pub progress: Progress,
}

/// A reader of a log.
#[derive(Debug)]
pub(crate) struct Cursor {
    filter: Filter,
    pub(crate) progress: Progress,
}

impl Cursor {
    /// Moves behind a message that the reader has got.
    pub(crate) fn consume(&mut self, delivery: &Delivery) {
        self.move_behind(delivery.progress.position);
        self.progress.has_gap = false;
    }

    fn move_behind(&mut self, message: Position) {
        let position = &mut self.progress.position;
        position.received = position.received.max(message.received);
        position.own = position.own.max(message.own);
    }
}

/// Limits of the received messages in a log, and the same of this node's own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Number of the newest messages that readers get.
    pub(crate) readable: u64,
    /// Number of the newest messages that stay beyond `bytes` and `age` while a subscriber has not read them.
    pub(crate) spared: u64,
    /// Messages that are younger than `grace` may take as much again, since peers may still be pulling them.
    pub(crate) bytes: usize,
    pub(crate) grace: Duration,
    pub(crate) age: Duration,
}

/// What a peer needs to verify a message.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) key: Key,
    /// Milliseconds since the Unix epoch.
    pub(crate) expires_ms: u64,
    /// The signed envelope. The payload that readers get is a part of it.
    pub(crate) data: Bytes,
    /// `None` for a small message.
    pub(crate) pieces: Option<Arc<Pieces>>,
}

/// A message that has passed all checks.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) message: Message,
    pub(crate) stored: Stored,
    /// Whether its author is bound to an account.
    pub(crate) is_bound: bool,
    /// Whether this node is its author.
    pub(crate) is_authored: bool,
    /// Whether readers get it only on request. A user's message counts as received, so that the node's other users get it.
    pub(crate) is_own: bool,
    /// Whether its author is banned, so that only peers get it.
    pub(crate) is_hidden: bool,
}

impl Arrival {
    fn owner(&self) -> Owner {
        Owner { key: self.message.author_key, is_bound: self.is_bound }
    }

    /// What it counts towards its author's rate.
    pub(crate) fn charge(&self) -> Charge {
        let &Message { author_key: author, topic, created_ms, .. } = &self.message;
        Charge {
            author,
            is_bound: self.is_bound,
            topic,
            created_ms,
            bytes: self.message.payload.len(),
        }
    }

    /// The memory that it takes in a log, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.stored.data.len() + ENTRY_BYTES
    }
}

struct Entry {
    arrival: Arrival,
    /// The place behind it.
    position: Position,
    arrived: Instant,
    /// Its rank, if the previous log had it too.
    rank_before: Option<u64>,
}

impl Entry {
    /// The place before it.
    fn start(&self) -> Position {
        let own = u64::from(self.arrival.is_own);
        let received = 1 - own;
        let end = self.position;
        Position { received: end.received - received, own: end.own - own, ..end }
    }
}

/// The received messages, or this node's own.
struct Lane {
    shares: Shares<u64>,
    len: u64,
    evictions: Losses,
}

impl Lane {
    fn new() -> Self {
        Self { shares: Shares::new(), len: 0, evictions: Losses::default() }
    }
}

/// The log of a topic.
pub(crate) struct MessageLog {
    limits: Limits,
    end: Position,
    /// By their numbers. Evictions leave holes.
    entries: BTreeMap<u64, Box<Entry>>,
    numbers: HashMap<Key, u64>,
    received: Lane,
    own: Lane,
    interruptions: Losses,
    previous: PreviousLog,
    /// Whether the node is known to miss messages at present.
    pub(crate) is_cut_off: bool,
}

impl MessageLog {
    pub(crate) fn new(id: u64, limits: Limits, previous: PreviousLog) -> Self {
        Self {
            limits,
            end: Position { log: id, ..Position::default() },
            entries: BTreeMap::new(),
            numbers: HashMap::new(),
            received: Lane::new(),
            own: Lane::new(),
            interruptions: Losses::default(),
            previous,
            is_cut_off: false,
        }
    }

    fn lane_mut(&mut self, is_own: bool) -> &mut Lane {
        if is_own { &mut self.own } else { &mut self.received }
    }

    /// Adds a message, and evicts those beyond the limit of bytes. Returns its record for the journal.
    pub(crate) fn append<'a>(
        &mut self,
        arrival: Arrival,
        subscribers: &(impl Iterator<Item = &'a Cursor> + Clone),
        now: Instant,
    ) -> Record {
        let count = if arrival.is_own { &mut self.end.own } else { &mut self.end.received };
        *count += 1;

        let number = self.end.number();
        let lane = self.lane_mut(arrival.is_own);
        lane.shares.add(arrival.owner(), number, arrival.bytes());
        lane.len += 1;

        let key = arrival.stored.key;
        let Message { topic, created_ms, .. } = arrival.message;
        let rank_before = self.previous.take(key);
        let entry = Entry { arrival, position: self.end, arrived: now, rank_before };
        self.numbers.insert(key, number);
        self.entries.insert(number, Box::new(entry));
        self.evict_surplus(subscribers, now);
        Record { topic, log: self.end.log, number, key, created_ms }
    }

    /// Evicts the messages beyond all limits.
    pub(crate) fn trim<'a>(
        &mut self,
        subscribers: &(impl Iterator<Item = &'a Cursor> + Clone),
        now: Instant,
    ) {
        let old = self.entries.iter().take_while(|(_, it)| now - it.arrived > self.limits.age);
        let old = old.map(|(number, _)| *number).filter(|it| !self.is_spared(*it, subscribers));
        for number in old.collect::<Vec<_>>() {
            self.evict(number, now);
        }
        self.evict_surplus(subscribers, now);

        self.numbers.shrink_to(2 * self.numbers.len());
        for losses in
            [&mut self.received.evictions, &mut self.own.evictions, &mut self.interruptions]
        {
            losses.trim(now);
        }
    }

    fn evict_surplus<'a>(
        &mut self,
        subscribers: &(impl Iterator<Item = &'a Cursor> + Clone),
        now: Instant,
    ) {
        let limit = self.limits.bytes;
        for is_own in [false, true] {
            while let Some(number) = self.lane_mut(is_own).shares.surplus(limit)
                && !self.is_spared(number, subscribers)
                && !self.is_in_grace(number, now)
            {
                self.evict(number, now);
            }
        }
    }

    fn is_in_grace(&self, number: u64, now: Instant) -> bool {
        self.entries.get(&number).is_some_and(|entry| {
            let lane = if entry.arrival.is_own { &self.own } else { &self.received };
            now - entry.arrived < self.limits.grace && lane.shares.bytes() <= 2 * self.limits.bytes
        })
    }

    fn is_spared<'a>(
        &self,
        number: u64,
        subscribers: &(impl Iterator<Item = &'a Cursor> + Clone),
    ) -> bool {
        let Some(entry) = self.entries.get(&number) else { return false };
        let mut readers =
            subscribers.clone().filter(|it| it.filter.has_own || !entry.arrival.is_own);
        self.newer_than(entry) < self.limits.spared
            && readers.any(|it| it.progress.position.number() < number)
    }

    /// Number of messages that have arrived in an entry's lane after it.
    fn newer_than(&self, entry: &Entry) -> u64 {
        let is_own = entry.arrival.is_own;
        self.end.count(is_own) - entry.position.count(is_own)
    }

    fn evict(&mut self, number: u64, now: Instant) {
        let Some(entry) = self.entries.remove(&number) else { return };
        let arrival = entry.arrival;
        self.numbers.remove(&arrival.stored.key);

        let lane = self.lane_mut(arrival.is_own);
        lane.shares.remove(arrival.owner(), number, arrival.bytes());
        lane.len -= 1;
        if !arrival.is_hidden {
            lane.evictions.record(number, Head::of(&arrival.message.payload), now);
        }
    }

    /// Notes that messages with this head will be missing here.
    pub(crate) fn interrupt(&mut self, head: Head, now: Instant) {
        self.end.interruptions += 1;
        self.interruptions.record(self.end.interruptions, head, now);
    }

    /// Withholds the messages of an author from all readers.
    pub(crate) fn hide(&mut self, author: &PeerId) {
        for arrival in self.entries.values_mut().map(|entry| &mut entry.arrival) {
            arrival.is_hidden |= !arrival.is_own && arrival.message.author == *author;
        }
    }

    /// The message with a key, if it is in the log.
    pub(crate) fn find(&self, key: Key) -> Option<&Arrival> {
        Some(&self.entries.get(self.numbers.get(&key)?)?.arrival)
    }

    /// This node's own messages.
    pub(crate) fn own(&self) -> impl Iterator<Item = &Arrival> {
        self.entries.values().map(|entry| &entry.arrival).filter(|arrival| arrival.is_authored)
    }

    /// The memory that all messages take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.received.shares.bytes() + self.own.shares.bytes()
    }

    /// Creates a reader.
    pub(crate) fn cursor(&self, start: Start, filter: Filter) -> Cursor {
        let first = Position { log: self.end.log, ..Position::default() };
        let at = |position| Progress { position, ..Progress::default() };
        let progress = match start {
            Start::Next => at(Position { read_before: self.previous.last_rank(), ..self.end }),
            Start::After(position) if self.contains(position) => at(position),
            Start::After(position) => {
                let read_before = self.previous.rank_at(position.log, position.number());
                Progress { has_gap: true, ..at(Position { read_before, ..first }) }
            }
            Start::Oldest => at(first),
        };

        let mut cursor = Cursor { filter, progress };
        self.peek(&mut cursor);
        if matches!(start, Start::Oldest) {
            cursor.progress = at(cursor.progress.position);
        }
        cursor
    }

    fn contains(&self, position: Position) -> bool {
        let end = self.end;
        position.log == end.log
            && position.interruptions <= end.interruptions
            && position.received <= end.received
            && position.own <= end.own
    }

    /// Moves a cursor to its next message, and returns that without consuming it.
    pub(crate) fn peek(&self, cursor: &mut Cursor) -> Option<Delivery> {
        cursor.progress.has_gap |= self.is_cut_off;
        let read_before = cursor.progress.position.read_before;

        for (_, entry) in self.entries.range(cursor.progress.position.number() + 1..) {
            self.skip_lost(cursor, entry.start());
            let Arrival { message, is_own, is_hidden, .. } = &entry.arrival;
            let is_new = entry.rank_before.is_none_or(|rank| rank > read_before);
            let is_counted = is_new && (cursor.filter.has_own || !is_own);
            let is_wanted =
                is_counted && !is_hidden && message.payload.starts_with(&cursor.filter.prefix);

            if self.newer_than(entry) >= self.limits.readable {
                cursor.progress.missed += u64::from(is_counted);
                cursor.progress.has_gap |= is_wanted;
            } else if is_wanted {
                let position = Position { read_before, ..entry.position };
                let progress = Progress { position, ..cursor.progress };
                return Some(Delivery { message: message.clone(), progress });
            }
            cursor.move_behind(entry.position);
        }

        self.skip_lost(cursor, self.end);
        None
    }

    /// Moves a cursor to a place before which the log has no message for it.
    fn skip_lost(&self, cursor: &mut Cursor, next: Position) {
        let Cursor { filter, progress } = cursor;
        let at = progress.position;
        progress.position = Position { read_before: at.read_before, ..next };
        progress.has_gap |=
            self.interruptions.concerns(at.interruptions, next.interruptions, &filter.prefix);

        let mut skip = |lane: &Lane, is_own| {
            let missed = next.count(is_own).saturating_sub(at.count(is_own));
            progress.missed += missed;
            progress.has_gap |=
                missed > 0 && lane.evictions.concerns(at.number(), next.number(), &filter.prefix);
        };
        skip(&self.received, false);
        if filter.has_own {
            skip(&self.own, true);
        }
    }

    /// Number of received messages in the log that a reader has not come to yet, at most.
    pub(crate) fn unread(&self, cursor: &Cursor) -> u64 {
        let behind = self.end.received - cursor.progress.position.received;
        behind.min(self.received.len).min(self.limits.readable)
    }
}
