//! What an operator has to know of the overview, as problems and as the metrics `nsn_network_*`.

use nsn_base::Problems;
use nsn_overview::{Component, Copies, MissingCopies, Overview, age};
use prometheus_endpoint::{Gauge, GaugeVec, Opts, PrometheusError, Registry, U64, register};

/// Kinds of [`Problems`].
const SCORE_FALLEN: &str = "score_fallen";
const COPIES_MISSING: &str = "copies_missing";

/// Metrics of the overview.
pub(crate) struct Metrics {
    nodes_down: Gauge<U64>,
    lacking_copies: Gauge<U64>,
    contents: GaugeVec<U64>,
    copies_unknown: Gauge<U64>,
    ending: Gauge<U64>,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> Result<Self, PrometheusError> {
        let gauge = |name, help| register(Gauge::new(name, help)?, registry);
        let contents = Opts::new(
            "nsn_network_contents",
            "Registered contents that are lost, arriving, undelivered or unknown",
        );
        let metrics = Self {
            nodes_down: gauge(
                "nsn_network_nodes_down",
                "Bound nodes that are unreachable, drained, paused or graylisted",
            )?,
            lacking_copies: gauge(
                "nsn_network_contents_lacking_copies",
                "Registered contents with fewer whole copies than are paid for",
            )?,
            contents: register(GaugeVec::new(contents, &["state"])?, registry)?,
            copies_unknown: gauge(
                "nsn_network_copies_unknown",
                "1 while further contents may lack copies, else 0",
            )?,
            ending: gauge(
                "nsn_network_contents_ending",
                "Registered contents whose rent ends within eight weeks",
            )?,
        };
        metrics.copies_unknown.set(1);
        Ok(metrics)
    }
}

pub(super) fn report(overview: &Overview, problems: &Problems, metrics: &Metrics) {
    let missing = &overview.missing_copies;
    metrics.nodes_down.set(overview.nodes.iter().filter(|it| it.state.is_down() && !it.is_removed).count() as u64);
    metrics.lacking_copies.set(missing.count.into());
    metrics.copies_unknown.set(missing.is_incomplete.into());
    // No problem is reported for these, since released commands and alerts would take a new kind for a fault.
    metrics.ending.set(overview.ending_rent.count.into());
    let MissingCopies { lost, arriving, undelivered, unknown, .. } = *missing;
    for (state, count) in
        [("lost", lost), ("arriving", arriving), ("undelivered", undelivered), ("unknown", unknown)]
    {
        metrics.contents.with_label_values(&[state]).set(count.into());
    }

    match missing.worst.first() {
        Some(Copies { content_id, available, paid, .. }) => problems.report(
            COPIES_MISSING,
            format!("{missing}: {content_id} has {available} of {paid}"),
            "start the storage nodes that `nsn-node network status` shows as down, or add one of another account; `nsn-node content nodes ID` shows which ones lack a film, and a lost film needs its file again",
        ),
        None => problems.clear(COPIES_MISSING),
    }

    let account = overview.own_account.as_ref().and_then(|it| overview.accounts.get(it));
    match account.and_then(|account| account.changes.open_loss(overview.made_ms)) {
        Some(loss) => problems.report(
            SCORE_FALLEN,
            format!("a score of this node's account fell {} ago ({loss})", age(loss.at_ms, overview.made_ms)),
            match loss.component {
                Component::Director => "check the applications that the account's nodes work for; only their referee or root raises this score",
                _ => "check all nodes of the account with `nsn-node network status`; the score rises again while they work",
            },
        ),
        None => problems.clear(SCORE_FALLEN),
    }
}
