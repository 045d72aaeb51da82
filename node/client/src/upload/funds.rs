//! What the account of the upload worker has, and what it needs. The worker and `doctor` reckon alike.

use nsn_overview::WARNING_WEEKS;
use nsn_runtime::{AccountId, Balance, catalogue::State};

use crate::{
    Error,
    catalogue::{Films, Terms},
    tx::Chain,
};

/// A film is renewed when fewer whole weeks are paid for: one week before `doctor` would warn of its end.
pub(super) const MIN_PAID_WEEKS: u32 = WARNING_WEEKS + 1;

/// Weeks before a renewal from which its rent is kept back from new films.
pub(crate) const RESERVED_WEEKS: u32 = 4;

/// The deposits for a film and for its link with the longest description, in deposits of a content.
const MAX_DEPOSITS: Balance = 5;

/// The money of the worker's account.
pub(crate) struct Funds {
    pub(crate) account: AccountId,
    pub(crate) balance: Balance,
    /// The rent that falls due within [`RESERVED_WEEKS`].
    pub(crate) renewals: Balance,
    /// The most deposits for one more film.
    pub(crate) deposits: Balance,
    /// What always stays for the fees of removals.
    pub(crate) reserve: Balance,
}

impl Funds {
    /// Reads those of a worker that pays `weeks` ahead.
    pub(crate) async fn read(
        chain: &Chain,
        account: &AccountId,
        weeks: u32,
    ) -> Result<Self, Error> {
        let terms = Terms::read(chain).await?;
        let last_week = terms.next_week() + RESERVED_WEEKS;
        let films = Films::read(chain, account).await?.all;

        let renewals = films
            .iter()
            .map(|film| &film.content)
            .filter(|content| content.state == State::Active)
            .filter(|content| {
                terms.renewal(content, last_week + MIN_PAID_WEEKS.min(weeks)).is_some()
            })
            .filter_map(|content| terms.renewal(content, last_week + weeks))
            .fold(0, |sum: Balance, (_, rent)| sum.saturating_add(rent));

        let (balance, _) = chain.account(account).await?;
        let deposit = chain.deposits().content;
        Ok(Self {
            account: account.clone(),
            balance,
            renewals,
            deposits: deposit.saturating_mul(MAX_DEPOSITS),
            reserve: deposit,
        })
    }
}
