//! The configured STUN servers with their last results.

use super::{RoundResult, StunOutcome};
use schemars::JsonSchema;
use serde::Serialize;
use std::{net::SocketAddr, time::Instant};

/// STUN server.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct StunView {
    /// Name from the configuration.
    pub server: String,
    /// Last result; null before the first request.
    pub last: Option<StunOutcome>,
    /// Reflexive address in the last response.
    pub mapped: Option<SocketAddr>,
    /// Response time, in milliseconds.
    pub took_ms: Option<u64>,
    /// Age of the result, in seconds.
    pub ago_secs: Option<u64>,
}

/// The servers. Takes 300 bytes per server.
pub(crate) struct StunServers {
    /// In the order of the configuration.
    names: Vec<String>,
    /// The last round, with the time of its end.
    last: Option<(RoundResult, Instant)>,
}

impl StunServers {
    pub(crate) fn new(names: &[String]) -> Self {
        Self { names: names.to_vec(), last: None }
    }

    /// Stores the results of a round.
    pub(crate) fn on_round(&mut self, round: &RoundResult, now: Instant) {
        self.last = Some((round.clone(), now));
    }

    /// Returns the reflexive address in the last response of each server.
    pub(crate) fn reflexive_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let results = self.last.iter().flat_map(|(round, _)| &round.report.results);
        results.filter_map(|server| server.result.ok())
    }

    /// Returns the results for the NAT status.
    pub(crate) fn views(&self, now: Instant) -> Vec<StunView> {
        let view = |(index, name): (usize, &String)| {
            let last = self.last.as_ref();
            let result = last.map(|(round, _)| {
                let addr =
                    round.addrs.get(index).copied().flatten().ok_or(StunOutcome::Unresolved)?;
                let entry = round.report.results.iter().find(|entry| entry.server == addr);
                let entry = entry.ok_or(StunOutcome::Unsent)?;
                entry.result.map(|mapped| (mapped, entry.took))
            });
            let (mapped, took) = result.and_then(Result::ok).unzip();
            StunView {
                server: name.clone(),
                last: result.map(|result| result.err().unwrap_or(StunOutcome::Answered)),
                mapped,
                took_ms: took.map(|took| u64::try_from(took.as_millis()).unwrap_or(u64::MAX)),
                ago_secs: last.map(|(_, at)| now.saturating_duration_since(*at).as_secs()),
            }
        };
        self.names.iter().enumerate().map(view).collect()
    }
}
