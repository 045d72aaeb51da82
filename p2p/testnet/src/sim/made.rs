//! Pregenerated keys of an attacker, from which it selects those closest to its target.

use crate::{dht::keyspace::Point, identity::peer_id_of};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::sync::LazyLock;

/// The keys, sorted by their points. They take 34 MB, and are generated once with a seed of their
/// own: new keys for each network would take most of the run time, and an attacker would reuse keys.
static ATTACKER_KEYS: LazyLock<Vec<(Point, [u8; 32])>> = LazyLock::new(|| {
    let mut rng = StdRng::seed_from_u64(0);
    let keys = (0..1 << 19).map(|_| rng.random());
    let mut keys: Vec<_> =
        keys.filter_map(|key| Some((Point::of_peer(&peer_id_of(&key)?), key))).collect();
    keys.sort_unstable();
    keys
});

/// The `count` keys closest to a point, closest first.
pub(super) fn nearest_to(target: &Point, count: usize) -> Vec<[u8; 32]> {
    // Keys with a common prefix are neighbours, so the closest lie around the target.
    let at = ATTACKER_KEYS.partition_point(|(point, _)| point < target);
    let mut near: Vec<_> =
        ATTACKER_KEYS.iter().skip(at.saturating_sub(4 * count)).take(8 * count).collect();
    near.sort_unstable_by_key(|(point, _)| point.distance(target));
    near.into_iter().take(count).map(|(_, key)| *key).collect()
}
