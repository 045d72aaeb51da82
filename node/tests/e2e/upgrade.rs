//! Replaces the runtime of a running network by that of the program under test.

use std::{fs, path::Path};

use jsonrpsee::{
    core::client::{Subscription, SubscriptionClientT as _},
    rpc_params,
};
use nsn_client::tx::{Chain, Signer};
use nsn_runtime::{RuntimeCall, VERSION, WASM_BINARY};
use serde_json::{Value, json};
use sp_core::H256;
use sp_io::hashing::blake2_256;
use sp_keyring::Sr25519Keyring::Alice;

use crate::{
    audits::seeder_of,
    harness::{Node, Setup, fast, get, make_file, number, publish, run, same},
    main_job::{chain_addrs, joining},
    released::{VERSIONS, unpack},
    topics,
};

/// Key of the runtime's code in the state: `:code`.
const CODE: &str = "0x3a636f6465";

/// Runs `nsn-node chain upgrade` with the runtime in `file`. Returns standard error if it fails.
pub(crate) async fn upgrade(node: &Node, file: &Path) -> Result<(), String> {
    let root = file.with_extension("root");
    fs::write(&root, "//Alice").unwrap();
    let [file, root] = [file, &root].map(|path| path.to_str().unwrap());
    let args = ["chain", "upgrade", file, "--key-file", root, "--rpc-url", &node.rpc_url];
    let out = run(&args).await;
    if out.status.success() { Ok(()) } else { Err(String::from_utf8(out.stderr).unwrap()) }
}

pub(crate) fn is_new(version: &Value) -> bool {
    version["specVersion"] == VERSION.spec_version
}

/// Hash of the runtime's code in the state of a block.
async fn code_hash(node: &Node, block: u64) -> Value {
    let hash = node.call("chain_getBlockHash", rpc_params![block]).await;
    node.call("state_getStorageHash", rpc_params![CODE, hash]).await
}

/// Checks that no slot was missed from three blocks before the last change of the runtime to three
/// blocks after it.
async fn check_slots(node: &Node) {
    let mut upgraded = node.height().await;
    let new = code_hash(node, upgraded).await;
    while code_hash(node, upgraded - 1).await == new {
        upgraded -= 1;
    }
    node.wait_height(upgraded + 3).await;
    let mut before = slot(node, upgraded - 3).await;
    for block in upgraded - 2..=upgraded + 3 {
        let now = slot(node, block).await;
        assert_eq!(now, before + 1, "no block before #{block}; the runtime changed in #{upgraded}");
        before = now;
    }
}

