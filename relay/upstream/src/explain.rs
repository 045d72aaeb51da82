//! Explains to operators which sources a blob would be fetched from, in which order and why.

use super::{
    Upstream,
    paths::PathView,
    rank::{Candidate, USUAL_GROUPS},
};
use crate::{content::BlobId, sync::lock};
use futures::StreamExt;
use schemars::JsonSchema;
use serde::Serialize;
use std::{net::SocketAddr, time::Instant};

/// A node that may hold a blob.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct SourceView {
    /// PeerId in base58.
    pub peer_id: String,
    /// UDP addresses of its shard service; empty if they are not public.
    pub addresses: Vec<SocketAddr>,
    /// Whether the directory or the node itself says that it holds the blob; otherwise it is asked
    /// speculatively.
    pub named: bool,
    /// `seeder` component of its reputation, 0 to 1000; null if it is not bound to an account.
    pub seeder_score: Option<u16>,
    /// Load it reports, from 0 (idle) to 255 (full); null if it reports none.
    pub load: Option<u8>,
    /// Whether a QUIC connection to it is open.
    pub connected: bool,
    /// Paths to it, the preferred one first.
    pub ways: Vec<PathView>,
    /// Whether its circuit breaker is open: it is asked only if no other source is left.
    pub breaker_open: bool,
    /// Expected time to fetch 1 MiB, in milliseconds; null if it would not be asked.
    pub expected_ms: Option<f64>,
    /// 95th percentile of the time to the first 16 KiB, in milliseconds.
    pub first_p95_ms: Option<f64>,
}

impl Upstream {
    /// The sources that a fetch of `id` would ask, in order. Waits for the directory, at most for
    /// the configured timeout.
    pub async fn explain(&self, id: BlobId) -> Vec<SourceView> {
        let found: Vec<_> = self.candidates(id).collect().await;
        let mut candidates: Vec<_> = found.into_iter().flatten().flatten().collect();
        candidates.retain(|candidate| candidate.source.peer != self.search.local_peer);
        let ranked = lock(&self.stats).rank(id, candidates.clone(), Instant::now());
        let mut views: Vec<_> = ranked
            .iter()
            .map(|ranked| SourceView {
                breaker_open: ranked.open,
                expected_ms: Some(ranked.forecast.micros(USUAL_GROUPS) / 1000.0),
                first_p95_ms: Some(ranked.forecast.first_p95().as_secs_f64() * 1000.0),
                ..self.view(&ranked.candidate)
            })
            .collect();
        for candidate in &candidates {
            let view = self.view(candidate);
            if !views.iter().any(|other| other.peer_id == view.peer_id) {
                views.push(view);
            }
        }
        views
    }

    /// View of a source that the ranking left out because its breaker is open.
    fn view(&self, candidate: &Candidate) -> SourceView {
        let Candidate { source, confirmed } = candidate;
        SourceView {
            peer_id: source.peer.to_string(),
            addresses: source.addrs.clone(),
            named: *confirmed,
            seeder_score: source.seeder_score,
            load: source.load,
            connected: self.connector.pool.open(source.peer).is_some(),
            ways: self.connector.explain(source),
            breaker_open: true,
            expected_ms: None,
            first_p95_ms: None,
        }
    }
}
