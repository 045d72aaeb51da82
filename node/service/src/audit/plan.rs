//! Schedule of one audit window: which blobs are requested from which subject and when, and which
//! results count.
//!
//! A [`Plan`] is deterministic: it depends on the duty, the claims, a seed, and the time since its
//! start that is passed to each call. It uses no clock, socket or random source of its own.
//!
//! Each subject gets up to [`Limits::probes`] probes, one at a time. The window is divided into as
//! many equal intervals, and each probe starts at a random time within its interval. So a subject
//! has to be reachable all the time, and the auditors' requests are spread. Directory lookups come
//! first, in the part of the window set by [`LOOKUP_SHARE`].
//!
//! # Which results count
//!
//! | result | storage node, for an assigned content | super-node, for content it announced | otherwise |
//! |---|---|---|---|
//! | correct bytes in time | served | served | served |
//! | no connection, timeout | missed | missed | missed |
//! | wrong bytes | [`Counts::WRONG_BYTES`] | the same | the same |
//! | no address known | missed | not counted | not counted |
//! | not found, or another refusal | not counted; replaced if others lack it too | missed | not counted |
//! | busy | retried, finally missed | retried, finally missed | retried, finally not counted |
//!
//! A storage node gets [`DELIVERIES`] probes, for the contents that `assigned` has drawn, and is paid if it
//! serves all. So its refusal costs rent, and no reputation.
//!
//! A refusal of another subject counts only if it has to hold the blob. That is certain of a super-node,
//! since a relay may evict a blob at any time, if it has announced the content itself: announcements are
//! signed, while any peer near a key in the directory can list arbitrary providers for it.
//!
//! A subject is probed only for the claims with the best [`Basis`]. Otherwise a super-node that
//! stores nothing could have itself listed as a provider of many blobs, so that most of its
//! refusals would not count.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap, VecDeque},
    time::Duration,
};

use nsn_p2p::OverlayKey;
use nsn_relay::{ContentId, ShardId, client::probe::ProbeFailure};
use pallet_audits_runtime_api::{Counts, DELIVERIES, Entry, MAX_COUNT, Subject};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IteratorRandom as _};

use super::assigned::Assigned;

/// Maximum number of claims per subject, of 44 bytes each.
const MAX_CLAIMS: usize = 32;

/// Directory lookups take place in the first 1/8 of the window.
const LOOKUP_SHARE: u32 = 8;

/// Delay before a busy subject is asked again. It doubles with each further attempt.
const FIRST_RETRY: Duration = Duration::from_secs(1);

/// A blob that a subject may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Blob {
    /// A content: its manifest and, unless it is only listed in the directory, all its shards.
    Content(ContentId),
    /// A registered content in the cache of a relay. The directory lists the relay for the first shard,
    /// which each viewer reads; it may have any of the others.
    Registered(ContentId),
    /// One shard.
    Shard {
        /// Its hash.
        id: ShardId,
        /// Its length in bytes, from a manifest.
        len: u32,
    },
}

/// Why a subject may hold a blob, from the weakest reason to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Basis {
    /// The directory lists the subject as a provider.
    Listed,
    /// The subject announced the content in a signed message.
    Announced,
    /// The chain assigns the content to the subject, a storage node.
    Assigned,
}

/// A blob that a subject claims, or is bound, to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    /// The blob.
    pub(super) blob: Blob,
    /// The reason.
    pub(super) basis: Basis,
}

/// A request to a subject that is due now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Probe {
    /// The audited peer.
    pub(super) subject: Subject,
    /// The claim to check.
    pub(super) claim: Claim,
    /// Random number that selects the bytes to request.
    pub(super) random: u64,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeResult {
    /// The subject sent the correct bytes in time.
    Served,
    /// The subject responded that it does not have the blob.
    NotFound,
    /// The subject did not send the bytes.
    Missed(ProbeFailure),
    /// The subject refused an assigned content, but too few other storage nodes serve it.
    Unavailable,
    /// No address of the subject is known, so no request was sent.
    NoAddress,
    /// No request was sent because of an error on this node.
    NotAsked,
}

impl ProbeResult {
    /// The metric label.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::NotFound => "not_found",
            Self::Missed(reason) => reason.label(),
            Self::Unavailable => "unavailable",
            Self::NoAddress => "nowhere",
            Self::NotAsked => "not_asked",
        }
    }
}

/// How a result counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeVerdict {
    Served,
    Missed,
    /// Not counted, but the probe is used up.
    NotCounted,
    /// The probe is repeated. After the last attempt it counts like a refusal.
    Retry,
}

