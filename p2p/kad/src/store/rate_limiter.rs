//! Rate limits of incoming records: a token bucket per provider.
//!
//! A provider has an entry until its bucket is full again. When the table is full, all providers
//! without an entry share one bucket: a flood from new keys gets the rate of one provider and
//! evicts no entry.

use super::{ProviderRank, StoreLimits};
use crate::{
    OverlayKey,
    token_bucket::{TokenBucket, TokenRate},
};
use std::{collections::HashMap, time::Instant};

/// The token buckets of all providers.
#[derive(Debug)]
pub(super) struct ProviderRateLimiter {
    unbound: TokenRate,
    bound: TokenRate,
    max: usize,
    providers: HashMap<OverlayKey, TokenBucket>,
    shared: TokenBucket,
}

impl ProviderRateLimiter {
    pub(super) fn new(limits: &StoreLimits) -> Self {
        Self {
            unbound: TokenRate::per_second(limits.rate, limits.burst),
            bound: TokenRate::per_second(limits.bound_rate, limits.bound_burst),
            max: limits.rates,
            providers: HashMap::new(),
            shared: TokenBucket::default(),
        }
    }

    /// Takes a token for a record of the provider. Returns whether there was one.
    pub(super) fn take(&mut self, provider: &OverlayKey, rank: ProviderRank, now: Instant) -> bool {
        let rate = if rank == ProviderRank::Bound { self.bound } else { self.unbound };
        if let Some(bucket) = self.providers.get_mut(provider) {
            return bucket.try_take(rate, now);
        }
        if self.providers.len() < self.max {
            return self.providers.entry(*provider).or_default().try_take(rate, now);
        }
        self.shared.try_take(self.unbound, now)
    }

    /// Removes the entries whose buckets are full again.
    pub(super) fn expire(&mut self, now: Instant) {
        self.providers.retain(|_, bucket| !bucket.is_full(now));
        self.providers.shrink_to(2 * self.providers.len());
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.providers.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn rates(max: usize) -> ProviderRateLimiter {
        ProviderRateLimiter::new(&StoreLimits {
            rate: 10,
            burst: 20,
            bound_rate: 100,
            bound_burst: 200,
            rates: max,
            ..StoreLimits::default()
        })
    }

    fn taken(rates: &mut ProviderRateLimiter, n: u8, rank: ProviderRank, now: Instant) -> usize {
        (0..1000).filter(|_| rates.take(&[n; 32], rank, now)).count()
    }

    #[test]
    fn provider_gets_a_burst_then_its_rate() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let mut rates = rates(10);
        assert_eq!(taken(&mut rates, 1, ProviderRank::Unbound, now), 20);
        assert_eq!(taken(&mut rates, 1, ProviderRank::Unbound, now + second), 10);
        assert_eq!(taken(&mut rates, 2, ProviderRank::Bound, now), 200);
        assert_eq!(taken(&mut rates, 2, ProviderRank::Bound, now + second), 100);
        rates.expire(now + 2 * second);
        assert_eq!(rates.len(), 2);
        rates.expire(now + 10 * second);
        assert_eq!(rates.len(), 0);
    }

    #[test]
    fn providers_beyond_the_limit_share_one_bucket() {
        let now = Instant::now();
        let mut rates = rates(2);
        let all: usize = (0..100).map(|n| taken(&mut rates, n, ProviderRank::Unbound, now)).sum();
        assert_eq!((all, rates.len()), (60, 2));
        assert_eq!(taken(&mut rates, 0, ProviderRank::Unbound, now + Duration::from_secs(1)), 10);
    }
}
