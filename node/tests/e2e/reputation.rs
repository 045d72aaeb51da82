//! Reputation end to end: from a transaction to its effect in the overlay.

use jsonrpsee::rpc_params;
use pallet_reputation::Outcome;
use serde_json::Value;
use sp_keyring::Sr25519Keyring::{Alice, Bob};

use crate::{
    harness::{Node, origin, outcome, relay_setup, run},
    tx,
};

#[tokio::test(flavor = "multi_thread")]
async fn score_change_on_chain_reaches_the_overlay() {
    let origin = origin();
    let secret = [42; 32];
    let setup = relay_setup(&origin, &["--node-key", &hex::encode(secret)]).await;
    let relay = Node::start(&setup);
    origin.wait_overlay_peers(1).await;
    let relay_peer = relay.peer_id().await;
    let of_relay = |peers: &Value| {
        peers.as_array()?.iter().find(|peer| peer["peer_id"] == relay_peer).cloned()
    };
    let wait_score = async |name: &str, score: u64| {
        let has_score =
            |peers: &Value| of_relay(peers).is_some_and(|peer| peer["reputation"][name] == score);
        origin.query_until("p2p_v1_peers", has_score).await;
    };

    let before = origin.query_until("p2p_v1_peers", |peers| of_relay(peers).is_some()).await;
    assert!(of_relay(&before).unwrap()["reputation"].is_null(), "unbound to begin with: {before}");
    let words = async || {
        let peer = origin.call("p2p_v1_peer", rpc_params![relay_peer.clone()]).await;
        peer["gossip"]["words"].to_string()
    };
    let text = words().await;
    assert!(text.contains("not bound to an account"), "{text}");

    origin.bind(&secret, Bob).await;
    wait_score("total", 500).await;
    let text = words().await;
    assert!(text.contains("On-chain reputation 500 of 1000"), "{text}");

    // The seeder component falls to 150: the relay is graylisted, and the origin disconnects it.
    origin.submit(tx::record(Bob, Outcome::AuditFailed, 7), Alice, 0).await;
    origin.query_until("p2p_v1_peers", |peers| of_relay(peers).is_none()).await;
    let text = words().await;
    assert!(text.contains("Graylisted: "), "{text}");
    // The score rises again, and the relay reconnects by itself.
    origin.submit(tx::record(Bob, Outcome::AuditPassed, 40), Alice, 1).await;
    wait_score("seeder", 550).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_accepts_proof_of_bind_proof_command() {
    let dir = tempfile::tempdir().unwrap();
    let node = origin();
    let secret = [9; 32];
    let key_file = dir.path().join("key");
    std::fs::write(&key_file, hex::encode(secret)).unwrap();
    let genesis = format!("{:?}", node.genesis().await);
    let account = sp_core::crypto::Ss58Codec::to_ss58check(&Bob.to_account_id());
    let command = ["peer", "bind-proof", "--account", &account, "--genesis", &genesis, "--json"];
    let key_file = ["--node-key-file", key_file.to_str().unwrap()];
    let made = outcome(run(&[&command[..], &key_file].concat()).await).unwrap();
    // With `0x`, as a dApp passes them to `bindPeer`.
    let decode = |field: &str| {
        hex::decode(made[field].as_str().unwrap().strip_prefix("0x").unwrap()).unwrap()
    };
    let key: [u8; 32] = decode("key").try_into().unwrap();
    let proof: [u8; 64] = decode("proof").try_into().unwrap();
    let call = pallet_reputation::Call::bind_peer { key, proof };
    node.submit(nsn_runtime::RuntimeCall::Reputation(call), Bob, 0).await;

    let score = rpc_params!["ReputationApi_peer_score", format!("0x{}", hex::encode(key))];
    // SCALE of None is 0x00; of Some, 0x01 and the score.
    let is_some = |score: &Value| score.as_str().is_some_and(|score| score.starts_with("0x01"));
    node.call_until("state_call", score, is_some).await;
}
