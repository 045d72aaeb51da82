//! Decisions of one storage node: which content it fetches next, what it may delete, and when it
//! tries again. No I/O; time and results are arguments, so simulations run this code too.
//!
//! ```text
//!   the chain assigns a content ──▶ locate ──▶ ready ──▶ fetch ──▶ whole
//!                                     ▲   fewest copies first │      │ assigned to others
//!                                     └────── pause ◀─ failed ┘      ▼
//!   an offer is fetched at once                                   release: delete it if all of
//!   what has ended rests, and is deleted then                     them have it, else pause
//! ```
//!
//! The caller tells a [`Plan`] what the chain says ([`Plan::assign`], [`Plan::register`]) and what
//! is on disk ([`Plan::set_stored`]). It asks for tasks ([`Plan::next_task`],
//! [`Plan::next_fetch`]), carries them out in any order, and reports each result.

#[cfg(test)]
mod tests;

use crate::Placement;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range},
    time::Duration,
};

/// Storage nodes beyond the responsible ones that are asked for a content: after a change of the
/// list they are the ones that had to keep it before.
pub const NEXT_IN_LINE: usize = 2;

/// Storage nodes that are asked if none of the first ones has the content, because many have joined
/// at once.
pub const FURTHER: usize = 16;

/// Order in the queue of fetches from which on no storage node has the content.
const UNDELIVERED: u8 = 128;

/// Indexes of the storage nodes that may have a content, the likeliest first, without `local`.
/// `recent` also has the nodes that stopped lately.
pub fn holders(recent: &Placement, content: u32, copies: u8, local: Option<u32>) -> Vec<u32> {
    let mut nodes = recent.nodes_of(content, usize::from(copies) + FURTHER);
    nodes.retain(|node| Some(*node) != local);
    nodes
}

/// The storage nodes that must all have a content before node `local` may delete it. `None` if it
/// must not: it is one of them itself, or there are fewer than `copies`.
pub fn successors(
    placement: &Placement,
    content: u32,
    copies: u8,
    local: Option<u32>,
) -> Option<Vec<u32>> {
    let nodes = placement.nodes_of(content, copies.into());
    let is_local = local.is_some_and(|local| nodes.contains(&local));
    (!is_local && copies > 0 && nodes.len() == usize::from(copies)).then_some(nodes)
}

/// Pauses and times of a [`Plan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Pause after a failure. It doubles with each further one.
    pub retry: Duration,
    /// Longest pause after a failure.
    pub retry_max: Duration,
    /// How long a content is kept after others became responsible for it. A node that was dropped
    /// for a short outage and comes back then has it still.
    pub keep_surplus: Duration,
    /// How long a part of a content that is not assigned to this node waits for the rest, counted
    /// from the last data. A client has offered it and left.
    pub keep_partial: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            retry: Duration::from_secs(30),
            retry_max: Duration::from_secs(3600),
            keep_surplus: Duration::from_secs(3600),
            keep_partial: Duration::from_secs(24 * 3600),
        }
    }
}

impl Timing {
    fn pause(&self, failures: u8) -> Duration {
        let doublings = u32::from(failures.saturating_sub(1)).min(16);
        self.retry.saturating_mul(1 << doublings).min(self.retry_max)
    }
}

/// What the chain says about a content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registration {
    /// Length in bytes.
    pub bytes: u64,
    /// Number of copies to keep.
    pub copies: u8,
    /// Whether it must be kept. Otherwise it has ended, or was retired or taken down.
    pub is_active: bool,
    /// How long it stays on the disk if it is not active, counted from when this node learns of that.
    pub rest: Duration,
}

impl Registration {
    /// A content that the chain does not list any more.
    pub const GONE: Self = Self { bytes: 0, copies: 0, is_active: false, rest: Duration::ZERO };
}

/// What is on this node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stored {
    /// Nothing.
    #[default]
    Nothing,
    /// A part, from a fetch that was interrupted.
    Partly,
    /// Everything.
    Whole,
    /// Everything, and the operator published it here: it is never deleted.
    Own,
}

impl Stored {
    fn is_whole(self) -> bool {
        matches!(self, Self::Whole | Self::Own)
    }
}