/// The AURA slot of a block.
pub(crate) async fn slot(node: &Node, block: u64) -> u64 {
    let hash = node.call("chain_getBlockHash", rpc_params![block]).await;
    let header = node.call("chain_getHeader", rpc_params![hash]).await;
    // The first item of the digest: 6 for `PreRuntime`, `aura`, the length 8, and the slot.
    let item = header["digest"]["logs"][0].as_str().unwrap();
    let slot = hex::decode(item.strip_prefix("0x066175726120").unwrap()).unwrap();
    u64::from_le_bytes(slot.try_into().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn runtime_upgrade_interrupts_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    // Compiles the new runtime into the cache. In a debug build this takes longer than a slot.
    drop(Node::start(&Setup::of_chain("dev", &path("new"), &["--no-overlay"])));

    // The state of the released chain contains the runtime of its version.
    unpack(VERSIONS[0], dir.path());
    let args = ["--alice", "--validator", "--super-node", "--region=eu", "--rpc-methods=unsafe"];
    let origin = Node::start(&Setup::of_chain("dev", &path("v"), &args));
    let settings = path("relay.toml");
    fs::write(&settings, "shards.server.bytes_per_second_per_viewer = 100_000").unwrap();
    let args = ["--relay", "--region=eu", "--nsn-config", settings.to_str().unwrap()];
    let relay = Setup::of_chain("dev", &path("r"), &args);
    let relay = Node::start(&joining(relay, &origin).await);
    relay.wait_overlay_peers(1).await;
    let nodes = [&origin, &relay];
    for node in nodes {
        assert!(!is_new(&node.call("state_getRuntimeVersion", rpc_params![]).await));
        node.call_until("content_v1_registered", rpc_params![], |list| *list == json!([])).await;
    }

    let client = topics::client(&relay).await;
    let subscribe = async |method: &str, params| -> Subscription<Value> {
        let end = method.replace("subscribe", "unsubscribe");
        client.subscribe(method, params, &end).await.unwrap()
    };
    let mut heads = subscribe("chain_subscribeFinalizedHeads", rpc_params![]).await;
    let mut versions = subscribe("state_subscribeRuntimeVersion", rpc_params![]).await;
    let mut tasks = subscribe("p2p_v1_subscribe", rpc_params!["tasks"]).await;

    let film = path("film.mp4");
    make_file(&film, 5_000_000);
    let id = publish(&origin, &film).await["content_id"].as_str().unwrap().to_owned();
    let (from, watched) = (relay.shard_addr().await, path("watched.mp4"));
    let viewer = {
        let (id, watched) = (id.clone(), watched.clone());
        tokio::spawn(async move { get(&id, &from, &watched).await })
    };
    let runtime = path("runtime.wasm");
    fs::write(&runtime, WASM_BINARY.unwrap()).unwrap();
    upgrade(&origin, &runtime).await.unwrap();
    for node in nodes {
        node.call_until("state_getRuntimeVersion", rpc_params![], is_new).await;
    }
    assert!(!viewer.is_finished(), "the viewer should have fetched during the upgrade");

    assert_eq!(relay.call("content_v1_registered", rpc_params![]).await, json!([]));
    check_slots(&origin).await;
    let upgraded = origin.height().await;
    // Subscriptions.
    while number(&heads.next().await.unwrap().unwrap()) <= upgraded {}
    while !is_new(&versions.next().await.unwrap().unwrap()) {}
    origin.call("p2p_v1_publish", rpc_params!["tasks", "0x01"]).await;
    assert_eq!(tasks.next().await.unwrap().unwrap()["payload"], "0x01");
    // Audits, and their effect on reputation. The first change may come from the window in which
    // the runtime changed.
    let relay_peer = relay.call("p2p_v1_status", rpc_params![]).await["peer_id"].clone();
    let peers = origin.call("p2p_v1_peers", rpc_params![]).await;
    let mut score = seeder_of(&peers, &relay_peer);
    for _ in 0..2 {
        let is_higher = |peers: &Value| seeder_of(peers, &relay_peer) > score;
        let peers = origin.call_until("p2p_v1_peers", rpc_params![], is_higher).await;
        score = seeder_of(&peers, &relay_peer);
    }
    // Video.
    viewer.await.unwrap().unwrap();
    assert!(same(&film, &watched));
    let error = upgrade(&origin, &runtime).await.unwrap_err();
    assert!(error.contains("higher spec_version"), "{error}");
    for node in [origin, relay] {
        assert!(node.stop().1.success());
    }
}

/// Later upgrades of this runtime: its `system_version` is 3, so new code waits for the next block.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over two minutes; scripts/test.sh --long runs it"]
async fn scheduled_runtime_costs_no_slot() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    // Another custom section at the end: id 0, the length, and a name of one byte.
    let code = [WASM_BINARY.unwrap(), &[0, 2, 1, b'x']].concat();
    // Compiles it into the cache, as above.
    let spec = run(&["export-chain-spec", "--chain", &fast("dev")]).await;
    let mut spec: Value = serde_json::from_slice(&spec.stdout).unwrap();
    spec["genesis"]["runtimeGenesis"]["code"] = format!("0x{}", hex::encode(&code)).into();
    fs::write(path("spec"), spec.to_string()).unwrap();
    let spec = path("spec");
    let other = Setup::of_chain(spec.to_str().unwrap(), &path("other"), &["--no-overlay"]);
    drop(Node::start(&other));

    let author = Node::start(&Setup::dev(&path("author"), &["--no-overlay", "--alice"]));
    let mut follower = Setup::dev(&path("follower"), &["--no-overlay"]);
    for addr in chain_addrs(&author).await {
        follower = follower.with(&["--bootnodes", &addr]);
    }
    let follower = Node::start(&follower);
    author.wait_height(3).await;

    // `nsn-node chain upgrade` refuses a runtime with the same version.
    let chain = Chain::connect(&author.rpc_url).await.unwrap();
    let code_hash = H256(blake2_256(&code));
    let authorize = frame_system::Call::authorize_upgrade_without_checks { code_hash };
    let call = Box::new(RuntimeCall::System(authorize));
    let as_root = RuntimeCall::Sudo(pallet_sudo::Call::sudo { call });
    chain.submit(&Signer::new(Alice.pair()), as_root, 0).await.unwrap();
    let apply = frame_system::Call::apply_authorized_upgrade { code };
    chain.submit_unsigned(RuntimeCall::System(apply)).await.unwrap();

    let new = format!("{code_hash:?}");
    for node in [&author, &follower] {
        node.call_until("state_getStorageHash", rpc_params![CODE], |hash| *hash == new).await;
    }
    check_slots(&author).await;
    follower.wait_finalized(1).await;
    for node in [author, follower] {
        assert!(node.stop().1.success());
    }
}
