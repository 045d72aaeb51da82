//! A validator that moves with its keys alone, while finality waits for it.

use std::fs;

use crate::{
    four_validators::{VALIDATORS, set_validators},
    harness::{NODE, Node, Setup, TIMEOUT, chain_spec, fast, files, run, stdout, stop_all, until},
};

#[tokio::test(flavor = "multi_thread")]
async fn validator_without_its_database_repeats_its_vote() {
    move_validator("--sync=full").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn validator_votes_soon_after_a_warp_sync() {
    move_validator("--sync=warp").await;
}

async fn move_validator(sync_mode: &str) {
    let dir = tempfile::tempdir().unwrap();
    let three = |genesis: &mut _| set_validators(genesis, &VALIDATORS[..3]);
    let spec = chain_spec(dir.path(), &NODE, &fast("local"), three).await;
    // Otherwise each node compiles the runtime to build the first block.
    fs::write(&spec, stdout(run(&["export-chain-spec", "--raw", "--chain", &spec]).await)).unwrap();
    let setup = |folder: &str, name: &str, bootnodes: &[String]| {
        let setup = Setup::of_chain(&spec, &dir.path().join(folder), &["--no-overlay", name]);
        setup.with_each("--bootnodes", bootnodes)
    };
    let alice = Node::start(&setup("alice", "--alice", &[]));
    let bootnodes = alice.chain_addrs().await;
    let bob = Node::start(&setup("bob", "--bob", &bootnodes));
    let charlie = Node::start(&setup("charlie", "--charlie", &bootnodes));
    alice.wait_finalized(6).await;
    // After a warp sync, a voter catches up only with a peer that is more than two rounds ahead.
    alice
        .query_until("grandpa_roundState", |state| state["best"]["round"].as_u64() >= Some(5))
        .await;

    // Without the third validator, the round in which the others have voted stays open.
    stop_all([charlie]);
    alice.wait_height(alice.height().await + 3).await;
    let old = bob.base.clone();
    let (took, status, _) = bob.stop();
    assert!(status.success() && took.as_secs() < 20, "{status} after {took:?}");

    let moved = setup("moved", "--bob", &bootnodes).with(&[sync_mode]);
    for file in files(&old).iter().filter(|file| file.contains("/keystore/")) {
        let copy = moved.base.join(file);
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(old.join(file), copy).unwrap();
    }
    let bob = Node::start(&moved);
    let has_voted =
        async || (bob.metric("substrate_finality_grandpa_prevotes_total") > 0.0).then_some(());
    until(TIMEOUT, "a vote of the moved validator", has_voted).await;

    let charlie = Node::start(&setup("charlie", "--charlie", &bootnodes));
    alice.wait_finalized(3).await;
    for node in [&alice, &bob, &charlie] {
        assert!(!node.log_text().contains("equivocation"));
    }
}
