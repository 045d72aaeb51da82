//! Draws the registered contents whose relays are looked up.
//!
//! Storage nodes announce no contents by gossip, so only the catalogue leads to the relays that serve them.
//! The draw depends only on the block before the window: a score changes only if most of a committee have
//! found the relay.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

/// Half of the draws are among this many newest registrations, which relays are most likely to have.
const NEWEST: u32 = 32;

/// Draws for each content that is wanted, since some repeat or have ended.
const DRAWS_PER_CONTENT: usize = 8;

/// Maximum number of draws: what one runtime call reads.
const MAX_DRAWS: usize = 1_000;

/// Distinct numbers below `next_number`, of which the first `wanted` active ones are used.
pub(super) fn draw(seed: [u8; 32], next_number: u32, wanted: usize) -> Vec<u32> {
    if next_number == 0 {
        return Vec::new();
    }
    let mut rng = StdRng::from_seed(seed);
    let lowest = [next_number.saturating_sub(NEWEST), 0].into_iter().cycle();

    let mut numbers = Vec::new();
    for lowest in lowest.take(wanted.saturating_mul(DRAWS_PER_CONTENT).min(MAX_DRAWS)) {
        let number = rng.random_range(lowest..next_number);
        if !numbers.contains(&number) {
            numbers.push(number);
        }
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_decides_between_new_and_old_contents() {
        let numbers = draw([1; 32], 1_000_000, 8);
        assert_eq!(numbers, draw([1; 32], 1_000_000, 8));
        assert_ne!(numbers, draw([2; 32], 1_000_000, 8));

        let new = numbers[..8].iter().filter(|number| **number >= 1_000_000 - NEWEST).count();
        assert!((2..=4).contains(&new), "{numbers:?}");
    }

    /// Validators of different versions must draw the same, and `rand` may change `StdRng` in any release.
    #[test]
    fn draw_is_that_of_released_versions() {
        let released = [999_994, 175_221, 999_977, 234_943, 999_973, 466_907, 999_972, 615_926];
        assert_eq!(draw([1; 32], 1_000_000, 1), released);
    }

    #[test]
    fn small_catalogue_is_drawn_whole() {
        assert_eq!(draw([1; 32], 3, 8).len(), 3);
        assert!(draw([1; 32], 0, 8).is_empty());
        assert!(draw([1; 32], 3, 0).is_empty());
    }
}
