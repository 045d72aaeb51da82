//! Divides a node's rate limit on one topic among its users. The caller passes the time.
//!
//! A message costs the time that it takes at the node's rate. A share is a token bucket of such time, so it follows the
//! node's rate when that is bound or unbound.

use std::{
    hash::Hash,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use lru::LruCache;
use nsn_base::{
    address::SourcePrefix,
    token_bucket::{TokenBucket, TokenRate},
};
use nsn_types::AccountId;

use super::Refusal;

/// The node's rate divided by that of all users, of one IP address, and of one account.
const USERS_DIVISOR: u32 = 2;
const ADDRESS_DIVISOR: u32 = 8;
const ACCOUNT_DIVISOR: u32 = 16;

/// Number of the most recent accounts that are tracked, and of addresses. Each takes 100 bytes.
const MAX_TRACKED: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();

/// A token is a microsecond.
const TOKENS_A_SECOND: u32 = 1_000_000;

/// A user's call to send one message.
pub(super) struct Claim {
    pub(super) account: AccountId,
    /// `None` if the server does not tell it.
    pub(super) address: Option<SourcePrefix>,
    pub(super) cost: Duration,
}

/// The buckets of one topic.
pub(super) struct Shares {
    rate: TokenRate,
    users: TokenBucket,
    addresses: LruCache<SourcePrefix, TokenBucket>,
    accounts: LruCache<AccountId, TokenBucket>,
}

fn tokens(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

fn bucket_of<K: Hash + Eq>(buckets: &LruCache<K, TokenBucket>, key: &K) -> TokenBucket {
    buckets.peek(key).copied().unwrap_or_default()
}

impl Shares {
    /// `burst` is the time for which an unused share accumulates.
    pub(super) fn new(burst: Duration) -> Self {
        Self {
            rate: TokenRate::per_second(TOKENS_A_SECOND, tokens(burst)),
            users: TokenBucket::default(),
            addresses: LruCache::sparse(MAX_TRACKED),
            accounts: LruCache::sparse(MAX_TRACKED),
        }
    }

    fn wait(&self, bucket: TokenBucket, cost: Duration, now: Instant) -> Option<Duration> {
        let wait = bucket.ready_at(self.rate, tokens(cost), now) - now;
        (!wait.is_zero()).then_some(wait)
    }

    fn check_account(&self, claim: &Claim, now: Instant) -> Result<(), Refusal> {
        let account = bucket_of(&self.accounts, &claim.account);
        let own_wait = self.wait(account, claim.cost * ACCOUNT_DIVISOR, now);
        let common_wait = self.wait(self.users, claim.cost * USERS_DIVISOR, now);
        let refusal = own_wait.map(Refusal::AccountLimit).or(common_wait.map(Refusal::NodeLimit));
        refusal.map_or(Ok(()), Err)
    }

    /// Lets a message be verified, and charges its address for that. Anybody can claim an account, so that pays later.
    pub(super) fn begin(&mut self, claim: &Claim, now: Instant) -> Result<(), Refusal> {
        self.check_account(claim, now)?;
        let Some(address) = claim.address else { return Ok(()) };

        let cost = claim.cost * ADDRESS_DIVISOR;
        if let Some(wait) = self.wait(bucket_of(&self.addresses, &address), cost, now) {
            return Err(Refusal::AddressLimit(wait));
        }
        let bucket = self.addresses.get_or_insert_mut(address, TokenBucket::default);
        bucket.take(self.rate, tokens(cost), now);
        Ok(())
    }

    /// Charges the account and all users for a verified message.
    pub(super) fn take(&mut self, claim: &Claim, now: Instant) -> Result<(), Refusal> {
        self.check_account(claim, now)?;
        let bucket = self.accounts.get_or_insert_mut(claim.account.clone(), TokenBucket::default);
        bucket.take(self.rate, tokens(claim.cost * ACCOUNT_DIVISOR), now);
        self.users.take(self.rate, tokens(claim.cost * USERS_DIVISOR), now);
        Ok(())
    }

    /// Takes back all charges of a message that the node could not send.
    pub(super) fn refund(&mut self, claim: &Claim) {
        let address = claim.address.and_then(|address| self.addresses.peek_mut(&address));
        let buckets = [
            (address, ADDRESS_DIVISOR),
            (self.accounts.peek_mut(&claim.account), ACCOUNT_DIVISOR),
            (Some(&mut self.users), USERS_DIVISOR),
        ];
        for (bucket, divisor) in buckets {
            if let Some(bucket) = bucket {
                bucket.refund(self.rate, tokens(claim.cost * divisor));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The burst and the cost at an unbound node, which may send 160 messages at once.
    const BURST: Duration = Duration::from_secs(16);
    const COST: Duration = Duration::from_millis(100);

    fn claim(account: u8, address: u8) -> Claim {
        let address = Some(SourcePrefix::from_ip([192, 0, 2, address].into()));
        Claim { account: [account; 32].into(), address, cost: COST }
    }

    /// The number of claims that pass at once, and the first refusal.
    fn flood(shares: &mut Shares, now: Instant, claim_of: fn(u8) -> Claim) -> (u8, Refusal) {
        let mut results = (0..).map(|number| {
            let claim = claim_of(number);
            (number, shares.begin(&claim, now).and_then(|()| shares.take(&claim, now)))
        });
        results.find_map(|(number, result)| Some((number, result.err()?))).unwrap()
    }

    #[test]
    fn neither_an_account_nor_an_address_takes_the_share_of_others() {
        let now = Instant::now();
        let mut shares = Shares::new(BURST);
        let one_account = flood(&mut shares, now, |number| claim(255, number));
        assert_eq!(one_account, (10, Refusal::AccountLimit(COST * 16)));
        let one_address = flood(&mut shares, now, |number| claim(number, 255));
        assert_eq!(one_address, (20, Refusal::AddressLimit(COST * 8)));
        let others = flood(&mut shares, now, |number| claim(number, number));
        assert_eq!(others, (50, Refusal::NodeLimit(COST * 2)));
        assert_eq!(shares.begin(&claim(255, 255), now + COST * 16), Ok(()));
    }

    #[test]
    fn messages_that_the_node_fails_to_send_cost_nothing() {
        let now = Instant::now();
        let mut shares = Shares::new(BURST);
        for _ in 0..100 {
            shares.begin(&claim(1, 1), now).unwrap();
            shares.take(&claim(1, 1), now).unwrap();
            shares.refund(&claim(1, 1));
        }
        assert_eq!(flood(&mut shares, now, |_| claim(1, 1)).0, 10);
    }

    #[test]
    fn forged_claims_cost_only_their_address() {
        let now = Instant::now();
        let mut shares = Shares::new(BURST);
        assert_eq!((0..99).filter(|_| shares.begin(&claim(1, 1), now).is_ok()).count(), 20);
        assert_eq!(flood(&mut shares, now, |_| claim(1, 2)).0, 10);
    }
}
