//! Recent answers and running lookups, and the decision whether to start another one. No clock or I/O.

use super::{Answer, ResolveError};
use crate::{
    token_bucket::{TokenBucket, TokenRate},
    uplink::Family,
};
use lru::LruCache;
use std::{
    collections::HashMap,
    net::IpAddr,
    num::NonZeroUsize,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Maximum number of cached names; up to 1 KB each.
const MAX_NAMES: NonZeroUsize = NonZeroUsize::new(512).unwrap();

/// Time for which an answer is reused. `getaddrinfo` reports no TTL, so this is below the usual ones.
pub(super) const FRESH_FOR: Duration = Duration::from_secs(5);

/// Time for which a name's last addresses are used while the name servers do not answer (RFC 8767).
pub(super) const STALE_FOR: Duration = Duration::from_hours(24);

/// A name in lower case, and the family of the wanted addresses; `None` for both.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Query {
    pub(super) name: String,
    pub(super) family: Option<Family>,
}

/// Limits of the lookups.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Maximum number at a time.
    pub(super) running: usize,
    pub(super) rate: TokenRate,
}

/// How a caller gets its answer. `stale` are the earlier addresses, in case the lookup takes too long.
#[derive(Debug)]
pub(super) enum Plan {
    Answer(Answer),
    /// Wait for the lookup of another caller.
    Wait {
        finished: watch::Receiver<Option<Answer>>,
        stale: Option<Vec<IpAddr>>,
    },
    /// Start a lookup, pass its answer to [`Cache::finish`], and wait for that.
    LookUp {
        finished: watch::Receiver<Option<Answer>>,
        stale: Option<Vec<IpAddr>>,
    },
}

struct Entry {
    answer: Answer,
    /// End of the last lookup.
    checked_at: Instant,
    /// End of the lookup that gave `answer`.
    answered_at: Instant,
}

impl Entry {
    fn stale_addrs(&self, now: Instant) -> Option<Vec<IpAddr>> {
        self.answer.clone().ok().filter(|_| now < self.answered_at + STALE_FOR)
    }
}

pub(super) struct Cache {
    limits: Limits,
    budget: TokenBucket,
    entries: LruCache<Query, Entry>,
    running: HashMap<Query, watch::Sender<Option<Answer>>>,
}

impl Cache {
    pub(super) fn new(limits: Limits) -> Self {
        let entries = LruCache::sparse(MAX_NAMES);
        Self { limits, budget: TokenBucket::default(), entries, running: HashMap::new() }
    }

    pub(super) fn plan(&mut self, query: &Query, now: Instant) -> Plan {
        let entry = self.entries.get(query);
        if let Some(entry) = entry.filter(|entry| now < entry.checked_at + FRESH_FOR) {
            return Plan::Answer(entry.answer.clone());
        }

        let stale = entry.and_then(|entry| entry.stale_addrs(now));
        if let Some(running) = self.running.get(query) {
            return Plan::Wait { finished: running.subscribe(), stale };
        }
        if self.running.len() >= self.limits.running || !self.budget.try_take(self.limits.rate, now)
        {
            return Plan::Answer(stale.ok_or(ResolveError::Busy));
        }

        let (sender, finished) = watch::channel(None);
        self.running.insert(query.clone(), sender);
        Plan::LookUp { finished, stale }
    }

    /// Stores the answer of a lookup, and passes it to the waiting callers. Only a name server's own word
    /// replaces earlier addresses.
    pub(super) fn finish(&mut self, query: Query, answer: Answer, now: Instant) {
        let is_definite = matches!(answer, Ok(_) | Err(ResolveError::NotFound));
        let entry = match self.entries.pop(&query) {
            Some(earlier) if !is_definite && earlier.stale_addrs(now).is_some() => {
                Entry { checked_at: now, ..earlier }
            }
            _ => Entry { answer, checked_at: now, answered_at: now },
        };

        if let Some(callers) = self.running.remove(&query) {
            callers.send_replace(Some(entry.answer.clone()));
        }
        self.entries.push(query, entry);
    }
}
