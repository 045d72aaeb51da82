//! The shared root of a released version, with its waiting call and its referee.

use std::path::Path;

use nsn_client::{
    parse_account,
    tx::{Chain, Signer},
};
use nsn_runtime::{AccountId, Runtime, RuntimeCall, UNIT};
use pallet_reputation::Outcome;
use pallet_reputation_runtime_api::Scores;
use serde_json::{Value, json};
use sp_keyring::Sr25519Keyring::{Charlie, Eve};

use super::check_list;
use crate::harness::{Node, TIMEOUT, key_file, outcome, signed, until};

/// Compares the chain with `root` of the recorded facts. Then a second member approves the waiting payment, and the
/// referee records a verdict.
pub(super) async fn check(node: &Node, facts: &Value, dir: &Path) {
    let show = async || outcome(node.run(&["root", "show", "--json"]).await).unwrap();
    let released = &facts["shown"];
    check_list(&json!([show().await]), &json!([released]));

    let chain = Chain::connect(&node.rpc_url).await.unwrap();
    let root = parse_account(released["account"].as_str().unwrap()).unwrap();
    let payee = parse_account(facts["payee"].as_str().unwrap()).unwrap();
    let before = balance(&chain, &root).await;
    let id = released["calls"][0]["id"].as_str().unwrap();
    signed(node, &["root", "approve", id], &key_file(dir, Charlie)).await.unwrap();
    let payment = u128::from(facts["units"].as_u64().unwrap()) * UNIT;
    assert_eq!(before - balance(&chain, &root).await, payment);
    assert_eq!(show().await["calls"], json!([]));

    chain.submit(&Signer::new(Eve.pair()), verdict(root, payee.clone()), 0).await.unwrap();
    let is_raised = async || {
        let scores: Option<Scores> =
            node.call_runtime("ReputationApi_account_scores", &payee).await;
        (scores?.director > Scores::default().director).then_some(())
    };
    until(TIMEOUT, "the referee's verdict", is_raised).await;
}

async fn balance(chain: &Chain, account: &AccountId) -> u128 {
    type Info = frame_system::AccountInfo<u32, <Runtime as frame_system::Config>::AccountData>;

    let key = frame_system::Account::<Runtime>::hashed_key_for(account);
    chain.read::<Info>(&key).await.unwrap().unwrap().data.free
}

/// The call by which a referee of `root` raises the director score of `worker`.
fn verdict(root: AccountId, worker: AccountId) -> RuntimeCall {
    let entries = vec![(worker, Outcome::SlotAccepted, 1)].try_into().unwrap();
    let call = Box::new(pallet_reputation::Call::record_limited { entries }.into());
    let call = Box::new(pallet_sudo::Call::sudo { call }.into());
    pallet_proxy::Call::proxy { real: root.into(), force_proxy_type: None, call }.into()
}
