//! Simulation of eclipse attacks: Sybils surround a key, and other nodes look for its provider.

use super::{
    Scenario, Spread, announce,
    lookups::{CompletedLookup, find},
    world::World,
};
use crate::dht::{Key, keyspace::Point, lookup::Outcome};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Serialize;
use std::time::Duration;

/// Result of lookups for surrounded keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct EclipseReport {
    /// Number of simulated networks, each with another surrounded key.
    pub networks: usize,
    /// Number of lookups in all networks.
    pub lookups: usize,
    /// Lookups that found the honest provider.
    pub found: usize,
    /// Peers that store the honest provider record.
    pub kept_by: Spread,
    /// Providers that a successful lookup found, including Sybils.
    pub providers: Spread,
    /// Duration of a lookup, in milliseconds.
    pub millis: Spread,
}

impl EclipseReport {
    /// Fraction of lookups that found the honest provider, 0 to 1.
    pub fn success(&self) -> f64 {
        self.found as f64 / self.lookups.max(1) as f64
    }
}

/// Networks generated per network used: if an honest node is too close to the key, the available
/// Sybils cannot surround it, and another key is tried.
const DRAWN: usize = 20;

/// Simulates `networks` networks. In each, the scenario's Sybils surround a key, one honest node
/// announces it, and `lookups` other nodes search for up to `limit` providers.
pub fn eclipse(
    scenario: &Scenario,
    networks: usize,
    lookups: usize,
    limit: usize,
) -> EclipseReport {
    let mut seeds = StdRng::seed_from_u64(scenario.seed);
    let mut report = EclipseReport::default();
    let mut kept_by = Vec::new();
    let (mut providers, mut millis) = (Vec::new(), Vec::new());
    for _ in 0..networks.saturating_mul(DRAWN) {
        if report.networks == networks {
            break;
        }
        let scenario = Scenario { seed: seeds.random(), ..scenario.clone() };
        let key = Key::shard(&seeds.random());
        let mut world = World::new(&scenario, &Point::of_key(&key));
        if !world.surrounded {
            continue;
        }
        report.networks += 1;
        let Some(provider) = world.pick() else { continue };
        // As in a real node, the announcement is repeated, because Sybils drop half of the records.
        announce::run(&mut world, &scenario, provider, &[key]);
        kept_by.push(world.count_holders(&key, provider) as f64);
        let Some(honest) = world.contact(provider).map(|contact| contact.peer) else { continue };
        for _ in 0..lookups {
            let Some(searcher) = world.pick_but(provider) else { break };
            report.lookups += 1;
            let ended = find(&mut world, &scenario, searcher, key, limit, Duration::ZERO);
            let Some(CompletedLookup { outcome: Outcome { providers: found, .. }, took, .. }) =
                ended
            else {
                continue;
            };
            millis.push(took.as_secs_f64() * 1e3);
            if found.contains(&honest) {
                report.found += 1;
                providers.push(found.len() as f64);
            }
        }
    }
    report.kept_by = Spread::of(kept_by);
    report.providers = Spread::of(providers);
    report.millis = Spread::of(millis);
    report
}
