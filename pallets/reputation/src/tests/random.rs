//! Random valid and invalid calls by all origins over time, checked against the invariants.

use std::collections::{BTreeMap, BTreeSet};

use frame_support::weights::Weight;
use pallet_reputation_runtime_api::{DAYS_PER_WEEK, decayed};
use proptest::prelude::*;
use sp_runtime::{DispatchError, DispatchResult, Perbill, StateVersion};
use sp_staking::offence::{OffenceDetails, OnOffenceHandler};

use crate::{
    Call, Cause, Component, Earned, Event, Outcome, OverlayKey, PeerChange, PeerEarned,
    ScoreWriter, Scores, mock::*,
};

/// Overlay nodes and accounts in the tests. The last account has no balance.
const SEEDS: u8 = 5;
const ACCOUNTS: [AccountId; 5] = [0, 1, 2, 3, 10];

type Caller = frame_system::RawOrigin<AccountId>;

#[derive(Clone, Debug)]
enum Action {
    Bind { caller: Caller, seed: u8, proof_for: AccountId, nonce_off_by: u32 },
    Unbind { caller: Caller, seed: u8 },
    Withdraw { caller: Caller, seed: u8 },
    Record { caller: Caller, entries: Vec<(AccountId, Outcome, u16)> },
    Add { account: AccountId, component: Component, delta: i16 },
    Offence { account: AccountId },
    Blocks { count: u64, idle: Weight },
    Days { days: u64 },
}

impl Action {
    /// Performs the action. Returns `Ok` for actions that cannot fail.
    fn perform(&self) -> DispatchResult {
        match self.clone() {
            Self::Bind { caller, seed, proof_for, nonce_off_by } => {
                let nonce = Reputation::bind_nonce(&proof_for) + nonce_off_by;
                let proof = proof(seed, proof_for, nonce);
                submit(caller.into(), Call::bind_peer { key: key(seed), proof })
            }
            Self::Unbind { caller, seed } => {
                submit(caller.into(), Call::unbind_peer { key: key(seed) })
            }
            Self::Withdraw { caller, seed } => {
                submit(caller.into(), Call::withdraw { key: key(seed) })
            }
            Self::Record { caller, entries } => {
                submit(caller.into(), Call::record { entries: entries.try_into().unwrap() })
            }
            Self::Add { account, component, delta } => {
                Reputation::add(&account, component, delta, Cause::Audit);
                Ok(())
            }
            Self::Offence { account } => {
                let offender = OffenceDetails { offender: (account, ()), reporters: vec![] };
                Reputation::on_offence(&[offender], &[Perbill::one()], 0);
                Ok(())
            }
            Self::Blocks { count, idle } => {
                (0..count).for_each(|_| next_block_idle(idle));
                Ok(())
            }
            Self::Days { days } => {
                pass_days(days);
                Ok(())
            }
        }
    }

    /// Total increase of `component` that the action gives to `account`, if it succeeds.
    fn gained(&self, account: AccountId, component: Component) -> u32 {
        match self {
            Self::Record { entries, .. } => entries
                .iter()
                .filter(|(other, outcome, _)| {
                    *other == account && outcome.effect().0 == component && outcome.delta() > 0
                })
                .map(|(_, outcome, times)| {
                    outcome.delta().unsigned_abs() as u32 * u32::from(*times)
                })
                .sum(),
            Self::Add { account: other, component: changed, delta }
                if *other == account && *changed == component =>
            {
                (*delta).max(0) as u32
            }
            _ => 0,
        }
    }
}

