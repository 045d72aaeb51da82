//! Simulation of a node that announces its keys.

use super::{
    Scenario,
    engine::{Engine, Step},
    lookups::find,
    world::{Index, World},
};
use crate::dht::{
    Key, ProvideClass, SweepCounts,
    announce::Announcer,
    keyspace::Point,
    lookup::{End, Goal},
    rpc::KadQuery,
};
use rand::RngExt;
use std::time::Duration;

/// Virtual time for which the node announces.
const HORIZON: Duration = Duration::from_secs(1800);

/// Simulates a node that starts to provide `keys` keys at once. Returns its counters, and how many
/// of the first `sample` keys other nodes find afterwards.
pub fn announce(scenario: &Scenario, keys: usize, sample: usize) -> (SweepCounts, usize) {
    let mut world = World::new(scenario, &Point::of_bytes(b""));
    let keys: Vec<Key> = (0..keys).map(|_| Key::shard(&world.rng.random())).collect();
    let local = world.pick().unwrap_or_default();
    let done = run(&mut world, scenario, local, &keys);
    let after = scenario.churn.map_or(Duration::ZERO, |churn| churn.within);
    let found = keys.iter().take(sample).filter_map(|key| {
        let searcher = world.pick_but(local)?;
        find(&mut world, scenario, searcher, *key, 1, after)?.outcome.providers.pop()
    });
    (done, found.count())
}

/// Runs the announcer of a node that starts to provide these keys at once.
pub(super) fn run(
    world: &mut World,
    scenario: &Scenario,
    local: Index,
    keys: &[Key],
) -> SweepCounts {
    // An event is a peer's response to a round, or a wake-up.
    let mut engine = Engine::<Option<(u64, bool)>>::new(world, scenario, local, Duration::ZERO);
    let (mut announcer, begun) = (Announcer::new(&scenario.dht), engine.now);
    announcer.set_peers(scenario.nodes);
    for key in keys {
        // Keys above the configured limit are refused, which the counters show.
        let _ = announcer.provide(*key, ProvideClass::Kept, (begun, 0));
    }
    loop {
        if let Some(key) = announcer.next_lookup(engine.now) {
            engine.begin(Goal::Closest, KadQuery::FindNode(key.as_bytes().to_vec()));
        }
        let wakes_at = announcer.wakes_at(engine.now).filter(|at| *at < begun + HORIZON);
        wakes_at.into_iter().for_each(|at| engine.at(at, None));
        match engine.step() {
            None => return announcer.status().done,
            Some(Step::Own(None)) => {}
            Some(Step::Own(Some((round, stored)))) => {
                announcer.on_sent(round, stored, (engine.now, 0))
            }
            Some(Step::Ended { outcome, .. }) => {
                let (closest, is_complete) = (outcome.closest, outcome.end == End::Converged);
                let Some(batch) = announcer.on_closest(&closest, is_complete, engine.now) else {
                    continue;
                };
                for contact in closest {
                    let peer = engine.world.index_of(&contact.peer);
                    let reached = peer.and_then(|peer| Some((peer, engine.exchange(peer)?)));
                    let store = |peer| {
                        batch
                            .keys
                            .iter()
                            .fold(false, |_, key| engine.world.store_record(peer, *key, local))
                    };
                    let is_stored = reached.map(|(peer, _)| peer).is_some_and(store);
                    let at = reached.map_or(engine.now + scenario.dht.tell_timeout, |(_, at)| at);
                    engine.at(at, Some((batch.round, is_stored)));
                }
            }
        }
    }
}
