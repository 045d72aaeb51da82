//! Whether finality survives a change of the validators, judged at the moment of signing.
//!
//! The state shows a failed validator only after two rounds of block authors. So before a signature, the guard
//! watches the chain until enough validators have made a new block.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use nsn_runtime::{AccountId, Runtime};
use pallet_validators::Call;
use tokio::time::{Instant, sleep};

use super::seats::{Seats, lack_of_votes};
use crate::{Error, overview::read_overview, progress::Bar, tx::Chain};

/// Maximum time for which the chain is watched. If a round takes longer, the validators whose turn has not come
/// count by their earlier blocks.
const MAX_WATCH: Duration = Duration::from_secs(90);

/// Number of rounds without a block after which a validator has failed. A working one may miss one slot.
const WATCHED_ROUNDS: u32 = 2;

/// The accounts that calls add to the validators, and those that they remove.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    added: BTreeSet<AccountId>,
    removed: BTreeSet<AccountId>,
}

/// What is known of the votes of an account.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    Working,
    Failed,
    /// It worked a moment ago, and has not had its turn since.
    Unknown,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Safe,
    /// The reason.
    Harmful(String),
    /// It depends on validators whose condition is unknown.
    Open,
}

impl Change {
    /// The effect of calls in this order.
    pub(crate) fn of<'a>(calls: impl IntoIterator<Item = &'a Call<Runtime>>) -> Self {
        let mut change = Self::default();
        for call in calls {
            match call {
                Call::add { account } => {
                    change.removed.remove(account);
                    change.added.insert(account.clone());
                }
                Call::remove { account } => {
                    change.added.remove(account);
                    change.removed.insert(account.clone());
                }
                _ => {}
            }
        }
        change
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }

    /// The validators after the change.
    fn applied_to<'a>(&'a self, listed: &'a BTreeSet<AccountId>) -> BTreeSet<&'a AccountId> {
        listed.difference(&self.removed).chain(&self.added).collect()
    }
}

/// Why finality may stop after a change, by the state alone; `None` if it would not, or the node does not say.
pub(crate) async fn warning(chain: &Chain, change: &Change) -> Option<String> {
    let seats = read_seats(chain).await.ok()?;
    let future = change.applied_to(&seats.listed);
    lack_of_votes(future.iter().filter(|it| seats.is_voting(it)).count(), future.len())
}

/// Why a change would stop finality; `None` if it would not. It takes up to two rounds of block authors.
///
/// `possible` are other changes that may take effect meanwhile. Only their harmful parts count.
pub(crate) async fn objection(
    chain: &Chain,
    change: &Change,
    possible: &[Change],
) -> Result<Option<String>, Error> {
    let began = Instant::now();
    let slot = Duration::from_millis(chain.slot_ms());
    let mut first_seen = BTreeMap::new();
    let mut bar = Bar::new("checking which validators make blocks", false);
    loop {
        let watched = began.elapsed();
        let seats = read_seats(chain).await?;
        for (account, authored) in &seats.authored {
            first_seen.entry(account.clone()).or_insert(*authored);
        }

        let round = slot.saturating_mul(seats.authored.len().try_into().unwrap_or(u32::MAX));
        let without_block = condition_without_block(watched, round, slot);
        let condition = |account: &AccountId| match seats.authored.get(account) {
            _ if !seats.is_voting(account) => Condition::Failed,
            Some(authored) if first_seen.get(account) == Some(authored) => without_block,
            _ => Condition::Working,
        };
        let objection = match judge(&seats.listed, change, possible, condition) {
            Verdict::Safe => None,
            Verdict::Harmful(reason) => Some(reason),
            Verdict::Open => {
                bar.count("checking which validators make blocks");
                sleep(slot).await;
                continue;
            }
        };
        bar.finish();
        return Ok(objection);
    }
}

async fn read_seats(chain: &Chain) -> Result<Seats, Error> {
    // A node without the overlay has no overview.
    let overview = read_overview(chain.rpc()).await.unwrap_or_default();
    Seats::read(chain, &overview).await
}

/// The condition of an active validator that has made no block while the chain was watched.
fn condition_without_block(watched: Duration, round: Duration, slot: Duration) -> Condition {
    let patience = round.saturating_mul(WATCHED_ROUNDS).saturating_add(slot).min(MAX_WATCH);
    if watched < patience {
        Condition::Unknown
    } else if watched >= round.saturating_add(slot) {
        Condition::Failed
    } else {
        Condition::Working
    }
}

