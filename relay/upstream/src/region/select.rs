//! Selects the nearest region, with hysteresis.
//!
//! Decisions only. The distance of a region is that of its nearest super-node. The first evaluation
//! selects a region at once. After that, another region must be clearly nearer in several
//! evaluations in a row, so that noise or a short congestion does not move the relay: viewers and
//! the directory would have to follow.

use super::{Config, Region};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use std::{collections::BTreeMap, time::Duration};

/// Distance of a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RegionRtt {
    /// The region.
    #[schemars(with = "String")]
    pub region: Region,
    /// Median round trip to the region's nearest super-node.
    #[serde(rename = "round_trip_ms", serialize_with = "as_ms")]
    #[schemars(with = "f64")]
    pub round_trip: Duration,
}

fn as_ms<S: Serializer>(round_trip: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(round_trip.as_secs_f64() * 1000.0)
}

/// Result of an evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evaluation {
    /// No super-node answered.
    NoAnswer,
    /// The region is unchanged and uncontested.
    Settled,
    /// Another region is clearly nearer, or this one did not answer, but not often enough yet.
    Contested,
    /// A region was selected, for the first time or instead of another one.
    Changed,
}

/// Selects the region.
pub(super) struct RegionSelector {
    config: Config,
    chosen: Option<Region>,
    /// The region that may replace the current one, and the number of evaluations in a row in which
    /// it was nearer.
    challenger: Option<(Region, u32)>,
}

impl RegionSelector {
    pub(super) fn new(config: &Config) -> Self {
        Self { config: config.clone(), chosen: None, challenger: None }
    }

    /// The selected region.
    pub(super) fn chosen(&self) -> Option<&Region> {
        self.chosen.as_ref()
    }

    /// Evaluates the distances of the regions, as returned by [`by_region`].
    pub(super) fn evaluate(&mut self, measured: &[RegionRtt]) -> Evaluation {
        let before = self.challenger.take();
        let Some(nearest) = measured.first() else { return Evaluation::NoAnswer };
        if let Some(chosen) = &self.chosen {
            let current = measured.iter().find(|other| other.region == *chosen);
            let is_settled = current.is_some_and(|current| {
                current.region == nearest.region || !self.clearly_nearer(nearest, current)
            });
            if is_settled {
                return Evaluation::Settled;
            }
            let confirmations = match before {
                Some((region, confirmations)) if region == nearest.region => {
                    confirmations.saturating_add(1)
                }
                _ => 1,
            };
            if confirmations < self.config.confirm {
                self.challenger = Some((nearest.region.clone(), confirmations));
                return Evaluation::Contested;
            }
        }
        self.chosen = Some(nearest.region.clone());
        Evaluation::Changed
    }

    fn clearly_nearer(&self, other: &RegionRtt, current: &RegionRtt) -> bool {
        let percent = u32::from(100u8.saturating_sub(self.config.margin_percent));
        let (other, current) = (other.round_trip, current.round_trip);
        other.saturating_add(self.config.margin) <= current
            && other <= current.saturating_mul(percent) / 100
    }
}

/// Distances of the regions, the nearest first, from those of their super-nodes.
pub(super) fn by_region(nodes: impl IntoIterator<Item = RegionRtt>) -> Vec<RegionRtt> {
    let mut regions = BTreeMap::new();
    for RegionRtt { region, round_trip } in nodes {
        let nearest = regions.entry(region).or_insert(round_trip);
        *nearest = round_trip.min(*nearest);
    }
    let mut measured: Vec<_> =
        regions.into_iter().map(|(region, round_trip)| RegionRtt { region, round_trip }).collect();
    // The sort is stable, so equally distant regions are ordered by name.
    measured.sort_by_key(|measured| measured.round_trip);
    measured
}

