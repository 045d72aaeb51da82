//! Hourly prefetch budgets per account. No I/O.
//!
//! Bytes are counted in slots of five minutes. The budget applies to the sum of the 13 slots that
//! the last hour overlaps, so an account never exceeds it in any period of one hour.

use super::AccountId;
use lru::LruCache;
use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

const SLOT: Duration = Duration::from_secs(300);

/// Maximum slots that an hour overlaps.
const SLOTS: usize = 13;

/// Bytes prefetched for one account.
#[derive(Clone, Copy, Debug, Default)]
struct HourlyUsage {
    /// By slot, the newest first.
    bytes: [u64; SLOTS],
    /// The newest slot in use.
    slot: u64,
}

impl HourlyUsage {
    /// Clears the slots that are more than an hour older than `slot`.
    fn advance(&mut self, slot: u64) {
        for _ in 0..slot.saturating_sub(self.slot).min(SLOTS as u64) {
            self.bytes.rotate_right(1);
            self.bytes[0] = 0;
        }
        self.slot = self.slot.max(slot);
    }

    fn add(&mut self, bytes: u64) {
        self.bytes[0] = self.bytes[0].saturating_add(bytes);
    }

    fn sum(&self) -> u64 {
        self.bytes.iter().fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }
}

/// Remaining prefetch budgets.
pub(super) struct AccountBudgets {
    /// Budget per account and hour, in bytes.
    max_bytes: u64,
    start: Instant,
    /// Accounts with usage within the last hour; none is evicted earlier. At most `warm.accounts`
    /// entries of about 250 bytes.
    usage: LruCache<AccountId, HourlyUsage>,
}

impl AccountBudgets {
    pub(super) fn new(max_bytes: u64, capacity: usize, now: Instant) -> Self {
        let size = NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN);
        Self { max_bytes, start: now, usage: LruCache::sparse(size) }
    }

    /// Takes `bytes` from an account's budget, if enough is left.
    pub(super) fn take(&mut self, account: AccountId, bytes: u64, now: Instant) -> bool {
        let slot = self.slot(now);
        self.expire(slot);
        if !self.usage.contains(&account) && self.usage.len() >= self.usage.cap().get() {
            return false;
        }
        let mut usage = self.usage.peek(&account).copied().unwrap_or_default();
        usage.advance(slot);
        let allowed = usage.sum().saturating_add(bytes) <= self.max_bytes;
        if allowed {
            usage.add(bytes);
            self.usage.put(account, usage);
        }
        allowed
    }

    /// Charges an account for bytes that were fetched beyond what it was granted.
    pub(super) fn charge(&mut self, account: AccountId, bytes: u64, now: Instant) {
        let slot = self.slot(now);
        // An account is charged only after a grant within the last hour, so it is in the table.
        if let Some(usage) = self.usage.get_mut(&account) {
            usage.advance(slot);
            usage.add(bytes);
        }
    }

    fn slot(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.start).as_secs() / SLOT.as_secs()
    }

    /// Removes accounts without usage within the last hour.
    fn expire(&mut self, slot: u64) {
        let is_expired = |usage: &HourlyUsage| slot.saturating_sub(usage.slot) >= SLOTS as u64;
        while self.usage.peek_lru().is_some_and(|(_, usage)| is_expired(usage)) {
            self.usage.pop_lru();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn account(n: u8) -> AccountId {
        AccountId([n; 32])
    }

    #[test]
    fn budget_is_enforced_per_hour() {
        let start = Instant::now();
        let mut accounts = AccountBudgets::new(100, 10, start);
        let mut take = |n, bytes, after| accounts.take(account(n), bytes, start + after);
        let late = Duration::from_secs(299);
        assert!(take(1, 60, late) && !take(1, 41, late) && take(1, 40, late));
        assert!(take(2, 100, late), "each has its own");
        assert!(!take(1, 1, HOUR), "within the hour");
        assert!(take(1, 100, HOUR + SLOT));
    }

    #[test]
    fn charged_bytes_count_towards_the_budget() {
        let now = Instant::now();
        let mut accounts = AccountBudgets::new(100, 10, now);
        assert!(accounts.take(account(1), 10, now));
        accounts.charge(account(1), 1_000_000, now);
        assert!(!accounts.take(account(1), 1, now));
        assert!(accounts.take(account(1), 1, now + HOUR + SLOT));
    }

    #[test]
    fn full_table_evicts_no_active_account() {
        let now = Instant::now();
        let mut accounts = AccountBudgets::new(100, 2, now);
        let mut take = |n, after| accounts.take(account(n), 100, now + after);
        assert!(take(1, Duration::ZERO) && take(2, Duration::ZERO));
        assert!(!take(3, Duration::ZERO) && !take(1, Duration::ZERO));
        assert!(take(3, HOUR + SLOT));
        assert_eq!(accounts.usage.len(), 1);
    }

    proptest! {
        #[test]
        fn budget_holds_in_any_hour(
            steps in prop::collection::vec((0u64..1200, 1u64..60), 1..200),
        ) {
            let start = Instant::now();
            let mut accounts = AccountBudgets::new(100, 4, start);
            let mut now = start;
            let mut taken: Vec<(Instant, u64)> = Vec::new();
            for (secs, bytes) in steps {
                now += Duration::from_secs(secs);
                if accounts.take(account(1), bytes, now) {
                    taken.push((now, bytes));
                }
                let within = taken.iter().filter(|(at, _)| now - *at < HOUR);
                prop_assert!(within.map(|(_, bytes)| bytes).sum::<u64>() <= 100);
            }
        }
    }
}
