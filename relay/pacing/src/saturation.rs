//! Finds the rate at which the uplink drops packets. Pure: no clock or I/O.
//!
//! A short queue in the router causes too little delay for the governor, above all with players, which delay
//! their acknowledgements. Loss shows it. The result counts for the load only, and limits nothing: a line may
//! lose packets for other reasons.

use nsn_base::address::IpGroup;
use std::collections::HashSet;

/// Networks that must lose packets at once. They must also be a third of those that get data.
const MIN_LOSING: usize = 3;

/// Readings for which a rate holds: five minutes.
const READINGS: u32 = 600;

/// What all connections have done since the last reading.
#[derive(Default)]
pub(crate) struct Losses {
    /// Bytes per second.
    pub(crate) acknowledged: u64,
    pub(crate) active: HashSet<IpGroup>,
    pub(crate) losing: HashSet<IpGroup>,
}

#[derive(Default)]
pub(crate) struct Saturation {
    rate: u64,
    readings_left: u32,
}

impl Saturation {
    /// Returns the highest rate since many networks have begun to lose packets, in bytes per second, or 0.
    pub(crate) fn on_reading(&mut self, losses: &Losses) -> u64 {
        let is_common = losses.losing.len() >= MIN_LOSING.max(losses.active.len() / 3);
        self.readings_left = self.readings_left.saturating_sub(1);
        if self.readings_left == 0 || (!is_common && losses.acknowledged > self.rate / 4 * 5) {
            self.rate = 0;
        }

        if is_common && losses.acknowledged > self.rate {
            self.rate = losses.acknowledged;
            self.readings_left = READINGS;
        }
        self.rate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(acknowledged: u64, active: u8, losing: u8) -> Losses {
        let networks = |count| (0..count).map(|n| IpGroup::from_ip([11, n, 0, 1].into())).collect();
        Losses { acknowledged, active: networks(active), losing: networks(losing) }
    }

    #[test]
    fn only_common_loss_shows_the_rate() {
        let mut saturation = Saturation::default();
        assert_eq!(saturation.on_reading(&reading(100, 2, 2)), 0);
        assert_eq!(saturation.on_reading(&reading(100, 30, 9)), 0);
        assert_eq!(saturation.on_reading(&reading(100, 30, 10)), 100);
        assert_eq!(saturation.on_reading(&reading(80, 30, 30)), 100);
        assert_eq!(saturation.on_reading(&reading(130, 30, 0)), 0, "the line has become faster");

        saturation.on_reading(&reading(100, 4, 4));
        let rates: Vec<_> =
            (0..READINGS).map(|_| saturation.on_reading(&reading(50, 4, 0))).collect();
        assert!(rates.ends_with(&[100, 0]));
    }
}
