//! Tests of the complete runtime, in blocks with signed transactions.
//!
//! The pallets have tests of their own. These here cover what needs several of them: genesis,
//! session keys in consensus, and the runtime APIs.

mod audits;
mod catalogue;
mod chain;
mod equivocation;
mod fees;
mod governance;
mod validators;
mod versions;

use codec::{Decode, Encode};
use frame_support::{
    assert_ok,
    traits::{Get, fungible::InspectHold},
};
use pallet_reputation::{
    Earned, HoldReason, Outcome, PeerChange, PeerEarned, PeerScore, Scores, bind_payload,
};
use pallet_reputation_runtime_api::{
    MAX_CHANGES, runtime_decl_for_reputation_api::ReputationApiV2 as _,
};
use serde_json::json;
use sp_consensus_aura::runtime_decl_for_aura_api::AuraApiV1 as _;
use sp_consensus_grandpa::runtime_decl_for_grandpa_api::GrandpaApiV3 as _;
use sp_core::{Pair, ed25519};
use sp_genesis_builder::{
    DEV_RUNTIME_PRESET, LOCAL_TESTNET_RUNTIME_PRESET,
    runtime_decl_for_genesis_builder::GenesisBuilderV1 as _,
};
use sp_keyring::{Ed25519Keyring, Sr25519Keyring};
use sp_runtime::DispatchError;
use sp_session::runtime_decl_for_session_keys::SessionKeysV2 as _;

use crate::{
    AccountId, Audits, Balances, Catalogue, DAYS, MINUTES, Reputation, Runtime, RuntimeCall,
    Session, SessionKeys, System, Timestamp, Validators,
};
use chain::{Chain, KEY, genesis_json, genesis_with_key};

use Sr25519Keyring::{Alice, Bob, Charlie};

fn account(key: Sr25519Keyring) -> AccountId {
    key.to_account_id()
}

/// The session keys of a well-known account.
fn well_known_keys(sr25519: Sr25519Keyring, ed25519: Ed25519Keyring) -> SessionKeys {
    SessionKeys {
        aura: sr25519.public().into(),
        grandpa: ed25519.public().into(),
        im_online: sr25519.public().into(),
    }
}

fn sudo(call: impl Into<RuntimeCall>) -> RuntimeCall {
    pallet_sudo::Call::sudo { call: Box::new(call.into()) }.into()
}

fn check_state() {
    assert_ok!(Validators::check_state());
    assert_ok!(Reputation::check_state());
    assert_ok!(Audits::check_state());
    assert_ok!(Catalogue::check_state());
}

#[test]
fn only_listed_presets_exist() {
    let names = Runtime::preset_names();
    assert_eq!(names, [DEV_RUNTIME_PRESET, LOCAL_TESTNET_RUNTIME_PRESET]);
    assert!(names.into_iter().all(|name| Runtime::get_preset(&Some(name)).is_some()));
    assert_eq!(Runtime::get_preset(&Some("mainnet".into())), None);
}

#[test]
fn preset_validators_are_in_consensus() {
    let alice = (Alice, Ed25519Keyring::Alice);
    let bob = (Bob, Ed25519Keyring::Bob);
    for (preset, mut validators) in
        [(DEV_RUNTIME_PRESET, vec![alice]), (LOCAL_TESTNET_RUNTIME_PRESET, vec![alice, bob])]
    {
        // The authorities are in the order of their accounts.
        validators.sort_by_key(|(sr25519, _)| account(*sr25519));
        let (sr25519, ed25519): (Vec<_>, Vec<_>) = validators.into_iter().unzip();
        Chain::preset(preset).run(|| {
            let accounts: Vec<_> = sr25519.iter().map(|key| account(*key)).collect();
            assert_eq!(Session::validators(), accounts);
            let aura: Vec<_> = sr25519.iter().map(|key| key.public().into()).collect();
            assert_eq!(Runtime::authorities(), aura);
            let grandpa: Vec<_> = ed25519.iter().map(|key| (key.public().into(), 1)).collect();
            assert_eq!(Runtime::grandpa_authorities(), grandpa);
            let reporters: Vec<_> = sr25519.iter().map(|key| key.public().into()).collect();
            assert_eq!(pallet_audits::Reporters::<Runtime>::get().into_inner(), reporters);
            assert_eq!(pallet_sudo::Key::<Runtime>::get(), Some(account(Alice)));
            check_state();
        });
    }
}

