//! Decides what to prefetch, and when. No I/O: the [`runner`](super::runner) reports
//! announcements, reads, completed fetches, utilisation and time, and does what
//! [`PrefetchPlanner::next`] returns.
//!
//! Shards that follow a read come before announced content, since a viewer will almost certainly
//! request them. Both wait while utilisation is above `warm.idle_below`, and both are cancelled
//! when viewers' prefetches are refused. Announced content also waits while viewers use as much of
//! the uplink.

mod types;

pub(super) use types::{
    BlobKind, CacheView, FetchOutcome, NextAction, PrefetchItem, PrefetchTrigger, ReadOutcome,
};

use super::{
    AnnouncedContent, Config, PrefetchRefusal, Sponsor, accounts::AccountBudgets,
    ledger::UnreadPrefetches, uplink::UplinkEstimate,
};
use crate::{
    content::{
        BlobId, ContentId, Manifest,
        manifest::{self, ShardEntry},
    },
    playback::ReadAhead,
    store::films::Films,
};
use lru::LruCache;
use std::{
    collections::{HashMap, VecDeque},
    num::NonZeroUsize,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

/// Concurrent prefetches of announced content: at least, and as a divisor of `warm.parallel`. A source
/// sends prefetches in their order, so more would delay those for viewers.
const MIN_ANNOUNCED: usize = 2;
const ANNOUNCED_DIVISOR: usize = 8;

/// Blobs that were read before their manifest was known: 64 of about 100 bytes.
const MAX_EARLY_READS: NonZeroUsize = NonZeroUsize::new(64).unwrap();

/// The longest prefix of `parts` with at most `bytes` in total.
fn fitting_prefix(parts: &[ShardEntry], mut bytes: u64) -> impl Iterator<Item = &ShardEntry> {
    parts.iter().map_while(move |part| {
        bytes = bytes.checked_sub(part.len.into())?;
        Some(part)
    })
}

/// The prefetch queues and their limits.
pub(super) struct PrefetchPlanner {
    config: Config,
    accounts: AccountBudgets,
    ledger: UnreadPrefetches,
    pub(super) films: Arc<Films>,
    /// Recently read blobs without a known position. A viewer receives a manifest, and requests its
    /// shards, a moment before the fill of the manifest completes here.
    early_reads: LruCache<BlobId, ()>,
    uplink: UplinkEstimate,
    /// Accepted contents; at most `warm.contents` entries of about 100 bytes.
    known_contents: LruCache<ContentId, ()>,
    /// At most `warm.queue` entries of about 120 bytes in each queue.
    announced: VecDeque<PrefetchItem>,
    ahead: VecDeque<PrefetchItem>,
    /// Blobs in either queue, and whether each was read meanwhile.
    queued: HashMap<BlobId, bool>,
    /// At most `warm.parallel` fetches, and whether each blob was read meanwhile.
    running: HashMap<BlobId, (PrefetchItem, bool)>,
    /// For blobs that are queued or running because of a read: cancelled when its viewer has left.
    viewers: HashMap<BlobId, CancellationToken>,
    /// When the rate limit allows the next fetch.
    next_start: Instant,
}

impl PrefetchPlanner {
    pub(super) fn new(config: Config, now: Instant) -> Self {
        let capacity = NonZeroUsize::new(config.contents).unwrap_or(NonZeroUsize::MIN);
        Self {
            accounts: AccountBudgets::new(config.account_bytes, config.accounts, now),
            ledger: UnreadPrefetches::new(config.table),
            films: Arc::new(Films::new(None, None)),
            early_reads: LruCache::sparse(MAX_EARLY_READS),
            uplink: UplinkEstimate::new(config.line_bytes_per_second),
            known_contents: LruCache::sparse(capacity),
            announced: VecDeque::new(),
            ahead: VecDeque::new(),
            queued: HashMap::new(),
            running: HashMap::new(),
            viewers: HashMap::new(),
            next_start: now,
            config,
        }
    }

    /// Queues the manifest of announced content, to be fetched after `warm.announced_delay`.
    ///
    /// # Errors
    /// The reason if it is refused.
    pub(super) fn announced(
        &mut self,
        announced: &AnnouncedContent,
        cache: &impl CacheView,
        now: Instant,
    ) -> Result<(), PrefetchRefusal> {
        let AnnouncedContent { content, total_len, shards, by } = *announced;
        let Sponsor { account, score } = by.ok_or(PrefetchRefusal::Unbound)?;
        if score < self.config.min_score {
            return Err(PrefetchRefusal::Reputation);
        }
        if self.known_contents.get(&content).is_some() || cache.holds(content.into()) {
            return Err(PrefetchRefusal::Known);
        }
        let len = manifest::max_encoded_len(shards).ok_or(PrefetchRefusal::ManifestMismatch)?;
        if self.announced.len() >= self.config.queue {
            return Err(PrefetchRefusal::Queue);
        }
        if !self.accounts.take(account, len.into(), now) {
            return Err(PrefetchRefusal::Account);
        }
        self.known_contents.put(content, ());
        self.queued.insert(content.into(), false);
        self.announced.push_back(PrefetchItem {
            id: content.into(),
            len,
            kind: BlobKind::Manifest { shards, total_len },
            trigger: PrefetchTrigger::Announced(account),
            due_at: now + self.config.announced_delay,
            charged: true,
        });
        Ok(())
    }

    /// Records that a blob is read by any client. Returns whether it was prefetched.
    pub(super) fn record_use(&mut self, id: BlobId) -> bool {
        // A queued blob is fetched by this read.
        if let Some(read) = self.queued.get_mut(&id) {
            *read = true;
        }
        let first = |used: &mut bool| !std::mem::replace(used, true);
        let running = self.running.get_mut(&id).is_some_and(|(_, used)| first(used));
        self.ledger.remove(id) || running
    }

    /// Records that a prefetch joined a fill that a request had started, so it is no prefetch.
    pub(super) fn record_demand(&mut self, id: BlobId) {
        if let Some((_, used)) = self.running.get_mut(&id) {
            *used = true;
        }
    }

    /// Whether a blob was read while its prefetch is running.
    pub(super) fn was_read(&self, id: BlobId) -> bool {
        self.running.get(&id).is_some_and(|(_, used)| *used)
    }

    /// Records that a viewer plays a blob, and queues the shards that follow it.
    pub(super) fn read(
        &mut self,
        id: BlobId,
        ahead: &ReadAhead,
        cache: &impl CacheView,
        utilisation: u64,
        now: Instant,
    ) -> ReadOutcome {
        let used = self.record_use(id);
        let mut refused = None;
        let found =
            self.films.find(id).filter(|(film, _)| film.shards_from(0).len() <= self.config.shards);
        let Some((film, next)) = found else {
            self.early_reads.put(id, ());
            return ReadOutcome { used, refused };
        };
        for part in fitting_prefix(film.shards_from(next), self.config.ahead_bytes)
            .take(self.config.ahead.min(ahead.shards))
        {
            let next = BlobId::from(part.id);
            if self.queued.contains_key(&next) || self.running.contains_key(&next) {
                if self.viewers.contains_key(&next) {
                    self.set_viewer(next, ahead);
                }
                continue;
            }
            if cache.holds(next) {
                continue;
            }
            // A later prefetch would be too late.
            if self.is_busy(utilisation) {
                refused = Some(PrefetchRefusal::Busy);
                break;
            }
            if self.ahead.len() >= self.config.queue {
                refused = Some(PrefetchRefusal::Queue);
                break;
            }
            self.queued.insert(next, false);
            self.set_viewer(next, ahead);
            self.ahead.push_back(PrefetchItem {
                id: next,
                len: part.len,
                kind: BlobKind::Shard,
                trigger: PrefetchTrigger::Ahead,
                due_at: now,
                charged: true,
            });
        }
        ReadOutcome { used, refused }
    }

    /// Ties a prefetch to the latest viewer that needs it.
    fn set_viewer(&mut self, id: BlobId, ahead: &ReadAhead) {
        match &ahead.left {
            Some(left) => self.viewers.insert(id, left.clone()),
            None => self.viewers.remove(&id),
        };
    }

    /// Removes the queued prefetches whose viewers have left, and returns the running ones.
    pub(super) fn take_abandoned(&mut self) -> Vec<BlobId> {
        let Self { viewers, queued, running, ahead, .. } = self;
        viewers.retain(|id, _| queued.contains_key(id) || running.contains_key(id));

        let mut abandoned = Vec::new();
        for (id, _) in viewers.extract_if(|_, left| left.is_cancelled()) {
            match queued.remove(&id) {
                Some(_) => ahead.retain(|item| item.id != id),
                None => abandoned.push(id),
            }
        }
        abandoned
    }

    fn has_slot_for_announced(&self) -> bool {
        let running =
            self.running.values().filter(|(item, _)| item.trigger != PrefetchTrigger::Ahead);
        running.count() < MIN_ANNOUNCED.max(self.config.parallel / ANNOUNCED_DIVISOR)
    }

    /// Records the kind of a held blob. Returns the blobs read earlier that are now known to have
    /// successors.
    pub(super) fn learn(&mut self, id: BlobId, manifest: Option<&Manifest>) -> Vec<BlobId> {
        let Some(manifest) = manifest else {
            self.films.learn_other(id);
            return Vec::new();
        };
        let learned = self.films.learn(manifest).id;
        let is_placed =
            |id: &BlobId| self.films.find(*id).is_some_and(|(film, _)| film.id == learned);
        let early: Vec<_> = self.early_reads.iter().map(|(id, ())| *id).filter(is_placed).collect();
        early.into_iter().filter(|id| self.early_reads.pop(id).is_some()).collect()
    }

    /// Records the total bytes sent to viewers so far.
    pub(super) fn record_sent(&mut self, total: u64, now: Instant) {
        self.uplink.record_sent(total, now);
    }

    fn is_busy(&self, utilisation: u64) -> bool {
        utilisation >= u64::from(self.config.idle_below)
    }

    /// The next action at this utilisation, in percent.
    pub(super) fn next(
        &mut self,
        cache: &impl CacheView,
        utilisation: u64,
        now: Instant,
    ) -> NextAction {
        if self.running.len() >= self.config.parallel {
            return NextAction::Nothing;
        }
        while let Some(item) = self.front() {
            if now < item.due_at {
                return NextAction::At(item.due_at);
            }
            if now.saturating_duration_since(item.due_at) >= self.patience(item.trigger) {
                self.take_front();
                self.forget(&item);
                return NextAction::Refused(PrefetchRefusal::Busy);
            }
            if self.running.contains_key(&item.id) || cache.holds(item.id) {
                self.take_front();
                continue;
            }
            // Shards after a read are requested soon anyway, so delaying them would not relieve the
            // uplink.
            let announced = matches!(item.trigger, PrefetchTrigger::Announced(_));
            if announced && !self.has_slot_for_announced() {
                return NextAction::Nothing;
            }
            let uplink_is_busy = announced && self.uplink.is_used_above(self.config.idle_below);
            if self.is_busy(utilisation) || uplink_is_busy {
                return NextAction::Full;
            }
            if now < self.next_start {
                return NextAction::At(self.next_start);
            }
            let read = self.take_front();
            return match self.admit(item, read, cache, now) {
                Ok(()) => NextAction::Fetch(item),
                Err(refused) => {
                    self.forget(&item);
                    NextAction::Refused(refused)
                }
            };
        }
        NextAction::Nothing
    }

    fn front(&self) -> Option<PrefetchItem> {
        self.ahead.front().or_else(|| self.announced.front()).copied()
    }

    /// Removes the next queued blob. Returns whether it was read meanwhile.
    fn take_front(&mut self) -> bool {
        let item = self.ahead.pop_front().or_else(|| self.announced.pop_front());
        item.and_then(|item| self.queued.remove(&item.id)).unwrap_or(false)
    }

    /// Handles a blob that is not fetched after all. If it is a manifest, its content may be
    /// announced again.
    fn forget(&mut self, item: &PrefetchItem) {
        if item.kind != BlobKind::Shard {
            self.known_contents.pop(&ContentId(item.id));
        }
    }

    fn patience(&self, trigger: PrefetchTrigger) -> Duration {
        match trigger {
            PrefetchTrigger::Announced(_) => self.config.patience,
            PrefetchTrigger::Ahead => self.config.ahead_patience,
        }
    }

    /// Starts a fetch if all limits allow it.
    fn admit(
        &mut self,
        item: PrefetchItem,
        read: bool,
        cache: &impl CacheView,
        now: Instant,
    ) -> Result<(), PrefetchRefusal> {
        let PrefetchItem { id, len, trigger, charged, .. } = item;
        let in_flight = self.running.values().map(|(item, _)| u64::from(item.len));
        let unread = in_flight.fold(self.ledger.bytes(), u64::saturating_add);
        let share = u128::from(cache.capacity()) * u128::from(self.config.cache_percent) / 100;
        let fits = u128::from(unread) + u128::from(len) <= share;
        if !fits || !self.ledger.has_space(self.running.len() + 1) {
            return Err(PrefetchRefusal::Share);
        }
        // Memory is enough for shards after a read, since the viewer requests them before they are
        // evicted.
        let in_memory = trigger == PrefetchTrigger::Ahead && cache.fits_in_memory(len);
        if !in_memory && !cache.would_admit_to_disk(id, len) {
            return Err(PrefetchRefusal::Admission);
        }
        if let PrefetchTrigger::Announced(account) = trigger
            && !charged
            && !self.accounts.take(account, len.into(), now)
        {
            return Err(PrefetchRefusal::Account);
        }
        // Without a limit this is `None`.
        let micros = u64::from(len) * 1_000_000;
        if let Some(micros) = micros.checked_div(self.config.bytes_per_second) {
            self.next_start = now + Duration::from_micros(micros);
        }
        self.running.insert(id, (PrefetchItem { charged: true, ..item }, read));
        Ok(())
    }

    /// Queues a fetch again that could not start.
    pub(super) fn put_back(&mut self, id: BlobId) {
        let Some((item, read)) = self.running.remove(&id) else { return };
        self.queued.insert(id, read);
        match item.trigger {
            PrefetchTrigger::Announced(_) => self.announced.push_front(item),
            PrefetchTrigger::Ahead => self.ahead.push_front(item),
        }
    }

    /// Handles the end of a fetch, and queues the first shards of an announced manifest.
    ///
    /// # Errors
    /// The reason if they are refused, or some of them.
    pub(super) fn finish(
        &mut self,
        id: BlobId,
        outcome: FetchOutcome,
        now: Instant,
    ) -> Result<(), PrefetchRefusal> {
        let Some((item, used)) = self.running.remove(&id) else { return Ok(()) };
        let (len, manifest, started_fill) = match outcome {
            FetchOutcome::Whole { len, manifest, started_fill } => (len, manifest, started_fill),
            FetchOutcome::TooLong { len } => {
                if let PrefetchTrigger::Announced(account) = item.trigger {
                    self.accounts.charge(account, len.saturating_sub(item.len).into(), now);
                }
                return Err(PrefetchRefusal::ManifestMismatch);
            }
            FetchOutcome::Nothing => {
                self.forget(&item);
                return Ok(());
            }
        };
        if started_fill && !used {
            self.ledger.insert(id, len, now);
        }
        let BlobKind::Manifest { shards, total_len } = item.kind else { return Ok(()) };
        let trigger = item.trigger;
        let PrefetchTrigger::Announced(account) = trigger else { return Ok(()) };
        let matches_announcement = |manifest: &Manifest| {
            u32::try_from(manifest.shards().len()) == Ok(shards)
                && manifest.total_len() == total_len
        };
        let Some(manifest) = manifest.filter(matches_announcement) else {
            self.accounts.charge(account, len.saturating_sub(item.len).into(), now);
            return Err(PrefetchRefusal::ManifestMismatch);
        };
        self.films.learn(&manifest);
        for part in fitting_prefix(manifest.shards(), self.config.content_bytes) {
            if self.announced.len() >= self.config.queue {
                return Err(PrefetchRefusal::Queue);
            }
            let id = BlobId::from(part.id);
            if !self.running.contains_key(&id) && !self.queued.contains_key(&id) {
                self.queued.insert(id, false);
                self.announced.push_back(PrefetchItem {
                    id,
                    len: part.len,
                    kind: BlobKind::Shard,
                    trigger,
                    due_at: now,
                    charged: false,
                });
            }
        }
        Ok(())
    }

    /// Clears the queues because of overload, and returns the number of blobs removed.
    pub(super) fn shed(&mut self) -> usize {
        let mut waiting = 0;
        while let Some(item) = self.front() {
            self.take_front();
            self.forget(&item);
            waiting += 1;
        }
        waiting
    }

    /// Checks the unread prefetches, and returns how many were wasted.
    pub(super) fn expire_unread(&mut self, cache: &impl CacheView, now: Instant) -> usize {
        let Config { judge_after, judge_every, .. } = self.config;
        self.ledger.expire(judge_after, judge_every, |id| cache.holds(id), now)
    }

    /// Total length of the unread prefetches, in bytes.
    pub(super) fn unread(&self) -> u64 {
        self.ledger.bytes()
    }

    /// Whether no prefetch is queued or running.
    pub(super) fn is_idle(&self) -> bool {
        self.queued.is_empty() && self.running.is_empty()
    }
}

#[cfg(test)]
mod tests;
