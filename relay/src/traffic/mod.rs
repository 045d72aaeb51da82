//! Limits of the traffic over time: a cap for each month, and another rate at some hours.
//!
//! [`Control`] outlives the shard service, which may be restarted. Every second it adds up what was
//! sent, sets the rate of the hour, and drains the service if the month's cap is reached. Once the
//! service may serve again, [`Control::enforce`] returns, and the caller starts a new one.

mod config;
mod ledger;

pub use config::{Config, Hours};

use crate::{Metrics, Relay};
use chrono::{Local, NaiveDateTime};
use ledger::Ledger;
use nsn_base::{Problems, clock::next_tick};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    io,
    path::PathBuf,
    time::{Duration, Instant},
};
use tokio::{sync::watch, task::spawn_blocking, time::interval};
use tokio_util::sync::CancellationToken;

/// Interval at which the limits are applied.
const INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 1000 });

/// Interval at which the ledger is saved; a crash loses the bytes since then.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Share of the month's traffic that is kept for present viewers, as its divisor: 5 %.
const RESERVE_DIVISOR: u64 = 20;

/// Kinds of [`Problems`]: the month's cap is reached, and the ledger cannot be saved.
const CAPPED: &str = "traffic_cap";
const UNSAVED: &str = "traffic_unsaved";

/// The limits in effect, which can change while the service runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The limits over time.
    pub traffic: Config,
    /// Usual rate for all viewers together: `server.bytes_per_second`.
    pub bytes_per_second: u64,
    /// Rate for one viewer: `server.bytes_per_second_per_viewer`.
    pub bytes_per_second_per_viewer: u64,
}

/// The traffic of this month, and the limits that apply now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TrafficStatus")]
pub struct Status {
    /// Bytes of response bodies sent in this month.
    pub month_bytes: u64,
    /// Maximum for the month; 0 for no limit.
    pub monthly_bytes: u64,
    /// First day of the next month, such as `2027-01-01`, in the time zone of the node's machine.
    pub next_month: String,
    /// Rate limit for all viewers together at this hour, in bytes per second; 0 for no limit.
    pub bytes_per_second: u64,
    /// Whether the month's maximum is reached, so that nothing is served until the next month.
    pub capped: bool,
}

impl Status {
    /// Whether only the reserve of the month's traffic is left.
    fn is_scarce(&self) -> bool {
        let usable = self.monthly_bytes - self.monthly_bytes / RESERVE_DIVISOR;
        self.monthly_bytes > 0 && self.month_bytes >= usable
    }
}

impl Limits {
    /// What applies at the local time `now`.
    fn status(&self, ledger: &Ledger, now: NaiveDateTime) -> Status {
        let Config { monthly_bytes, hours, .. } = &self.traffic;
        let month = self.traffic.month_of(now.date());
        let next_month = month.end.to_string();
        let month_bytes = ledger.sum(month);
        Status {
            month_bytes,
            monthly_bytes: *monthly_bytes,
            next_month,
            bytes_per_second: hours.rate_at(now.time(), self.bytes_per_second),
            capped: *monthly_bytes > 0 && month_bytes >= *monthly_bytes,
        }
    }
}

/// Applies the limits to the shard service.
pub struct Control {
    file: PathBuf,
    ledger: Ledger,
    /// Bytes that the ledger has of those in the metric, which starts with the process.
    counted: u64,
    /// Whether the ledger differs from its file.
    is_changed: bool,
    metrics: Metrics,
    problems: Problems,
    status: watch::Sender<Status>,
}

impl Control {
    /// Reads what was sent before from `file`. Reports to `status`.
    pub async fn open(
        file: PathBuf,
        metrics: Metrics,
        problems: Problems,
        status: watch::Sender<Status>,
    ) -> Self {
        let path = file.clone();
        // Fails only while the node is shutting down.
        let ledger = spawn_blocking(move || Ledger::read(&path)).await.unwrap_or_default();
        Self { file, ledger, counted: 0, is_changed: false, metrics, problems, status }
    }

    /// Applies the limits to the service in `relay` until `stop`, or until a new one has to start: after a
    /// drain that the cap or the operator no longer wants, or because a store's folder was replaced.
    pub async fn enforce(
        &mut self,
        relay: watch::Receiver<Option<Relay>>,
        limits: impl Fn() -> Limits,
        stop: &CancellationToken,
    ) {
        let mut ticks = interval(INTERVAL);
        let mut saved_at = Instant::now();
        let mut has_drained = false;
        loop {
            tokio::select! {
                _ = ticks.tick() => ticks.reset_at(next_tick(INTERVAL)),
                () = stop.cancelled() => return,
            }
            let limits = limits();
            let now = Local::now().naive_local();
            self.count(now);
            let status = limits.status(&self.ledger, now);
            self.report(&status);
            let needs_restart = relay.borrow().as_ref().is_some_and(Relay::needs_restart);
            if (has_drained || needs_restart) && !status.capped {
                return;
            }
            if let Some(relay) = relay.borrow().as_ref() {
                if status.capped && !relay.shared.drain.is_cancelled() {
                    // Also a service that was restarted meanwhile. One that the operator has drained
                    // stays closed.
                    relay.drain();
                    has_drained = true;
                }
                if let Some(gateway) = relay.gateway().borrow().as_ref() {
                    gateway.set_rates(status.bytes_per_second, limits.bytes_per_second_per_viewer);
                    gateway.set_traffic_scarce(status.is_scarce());
                    gateway.set_traffic_capped(status.capped);
                }
            }
            if saved_at.elapsed() >= SAVE_INTERVAL {
                self.save().await;
                saved_at = Instant::now();
            }
        }
    }

