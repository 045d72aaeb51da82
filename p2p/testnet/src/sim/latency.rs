//! Latency model of the simulated network.
//!
//! Each node has coordinates on a plane, in milliseconds, and a height, which is the latency of its
//! access link. A round trip takes the distance of the two nodes plus both heights. Dabek et al.,
//! "Vivaldi" (SIGCOMM 2004), found that this model describes the round trips between 1,740 Internet
//! hosts with a median error of 11 %. The size of the plane and the heights are chosen, not
//! measured, so that the median round trip is about 60 ms, and one in a hundred takes more than 130
//! ms.

use rand::{RngExt, rngs::StdRng};
use std::{f64::consts::TAU, time::Duration};

/// Side of the square that contains the nodes, in milliseconds of round-trip time.
const SIDE_MS: f64 = 92.0;

/// Median height of a node in milliseconds, and its variation as the sigma of a lognormal
/// distribution: one node in twenty adds more than 15 ms.
const HEIGHT_MS: f64 = 4.0;
const HEIGHT_SIGMA: f64 = 0.8;

/// Variation between messages of the same two nodes: sigma of a lognormal distribution with median
/// one.
const JITTER_SIGMA: f64 = 0.1;

/// Delay caused by a lost packet, in round trips: a retransmission after QUIC's probe timeout,
/// which is at least the round trip plus four times its deviation (RFC 9002, 6.2.1).
const LOST_ROUND_TRIPS: f64 = 3.0;

/// Coordinates of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Coordinates {
    x: f64,
    y: f64,
    height: f64,
}

impl Coordinates {
    pub(super) fn random(rng: &mut StdRng) -> Self {
        let (x, y) = (rng.random::<f64>() * SIDE_MS, rng.random::<f64>() * SIDE_MS);
        Self { x, y, height: HEIGHT_MS * lognormal(HEIGHT_SIGMA, rng) }
    }

    /// Duration of one round trip to another node. `loss` is the probability of losing a packet, 0
    /// to 1.
    pub(super) fn round_trip(&self, to: &Self, loss: f64, rng: &mut StdRng) -> Duration {
        let distance = (self.x - to.x).hypot(self.y - to.y);
        let usual = (distance + self.height + to.height) * lognormal(JITTER_SIGMA, rng);
        let lost = if rng.random_bool(loss.clamp(0.0, 1.0)) { LOST_ROUND_TRIPS } else { 0.0 };
        Duration::from_secs_f64(usual * (1.0 + lost) / 1e3)
    }
}

/// A lognormal random value with median one.
fn lognormal(sigma: f64, rng: &mut StdRng) -> f64 {
    // Box-Muller transform; `a` is above zero.
    let (a, b) = (1.0 - rng.random::<f64>(), rng.random::<f64>());
    (sigma * (-2.0 * a.ln()).sqrt() * (TAU * b).cos()).exp()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::report::Spread;
    use rand::SeedableRng;

    #[test]
    fn median_round_trip_is_60_milliseconds() {
        let mut rng = StdRng::seed_from_u64(1);
        let trips = (0..20_000).map(|_| {
            let (a, b) = (Coordinates::random(&mut rng), Coordinates::random(&mut rng));
            a.round_trip(&b, 0.0, &mut rng).as_secs_f64() * 1e3
        });
        let trips = Spread::of(trips.collect());
        assert!((55.0..65.0).contains(&trips.p50), "{trips:?}");
        assert!((110.0..150.0).contains(&trips.p99), "{trips:?}");
    }

    #[test]
    fn lost_packet_costs_a_retransmission() {
        let mut rng = StdRng::seed_from_u64(2);
        let (a, b) = (Coordinates::random(&mut rng), Coordinates::random(&mut rng));
        let whole = a.round_trip(&b, 0.0, &mut StdRng::seed_from_u64(3));
        let lost = a.round_trip(&b, 1.0, &mut StdRng::seed_from_u64(3));
        assert!(lost > whole * 3 && lost < whole * 5, "{whole:?} {lost:?}");
    }
}
