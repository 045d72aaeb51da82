//! Rate limit for dials to one IP address.
//!
//! Peers report addresses of other peers. Without a limit by IP, an attacker with many keys could
//! make many nodes dial one victim continuously.

use crate::{
    AddressPolicy, Multiaddr,
    address::{SourcePrefix, ip_of},
    dial_error::DialBudgetExceeded,
};
use nsn_base::{rate_limiter::RateLimiter, token_bucket::TokenRate};
use std::time::Instant;

/// Default number of dials per IP and minute. A dial to a peer with a QUIC and a TCP address uses
/// two.
const PER_MINUTE: u32 = 10;

/// Maximum number of remembered sources; the least recently dialled are evicted. 4,096 * 100 bytes
/// = 0.4 MB. An entry is obsolete after a minute without a dial.
const SOURCES: usize = 4096;

/// Limits dials by IP (IPv6: by /64). Uses no clock.
#[derive(Debug)]
pub struct DialBudget(RateLimiter<SourcePrefix>);

impl DialBudget {
    /// Uses the configured limit. The default is [`PER_MINUTE`], or no limit if the policy allows
    /// any address, because all nodes may then share an IP.
    pub fn new(per_minute: Option<u32>, policy: AddressPolicy) -> Self {
        let default = (policy == AddressPolicy::Global).then_some(PER_MINUTE);
        Self(RateLimiter::new(per_minute.or(default).map(TokenRate::per_minute), None, SOURCES))
    }

    /// Takes one dial from the budget of the address's IP. Addresses without an IP are not limited.
    pub fn take(&mut self, addr: &Multiaddr, now: Instant) -> Result<(), DialBudgetExceeded> {
        let is_allowed = ip_of(addr).is_none_or(|ip| self.0.take(SourcePrefix::from_ip(ip), now));
        if is_allowed { Ok(()) } else { Err(DialBudgetExceeded) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const MINUTE: Duration = Duration::from_secs(60);

    fn addr(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    #[test]
    fn limit_applies_per_ip_not_per_port() {
        let now = Instant::now();
        let mut budget = DialBudget::new(None, AddressPolicy::Global);
        for port in 1..=PER_MINUTE {
            assert_eq!(budget.take(&addr(&format!("/ip4/8.8.8.8/tcp/{port}")), now), Ok(()));
        }
        assert_eq!(budget.take(&addr("/ip4/8.8.8.8/udp/1/quic-v1"), now), Err(DialBudgetExceeded));
        assert_eq!(budget.take(&addr("/ip4/8.8.8.9/tcp/1"), now), Ok(()));
        let later = now + MINUTE / PER_MINUTE;
        assert_eq!(budget.take(&addr("/ip4/8.8.8.8/tcp/1"), later), Ok(()));
        assert_eq!(budget.take(&addr("/ip4/8.8.8.8/tcp/1"), later), Err(DialBudgetExceeded));
    }

    #[test]
    fn any_policy_has_no_limit_by_default() {
        let now = Instant::now();
        let mut unlimited = DialBudget::new(None, AddressPolicy::Any);
        assert!((0..1000).all(|_| unlimited.take(&addr("/ip4/127.0.0.1/tcp/1"), now).is_ok()));
        let mut limited = DialBudget::new(Some(2), AddressPolicy::Any);
        let taken = (0..10).filter(|_| limited.take(&addr("/ip4/127.0.0.1/tcp/1"), now).is_ok());
        assert_eq!(taken.count(), 2);
        assert!((0..10).all(|_| limited.take(&addr("/memory/1"), now).is_ok()));
    }
}
