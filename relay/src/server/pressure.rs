//! Utilisation of the service, which decides what is refused and whether background work runs.

use super::{
    Config, Shared,
    shed::{self, Thresholds, Utilization},
};
use crate::{pacing::Pacer, prefetch::Pressure};
use std::time::Duration;

/// Divisor of the idle timeout for viewers that were not served yet, while connections are scarce.
pub(super) const CROWDED_IDLE_DIVISOR: u32 = 10;

impl Shared {
    pub(super) fn utilization(&self) -> Utilization {
        let to_u64 = |requests: usize| u64::try_from(requests).unwrap_or(u64::MAX);
        let Config { max_requests, least_share, late_at_most, .. } = self.config;
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let committed =
            |pacer: &Pacer, rate| shed::committed_percent(pacer.busy(), least_share, rate);
        Utilization {
            requests: shed::percent(to_u64(self.admission.requests.used()), to_u64(max_requests)),
            memory: self.lookup.memory.used_percent(),
            fills: self.lookup.relay.as_ref().map_or(0, |relay| relay.fills.taken_percent()),
            bandwidth: committed(&self.pacer, self.pacer.total_rate())
                .max(committed(&self.uplink.pacer, self.uplink.capacity())),
            scheduling_delay: shed::percent(
                nanos(self.scheduling_delay.get()),
                nanos(late_at_most),
            ),
            connections: if self.admission.has_few_descriptors() {
                100
            } else {
                shed::percent(
                    self.viewers().saturating_sub(1).into(),
                    self.config.max_connections.into(),
                )
            },
        }
    }

    pub(super) fn thresholds(&self) -> Thresholds {
        let Config { shed_prefetch_above, shed_viewers_above, .. } = self.config;
        Thresholds { prefetch: shed_prefetch_above, viewers: shed_viewers_above }
    }

    pub(super) fn pressure(&self) -> Pressure {
        let percent =
            if self.draining.is_cancelled() { u64::MAX } else { self.utilization().highest() };
        let threshold = u64::from(self.thresholds().prefetch);
        Pressure {
            percent,
            sheds_prefetches: percent == u64::MAX || (1..=percent).contains(&threshold),
        }
    }
}