/// A task that takes little time and bandwidth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Count the [holders](holders()) that have this content whole, and report [`Plan::located`].
    Locate(u32),
    /// Delete this content if all of its [`successors`] have it whole and deliver a random part of
    /// it. Report [`Plan::deleted`].
    Release(u32),
    /// Delete this content without a question. Report [`Plan::deleted`].
    Delete(u32),
}

/// Totals for the operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Contents that this node has to keep.
    pub contents: u32,
    /// Of these, those stored whole.
    pub whole: u32,
    /// Of these, those that no node delivered at the last attempt.
    pub undelivered: u32,
    /// Length of the contents stored whole, in bytes.
    pub bytes: u64,
    /// Length of the others, in bytes.
    pub missing_bytes: u64,
    /// Contents on disk that others have to keep now, or nobody.
    pub leaving: u32,
}

/// The contents of one storage node, and what it does with them. About 100 bytes for each content
/// of which it is among the first [`MAX_COPIES`](crate::MAX_COPIES) nodes.
#[derive(Clone, Debug)]
pub struct Plan {
    timing: Timing,
    contents: BTreeMap<u32, Entry>,
    /// Contents whose registration is not known yet.
    unread: BTreeSet<u32>,
    /// Contents in [`Step::Due`].
    due: BTreeSet<(Duration, u32)>,
    /// Contents in [`Step::Ready`], in the order in which they are fetched.
    ready: BTreeSet<(u8, Reverse<u32>)>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    registration: Option<Registration>,
    /// Position of this node in the order of responsibility.
    rank: Option<u8>,
    stored: Stored,
    /// Whether a client offers it, so that this node keeps it for now whatever its rank.
    is_offered: bool,
    /// Whether the rest of a part did not come in time.
    is_abandoned: bool,
    failures: u8,
    step: Step,
    /// When this node last got data of it.
    idle_since: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Nothing to do.
    Rest,
    /// The next task begins at this time.
    Due(Duration),
    /// It is fetched in its turn.
    Ready(u8),
    /// A task or fetch is running.
    Busy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    Fetch,
    Release,
    Delete,
}

impl Entry {
    fn new(now: Duration) -> Self {
        Self {
            registration: None,
            rank: None,
            stored: Stored::Nothing,
            is_offered: false,
            is_abandoned: false,
            failures: 0,
            step: Step::Rest,
            idle_since: now,
        }
    }

    /// Whether this node has to keep the content.
    fn is_mine(&self) -> bool {
        self.registration.is_some_and(|Registration { copies, is_active, .. }| {
            is_active && (self.is_offered || self.rank.is_some_and(|rank| rank < copies))
        })
    }

    fn need(&self) -> Need {
        let Some(registration) = self.registration else { return Need::Nothing };
        match (self.stored, self.is_mine()) {
            (Stored::Nothing, false) | (Stored::Whole, true) | (Stored::Own, _) => Need::Nothing,
            (Stored::Nothing, true) => Need::Fetch,
            _ if !registration.is_active || self.is_abandoned => Need::Delete,
            (Stored::Partly, true) => Need::Fetch,
            (_, false) => Need::Release,
        }
    }

    /// The step after a change or a result.
    fn schedule(&mut self, now: Duration, timing: &Timing) {
        self.step = match self.need() {
            Need::Nothing => Step::Rest,
            _ if self.failures > 0 => Step::Due(now + timing.pause(self.failures)),
            Need::Release => Step::Due(now + timing.keep_surplus),
            Need::Delete => Step::Due(now + self.registration.map_or(Duration::ZERO, |it| it.rest)),
            Need::Fetch => Step::Due(now),
        };
    }

    fn record_failure(&mut self, now: Duration, timing: &Timing) {
        self.failures = self.failures.saturating_add(1);
        let was_abandoned = self.is_abandoned;
        // Parts on the nodes that must keep the content may be all that is left of it.
        self.is_abandoned = self.stored == Stored::Partly
            && !self.is_mine()
            && now.saturating_sub(self.idle_since) >= timing.keep_partial;
        if self.is_abandoned && !was_abandoned {
            // It is deleted now, and not after another pause.
            self.step = Step::Due(now);
        } else {
            self.schedule(now, timing);
        }
    }
}

