//! Decay of scores: the part above neutral decreases over time if nothing new is earned.

use codec::{Decode, DecodeWithMemTracking, Encode, MaxEncodedLen};
use scale_info::TypeInfo;
use sp_arithmetic::{Perquintill, traits::Saturating};

use crate::{Component, MAX_SCORE, MIN_SCORE, NEUTRAL_SCORE, Outcome, Scores};

/// Days per week. Scores decay once a week.
pub const DAYS_PER_WEEK: u16 = 7;

/// `score` after `weeks` full weeks without a change. The part above [`NEUTRAL_SCORE`] decays to
/// `500 + (score - 500) * 0.95^weeks`, rounded down; a score below neutral stays.
///
/// The power is computed in units of 10^-18. It is exact for nine weeks. Later it may be too small
/// by a few units, which matters only if the product would be an integer.
pub fn decayed(score: u16, weeks: u16) -> u16 {
    match score.checked_sub(NEUTRAL_SCORE) {
        None | Some(0) => score,
        // Only for speed: most scores have changed within a week.
        Some(_) if weeks == 0 => score,
        Some(above) => {
            let factor = Perquintill::from_percent(95).saturating_pow(usize::from(weeks));
            let above = factor.mul_floor(u64::from(above));
            // At most the value before decay, so it fits a u16.
            NEUTRAL_SCORE.saturating_add(u16::try_from(above).unwrap_or(u16::MAX))
        }
    }
}

/// Scores as earned, with their dates. The current scores depend on the day.
#[derive(
    Clone,
    Copy,
    Debug,
    Decode,
    DecodeWithMemTracking,
    Default,
    Encode,
    Eq,
    MaxEncodedLen,
    PartialEq,
    TypeInfo,
)]
pub struct Earned {
    /// Each component on the day of its last change.
    pub scores: Scores,
    /// Day of the last change of director, validator and seeder, counted from the chain's first
    /// day.
    pub days: [u16; 3],
}

impl Earned {
    /// Creates `scores` whose components all changed on `day`.
    pub fn new(scores: Scores, day: u16) -> Self {
        Self { scores, days: [day; 3] }
    }

    /// Scores on `day`, after decay; see [`decayed`]. An earlier day than that of the last change
    /// counts as that day.
    pub fn scores_on(&self, day: u16) -> Scores {
        let [director, validator, seeder] =
            self.days.map(|changed_on| day.saturating_sub(changed_on) / DAYS_PER_WEEK);
        Scores {
            director: decayed(self.scores.director, director),
            validator: decayed(self.scores.validator, validator),
            seeder: decayed(self.scores.seeder, seeder),
        }
    }

    /// Score of `component` as earned, and the day of its last change. Both together determine the
    /// scores of all later days.
    pub const fn get(&self, component: Component) -> (u16, u16) {
        let [director, validator, seeder] = self.days;
        let day = match component {
            Component::Director => director,
            Component::Validator => validator,
            Component::Seeder => seeder,
        };
        (self.scores.get(component), day)
    }

    /// Adds `delta` to `component` after its decay up to `day`, which becomes the day of its last
    /// change. The result is clamped to [`MIN_SCORE`]`..=`[`MAX_SCORE`].
    pub fn apply(&mut self, component: Component, delta: i16, day: u16) {
        let current = self.scores_on(day);
        let [director, validator, seeder] = &mut self.days;
        let (score, current, changed_on) = match component {
            Component::Director => (&mut self.scores.director, current.director, director),
            Component::Validator => (&mut self.scores.validator, current.validator, validator),
            Component::Seeder => (&mut self.scores.seeder, current.seeder, seeder),
        };
        *score = current.saturating_add_signed(delta).clamp(MIN_SCORE, MAX_SCORE);
        *changed_on = (*changed_on).max(day);
    }

    /// Applies the effect of `times` times `outcome` on `day`, see [`Earned::apply`].
    /// [`Outcome::SessionServed`] has none on a score of [`NEUTRAL_SCORE`] or more.
    pub fn record(&mut self, outcome: Outcome, times: u16, day: u16) {
        let (component, _) = outcome.effect();
        let mut delta = outcome.delta_of(times);
        if outcome == Outcome::SessionServed {
            // Below neutral there is no decay, so the earned score is the current one.
            let missing = NEUTRAL_SCORE.saturating_sub(self.scores.get(component));
            delta = delta.min(i16::try_from(missing).unwrap_or(i16::MAX));
        }
        if delta != 0 {
            self.apply(component, delta, day);
        }
    }

