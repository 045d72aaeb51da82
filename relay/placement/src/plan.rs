//! Decisions of one storage node: which content it fetches next, what it may delete, and when it
//! tries again. No I/O; time and results are arguments, so simulations run this code too.
//!
//! A node keeps a content unless as many nodes before it in line have it as the content has copies.
//!
//! ```text
//!   responsible ──▶ locate ──────────────▶ ready ──▶ fetch ──▶ whole ──▶ release, if its room is
//!   next in line ─▶ count daily ─ too few ─┘  fewest copies first          needed and others have it
//!   an offer is fetched at once; what has ended rests, and is deleted then
//! ```
//!
//! The caller tells a [`Plan`] what the chain says ([`Plan::assign`], [`Plan::register`]) and what
//! is on disk ([`Plan::set_stored`]). It asks for tasks ([`Plan::next_task`],
//! [`Plan::next_fetch`]), carries them out in any order, and reports each result.

#[cfg(test)]
mod tests;

use crate::{Placement, mix};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range},
    time::Duration,
};

/// Storage nodes in a content's line beyond the responsible ones. They stand in for those that lack it, and
/// after a change of the list they are the ones that had to keep it before.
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

/// The storage nodes before `local` in a content's line; the whole line if it is not in it. Only these
/// count when a node deletes its copy, so no two nodes rely on each other.
pub fn predecessors(
    placement: &Placement,
    content: u32,
    copies: u8,
    local: Option<u32>,
) -> Vec<u32> {
    let line = placement.nodes_of(content, usize::from(copies) + NEXT_IN_LINE);
    line.into_iter().take_while(|node| Some(*node) != local).collect()
}

/// Pauses and times of a [`Plan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Pause after a failure. It doubles with each further one.
    pub retry: Duration,
    /// Longest pause after a failure.
    pub retry_max: Duration,
    /// Interval at which a node that is next in line counts the copies of a content.
    pub count_every: Duration,
    /// How long a part of a content that is not assigned to this node waits for the rest, counted
    /// from the last data. A client has offered it and left.
    pub keep_partial: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            retry: Duration::from_secs(30),
            retry_max: Duration::from_secs(3600),
            count_every: Duration::from_secs(24 * 3600),
            keep_partial: Duration::from_secs(24 * 3600),
        }
    }
}

impl Timing {
    /// Time until a count that cannot wait for its turn: after a low one, or after a node before this one
    /// in line has stopped.
    fn recount(&self) -> Duration {
        self.count_every / 24
    }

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
    /// Count the [`predecessors`] that have this content whole, and report [`Plan::counted`].
    Count(u32),
    /// Delete this content if so many of its [`predecessors`] have it whole and deliver a random part of
    /// it. Report [`Plan::deleted`].
    Release(u32, u8),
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
    /// Contents stored whole in place of responsible nodes that lack them.
    pub for_others: u32,
    /// Their length, in bytes.
    pub bytes_for_others: u64,
}

/// The contents of one storage node, and what it does with them. About 100 bytes for each content
/// of which it is among the first [`MAX_LINE`](crate::MAX_LINE) nodes.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    timing: Timing,
    contents: BTreeMap<u32, Entry>,
    /// Contents whose registration is not known yet.
    unread: BTreeSet<u32>,
    /// Contents in [`Step::Due`].
    due: BTreeSet<(Duration, u32)>,
    /// Whether the last task was the one that had become due last.
    took_latest: bool,
    /// Contents in [`Step::Ready`], in the order in which they are fetched.
    ready: BTreeSet<(u8, Reverse<u32>)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    registration: Option<Registration>,
    /// Position of this node in the order of responsibility.
    rank: Option<u8>,
    stored: Stored,
    /// Whether a client offers it, so that this node keeps it for now whatever its rank.
    is_offered: bool,
    /// Whether the rest of a part did not come in time.
    is_abandoned: bool,
    /// Whether its room is needed.
    is_evicted: bool,
    /// Successive counts that found too few copies before this node.
    low_counts: u8,
    failures: u8,
    step: Step,
    /// When this node last got data of it.
    idle_since: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    /// Nothing to do.
    #[default]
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
    Count,
    Fetch,
    Release,
    Delete,
}

