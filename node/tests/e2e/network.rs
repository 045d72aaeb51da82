//! The overview of a real node, and JSON-RPC at its HTTP front.

use std::time::{Duration, Instant};

use pallet_reputation::Outcome;
use serde_json::{Value, json};
use sp_core::{H256, Pair as _, ed25519};
use sp_keyring::Sr25519Keyring::{Alice, Bob};

use crate::{
    harness::{
        NODE, Node, Setup, VALIDATOR, chain_spec, curl, has_clients, key_file, outcome, run, stdout,
    },
    tx,
};

#[tokio::test(flavor = "multi_thread")]
async fn fallen_score_is_explained_after_a_restart() {
    let secret = [42; 32];
    let setup = Setup::origin().with(&["--node-key", &hex::encode(secret)]);
    let node = Node::start(&setup);
    node.bind(&secret, Bob).await;
    node.query_until("network_v1_status", |status| status["nodes"][0]["state"] == "up").await;

    node.submit(tx::record(Bob, Outcome::AuditFailed, 2), Alice, 0).await;
    node.wait_problem("score_fallen").await;
    assert!(node.stop().1.success());

    let node = Node::start(&setup);
    let reason = "seeder -100 to 400: set by governance";
    node.wait_problem("score_fallen").await;
    let report = stdout(node.run(&["doctor"]).await);
    assert!(report.contains(reason), "{report}");
    let table = stdout(node.run(&["network", "status", "--history"]).await);
    assert_eq!(table.matches(reason).count(), 1, "{table}");

    node.submit(tx::record(Bob, Outcome::AuditPassed, 10), Alice, 1).await;
    node.wait_solved("score_fallen").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn visitors_of_thousand_nodes_cause_no_requests() {
    if !has_clients() {
        return;
    }
    let binding = |number: u64| {
        let seed = sp_core::U256::from(number).to_big_endian();
        json!([
            H256(ed25519::Pair::from_seed(&seed).public().0),
            nsn_runtime::AccountId::from(seed)
        ])
    };
    let dir = tempfile::tempdir().unwrap();
    let bind_all = |genesis: &mut Value| {
        genesis["patch"]["reputation"]["bindings"] = (0..1000).map(binding).collect();
    };
    let chain = chain_spec(dir.path(), &NODE, "dev-fast", bind_all).await;
    let setup = Setup::of_chain(&chain, &dir.path().join("node"), &VALIDATOR).with(&["--relay"]);
    let node = Node::start(&setup.with_settings("survey_every = '0s'\naudit.enabled = false"));
    node.query_until("network_v1_status", |status| status["bound"] == 1000).await;

    let mut times = Vec::new();
    for from in (0..1000).step_by(48) {
        let url = node.url(&format!("/network?from={from}")).await;
        let began = Instant::now();
        assert!(curl(&url, &[]).await.text().contains("not asked yet"));
        times.push(began.elapsed());
    }
    times.sort();
    assert!(times[times.len() / 2] < Duration::from_secs(1), "{times:?}");

    let status = outcome(node.run(&["network", "status", "--json"]).await).unwrap();
    let nodes = status["nodes"].as_array().unwrap();
    assert_eq!(nodes.iter().filter(|node| node["state"] == "unknown").count(), 1000);
    assert_eq!(node.query("p2p_v1_breakers").await, json!([]), "a node was dialled");
}

#[tokio::test(flavor = "multi_thread")]
async fn front_signs_but_never_controls_the_node() {
    // It has --rpc-methods=unsafe.
    let setup = Setup::origin().with_settings("http.json_rpc = true");
    let node = Node::start(&setup);
    let front = node.url("").await;
    let through_front =
        async |args: &[&str]| outcome(run(&[args, &["--json", "--rpc", &front]].concat()).await);

    let key = key_file(setup.base.parent().unwrap(), Alice);
    let key = key.to_str().unwrap();
    let bob = Bob.to_account_id().to_string();
    through_front(&["account", "send", &bob, "1", "--key-file", key]).await.unwrap();

    for command in
        [&["relay", "drain"][..], &["relay", "status"], &["peer", "bind", "--key-file", key]]
    {
        let refusal = through_front(command).await.unwrap_err();
        assert!(refusal.contains("does not pass this call on"), "{refusal}");
    }
}
