//! Busy sources: which source a relay asks instead, and when it asks the busy one again.

use super::{
    scripted::{Reply, Step, serving},
    world::{Node, ScriptedServer, TIMEOUTS, blob, config, get_as, raw, until, without_hedges},
};
use crate::{
    Source,
    wire::{Priority, send_request},
};

fn less_reputed(server: &ScriptedServer) -> Source {
    Source { seeder_score: None, ..server.source.clone() }
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_source_is_asked_last() {
    let blobs: Vec<_> = (8000..8004).map(|seed| blob(50_000, seed)).collect();
    let best = ScriptedServer::of(&blobs, |get, reply| match get.nth {
        1 => Reply::busy(60_000, vec![]),
        _ => reply,
    });
    let other = serving(&blobs);
    let relay = Node::relay_of([best.source.clone(), less_reputed(&other)], without_hedges()).await;
    let viewer = relay.viewer().await;
    let mut counts = Vec::new();
    for (id, bytes) in &blobs {
        assert!(viewer.fetch(*id).await.unwrap().0 == *bytes);
        counts.push([&best, &other].map(|source| source.priorities().len()));
    }
    assert_eq!(counts, [[1, 0], [2, 1], [2, 2], [2, 3]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_refused_a_prefetch_is_asked_again() {
    let (id, bytes) = blob(50_000, 8010);
    let blobs = [(id, bytes.clone())];
    let best = ScriptedServer::of(&blobs, |get, reply| match get.priority {
        Priority::Prefetch => Reply::busy(60_000, vec![]),
        _ => reply,
    });
    let other = ScriptedServer::of(&blobs, |_, reply| reply.after(Step::Silence));
    let relay = Node::relay_of([best.source.clone(), less_reputed(&other)], config()).await;
    let connection = raw(&relay).await;
    let request = get_as(Priority::Prefetch, id, None);
    let prefetch = tokio::spawn(async move { send_request(&connection, &request, TIMEOUTS).await });
    until(|| !other.priorities().is_empty()).await;
    assert_eq!(best.priorities(), [(id, Priority::Prefetch)]);
    assert!(relay.viewer().await.fetch(id).await.unwrap().0 == bytes);
    assert_eq!(best.priorities(), [(id, Priority::Prefetch), (id, Priority::Play)]);
    prefetch.await.unwrap().unwrap();
}