/// How a result counts. `must_serve`: whether the subject has to hold the blob. See the table in the
/// module documentation.
fn evaluate(result: ProbeResult, must_serve: bool) -> ProbeVerdict {
    match result {
        ProbeResult::Served => ProbeVerdict::Served,
        ProbeResult::Missed(ProbeFailure::Busy) => ProbeVerdict::Retry,
        ProbeResult::NotFound | ProbeResult::Missed(ProbeFailure::Refused) if !must_serve => {
            ProbeVerdict::NotCounted
        }
        ProbeResult::NotFound | ProbeResult::Missed(_) => ProbeVerdict::Missed,
        ProbeResult::Unavailable | ProbeResult::NotAsked | ProbeResult::NoAddress => {
            ProbeVerdict::NotCounted
        }
    }
}

/// Limits of a plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Probes per subject.
    pub(super) probes: u8,
    /// Attempts per probe while the subject is busy.
    pub(super) tries: u8,
    /// Maximum number of concurrent probes and lookups.
    pub(super) parallel: usize,
}

/// The next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Look up the providers of this blob, then call [`Plan::looked_up`].
    Lookup(Blob),
    /// Send this probe, then call [`Plan::probed`].
    Probe(Probe),
    /// Wait until this time, or until a running lookup or probe ends.
    Wait(Duration),
    /// Wait until a running lookup or probe ends.
    Idle,
    /// Nothing is left to do.
    Done,
}

/// Progress of one subject's audit.
struct Progress {
    subject: Subject,
    claims: Vec<Claim>,
    served: u8,
    missed: u8,
    /// Misses because the subject was unreachable; included in `missed`.
    unreached: u8,
    /// Probes used up.
    spent: u8,
    /// Attempts of the current probe.
    tries: u8,
    /// The claim of the running probe.
    running: Option<Claim>,
    /// Number of probes that it gets.
    probes: u8,
    /// The contents that a storage node is asked for next. `None` if it is none, or has none.
    assigned: Option<VecDeque<ContentId>>,
    /// Whether it is a storage node.
    is_storage: bool,
    has_sent_wrong_bytes: bool,
    /// Whether a probe is due, and waits for a lookup to find a claim.
    is_waiting: bool,
}

impl Progress {
    /// Whether the remaining probes cannot change the verdict. (An audit fails if there are at
    /// least as many misses as serves.)
    fn is_decided(&self) -> bool {
        let left = self.probes.saturating_sub(self.spent);
        left == 0 || self.missed > self.served.saturating_add(left)
    }
}

/// The plan of one audit window. At most 1,000 subjects of about 1.5 KB: 1.5 MB.
pub(super) struct Plan {
    limits: Limits,
    /// Time over which the probes are spread. A delayed one is still sent after it, since a storage
    /// node is paid only if all its probes have ended before the report.
    span: Duration,
    subjects: Vec<Progress>,
    by_key: HashMap<OverlayKey, usize>,
    /// Time of each subject's next probe; at most one entry per subject.
    due: BinaryHeap<Reverse<(Duration, usize)>>,
    /// Times of the lookups, latest first.
    lookups: Vec<(Duration, Blob)>,
    /// Number of running lookups and probes, and of the lookups among them.
    running: usize,
    running_lookups: usize,
    /// Whether a subject or another peer has responded. If none has, this node itself may be offline.
    is_online: bool,
    /// This node's key, whose responses do not show that.
    own_key: Option<OverlayKey>,
    rng: StdRng,
}

impl Plan {
    /// Creates a plan for `subjects` with their known claims, for the time `span` from now.
    /// Duplicate subjects are ignored.
    pub(super) fn new(
        limits: Limits,
        subjects: impl IntoIterator<Item = (Subject, Vec<Claim>)>,
        lookups: Vec<Blob>,
        span: Duration,
        seed: u64,
    ) -> Self {
        let mut plan = Self {
            limits: Limits {
                probes: limits.probes.clamp(1, MAX_COUNT),
                tries: limits.tries.max(1),
                parallel: limits.parallel.max(1),
            },
            span,
            subjects: Vec::new(),
            by_key: HashMap::new(),
            due: BinaryHeap::new(),
            lookups: Vec::new(),
            running: 0,
            running_lookups: 0,
            is_online: false,
            own_key: None,
            rng: StdRng::seed_from_u64(seed),
        };
        let first = span / LOOKUP_SHARE;
        plan.lookups = lookups
            .into_iter()
            .map(|blob| (plan.random_time(Duration::ZERO, first), blob))
            .collect();
        plan.lookups.sort_unstable_by_key(|(at, _)| Reverse(*at));
        for (subject, claims) in subjects {
            let index = plan.subjects.len();
            if plan.by_key.contains_key(&subject.key) {
                continue;
            }
            plan.by_key.insert(subject.key, index);
            plan.subjects.push(Progress {
                subject,
                claims: Vec::new(),
                served: 0,
                missed: 0,
                unreached: 0,
                spent: 0,
                tries: 0,
                running: None,
                probes: plan.limits.probes,
                assigned: None,
                is_storage: false,
                has_sent_wrong_bytes: false,
                is_waiting: false,
            });
            for claim in claims {
                plan.add_claim(subject.key, claim);
            }
            plan.schedule(index, Duration::ZERO);
        }
        plan
    }

