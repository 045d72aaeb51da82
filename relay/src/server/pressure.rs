//! Utilisation of the service, which decides what is refused and whether background work runs.

use super::{
    Config, Shared,
    shed::{self, Thresholds, Utilization},
};
use crate::pacing::Pacer;
use std::{sync::Arc, time::Duration};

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
            requests: shed::percent(to_u64(self.requests.used()), to_u64(max_requests)),
            memory: self.lookup.memory.used_percent(),
            fills: self.lookup.relay.as_ref().map_or(0, |relay| relay.fills.taken_percent()),
            bandwidth: committed(&self.pacer, self.pacer.total_rate())
                .max(committed(&self.uplink.pacer, self.uplink.capacity())),
            scheduling_delay: shed::percent(
                nanos(self.scheduling_delay.get()),
                nanos(late_at_most),
            ),
            connections: shed::percent(
                self.viewers().saturating_sub(1).into(),
                self.config.max_connections.into(),
            ),
        }
    }

    pub(super) fn thresholds(&self) -> Thresholds {
        let Config { shed_prefetch_above, shed_viewers_above, .. } = self.config;
        Thresholds { prefetch: shed_prefetch_above, viewers: shed_viewers_above }
    }
}

/// Handle that reads the service's utilisation.
pub(crate) struct Pressure(Arc<Shared>);

impl Pressure {
    pub(super) fn of(shared: &Arc<Shared>) -> Self {
        Self(Arc::clone(shared))
    }

    /// The highest utilisation in percent; `u64::MAX` while the service drains.
    pub(crate) fn percent(&self) -> u64 {
        if self.0.draining.is_cancelled() { u64::MAX } else { self.0.utilization().highest() }
    }

    /// Whether viewers' prefetches are refused at this utilisation.
    pub(crate) fn sheds_prefetches(&self, percent: u64) -> bool {
        let Thresholds { prefetch, .. } = self.0.thresholds();
        percent == u64::MAX || (prefetch > 0 && percent >= u64::from(prefetch))
    }
}
