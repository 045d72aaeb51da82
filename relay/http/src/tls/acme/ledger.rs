//! The recent orders, which limit further ones. It has no clock and no I/O.
//!
//! Let's Encrypt issues five certificates a week for the same names. A node that loses each one, or is restarted in a
//! loop, must not use them up.

use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

/// Certificates for one subject that count at a time: the present one, and one replacement.
const MAX_CERTIFICATES: usize = 2;

/// Longest time for which a certificate counts.
const WEEK: Duration = Duration::from_hours(7 * 24);

/// Orders without a certificate in an hour. The pauses of a running node allow six.
const MAX_FAILURES: usize = 10;
const HOUR: Duration = Duration::from_hours(1);

/// The orders that still count, oldest first.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    orders: Vec<OrderRecord>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct OrderRecord {
    /// The ACME server and the names.
    subject: String,
    placed_at: SystemTime,
    /// How long its certificate counts; `None` if it cannot have one.
    counts_for: Option<Duration>,
    /// Set until its certificate is saved.
    pub(super) receipt: Option<Receipt>,
}

/// What is needed to download and use the certificate of an order again.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) url: String,
    /// The private key, in PEM.
    pub(super) key: String,
}

impl Ledger {
    /// Records an order, or returns the time until one is allowed.
    pub(super) fn place(&mut self, subject: &str, now: SystemTime) -> Result<(), Duration> {
        for order in &mut self.orders {
            order.placed_at = order.placed_at.min(now);
        }
        self.orders.retain(|order| !order.time_left(now).is_zero());

        for (has_certificate, max) in [(true, MAX_CERTIFICATES), (false, MAX_FAILURES)] {
            let counted = self.orders.iter().filter(|order| {
                order.subject == subject && order.counts_for.is_some() == has_certificate
            });
            if counted.clone().count() >= max {
                return Err(counted.map(|order| order.time_left(now)).min().unwrap_or_default());
            }
        }

        let subject = subject.to_owned();
        self.orders.push(OrderRecord { subject, placed_at: now, counts_for: None, receipt: None });
        Ok(())
    }

    pub(super) fn last(&mut self, subject: &str) -> Option<&mut OrderRecord> {
        self.orders.iter_mut().rfind(|order| order.subject == subject)
    }
}

impl OrderRecord {
    /// Records that the server is about to be asked for the certificate.
    pub(super) fn set_finalizing(&mut self, receipt: Receipt) {
        self.counts_for = Some(WEEK);
        self.receipt = Some(receipt);
    }

    /// Records that the server has certainly issued nothing.
    pub(super) fn set_failed(&mut self) {
        self.counts_for = None;
        self.receipt = None;
    }

    /// Records that its certificate is due for renewal after `used_for`. Some servers issue them for hours.
    pub(super) fn set_issued(&mut self, used_for: Duration) {
        self.counts_for = Some(used_for.min(WEEK));
    }

    fn time_left(&self, now: SystemTime) -> Duration {
        let age = now.duration_since(self.placed_at).unwrap_or_default();
        self.counts_for.unwrap_or(HOUR).saturating_sub(age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    /// The hours of two weeks in which a node gets a certificate, if it orders one every `interval` hours.
    fn issues(interval: usize, used_for: Duration) -> Vec<u32> {
        let mut ledger = Ledger::default();
        let orders = |hour: &u32| {
            let is_placed = ledger.place("a", UNIX_EPOCH + *hour * HOUR).is_ok();
            ledger.last("a").unwrap().set_issued(used_for);
            is_placed
        };
        (0..14 * 24).step_by(interval).filter(orders).collect()
    }

    #[test]
    fn lost_certificates_are_replaced_twice_a_week() {
        assert_eq!(issues(1, 9 * WEEK), [0, 1, 168, 169]);
    }

    #[test]
    fn short_certificates_are_renewed_in_time() {
        assert_eq!(issues(6, 6 * HOUR).len(), 14 * 4);
    }

    #[test]
    fn failures_count_for_an_hour_and_for_their_names() {
        let mut ledger = Ledger::default();
        let placed = (0..20).filter(|_| ledger.place("a", UNIX_EPOCH).is_ok()).count();
        assert_eq!(placed, MAX_FAILURES);
        assert_eq!(ledger.place("b", UNIX_EPOCH), Ok(()));
        assert_eq!(ledger.place("a", UNIX_EPOCH + HOUR), Ok(()));
    }
}
