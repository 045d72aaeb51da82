//! Load shedding: prefetches are refused first, then new viewers. Viewers that were served before
//! are never refused here.
//!
//! This module only decides; it does no I/O.

use crate::{error::Refusal, wire::Priority};

/// Utilisation of the service's resources, each in percent of its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Utilization {
    /// Running requests.
    pub(super) requests: u64,
    /// Memory for response bodies.
    pub(super) memory: u64,
    /// Running fills. They limit only requests that miss.
    pub(super) fills: u64,
    /// Viewers with data to send, of those that the total rate can serve.
    pub(super) bandwidth: u64,
    /// Scheduling delay.
    pub(super) scheduling_delay: u64,
    /// Connections of other viewers. They may be idle, so this counts for new viewers only.
    pub(super) connections: u64,
}

impl Utilization {
    /// The highest of requests, memory, bandwidth and scheduling delay.
    pub(super) fn highest(self) -> u64 {
        self.requests.max(self.memory).max(self.bandwidth).max(self.scheduling_delay)
    }
}

/// Utilisation in percent at which shedding begins; 0 disables it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Thresholds {
    /// Prefetches are refused from here on.
    pub(super) prefetch: u8,
    /// Viewers that were not served yet are refused from here on.
    pub(super) viewers: u8,
}

/// Decides whether to refuse a request for a blob. `served` says whether its viewer was served
/// before.
pub(super) fn shed_refusal(
    utilization: Utilization,
    thresholds: Thresholds,
    priority: Priority,
    served: bool,
) -> Option<Refusal> {
    let highest = utilization.highest();
    let over = |percent: u64, threshold: u8| threshold > 0 && percent >= u64::from(threshold);
    if !served && over(highest.max(utilization.connections), thresholds.viewers) {
        return Some(Refusal::NewViewer);
    }
    let highest = highest.max(utilization.fills);
    (priority == Priority::Prefetch && over(highest, thresholds.prefetch))
        .then_some(Refusal::Prefetch)
}

/// `part` of `whole` in percent; 0 if `whole` is 0.
pub(super) fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

/// Percentage of the total rate in use when each of `viewers` gets `min_rate` bytes per second; 0
/// without a total.
pub(super) fn committed_percent(viewers: usize, min_rate: u64, total: u64) -> u64 {
    percent(u64::try_from(viewers).unwrap_or(u64::MAX).saturating_mul(min_rate), total)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Priority::{Play, Prefetch, Seek};

    const THRESHOLDS: Thresholds = Thresholds { prefetch: 75, viewers: 90 };

    #[test]
    fn sheds_prefetches_then_new_viewers() {
        let full = |requests| Utilization { requests, ..Utilization::default() };
        for (percent, prefetch, new) in [
            (74, None, None),
            (75, Some(Refusal::Prefetch), None),
            (89, Some(Refusal::Prefetch), None),
            (90, Some(Refusal::Prefetch), Some(Refusal::NewViewer)),
            (1000, Some(Refusal::Prefetch), Some(Refusal::NewViewer)),
        ] {
            let refusal =
                |priority, served| shed_refusal(full(percent), THRESHOLDS, priority, served);
            assert_eq!(refusal(Prefetch, true), prefetch, "{percent}");
            for priority in [Play, Seek] {
                assert_eq!(refusal(priority, true), None, "{percent}");
                assert_eq!(refusal(priority, false), new, "{percent}");
            }
        }
    }

    #[test]
    fn highest_utilization_decides() {
        for utilization in [
            Utilization { requests: 95, ..Utilization::default() },
            Utilization { memory: 95, ..Utilization::default() },
            Utilization { bandwidth: 95, ..Utilization::default() },
            Utilization { scheduling_delay: 95, ..Utilization::default() },
            Utilization { connections: 95, ..Utilization::default() },
        ] {
            assert_eq!(
                shed_refusal(utilization, THRESHOLDS, Play, false),
                Some(Refusal::NewViewer)
            );
            let prefetch = (utilization.connections == 0).then_some(Refusal::Prefetch);
            assert_eq!(shed_refusal(utilization, THRESHOLDS, Prefetch, true), prefetch);
        }
    }

    #[test]
    fn exhausted_fills_refuse_prefetches_only() {
        let full = Utilization { fills: 100, ..Utilization::default() };
        assert_eq!(shed_refusal(full, THRESHOLDS, Prefetch, true), Some(Refusal::Prefetch));
        assert_eq!(shed_refusal(full, THRESHOLDS, Play, false), None);
    }

    #[test]
    fn threshold_of_0_disables_shedding() {
        let never = Thresholds { prefetch: 0, viewers: 0 };
        let full = Utilization {
            requests: 100,
            memory: 100,
            fills: 100,
            bandwidth: 100,
            scheduling_delay: 100,
            connections: 100,
        };
        assert_eq!(shed_refusal(full, never, Prefetch, false), None);
    }

    #[test]
    fn unlimited_rate_is_never_committed() {
        assert_eq!(committed_percent(1_000_000, 125_000, 0), 0);
        assert_eq!(committed_percent(60, 125_000, 12_500_000), 60);
        assert_eq!(committed_percent(usize::MAX, u64::MAX, 1), u64::MAX);
        assert_eq!(percent(1, 0), 0);
    }
}
