//! Lifecycle of windows: beginning, end, and tally by chunks.
//!
//! At most two windows wait for their tally, and the first of them is in progress. A tally takes
//! fewer blocks than a window, so usually there is only one. After a session that ended early there
//! may be two; then no window begins until one of them is done.

use alloc::vec::Vec;

use frame_support::{
    traits::{EstimateNextSessionRotation, Get, ValidatorSet},
    weights::Weight,
};
use frame_system::pallet_prelude::BlockNumberFor;
use pallet_reputation::{Absences, Bindings, Cause, Component, ScoreWriter};
use sp_runtime::traits::UniqueSaturatedInto;

use crate::{
    Config, Current, Event, InProgress, MovedAccounts, Pallet, Reporters, Reports, SessionBegins,
    StorageAudits, Tallies, WeightInfo, WindowLength, WindowsBegun,
    bits::Bits,
    committee::Draw,
    subjects::Subjects,
    tally,
    types::{Row, Tally, Window},
    window::Span,
};

impl<T: Config> Pallet<T> {
    /// Number of the current block. Supports chains of up to 2^32 blocks.
    pub(crate) fn now() -> u32 {
        frame_system::Pallet::<T>::block_number().unique_saturated_into()
    }

    /// Runs at the beginning of a block. Returns the weight used.
    pub(crate) fn on_block_start() -> Weight {
        let now = Self::now();
        let mut weight = T::WeightInfo::idle_block();
        if Current::<T>::get().is_some_and(|window| window.span.is_over(now)) {
            Self::close_window();
            weight.saturating_accrue(T::WeightInfo::close_window());
        }
        weight.saturating_accrue(Self::tally_chunk());
        if let Some(span) = Self::window_to_begin(now) {
            weight.saturating_accrue(Self::begin_window(span));
        }
        weight
    }

    /// Runs at the end of a block with the `remaining` weight, and returns the weight used. Tallies
    /// at most one more chunk, to keep the work per block small.
    pub(crate) fn tally_when_idle(remaining: Weight) -> Weight {
        let read_weight = T::DbWeight::get().reads(1);
        if !remaining.all_gte(read_weight) {
            return Weight::zero();
        }
        let needed = Self::next_chunk_weight();
        if needed.is_some_and(|needed| remaining.all_gte(needed)) {
            Self::tally_chunk()
        } else {
            read_weight
        }
    }

    /// The window that begins in this block, if there is one.
    fn window_to_begin(now: u32) -> Option<Span> {
        let session_begins = SessionBegins::<T>::get()?;
        let block = frame_system::Pallet::<T>::block_number();
        let (next, _) = T::NextSessionRotation::estimate_next_session_rotation(block);
        let span = Span::beginning_at(
            now,
            WindowLength::<T>::get(),
            T::Sessions::session_index(),
            session_begins,
            next.map(BlockNumberFor::<T>::unique_saturated_into),
        )?;
        // This window must fit into the queue when it ends, in whatever block that is.
        let has_space = Tallies::<T>::decode_len().unwrap_or(0) < 2;
        (has_space && Current::<T>::get().is_none()).then_some(span)
    }

    /// Begins the window `span`, if there are subjects and reporters.
    pub(crate) fn begin_window(span: Span) -> Weight {
        let number = WindowsBegun::<T>::get();
        let subjects = Subjects::select(T::Bindings::next_index(), number);
        let mut bound = Bits::default();
        for place in 0..subjects.count {
            let binding = subjects.binding(place);
            if binding.and_then(T::Bindings::get).is_some() {
                bound.set(place);
            }
        }
        let reporters = Reporters::<T>::decode_len().unwrap_or(0);
        let seed = frame_system::Pallet::<T>::parent_hash();
        let draw = Draw::new(seed, u32::try_from(reporters).unwrap_or(u32::MAX));

        let weight = T::WeightInfo::begin_window(draw.reporters(), subjects.count);
        WindowsBegun::<T>::put(number.wrapping_add(1));
        if bound.count() == 0 || draw.reporters() == 0 {
            return weight;
        }
        Self::deposit_event(Event::WindowBegun {
            session: span.session,
            window: span.window,
            subjects: bound.count(),
            reporters: draw.reporters(),
        });
        Current::<T>::put(Window { number, span, subjects, bound, draw });
        weight
    }