#[test]
fn replacing_session_keys_in_a_preset_replaces_validators() {
    // Network tools change a chain specification like this, and add keys for pallets of other
    // chains.
    let mut genesis = genesis_json(LOCAL_TESTNET_RUNTIME_PRESET);
    let mut keys = serde_json::to_value(well_known_keys(Charlie, Ed25519Keyring::Charlie)).unwrap();
    keys["babe"] = json!(Charlie.to_account_id());
    genesis["session"]["keys"] = json!([[account(Charlie), account(Charlie), keys]]);

    Chain::new(&genesis).run(|| {
        assert_eq!(Session::validators(), [account(Charlie)]);
        assert_eq!(Runtime::authorities(), [Charlie.public().into()]);
        check_state();
    });
}

#[test]
fn consensus_authorities_in_genesis_are_empty() {
    for preset in [DEV_RUNTIME_PRESET, LOCAL_TESTNET_RUNTIME_PRESET] {
        let genesis = genesis_json(preset);
        assert_eq!(genesis["aura"]["authorities"], json!([]));
        assert_eq!(genesis["grandpa"]["authorities"], json!([]));
        assert_eq!(genesis["validators"]["initial"], json!([]));
        let keys: Vec<_> =
            genesis["session"]["keys"][0][2].as_object().unwrap().keys().cloned().collect();
        assert_eq!(keys, ["aura", "grandpa", "im_online"]);
    }
}

/// A chain on which [`KEY`] is bound to Alice, and her scores.
fn chain_with_scores() -> (Chain, Scores) {
    let scores = Scores { director: 900, validator: 800, seeder: 100 };
    let mut genesis = genesis_with_key(DEV_RUNTIME_PRESET, Alice);
    genesis["reputation"]["scores"] = json!([[account(Alice), scores]]);
    (Chain::new(&genesis), scores)
}

#[test]
fn genesis_reputation_is_readable_by_runtime_api() {
    let key = KEY;
    let (mut chain, scores) = chain_with_scores();
    chain.run(|| {
        let earned = Earned::new(scores, 0);
        assert_eq!(Runtime::peers(None, 10), [PeerEarned { key, earned }]);
        assert_eq!(Runtime::peer_score(key), Some(PeerScore { key, scores }));
        assert_eq!(Runtime::account_scores(account(Alice)), Some(scores));
        assert_eq!(Runtime::account_scores(account(Bob)), None);
        assert_eq!(Runtime::validator_keys(), [key]);
        assert_eq!(Runtime::revision(), 0);
        assert_eq!(Runtime::changes_since(0), Some(Vec::new()));
        assert_eq!(Runtime::day(), 0);
        check_state();
    });
}

#[test]
fn scores_are_readable_by_view_functions() {
    use frame_support::view_functions::ViewFunction;
    use pallet_reputation::{
        PageOfScoresViewFunction, ScoreOfAccountViewFunction, ScoreOfPeerViewFunction,
    };
    fn call<V: ViewFunction<ReturnType: Decode> + Encode>(function: V) -> V::ReturnType {
        let result = Runtime::execute_view_function(V::id(), function.encode()).unwrap();
        Decode::decode(&mut &result[..]).unwrap()
    }
    let (mut chain, scores) = chain_with_scores();
    chain.run(|| {
        let of_account = ScoreOfAccountViewFunction::<Runtime>::new(account(Alice));
        assert_eq!(call(of_account), Some(scores));
        let of_peer = ScoreOfPeerViewFunction::<Runtime>::new(KEY);
        assert_eq!(call(of_peer), Some(PeerScore { key: KEY, scores }));
        let page = PageOfScoresViewFunction::<Runtime>::new(None, 10);
        assert_eq!(call(page), [(account(Alice), scores)]);
    });
}

