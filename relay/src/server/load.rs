//! The load of the service, which other nodes read to choose among relays.

use super::{
    Shared,
    shed::{self, Utilization},
};
use crate::{sync::lock, wire::Priority};
use nsn_base::clock::tick;
use std::{
    collections::VecDeque,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// Load of a service that wants no new viewers. One that takes them has at most 240.
pub const FULL_LOAD: u8 = u8::MAX;

/// Load from which new viewers are better served elsewhere: 88 %.
pub const BUSY_LOAD: u8 = 224;

/// Size of the steps of the load, so that the service record changes rarely.
const STEP: u8 = 16;

/// Interval at which the sent bytes are read, and the number of readings that make a rate.
const INTERVAL: Duration = Duration::from_millis(500);
const READINGS: usize = 8;

/// Connections from which a rate that few networks have shown counts as that of the uplink. Fewer viewers
/// may have slow lines themselves.
const MIN_WITNESSES: u32 = 8;

/// Time without a response after which the viewers have left. Players fetch in bursts.
const QUIET_TIME: Duration = Duration::from_secs(30);

/// What the load depends on beside the [`Utilization`].
#[derive(Default)]
pub(super) struct LoadState {
    /// Bytes per second that were sent in the last seconds.
    sent_rate: AtomicU64,
    /// Whether the month's traffic is nearly used up.
    pub(super) is_traffic_scarce: AtomicBool,
    /// Whether it is used up.
    pub(super) is_traffic_capped: AtomicBool,
    /// When the drain begins at the latest, while the service waits for its viewers to leave.
    pub(super) drain_deadline: Mutex<Option<Instant>>,
}

impl Shared {
    /// The load, from 0 to [`FULL_LOAD`].
    pub(super) fn load(&self) -> u8 {
        let utilization = self.utilization();
        let refusal = shed::shed_refusal(utilization, self.thresholds(), Priority::Play, false);
        if refusal.is_some()
            || self.viewers() >= self.config.max_connections
            || self.is_leaving()
            || self.lookup.stores().has_failed()
            || self.load.is_traffic_scarce.load(Relaxed)
        {
            return FULL_LOAD;
        }

        let is_uplink_known = self.uplink.capacity() > 0 || self.viewers() >= MIN_WITNESSES;
        let uplink = if is_uplink_known { self.uplink.pacer.total_rate() } else { 0 };
        let used = |limit| shed::percent(self.load.sent_rate.load(Relaxed), limit);
        let limits = [self.pacer.total_rate(), uplink, self.uplink.saturation()];
        level(utilization, limits.into_iter().map(used).max().unwrap_or(0))
    }

    /// Whether the service drains, or waits for its viewers to leave.
    pub(super) fn is_leaving(&self) -> bool {
        self.draining.is_cancelled() || self.drain_deadline().is_some()
    }

    pub(super) fn drain_deadline(&self) -> Option<Instant> {
        *lock(&self.load.drain_deadline)
    }

    /// Measures the sent rate. Calls `drain` when the viewers that it waits for have left. Never returns.
    pub(super) async fn watch_load(&self, drain: impl Fn()) {
        let mut readings = VecDeque::new();
        let mut served_at = None;
        loop {
            let now = Instant::now();
            let sent = self.metrics.bytes_sent_total.get();
            let rate = readings.back().map_or(0, |(then, before): &(Instant, u64)| {
                let millis = u64::try_from((now - *then).as_millis()).unwrap_or(u64::MAX);
                sent.saturating_sub(*before).saturating_mul(1000) / millis.max(1)
            });
            readings.push_front((now, sent));
            readings.truncate(READINGS);
            self.load.sent_rate.store(rate, Relaxed);

            if rate > 0 || *self.in_flight.borrow() > 0 {
                served_at = Some(now);
            }
            let is_quiet = served_at.is_none_or(|at| now - at >= QUIET_TIME);
            if self.drain_deadline().is_some_and(|deadline| is_quiet || now >= deadline) {
                drain();
            }
            tick(INTERVAL).await;
        }
    }
}

/// The load of a service that takes new viewers. One download can use all bandwidth and still leave a
/// share for others, so the result is below [`FULL_LOAD`].
fn level(utilization: Utilization, sent_percent: u64) -> u8 {
    let Utilization { connections, bandwidth, scheduling_delay, .. } = utilization;
    let percent = connections.max(bandwidth).max(scheduling_delay).max(sent_percent);
    let exact = u8::try_from(percent.saturating_mul(255) / 100).unwrap_or(u8::MAX);
    exact / STEP * STEP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scarcest_resource_is_rounded_to_steps() {
        let idle = Utilization::default();
        let levels = [0, 6, 7, 87, 88, 100, u64::MAX].map(|sent| level(idle, sent));
        assert_eq!(levels, [0, 0, 16, 208, BUSY_LOAD, 240, 240]);

        assert_eq!(level(Utilization { connections: 51, ..idle }, 10), 128);
        assert_eq!(level(Utilization { scheduling_delay: 51, ..idle }, 10), 128);
    }
}
