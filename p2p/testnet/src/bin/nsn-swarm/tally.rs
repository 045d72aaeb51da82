//! Counters that all peers of a run share.

use nsn_testnet::sim::Spread;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    mem,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Kind of error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ErrorKind {
    /// The connection failed or timed out.
    Dial,
    /// The node closed the connection before the gossip stream was open.
    Refused,
    /// The node closed the connection later.
    Closed,
    /// The outbound stream was closed or reset, but not the connection.
    Stream,
    /// The received data is not valid gossip.
    Malformed,
}

/// What the peers have done and seen in a period.
#[derive(Default, Serialize)]
pub(crate) struct Counts {
    /// Connection attempts.
    pub(crate) attempts: u64,
    /// Connections with an open gossip stream, and those of them that have ended.
    pub(crate) connects: u64,
    #[serde(skip)]
    pub(crate) ended: u64,
    /// Honest messages sent.
    pub(crate) published: u64,
    /// Misbehaving frames sent.
    pub(crate) abuse: u64,
    /// Messages received from the node.
    pub(crate) delivered: u64,
    /// Bytes of frames received.
    pub(crate) received_bytes: u64,
    /// GRAFT, PRUNE and IWANT requests received from the node; IWANT counts message ids.
    pub(crate) grafts: u64,
    pub(crate) prunes: u64,
    pub(crate) wanted: u64,
    /// Time from a message's author until a light peer received it, in milliseconds. Takes 8 bytes
    /// per delivered message until the run ends.
    #[serde(skip)]
    pub(crate) latencies: Vec<f64>,
    /// Number of errors by kind; kinds without errors are omitted.
    errors: BTreeMap<ErrorKind, u64>,
}

/// A line of output.
#[derive(Serialize)]
pub(crate) struct Line {
    /// `second` or `summary`.
    event: &'static str,
    /// Seconds since the start.
    at: f64,
    /// Number of open connections.
    connected: u64,
    #[serde(flatten)]
    counts: Counts,
    latency_ms: Spread,
}

/// Period of a line of output.
#[derive(Clone, Copy)]
pub(crate) enum Period {
    Second,
    Run,
}

/// The counts of the current second, and of the whole run.
#[derive(Default)]
pub(crate) struct Tally(Mutex<[Counts; 2]>);

impl Tally {
    fn lock(&self) -> MutexGuard<'_, [Counts; 2]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the counts of both periods.
    pub(crate) fn record(&self, change: impl Fn(&mut Counts)) {
        self.lock().iter_mut().for_each(change);
    }

    pub(crate) fn record_error(&self, kind: ErrorKind) {
        self.record(|counts| *counts.errors.entry(kind).or_default() += 1);
    }

    /// Ends a period, `at` after the start, and returns its line.
    pub(crate) fn end(&self, period: Period, at: Duration) -> Line {
        let mut both = self.lock();
        let [second, run] = &mut *both;
        let connected = run.connects.saturating_sub(run.ended);
        let (event, mut counts) = match period {
            Period::Second => ("second", mem::take(second)),
            Period::Run => ("summary", mem::take(run)),
        };
        drop(both);
        let latency_ms = Spread::of(mem::take(&mut counts.latencies));
        Line { event, at: at.as_millis() as f64 / 1e3, connected, counts, latency_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn line_contains_changes_since_the_previous_one() {
        let tally = Tally::default();
        tally.record(|counts| counts.connects += 3);
        tally.record_error(ErrorKind::Dial);
        tally.end(Period::Second, Duration::ZERO);
        tally.record(|counts| counts.connects += 2);
        tally.record(|counts| counts.ended += 1);
        tally.record_error(ErrorKind::Refused);
        let line = tally.end(Period::Second, Duration::from_millis(1500));
        assert_eq!((line.connected, line.counts.connects, line.at), (4, 2, 1.5));
        assert_eq!(json!(line)["errors"], json!({ "refused": 1 }));
    }
}
