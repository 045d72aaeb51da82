//! Simulation of lookups, each by another node and for another key.

use super::{
    Scenario, Spread,
    engine::{Engine, Step},
    world::{Index, World},
};
use crate::{
    PeerId,
    dht::{
        Key,
        keyspace::Point,
        lookup::{Goal, Outcome},
        rpc::KadQuery,
    },
};
use rand::RngExt;
use serde::Serialize;
use std::{convert::Infallible, time::Duration};

/// Result of lookups for providers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LookupReport {
    /// Number of lookups.
    pub lookups: usize,
    /// Lookups that found the provider.
    pub found: usize,
    /// Sequential requests until the provider was known.
    pub hops: Spread,
    /// Requests and responses per lookup.
    pub messages: Spread,
    /// Duration of a lookup, in milliseconds.
    pub millis: Spread,
    /// Fraction of the truly closest peers that lookups for the closest peers of a key have found.
    /// Announcing a single key uses such a lookup.
    pub nearest_found: f64,
    /// Requests and responses per lookup for the closest peers.
    pub nearest_messages: Spread,
    /// Duration of a lookup for the closest peers, in milliseconds.
    pub nearest_millis: Spread,
}

impl LookupReport {
    /// Fraction of lookups that found the provider, 0 to 1.
    pub fn success(&self) -> f64 {
        self.found as f64 / self.lookups.max(1) as f64
    }
}

/// `count` times, one node announces a single key and another one looks for it.
///
/// Keys are announced before any node vanishes. With churn, the lookups start at random times
/// within twice the period in which nodes vanish. The provider and the searching node never vanish.
pub fn lookups(scenario: &Scenario, count: usize) -> LookupReport {
    let mut world = World::new(scenario, &Point::of_bytes(b""));
    let (mut found, mut nearest_found) = (0, Vec::new());
    let (mut hops, mut messages, mut millis) = (Vec::new(), Vec::new(), Vec::new());
    let (mut nearest_messages, mut nearest_millis) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let Some(provider) = world.pick() else { break };
        let Some(searcher) = world.pick_but(provider) else { break };
        let key = Key::shard(&world.rng.random());
        if let Some(announced) = announce(&mut world, scenario, provider, key) {
            nearest_found.push(announced.nearest_found);
            nearest_messages.push(announced.messages);
            nearest_millis.push(announced.took.as_secs_f64() * 1e3);
        }
        let after = scenario
            .churn
            .map_or(Duration::ZERO, |churn| churn.within.mul_f64(2.0 * world.rng.random::<f64>()));
        if let Some(ended) = find(&mut world, scenario, searcher, key, 1, after) {
            let provider = world.contact(provider).map(|contact| contact.peer);
            found += usize::from(ended.outcome.providers.first() == provider.as_ref());
            hops.push(f64::from(ended.outcome.hops));
            messages.push(ended.messages);
            millis.push(ended.took.as_secs_f64() * 1e3);
        }
    }
    LookupReport {
        lookups: count,
        found,
        hops: Spread::of(hops),
        messages: Spread::of(messages),
        millis: Spread::of(millis),
        nearest_found: Spread::of(nearest_found).mean,
        nearest_messages: Spread::of(nearest_messages),
        nearest_millis: Spread::of(nearest_millis),
    }
}

/// Result of announcing one key.
pub(super) struct Announcement {
    /// Fraction of the truly closest peers that the lookup has found.
    nearest_found: f64,
    messages: f64,
    took: Duration,
}

/// A node looks for the closest peers of a key and sends them a provider record.
pub(super) fn announce(
    world: &mut World,
    scenario: &Scenario,
    provider: Index,
    key: Key,
) -> Option<Announcement> {
    let question = KadQuery::FindNode(key.as_bytes().to_vec());
    let ended = alone(world, scenario, provider, Goal::Closest, question, Duration::ZERO)?;
    let own = world.contact(provider)?.peer;
    let nearest = world.truly_nearest(&Point::of_key(&key), scenario.dht.replication + 1);
    let nearest = nearest.into_iter().map(|contact| contact.peer).filter(|peer| *peer != own);
    let nearest: Vec<PeerId> = nearest.take(scenario.dht.replication).collect();
    let found: Vec<PeerId> = ended.outcome.closest.iter().map(|contact| contact.peer).collect();
    let known = nearest.iter().filter(|peer| found.contains(peer)).count();
    let recipients = found.iter().filter_map(|peer| world.index_of(peer)).collect::<Vec<_>>();
    for peer in recipients {
        world.store_record(peer, key, provider);
    }
    Some(Announcement {
        nearest_found: known as f64 / nearest.len().max(1) as f64,
        messages: ended.messages,
        took: ended.took,
    })
}

/// A node looks for up to `limit` providers of a key, at `after` the start of the simulation.
pub(super) fn find(
    world: &mut World,
    scenario: &Scenario,
    searcher: Index,
    key: Key,
    limit: usize,
    after: Duration,
) -> Option<CompletedLookup> {
    alone(world, scenario, searcher, Goal::Providers(limit), KadQuery::GetProviders(key), after)
}

/// A completed lookup.
pub(super) struct CompletedLookup {
    pub(super) outcome: Outcome,
    pub(super) took: Duration,
    /// Requests and responses, including those after the lookup's end.
    messages: f64,
}

/// Runs a single lookup of a node without connections.
fn alone(
    world: &mut World,
    scenario: &Scenario,
    node: Index,
    goal: Goal,
    question: KadQuery,
    after: Duration,
) -> Option<CompletedLookup> {
    let mut engine: Engine<'_, Infallible> = Engine::new(world, scenario, node, after);
    engine.begin(goal, question);
    let (outcome, took) = match engine.step()? {
        Step::Ended { outcome, took, .. } => (outcome, took),
        Step::Own(never) => match never {},
    };
    // Requests still in flight count towards the messages, although the lookup has ended.
    while engine.step().is_some() {}
    Some(CompletedLookup { outcome, took, messages: engine.messages.into() })
}