    /// Lowers each component to that of `past`, if it is higher on `day`. Other components stay
    /// unchanged.
    pub fn lower_to(&mut self, past: &Scores, day: u16) {
        let current = self.scores_on(day).components();
        let scores =
            [&mut self.scores.director, &mut self.scores.validator, &mut self.scores.seeder];
        for (((score, changed_on), current), past) in
            scores.into_iter().zip(&mut self.days).zip(current).zip(past.components())
        {
            if current > past {
                *score = past;
                *changed_on = (*changed_on).max(day);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn seeder(score: u16) -> Scores {
        Scores { seeder: score, ..Scores::default() }
    }

    fn any_score() -> impl Strategy<Value = u16> {
        MIN_SCORE..=MAX_SCORE
    }

    fn any_scores() -> impl Strategy<Value = Scores> {
        (any_score(), any_score(), any_score()).prop_map(|(director, validator, seeder)| Scores {
            director,
            validator,
            seeder,
        })
    }

    fn any_earned() -> impl Strategy<Value = Earned> {
        (any_scores(), any::<[u16; 3]>()).prop_map(|(scores, days)| Earned { scores, days })
    }

    fn any_component() -> impl Strategy<Value = Component> {
        prop::sample::select(&Component::ALL[..])
    }

    #[test]
    fn decay_matches_the_exact_formula() {
        // 19^28 * 500 is just below 2^128.
        for weeks in 0..=28u16 {
            for above in 0..=500u16 {
                let exact = u128::from(above) * 19u128.pow(weeks.into()) / 20u128.pow(weeks.into());
                let expected = NEUTRAL_SCORE + u16::try_from(exact).unwrap();
                assert_eq!(decayed(NEUTRAL_SCORE + above, weeks), expected, "{above}, {weeks}");
            }
        }
        assert_eq!(decayed(900, 1), 880);
        assert_eq!(decayed(900, 2), 861);
    }

    #[test]
    fn decay_ends_at_neutral() {
        // 500 * 0.95^122 < 1.
        assert_eq!(decayed(MAX_SCORE, 121), 501);
        assert_eq!(decayed(MAX_SCORE, 122), NEUTRAL_SCORE);
        assert_eq!(decayed(MAX_SCORE, u16::MAX), NEUTRAL_SCORE);
    }

    #[test]
    fn only_full_weeks_without_change_count() {
        let earned = Earned::new(seeder(900), 3);
        assert_eq!(earned.scores_on(9).seeder, 900);
        assert_eq!(earned.scores_on(10).seeder, 880);
        assert_eq!(earned.scores_on(0).seeder, 900, "a day before the change");
    }

    #[test]
    fn delta_applies_after_decay_and_restarts_its_week() {
        let scores = Scores { director: 900, validator: 900, seeder: 900 };
        let mut earned = Earned::new(scores, 0);
        earned.apply(Component::Seeder, 10, 8);
        assert_eq!(earned.scores, Scores { seeder: 890, ..scores });
        assert_eq!(Component::ALL.map(|each| earned.get(each)), [(900, 0), (900, 0), (890, 8)]);
        assert_eq!(earned.scores_on(14), Scores { director: 861, validator: 861, seeder: 890 });
    }

    #[test]
    fn lowering_to_an_equal_score_keeps_its_week() {
        let mut earned = Earned::new(seeder(900), 0);
        earned.lower_to(&seeder(900), 6);
        assert_eq!(earned.scores_on(7).seeder, 880);
    }

    #[test]
    fn delta_saturates_at_the_limits() {
        let mut earned = Earned::default();
        earned.apply(Component::Validator, i16::MAX, 0);
        earned.apply(Component::Director, i16::MIN, 0);
        let ends = Scores { director: MIN_SCORE, validator: MAX_SCORE, ..Scores::default() };
        assert_eq!(earned.scores, ends);
    }

    proptest! {
        #[test]
        fn decay_never_raises_nor_crosses_neutral(score in any_score(), weeks in any::<u16>()) {
            let later = decayed(score, weeks);
            prop_assert!(later <= score);
            prop_assert!(later >= score.min(NEUTRAL_SCORE));
            prop_assert!(decayed(score, weeks.saturating_add(1)) <= later);
        }

        #[test]
        fn delta_changes_one_component_within_limits(
            earned in any_earned(), component in any_component(), delta: i16, day: u16,
        ) {
            let (before, mut after) = (earned.scores_on(day), earned);
            after.apply(component, delta, day);
            for other in Component::ALL {
                let score = i32::from(before.get(other));
                let delta = if other == component { i32::from(delta) } else { 0 };
                let expected = u16::try_from((score + delta).clamp(0, 1_000)).unwrap();
                prop_assert_eq!(after.scores_on(day).get(other), expected);
            }
        }

        #[test]
        fn served_sessions_restore_up_to_neutral(earned in any_earned(), times: u16, day: u16) {
            let mut after = earned;
            after.record(Outcome::SessionServed, times, day);
            let before = earned.scores.validator;
            if before >= NEUTRAL_SCORE || times == 0 {
                prop_assert_eq!(after, earned);
            } else {
                let expected = before.saturating_add(times).min(NEUTRAL_SCORE);
                prop_assert_eq!(after.scores_on(day).validator, expected);
            }
        }

        #[test]
        fn lower_to_keeps_the_lower_component(
            earned in any_earned(), past in any_scores(), day: u16,
        ) {
            let (before, mut after) = (earned.scores_on(day), earned);
            after.lower_to(&past, day);
            let worse = Scores {
                director: before.director.min(past.director),
                validator: before.validator.min(past.validator),
                seeder: before.seeder.min(past.seeder),
            };
            prop_assert_eq!(after.scores_on(day), worse);
            let once = after;
            after.lower_to(&past, day);
            prop_assert_eq!(after, once);
        }
    }
}
