//! The storage nodes of the simulation, their lines and their outages.

use rand::{RngExt as _, rngs::StdRng};

use crate::chain::WINDOWS;

/// Hours of a year.
pub(crate) const YEAR: f64 = 8_760.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    DataCentre,
    Home,
    Small,
    /// Leaves out 30 % of its films.
    Lazy,
    /// Leaves out the films for which another one of its kind is responsible too.
    Colluding,
    /// Has a disk for 16 units.
    Oversized,
    /// Is off for eight hours each night.
    Flapping,
}

impl Kind {
    pub(crate) fn cheats(self) -> bool {
        matches!(self, Self::Lazy | Self::Colluding | Self::Oversized)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Line {
    /// GiB an hour.
    pub(crate) rate: f64,
    /// Hours offline in a year.
    offline: f64,
    /// Outages in a year.
    outages: f64,
    /// Median length of an outage, in hours.
    median: f64,
}

const DATA_CENTRE: Line = Line { rate: 115.0, offline: 4.4, outages: 12.0, median: 5.0 / 60.0 };
const HOME: Line = Line { rate: 21.0, offline: 45.0, outages: 24.0, median: 20.0 / 60.0 };

/// Kind, number of accounts, their units and their line. Each account has one node.
pub(crate) const NETWORK: [(Kind, usize, u32, Line); 7] = [
    (Kind::DataCentre, 12, 48, DATA_CENTRE),
    (Kind::Home, 12, 16, HOME),
    (Kind::Small, 8, 2, HOME),
    (Kind::Lazy, 3, 32, DATA_CENTRE),
    (Kind::Colluding, 3, 48, DATA_CENTRE),
    (Kind::Oversized, 1, 501, DATA_CENTRE),
    (Kind::Flapping, 2, 16, HOME),
];

pub(crate) fn log_normal(median: f64, sigma: f64, rng: &mut StdRng) -> f64 {
    let radius = (-2.0 * (1.0 - rng.random::<f64>()).ln()).sqrt();
    median * (sigma * radius * (std::f64::consts::TAU * rng.random::<f64>()).cos()).exp()
}

/// Whether a node is off in each window of so many `hours`, and the hour in which it loses its disk. That
/// happens to 3 % in a year, and takes two days.
pub(crate) fn outages(
    kind: Kind,
    line: Line,
    hours: u32,
    rng: &mut StdRng,
) -> (Vec<bool>, Option<u32>) {
    let is_night = |window: u32| !(7..23).contains(&(window / WINDOWS % 24));
    let mut off: Vec<_> =
        (0..hours * WINDOWS).map(|it| kind == Kind::Flapping && is_night(it)).collect();
    let mut add = |from: f64, length: f64| {
        let [from, until] =
            [from, from + length].map(|hour| (hour * f64::from(WINDOWS)).round() as usize);
        off.iter_mut().take(until).skip(from).for_each(|is_off| *is_off = true);
    };
    let sigma = (2.0 * (line.offline / line.outages / line.median).ln()).sqrt();
    let mut hour = 0.0;
    while hour < hours.into() {
        hour -= (1.0 - rng.random::<f64>()).ln() * YEAR / line.outages;
        add(hour, log_normal(line.median, sigma, rng));
    }
    let lost = rng.random_bool(0.03 * f64::from(hours) / YEAR).then(|| rng.random_range(0..hours));
    lost.into_iter().for_each(|hour| add(hour.into(), 48.0));
    (off, lost)
}