fn action() -> impl Strategy<Value = Action> {
    let account = || prop::sample::select(&ACCOUNTS[..]);
    let caller = move || {
        prop_oneof![
            20 => account().prop_map(Caller::Signed),
            1 => Just(Caller::Root),
            1 => Just(Caller::None),
        ]
    };
    let component = || prop::sample::select(&Component::ALL[..]);
    let entry = (
        account(),
        prop::sample::select(&Outcome::ALL[..]),
        prop_oneof![4 => 0..=9u16, 1 => any::<u16>()],
    );
    let good_bind = (account(), 0..SEEDS).prop_map(|(account, seed)| Action::Bind {
        caller: Caller::Signed(account),
        seed,
        proof_for: account,
        nonce_off_by: 0,
    });
    let any_bind = (caller(), 0..SEEDS, account(), 0..=1u32).prop_map(
        |(caller, seed, proof_for, nonce_off_by)| Action::Bind {
            caller,
            seed,
            proof_for,
            nonce_off_by,
        },
    );
    let idle = prop_oneof![
        Just(Weight::zero()),
        Just(Weight::MAX),
        (0..2_000_000_000u64, 0..100_000u64)
            .prop_map(|(time, proof)| Weight::from_parts(time, proof)),
    ];
    prop_oneof![
        4 => good_bind,
        1 => any_bind,
        4 => (caller(), 0..SEEDS).prop_map(|(caller, seed)| Action::Unbind { caller, seed }),
        4 => (caller(), 0..SEEDS).prop_map(|(caller, seed)| Action::Withdraw { caller, seed }),
        3 => prop::collection::vec(entry.clone(), 0..8)
            .prop_map(|entries| Action::Record { caller: Caller::Root, entries }),
        1 => (caller(), prop::collection::vec(entry, 0..8))
            .prop_map(|(caller, entries)| Action::Record { caller, entries }),
        1 => (account(), component(), any::<i16>())
            .prop_map(|(account, component, delta)| Action::Add { account, component, delta }),
        1 => account().prop_map(|account| Action::Offence { account }),
        3 => (1..40u64, idle).prop_map(|(count, idle)| Action::Blocks { count, idle }),
        // Within 900 days, any score above neutral decays to it.
        2 => prop_oneof![3 => 1..60u64, 1 => Just(900)].prop_map(|days| Action::Days { days }),
    ]
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    prop::collection::vec(action(), 1..80)
}

fn root() -> Vec<u8> {
    sp_io::storage::root(StateVersion::V1)
}

/// All peers, as read by a node without earlier data.
fn all_peers() -> BTreeMap<OverlayKey, Earned> {
    Reputation::peers(None, 1_000)
        .into_iter()
        .map(|PeerEarned { key, earned }| (key, earned))
        .collect()
}

/// A node that follows the change log.
#[derive(Default)]
struct Follower {
    revision: u64,
    table: BTreeMap<OverlayKey, Earned>,
}

impl Follower {
    /// Updates the data to the current state.
    fn follow(&mut self) {
        match Reputation::changes_since(self.revision) {
            Some(changes) => {
                for PeerChange { key, earned } in changes {
                    match earned {
                        Some(earned) => self.table.insert(key, earned),
                        None => self.table.remove(&key),
                    };
                }
            }
            None => self.table = all_peers(),
        }
        self.revision = Reputation::revision();
    }
}