/// Median of the round trips, if more than half of the `requests` requests were answered. For an even
/// number it is the longer one of the two in the middle.
pub(super) fn median(mut round_trips: Vec<Duration>, requests: usize) -> Option<Duration> {
    round_trips.sort_unstable();
    let enough = round_trips.len() * 2 > requests;
    enough.then(|| round_trips.get(round_trips.len() / 2).copied()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn region(name: &str) -> Region {
        name.parse().unwrap()
    }

    fn at(name: &str, ms: u64) -> RegionRtt {
        RegionRtt { region: region(name), round_trip: Duration::from_millis(ms) }
    }

    fn selector() -> RegionSelector {
        RegionSelector::new(&Config::default())
    }

    /// Evaluates the given distances, and returns the result and the selected region.
    fn after(
        selector: &mut RegionSelector,
        measured: &[(&str, u64)],
    ) -> (Evaluation, Option<Region>) {
        let evaluation =
            selector.evaluate(&by_region(measured.iter().map(|(name, ms)| at(name, *ms))));
        (evaluation, selector.chosen().cloned())
    }

    #[test]
    fn first_evaluation_selects_the_nearest_region() {
        let mut selector = selector();
        assert_eq!(after(&mut selector, &[]), (Evaluation::NoAnswer, None));
        let far_and_near = [("eu", 80), ("us", 30), ("eu", 12), ("asia", 200)];
        assert_eq!(after(&mut selector, &far_and_near), (Evaluation::Changed, Some(region("eu"))));
        assert_eq!(after(&mut selector, &far_and_near), (Evaluation::Settled, Some(region("eu"))));
    }

    #[test]
    fn change_needs_three_evaluations_in_a_row() {
        let mut selector = selector();
        after(&mut selector, &[("eu", 50), ("us", 90)]);
        let settled = (Evaluation::Settled, Some(region("eu")));
        let contested = (Evaluation::Contested, Some(region("eu")));
        // Nearer, but by too little: 18 percent, or 4 ms.
        assert_eq!(after(&mut selector, &[("eu", 50), ("us", 41)]), settled);
        assert_eq!(after(&mut selector, &[("eu", 10), ("us", 6)]), settled);
        let nearer = [("eu", 50), ("us", 40)];
        for _ in 0..2 {
            assert_eq!(after(&mut selector, &nearer), contested);
        }
        // The count restarts after an evaluation in which it is not nearer, or in which another
        // region is the nearest.
        assert_eq!(after(&mut selector, &[("eu", 50), ("us", 50)]), settled);
        for name in ["us", "us", "asia", "us", "us"] {
            assert_eq!(after(&mut selector, &[("eu", 50), (name, 9)]), contested);
        }
        assert_eq!(after(&mut selector, &nearer), (Evaluation::Changed, Some(region("us"))));
    }

    #[test]
    fn unreachable_region_is_replaced() {
        let mut selector = selector();
        after(&mut selector, &[("eu", 10), ("us", 90)]);
        let eu = Some(region("eu"));
        for _ in 0..10 {
            assert_eq!(after(&mut selector, &[]), (Evaluation::NoAnswer, eu.clone()));
        }
        for _ in 0..2 {
            assert_eq!(after(&mut selector, &[("us", 90)]), (Evaluation::Contested, eu.clone()));
        }
        assert_eq!(after(&mut selector, &[("us", 90)]), (Evaluation::Changed, Some(region("us"))));
    }

    #[test]
    fn median_ignores_an_outlier() {
        let ms = |all: &[u64]| all.iter().map(|n| Duration::from_millis(*n)).collect::<Vec<_>>();
        let of = |all| median(ms(all), 3).map(|median| median.as_millis());
        assert_eq!(of(&[10, 900, 11]), Some(11));
        assert_eq!(of(&[11, 10]), Some(11));
        assert_eq!((of(&[10]), of(&[])), (None, None));
    }

    fn distances() -> impl Strategy<Value = Vec<(u8, u64)>> {
        prop::collection::vec((0u8..4, 1u64..300), 0..12)
    }

    fn measured(nodes: &[(u8, u64)]) -> Vec<RegionRtt> {
        by_region(nodes.iter().map(|(name, ms)| at(&format!("r{name}"), *ms)))
    }

    proptest! {
        #[test]
        fn selection_does_not_depend_on_the_order(mut nodes in distances(), by in 0usize..12) {
            let mut one = selector();
            one.evaluate(&measured(&nodes));
            let nearest = nodes.iter().map(|(_, ms)| *ms).min();
            let by = by.min(nodes.len());
            nodes.rotate_left(by);
            let mut other = selector();
            other.evaluate(&measured(&nodes));
            prop_assert_eq!(one.chosen(), other.chosen());
            let chosen = measured(&nodes).into_iter().find(|m| Some(&m.region) == one.chosen());
            let chosen = chosen.map(|m| m.round_trip);
            prop_assert_eq!(chosen, nearest.map(Duration::from_millis));
        }

        #[test]
        fn stable_distances_cause_at_most_one_change(first in distances(), then in distances()) {
            let mut selector = selector();
            selector.evaluate(&measured(&first));
            let changes = (0..20).filter(|_| selector.evaluate(&measured(&then)) == Evaluation::Changed).count();
            prop_assert!(changes <= 1, "{changes}");
        }
    }
}
