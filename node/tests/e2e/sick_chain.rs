//! Databases and keys that do not fit a node, and commands that sign while the chain stands still or another
//! command signs.

use std::{fs, path::Path, process::Output};

use codec::Decode as _;
use futures::future::join_all;
use jsonrpsee::rpc_params;
use nsn_client::tx::Chain;
use nsn_runtime::{AccountId, Balance, Runtime, RuntimeCall, UNIT, VERSION};
use serde_json::{Value, json};
use sp_core::crypto::Ss58Codec as _;
use sp_keyring::Sr25519Keyring::{Alice, Bob};

use crate::{
    harness::{Node, Setup, fast, files, key_file, make_file, outcome, run, signed, stdout},
    tx,
};

#[tokio::test(flavor = "multi_thread")]
async fn archive_stays_one_without_its_option() {
    let dir = tempfile::tempdir().unwrap();
    let setup =
        |args: &[&str]| Setup::of_chain(&fast("dev"), dir.path(), &["--no-overlay"]).with(args);
    let node = Node::start(&setup(&["--state-pruning=archive"]));
    assert!(node.stop().1.success());
    let node = Node::start(&setup(&[]));
    let methods = node.query("rpc_methods").await;
    assert!(methods["methods"].as_array().unwrap().contains(&"archive_v1_body".into()));
    assert!(node.stop().1.success());

    let refused = setup(&["--state-pruning=300"]).command().output().unwrap();
    assert!(!refused.status.success());
    let text = String::from_utf8(refused.stderr).unwrap();
    assert!(text.contains("purge-chain") && text.contains("--state-pruning"), "{text}");
}

/// The database of the chain `dev`, in a base path.
const DATABASE: &str = "chains/nsn_dev/paritydb/full";

/// Runs a command that opens or creates the database, and reads block 0 from it.
async fn read_genesis(base: &Path) -> Output {
    run(&["export-blocks", "--chain=dev", "--from=0", "--base-path", base.to_str().unwrap()]).await
}