/// A component, limited to neutral.
fn capped_score(scores: Scores, component: Component) -> u32 {
    scores.at_most_neutral().get(component).into()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// The invariants always hold, and a failed call returns a specific error and changes nothing.
    #[test]
    fn invariants_hold_after_random_calls(actions in actions()) {
        new_chain().execute_with(|| {
            for action in actions {
                let before = root();
                if let Err(error) = action.perform() {
                    let is_specific = matches!(
                        error,
                        DispatchError::BadOrigin
                            | DispatchError::Module(_)
                            | DispatchError::Token(_)
                            | DispatchError::Arithmetic(_)
                    );
                    prop_assert!(is_specific, "{action:?}: {error:?}");
                    prop_assert_eq!(root(), before, "{:?} failed but changed the state", action);
                }
                prop_assert_eq!(Reputation::check_state(), Ok(()), "after {:?}", action);
            }
            Ok(())
        })?;
    }

    /// Following the change log gives the same data as reading all peers. An unchanged revision
    /// means unchanged data, and a block creates at most one revision.
    #[test]
    fn following_the_log_equals_reading_all_peers(actions in actions()) {
        new_chain().execute_with(|| {
            let (mut daily, mut follower) = (Follower::default(), Follower::default());
            for action in actions {
                let _ = action.perform();
                let (revision, peers) = (follower.revision, follower.table.clone());
                next_block();
                follower.follow();
                prop_assert_eq!(&follower.table, &all_peers());
                if !matches!(action, Action::Blocks { .. } | Action::Days { .. }) {
                    prop_assert!(Reputation::revision() <= revision + 1);
                }
                if follower.revision == revision {
                    prop_assert_eq!(&follower.table, &peers, "changed without a revision");
                }
                if matches!(action, Action::Days { .. }) {
                    daily.follow();
                    prop_assert_eq!(&daily.table, &all_peers());
                }
            }
            Ok(())
        })?;
    }

    /// A client that reads only events can compute the scores of each day, as `ScoreChanged`
    /// documents it.
    #[test]
    fn events_determine_the_scores(actions in actions()) {
        new_chain().execute_with(|| {
            // Score and day of the last event.
            let mut last = BTreeMap::<(AccountId, u8), (u16, u16)>::new();
            let score_on = |last: Option<&(u16, u16)>, today: u16| {
                last.map_or(500, |(score, day)| decayed(*score, (today - day) / DAYS_PER_WEEK))
            };
            for action in actions {
                System::reset_events();
                let day = Reputation::day();
                let _ = action.perform();
                for event in super::events() {
                    let Event::ScoreChanged { account, component, change, score, .. } = event else {
                        continue;
                    };
                    let id = (account, component as u8);
                    let before = score_on(last.get(&id), day);
                    prop_assert_eq!(before.checked_add_signed(change), Some(score));
                    last.insert(id, (score, day));
                }
                for account in ACCOUNTS {
                    let scores = Reputation::account_scores(&account).unwrap_or_default();
                    for component in Component::ALL {
                        let known = last.get(&(account, component as u8));
                        prop_assert_eq!(scores.get(component), score_on(known, Reputation::day()));
                    }
                }
            }
            Ok(())
        })?;
    }

    /// Below neutral, the score of a key or an account never increases by more than was earned: not
    /// through a new key, a new account, both in turn, or time.
    #[test]
    fn low_scores_cannot_be_escaped(actions in actions()) {
        new_chain().execute_with(|| {
            let mut keys = BTreeMap::<(OverlayKey, u8), u32>::new();
            let mut accounts = BTreeMap::<(AccountId, u8), u32>::new();
            for action in actions {
                let succeeded = action.perform().is_ok();
                for component in Component::ALL {
                    let gained =
                        |account| if succeeded { action.gained(account, component) } else { 0 };
                    for account in ACCOUNTS {
                        let scores = Reputation::account_scores(&account).unwrap_or_default();
                        let now = capped_score(scores, component);
                        let before =
                            accounts.insert((account, component as u8), now).unwrap_or(500);
                        prop_assert!(now <= before + gained(account), "{account} by {action:?}");
                        for key in Reputation::keys_of(&account) {
                            let before = keys.insert((key, component as u8), now).unwrap_or(500);
                            prop_assert!(now <= before + gained(account), "{key:?} by {action:?}");
                        }
                    }
                }
            }
            Ok(())
        })?;
    }
}

/// Checks that the random actions cover all errors and events.
#[test]
fn random_actions_cover_all_errors_and_events() {
    use proptest::{strategy::ValueTree, test_runner::TestRunner};

    let mut runner = TestRunner::deterministic();
    let (mut errors, mut events) = (BTreeSet::new(), BTreeSet::new());
    let (mut histories, mut removed) = (0, 0);
    for _ in 0..100 {
        let actions = actions().new_tree(&mut runner).unwrap().current();
        new_chain().execute_with(|| {
            for action in actions {
                let records = crate::ScoresOf::<Test>::iter().count();
                if let Err(error) = action.perform() {
                    errors.insert(<&'static str>::from(error));
                }
                histories += crate::KeyHistory::<Test>::iter().count();
                removed += records.saturating_sub(crate::ScoresOf::<Test>::iter().count());
            }
            for event in super::events() {
                let name = format!("{event:?}");
                events.insert(name.split([' ', '{']).next().unwrap().to_owned());
            }
        });
    }
    let expected = [
        "AlreadyUnbinding",
        "Bad origin",
        "BadProof",
        "BoundToAnother",
        "Funds are unavailable",
        "KeyAlreadyBound",
        "NotBound",
        "NotUnbinding",
        "StillAnswering",
        "TooManyKeys",
    ];
    let expected: BTreeSet<_> = expected.into();
    assert!(errors.is_superset(&expected), "{:?}", expected.difference(&errors));
    assert_eq!(events.len(), 5, "{events:?}");
    assert!(histories > 0 && removed > 0, "{histories} {removed}");
}
