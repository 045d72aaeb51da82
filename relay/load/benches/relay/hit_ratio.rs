//! `relay.hit_ratio`: hit ratios of the eviction policies, simulated with the cache index and no
//! disk.
//!
//! Requests follow a Zipf distribution with exponent 1.0 over 100,000 shards of 1 MiB. The seed is
//! fixed, so all policies get the same requests. The first half fills the cache and is not counted.

use crate::{Failure, Outcome, Outcomes};
use nsn_relay::{
    BlobId,
    cache::{Bounds, Index, PolicyKind, TouchResult},
};
use serde_json::json;

const SHARDS: u32 = 100_000;
const SHARD_LEN: u32 = 1 << 20;
/// Disk space of a shard with its outboard, in whole blocks.
const ON_DISK: u64 = (1 << 20) + 4096;

/// Seed of the policy's frequency counters. Another seed changes the results by some hundredths of
/// a point.
const SEED: u64 = 1;

/// Number of requests after a disturbance over which its cost is measured: ten per cached shard.
const MEASURED_REQUESTS: usize = 100_000;

pub(crate) fn run(quick: bool) -> Outcomes {
    let requests = if quick { 500_000 } else { 8_000_000 };
    let world = World::new(requests)?;
    let half = requests / 2;
    let filled = |policy, shards| {
        let mut cache = SimulatedCache::new(policy, shards);
        cache.play(&world, 0..half, 0);
        cache
    };
    let policies = [PolicyKind::Frequency, PolicyKind::Lru];
    let undisturbed =
        |shards| policies.map(|policy| filled(policy, shards).play(&world, half..requests, 0));
    let [frequency, lru] = undisturbed(SHARDS / 10);
    let [frequency_quarter, lru_quarter] = undisturbed(SHARDS / 4);

    let after = half..half + MEASURED_REQUESTS;
    // A scan: every shard once, in order.
    let [frequency_loss, lru_loss] = policies.map(|policy| {
        let mut scanned = filled(policy, SHARDS / 10);
        scanned.scan(&world);
        filled(policy, SHARDS / 10).play(&world, after.clone(), 0)
            - scanned.play(&world, after.clone(), 0)
    });
    // A sudden change of the popular shards.
    let changed = |policy| filled(policy, SHARDS / 10).play(&world, after.clone(), SHARDS / 2);

    Ok(vec![
        Outcome {
            bench: "relay.hit_ratio",
            value: frequency - lru,
            unit: "points above LRU",
            better: "higher",
            target: Some(7.0),
            detail: json!({
                "percent": frequency,
                "lru_percent": lru,
                "best_possible_percent": world.best(SHARDS / 10),
                "requests": requests - half,
                "after_other_shards_became_popular": {
                    "requests": MEASURED_REQUESTS,
                    "percent": changed(PolicyKind::Frequency),
                    "lru_percent": changed(PolicyKind::Lru),
                },
            }),
        },
        Outcome {
            bench: "relay.hit_ratio.scan",
            value: frequency_loss,
            unit: "points lost",
            better: "lower",
            target: Some(3.0),
            detail: json!({
                "lru": lru_loss,
                "over_requests": MEASURED_REQUESTS,
                "scanned": SHARDS,
            }),
        },
        Outcome {
            bench: "relay.hit_ratio.quarter",
            value: frequency_quarter,
            unit: "percent",
            better: "higher",
            target: Some(84.0),
            detail: json!({
                "lru_percent": lru_quarter,
                "best_possible_percent": world.best(SHARDS / 4),
            }),
        },
    ])
}

/// The shards and the sequence of requests.
struct World {
    ids: Vec<BlobId>,
    requests: Vec<u32>,
    /// Cumulative share of requests, by rank of the shard.
    shares: Vec<f64>,
}

impl World {
    fn new(requests: usize) -> Result<Self, Failure> {
        let mut sum = 0.0;
        let mut shares: Vec<f64> = (1..=SHARDS)
            .map(|rank| {
                sum += 1.0 / f64::from(rank);
                sum
            })
            .collect();
        for share in &mut shares {
            *share /= sum;
        }
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let drawn = (0..requests).map(|_| {
            let point = uniform(&mut state);
            u32::try_from(shares.partition_point(|share| *share < point))
        });
        let requests = drawn.collect::<Result<_, _>>()?;
        let ids = (0..SHARDS).map(|n| BlobId::of(&n.to_le_bytes())).collect();
        Ok(Self { ids, requests, shares })
    }

    /// Share of requests for the `shards` most popular shards, in percent: the best possible hit
    /// ratio.
    fn best(&self, shards: u32) -> f64 {
        let last = usize::try_from(shards).ok().and_then(|shards| shards.checked_sub(1));
        last.and_then(|last| self.shares.get(last)).map_or(0.0, |share| share * 100.0)
    }

    fn id(&self, shard: u32) -> Option<BlobId> {
        self.ids.get(usize::try_from(shard % SHARDS).ok()?).copied()
    }
}

/// A random number from 0 to 1 by splitmix64, which gives the same sequence on every platform.
fn uniform(state: &mut u64) -> f64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^= mixed >> 31;
    let [a, b, c, d, ..] = mixed.to_le_bytes();
    f64::from(u32::from_le_bytes([a, b, c, d])) / f64::from(u32::MAX)
}

/// A simulated cache.
struct SimulatedCache(Index);

impl SimulatedCache {
    fn new(policy: PolicyKind, shards: u32) -> Self {
        let capacity = u64::from(shards) * ON_DISK;
        let bounds = Bounds { capacity, entries: usize::MAX, pinned: 0, ttl: 0 };
        Self(Index::new(bounds, policy, SEED))
    }

    /// Plays a range of the requests, with the shard numbers shifted by `shift`. Returns the hit
    /// ratio in percent.
    fn play(&mut self, world: &World, range: std::ops::Range<usize>, shift: u32) -> f64 {
        let requests = world.requests.get(range).unwrap_or_default();
        let ids = requests.iter().filter_map(|shard| world.id(shard + shift));
        let hits: u32 = ids.map(|id| u32::from(self.request(id))).sum();
        f64::from(hits) * 100.0 / u32::try_from(requests.len()).map_or(f64::NAN, f64::from)
    }

    fn scan(&mut self, world: &World) {
        for id in &world.ids {
            self.request(*id);
        }
    }

    /// Requests a shard. A miss is admitted as in the real cache. Returns whether it was a hit.
    fn request(&mut self, id: BlobId) -> bool {
        if matches!(self.0.touch(id, 0), TouchResult::Hit(_)) {
            return true;
        }
        self.0.record_request(id);
        if let Ok(victims) = self.0.reserve(id, SHARD_LEN, 0) {
            self.0.commit(id, SHARD_LEN, 0, !victims.is_empty());
        }
        false
    }
}