impl Entry {
    /// Number of copies; 0 unless the content is active.
    fn copies(&self) -> u8 {
        self.registration.filter(|it| it.is_active).map_or(0, |it| it.copies)
    }

    /// Length of an active content that is stored whole, else 0.
    fn stored_bytes(&self) -> u64 {
        let registration = self.registration.filter(|it| it.is_active && self.stored.is_whole());
        registration.map_or(0, |it| it.bytes)
    }

    fn is_responsible(&self) -> bool {
        self.rank.is_some_and(|rank| rank < self.copies())
    }

    /// Whether this node has to keep the content.
    fn is_mine(&self) -> bool {
        self.is_responsible() || (self.is_offered && self.copies() > 0)
    }

    /// Position among the nodes that are next in line, from 0.
    fn place(&self) -> Option<u8> {
        let place = self.rank?.checked_sub(self.copies())?;
        (self.copies() > 0 && usize::from(place) < NEXT_IN_LINE).then_some(place)
    }

    /// Low counts after which this node stands in. A single one may be due to a restart, and the second in
    /// line lets the first go ahead.
    fn patience(&self) -> u8 {
        2 + self.place().unwrap_or(0)
    }

    /// Whether this node keeps the content in place of a responsible one.
    fn stands_in(&self) -> bool {
        !self.is_mine() && self.place().is_some() && self.low_counts >= self.patience()
    }

    fn need(&self) -> Need {
        let Some(registration) = self.registration else { return Need::Nothing };
        let is_wanted = self.is_mine() || self.stands_in();
        match self.stored {
            Stored::Own => Need::Nothing,
            Stored::Whole if self.is_mine() => Need::Nothing,
            Stored::Whole | Stored::Partly if !registration.is_active || self.is_abandoned => {
                Need::Delete
            }
            Stored::Nothing | Stored::Partly if is_wanted => Need::Fetch,
            Stored::Partly => Need::Release,
            Stored::Whole if self.is_evicted => Need::Release,
            Stored::Nothing | Stored::Whole if self.place().is_some() => Need::Count,
            Stored::Nothing | Stored::Whole => Need::Nothing,
        }
    }

