//! A network of four validators, the smallest that tolerates the failure of one. Sessions have four
//! blocks, one for each validator.

use nsn_runtime::SessionKeys;
use pallet_reputation_runtime_api::NEUTRAL_SCORE;
use serde_json::{Value, json};
use sp_keyring::{Ed25519Keyring, Sr25519Keyring};

use crate::{
    disk::Disk,
    equivocation::{first_scores, start_equivocating},
    harness::{NODE, Node, Setup, chain_spec, fast, key_file, problem, stdout, stop_all},
};

pub(crate) const SESSION: u64 = 4;

/// The problem that finality stands still.
const STALLED: &str = "finality_stalled";

/// A validator, and the option that gives a node its session keys.
type Validator = (&'static str, Sr25519Keyring, Ed25519Keyring);

pub(crate) const VALIDATORS: [Validator; 4] = [
    ("--alice", Sr25519Keyring::Alice, Ed25519Keyring::Alice),
    ("--bob", Sr25519Keyring::Bob, Ed25519Keyring::Bob),
    ("--charlie", Sr25519Keyring::Charlie, Ed25519Keyring::Charlie),
    ("--dave", Sr25519Keyring::Dave, Ed25519Keyring::Dave),
];

/// Replaces the validators in the genesis of a chain.
pub(crate) fn set_validators(genesis: &mut Value, validators: &[Validator]) {
    let keys = validators.iter().map(|(_, sr25519, ed25519)| {
        let keys = SessionKeys {
            aura: sr25519.public().into(),
            grandpa: ed25519.public().into(),
            im_online: sr25519.public().into(),
        };
        json!([sr25519.to_account_id(), sr25519.to_account_id(), keys])
    });
    genesis["patch"]["session"]["keys"] = keys.collect();
}

pub(crate) struct Network {
    pub(crate) dir: tempfile::TempDir,
    spec: String,
    /// Addresses of the first nodes, which all others connect to.
    pub(crate) bootnodes: Vec<String>,
}

impl Network {
    async fn without_nodes() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let spec = chain_spec(dir.path(), &NODE, &fast("local"), |genesis| {
            set_validators(genesis, &VALIDATORS);
            genesis["patch"]["validators"]["sessionLength"] = json!(SESSION);
        })
        .await;
        Self { dir, spec, bootnodes: Vec::new() }
    }

    /// Starts Alice's node.
    pub(crate) async fn new() -> (Self, Node) {
        let mut network = Self::without_nodes().await;
        let alice = Node::start(&network.setup("alice"));
        network.bootnodes = alice.chain_addrs().await;
        (network, alice)
    }

    /// A node with the base path `name`.
    pub(crate) fn setup_at(&self, name: &str, args: &[&str]) -> Setup {
        Setup::of_chain(&self.spec, &self.dir.path().join(name), args)
            .with(&["--no-overlay"])
            .with_each("--bootnodes", &self.bootnodes)
    }

    /// The node of a validator, such as `bob`.
    pub(crate) fn setup(&self, name: &str) -> Setup {
        self.setup_at(name, &[&format!("--{name}")])
    }
}

/// Lets one validator after the other fail: one is killed and absent for `sessions`, and the disk of
/// another is full.
async fn fail_one_at_a_time(sessions: u64) {
    let (network, alice) = Network::new().await;
    let bob = Node::start(&network.setup("bob"));
    let mut charlie = network.setup("charlie");
    let disk = Disk::mount(&charlie.base, 200);
    charlie.runner = disk.as_ref().map_or_else(Vec::new, Disk::enter);
    let charlie_node = Node::start(&charlie);
    let dave = network.setup("dave");
    let dave_node = Node::start(&dave);
    alice.wait_finalized(2).await;

    dave_node.sigkill();
    for _ in 0..sessions {
        alice.wait_finalized(SESSION).await;
    }
    let dave_node = Node::start(&dave);
    dave_node.wait_height(alice.finalized().await).await;
    dave_node.wait_finalized(1).await;

    let Some(disk) = disk else { return };
    disk.fill();
    let (_, status, log) = charlie_node.wait_exit();
    assert!(!status.success(), "{log}");
    alice.wait_finalized(SESSION).await;
    disk.make_room();
    let charlie_node = Node::start(&charlie);
    charlie_node.wait_height(alice.finalized().await).await;
    charlie_node.wait_finalized(1).await;
    stop_all([alice, bob, charlie_node, dave_node]);
}

#[tokio::test(flavor = "multi_thread")]
async fn finality_survives_the_failure_of_any_validator() {
    fail_one_at_a_time(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes five minutes; scripts/test.sh --long runs it"]
async fn finality_survives_a_long_absence() {
    fail_one_at_a_time(12).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn finality_survives_an_equivocating_validator() {
    let mut network = Network::without_nodes().await;
    let equivocating =
        start_equivocating(Sr25519Keyring::Dave, |name, args| network.setup_at(name, args)).await;
    for node in &equivocating {
        network.bootnodes.extend(node.chain_addrs().await);
    }
    // The first round lasts until a third validator votes, so this node receives both votes.
    let alice = Node::start(&network.setup("alice"));
    alice.wait_log("Submitted equivocation report");
    let _others = ["bob", "charlie"].map(|name| Node::start(&network.setup(name)));
    assert!(first_scores(&alice, Sr25519Keyring::Dave).await.validator < NEUTRAL_SCORE);
    alice.wait_finalized(2 * SESSION).await;
}

/// Waits until `node` reports that finality stands still, and checks its log and `nsn-node doctor`.
async fn check_stalled(node: &Node) {
    while problem(&node.query("node_v1_problems").await, STALLED).is_none() {
        // With half of the authors, this takes longer than one timeout.
        node.wait_height(node.height().await + 1).await;
    }
    node.wait_log("no block is being finalised");
    node.assert_doctor_says("o block is being finalised").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over two minutes; scripts/test.sh --long runs it"]
async fn stalled_finality_returns_with_the_validators() {
    let (network, alice) = Network::new().await;
    let _bob = Node::start(&network.setup("bob"));
    let start_two = |args: &[&str]| {
        ["charlie", "dave"].map(|name| Node::start(&network.setup(name).with(args)))
    };
    // They make blocks, so that the chain grows as fast as usual, but do not vote.
    let silent = start_two(&["--no-grandpa"]);
    check_stalled(&alice).await;
    stop_all(silent);
    let _voting = start_two(&[]);
    alice.wait_finalized(20).await;
    alice.wait_solved(STALLED).await;
}

/// The section "Finality stands still" of `docs/validator.md`, for two validators that never return.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes six minutes; scripts/test.sh --long runs it"]
async fn runbook_restores_finality_without_lost_validators() {
    let (network, alice) = Network::new().await;
    let [bob, charlie, dave] =
        ["bob", "charlie", "dave"].map(|name| Node::start(&network.setup(name)));
    alice.wait_finalized(2).await;
    charlie.sigkill();
    dave.sigkill();
    check_stalled(&alice).await;

    let root = key_file(network.dir.path(), Sr25519Keyring::Alice);
    let as_root = async |command: &str, argument: &str| {
        let args = ["validator", command, argument, "--key-file", root.to_str().unwrap()];
        stdout(alice.run(&args).await);
    };
    for lost in [Sr25519Keyring::Charlie, Sr25519Keyring::Dave] {
        as_root("remove", &lost.to_account_id().to_string()).await;
    }
    let height = alice.height().await;
    alice.wait_height(height + 2 * SESSION).await;
    as_root("note-stalled", &alice.finalized().await.to_string()).await;
    alice.wait_finalized(20).await;
    bob.wait_finalized(1).await;
}