    /// The same plan, in which storage nodes are asked for the `assigned` contents. This node may be one.
    pub(super) fn with_storage_nodes(
        mut self,
        mut assigned: Assigned,
        own_key: OverlayKey,
    ) -> Self {
        self.own_key = Some(own_key);
        for progress in &mut self.subjects {
            let Some(contents) = assigned.remove(&progress.subject.binding) else { continue };
            progress.is_storage = true;
            // One without contents is probed for its claims, but cannot deliver the window with them.
            progress.probes = DELIVERIES - u8::from(contents.is_empty());
            progress.assigned = (!contents.is_empty()).then(|| contents.into());
        }
        self.due.clear();
        (0..self.subjects.len()).for_each(|index| self.schedule(index, Duration::ZERO));
        self
    }

    /// The next action at the time `now` since the plan's start.
    pub(super) fn next(&mut self, now: Duration) -> Step {
        if self.running >= self.limits.parallel {
            return Step::Idle;
        }
        // A lookup waits long for a dead peer, and a delayed probe costs a storage node its rent.
        let may_look_up = self.running_lookups < self.limits.parallel.div_ceil(2);
        if let Some((_, blob)) = self.lookups.pop_if(|(at, _)| may_look_up && *at <= now) {
            self.running_lookups += 1;
            self.running += 1;
            return Step::Lookup(blob);
        }
        while let Some(Reverse((at, index))) = self.due.peek().copied()
            && at <= now
        {
            self.due.pop();
            if let Some(probe) = self.start(index) {
                self.running += 1;
                return Step::Probe(probe);
            }
        }
        let lookup = self.lookups.last().filter(|_| may_look_up).map(|(at, _)| *at);
        let probe = self.due.peek().map(|Reverse((at, _))| *at);
        match lookup.into_iter().chain(probe).min() {
            Some(at) => Step::Wait(at),
            None if self.running > 0 => Step::Idle,
            None => Step::Done,
        }
    }

    /// Adds the `providers` that a lookup found for `blob`.
    pub(super) fn looked_up(
        &mut self,
        blob: Blob,
        providers: impl IntoIterator<Item = OverlayKey>,
    ) {
        self.running = self.running.saturating_sub(1);
        self.running_lookups = self.running_lookups.saturating_sub(1);
        for key in providers {
            self.add_claim(key, Claim { blob, basis: Basis::Listed });
        }
    }

    /// Records the result of a probe. `super_node`: whether the subject's service record has this
    /// role.
    pub(super) fn probed(
        &mut self,
        subject: &Subject,
        result: ProbeResult,
        super_node: bool,
        now: Duration,
    ) {
        let Some(&index) = self.by_key.get(&subject.key) else { return };
        let (tries, span) = (self.limits.tries, self.span);
        let Some(progress) = self.subjects.get_mut(index) else { return };
        let Some(claim) = progress.running.take() else { return };
        self.running = self.running.saturating_sub(1);
        let result = match (result, claim.basis) {
            // Publishers and viewers cannot find such a storage node either.
            (ProbeResult::NoAddress, Basis::Assigned) => {
                ProbeResult::Missed(ProbeFailure::Unreachable)
            }
            (result, _) => result,
        };
        let unreached = result == ProbeResult::Missed(ProbeFailure::Unreachable);
        let was_asked = !matches!(result, ProbeResult::NoAddress | ProbeResult::NotAsked);
        self.is_online |= was_asked && !unreached && self.own_key != Some(subject.key);
        progress.has_sent_wrong_bytes |= matches!(
            result,
            ProbeResult::Missed(ProbeFailure::WrongBytes | ProbeFailure::WrongSize)
        );
        let must_serve = claim.basis == Basis::Announced && super_node && !progress.is_storage;
        let mut verdict = evaluate(result, must_serve);
        if verdict == ProbeVerdict::Retry {
            progress.tries += 1;
            let wait = FIRST_RETRY.saturating_mul(1 << progress.tries.saturating_sub(1).min(8));
            let at = now.saturating_add(wait);
            if progress.tries < tries && at < span {
                self.due.push(Reverse((at, index)));
                return;
            }
            let counts = must_serve || claim.basis == Basis::Assigned;
            verdict = if counts { ProbeVerdict::Missed } else { ProbeVerdict::NotCounted };
        }
        progress.tries = 0;
        progress.spent += u8::from(result != ProbeResult::Unavailable);
        // With fewer contents than probes, the same ones are asked for again.
        if let Some(contents) = &mut progress.assigned
            && let Some(content) = contents.pop_front()
            && result != ProbeResult::Unavailable
        {
            contents.push_back(content);
        }
        match verdict {
            ProbeVerdict::Served => progress.served += 1,
            ProbeVerdict::Missed => {
                progress.missed += 1;
                progress.unreached += u8::from(unreached);
            }
            ProbeVerdict::NotCounted | ProbeVerdict::Retry => {}
        }
        self.schedule(index, now);
    }