    /// The step after a change or a result.
    fn schedule(&mut self, now: Duration, timing: &Timing) {
        self.step = match self.need() {
            Need::Nothing => Step::Rest,
            Need::Count if self.low_counts > 0 && !self.stands_in() && self.failures == 0 => {
                Step::Due(now + timing.recount())
            }
            Need::Count => Step::Due(now + timing.count_every),
            _ if self.failures > 0 => Step::Due(now + timing.pause(self.failures)),
            Need::Delete => Step::Due(now + self.registration.map_or(Duration::ZERO, |it| it.rest)),
            Need::Fetch | Need::Release => Step::Due(now),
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
        Self { timing, ..Self::default() }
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
        let before = self.contents.get(&content).and_then(|entry| entry.rank);
        if before == rank {
            return;
        }
        self.change(content, now, |entry| {
            entry.rank = rank;
            entry.is_evicted &= !entry.is_mine();
        });
        if rank < before {
            self.finish(content, |entry, timing| {
                if let (Need::Count, Step::Due(at)) = (entry.need(), entry.step) {
                    entry.step = Step::Due(at.min(now + timing.recount()));
                }
            });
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

    /// Whether the plan follows a content: it is assigned to this node, or stored here.
    pub fn contains(&self, content: u32) -> bool {
        self.contents.contains_key(&content)
    }

    /// Whether this is what the plan knows of a content.
    pub fn agrees(&self, content: u32, registration: Registration, stored: Stored) -> bool {
        self.contents
            .get(&content)
            .is_some_and(|it| it.registration == Some(registration) && it.stored == stored)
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

    /// The next task that is due: the latest and the earliest one in turn. So a new content does not wait
    /// for thousands of undelivered ones, and new ones cannot hold up a repair for ever.
    pub fn next_task(&mut self, now: Duration) -> Option<Task> {
        let mut due = self.due.range(..=(now, u32::MAX));
        let (_, content) = *if self.took_latest { due.next() } else { due.next_back() }?;
        self.took_latest = !self.took_latest;
        let entry = *self.contents.get(&content)?;
        self.begin(content);
        Some(match entry.need() {
            Need::Count => Task::Count(content),
            Need::Delete => Task::Delete(content),
            // A copy for others gives way although it is needed: the next in line makes it again.
            Need::Release => {
                Task::Release(content, (entry.copies() - u8::from(entry.stands_in())).max(1))
            }
            // A content without a need is never due.
            Need::Fetch | Need::Nothing => Task::Locate(content),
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

    /// Reports how many nodes before this one in line have a content whole.
    pub fn counted(&mut self, content: u32, copies: usize, now: Duration) {
        self.finish(content, |entry, timing| {
            let is_low = copies < entry.copies().into();
            entry.low_counts = if is_low { entry.low_counts.saturating_add(1) } else { 0 };
            entry.failures = 0;
            entry.schedule(now, timing);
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
                // The next count decides again.
                if stored == Stored::Nothing {
                    entry.low_counts = entry.low_counts.min(entry.patience() - 1);
                }
                entry.record_failure(now, timing);
            }
        });
    }

    /// Whether `bytes` more of a content fit into `room` bytes. Copies that are not needed do not count,
    /// and those for others only against further ones of their kind. Looks at each content.
    pub fn fits(&self, content: u32, bytes: u64, room: u64) -> bool {
        let summary = self.summary();
        let is_responsible = self.contents.get(&content).is_none_or(Entry::is_responsible);
        let others = if is_responsible { 0 } else { summary.bytes_for_others };
        summary.bytes.saturating_add(others).saturating_add(bytes) <= room
    }

    /// Length of the active contents that are stored whole and stay. Looks at each content.
    pub fn stored_bytes(&self) -> u64 {
        // One whose release has failed may stay for long.
        let stays = |entry: &&Entry| !entry.is_evicted || entry.failures > 0;
        self.contents.values().filter(stays).map(Entry::stored_bytes).fold(0, u64::saturating_add)
    }

    /// Releases copies of active contents until at most `room` bytes stay: first those that are not needed,
    /// from the end of the line, then those for others. What this node is responsible for always stays.
    pub fn trim(&mut self, room: u64, now: Duration) {
        let mut stored = self.stored_bytes();
        if stored <= room {
            return;
        }
        let spare = self.contents.iter().filter(|(_, entry)| {
            entry.stored == Stored::Whole && !entry.is_mine() && !entry.is_evicted
        });
        let order = |entry: &Entry| (entry.stands_in(), Reverse(entry.rank.unwrap_or(u8::MAX)));
        let mut spare: Vec<_> =
            spare.map(|(content, entry)| (order(entry), *content, entry.stored_bytes())).collect();
        spare.sort_unstable();
        for (_, content, bytes) in spare.into_iter().filter(|(.., bytes)| *bytes > 0) {
            if stored <= room {
                break;
            }
            stored -= bytes;
            self.change(content, now, |entry| entry.is_evicted = true);
        }
    }

    /// Reports whether a content was deleted.
    pub fn deleted(&mut self, content: u32, is_deleted: bool, now: Duration) {
        self.finish(content, |entry, timing| {
            if is_deleted {
                (entry.stored, entry.is_abandoned, entry.is_evicted) =
                    (Stored::Nothing, false, false);
                (entry.failures, entry.low_counts) = (0, 0);
                entry.schedule(now, timing);
            } else if entry.is_evicted && entry.place().is_some() && !entry.stands_in() {
                // The copy is needed after all, so others give way first.
                (entry.is_evicted, entry.low_counts) = (false, entry.patience());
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
            if entry.stands_in() && !entry.is_evicted {
                summary.for_others += u32::from(is_whole);
                summary.bytes_for_others =
                    summary.bytes_for_others.saturating_add(entry.stored_bytes());
                continue;
            }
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
                // Spreads the first counts over the interval.
                if entry.need() == Need::Count {
                    let share = (mix(content.into()) >> 11) as f64 / (1_u64 << 53) as f64;
                    entry.step = Step::Due(now + timing.count_every.mul_f64(share));
                }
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
        let entry = self
            .contents
            .entry(content)
            .or_insert_with(|| Entry { idle_since: now, ..Entry::default() });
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
