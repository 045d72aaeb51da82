//! Replaces the runtime of a running network by that of the program under test.

mod migration;
mod system_version;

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
use sp_keyring::Sr25519Keyring::{Alice, Bob};

use crate::{
    audits::seeder_of,
    harness::{NODE, Node, Setup, chain_spec, key_file, number, stop_all},
    released::{VERSIONS, unpack},
};

/// Key of the runtime's code in the state: `:code`.
const CODE: &str = "0x3a636f6465";

/// Exit status of a command that needs another member of root.
const WAITING: i32 = 4;

/// Runs `nsn-node chain upgrade` with the runtime in `file`, as Alice, and then as Bob if root is a group. Returns
/// standard error if it fails.
pub(crate) async fn upgrade(node: &Node, file: &Path) -> Result<(), String> {
    let run_as = async |member| {
        let key = key_file(file.parent().unwrap(), member);
        let [file, key] = [file, &key].map(|path| path.to_str().unwrap());
        node.run(&["chain", "upgrade", file, "--key-file", key]).await
    };
    let mut out = run_as(Alice).await;
    if out.status.code() == Some(WAITING) {
        out = run_as(Bob).await;
    }
    if out.status.success() { Ok(()) } else { Err(String::from_utf8(out.stderr).unwrap()) }
}

pub(crate) fn is_new(version: &Value) -> bool {
    version["specVersion"] == VERSION.spec_version
}

/// Starts a validator that gets the processor before the nodes of other tests, if the user is root.
fn start_favoured(setup: Setup) -> Node {
    Node::start(&Setup { runner: vec!["nice".into(), "-n-15".into()], ..setup })
}

/// Hash of the runtime's code in the state of a block.
async fn code_hash(node: &Node, block: u64) -> Value {
    node.call("state_getStorageHash", rpc_params![CODE, node.block_hash(block).await]).await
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
    let header = node.call("chain_getHeader", rpc_params![node.block_hash(block).await]).await;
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
    let origin = start_favoured(Setup::of_chain("dev", &path("v"), &args));
    let relay = Setup::of_chain("dev", &path("r"), &["--relay", "--region=eu"]);
    let relay = relay.with_settings("shards.server.bytes_per_second_per_viewer = 100_000");
    let relay = Node::start(&relay.joining(&origin).await);
    relay.wait_overlay_peers(1).await;
    let nodes = [&origin, &relay];
    for node in nodes {
        assert!(!is_new(&node.query("state_getRuntimeVersion").await));
        node.query_until("content_v1_registered", |list| *list == json!([])).await;
    }

    let client = relay.websocket().await;
    let subscribe = async |method: &str, params| -> Subscription<Value> {
        let end = method.replace("subscribe", "unsubscribe");
        client.subscribe(method, params, &end).await.unwrap()
    };
    let mut heads = subscribe("chain_subscribeFinalizedHeads", rpc_params![]).await;
    let mut versions = subscribe("state_subscribeRuntimeVersion", rpc_params![]).await;
    let mut tasks = subscribe("p2p_v1_subscribe", rpc_params!["tasks"]).await;

    let film = origin.publish_film("film.mp4", 5_000_000).await;
    let from = relay.shard_addr().await;
    let viewer = tokio::spawn(async move { film.fetch(&from).await });
    let runtime = path("runtime.wasm");
    fs::write(&runtime, WASM_BINARY.unwrap()).unwrap();
    upgrade(&origin, &runtime).await.unwrap();
    for node in nodes {
        node.query_until("state_getRuntimeVersion", is_new).await;
    }
    assert!(!viewer.is_finished(), "the viewer should have fetched during the upgrade");

    assert_eq!(relay.query("content_v1_registered").await, json!([]));
    check_slots(&origin).await;
    let upgraded = origin.height().await;
    // Subscriptions.
    while number(&heads.next().await.unwrap().unwrap()) <= upgraded {}
    while !is_new(&versions.next().await.unwrap().unwrap()) {}
    origin.call("p2p_v1_publish", rpc_params!["tasks", "0x01"]).await;
    assert_eq!(tasks.next().await.unwrap().unwrap()["payload"], "0x01");
    // Audits, and their effect on reputation. The first change may come from the window in which
    // the runtime changed.
    let relay_peer = relay.peer_id().await;
    let mut score = seeder_of(&origin.query("p2p_v1_peers").await, &relay_peer);
    for _ in 0..2 {
        let is_higher = |peers: &Value| seeder_of(peers, &relay_peer) > score;
        score = seeder_of(&origin.query_until("p2p_v1_peers", is_higher).await, &relay_peer);
    }
    // Video.
    viewer.await.unwrap();
    let error = upgrade(&origin, &runtime).await.unwrap_err();
    assert!(error.contains("higher spec_version"), "{error}");
    stop_all([origin, relay]);
}

/// Later upgrades of this runtime.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "compiles a second runtime; scripts/test.sh --long runs it"]
async fn later_runtime_costs_no_slot() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    // Another custom section at the end: id 0, the length, and a name of one byte.
    let code = [WASM_BINARY.unwrap(), &[0, 2, 1, b'x']].concat();
    // Compiles it into the cache, as above.
    let set_code =
        |genesis: &mut Value| genesis["code"] = format!("0x{}", hex::encode(&code)).into();
    let spec = chain_spec(dir.path(), &NODE, "dev", set_code).await;
    drop(Node::start(&Setup::of_chain(&spec, &path("other"), &["--no-overlay"])));

    // Slots of the usual length: loading the new runtime can take longer than a slot of the fast chain.
    let author = start_favoured(Setup::of_chain("dev", &path("a"), &["--no-overlay", "--alice"]));
    let follower = Setup::of_chain("dev", &path("f"), &["--no-overlay"]);
    let follower = Node::start(&follower.with_each("--bootnodes", &author.chain_addrs().await));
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
    stop_all([author, follower]);
}