#[test]
fn binding_and_outcomes_work_in_blocks() {
    let overlay = ed25519::Pair::from_seed(&[9; 32]);
    let key = overlay.public().0;
    let mut chain = Chain::preset(DEV_RUNTIME_PRESET);
    chain.block();

    let payload = chain.run(|| {
        let genesis = System::block_hash(0);
        let nonce = Runtime::bind_nonce(account(Bob));
        bind_payload(genesis.as_fixed_bytes(), &account(Bob), &key, nonce)
    });
    let bind = pallet_reputation::Call::bind_peer { key, proof: overlay.sign(&payload).0 };
    chain.submit(Bob, bind).unwrap();
    chain.run(|| {
        assert_eq!(Runtime::peer_score(key), Some(PeerScore { key, scores: Scores::default() }));
        assert_eq!(Runtime::revision(), 1);
        assert_eq!(Runtime::validator_keys(), [[0; 32]; 0], "Bob is not a validator");
        let held = Balances::balance_on_hold(&HoldReason::Binding.into(), &account(Bob));
        assert!(held > 0, "a deposit");
        let neutral = PeerChange { key, earned: Some(Earned::default()) };
        assert_eq!(Runtime::changes_since(0), Some(vec![neutral]));
    });

    let entries = vec![(account(Bob), Outcome::AuditFailed, 7)].try_into().unwrap();
    let record = pallet_reputation::Call::record { entries };
    assert_eq!(chain.submit(Bob, record.clone()), Err(DispatchError::BadOrigin));
    chain.submit(Alice, sudo(record)).unwrap();
    chain.run(|| {
        let scores = Scores { seeder: 150, ..Scores::default() };
        assert_eq!(Runtime::peer_score(key), Some(PeerScore { key, scores }));
        assert!(scores.graylisted());
        assert_eq!(Runtime::revision(), 2);
        let change = PeerChange { key, earned: Some(Earned::new(scores, 0)) };
        assert_eq!(Runtime::changes_since(1), Some(vec![change]));
        check_state();
    });
}

#[test]
fn rotated_keys_are_active_from_session_after_next() {
    let mut chain = Chain::preset(LOCAL_TESTNET_RUNTIME_PRESET);
    chain.add_keystore();
    chain.block();

    let (keys, proof) = chain.run(|| {
        let generated = Runtime::generate_session_keys(account(Alice).encode(), None);
        let keys: SessionKeys = Decode::decode(&mut &generated.keys[..]).unwrap();
        assert_eq!(
            Runtime::decode_session_keys(generated.keys),
            Some(keys.clone().into_raw_public_keys())
        );
        (keys, generated.proof)
    });
    let for_bob =
        chain.run(|| keys.clone().create_ownership_proof(&account(Bob).encode()).unwrap());
    let bad = pallet_session::Call::set_keys { keys: keys.clone(), proof: for_bob.encode() };
    assert_eq!(
        chain.submit(Alice, bad),
        Err(pallet_session::Error::<Runtime>::InvalidProof.into()),
        "the proof is for Bob"
    );
    chain.submit(Alice, pallet_session::Call::set_keys { keys: keys.clone(), proof }).unwrap();

    let in_consensus = |chain: &mut Chain| {
        chain.run(|| {
            (
                Runtime::authorities().contains(&keys.aura),
                Runtime::grandpa_authorities().contains(&(keys.grandpa.clone(), 1)),
                pallet_audits::Reporters::<Runtime>::get().contains(&keys.im_online),
            )
        })
    };
    chain.blocks_to_session(1);
    assert_eq!(in_consensus(&mut chain), (false, false, false));
    chain.blocks_to_session(2);
    assert_eq!(in_consensus(&mut chain), (true, true, true));
}

#[test]
fn test_chain_sessions_last_one_minute() {
    let mut chain = Chain::preset(DEV_RUNTIME_PRESET);
    chain.blocks_to_session(2);
    assert_eq!(chain.number(), 2 * MINUTES);
}

#[test]
fn genesis_sets_the_block_time() {
    let mut genesis = genesis_json(DEV_RUNTIME_PRESET);
    genesis["validators"]["slotDuration"] = json!(1_000);
    let mut chain = Chain::new(&genesis);
    // The blocks fail if consensus expects another time in them.
    chain.block();
    let first = chain.run(Timestamp::get);
    chain.block();
    chain.run(|| {
        assert_eq!(Timestamp::get() - first, 1_000);
        assert_eq!(Runtime::slot_duration().as_millis(), 1_000);
    });
}

