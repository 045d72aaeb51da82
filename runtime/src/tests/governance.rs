//! Root held by several accounts, and delegates with limited rights.

use codec::{Decode, Encode};
use frame_support::{traits::InstanceFilter as _, weights::Weight};
use pallet_multisig::Timepoint;
use pallet_reputation::Outcome;
use pallet_reputation_runtime_api::runtime_decl_for_reputation_api::ReputationApiV2 as _;
use sp_genesis_builder::DEV_RUNTIME_PRESET;
use sp_keyring::Sr25519Keyring::{self, Alice, Bob, Charlie, Dave};
use sp_runtime::{DispatchError, DispatchResult};
use sp_session::runtime_decl_for_session_keys::SessionKeysV2 as _;

use super::{account, chain::Chain, sudo};
use crate::{
    AccountId, BlockNumber, Multisig, ProxyType, Runtime, RuntimeCall, SessionKeys, System, UNIT,
    governance::deposit,
};

/// Holders of root, two of which must agree.
const HOLDERS: [Sr25519Keyring; 3] = [Alice, Bob, Charlie];

/// The approval of `call` by `holder`. `opened` is when the first one approved.
fn approve(
    holder: Sr25519Keyring,
    opened: Option<Timepoint<BlockNumber>>,
    call: &RuntimeCall,
) -> pallet_multisig::Call<Runtime> {
    let mut others: Vec<AccountId> =
        HOLDERS.into_iter().filter(|other| *other != holder).map(account).collect();
    others.sort();
    pallet_multisig::Call::as_multi {
        threshold: 2,
        other_signatories: others,
        maybe_timepoint: opened,
        call: Box::new(call.clone()),
        max_weight: Weight::from_parts(10_000_000_000, 1_000_000),
    }
}

#[test]
fn root_can_be_handed_to_a_multisig() {
    let mut holders = HOLDERS.map(account);
    holders.sort();
    let root = Multisig::multi_account_id(&holders, 2);
    let mut chain = Chain::preset(DEV_RUNTIME_PRESET);
    chain.block();
    chain.submit(Alice, pallet_sudo::Call::<Runtime>::set_key { new: root.into() }).unwrap();

    let entries = vec![(account(Dave), Outcome::AuditFailed, 1)].try_into().unwrap();
    let call = sudo(pallet_reputation::Call::record { entries });
    let refused = Err(pallet_sudo::Error::<Runtime>::RequireSudo.into());
    assert_eq!(chain.submit(Alice, call.clone()), refused, "no longer alone");

    // The transaction is the third extrinsic of its block, after two inherents.
    chain.submit(Alice, approve(Alice, None, &call)).unwrap();
    let opened = Timepoint { height: chain.number(), index: 2 };
    let seeder = |chain: &mut Chain| {
        chain.run(|| Runtime::account_scores(account(Dave))).map(|scores| scores.seeder)
    };
    assert_eq!(seeder(&mut chain), None);
    chain.submit(Charlie, approve(Charlie, Some(opened), &call)).unwrap();
    assert_eq!(seeder(&mut chain), Some(450));
}

/// Makes Bob submit `call` for Alice. Returns the call's result.
fn submit_as_proxy(chain: &mut Chain, call: impl Into<RuntimeCall>) -> DispatchResult {
    let proxy = pallet_proxy::Call::<Runtime>::proxy {
        real: account(Alice).into(),
        force_proxy_type: None,
        call: Box::new(call.into()),
    };
    chain.submit(Bob, proxy).unwrap();
    let executed = chain.run(|| {
        let events = System::read_events_for_pallet::<pallet_proxy::Event<Runtime>>();
        events.into_iter().find_map(|event| match event {
            pallet_proxy::Event::ProxyExecuted { result } => Some(result),
            _ => None,
        })
    });
    executed.unwrap()
}

#[test]
fn operator_proxy_cannot_grant_all_rights() {
    let (any, operator) = (ProxyType::Any, ProxyType::Operator);
    assert!(any.is_superset(&operator) && operator.is_superset(&operator));
    assert!(!operator.is_superset(&any));
}

#[test]
fn session_keys_cost_one_unit() {
    assert_eq!(deposit(4, 600), UNIT);
}

