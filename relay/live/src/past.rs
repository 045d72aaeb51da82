//! The heads that list the parts of a running stream after they have left the windows.
//!
//! The super-node keeps a [`History`] for each quality. A relay asks its parent, and keeps a bounded [`SpanCache`].

use crate::signer::Signer;
use bytes::Bytes;
use nsn_shard::{
    content::manifest::ShardEntry,
    live::{Head, HeadError, MAX_PAST_HEADS, PastHead, Position},
};
use std::{
    collections::VecDeque,
    iter::successors,
    sync::Arc,
    time::{Duration, Instant},
};

/// Maximum number of spans in a history, of 5 kB each. The longest stream has 1,500 if no part is missed.
const MAX_HISTORY: usize = 4096;

/// Maximum number of spans that a relay keeps of a channel: those of 2.5 hours.
const MAX_CACHED: usize = 256;

/// Time for which a relay repeats an answer that may change, and the maximum number of these.
const ANSWER_TIME: Duration = Duration::from_millis(500);
const MAX_ANSWERS: usize = 8;

/// Consecutive stored parts, and the verified head that ends with them.
#[derive(Debug)]
pub struct Span {
    /// Number of its first part.
    pub first: u32,
    /// Time of the media at which that begins, in milliseconds.
    pub millis: u32,
    /// The head.
    pub head: Head,
    /// The same with its signature.
    pub signed: Bytes,
}

impl Span {
    /// Verifies a head that a parent has sent of this stream.
    ///
    /// # Errors
    /// If it is forged, of another stream or quality, or does not list the first part.
    pub fn verify(past: PastHead, signer: &Signer, stream: u64) -> Result<Self, HeadError> {
        let PastHead { first, millis, signed } = past;
        let head = signer.verify(&signed)?;
        if head.stream != stream || !(head.first..head.end()).contains(&first) {
            return Err(HeadError::Invalid);
        }
        Ok(Self { first, millis, head, signed: signed.into() })
    }

    /// Its form in the shard protocol.
    pub fn to_wire(&self) -> PastHead {
        PastHead { first: self.first, millis: self.millis, signed: self.signed.to_vec() }
    }

    /// The part with this number, if it is one of the span.
    pub fn part(&self, number: u32) -> Option<ShardEntry> {
        self.head.part(number).filter(|_| number >= self.first)
    }

    /// Whether a position is before its end.
    pub fn ends_after(&self, position: Position) -> bool {
        match position {
            Position::Part(number) => number < self.head.end(),
            Position::Millis(time) => {
                let duration =
                    self.head.parts_from(self.first).map(|(_, part)| u32::from(part.millis));
                time < self.millis.saturating_add(duration.sum())
            }
        }
    }

    fn contains(&self, position: Position) -> bool {
        let has_begun = match position {
            Position::Part(number) => number >= self.first,
            Position::Millis(time) => time >= self.millis,
        };
        has_begun && self.ends_after(position)
    }
}

/// The spans of one quality at its super-node, the oldest first.
#[derive(Default)]
pub struct History(Vec<Arc<Span>>);

impl History {
    /// Adds the parts that were stored last.
    pub fn add(&mut self, mut span: Span) {
        // A head replaces the one before for as long as it lists all parts of that one's span.
        if let Some(last) =
            self.0.pop_if(|last| last.head.end() == span.first && span.head.first <= last.first)
        {
            span.first = last.first;
            span.millis = last.millis;
        }
        if self.0.len() < MAX_HISTORY {
            self.0.push(Arc::new(span));
        }
    }

    /// The next spans that end after a position. A time beyond the end gets the last one.
    pub fn spans_from(&self, position: Position) -> Vec<Arc<Span>> {
        let mut earlier = self.0.partition_point(|span| !span.ends_after(position));
        if matches!(position, Position::Millis(_)) {
            earlier = earlier.min(self.0.len().saturating_sub(1));
        }
        self.0.iter().skip(earlier).take(MAX_PAST_HEADS).cloned().collect()
    }
}

/// The spans that are wanted of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanQuery {
    /// Id of the stream.
    pub stream: u64,
    /// Number of the quality.
    pub quality: u8,
    /// Where they begin.
    pub from: Position,
}

struct CachedSpan {
    quality: u8,
    span: Arc<Span>,
}

struct RecentAnswer {
    query: SpanQuery,
    spans: Vec<Arc<Span>>,
    expires_at: Instant,
}

/// What a relay has received last from its parent.
#[derive(Default)]
pub struct SpanCache {
    /// The newest first.
    spans: VecDeque<CachedSpan>,
    /// For positions that no span contains, such as the end, which all players ask for. The newest first.
    answers: VecDeque<RecentAnswer>,
}

impl SpanCache {
    /// Adds the answer to a query, which may be empty. Its spans replace their shorter forms.
    pub fn insert(&mut self, query: SpanQuery, spans: &[Arc<Span>], now: Instant) {
        let quality = query.quality;
        for span in spans {
            self.spans
                .retain(|cached| cached.quality != quality || cached.span.first != span.first);
            self.spans.push_front(CachedSpan { quality, span: Arc::clone(span) });
        }
        self.spans.truncate(MAX_CACHED);

        if self.find(query, query.from).is_none() {
            self.answers.push_front(RecentAnswer {
                query,
                spans: spans.to_vec(),
                expires_at: now + ANSWER_TIME,
            });
            self.answers.truncate(MAX_ANSWERS);
        }
    }

    /// The answer to a query; `None` if the parent has to be asked.
    pub fn get(&self, query: SpanQuery, now: Instant) -> Option<Vec<Arc<Span>>> {
        let Some(first) = self.find(query, query.from) else {
            let recent =
                self.answers.iter().find(|answer| answer.query == query && now < answer.expires_at);
            return recent.map(|answer| answer.spans.clone());
        };

        let spans =
            successors(Some(first), |span| self.find(query, Position::Part(span.head.end())));
        Some(spans.take(MAX_PAST_HEADS).collect())
    }

    /// The span of the query's stream and quality that contains a position.
    fn find(&self, query: SpanQuery, position: Position) -> Option<Arc<Span>> {
        let of_quality = self.spans.iter().filter(|cached| cached.quality == query.quality);
        let mut spans = of_quality.map(|cached| &cached.span);
        spans.find(|span| span.head.stream == query.stream && span.contains(position)).cloned()
    }
}
