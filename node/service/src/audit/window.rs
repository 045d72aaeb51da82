//! State of one window on the auditor's side: audit, then report until the report is on the chain.
//!
//! This module only decides; [`super::driver`] acts.

use std::time::Duration;

use nsn_p2p::OverlayKey;
use pallet_audits_runtime_api::{Duty, Entry, Report, Subject};
use rand::{Rng, RngExt as _};

/// Number of blocks after which a report that is not on the chain is submitted again.
const RESEND_AFTER: u32 = 2;

/// A window in which this node has a duty.
pub(super) struct Window {
    duty: Duty,
    /// Block at which this node reports. Chosen at random in the first half of the reporting phase,
    /// to spread the reports over several blocks.
    report_at: u32,
    /// Best block when the report was last submitted.
    sent: Option<u32>,
    /// Set once nothing is left to do until the window ends.
    outcome: Option<Outcome>,
}

/// Outcome of a window; a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The report is on the chain.
    Reported,
    /// There was nothing to report.
    Empty,
    /// The report was not included in time.
    Unreported,
    /// The node started too late in the window to audit.
    Late,
    /// A reorg removed the window.
    Lost,
}

impl Outcome {
    /// The metric label.
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Reported => "reported",
            Self::Empty => "empty",
            Self::Unreported => "unreported",
            Self::Late => "late",
            Self::Lost => "lost",
        }
    }
}

/// What to do at a new best block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WindowAction {
    /// Nothing.
    Nothing,
    /// Submit the report, or check whether it is on the chain.
    Report,
    /// The window is over; get the next duty.
    Over(Outcome),
}

impl Window {
    /// Creates the state for `duty` at the best block `number`.
    pub(super) fn new(duty: Duty, number: u32, rng: &mut impl Rng) -> Self {
        let phase_len = duty.ends.saturating_sub(duty.reports_from).saturating_add(1);
        let report_at =
            duty.reports_from.saturating_add(rng.random_range(0..phase_len.div_ceil(2)));
        let outcome = (number >= duty.reports_from).then_some(Outcome::Late);
        Self { duty, report_at, sent: None, outcome }
    }

    /// The duty of this window.
    pub(super) fn duty(&self) -> &Duty {
        &self.duty
    }

    /// The longest timeout with which a probe of a silent subject ends before the report: two fifths of
    /// the first half. It is below the default only in windows of less than 25 s.
    pub(super) fn max_deadline(&self, slot: Duration) -> Duration {
        slot.saturating_mul(self.duty.reports_from.saturating_sub(self.duty.begins)) * 2 / 5
    }

    /// Time left for audits at the best block `number`, with the block time `slot`. It ends one
    /// `deadline` before the reporting phase, so that the last probe can finish.
    pub(super) fn span(&self, number: u32, slot: Duration, deadline: Duration) -> Duration {
        let left = slot.saturating_mul(self.duty.reports_from.saturating_sub(number));
        left.saturating_sub(deadline).max(left / 2)
    }

    /// What to do at the new best block `number`.
    pub(super) fn at(&self, number: u32) -> WindowAction {
        if number > self.duty.ends {
            return WindowAction::Over(self.outcome.unwrap_or(Outcome::Unreported));
        }
        if number < self.duty.begins {
            return WindowAction::Over(Outcome::Lost);
        }
        match self.outcome {
            None if number >= self.report_at => WindowAction::Report,
            _ => WindowAction::Nothing,
        }
    }

    /// The report to submit at the best block `number`, or `None` if there is none now. `duty` is
    /// the duty in that block's state.
    ///
    /// A reorg may have replaced the block from which the committees were drawn. Then the report
    /// contains only entries for peers that are subjects of this reporter on the new fork too.
    pub(super) fn report(
        &mut self,
        number: u32,
        duty: Option<Duty>,
        entries: Vec<Entry>,
    ) -> Option<Report> {
        let is_same_window = |duty: &Duty| {
            (duty.session, duty.window, duty.begins)
                == (self.duty.session, self.duty.window, self.duty.begins)
        };
        let Some(duty) = duty.filter(is_same_window) else {
            self.outcome = Some(Outcome::Lost);
            return None;
        };
        if duty.reported {
            self.outcome = Some(Outcome::Reported);
            return None;
        }
        let entries = retain_current_subjects(entries, &self.duty.subjects, &duty.subjects);
        if entries.is_empty() {
            self.outcome = Some(Outcome::Empty);
            return None;
        }
        if self.sent.is_some_and(|sent| number < sent.saturating_add(RESEND_AFTER)) {
            return None;
        }
        self.sent = Some(number);
        Some(Report {
            session: duty.session,
            window: duty.window,
            reporter: duty.reporter,
            entries,
        })
    }
}