fn judge(
    listed: &BTreeSet<AccountId>,
    change: &Change,
    possible: &[Change],
    condition: impl Fn(&AccountId) -> Condition,
) -> Verdict {
    let is = |wanted| {
        let condition = &condition;
        move |account: &&AccountId| condition(account) == wanted
    };
    let leaving = || listed.intersection(&change.removed);
    let joining = || change.added.difference(listed);
    // Such a change only helps, even if finality stands still and needs further ones.
    if leaving().all(|it| is(Condition::Failed)(&it))
        && joining().all(|it| is(Condition::Working)(&it))
    {
        return Verdict::Safe;
    }

    let mut future = change.applied_to(listed);
    for other in possible {
        future.retain(|it| !other.removed.contains(it) || condition(it) != Condition::Working);
        future.extend(other.added.iter().filter(|it| condition(it) != Condition::Working));
    }
    let working = future.iter().copied().filter(is(Condition::Working)).count();
    let Some(reason) = lack_of_votes(working, future.len()) else { return Verdict::Safe };

    let is_open = listed.iter().chain(&change.added).any(|it| condition(it) == Condition::Unknown);
    if is_open { Verdict::Open } else { Verdict::Harmful(reason) }
}

#[cfg(test)]
mod tests {
    use super::{Condition::*, *};

    fn account(n: u8) -> AccountId {
        [n; 32].into()
    }

    fn change(added: &[u8], removed: &[u8]) -> Change {
        let added = added.iter().map(|n| Call::add { account: account(*n) });
        let removed = removed.iter().map(|n| Call::remove { account: account(*n) });
        Change::of(&added.chain(removed).collect::<Vec<_>>())
    }

    /// Judges a change of the first `listed` accounts, which have these conditions.
    fn verdict(listed: u8, conditions: &[Condition], own: &Change, possible: &[Change]) -> Verdict {
        let condition = |it: &AccountId| conditions[usize::from(<[u8; 32]>::from(it.clone())[0])];
        judge(&(0..listed).map(account).collect(), own, possible, condition)
    }

    fn is_harmful(verdict: &Verdict, text: &str) -> bool {
        matches!(verdict, Verdict::Harmful(reason) if reason.contains(text))
    }

    #[test]
    fn working_validator_stays_while_another_has_failed() {
        let removal = change(&[], &[0]);
        assert_eq!(verdict(4, &[Unknown, Working, Working, Working], &removal, &[]), Verdict::Safe);
        assert_eq!(verdict(4, &[Working, Working, Working, Unknown], &removal, &[]), Verdict::Open);
        let failed = verdict(4, &[Working, Working, Working, Failed], &removal, &[]);
        assert!(is_harmful(&failed, "2 of the future 3"));
        assert!(is_harmful(&verdict(1, &[Working], &removal, &[]), "no validator"));
    }

    #[test]
    fn helpful_changes_pass_while_finality_stands_still() {
        let conditions = [Working, Working, Failed, Failed, Working, Failed];
        for helpful in [change(&[], &[3]), change(&[4], &[]), change(&[], &[5])] {
            assert_eq!(verdict(4, &conditions, &helpful, &[change(&[], &[0])]), Verdict::Safe);
        }
        assert!(is_harmful(
            &verdict(4, &conditions, &change(&[5], &[3]), &[]),
            "2 of the future 4"
        ));
        let just_failed = [Working, Working, Failed, Unknown];
        assert_eq!(verdict(4, &just_failed, &change(&[], &[3]), &[]), Verdict::Open);
    }

    #[test]
    fn steps_and_possible_changes_count_together() {
        let conditions = [Working, Working, Working, Working, Failed];
        let one = change(&[], &[0]);
        assert_eq!(verdict(5, &conditions, &one, &[]), Verdict::Safe);
        assert!(is_harmful(
            &verdict(5, &conditions, &change(&[], &[0, 1]), &[]),
            "2 of the future 3"
        ));
        // The other call may never be executed, so its removal of the failed validator does not help.
        let other = [change(&[], &[1, 4])];
        assert!(is_harmful(&verdict(5, &conditions, &one, &other), "2 of the future 3"));
        let just_failed = [Working, Working, Working, Working, Unknown];
        assert_eq!(verdict(5, &just_failed, &one, &other), Verdict::Open);
    }

    #[test]
    fn validator_fails_only_after_its_turn() {
        let seconds = Duration::from_secs;
        for (watched, round, condition) in [
            (26, 12, Unknown),
            (27, 12, Failed),
            (89, 60, Unknown),
            (90, 60, Failed),
            (90, 300, Working),
        ] {
            assert_eq!(
                condition_without_block(seconds(watched), seconds(round), seconds(3)),
                condition
            );
        }
    }
}
