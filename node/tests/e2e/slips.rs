//! The slips that people make with the commands of root and of validators, and the rescue after those that
//! `--force` has let through.

use std::{fs, path::Path, time::Duration};

use codec::Encode as _;
use nsn_client::tx::{Chain, Signer};
use nsn_runtime::{Runtime, VERSION, WASM_BINARY};
use pallet_validators::{Fault, Suspended, Suspension};
use serde_json::{Value, json};
use sp_keyring::Sr25519Keyring::{self, Alice, Bob, Charlie, Dave, Eve};

use crate::{
    four_validators::{Network, SESSION},
    harness::{
        NODE, Node, Setup, chain_spec, fast, key_file, outcome, run, stdout, stop_all, until,
    },
};

/// Time for a minute of silence and for the sessions before it.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(3);

/// Replaces each occurrence of some bytes by others of the same length.
fn replace(code: &mut [u8], old: &[u8], new: &[u8]) {
    let starts: Vec<_> = (0..code.len()).filter(|at| code[*at..].starts_with(old)).collect();
    assert!(!starts.is_empty());
    starts.into_iter().for_each(|at| code[at..at + new.len()].copy_from_slice(new));
}

/// Writes the key files, and runtimes: the chain's own, and one with the next version that needs a host
/// function which no node has.
fn write_files(dir: &Path) {
    for account in [Alice, Bob, Eve] {
        key_file(dir, account);
    }

    let mut code = WASM_BINARY.unwrap().to_vec();
    fs::write(dir.join("same.wasm"), &code).unwrap();
    let version = |spec: u32| {
        [&b"nsn-node"[..], &VERSION.authoring_version.to_le_bytes(), &spec.to_le_bytes()].concat()
    };
    replace(&mut code, &version(VERSION.spec_version), &version(VERSION.spec_version + 1));
    replace(&mut code, b"ext_hashing_twox_64_version_1", b"ext_hashing_twox_64_version_9");
    fs::write(dir.join("broken.wasm"), &code).unwrap();
    fs::write(dir.join("cut.wasm"), &code[..code.len() / 2]).unwrap();
}

/// Runs a command line, whose files are in `dir`. Returns whether it has succeeded, and all that it has printed.
async fn type_in(node: &Node, dir: &Path, line: &str) -> (bool, String) {
    let word = |word: &str| {
        if word.contains('.') { dir.join(word).display().to_string() } else { word.to_owned() }
    };
    let words: Vec<_> = line.split(' ').map(word).collect();
    let out = node.run(&words.iter().map(String::as_str).collect::<Vec<_>>()).await;
    (out.status.success(), String::from_utf8([out.stderr, out.stdout].concat()).unwrap())
}

async fn refused(node: &Node, dir: &Path, line: &str, remedy: &str) {
    let (has_succeeded, text) = type_in(node, dir, line).await;
    assert!(!has_succeeded && text.contains(remedy), "{line}: {text}");
}

async fn accepted(node: &Node, dir: &Path, line: &str) -> String {
    let (has_succeeded, text) = type_in(node, dir, line).await;
    assert!(has_succeeded, "{line}: {text}");
    text
}

/// Runs a command of the SDK on the database of a stopped node.
async fn offline(setup: &mut Setup, args: &[&str]) -> String {
    let chain = setup.value("--chain").clone();
    stdout(
        run(&[args, &["--chain", &chain, "--base-path", setup.base.to_str().unwrap()]].concat())
            .await,
    )
}

