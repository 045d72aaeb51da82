//! The sources of one fetch: which may be asked, in which order, and which were asked already.
//! [`fetch`](super::fetch) does the I/O.

use super::{
    Upstream,
    attempt::AttemptError,
    classify_failure,
    rank::{Candidate, Ranked},
    unreachable::UnreachableSources,
};
use crate::{content::BlobId, sync::lock};
use libp2p::PeerId;
use std::{collections::HashSet, time::Instant};

/// The sources of one blob.
pub(super) struct SourceQueue<'a> {
    upstream: &'a Upstream,
    id: BlobId,
    /// Sources that may still be asked: the results of all lookups, a few dozen of about 200 bytes.
    candidates: Vec<Candidate>,
    /// The same sources, ranked.
    waiting: Vec<Ranked>,
    /// Sources already asked; at most `upstream.max_sources`, or three times as many once all
    /// providers were looked up.
    asked: HashSet<PeerId>,
    /// Sources asked again on a new connection.
    redialled: HashSet<PeerId>,
    /// Sources that delivered before and do not answer now.
    pub(super) unreachable: UnreachableSources,
    /// Whether the search has widened to all sources.
    is_widened: bool,
    /// The first provider that denied having the blob.
    denying: Option<Candidate>,
}

impl<'a> SourceQueue<'a> {
    pub(super) fn new(upstream: &'a Upstream, id: BlobId) -> Self {
        Self {
            upstream,
            id,
            candidates: Vec::new(),
            waiting: Vec::new(),
            asked: HashSet::new(),
            redialled: HashSet::new(),
            unreachable: UnreachableSources::new(upstream.config.search),
            is_widened: false,
            denying: None,
        }
    }

    /// Adds a possible source. It is not ranked before [`Self::rank`].
    pub(super) fn add(&mut self, candidate: Candidate) {
        let (peer, confirmed) = (candidate.source.peer, candidate.confirmed);
        if peer != self.upstream.search.local_peer && !self.was_asked(&peer) {
            // The entry from the settings and the one from the directory are both kept; the better
            // one ranks first.
            self.candidates
                .retain(|known| known.source.peer != peer || known.confirmed != confirmed);
            self.candidates.push(candidate);
        }
    }

    /// Ranks the sources that may still be asked, by their current statistics.
    pub(super) fn rank(&mut self) {
        let candidates = self.candidates.clone();
        self.waiting = lock(&self.upstream.stats).rank(self.id, candidates, Instant::now());
    }

    /// The next source to ask; `None` if none is left or the limit is reached.
    pub(super) fn best(&self) -> Option<&Ranked> {
        let factor = if self.is_widened { 3 } else { 1 };
        let max = self.upstream.config.max_sources.saturating_mul(factor);
        self.waiting.first().filter(|_| self.asked.len() < max)
    }

    /// Removes and returns [`Self::best`] to be asked now. The first time this may be a source [to
    /// explore](super::rank::SourceStats::select_first) instead.
    pub(super) fn take(&mut self) -> Option<Candidate> {
        self.best()?;
        let index = if self.none_asked() {
            lock(&self.upstream.stats).select_first(&self.waiting, Instant::now())
        } else {
            0
        };
        let Ranked { candidate, .. } = self.waiting.remove(index);
        self.forget(&candidate.source.peer);
        Some(candidate)
    }

    /// Excludes a source from being asked again.
    fn forget(&mut self, peer: &PeerId) {
        self.candidates.retain(|other| other.source.peer != *peer);
        self.asked.insert(*peer);
    }

    /// Whether no source was asked yet.
    pub(super) fn none_asked(&self) -> bool {
        self.asked.is_empty()
    }

    pub(super) fn was_asked(&self, peer: &PeerId) -> bool {
        self.asked.contains(peer)
    }

    /// Whether a source may be asked again on a new connection. True once per source.
    pub(super) fn may_redial(&mut self, peer: PeerId) -> bool {
        self.redialled.insert(peer)
    }

    /// Allows a formerly unreachable source to be asked again, as if for the first time.
    pub(super) fn allow_again(&mut self, peer: &PeerId) {
        self.redialled.remove(peer);
        self.asked.remove(peer);
    }

    /// Allows sources to be asked again.
    pub(super) fn put_back(&mut self, candidates: impl IntoIterator<Item = Candidate>) {
        for candidate in candidates {
            self.asked.remove(&candidate.source.peer);
            self.candidates.push(candidate);
        }
        self.rank();
    }

    /// Records a failed attempt.
    pub(super) fn record_failure(
        &mut self,
        candidate: &Candidate,
        error: &AttemptError,
        now: Instant,
    ) {
        let peer = candidate.source.peer;
        if candidate.confirmed && classify_failure(error).0 == "not_found" {
            self.denying.get_or_insert_with(|| candidate.clone());
        }
        if error.is_silence() {
            self.add_unreachable(peer, candidate.confirmed, now);
        } else {
            self.unreachable.remove(&peer);
        }
        if error.retry_after().is_none() {
            // A higher priority would not help either.
            self.forget(&peer);
        }
    }

    /// Records that a source is unreachable or no longer answers. It is looked up again if it
    /// delivered recently and is `confirmed`: known to have the blob.
    pub(super) fn add_unreachable(&mut self, peer: PeerId, confirmed: bool, now: Instant) {
        if lock(&self.upstream.stats).delivered_lately(&peer, now) {
            self.upstream.search.directory.report_unreachable(peer);
            self.unreachable.add(peer, confirmed, now);
        }
    }

    /// Raises the limit of sources, because the first ones have not delivered.
    pub(super) fn widen(&mut self) {
        self.is_widened = true;
    }

    /// Whether a source was left out, because of the limit or its earlier faults.
    pub(super) fn has_unasked(&self) -> bool {
        !self.candidates.is_empty()
    }

    /// Removes and returns a provider that denied having the blob, to be asked again on a new
    /// connection because no other source is left. Two nodes may use the same key by mistake, and
    /// then the other one may be reached. Returns a source once.
    pub(super) fn take_denying(&mut self) -> Option<Candidate> {
        let candidate = self.denying.take()?;
        self.may_redial(candidate.source.peer).then_some(candidate)
    }

    pub(super) fn is_widened(&self) -> bool {
        self.is_widened
    }
}
