//! The recent messages of one topic, in the order of their arrival. The caller passes the time.
//!
//! All readers share the log; each is only a [`Cursor`]. Received messages and this node's own are
//! limited separately, so that publishing costs a subscriber no message.

#[cfg(test)]
mod tests;

use crate::{Message, PeerId};
use std::{
    collections::VecDeque,
    fmt,
    str::FromStr,
    time::{Duration, Instant},
};
use thiserror::Error;

/// A place in a log. As text it is opaque to applications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// Random id of the log, which differs between topics, nodes and starts of a node.
    log: u64,
    /// Number of times that the overlay has stopped.
    interruptions: u64,
    /// Numbers of messages before this place.
    received: u64,
    own: u64,
}

/// A text that is not a [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid position: pass the `position` of a message or the `next` of a page unchanged")]
pub struct InvalidPosition;

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log, interruptions, received, own } = self;
        write!(f, "{log:x}-{interruptions:x}-{received:x}-{own:x}")
    }
}

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let mut numbers = text.trim().splitn(4, '-').map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || numbers.next().flatten().ok_or(InvalidPosition);
        Ok(Self { log: next()?, interruptions: next()?, received: next()?, own: next()? })
    }
}

/// Where a reader begins.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// At the oldest message in the log.
    Oldest,
    /// Behind a position. One of another log means the oldest message, after a gap.
    After(Position),
    /// At the next message that arrives.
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

    /// Notes a gap if the overlay has stopped between this cursor and `next`.
    fn check_interruptions(&mut self, next: Position) {
        self.progress.has_gap |= self.progress.position.interruptions != next.interruptions;
        self.progress.position.interruptions = next.interruptions;
    }
}

/// Limits of the received messages in a log, and the same of this node's own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) messages: usize,
    /// Bytes of payload. Like `age`, it spares messages that a subscriber has not read yet.
    pub(crate) bytes: usize,
    pub(crate) age: Duration,
}

struct Entry {
    message: Message,
    /// The place behind it.
    position: Position,
    arrived: Instant,
    /// Whether its author was banned afterwards.
    is_hidden: bool,
}

/// The received messages, or this node's own.
#[derive(Default)]
struct Lane {
    entries: VecDeque<Entry>,
    /// Number of messages that have left it.
    evicted: u64,
    bytes: usize,
}

impl Lane {
    /// The entry that follows `count` messages.
    fn after(&self, count: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(count.checked_sub(self.evicted)?).ok()?)
    }

    /// Applies the limits. `is_read` says whether all subscribers are behind the message with an index.
    fn trim(&mut self, limits: Limits, is_read: impl Fn(u64) -> bool, now: Instant) {
        while let Some(oldest) = self.entries.front() {
            let is_surplus = self.bytes > limits.bytes || now - oldest.arrived > limits.age;
            if self.entries.len() <= limits.messages && !(is_surplus && is_read(self.evicted)) {
                return;
            }

            self.bytes -= oldest.message.payload.len();
            self.evicted += 1;
            self.entries.pop_front();
        }
    }
}

/// The log of a topic.
pub(crate) struct MessageLog {
    limits: Limits,
    end: Position,
    received: Lane,
    own: Lane,
}

impl MessageLog {
    pub(crate) fn new(id: u64, limits: Limits) -> Self {
        let end = Position { log: id, ..Position::default() };
        Self { limits, end, received: Lane::default(), own: Lane::default() }
    }

    /// Adds a message. Call [`Self::trim`] afterwards.
    pub(crate) fn append(&mut self, message: Message, is_own: bool, now: Instant) {
        let count = if is_own { &mut self.end.own } else { &mut self.end.received };
        *count += 1;

        let lane = if is_own { &mut self.own } else { &mut self.received };
        lane.bytes += message.payload.len();
        lane.entries.push_back(Entry {
            message,
            position: self.end,
            arrived: now,
            is_hidden: false,
        });
    }

    /// Evicts the messages beyond the limits.
    pub(crate) fn trim<'a>(
        &mut self,
        subscribers: &(impl Iterator<Item = &'a Cursor> + Clone),
        now: Instant,
    ) {
        let is_read = |index| subscribers.clone().all(|it| it.progress.position.received > index);
        self.received.trim(self.limits, is_read, now);

        let of_own = subscribers.clone().filter(|it| it.filter.has_own);
        let is_read = |index| of_own.clone().all(|it| it.progress.position.own > index);
        self.own.trim(self.limits, is_read, now);
    }

    /// Notes that the overlay has stopped, so that messages will be missing here.
    pub(crate) fn interrupt(&mut self) {
        self.end.interruptions += 1;
    }

    /// Withholds the messages of an author from all readers.
    pub(crate) fn hide(&mut self, author: &PeerId) {
        for entry in &mut self.received.entries {
            entry.is_hidden |= entry.message.author == *author;
        }
    }

    /// Creates a reader.
    pub(crate) fn cursor(&self, start: Start, filter: Filter) -> Cursor {
        let first = Position { log: self.end.log, ..Position::default() };
        let at = |position| Progress { position, ..Progress::default() };
        let progress = match start {
            Start::Next => at(self.end),
            Start::After(position) if self.contains(position) => at(position),
            Start::After(_) | Start::Oldest => Progress { has_gap: true, ..at(first) },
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
        position.log == end.log && position.received <= end.received && position.own <= end.own
    }

    /// Moves a cursor to its next message, and returns that without consuming it.
    pub(crate) fn peek(&self, cursor: &mut Cursor) -> Option<Delivery> {
        self.skip_evicted(cursor);

        while let Some(entry) = self.entry_at(cursor) {
            cursor.check_interruptions(entry.position);
            if !entry.is_hidden && entry.message.payload.starts_with(&cursor.filter.prefix) {
                let progress = Progress { position: entry.position, ..cursor.progress };
                return Some(Delivery { message: entry.message.clone(), progress });
            }
            cursor.move_behind(entry.position);
        }

        cursor.check_interruptions(self.end);
        cursor.move_behind(self.end);
        None
    }

    fn skip_evicted(&self, cursor: &mut Cursor) {
        let position = cursor.progress.position;
        let mut missed = self.received.evicted.saturating_sub(position.received);
        if cursor.filter.has_own {
            missed += self.own.evicted.saturating_sub(position.own);
        }

        cursor.progress.missed += missed;
        cursor.progress.has_gap |= missed > 0;
        cursor.move_behind(Position {
            received: self.received.evicted,
            own: self.own.evicted,
            ..position
        });
    }

    fn entry_at(&self, cursor: &Cursor) -> Option<&Entry> {
        let position = cursor.progress.position;
        let received = self.received.after(position.received);
        let own = self.own.after(position.own).filter(|_| cursor.filter.has_own);
        received.into_iter().chain(own).min_by_key(|it| it.position.received + it.position.own)
    }

    /// Number of received messages in the log that a reader has not come to yet.
    pub(crate) fn unread(&self, cursor: &Cursor) -> u64 {
        self.end.received - cursor.progress.position.received.max(self.received.evicted)
    }
}
