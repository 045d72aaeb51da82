//! Where hosts are, and how long a signal takes between them.

use rand::{Rng, RngExt as _, seq::IndexedRandom};
use std::{ops::Range, time::Duration};

const EARTH_RADIUS_KM: f64 = 6371.0;

/// Speed of light in fibre.
const KM_PER_SECOND: f64 = 200_000.0;

/// Length of a route, as a multiple of the great circle.
const DETOUR: f64 = 1.5;

/// Delay between a host and the exchange of its city, in one direction.
const ACCESS_DELAY: Range<Duration> = Duration::from_millis(2)..Duration::from_millis(8);

/// A city, with its coordinates in degrees and its share of the hosts.
#[derive(Debug)]
struct City {
    latitude: f64,
    longitude: f64,
    percent: u32,
}

const fn city(latitude: f64, longitude: f64, percent: u32) -> City {
    City { latitude, longitude, percent }
}

/// Cities with many data centres. The shares are an assumption.
static CITIES: [City; 16] = [
    city(50.1, 8.7, 18),   // Frankfurt
    city(60.2, 24.9, 8),   // Helsinki
    city(51.5, -0.1, 7),   // London
    city(48.9, 2.4, 7),    // Paris
    city(52.2, 21.0, 4),   // Warsaw
    city(39.0, -77.5, 14), // Ashburn
    city(41.9, -87.6, 6),  // Chicago
    city(32.8, -96.8, 4),  // Dallas
    city(37.4, -122.0, 9), // Santa Clara
    city(1.3, 103.8, 6),   // Singapore
    city(35.7, 139.7, 6),  // Tokyo
    city(22.3, 114.2, 3),  // Hong Kong
    city(19.1, 72.9, 2),   // Mumbai
    city(-33.9, 151.2, 3), // Sydney
    city(-23.5, -46.6, 2), // São Paulo
    city(-26.2, 28.0, 1),  // Johannesburg
];

/// The place of a host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Location {
    /// Its city, as a vector of length 1 from the centre of the earth.
    direction: [f64; 3],
    access_delay: Duration,
}

impl Location {
    pub(crate) fn random(rng: &mut impl Rng) -> Self {
        let city = CITIES.choose_weighted(rng, |city| city.percent).expect("positive shares");
        let (north, radius) = city.latitude.to_radians().sin_cos();
        let (sine, cosine) = city.longitude.to_radians().sin_cos();
        Self {
            direction: [radius * cosine, radius * sine, north],
            access_delay: rng.random_range(ACCESS_DELAY),
        }
    }

    /// The delay to another place, in one direction.
    pub(crate) fn delay_to(&self, other: &Self) -> Duration {
        let cosine: f64 = self.direction.iter().zip(other.direction).map(|(a, b)| a * b).sum();
        let km = EARTH_RADIUS_KM * cosine.min(1.0).acos() * DETOUR;
        self.access_delay + Duration::from_secs_f64(km / KM_PER_SECOND) + other.access_delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{SeedableRng, rngs::StdRng};

    #[test]
    fn median_round_trip_is_about_125_ms() {
        let rng = &mut StdRng::seed_from_u64(1);
        let round_trip = |_| 2 * Location::random(rng).delay_to(&Location::random(rng));
        let mut round_trips: Vec<_> = (0..10_000).map(round_trip).collect();
        round_trips.sort();
        assert!((115..135).contains(&round_trips[5_000].as_millis()), "{:?}", round_trips[5_000]);
    }
}