#[test]
fn periods_follow_the_block_time_of_new_chains() {
    use frame_support::traits::Get as _;

    let mut genesis = genesis_json(DEV_RUNTIME_PRESET);
    genesis["validators"]["slotDuration"] = json!(1_000);
    genesis["catalogue"]["grace"] = json!(null);
    let day = <Runtime as pallet_reputation::Config>::DayLength::get;
    let unbind_delay = <Runtime as pallet_reputation::Config>::UnbindDelay::get;

    Chain::new(&genesis).run(|| {
        let terms = pallet_catalogue::Settings::<Runtime>::get();
        assert_eq!([day(), terms.grace], [86_400, 3 * 86_400]);
        assert_eq!([unbind_delay(), terms.week], [7 * 86_400; 2]);

        // The state of a chain that an earlier runtime has founded.
        let old_terms = pallet_catalogue::Terms { week: 7 * DAYS, ..terms };
        pallet_catalogue::Settings::<Runtime>::put(old_terms);
        pallet_validators::DayLength::<Runtime>::kill();
        crate::Executive::execute_on_runtime_upgrade();
        assert_eq!([day(), unbind_delay()], [DAYS, 7 * DAYS]);
        assert_eq!(pallet_catalogue::Settings::<Runtime>::get(), old_terms);
    });
}

#[test]
fn sudo_replaces_a_validator() {
    let mut chain = Chain::preset(LOCAL_TESTNET_RUNTIME_PRESET);
    chain.add_keystore();
    chain.block();

    let remove_bob = pallet_validators::Call::remove { account: account(Bob) };
    assert_eq!(chain.submit(Bob, remove_bob.clone()), Err(DispatchError::BadOrigin));
    let add_charlie = pallet_validators::Call::add { account: account(Charlie) };

    let generated = chain.run(|| Runtime::generate_session_keys(account(Charlie).encode(), None));
    let keys: SessionKeys = Decode::decode(&mut &generated.keys[..]).unwrap();
    let set_keys = pallet_session::Call::set_keys { keys: keys.clone(), proof: generated.proof };
    chain.submit(Charlie, set_keys).unwrap();
    chain.submit(Alice, sudo(add_charlie)).unwrap();
    chain.submit(Alice, sudo(remove_bob)).unwrap();

    chain.blocks_to_session(2);
    chain.run(|| {
        let mut expected = [account(Alice), account(Charlie)];
        expected.sort();
        assert_eq!(Session::validators(), expected);
        assert!(Runtime::authorities().contains(&keys.aura));
        check_state();
    });
}

#[test]
fn key_stays_bound_for_a_week_after_unbinding() {
    let mut chain = Chain::new(&genesis_with_key(DEV_RUNTIME_PRESET, Bob));
    chain.block();

    let key = KEY;
    chain.submit(Bob, pallet_reputation::Call::unbind_peer { key }).unwrap();
    let leaves = chain.number() + 7 * DAYS;
    let withdraw = pallet_reputation::Call::withdraw { key };
    let refused = Err(pallet_reputation::Error::<Runtime>::StillAnswering.into());
    assert_eq!(chain.submit(Bob, withdraw), refused);
    chain.run(|| {
        let binding = pallet_reputation::Bound::<Runtime>::get(key).unwrap();
        assert_eq!(binding.leaves, Some(leaves));
        assert!(Runtime::peer_score(key).is_some());
        check_state();
    });
}

#[test]
fn too_many_changes_require_a_full_read() {
    use pallet_reputation::{
        Log, Revision,
        types::{Logged, Touched},
    };

    // The maximum number of changes of one block. They are written directly, since so many bindings
    // would take long.
    let max_touched: u32 =
        <<Runtime as pallet_reputation::Config>::MaxTouched as Get<u32>>::get() - 1;
    Chain::preset(DEV_RUNTIME_PRESET).run(|| {
        let (mut revision, mut key) = (0u64, 0u32);
        while key <= MAX_CHANGES {
            revision += 1;
            let keys = (key..key + max_touched).map(|key| {
                let mut bytes = [0; 32];
                bytes[..4].copy_from_slice(&key.to_be_bytes());
                Touched::Key(bytes)
            });
            let touched = Some(keys.collect::<Vec<_>>().try_into().unwrap());
            let index = u32::try_from(revision).unwrap();
            Log::<Runtime>::insert(index, Logged { revision, touched });
            key += max_touched;
        }
        Revision::<Runtime>::put(revision);

        assert_eq!(Runtime::changes_since(0), None);
        let changes = Runtime::changes_since(1).unwrap();
        assert_eq!(changes.len(), (key - max_touched) as usize);
        assert!(changes.iter().all(|change| change.earned.is_none()), "no key is bound");
    });
}
