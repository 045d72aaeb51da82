//! Computes the cache's capacity from the settings and the free disk space.

use super::Config;

/// Capacity if the cache uses `used` bytes and the disk has `free` bytes left.
pub(super) fn target_size(config: &Config, used: u64, free: u64) -> u64 {
    let fits = used.saturating_add(free).saturating_sub(config.free_headroom);
    fits.max(config.min_capacity).min(config.capacity)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(used: u64, free: u64) -> u64 {
        let config =
            Config { capacity: 100, min_capacity: 20, free_headroom: 10, ..Config::default() };
        target_size(&config, used, free)
    }

    proptest! {
        #[test]
        fn capacity_respects_limits_and_headroom(used: u64, free: u64) {
            let size = at(used, free);
            prop_assert!((20..=100).contains(&size));
            let available = u128::from(used) + u128::from(free);
            prop_assert!(size == 20 || u128::from(size) + 10 <= available);
        }
    }
}
