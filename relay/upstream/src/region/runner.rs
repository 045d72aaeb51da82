//! Measures the round trips to super-nodes and selects the region.

use super::{
    Config, LocalRegion,
    select::{Evaluation, RegionRtt, RegionSelector, by_region, median},
};
use crate::{Upstream, directory::SuperNode, sync::lock};
use futures::{StreamExt, stream::FuturesUnordered};
use std::sync::Arc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Repeats the measurement. One task, with one request to each super-node at a time.
pub struct Runner {
    /// Knows the super-nodes and measures the round trips.
    pub upstream: Arc<Upstream>,
    /// Receives the selected region.
    pub local_region: LocalRegion,
    /// Settings of the selection.
    pub config: Config,
}

impl Runner {
    /// Runs until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        let mut selector = RegionSelector::new(&self.config);
        let Config { every, retry, .. } = self.config;
        let measurements = async {
            let mut pause = retry;
            loop {
                pause = match self.measure_and_select(&mut selector).await {
                    Evaluation::Settled => pause.saturating_mul(2).min(every),
                    Evaluation::NoAnswer | Evaluation::Contested | Evaluation::Changed => retry,
                };
                sleep(pause).await;
            }
        };
        stop.run_until_cancelled(measurements).await;
    }

    async fn measure_and_select(&self, selector: &mut RegionSelector) -> Evaluation {
        let nodes = self.upstream.super_nodes(self.config.super_nodes).await;
        let measuring: FuturesUnordered<_> =
            nodes.into_iter().map(|node| self.measure(node)).collect();
        let rtts: Vec<_> = measuring.filter_map(std::future::ready).collect().await;
        let measured = by_region(rtts);
        let evaluation = selector.evaluate(&measured);
        let chosen = selector.chosen();
        // Set before the selection, so that its observers find the measurements it is based on.
        lock(&self.local_region.measured).clone_from(&measured);
        if let Some(nearest) = measured.iter().find(|nearest| Some(&nearest.region) == chosen) {
            self.upstream.metrics.region_round_trip_seconds.set(nearest.round_trip.as_secs_f64());
        }
        if evaluation == Evaluation::Changed
            && let Some(region) = chosen
        {
            self.upstream.metrics.region_changes_total.inc();
            tracing::info!(
                target: "nsn::shards", %region,
                "region selected: it has the super-node with the lowest round-trip time"
            );
            self.local_region.region.send_replace(Some(region.clone()));
        }
        evaluation
    }

    async fn measure(&self, node: SuperNode) -> Option<RegionRtt> {
        let Config { samples, timeout, .. } = self.config;
        let round_trips = self.upstream.round_trips(&node.source, samples, timeout).await;
        let round_trip = median(round_trips, samples);
        let outcome = if round_trip.is_some() { "answered" } else { "silent" };
        self.upstream.metrics.region_measurements_total.with_label_values(&[outcome]).inc();
        Some(RegionRtt { region: node.region, round_trip: round_trip? })
    }
}
