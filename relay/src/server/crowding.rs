//! Reports an address from which most requests come. Mostly that is a reverse proxy which is not known
//! as one, and all of its viewers share the limits of a single one.

use super::Shared;
use crate::quota::ClientId;
use nsn_base::Problems;
use std::{sync::Arc, time::Duration};
use tokio::time::interval;

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Running requests from one address that a household does not reach.
const MIN_REQUESTS: usize = 50;

const PROBLEM: &str = "most_viewers_at_one_address";

/// Whether `requests` of `total` running ones are too many for one address.
fn is_crowded(requests: usize, total: usize) -> bool {
    requests >= MIN_REQUESTS && requests.saturating_mul(2) > total
}

/// Updates the problem until dropped.
pub(super) async fn watch(shared: Arc<Shared>, problems: Problems) {
    let mut checks = interval(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        match shared.admission.requests.busiest() {
            Some((ClientId::Address(addr), requests, total)) if is_crowded(requests, total) => {
                problems.report(
                    PROBLEM,
                    format!(
                        "{requests} of {total} requests come from {addr}, and share the limits of one \
                         viewer"
                    ),
                    "if that is a reverse proxy, let it send X-Forwarded-For, and add its address to \
                     trusted_proxies in [http]",
                );
            }
            _ => problems.clear(PROBLEM),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_many_requests_counts() {
        assert!(is_crowded(50, 99));
        assert!(!is_crowded(50, 100));
        assert!(!is_crowded(49, 49));
    }
}
