//! Off-chain workers that a runtime upgrade brings.

mod runtime;

use std::fs;

use codec::Encode as _;
use jsonrpsee::rpc_params;
use nsn_runtime::VERSION;
use sp_core::Bytes;
use sp_keyring::Sr25519Keyring::{Alice, Bob};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::TcpListener,
    time::timeout,
};

use self::runtime::{HAS_RUN, MIN_VALUE_LEN, SPIN, TRANSACTION, URL};
use crate::{
    harness::{Node, Setup, TIMEOUT, stop_all, until},
    tx,
    upgrade::slot,
};

const OPTIONS: [&str; 2] = ["--no-overlay", "--rpc-methods=unsafe"];

/// Stores a value for the worker of one node.
async fn store(node: &Node, key: &str, value: Vec<u8>) {
    let params = rpc_params!["PERSISTENT", Bytes(key.into()), Bytes(value)];
    node.call("offchain_localStorageSet", params).await;
}

async fn has_run(node: &Node) -> bool {
    let params = rpc_params!["PERSISTENT", Bytes(HAS_RUN.into())];
    node.call("offchain_localStorageGet", params).await.is_string()
}

/// Starts a validator, upgrades its chain, and waits until the new runtime's worker has run.
async fn validator_with_worker() -> Node {
    let node = Node::start(&Setup::validator(&OPTIONS));
    let set_code = frame_system::Call::set_code_without_checks { code: runtime::with_worker() };
    let call = Box::new(set_code.into());
    let as_root = pallet_sudo::Call::sudo_unchecked_weight { call, weight: Default::default() };
    node.submit(as_root.into(), Alice, 0).await;

    // The node compiles the runtime first.
    until(4 * TIMEOUT, "a run of the worker", async || has_run(&node).await.then_some(())).await;
    node
}

async fn follower(validator: &Node, args: &[&str]) -> Node {
    let setup = Setup::dev(&OPTIONS).with(args);
    Node::start(&setup.with_each("--bootnodes", &validator.chain_addrs().await))
}

/// Makes the worker compute for ever, and waits until its queue is full.
async fn keep_busy(node: &Node) {
    store(node, SPIN, Vec::new()).await;
    node.wait_log("off-chain workers are busy");
}

/// The nice values of the node's threads with this name.
fn nice_values(node: &Node, name: &str) -> Vec<i32> {
    /// Position of the nice value among the fields that follow the name.
    const FIELD: usize = 16;

    let threads = fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
    let stats = threads.filter_map(|it| fs::read_to_string(it.ok()?.path().join("stat")).ok());
    let nice = |stat: String| {
        let (_, fields) = stat.split_once(&format!("({name}) "))?;
        fields.split(' ').nth(FIELD)?.parse().ok()
    };
    stats.filter_map(nice).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn validator_calls_the_workers_of_each_block() {
    let node = Node::start(&Setup::validator(&["--no-overlay", "-loffchain-worker=debug"]));

    // More than their queue holds, so its places must become free again.
    let has_run_often =
        async || (node.log_text().matches("Running offchain workers at").count() > 6).then_some(());
    until(TIMEOUT, "seven runs of the workers", has_run_often).await;
    assert!(!node.log_text().contains("Error running offchain workers"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "compiles a second runtime; scripts/test.sh --long runs it"]
async fn worker_of_a_new_runtime_runs_with_http_only_where_enabled() {
    let validator = validator_with_worker().await;

    // Its transactions reach a block.
    let remark = frame_system::Call::remark { remark: Vec::new() };
    let signed = tx::signed(remark.into(), Bob, 0, validator.genesis().await, VERSION.spec_version);
    store(&validator, TRANSACTION, signed.encode()).await;
    let is_included = async || {
        let account = Bob.to_account_id();
        let nonce: u32 = validator.call_runtime("AccountNonceApi_account_nonce", account).await;
        (nonce == 1).then_some(())
    };
    until(TIMEOUT, "the worker's transaction", is_included).await;

    // The first request that arrives is that of the node with the option.
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().unwrap();
    let url = |path: &str| format!("http://{address}/{path:-<MIN_VALUE_LEN$}").into_bytes();
    store(&validator, URL, url("forbidden")).await;
    validator.wait_log("Accessing a forbidden API: http_request_start");
    validator
        .call("offchain_localStorageClear", rpc_params!["PERSISTENT", Bytes(URL.into())])
        .await;

    let plain = follower(&validator, &[]).await;
    let enabled = ["--offchain-worker=always", "--offchain-worker-http"];
    let enabled = follower(&validator, &enabled).await;
    store(&enabled, URL, url("allowed")).await;
    let (connection, _) = timeout(TIMEOUT, server.accept()).await.unwrap().unwrap();
    let request = BufReader::new(connection).lines().next_line().await.unwrap().unwrap();
    assert!(request.starts_with("GET /allowed"), "{request}");

    plain.wait_height(validator.height().await + 2).await;
    assert!(!has_run(&plain).await, "by default, only validators run workers");
    stop_all([plain, enabled]);

    // A worker that never ends prevents neither finality nor a stop.
    keep_busy(&validator).await;
    validator.wait_finalized(2).await;
    let lowered = (rustix::process::getpriority_process(None).unwrap() + 10).min(19);
    assert_eq!(nice_values(&validator, "offchain-worker").into_iter().min(), Some(lowered));
    stop_all([validator]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the cores to itself for a minute; scripts/test.sh --long runs it"]
async fn busy_worker_costs_no_slot() {
    const BLOCKS: u64 = 40;

    let validator = validator_with_worker().await;
    keep_busy(&validator).await;

    let first = validator.height().await;
    validator.wait_height(first + BLOCKS).await;
    assert_eq!(slot(&validator, first + BLOCKS).await, slot(&validator, first).await + BLOCKS);
}

#[tokio::test(flavor = "multi_thread")]
async fn validator_without_ca_certificates_makes_blocks_and_says_that_no_workers_run() {
    let runner = ["env", "-u", "SSL_CERT_DIR", "SSL_CERT_FILE=/dev/null"].map(String::from).into();
    let node = Node::start(&Setup { runner, ..Setup::validator(&[]) });

    node.wait_log("off-chain workers do not run: install the system's CA certificates");
    node.wait_finalized(1).await;
    stop_all([node]);
}