    /// Ends the current window, if there is one, and queues its reports for the tally, or only for
    /// removal if the window ends early.
    pub(crate) fn close_window() {
        let Some(window) = Current::<T>::take() else {
            return;
        };
        let progress = InProgress::<T>::take();
        let void = !window.span.is_over(Self::now());
        if void {
            let (session, window) = (window.span.session, window.span.window);
            Self::deposit_event(Event::WindowVoid { session, window });
        }
        if progress.reported.count() > 0 {
            let tally = Tally::new(&window, progress.reported, void);
            // The queue has space, otherwise the window would not have begun.
            let queued = Tallies::<T>::try_append(tally);
            frame_support::defensive_assert!(queued.is_ok(), "three windows to tally");
        }
    }

    /// Weight of the next chunk to tally, if there is one.
    fn next_chunk_weight() -> Option<Weight> {
        Tallies::<T>::get().first().map(Self::chunk_weight)
    }

    fn chunk_weight(tally: &Tally) -> Weight {
        let places = tally.subjects.chunk(tally.next_chunk).len();
        let places = u32::try_from(places).unwrap_or(u32::MAX);
        let per_place = T::StorageNodes::weight().saturating_add(T::Ledger::weight());
        let recording = per_place.saturating_mul(places.into());
        T::WeightInfo::tally_chunk(tally.reported.count(), places).saturating_add(recording)
    }

    /// Tallies one chunk of the first window in the queue. Returns the weight used.
    pub(crate) fn tally_chunk() -> Weight {
        let mut tallies = Tallies::<T>::get();
        let Some(tally) = tallies.iter_mut().next() else {
            return Weight::zero();
        };
        let weight = Self::chunk_weight(tally);
        let rows = Self::take_rows(tally);
        if !tally.void {
            Self::apply_rows(tally, &rows);
        }
        tally.next_chunk = tally.next_chunk.saturating_add(1);
        if tally.is_done() {
            MovedAccounts::<T>::kill();
            if !tally.void {
                Self::deposit_event(Event::Tallied {
                    session: tally.session,
                    window: tally.window,
                    reports: tally.reported.count(),
                    decided: tally.decided,
                    undecided: tally.undecided,
                });
            }
            tallies.remove(0);
        }
        if tallies.is_empty() {
            Tallies::<T>::kill();
        } else {
            Tallies::<T>::put(tallies);
        }
        weight
    }

    /// Removes and returns the rows of the next chunk of `tally`.
    fn take_rows(tally: &Tally) -> Vec<Row> {
        let chunk = (tally.number, tally.next_chunk);
        tally
            .reported
            .iter()
            .filter_map(|reporter| Reports::<T>::take(chunk, u16::try_from(reporter).ok()?))
            .collect()
    }

    /// Computes the outcome of each subject in the next chunk, and applies it to the scores.
    /// Deposits at most three events for each.
    fn apply_rows(tally: &mut Tally, rows: &[Row]) {
        let mut moved = MovedAccounts::<T>::get();
        for (column, place) in tally.subjects.chunk(tally.next_chunk).enumerate() {
            let counts = rows.iter().filter_map(|row| row.get(column).copied());
            let counts: Vec<_> = counts.filter(|counts| !counts.is_empty()).collect();
            if counts.is_empty() {
                continue;
            }
            let binding = tally.subjects.binding(place);
            let bound = binding.and_then(|index| Some((index, T::Bindings::get(index)?)));
            let Some((index, (key, account))) = bound else {
                // A key unbound since then belongs to no account.
                tally.undecided = tally.undecided.saturating_add(1);
                continue;
            };
            let reports = u32::try_from(counts.len()).unwrap_or(u32::MAX);
            let judged = tally::judge(&counts, tally.committee);
            Self::deposit_event(Event::SubjectAudited {
                session: tally.session,
                window: tally.window,
                key,
                account: account.clone(),
                reports,
                outcome: judged.map(|(step, _)| tally::outcome(step)),
            });
            let Some((step, verdict)) = judged else {
                tally.undecided = tally.undecided.saturating_add(1);
                continue;
            };
            tally.decided = tally.decided.saturating_add(1);
            T::StorageNodes::record(index, verdict, tally.subjects.stride);
            let step = tally::apply_absence::<T::Ledger>(key, step, verdict);
            if step == 0 {
                continue;
            }
            let (change, total) = tally::limit_account_delta(moved.get(&account).copied(), step);
            T::Ledger::add(&account, Component::Seeder, change, Cause::Audit);
            // Within the bound, since there are no more accounts than subjects.
            let inserted = moved.try_insert(account, total);
            frame_support::defensive_assert!(inserted.is_ok(), "more accounts than subjects");
        }
        MovedAccounts::<T>::put(moved);
    }
}