/// Creates a database, and deletes those of its files whose names `is_lost` accepts.
async fn damaged_database(is_lost: fn(&str) -> bool) -> tempfile::TempDir {
    let base = tempfile::tempdir().unwrap();
    stdout(read_genesis(base.path()).await);

    let folder = base.path().join(DATABASE);
    for name in files(&folder).iter().filter(|name| is_lost(name)) {
        fs::remove_file(folder.join(name)).unwrap();
    }
    base
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_first_start_is_repeated() {
    // A kill at the beginning of the first start leaves only these files.
    let base = damaged_database(|name| !["lock", "metadata"].contains(&name)).await;

    assert!(stdout(read_genesis(base.path()).await).contains("parentHash"));
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_database_with_blocks_is_kept() {
    // Column 2 has the pruning mode. Without it, the SDK gives the same error as for an unfinished database.
    let base = damaged_database(|name| name.contains("_02_")).await;
    let folder = base.path().join(DATABASE);
    let before = files(&folder);

    let refusal = outcome(read_genesis(base.path()).await).unwrap_err();
    assert!(refusal.contains("PRUNING_MODE"), "{refusal}");
    assert!(files(&folder).is_superset(&before));
}

#[tokio::test(flavor = "multi_thread")]
async fn second_node_with_the_same_keys_is_reported() {
    // Each node holds all votes of this chain. If they finalised different forks, GRANDPA would end them.
    let setup = || Setup::dev(&["--no-overlay", "--alice", "--no-grandpa"]);
    let first = Node::start(&setup());
    let bootnode = first.chain_addrs().await.remove(0);
    let second = Node::start(&setup().with(&["--bootnodes", &bootnode]));
    first.wait_problem("session_keys_used_twice").await;
    second.wait_problem("session_keys_used_twice").await;
}

/// An account that has nothing yet.
fn stranger() -> (AccountId, String) {
    let account = AccountId::from([7; 32]);
    let address = account.to_ss58check();
    (account, address)
}

/// What an account has.
async fn balance(node: &Node, account: &AccountId) -> Balance {
    type Account = frame_system::AccountInfo<u32, <Runtime as frame_system::Config>::AccountData>;
    let key = frame_system::Account::<Runtime>::hashed_key_for(account);
    let chain = Chain::connect(&node.rpc_url).await.unwrap();
    chain.read::<Account>(&key).await.unwrap().map_or(0, |account| account.data.free)
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_on_a_still_chain_is_paid_once() {
    let dir = tempfile::tempdir().unwrap();
    let key = key_file(dir.path(), Alice);
    let (recipient, address) = stranger();
    let setup = |name: &str, args: &[&str]| Setup::local(&dir.path().join(name), args);
    let alice = Node::start(&setup("alice", &["--alice"]));
    let bootnode = alice.chain_addrs().await.remove(0);
    let bob = setup("bob", &["--bob", "--bootnodes", &bootnode]);
    let node = Node::start(&bob);
    alice.wait_finalized(1).await;
    let send = |amount| ["account", "send", &address, amount];
    let call = stdout(alice.run(&[&send("1")[..], &["--print-call"]].concat()).await);
    let call = hex::decode(call.trim().trim_start_matches("0x"));
    let call = RuntimeCall::decode(&mut &*call.unwrap()).unwrap();
    let genesis = alice.genesis().await;
    node.sigkill();
    alice.query_until("system_health", |health| health["peers"] == 0).await;

    // What an interrupted command leaves.
    let transfer = tx::signed(call, Alice, 0, genesis, VERSION.spec_version);
    let transfer = format!("0x{}", hex::encode(codec::Encode::encode(&transfer)));
    alice.call("author_submitExtrinsic", rpc_params![&transfer]).await;
    let before = files(&alice.base);
    let [same, other] = ["1", "2"].map(send);
    let (again, _bob) = tokio::join!(signed(&alice, &same, &key), async {
        let sender = Alice.to_account_id().to_ss58check();
        let look = ["account", "balance", &sender, "--json", "--rpc-url", &alice.rpc_url];
        let (other, set_keys, seen) = tokio::join!(
            signed(&alice, &other, &key),
            signed(&alice, &["validator", "set-keys"], &key),
            run(&look)
        );
        for refused in [other, set_keys] {
            let error = refused.unwrap_err();
            assert!(error.contains("no peer") && error.contains("nothing was signed"), "{error}");
        }
        let keys = |file: &&String| file.contains("/keystore/");
        assert!(files(&alice.base).iter().filter(keys).eq(before.iter().filter(keys)));
        let pool = alice.query("author_pendingExtrinsics").await;
        assert_eq!(pool, json!([transfer]));
        assert_eq!(serde_json::from_slice::<Value>(&seen.stdout).unwrap()["waiting"], 1);
        Node::start(&bob)
    });
    assert_eq!(again.unwrap()["account"], address);
    assert_eq!(balance(&alice, &recipient).await, UNIT);
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_of_one_account_may_run_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let [alice, bob] = [Alice, Bob].map(|account| key_file(dir.path(), account));
    let (recipient, address) = stranger();
    let args = ["--alice", "--validator", "--super-node", "--rpc-methods=unsafe"];
    let node = Node::start(&Setup::dev(&args));
    // Two of them are the same, and the larger ones would displace the others from the pool.
    let amounts = ["1", "1", "20", "300", "4000.5"];
    let sent = join_all(amounts.map(async |amount| {
        signed(&node, &["account", "send", &address, amount], &alice).await.unwrap()
    }));
    sent.await;
    assert_eq!(balance(&node, &recipient).await, 43_225 * UNIT / 10);

    // Alice is also root.
    let from_root = ["root", "send", &address, "2"];
    join_all([(); 2].map(async |()| signed(&node, &from_root, &alice).await.unwrap())).await;
    assert_eq!(balance(&node, &recipient).await, 43_265 * UNIT / 10);

    // Both find that the film is not registered, and only one can register it.
    signed(&node, &["peer", "bind"], &alice).await.unwrap();
    signed(&node, &["storage", "register", "--units", "1"], &alice).await.unwrap();
    let film = dir.path().join("film.mp4");
    make_file(&film, 100_000);
    let published = join_all([alice, bob].map(async |key| {
        let film = ["content", "publish", film.to_str().unwrap(), "--rpc-url", &node.rpc_url];
        run(&[&film[..], &["--register", key.to_str().unwrap(), "--copies", "2"]].concat()).await
    }));
    let mut published = published.await;
    published.sort_by_key(|out| !out.status.success());
    let error = String::from_utf8_lossy(&published[1].stderr);
    assert!(published[0].status.success() && error.contains("by another account"), "{published:?}");
}
