//! Peers, accounts, bytes and keys as people and tools write them.

use std::fs;

use jsonrpsee::rpc_params;
use serde_json::{Value, json};
use sp_core::{Pair as _, sr25519};
use sp_keyring::Sr25519Keyring::Alice;

use crate::harness::{Node, Setup, origin, run, start_relay, stdout};

/// The payloads in a node's log of `tasks` that begin with `prefix`.
async fn payloads(node: &Node, prefix: &str) -> Vec<Value> {
    let options = json!({ "own": true, "prefix": prefix });
    let page = node.call("p2p_v1_messages", rpc_params!["tasks", options]).await;
    page["messages"].as_array().unwrap().iter().map(|message| message["payload"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn node_takes_the_bytes_that_were_meant() {
    let node = Node::start(&Setup::dev(&["--rpc-methods=unsafe"]));
    node.peer_id().await;
    let publish = |payload: &str| rpc_params!["tasks", payload, json!({ "allow_no_peers": true })];
    let command = async |payload: &str| {
        node.run(&["gossip", "publish", "tasks", payload, "--hex", "--allow-no-peers"]).await
    };

    node.call("p2p_v1_publish", publish("686901\n")).await;
    node.call("p2p_v1_publish", publish(" 68 69 02")).await;
    stdout(command("68 69 03\n").await);
    let joined = command("6 8 6 9 0 4").await;
    node.call("p2p_v1_publish", publish("0x686")).await;

    let sent = ["0x686901", "0x686902", "0x686903", "0x686904", "0x0686"];
    assert_eq!(payloads(&node, "").await, sent);
    assert_eq!(payloads(&node, "68 69\n").await, sent[..4]);
    assert!(joined.stderr.starts_with(b"warning: "), "{joined:?}");

    node.refuses("p2p_v1_publish", publish("686\n"), "odd number").await;
    node.refuses("p2p_v1_publish", publish("1 2"), "two digits of a byte").await;
    assert_eq!(command("686").await.status.code(), Some(64));

    node.call("offchain_localStorageSet", rpc_params!["PERSISTENT", "01\n", "68 69"]).await;
    let stored = node.call("offchain_localStorageGet", rpc_params!["PERSISTENT", "0x01"]).await;
    assert_eq!(stored, "0x6869");
    let genesis = format!("{}\n", node.block_hash(0).await.as_str().unwrap());
    assert_eq!(node.call("chain_getHeader", rpc_params![genesis]).await["number"], "0x0");
}

#[tokio::test(flavor = "multi_thread")]
async fn methods_and_commands_take_the_same_peers_and_accounts() {
    let node = origin();
    let relay = start_relay(&node, &[]).await;
    let peer = relay.peer_id().await;
    let known = node.call("p2p_v1_reputation", rpc_params![&peer]).await;
    let key = known["best"]["peer"]["key"].as_str().unwrap();
    let spellings =
        [format!(" {}\n", peer.as_str().unwrap()), format!("0x{key}\n"), key.to_owned()];

    for text in &spellings {
        assert_eq!(node.call("p2p_v1_connect", rpc_params![text]).await, peer);
        assert_eq!(node.call("p2p_v1_peer", rpc_params![text]).await["peer_id"], peer);
        node.call("system_removeReservedPeer", rpc_params![text]).await;
    }
    for text in &spellings {
        assert_eq!(node.call("p2p_v1_ban", rpc_params![text]).await["peer"], peer);
        assert_eq!(node.call("p2p_v1_unban", rpc_params![text]).await["peer"], peer);
    }
    let account = format!(" {}\n", Alice.to_account_id());
    assert_eq!(node.call("system_accountNextIndex", rpc_params![account]).await, 0);

    let long = "z".repeat(10_000);
    for method in ["p2p_v1_peer", "p2p_v1_connect", "network_v1_handover", "live_v1_channel"] {
        let error = node.try_call(method, rpc_params![&long]).await.unwrap_err().to_string();
        assert!(error.contains("10000") && error.len() < 500, "{method}: {error}");
    }
    for command in [["account", "balance"].as_slice(), &["peer", "unbind", "--peer"]] {
        let error =
            String::from_utf8(node.run(&[command, &[&long]].concat()).await.stderr).unwrap();
        assert!(error.contains("10000") && error.len() < 500, "{command:?}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deny_list_gets_one_line_for_all_spellings() {
    const ALICE_ON_POLKADOT: &str = "15oF4uVJwmo4TdGW7VfQxNLavjCXviqxT9S1MgbjMNHr6Sp5";

    let node = origin();
    node.shard_addr().await;
    let id = "ab".repeat(32);
    let wrapped = format!("{}\n{}\n", &id[..60], &id[60..]);
    let account = Alice.to_account_id().to_string();
    for text in [&wrapped, &id.to_uppercase(), &account, ALICE_ON_POLKADOT] {
        node.call("relay_v1_deny", rpc_params![text]).await;
    }
    let unknown = node.run(&["relay", "deny", &wrapped]).await;
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("peer's key"), "{unknown:?}");

    let list = fs::read_to_string(node.base.join("denied.txt")).unwrap();
    let entries = list.lines().filter(|line| !line.starts_with('#'));
    let entries: Vec<_> = entries.filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(entries, [id, account]);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_file_with_a_note_keeps_its_account_and_warns() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("account.key");
    let path = file.to_str().unwrap();
    let (_, phrase, _) = sr25519::Pair::generate_with_phrase(None);
    let address_of = |uri: &str| {
        let public = sr25519::Pair::from_string(uri, None).unwrap().public();
        nsn_runtime::AccountId::from(public).to_string()
    };

    fs::write(&file, &phrase).unwrap();
    assert_eq!(run(&["key", "address", path]).await.stderr, b"");

    let noted = format!("// root of the club\n{phrase}");
    fs::write(&file, &noted).unwrap();
    for args in [["key", "address", path], ["key", "inspect", path], ["key", "inspect", &noted]] {
        let out = run(&args).await;
        let warning = String::from_utf8(out.stderr.clone()).unwrap();
        assert!(warning.starts_with("warning: stray text in"), "{args:?}: {warning}");
        assert!(!warning.contains("club") && !warning.contains(&phrase), "{warning}");
        assert!(stdout(out).contains(&address_of(&noted)));
    }
}
