//! Equivocation of a validator and its penalty.

use std::{fs, process::Command};

use pallet_reputation_runtime_api::{NEUTRAL_SCORE, Scores};
use sp_keyring::Sr25519Keyring::{self, Alice, Bob};

use crate::harness::{Node, Setup, run, stdout};

/// Scores of `validator` at the newest finalised block of `node`.
pub(crate) async fn finalised_scores(node: &Node, validator: Sr25519Keyring) -> Option<Scores> {
    node.call_runtime("ReputationApi_account_scores", validator.to_account_id()).await
}

/// Starts two nodes with the GRANDPA key of `validator`, which vote for different blocks in the
/// first round. `setup` gives each a base path and further options.
pub(crate) async fn start_equivocating(
    validator: Sr25519Keyring,
    setup: impl Fn(&str, &[&str]) -> Setup,
) -> [Node; 2] {
    // Without `--force-authoring`, a validator signs nothing before it has a peer.
    let ahead = || setup("ahead", &["--force-authoring", &format!("--{validator}").to_lowercase()]);
    let mut behind = setup("behind", &["--force-authoring", "--validator"]);
    // This one makes no blocks. If a node finalised the shorter of two forks, it would stay in sync mode.
    let (chain, base) = (behind.value("--chain").clone(), behind.base.to_str().unwrap());
    let key = ["key", "insert", "--key-type=gran", "--suri", &validator.to_seed()];
    stdout(run(&[&key[..], &["--chain", &chain, "--base-path", base]].concat()).await);
    // The other authors some blocks without voting, and then votes for one of them instead of genesis.
    let author = Node::start(&ahead().with(&["--no-grandpa"]));
    author.wait_height(3).await;
    author.stop();
    let nodes = [ahead(), behind].map(|setup| Node::start(&setup));
    for node in &nodes {
        node.query_until("grandpa_roundState", |state| {
            let best = &state["best"];
            best["round"] == 1 && best["prevotes"]["currentWeight"] == 1
        })
        .await;
    }
    nodes
}

/// Scores of `validator` in the first finalised block of `node` that has any.
pub(crate) async fn first_scores(node: &Node, validator: Sr25519Keyring) -> Scores {
    loop {
        let before = node.query("chain_getFinalizedHead").await;
        if let Some(scores) = finalised_scores(node, validator).await {
            return scores;
        }
        node.query_until("chain_getFinalizedHead", |head| *head != before).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn equivocating_validator_loses_reputation() {
    let dir = tempfile::tempdir().unwrap();
    let setup = |name: &str, args: &[&str]| Setup::local(&dir.path().join(name), args);
    let equivocating = start_equivocating(Alice, setup).await;

    // A third node receives the votes of both.
    let mut witness = setup("witness", &["--bob"]);
    for node in &equivocating {
        witness = witness.with_each("--bootnodes", &node.chain_addrs().await);
    }
    let witness = Node::start(&witness);
    witness.wait_log("Submitted equivocation report");
    let penalised = first_scores(&witness, Alice).await;
    // One penalty for each round with two votes, so there may be two by now.
    assert!([NEUTRAL_SCORE - 400, 0].contains(&penalised.validator), "{penalised:?}");
    assert_eq!((penalised.director, penalised.seeder), (NEUTRAL_SCORE, NEUTRAL_SCORE));
    assert_eq!(finalised_scores(&witness, Bob).await, None, "Bob voted once in each round");
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_validator_ends_on_its_old_machine() {
    let dir = tempfile::tempdir().unwrap();
    // Slots of the usual length: on a busy machine, a block can take a whole round of the fast chain.
    let setup = |name: &str, args: &[&str]| Setup::of_chain("local", &dir.path().join(name), args);
    let bob = Node::start(&setup("bob", &["--bob"]));
    let bootnode = bob.chain_addrs().await.remove(0);
    let alice = |machine: &str| setup(machine, &["--alice", "--bootnodes", &bootnode]);
    let old = Node::start(&alice("old"));
    old.wait_finalized(1).await;
    assert!(old.stop().1.success());

    let [from, to] = ["old", "new"].map(|machine| dir.path().join(machine));
    assert!(Command::new("cp").arg("-r").args([&from, &to]).status().unwrap().success());
    // With the same network key, Bob would refuse one of the two, which then has no peer.
    let chain = fs::read_dir(to.join("chains")).unwrap().next().unwrap().unwrap().path();
    fs::remove_dir_all(chain.join("network")).unwrap();
    let new = Node::start(&alice("new"));
    // Both validators must vote.
    bob.wait_finalized(3).await;
    let (_, status, log) = Node::start(&alice("old")).wait_exit();
    assert_eq!(status.code(), Some(78), "{log}");
    assert!(log.contains("systemctl disable --now nsn-node"), "{log}");

    assert!(new.stop().1.success());
    let restarted = Node::start(&alice("new"));
    bob.wait_finalized(3).await;
    assert!(!restarted.log_text().contains("it listens"), "it knows its own blocks");
    assert!(!bob.log_text().contains("quivocation"));
}