async fn wait_silent(node: &Node, count: usize) -> Vec<Value> {
    until(SILENCE_TIMEOUT, "the silent validators", async || {
        let status = node.query("network_v1_status").await;
        status["silent_validators"].as_array().filter(|it| it.len() == count).cloned()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn slips_are_refused_and_a_lost_vote_is_reported() {
    let (network, alice) = Network::new().await;
    let [bob, _charlie, _dave] =
        ["bob", "charlie", "dave"].map(|name| Node::start(&network.setup(name)));
    let full = Node::start(&network.setup_at("full", &[]));
    let dir = network.dir.path();
    write_files(dir);
    wait_silent(&full, 0).await;

    let [bob_id, dave_id, eve_id] = [Bob, Dave, Eve].map(|it| it.to_account_id());
    let root = format!("--key-file {Alice}.key");
    let as_bob = format!("--key-file {Bob}.key");
    let slips = [
        (&alice, format!("chain upgrade broken.wasm {root}"), "would stop the chain"),
        (&alice, "chain upgrade broken.wasm --print-call".into(), "would stop the chain"),
        (&alice, format!("chain upgrade cut.wasm {root}"), "cut.wasm"),
        (&alice, format!("chain upgrade chain.json {root}"), "chain.json"),
        (&alice, format!("chain upgrade same.wasm {root}"), "higher spec_version"),
        (&alice, format!("chain upgrade broken.wasm --force {as_bob}"), "only root"),
        (&alice, "chain upgrade broken.wasm --force".into(), "has not authorised"),
        (&alice, format!("validator set-keys {as_bob}"), "a node votes for only one"),
        (
            &alice,
            format!("validator set-keys --print-call --account {bob_id}"),
            "votes for only one",
        ),
        (&bob, format!("validator set-keys --key-file {Eve}.key"), "votes for only one"),
        (&full, format!("validator set-keys {as_bob}"), "without --validator"),
        (&alice, format!("validator note-stalled {root}"), "no call is needed"),
        (&alice, format!("validator note-stalled 1 --force {root}"), "no call is needed"),
        (&alice, format!("validator add {eve_id} {root}"), "set-keys"),
        (&alice, format!("validator add {bob_id} {root}"), "AlreadyValidator"),
        (&alice, format!("validator remove {eve_id} {root}"), "NotValidator"),
        (&alice, format!("validator remove {dave_id} {as_bob}"), "only root"),
        (&bob, format!("validator rejoin {as_bob}"), "NotSuspended"),
        (&alice, format!("channel bar {eve_id} {as_bob}"), "only root"),
        (
            &alice,
            format!("root hand-over {bob_id} {dave_id} {dave_id} {root}"),
            "different accounts",
        ),
        (
            &alice,
            format!("root hand-over {bob_id} {dave_id} {eve_id} --threshold 3 {root}"),
            "indispensable",
        ),
        (&alice, format!("root hand-over {bob_id} {dave_id} {eve_id} {root}"), "trial call"),
    ];
    for (node, line, remedy) in slips {
        refused(node, dir, &line, remedy).await;
        alice.wait_finalized(1).await;
    }
    alice.wait_finalized(3 * SESSION).await;
    let remove = format!("validator remove {dave_id} --print-call");
    let add = format!("validator add {eve_id} --print-call");
    assert!(!accepted(&full, dir, &remove).await.contains("warning"));

    // Alice's node now makes the blocks of both, and votes for one.
    accepted(&alice, dir, &format!("validator set-keys --force {as_bob}")).await;
    assert!(alice.doctor_warns("session_keys").await);
    let silent = wait_silent(&full, 1).await;
    assert!([json!(Alice.to_account_id()), json!(bob_id)].contains(&silent[0]), "{silent:?}");

    let status = accepted(&full, dir, "network status").await;
    assert!(
        status.contains(silent[0].as_str().unwrap()) && status.contains("tolerates no failure"),
        "{status}"
    );
    assert!(full.doctor_warns("votes").await);
    assert!(accepted(&full, dir, &remove).await.contains("only 2 of the future 3"));
    assert!(accepted(&full, dir, &add).await.contains("only 3 of the future 5"));

    accepted(&bob, dir, &format!("validator set-keys {as_bob}")).await;
    wait_silent(&full, 0).await;
    assert!(!alice.doctor_warns("session_keys").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn both_doctors_warn_before_keys_cost_a_vote() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    key_file(dir, Bob);
    let long_sessions =
        |genesis: &mut Value| genesis["patch"]["validators"]["sessionLength"] = json!(600);
    let spec = chain_spec(dir, &NODE, &fast("local"), long_sessions).await;
    let setup = |name: &str| {
        Setup::of_chain(&spec, &dir.join(name), &["--no-overlay", &format!("--{name}")])
    };
    let alice = Node::start(&setup("alice"));
    let bob = Node::start(&setup("bob").with_each("--bootnodes", &alice.chain_addrs().await));
    alice.wait_finalized(1).await;

    for (at, is_slip) in [(&alice, true), (&bob, false)] {
        accepted(at, dir, &format!("validator set-keys --force --key-file {Bob}.key")).await;
        for node in [&alice, &bob] {
            assert_eq!(node.doctor_warns("session_keys").await, is_slip);
        }
    }
}

/// Writes a suspension that has run out. A real one lasts an hour.
async fn suspend(node: &Node, account: Sr25519Keyring) {
    let key = Suspended::<Runtime>::hashed_key_for(account.to_account_id());
    let items = vec![(key, Suspension { fault: Fault::Absence, until: 0 }.encode())];
    let call = Box::new(frame_system::Call::set_storage { items }.into());

    let chain = Chain::connect(&node.rpc_url).await.unwrap();
    let root = Signer::new(Alice.pair());
    chain.submit(&root, pallet_sudo::Call::sudo { call }.into(), 0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn validator_rejoins_only_with_a_working_node() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    key_file(dir, Bob);
    let spec = chain_spec(dir, &NODE, &fast("dev"), |_| ()).await;
    let setup = |name: &str| {
        let args = ["--no-overlay", "--force-authoring", &format!("--{name}")];
        Setup::of_chain(&spec, &dir.join(name), &args)
    };
    let alice = Node::start(&setup("alice"));
    let bobs_setup = setup("bob").with_each("--bootnodes", &alice.chain_addrs().await);
    let bob = Node::start(&bobs_setup);
    bob.wait_finalized(1).await;

    accepted(&bob, dir, &format!("validator set-keys --key-file {Bob}.key")).await;
    stop_all([bob]);
    suspend(&alice, Bob).await;
    let rejoin = format!("validator rejoin --key-file {Bob}.key");
    refused(&alice, dir, &rejoin, "start your validator").await;

    let bob = Node::start(&bobs_setup);
    bob.wait_height(alice.height().await + 1).await;
    accepted(&bob, dir, &rejoin).await;
}

/// The section "If blocks have stopped" of `docs/rescue.md`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes six minutes; scripts/test.sh --long runs it"]
async fn wrong_note_stalled_is_refused_and_can_be_reverted() {
    let (mut network, alice) = Network::new().await;
    let [bob, charlie, dave] =
        ["bob", "charlie", "dave"].map(|name| Node::start(&network.setup(name)));
    let dir = &network.dir.path().to_owned();
    write_files(dir);
    alice.wait_finalized(2).await;
    charlie.sigkill();
    dave.sigkill();

    let lost = [Charlie, Dave].map(|it| it.to_account_id());
    let silent = wait_silent(&alice, 2).await;
    assert!(lost.iter().all(|account| silent.contains(&json!(account))), "{silent:?}");
    assert!(alice.wait_problem("finality_stalled").await.contains(&lost[0].to_string()));

    let root = format!("--key-file {Alice}.key");
    let note = format!("validator note-stalled {root}");
    refused(&alice, dir, &note, "first remove the lost ones").await;
    for account in lost {
        accepted(&alice, dir, &format!("validator remove {account} {root}")).await;
    }
    let good = alice.height().await + 2 * SESSION;
    alice.wait_height(good).await;
    refused(&alice, dir, &format!("{note} {good}"), "too high stops all blocks").await;

    accepted(&alice, dir, &format!("{note} {good} --force")).await;
    alice.wait_problem("no_block_production").await;
    stop_all([alice, bob]);
    for name in ["alice", "bob"] {
        let setup = &mut network.setup(name);
        let info: Value = serde_json::from_str(&offline(setup, &["chain-info"]).await).unwrap();
        offline(setup, &["revert", &(info["best_number"].as_u64().unwrap() - good).to_string()])
            .await;
    }

    let alice = Node::start(&network.setup("alice"));
    network.bootnodes = alice.chain_addrs().await;
    let bob = Node::start(&network.setup("bob"));
    alice.wait_height(good + 2).await;
    accepted(&alice, dir, &note).await;
    assert!(!type_in(&alice, dir, &note).await.0, "the same command twice");
    bob.wait_finalized(SESSION).await;
}

/// Both ways of `docs/rescue.md`.
#[tokio::test(flavor = "multi_thread")]
async fn chain_is_rescued_without_its_broken_runtime() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    write_files(dir);
    let spec = chain_spec(dir, &NODE, &fast("dev"), |_| ()).await;
    let setup = &mut Setup::of_chain(
        &spec,
        &dir.join("node"),
        &["--alice", "--force-authoring", "--no-overlay"],
    );
    let node = Node::start(setup);
    node.wait_finalized(1).await;

    let upgrade = format!("chain upgrade broken.wasm --force --key-file {Alice}.key");
    accepted(&node, dir, &upgrade).await;
    stop_all([node]);
    let error = outcome(setup.command().output().unwrap()).unwrap_err();
    assert!(
        error.contains("cannot run the runtime") && error.contains("docs/rescue.md"),
        "{error}"
    );

    let info: Value = serde_json::from_str(&offline(setup, &["chain-info"]).await).unwrap();
    let bad = info["best_number"].as_u64().unwrap();
    let blocks = dir.join("good.blocks").display().to_string();
    offline(setup, &["export-blocks", "--to", &(bad - 1).to_string(), "--binary", &blocks]).await;

    let check_growth = async |setup: &Setup| {
        let node = Node::start(setup);
        node.wait_height(bad + 3).await;
        node.wait_finalized(3).await;
        assert_ne!(node.block_hash(bad).await, info["best_hash"]);
        let show = async || outcome(node.run(&["root", "show", "--json"]).await).unwrap();
        let hash = show().await["authorized_runtime"]["hash"].as_str().unwrap().to_owned();
        accepted(&node, dir, &format!("root withdraw {hash} --key-file {Alice}.key")).await;
        assert!(show().await["authorized_runtime"].is_null());
        stop_all([node]);
    };
    offline(setup, &["revert", "1"]).await;
    check_growth(setup).await;

    let mut rescued: Value = serde_json::from_slice(&fs::read(&spec).unwrap()).unwrap();
    let outdated = dir.join("outdated.json").display().to_string();
    fs::copy(&spec, &outdated).unwrap();
    rescued["badBlocks"] = json!([info["best_hash"]]);
    rescued["forkId"] = json!("rescue-1");
    rescued["protocolId"] = json!("rescue-1");
    fs::write(&spec, rescued.to_string()).unwrap();
    offline(setup, &["purge-chain", "-y"]).await;
    offline(setup, &["import-blocks", "--binary", &blocks]).await;
    check_growth(setup).await;

    let node = Node::start(setup);
    let bootnodes = node.chain_addrs().await;
    let [new, old] = [(&spec, "new"), (&outdated, "old")].map(|(spec, name)| {
        let setup = Setup::of_chain(spec, &dir.join(name), &["--no-overlay"]);
        Node::start(&setup.with_each("--bootnodes", &bootnodes))
    });
    new.wait_height(node.height().await + 5).await;
    assert_eq!(old.query("system_health").await["peers"], 0, "the old file still connects");
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_password_is_named() {
    let setup = &mut Setup::dev(&["--validator", "--no-overlay", "--password=secret"]);
    offline(setup, &["key", "insert", "--suri=//Alice", "--key-type=gran", "--scheme=ed25519"])
        .await;

    let error = outcome(setup.command().output().unwrap()).unwrap_err();
    assert!(error.contains("because of the password"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_voter_says_that_it_sees_no_votes() {
    let node = Node::start(&Setup::validator(&["--no-grandpa", "--no-overlay"]));
    node.query_until("network_v1_status", |status| status["validators"][0].is_string()).await;
    assert!(
        stdout(node.run(&["network", "status"]).await)
            .contains("does not see the validators' votes")
    );
}
