//! The keys of the messages that this node has accepted lately, by their creation times. The caller passes the time.
//!
//! It stops a message from being delivered twice, whichever way it comes. Its [`Summary`] lets two nodes find out
//! whether they have accepted the same messages. Only verified messages get in, so no peer can spread a false key.

use crate::{
    Config, Message, Topic,
    envelope::millis,
    message_key::{Head, Key},
};
use codec::{Decode, Encode};
use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

/// Length of a span of creation times, in milliseconds. The first span begins at the Unix epoch.
const SPAN_MS: u64 = 2000;

/// Time after its end at which a span gets into summaries, in milliseconds. Before, its messages may be on their way.
const SETTLE_MS: u64 = 2000;

/// Maximum number of spans in a summary: two minutes.
const MAX_SPANS: u8 = 60;

/// The time that a summary covers at most, in milliseconds.
pub(crate) const WINDOW_MS: u64 = MAX_SPANS as u64 * SPAN_MS;

/// What remains known of a message that has left the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Trace {
    pub(crate) topic: Topic,
    pub(crate) created_ms: u64,
    pub(crate) head: Head,
}

struct Record {
    trace: Trace,
    /// Whether it was given to gossipsub, which then refuses further copies itself.
    is_forwarded: bool,
}

/// A message in a list for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Listed {
    pub(crate) key: Key,
    #[codec(compact)]
    pub(crate) payload_len: u32,
}

/// The messages that were created within one span.
pub(crate) struct Span {
    /// The exclusive or of the first eight bytes of their keys.
    pub(crate) digest: u64,
    pub(crate) messages: Vec<Listed>,
    last_arrival: Instant,
}

/// The digests of consecutive spans.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Summary {
    /// Number of the first span.
    pub(crate) first: u64,
    pub(crate) spans: u8,
    /// Those of the spans that have messages, each with its distance from the first.
    pub(crate) digests: Vec<(u8, u64)>,
}

/// The accepted messages of the last `max_ttl` and `max_skew`. The authors' rate limits bound their number.
pub(crate) struct History {
    /// When the logs were created. Readers expect no message from before.
    pub(crate) started_ms: u64,
    max_ttl_ms: u64,
    max_skew_ms: u64,
    records: HashMap<Key, Record>,
    spans: BTreeMap<u64, Span>,
}

impl History {
    pub(crate) fn new(config: &Config, now_ms: u64) -> Self {
        Self {
            started_ms: now_ms,
            max_ttl_ms: millis(config.max_ttl).into(),
            max_skew_ms: millis(config.max_skew).into(),
            records: HashMap::new(),
            spans: BTreeMap::new(),
        }
    }

    /// Adds a message, unless it is known.
    pub(crate) fn insert(&mut self, key: Key, message: &Message, now: Instant) {
        if self.contains(key) {
            return;
        }

        let &Message { topic, created_ms, .. } = message;
        let trace = Trace { topic, created_ms, head: Head::of(&message.payload) };
        self.records.insert(key, Record { trace, is_forwarded: false });

        let empty = Span { digest: 0, messages: Vec::new(), last_arrival: now };
        let span = self.spans.entry(created_ms / SPAN_MS).or_insert(empty);
        span.last_arrival = now;
        span.digest ^= u64::from_le_bytes(key.0.first_chunk().copied().unwrap_or_default());
        let payload_len = u32::try_from(message.payload.len()).unwrap_or(u32::MAX);
        span.messages.push(Listed { key, payload_len });
    }

    pub(crate) fn contains(&self, key: Key) -> bool {
        self.records.contains_key(&key)
    }

    pub(crate) fn trace(&self, key: Key) -> Option<Trace> {
        self.records.get(&key).map(|record| record.trace)
    }

    /// Notes that gossipsub forwards a message. Returns whether that is the first time.
    pub(crate) fn mark_forwarded(&mut self, key: Key) -> bool {
        self.records.get_mut(&key).is_some_and(|it| !std::mem::replace(&mut it.is_forwarded, true))
    }

