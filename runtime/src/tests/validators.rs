//! Validators over several sessions: authority sets, absence and equivocations.

use frame_support::assert_ok;
use pallet_reputation::NEUTRAL_SCORE;
use pallet_reputation_runtime_api::runtime_decl_for_reputation_api::ReputationApiV2 as _;
use pallet_validators::{Fault, Listed, Suspended, Suspension};
use serde_json::json;
use sp_consensus_grandpa::runtime_decl_for_grandpa_api::GrandpaApiV3 as _;
use sp_core::Pair as _;
use sp_genesis_builder::LOCAL_TESTNET_RUNTIME_PRESET;
use sp_keyring::{Ed25519Keyring, Sr25519Keyring};

use super::{
    account,
    chain::{Chain, genesis_json},
    check_state,
    equivocation::{Votes, report, rotate},
    sudo, well_known_keys,
};
use crate::{MINUTES, Runtime, Session};

use Sr25519Keyring::{Alice, Bob, Charlie, Dave, Eve};

/// Blocks per session.
const SESSION: u32 = 5;

/// A chain with five validators and short sessions.
fn five_validators() -> Chain {
    let keys = [
        (Alice, Ed25519Keyring::Alice),
        (Bob, Ed25519Keyring::Bob),
        (Charlie, Ed25519Keyring::Charlie),
        (Dave, Ed25519Keyring::Dave),
        (Eve, Ed25519Keyring::Eve),
    ]
    .map(|(sr25519, ed25519)| {
        (account(sr25519), account(sr25519), well_known_keys(sr25519, ed25519))
    });
    let mut genesis = genesis_json(LOCAL_TESTNET_RUNTIME_PRESET);
    genesis["session"]["keys"] = json!(keys);
    genesis["validators"]["sessionLength"] = json!(SESSION);
    Chain::new(&genesis)
}

fn score(chain: &mut Chain, who: Sr25519Keyring) -> u16 {
    chain.run(|| Runtime::account_scores(account(who))).unwrap_or_default().validator
}

fn is_listed(chain: &mut Chain, who: Sr25519Keyring) -> bool {
    chain.run(|| Listed::<Runtime>::get().contains(&account(who)))
}

/// Builds blocks until `who` is suspended.
fn blocks_to_suspension(chain: &mut Chain, who: Sr25519Keyring) -> Suspension {
    loop {
        chain.block();
        if let Some(suspension) = chain.run(|| Suspended::<Runtime>::get(account(who))) {
            return suspension;
        }
    }
}

#[test]
fn quiet_sessions_keep_the_grandpa_set() {
    let mut chain = Chain::preset(LOCAL_TESTNET_RUNTIME_PRESET);
    chain.blocks_to_session(3);
    assert_eq!(chain.run(Runtime::current_set_id), 0);
    rotate(&mut chain, Bob);
    chain.blocks_to_session(4);
    assert_eq!(chain.run(Runtime::current_set_id), 0);
    chain.blocks_to_session(5);
    assert_eq!(chain.run(Runtime::current_set_id), 1);
    chain.blocks_to_session(8);
    assert_eq!(chain.run(Runtime::current_set_id), 1);
}

#[test]
fn grandpa_gets_keys_rotated_during_a_delayed_change() {
    let mut chain = Chain::preset(LOCAL_TESTNET_RUNTIME_PRESET);
    chain.block();
    let best_finalized_block_number = chain.number();
    // The forced change begins with session 1, and ends in session 2.
    let delay = MINUTES + MINUTES / 2;
    let stalled = pallet_grandpa::Call::note_stalled { delay, best_finalized_block_number };
    chain.submit(Alice, sudo(stalled)).unwrap();
    let key = rotate(&mut chain, Bob).public().into();
    let has_key = |chain: &mut Chain| {
        chain.run(|| Runtime::grandpa_authorities().into_iter().any(|(other, _)| other == key))
    };
    chain.blocks_to_session(2);
    assert!(!has_key(&mut chain), "a change is pending");
    chain.blocks_to_session(3);
    assert!(has_key(&mut chain));
    let set = chain.run(Runtime::current_set_id);
    chain.blocks_to_session(6);
    assert_eq!(chain.run(Runtime::current_set_id), set);
}

#[test]
fn absence_does_not_graylist_a_validator() {
    use pallet_reputation::{Cause, Component, ScoreWriter};

    let mut chain = five_validators();
    chain.run(|| {
        crate::Reputation::add(&account(Eve), Component::Validator, -297, Cause::Governance)
    });
    chain.offline = vec![account(Eve)];
    blocks_to_suspension(&mut chain, Eve);
    assert_eq!(score(&mut chain, Eve), 200);
}

#[test]
fn absent_validator_leaves_and_returns_without_root() {
    let mut chain = five_validators();
    chain.offline = vec![account(Eve)];
    let suspension = blocks_to_suspension(&mut chain, Eve);
    assert_eq!(suspension.fault, Fault::Absence);
    assert!(!is_listed(&mut chain, Eve));
    assert_eq!(score(&mut chain, Eve), 490, "24 sessions are one absence");
    assert_eq!(score(&mut chain, Alice), NEUTRAL_SCORE);

    chain.offline.clear();
    while chain.number() < suspension.until {
        chain.block();
    }
    assert_eq!(chain.run(|| Session::validators().len()), 4);
    assert_ok!(chain.submit(Eve, pallet_validators::Call::rejoin {}));
    let session = chain.run(Session::current_index);
    chain.blocks_to_session(session + 2);
    assert_eq!(chain.run(|| Session::validators().len()), 5);
    chain.blocks_to_session(session + 12);
    assert_eq!(score(&mut chain, Eve), NEUTRAL_SCORE);
    chain.run(check_state);
}

#[test]
fn equivocating_validator_is_suspended() {
    let mut chain = five_validators();
    chain.block();
    let report = report(&mut chain, Votes::of(Ed25519Keyring::Eve, 3).precommits());
    assert_eq!(chain.block_with(vec![report]), [Ok(Ok(()))]);
    assert_eq!(score(&mut chain, Eve), NEUTRAL_SCORE - 400);
    assert!(is_listed(&mut chain, Eve));
    let suspension = blocks_to_suspension(&mut chain, Eve);
    assert_eq!(chain.number(), SESSION, "at the end of the session");
    assert_eq!(suspension.fault, Fault::Equivocation);
    assert!(!is_listed(&mut chain, Eve));
    chain.run(check_state);
}

#[test]
fn validators_are_not_judged_without_finality_reports() {
    let mut chain = five_validators();
    chain.reports_finality = false;
    chain.offline = vec![account(Eve)];
    chain.blocks_to_session(30);
    assert!(is_listed(&mut chain, Eve));
    assert_eq!(score(&mut chain, Eve), NEUTRAL_SCORE);
}