/// The entries whose binding refers to the same key in the `new` subjects as in the `old` ones.
fn retain_current_subjects(
    mut entries: Vec<Entry>,
    old: &[Subject],
    new: &[Subject],
) -> Vec<Entry> {
    let key_in = |subjects: &[Subject], binding: u32| -> Option<OverlayKey> {
        subjects.iter().find(|subject| subject.binding == binding).map(|subject| subject.key)
    };
    if old == new {
        return entries;
    }
    entries.retain(|entry| {
        let key = key_in(new, entry.binding);
        key.is_some() && key == key_in(old, entry.binding)
    });
    entries
}

#[cfg(test)]
mod tests {
    use pallet_audits_runtime_api::Counts;
    use proptest::prelude::*;
    use rand::{SeedableRng as _, rngs::StdRng};

    use super::*;

    fn subject(binding: u32) -> Subject {
        Subject { binding, key: [u8::try_from(binding).unwrap(); 32] }
    }

    fn entry(binding: u32) -> Entry {
        Entry { binding, counts: Counts::new(1, 0).unwrap() }
    }

    /// The second window of ten blocks of session 3.
    fn duty() -> Duty {
        Duty {
            session: 3,
            window: 1,
            reporter: 5,
            begins: 110,
            reports_from: 115,
            ends: 119,
            subjects: vec![subject(1), subject(2), subject(9)],
            reported: false,
        }
    }

    fn window(number: u32) -> Window {
        Window::new(duty(), number, &mut StdRng::seed_from_u64(1))
    }

    #[test]
    fn reports_until_the_report_is_on_chain() {
        let mut window = window(110);
        assert_eq!(window.at(114), WindowAction::Nothing);
        let at = window.report_at;
        assert_eq!(window.at(at), WindowAction::Report);
        let report = window.report(at, Some(duty()), vec![entry(1), entry(9)]).unwrap();
        assert_eq!((report.session, report.window, report.reporter), (3, 1, 5));
        assert_eq!(report.entries, [entry(1), entry(9)]);

        assert_eq!(window.at(at + 1), WindowAction::Report);
        assert_eq!(window.report(at + 1, Some(duty()), vec![entry(1)]), None, "not so soon");
        assert!(window.report(at + 2, Some(duty()), vec![entry(1)]).is_some(), "handed in again");
        let reported = Duty { reported: true, ..duty() };
        assert_eq!(window.report(at + 3, Some(reported), vec![entry(1)]), None);
        assert_eq!(window.at(119), WindowAction::Nothing);
        assert_eq!(window.at(120), WindowAction::Over(Outcome::Reported));
    }

    #[test]
    fn unreported_late_and_empty_windows_have_distinct_outcomes() {
        assert_eq!(window(110).at(120), WindowAction::Over(Outcome::Unreported));
        assert_eq!(window(115).at(116), WindowAction::Nothing);
        assert_eq!(window(115).at(120), WindowAction::Over(Outcome::Late));
        let mut empty = window(110);
        assert_eq!(empty.report(116, Some(duty()), vec![]), None);
        assert_eq!(empty.at(120), WindowAction::Over(Outcome::Empty));
    }

    #[test]
    fn reorg_drops_entries_of_former_subjects() {
        let mut other = duty();
        // On the new fork, binding 9 has another key and binding 2 is no subject.
        other.subjects = vec![subject(1), Subject { binding: 9, key: [0; 32] }, subject(10)];
        let entries = vec![entry(1), entry(2), entry(9)];
        let report = window(110).report(116, Some(other), entries.clone()).unwrap();
        assert_eq!(report.entries, [entry(1)]);

        for gone in [None, Some(Duty { window: 0, ..duty() }), Some(Duty { begins: 111, ..duty() })]
        {
            let mut window = window(110);
            assert_eq!(window.report(116, gone, entries.clone()), None);
            assert_eq!(window.at(120), WindowAction::Over(Outcome::Lost));
        }
        assert_eq!(window(110).at(109), WindowAction::Over(Outcome::Lost));
    }

    #[test]
    fn audits_end_one_deadline_before_reports_begin() {
        let seconds = Duration::from_secs;
        assert_eq!(window(110).span(110, seconds(3), seconds(5)), seconds(10));
        assert_eq!(
            window(110).span(113, seconds(3), seconds(5)),
            seconds(3),
            "half of it, at least"
        );
        assert_eq!(window(110).span(115, seconds(3), seconds(5)), seconds(0));
    }

    proptest! {
        #[test]
        fn reports_begin_in_first_half_of_their_phase(
            begins in 0..1_000_000_u32,
            half in 1..200_u32,
            extra in 0..2_u32,
            seed: u64,
        ) {
            let duty = Duty {
                begins,
                reports_from: begins + half,
                ends: begins + 2 * half + extra - 1,
                ..duty()
            };
            let window = Window::new(duty.clone(), begins, &mut StdRng::seed_from_u64(seed));
            prop_assert!(window.report_at >= duty.reports_from);
            let middle = duty.reports_from + (duty.ends - duty.reports_from) / 2;
            prop_assert!(window.report_at <= middle);
        }
    }
}