#[test]
fn operator_proxy_has_neither_money_nor_root() {
    let mut chain = Chain::preset(DEV_RUNTIME_PRESET);
    chain.add_keystore();
    chain.block();
    let operator = ProxyType::Operator;
    let add = |delegate| pallet_proxy::Call::<Runtime>::add_proxy {
        delegate: account(delegate).into(),
        proxy_type: operator,
        delay: 0,
    };
    chain.submit(Alice, add(Bob)).unwrap();

    let generated = chain.run(|| Runtime::generate_session_keys(account(Alice).encode(), None));
    let keys = SessionKeys::decode(&mut &generated.keys[..]).unwrap();
    let set_keys = pallet_session::Call::set_keys { keys, proof: generated.proof };
    assert_eq!(submit_as_proxy(&mut chain, set_keys), Ok(()));
    let retire_node = pallet_catalogue::Call::<Runtime>::retire_node { key: [7; 32] };
    let not_bound = Err(pallet_catalogue::Error::<Runtime>::NotBound.into());
    assert_eq!(submit_as_proxy(&mut chain, retire_node), not_bound, "allowed, but without effect");
    let claim_rent = pallet_catalogue::Call::<Runtime>::claim_rent { key: [7; 32] };
    assert_eq!(submit_as_proxy(&mut chain, claim_rent), not_bound);
    let rejoin = pallet_validators::Call::<Runtime>::rejoin {};
    let not_suspended = Err(pallet_validators::Error::<Runtime>::NotSuspended.into());
    assert_eq!(submit_as_proxy(&mut chain, rejoin), not_suspended);
    let not_approved = Err(pallet_validators::Error::<Runtime>::NotApproved.into());
    assert_eq!(submit_as_proxy(&mut chain, pallet_validators::Call::join {}), not_approved);

    let filtered: DispatchResult =
        Err(DispatchError::from(frame_system::Error::<Runtime>::CallFiltered));
    let transfer = pallet_balances::Call::<Runtime>::transfer_allow_death {
        dest: account(Bob).into(),
        value: UNIT,
    };
    assert_eq!(submit_as_proxy(&mut chain, transfer.clone()), filtered);
    let batch = pallet_utility::Call::<Runtime>::batch_all { calls: vec![transfer.into()] };
    assert_eq!(submit_as_proxy(&mut chain, batch), filtered);
    let remark = frame_system::Call::remark { remark: Vec::new() };
    assert_eq!(submit_as_proxy(&mut chain, sudo(remark)), filtered);
    assert_eq!(submit_as_proxy(&mut chain, add(Charlie)), filtered);
    let register = pallet_catalogue::Call::<Runtime>::register_node { key: [7; 32], units: 1 };
    assert_eq!(submit_as_proxy(&mut chain, register), filtered);
}

/// A chain on which root, Alice, has made Bob a referee.
fn chain_with_referee() -> Chain {
    let mut chain = Chain::preset(DEV_RUNTIME_PRESET);
    chain.block();
    chain.submit(Alice, add_proxy(Bob, ProxyType::Referee)).unwrap();
    chain
}

fn add_proxy(delegate: Sr25519Keyring, proxy_type: ProxyType) -> RuntimeCall {
    pallet_proxy::Call::add_proxy { delegate: account(delegate).into(), proxy_type, delay: 0 }
        .into()
}

fn as_proxy_of(real: Sr25519Keyring, call: RuntimeCall) -> RuntimeCall {
    let real = account(real).into();
    pallet_proxy::Call::proxy { real, force_proxy_type: None, call: Box::new(call) }.into()
}

/// Five rejected slots of Dave, which would cost 1,000 points.
fn rejections() -> pallet_reputation::Entries<Runtime> {
    vec![(account(Dave), Outcome::SlotRejected, 5)].try_into().unwrap()
}

fn director_of_dave(chain: &mut Chain) -> u16 {
    chain.run(|| Runtime::account_scores(account(Dave))).unwrap_or_default().director
}

#[test]
fn referee_records_verdicts_until_it_is_dismissed() {
    let mut chain = chain_with_referee();
    let verdict = sudo(pallet_reputation::Call::record_limited { entries: rejections() });
    assert_eq!(submit_as_proxy(&mut chain, verdict.clone()), Ok(()));
    assert_eq!(director_of_dave(&mut chain), 300);

    chain.submit(Alice, pallet_proxy::Call::<Runtime>::remove_proxies {}).unwrap();
    let dismissed = Err(pallet_proxy::Error::<Runtime>::NotProxy.into());
    assert_eq!(chain.submit(Bob, as_proxy_of(Alice, verdict)), dismissed);
}

#[test]
fn other_calls_of_a_referee_are_refused() {
    let limited =
        RuntimeCall::from(pallet_reputation::Call::record_limited { entries: rejections() });
    let record = RuntimeCall::from(pallet_reputation::Call::record { entries: rejections() });
    let batch = |calls| RuntimeCall::from(pallet_utility::Call::force_batch { calls });
    let boxed = Box::new(limited.clone());
    let calls = [
        limited.clone(),
        sudo(record.clone()),
        sudo(sudo(record.clone())),
        sudo(batch(vec![limited.clone(), record.clone()])),
        batch(vec![sudo(limited), sudo(record.clone())]),
        as_proxy_of(Alice, sudo(record.clone())),
        pallet_sudo::Call::sudo_unchecked_weight { call: boxed.clone(), weight: Weight::zero() }
            .into(),
        pallet_sudo::Call::sudo_as { who: account(Dave).into(), call: boxed }.into(),
        pallet_sudo::Call::set_key { new: account(Bob).into() }.into(),
        pallet_balances::Call::transfer_all { dest: account(Bob).into(), keep_alive: true }.into(),
        add_proxy(Charlie, ProxyType::Referee),
        add_proxy(Bob, ProxyType::Any),
        pallet_proxy::Call::remove_proxies {}.into(),
    ];

    let mut chain = chain_with_referee();
    let filtered = Err(frame_system::Error::<Runtime>::CallFiltered.into());
    for call in calls {
        assert_eq!(submit_as_proxy(&mut chain, call.clone()), filtered, "{call:?}");
    }

    // The same inside the referee's own batch, and through a proxy with all of its rights.
    let unlimited = as_proxy_of(Alice, sudo(record));
    chain.submit(Bob, batch(vec![unlimited.clone(), add_proxy(Charlie, ProxyType::Any)])).unwrap();
    chain.submit(Charlie, as_proxy_of(Bob, unlimited)).unwrap();
    assert_eq!(director_of_dave(&mut chain), 500);
}
