//! Commands and JSON-RPC on a database that lacks old blocks and states.

use jsonrpsee::rpc_params;
use serde_json::Value;
use sp_keyring::Sr25519Keyring::{Alice, Eve};

use crate::harness::{Film, Node, Setup, key_file, outcome, run, signed, stdout, stop_all};

/// Checks a running relay, and then its database. `old_block` is the hash of a block that it lacks.
pub(super) async fn check(relay: Node, setup: &Setup, film: &Film, old_block: &Value) {
    commands_work(&relay, film).await;
    methods_answer(&relay, film, old_block).await;

    let best = relay.height().await;
    stop_all([relay]);
    database_commands_work_or_explain(setup, best).await;
}

async fn commands_work(relay: &Node, film: &Film) {
    let key = key_file(relay.base.parent().unwrap(), Alice);
    let address = Alice.to_account_id().to_string();
    for command in [
        &["content", "renew", &film.id, "--weeks=1"][..],
        &["account", "send", &address, "1"],
        &["channel", "set", "--name=News"],
        &["peer", "bind"],
        &["peer", "unbind"],
    ] {
        signed(relay, command, &key).await.unwrap();
    }
    for command in [
        &["content", "list", "--all"][..],
        &["content", "show", &film.id],
        &["channel", "show", &address],
        &["relay", "status"],
        &["health"],
    ] {
        stdout(relay.run(command).await);
    }

    // The storage nodes of this chain do not run.
    let status = outcome(relay.run(&["network", "status"]).await);
    assert!(status.unwrap_err().contains("1 film lacks copies"));

    let balance = outcome(relay.run(&["account", "balance", &address, "--json"]).await).unwrap();
    for kind in ["reserved", "contents", "channel"] {
        assert_ne!(balance["deposits"][kind].as_str().unwrap(), "0", "{kind}");
    }
    let operator = Eve.to_account_id().to_string();
    let balance = stdout(relay.run(&["account", "balance", &operator]).await);
    assert!(balance.contains("deposited for storage nodes: 1 UNIT"), "{balance}");
}

/// Calls each method that reads, with each form in which one takes a block or a film.
async fn methods_answer(relay: &Node, film: &Film, old_block: &Value) {
    let listed = relay.query("rpc_methods").await;
    let methods = listed["methods"].as_array().unwrap().iter().map(|name| name.as_str().unwrap());
    let writes = ["author_", "subscribe", "drain", "LogFilter", "purge", "pin", "ban", "deny"];

    for method in methods.filter(|name| !writes.iter().any(|part| name.contains(part))) {
        for params in [
            rpc_params![],
            rpc_params![5],
            rpc_params![&film.id],
            rpc_params![old_block],
            rpc_params!["0x00", old_block],
            rpc_params![["0x00"], old_block],
            rpc_params!["Core_version", "0x", old_block],
        ] {
            let Err(error) = relay.try_call(method, params).await else { continue };
            let jsonrpsee::core::ClientError::Call(error) = error else {
                panic!("{method}: {error}")
            };
            // The node's own methods need no old block.
            let is_own = method.contains("_v1_") && !method.starts_with("chainHead");
            assert!(!is_own || !error.message().contains("chain's"), "{method}: {error}");
        }
    }
    relay.refuses("state_getStorage", rpc_params!["0x00", old_block], "UnknownBlock").await;
}

async fn database_commands_work_or_explain(setup: &Setup, best: u64) {
    let options = ["--chain=dev-fast", "--base-path", setup.base.to_str().unwrap()];
    let best = best.to_string();

    for command in [&["export-blocks"][..], &["check-block", "5"], &["export-state", "5"]] {
        let error = outcome(run(&[command, &options].concat()).await).unwrap_err();
        assert!(error.contains("this database lacks"), "{command:?}: {error}");
    }
    for command in [
        &["export-blocks", "--from", &best][..],
        &["check-block", &best],
        &["export-state"],
        &["chain-info"],
        &["revert", "1"],
        &["purge-chain", "-y"],
    ] {
        stdout(run(&[command, &options].concat()).await);
    }
}