impl Plan {
    /// A plan without contents.
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            contents: BTreeMap::new(),
            unread: BTreeSet::new(),
            due: BTreeSet::new(),
            ready: BTreeSet::new(),
        }
    }

    /// Replaces the assignment of the contents in `numbers`, as [`Placement::assigned`] lists it.
    pub fn assign_all(
        &mut self,
        numbers: Range<u32>,
        assigned: impl IntoIterator<Item = (u32, usize)>,
        now: Duration,
    ) {
        let assigned: BTreeMap<u32, usize> = assigned.into_iter().collect();
        let is_lost = |content: &u32| !assigned.contains_key(content);
        let lost: Vec<u32> =
            self.contents.range(numbers).map(|(content, _)| *content).filter(is_lost).collect();
        lost.into_iter().for_each(|content| self.assign(content, None, now));
        assigned.into_iter().for_each(|(content, rank)| self.assign(content, Some(rank), now));
    }

    /// Sets the rank of this node for a content; `None` if it is not assigned to it.
    pub fn assign(&mut self, content: u32, rank: Option<usize>, now: Duration) {
        let rank = rank.and_then(|rank| u8::try_from(rank).ok());
        if self.contents.get(&content).and_then(|entry| entry.rank) != rank {
            self.change(content, now, |entry| entry.rank = rank);
        }
    }

    /// At most `limit` contents whose registration must be read.
    pub fn unread(&self, limit: usize) -> Vec<u32> {
        self.unread.iter().take(limit).copied().collect()
    }

    /// At most `limit` contents that follow `after` and that the chain listed when it was read.
    pub fn known_after(&self, after: Option<u32>, limit: usize) -> Vec<u32> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let contents = self.contents.range((from, Bound::Unbounded));
        let is_listed =
            |entry: &Entry| entry.registration.is_some_and(|it| it != Registration::GONE);
        let listed = contents.filter(|(_, entry)| is_listed(entry)).map(|(content, _)| *content);
        listed.take(limit).collect()
    }

    /// Sets what the chain says about a content.
    pub fn register(&mut self, content: u32, registration: Registration, now: Duration) {
        let known = self.contents.get(&content).map(|entry| entry.registration);
        if known.is_some_and(|known| known != Some(registration)) {
            self.change(content, now, |entry| entry.registration = Some(registration));
        }
    }

    /// Sets what is on disk, at the start.
    pub fn set_stored(&mut self, content: u32, stored: Stored, now: Duration) {
        self.change(content, now, |entry| entry.stored = stored);
    }

    /// Records that a client offers a content that it will deliver. Returns whether to fetch it
    /// now; otherwise it is stored already, or a task is running.
    pub fn offer(&mut self, content: u32, registration: Registration, now: Duration) -> bool {
        let mut begins = false;
        self.change(content, now, |entry| {
            entry.registration = Some(registration);
            entry.is_offered = !entry.stored.is_whole();
            begins = entry.need() == Need::Fetch && entry.step != Step::Busy;
        });
        if begins {
            self.begin(content);
        }
        begins
    }

    /// The next task that is due.
    pub fn next_task(&mut self, now: Duration) -> Option<Task> {
        let (_, content) = *self.due.first().filter(|(due, _)| *due <= now)?;
        let need = self.contents.get(&content).map(Entry::need);
        self.begin(content);
        Some(match need {
            Some(Need::Delete) => Task::Delete(content),
            Some(Need::Release) => Task::Release(content),
            // A content without a need is never due.
            Some(Need::Fetch | Need::Nothing) | None => Task::Locate(content),
        })
    }

    /// When [`Self::next_task`] has the next task; `None` if only a change brings one.
    pub fn next_due(&self) -> Option<Duration> {
        self.due.first().map(|(due, _)| *due)
    }

    /// The next content to fetch: the one with the fewest copies elsewhere. Those that no storage
    /// node has come last, since perhaps nobody delivers them; among these, the least tried ones
    /// come first. Of equal ones the newest comes first, so undelivered contents do not delay it.
    pub fn next_fetch(&mut self) -> Option<u32> {
        let (_, Reverse(content)) = *self.ready.first()?;
        self.begin(content);
        Some(content)
    }

    /// Reports how many other storage nodes have a content whole.
    pub fn located(&mut self, content: u32, copies: usize, now: Duration) {
        self.finish(content, |entry, timing| {
            if entry.need() != Need::Fetch {
                return entry.schedule(now, timing);
            }
            let copies = u8::try_from(copies).unwrap_or(UNDELIVERED);
            entry.step = Step::Ready(match copies {
                _ if entry.is_offered => 0,
                0 => UNDELIVERED.saturating_add(entry.failures),
                copies => copies.min(UNDELIVERED - 1),
            });
        });
    }

    /// Reports what is on disk after a fetch, and whether that is more than before. If so, it
    /// continues at once, with other sources and in its new turn.
    pub fn fetched(&mut self, content: u32, stored: Stored, has_grown: bool, now: Duration) {
        self.finish(content, |entry, timing| {
            entry.stored = stored;
            entry.is_offered = false;
            if has_grown || stored.is_whole() {
                (entry.idle_since, entry.failures) = (now, 0);
                entry.schedule(now, timing);
            } else {
                entry.record_failure(now, timing);
            }
        });
    }

    /// Reports whether a content was deleted.
    pub fn deleted(&mut self, content: u32, is_deleted: bool, now: Duration) {
        self.finish(content, |entry, timing| {
            if is_deleted {
                (entry.stored, entry.is_abandoned) = (Stored::Nothing, false);
                entry.schedule(now, timing);
            } else {
                entry.record_failure(now, timing);
            }
        });
    }

    /// Totals over all contents. Looks at each of them.
    pub fn summary(&self) -> Summary {
        let mut summary = Summary::default();
        for entry in self.contents.values() {
            let is_whole = entry.stored.is_whole();
            if !entry.is_mine() {
                let is_kept = matches!(entry.stored, Stored::Partly | Stored::Whole);
                summary.leaving += u32::from(is_kept);
                continue;
            }
            let bytes = entry.registration.map_or(0, |registration| registration.bytes);
            let total = if is_whole { &mut summary.bytes } else { &mut summary.missing_bytes };
            *total = total.saturating_add(bytes);
            summary.contents += 1;
            summary.whole += u32::from(is_whole);
            summary.undelivered += u32::from(!is_whole && entry.failures > 0);
        }
        summary
    }

    /// Changes a fact, and what follows from it unless a task is running.
    fn change(&mut self, content: u32, now: Duration, change: impl FnOnce(&mut Entry)) {
        let timing = self.timing;
        self.update(content, now, |entry| {
            let before = (entry.need(), entry.registration);
            change(entry);
            if entry.step != Step::Busy && (entry.need(), entry.registration) != before {
                entry.failures = 0;
                entry.schedule(now, &timing);
            }
        });
    }

    /// Applies the result of a task.
    fn finish(&mut self, content: u32, result: impl FnOnce(&mut Entry, &Timing)) {
        let timing = self.timing;
        if self.contents.contains_key(&content) {
            self.update(content, Duration::ZERO, |entry| result(entry, &timing));
        }
    }

    fn begin(&mut self, content: u32) {
        self.update(content, Duration::ZERO, |entry| entry.step = Step::Busy);
    }

    /// Changes an entry and its places in the queues. One without any state is dropped.
    fn update(&mut self, content: u32, now: Duration, change: impl FnOnce(&mut Entry)) {
        let entry = self.contents.entry(content).or_insert_with(|| Entry::new(now));
        let before = entry.step;
        change(entry);
        let Entry { registration, rank, stored, is_offered, step, .. } = *entry;
        if registration.is_some() {
            self.unread.remove(&content);
        } else {
            self.unread.insert(content);
        }
        if before != step {
            match before {
                Step::Due(at) => _ = self.due.remove(&(at, content)),
                Step::Ready(order) => _ = self.ready.remove(&(order, Reverse(content))),
                Step::Rest | Step::Busy => {}
            }
            match step {
                Step::Due(at) => _ = self.due.insert((at, content)),
                Step::Ready(order) => _ = self.ready.insert((order, Reverse(content))),
                Step::Rest | Step::Busy => {}
            }
        }
        let is_idle = rank.is_none() && stored == Stored::Nothing && !is_offered;
        if is_idle && step != Step::Busy {
            self.contents.remove(&content);
            self.unread.remove(&content);
        }
    }
}
