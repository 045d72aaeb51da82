//! Random changes of validators and keys, faults and gaps of finality, checked against the
//! invariants at each session.

use frame_support::{assert_ok, traits::KeyOwnerProofSystem};
use proptest::prelude::*;
use sp_session::MembershipProof;

use super::{listed, owned};
use crate::{ActiveKeys, Event, GenesisConfig, KeyOwnerProofs, mock::*};

/// Accounts, all of which have session keys at genesis.
const ACCOUNTS: u64 = 8;

/// Blocks per session.
const SESSION: u64 = 30;

#[derive(Clone, Debug)]
enum Action {
    Add(AccountId),
    Remove(AccountId),
    Rejoin(AccountId),
    Approve(AccountId),
    Join(AccountId),
    SetKeys(AccountId, u64),
    PurgeKeys(AccountId),
    Equivocate(AccountId),
    Offline(Vec<AccountId>),
    Finality(Option<u64>),
    Blocks(u64),
    Sessions(u32),
}

impl Action {
    /// Performs the action. Calls may fail.
    fn perform(&self) {
        let _ = match self.clone() {
            Self::Add(account) => Validators::add(RuntimeOrigin::root(), account),
            Self::Remove(account) => Validators::remove(RuntimeOrigin::root(), account),
            Self::Rejoin(account) => Validators::rejoin(RuntimeOrigin::signed(account)),
            Self::Approve(account) => Validators::approve(RuntimeOrigin::root(), account),
            Self::Join(account) => Validators::join(RuntimeOrigin::signed(account)),
            Self::SetKeys(account, n) => set_keys(account, n),
            Self::PurgeKeys(account) => Session::purge_keys(RuntimeOrigin::signed(account)),
            Self::Equivocate(account) => {
                Validators::note_equivocation(&account);
                Ok(())
            }
            Self::Offline(accounts) => {
                Offline::set(accounts);
                Ok(())
            }
            Self::Finality(lag) => {
                FinalityLag::set(lag);
                Ok(())
            }
            Self::Blocks(_) | Self::Sessions(_) => Ok(()),
        };
    }

    fn blocks(&self) -> u64 {
        match self {
            Self::Blocks(blocks) => *blocks,
            Self::Sessions(sessions) => u64::from(*sessions) * SESSION,
            _ => 0,
        }
    }
}

fn action() -> impl Strategy<Value = Action> {
    let account = || 1..=ACCOUNTS;
    prop_oneof![
        1 => account().prop_map(Action::Add),
        1 => account().prop_map(Action::Remove),
        1 => account().prop_map(Action::Rejoin),
        2 => account().prop_map(Action::Approve),
        2 => account().prop_map(Action::Join),
        1 => (account(), 1..30u64).prop_map(|(account, n)| Action::SetKeys(account, n)),
        1 => account().prop_map(Action::PurgeKeys),
        1 => account().prop_map(Action::Equivocate),
        1 => prop::collection::vec(account(), 0..4).prop_map(Action::Offline),
        1 => prop_oneof![3 => Just(Some(2)), 1 => Just(None), 1 => Just(Some(SESSION))]
            .prop_map(Action::Finality),
        1 => (1..SESSION).prop_map(Action::Blocks),
        3 => (1..5u32).prop_map(Action::Sessions),
    ]
}

/// Proofs of all keys of the current session, with their owners.
fn prove_active_keys() -> Vec<(AccountId, u64, MembershipProof)> {
    let prove = |(account, keys): (AccountId, Keys)| {
        let key = keys.dummy.0;
        let proof = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::prove(owned(key)).unwrap();
        (account, key, proof)
    };
    ActiveKeys::<Test>::get().into_iter().map(prove).collect()
}

/// Checks what holds in the first block of each session. `proofs` are those of the sessions whose
/// keys must still be provable.
fn check_session(proofs: &[(AccountId, u64, MembershipProof)], may_suspend: bool) {
    assert_ok!(Validators::check_state());
    let queued = pallet_session::QueuedKeys::<Test>::get();
    assert!(!queued.is_empty());
    assert_eq!(
        pallet_session::QueuedChanged::<Test>::get(),
        queued != ActiveKeys::<Test>::get(),
        "GRANDPA begins a new set exactly if validators or their keys differ"
    );

    for (account, key, proof) in proofs {
        let check = <KeyOwnerProofs<Test> as KeyOwnerProofSystem<_>>::check_proof;
        let owner = check(owned(*key), proof.clone());
        assert_eq!(owner, Some((*account, ())), "key {key} of session {}", proof.session);
    }

    let is_suspension = |event: &Event<Test>| matches!(event, Event::ValidatorSuspended { .. });
    let suspended = super::events().iter().filter(|event| is_suspension(event)).count();
    assert!(suspended <= usize::from(may_suspend), "{suspended} suspensions");
    if suspended > 0 {
        let has_keys =
            |account: &AccountId| pallet_session::NextKeys::<Test>::contains_key(account);
        assert!(listed().iter().filter(|account| has_keys(account)).count() >= 4);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn invariants_hold_in_all_sessions(actions in prop::collection::vec(action(), 1..40)) {
        Offline::set(Vec::new());
        FinalityLag::set(Some(2));
        let holders: Vec<_> = (1..=ACCOUNTS).collect();
        let initial = holders[..MAX_VALIDATORS as usize].to_vec();
        let genesis = GenesisConfig { initial, session_length: SESSION, ..Default::default() };
        chain(&holders, genesis).execute_with(|| {
            let mut proofs = prove_active_keys();
            let mut stalled_for = 0;
            for action in actions {
                action.perform();
                for _ in 0..action.blocks() {
                    let session = Session::current_index();
                    let is_last = (System::block_number() + 1).is_multiple_of(SESSION);
                    if is_last {
                        System::reset_events();
                    }
                    stalled_for = if FinalityLag::get() == Some(2) { 0 } else { stalled_for + 1 };
                    next_block();
                    if Session::current_index() > session {
                        let oldest = Session::current_index().saturating_sub(KEPT_SESSIONS);
                        proofs.retain(|(_, _, proof)| proof.session >= oldest);
                        check_session(&proofs, stalled_for < SESSION);
                        proofs.extend(prove_active_keys());
                    }
                }
            }
        });
    }
}