    /// The creation time before which no check of its age lets a message pass.
    pub(crate) fn oldest_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.max_ttl_ms + self.max_skew_ms)
    }

    /// Forgets the messages that cannot come again. They must be old by the monotonic clock too, since a fast wall
    /// clock may be set back. So a message that has come late is kept up to twice as long.
    pub(crate) fn trim(&mut self, now: Instant, now_ms: u64) {
        let first = self.oldest_ms(now_ms) / SPAN_MS;
        let retention = Duration::from_millis(self.max_ttl_ms + self.max_skew_ms);
        let old = self.spans.extract_if(..first, |_, span| now - span.last_arrival >= retention);
        for (_, span) in old {
            for listed in span.messages {
                self.records.remove(&listed.key);
            }
        }
        self.records.shrink_to(2 * self.records.len());
    }

    pub(crate) fn summary(&self, now_ms: u64) -> Summary {
        let end = now_ms.saturating_sub(SETTLE_MS) / SPAN_MS;
        let unexpired = now_ms.saturating_sub(self.max_ttl_ms) / SPAN_MS;
        let first = unexpired.max(end.saturating_sub(MAX_SPANS.into())).min(end);

        let distance = |number: u64| u8::try_from(number - first).unwrap_or(u8::MAX);
        let digests =
            self.spans.range(first..end).map(|(number, it)| (distance(*number), it.digest));
        Summary { first, spans: distance(end), digests: digests.collect() }
    }

    /// The numbers and messages of the spans that differ from those of a peer, oldest first.
    pub(crate) fn differing(&self, theirs: &Summary) -> impl Iterator<Item = (u64, &Span)> {
        let first = theirs.first;
        let digests: HashMap<u8, u64> =
            theirs.digests.iter().take(MAX_SPANS.into()).copied().collect();
        let digest_of =
            move |number: u64| digests.get(&u8::try_from(number - first).ok()?).copied();

        let spans =
            self.spans.range(first..first.saturating_add(theirs.spans.min(MAX_SPANS).into()));
        spans
            .map(|(number, span)| (*number, span))
            .filter(move |(number, span)| digest_of(*number) != Some(span.digest))
    }

    /// Whether a peer may have messages that this node lacks.
    pub(crate) fn may_lack(&self, theirs: &Summary) -> bool {
        theirs.digests.iter().any(|(distance, digest)| {
            let number = theirs.first.saturating_add((*distance).into());
            self.spans.get(&number).is_none_or(|span| span.digest != *digest)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message_log::tests::arrival;

    const NOW: u64 = 1_800_000_000_000;

    fn history(ages_ms: impl IntoIterator<Item = u64>) -> History {
        let mut history = History::new(&Config::default(), 0);
        for age in ages_ms {
            let arrival = arrival(NOW - age, vec![1]);
            history.insert(arrival.stored.key, &arrival.message, Instant::now());
        }
        history
    }

    #[test]
    fn only_the_span_of_a_missing_message_differs() {
        let full = history([0, 5000, 5001, 30_000, 125_000]);
        let lacking = history([5001, 30_000]);

        let summary = lacking.summary(NOW);
        let differing: Vec<_> = full.differing(&summary).map(|(_, it)| it.messages.len()).collect();
        assert_eq!(differing, [2], "neither the newest nor the expired one counts");
        assert!(lacking.may_lack(&full.summary(NOW)));
        assert!(!full.may_lack(&history([30_000]).summary(NOW)));
    }

    #[test]
    fn summary_of_a_busy_network_fits_one_packet() {
        let summary = history((0..130_000).step_by(100)).summary(NOW);
        assert!(summary.digests.len() > 55 && summary.encoded_size() < 600);
    }

    #[test]
    fn message_is_known_until_it_cannot_be_replayed() {
        let mut history = history([0]);
        let key = arrival(NOW, vec![1]).stored.key;
        let later = Instant::now() + Duration::from_secs(130);
        history.trim(later, NOW + 130_000);
        assert!(history.mark_forwarded(key) && !history.mark_forwarded(key));
        history.trim(later, NOW + 130_000 + SPAN_MS);
        assert!(!history.contains(key));
    }

    #[test]
    fn message_stays_known_while_the_clock_is_fast() {
        let start = Instant::now();
        let mut history = history([0]);
        history.trim(start + Duration::from_secs(129), NOW + 3_600_000);
        assert!(history.contains(arrival(NOW, vec![1]).stored.key));
    }
}
