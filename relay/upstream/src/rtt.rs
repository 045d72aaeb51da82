//! Round-trip times to super-nodes.

use super::{Source, Upstream};
use crate::directory::SuperNode;
use std::{collections::HashSet, time::Duration};
use tokio::time::timeout;

impl Upstream {
    /// At most `max` super-nodes with a known region, configured ones first. Empty if the directory
    /// lookup fails.
    pub(crate) async fn super_nodes(&self, max: usize) -> Vec<SuperNode> {
        let configured = self.super_nodes.iter().map(|source| source.peer).collect();
        let lookup = self.search.directory.super_nodes(configured, max);
        let mut nodes = match timeout(self.config.directory_timeout, lookup).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => {
                tracing::debug!(target: "nsn::shards", %error, "super-node lookup failed");
                return Vec::new();
            }
            Err(_) => return Vec::new(),
        };
        let mut seen = HashSet::from([self.search.local_peer]);
        nodes.retain(|node| seen.insert(node.source.peer));
        let configured = |peer| self.super_nodes.iter().find(|source| source.peer == peer);
        nodes.sort_by_key(|node| configured(node.source.peer).is_none());
        nodes.truncate(max);
        // The configured addresses replace those of the service record.
        for node in &mut nodes {
            if let Some(source) = configured(node.source.peer) {
                node.source = source.clone();
            }
        }
        nodes
    }

    /// Measures round trips to a source with up to `samples` sequential requests, each within
    /// `within`. Stops at the first one that fails.
    pub(crate) async fn round_trips(
        &self,
        source: &Source,
        samples: usize,
        within: Duration,
    ) -> Vec<Duration> {
        // Measures over QUIC if available, since viewers of the region use it.
        let Some(&path) = self.connector.available_paths(source).first() else { return Vec::new() };
        let mut round_trips = Vec::with_capacity(samples);
        while round_trips.len() < samples
            && let Some(took) = self.round_trip(source, path, within).await
        {
            round_trips.push(took);
        }
        round_trips
    }
}