    /// Saves what was sent until now.
    pub async fn save(&mut self) {
        self.count(Local::now().naive_local());
        if !std::mem::take(&mut self.is_changed) {
            return;
        }
        let (file, ledger) = (self.file.clone(), self.ledger.clone());
        let written = spawn_blocking(move || ledger.write(&file)).await;
        match written.map_err(io::Error::other).flatten() {
            Ok(()) => self.problems.clear(UNSAVED),
            Err(error) => {
                self.is_changed = true;
                self.problems.report(
                    UNSAVED,
                    format!("cannot save this month's traffic in {}: {error}", self.file.display()),
                    "correct this before the node restarts, or it counts less than was sent",
                );
            }
        }
    }

    /// Adds what was sent since the last call.
    fn count(&mut self, now: NaiveDateTime) {
        let sent = self.metrics.bytes_sent_total.get();
        let new = sent.saturating_sub(self.counted);
        self.counted = sent;
        if new > 0 {
            self.ledger.add(now.date(), new);
            self.is_changed = true;
        }
    }

    fn report(&self, status: &Status) {
        let Status { month_bytes, monthly_bytes, next_month, capped, .. } = status;
        self.metrics.month_sent_bytes.set(*month_bytes);
        self.metrics.month_limit_bytes.set(*monthly_bytes);
        if *capped {
            self.problems.report(
                CAPPED,
                format!(
                    "this month's traffic has reached its limit ({month_bytes} of {monthly_bytes} \
                     bytes), so the shard service serves nothing until {next_month}"
                ),
                "to serve again now, raise monthly_bytes in [shards.traffic] of the settings, and \
                 send the node SIGHUP",
            );
        } else {
            self.problems.clear(CAPPED);
        }
        self.status.send_if_modified(|current| {
            let is_new = *current != *status;
            if is_new {
                current.clone_from(status);
            }
            is_new
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::{FixedOffset, NaiveDate, TimeDelta, TimeZone as _, Utc};
    use proptest::prelude::*;

    fn limits(monthly_bytes: u64) -> Limits {
        let traffic = Config { monthly_bytes, ..Config::default() };
        Limits { traffic, bytes_per_second: 0, bytes_per_second_per_viewer: 0 }
    }

    #[test]
    fn cap_ends_with_the_month() {
        let at = |date: &str| date.parse::<NaiveDate>().unwrap().and_hms_opt(12, 0, 0).unwrap();
        let mut ledger = Ledger::default();
        ledger.add(at("2026-11-30").date(), 1000);
        ledger.add(at("2026-12-01").date(), 99);
        let capped = |ledger: &Ledger, date| limits(100).status(ledger, at(date)).capped;
        assert!(!capped(&ledger, "2026-12-01"));
        ledger.add(at("2026-12-20").date(), 1);
        assert!(capped(&ledger, "2026-12-20") && capped(&ledger, "2026-12-31"));
        assert!(!capped(&ledger, "2027-01-01"));
        let status = limits(0).status(&ledger, at("2026-12-31"));
        assert_eq!((status.month_bytes, status.capped), (100, false));
        assert_eq!(status.next_month, "2027-01-01");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Serves for two months, in which the clocks change once by an hour. What was sent in a
        /// month exceeds the cap by less than one step.
        #[test]
        fn cap_holds_across_months_and_clock_changes(
            cap in 1u64..500,
            step in 1u64..20,
            month_begins in 1u32..=28,
            change_at in 0i64..1500,
            forward: bool,
        ) {
            let mut limits = limits(cap);
            limits.traffic.month_begins = month_begins;
            let start = Utc.with_ymd_and_hms(2026, 9, 10, 0, 30, 0).unwrap();
            let (mut ledger, mut sent) = (Ledger::default(), std::collections::BTreeMap::new());
            for hour in 0..1500 {
                let is_summer = (hour < change_at) != forward;
                let offset = FixedOffset::east_opt(if is_summer { 7200 } else { 3600 }).unwrap();
                let now = (start + TimeDelta::hours(hour)).with_timezone(&offset).naive_local();
                let status = limits.status(&ledger, now);
                let month = sent.entry(status.next_month).or_insert(0);
                prop_assert_eq!(status.month_bytes, *month);
                prop_assert_eq!(status.capped, *month >= cap);
                if !status.capped {
                    ledger.add(now.date(), step);
                    *month += step;
                }
                prop_assert!(*month < cap + step);
            }
            prop_assert!(sent.len() >= 2);
        }
    }
}
