//! Reports to the operator when viewers do not get their video: responses that break off, and sources
//! that are too slow.

use crate::{
    metrics::Metrics,
    upstream::{SourceRate, Upstream},
};
use nsn_base::Problems;
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::time::interval;
use tokio_util::sync::CancellationToken;

const RESPONSES_BROKEN: &str = "responses_broken";
const SOURCE_SLOW: &str = "source_slow";

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Checks over which broken responses are counted: five minutes.
const CHECKS: usize = 60;
/// Broken responses in that time that are a problem.
const MIN_BROKEN: u64 = 3;

/// Updates both problems until `stop`.
pub(crate) async fn watch(
    upstream: Arc<Upstream>,
    metrics: Metrics,
    problems: Problems,
    stop: CancellationToken,
) {
    let mut totals = VecDeque::from([metrics.responses_broken_total.get(); CHECKS]);
    let mut checks = interval(CHECK_INTERVAL);

    while stop.run_until_cancelled(checks.tick()).await.is_some() {
        let total = metrics.responses_broken_total.get();
        totals.push_back(total);
        report_broken(total - totals.pop_front().unwrap_or(total), &problems);
        report_slow(&upstream.source_rates(), &problems);
    }

    problems.clear(RESPONSES_BROKEN);
    problems.clear(SOURCE_SLOW);
}

fn report_broken(count: u64, problems: &Problems) {
    if count < MIN_BROKEN {
        return problems.clear(RESPONSES_BROKEN);
    }
    problems.report(
        RESPONSES_BROKEN,
        format!("{count} responses to viewers broke off in the last five minutes"),
        "check the line and the sources that `nsn-node relay status` lists; the metric nsn_relay_refusals_total has the reasons",
    );
}

fn report_slow(sources: &[SourceRate], problems: &Problems) {
    let Some(SourceRate { peer_id, bytes_per_second, .. }) = sources.iter().find(|it| it.slow)
    else {
        return problems.clear(SOURCE_SLOW);
    };
    let mbit = *bytes_per_second as f64 / 125_000.0;
    problems.report(
        SOURCE_SLOW,
        format!("the source {peer_id} delivers {mbit:.1} Mbit/s, less than 1 Mbit/s for each viewer that waits for it"),
        "check this machine's downlink and that node's uplink, or raise shards.cache.capacity",
    );
}