    /// Replaces the contents that a storage node was not asked for yet.
    pub(super) fn skip_to(&mut self, subject: &Subject, upcoming: Vec<ContentId>) {
        let progress =
            self.by_key.get(&subject.key).and_then(|index| self.subjects.get_mut(*index));
        if let Some(Progress { assigned: Some(contents), spent, .. }) = progress {
            // Those that it was asked for have gone to the end, to be repeated if there are no others.
            let asked = contents.split_off(contents.len().saturating_sub((*spent).into()));
            *contents = upcoming.into_iter().chain(asked).collect();
        }
    }

    /// Whether this node is known to be online in this window.
    pub(super) fn is_online(&self) -> bool {
        self.is_online
    }

    /// Records that a peer has responded right after a subject was unreachable.
    pub(super) fn confirm_online(&mut self) {
        self.is_online = true;
    }

    /// Entries for the report: all subjects with counted results, in ascending order of their
    /// binding. Those that were unreachable are left out unless this node is known to be online.
    pub(super) fn entries(&self) -> Vec<Entry> {
        let counted = self.subjects.iter().filter_map(|progress| {
            let unreached = if self.is_online { 0 } else { progress.unreached };
            let counts = match progress.has_sent_wrong_bytes {
                true => Counts::WRONG_BYTES,
                false => Counts::new(progress.served, progress.missed - unreached)?,
            };
            (!counts.is_empty()).then_some(Entry { binding: progress.subject.binding, counts })
        });
        let mut entries: Vec<Entry> = counted.collect();
        entries.sort_unstable_by_key(|entry| entry.binding);
        entries.dedup_by_key(|entry| entry.binding);
        entries
    }

    /// Starts a probe of a subject. If it has no known claim, the probe waits for one.
    fn start(&mut self, index: usize) -> Option<Probe> {
        let random: u64 = self.rng.random();
        let progress = self.subjects.get_mut(index)?;
        let best = progress.claims.iter().map(|claim| claim.basis).max();
        let claims = progress.claims.iter().filter(|claim| Some(claim.basis) == best);
        let assigned =
            |content: &ContentId| Claim { blob: Blob::Content(*content), basis: Basis::Assigned };
        let claim = match &progress.assigned {
            Some(contents) => contents.front().map(assigned),
            None => claims.choose(&mut self.rng).copied(),
        };
        let Some(claim) = claim else {
            progress.is_waiting = true;
            return None;
        };
        progress.running = Some(claim);
        Some(Probe { subject: progress.subject, claim, random })
    }

    /// Schedules the next probe of a subject, if any is left.
    fn schedule(&mut self, index: usize, now: Duration) {
        let Some(progress) = self.subjects.get(index) else { return };
        // A storage node loses the window if a probe is too late, so one more interval is left free.
        let (probes, slot) = (progress.probes + u8::from(progress.is_storage), progress.spent);
        if progress.is_decided() {
            return;
        }
        let first = self.span / LOOKUP_SHARE;
        let slot_len = self.span.saturating_sub(first) / u32::from(probes);
        let begins = first.saturating_add(slot_len.saturating_mul(u32::from(slot)));
        let at = self.random_time(begins, slot_len).max(now);
        self.due.push(Reverse((at, index)));
    }

    /// A random time within `len` from `begins`.
    fn random_time(&mut self, begins: Duration, len: Duration) -> Duration {
        begins.saturating_add(len.mul_f64(self.rng.random::<f64>()))
    }

    /// Adds a claim of a subject. Claims of other peers, and those beyond the limit, are ignored.
    /// Of several reasons for the same blob, the strongest is kept.
    fn add_claim(&mut self, key: OverlayKey, claim: Claim) {
        let Some(&index) = self.by_key.get(&key) else { return };
        let Some(progress) = self.subjects.get_mut(index) else { return };
        if std::mem::take(&mut progress.is_waiting) {
            self.due.push(Reverse((Duration::ZERO, index)));
        }
        if let Some(known) = progress.claims.iter_mut().find(|known| known.blob == claim.blob) {
            known.basis = known.basis.max(claim.basis);
        } else if progress.claims.len() < MAX_CLAIMS {
            progress.claims.push(claim);
        }
    }
}

#[cfg(test)]
mod tests;
