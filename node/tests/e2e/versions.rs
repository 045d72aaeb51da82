//! Nodes of all released versions and of this one in a network, as while its operators upgrade.
//!
//! The released programs are below the folder that `scripts/released.sh` prints.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
};

use jsonrpsee::rpc_params;
use serde_json::Value;
use sp_keyring::{Ed25519Keyring, Sr25519Keyring};

use crate::{
    audits::SESSION,
    four_validators::{VALIDATORS, set_validators},
    harness::{
        NODE, Node, Setup, TIMEOUT, chain_spec, key_file, make_file, outcome, run_program, same,
        subscribe,
    },
    pacing::flood,
    released::{VERSIONS, spec_version},
    upgrade::slot,
};

/// The most copies that a film can have. There are more versions with storage nodes than that.
const MAX_COPIES: usize = 5;

/// The program of a released version.
fn released_program(version: &str) -> String {
    let folder =
        env::var("NSN_RELEASED").expect("NSN_RELEASED has the output of scripts/released.sh");
    let program = format!("{folder}/{version}/nsn-node");
    assert!(Path::new(&program).exists(), "no {program}; scripts/released.sh builds it");
    program
}

/// The programs, in the order of their versions. The last one is under test.
pub(crate) fn programs() -> Vec<String> {
    VERSIONS.map(released_program).into_iter().chain([NODE.clone()]).collect()
}

/// A validator that is also super-node and relay.
struct Peer {
    program: String,
    account: Sr25519Keyring,
    node: Node,
    id: Value,
}

impl Peer {
    /// Runs a command of its version, and returns the JSON output.
    async fn run(&self, args: &[&str]) -> Value {
        let out = run_program(&self.program, &[args, &["--json"]].concat()).await;
        outcome(out).unwrap_or_else(|error| panic!("{} {args:?}: {error}", self.program))
    }

    /// Publishes a new file, and returns it with its content id.
    async fn publish(&self, name: &str, args: &[&str]) -> (PathBuf, String) {
        let file = self.node.base.join(name);
        make_file(&file, 2_500_000);
        let publish = ["content", "publish", file.to_str().unwrap()];
        let published =
            self.run(&[&publish, args, &["--rpc-url", &self.node.rpc_url]].concat()).await;
        (file, published["content_id"].as_str().unwrap().to_owned())
    }

    /// Fetches a published file from `relay`. Returns the JSON output.
    async fn get(&self, (file, id): &(PathBuf, String), relay: &Node) -> Value {
        let (from, copy) = (relay.shard_addr().await, file.with_extension("copy"));
        let args = ["content", "get", id, "--from", &from, "-o", copy.to_str().unwrap()];
        let got = self.run(&args).await;
        assert!(same(file, &copy));
        fs::remove_file(copy).unwrap();
        got
    }
}

/// Starts a node of each program on a new chain, whose first runtime is that of `creator`. The last node
/// gets `settings`.
async fn start(dir: &Path, creator: &str, programs: Vec<String>, settings: &str) -> Vec<Peer> {
    let fifth = ("--eve", Sr25519Keyring::Eve, Ed25519Keyring::Eve);
    let sixth = ("--ferdie", Sr25519Keyring::Ferdie, Ed25519Keyring::Ferdie);
    let seventh = ("--one", Sr25519Keyring::One, Ed25519Keyring::One);
    let validators = &[&VALIDATORS[..], &[fifth, sixth, seventh]].concat()[..programs.len()];
    let spec =
        chain_spec(dir, creator, "local", |genesis| set_validators(genesis, validators)).await;

    let mut peers: Vec<Peer> = Vec::new();
    for (program, (option, account, _)) in programs.into_iter().zip(validators.iter().copied()) {
        let secret = *blake3::hash(option.as_bytes()).as_bytes();
        let args = [option, "--super-node", "--relay", "--node-key", &hex::encode(secret)];
        let base = dir.join(account.to_string());
        let mut setup = Setup::of_chain(&spec, &base, &args);
        setup.program.clone_from(&program);
        if peers.len() == validators.len() - 1 {
            setup = setup.with_settings(settings);
        }
        if let Some(first) = peers.first() {
            setup = setup.joining(&first.node).await;
        }
        let node = Node::start(&setup);
        let id = node.peer_id().await;
        node.bind(&secret, account).await;
        peers.push(Peer { program, account, node, id });
    }
    for peer in &peers {
        peer.node.wait_overlay_peers(peers.len() as u64 - 1).await;
    }
    peers
}

/// All other peers.
fn others<'a>(peers: &'a [Peer], peer: &'a Peer) -> impl Iterator<Item = &'a Peer> {
    peers.iter().filter(|other| other.id != peer.id)
}

/// Each peer publishes a small and a large message, which all others receive.
async fn exchange_messages(peers: &[Peer]) {
    for len in [1, 300_000] {
        exchange_payload(peers, &format!("0x{}", "01".repeat(len))).await;
    }
}

async fn exchange_payload(peers: &[Peer], payload: &str) {
    let mut subscriptions = Vec::new();
    for peer in peers {
        let client = peer.node.websocket().await;
        let tasks = subscribe::<Value>(&client, "tasks").await.unwrap();
        subscriptions.push((client, tasks));
    }
    for peer in peers {
        let is_known = |status: &Value| {
            let topics = status["topics"].as_array().unwrap().iter();
            let subscribers = topics.filter_map(|topic| topic["subscribers"].as_u64());
            subscribers.max() == Some(peers.len() as u64 - 1)
        };
        peer.node.query_until("p2p_v1_status", is_known).await;
        peer.node.call("p2p_v1_publish", rpc_params!["tasks", payload]).await;
    }
    for (peer, (_client, tasks)) in peers.iter().zip(&mut subscriptions) {
        let mut authors: BTreeSet<_> =
            others(peers, peer).map(|other| other.id.as_str().unwrap()).collect();
        while !authors.is_empty() {
            let message = tokio::time::timeout(TIMEOUT, tasks.next()).await;
            let message = message.unwrap_or_else(|_| panic!("{} misses {authors:?}", peer.program));
            authors.remove(message.unwrap().unwrap()["author"].as_str().unwrap());
        }
    }
}

/// Each peer publishes a film, which its version fetches through the relays of all others.
async fn exchange_films(peers: &[Peer]) {
    for peer in peers {
        let film = peer.publish("film.mp4", &[]).await;
        for relay in others(peers, peer) {
            let is_found = |found: &Value| {
                let mut providers = found.as_array().unwrap().iter();
                providers.any(|provider| provider["peer_id"] == peer.id)
            };
            let params = rpc_params![&film.1];
            relay.node.call_until("content_v1_findProviders", params, is_found).await;
            peer.get(&film, &relay.node).await;
        }
    }
}

/// The PeerIds of the responsible nodes in an answer of `content_v1_storageNodes`.
fn responsible(nodes: &Value) -> impl Iterator<Item = &Value> {
    let nodes = nodes.as_array().unwrap().iter();
    nodes.filter(|node| node["responsible"] == true).map(|node| &node["peer_id"])
}

/// The storage nodes keep what each of them registers. The version of `first` knows no storage nodes.
async fn keep_films(first: &Peer, storage_nodes: &[Peer]) {
    // Storage nodes announce no shards, so a relay of that version needs their addresses.
    let mut sources = Vec::new();
    for peer in storage_nodes {
        sources.push(peer.node.shard_addr().await);
    }
    let base = first.node.base.with_file_name("relay");
    let chain = base.with_file_name("chain.json");
    let mut setup = Setup::of_chain(chain.to_str().unwrap(), &base, &["--relay"])
        .with_settings(&format!("shards.upstream.super_nodes = {sources:?}"));
    setup.program.clone_from(&first.program);
    let relay = Node::start(&setup.joining(&first.node).await);

    let key_of = |peer: &Peer| key_file(&peer.node.base, peer.account).display().to_string();
    for peer in storage_nodes {
        let options = ["--units=1", "--key-file", &key_of(peer), "--rpc-url", &peer.node.rpc_url];
        peer.run(&[&["storage", "register"], &options[..]].concat()).await;
    }
    let copies = format!("--copies={MAX_COPIES}");
    let newest = &storage_nodes.last().unwrap().node;
    for peer in storage_nodes {
        // Returns when all copies exist.
        let film = peer.publish("kept.mp4", &["--account", &key_of(peer), &copies]).await;
        let is_placed = |nodes: &Value| responsible(nodes).count() == MAX_COPIES;
        let nodes =
            newest.call_until("content_v1_storageNodes", rpc_params![&film.1], is_placed).await;
        for id in responsible(&nodes) {
            let other = storage_nodes.iter().find(|other| other.id == *id).unwrap();
            for viewer in [first, peer] {
                let got = viewer.get(&film, &other.node).await;
                assert_eq!(got["from_upstream"], 0, "{}: {got}", other.program);
            }
        }
        peer.get(&film, &relay).await;
    }
}

/// Waits until audits have raised the score of each peer.
async fn audit(peers: &[Peer]) {
    let unserved = |peer: &Peer| -> BTreeSet<String> {
        let text = peer.node.metrics_text();
        let probes = text.lines().filter(|line| line.starts_with("nsn_audit_probes_total"));
        probes.filter(|line| !line.contains("\"served\"")).map(str::to_owned).collect()
    };
    // Earlier probes may have asked for a registered film before all of its copies existed.
    let before: Vec<_> = peers.iter().map(unserved).collect();
    // Subjects are drawn at the start of a session, after that of their binding.
    peers[0].node.wait_height(SESSION + 5).await;
    for (peer, before) in peers.iter().zip(before) {
        let is_higher =
            |known: &Value| known["finalized"]["peer"]["scores"]["seeder"].as_u64() > Some(500);
        for other in peers {
            other.node.call_until("p2p_v1_reputation", rpc_params![&peer.id], is_higher).await;
        }
        assert!(peer.node.labelled("nsn_audit_probes_total", "outcome=\"served\"") > 0.0);
        assert_eq!(unserved(peer), before, "{}", peer.program);
    }
}

/// Checks that each validator makes blocks, and that all of them finalise the same.
async fn check_blocks(peers: &[Peer]) {
    let height = peers[0].node.finalized().await;
    let hash = peers[0].node.block_hash(height).await;
    let mut authors = BTreeSet::new();
    for block in 1..=height {
        authors.insert(slot(&peers[0].node, block).await % peers.len() as u64);
    }
    assert_eq!(authors.len(), peers.len(), "{authors:?}");
    for peer in peers {
        // Needs the votes of more than two thirds of the validators: with three, of all.
        peer.node.wait_finalized(1).await;
        assert_eq!(peer.node.block_hash(height).await, hash);
    }
}

/// Lets all versions do the whole job together on a chain that begins with the runtime of `creator`.
async fn share_chain(creator: &str, has_catalogue: bool) {
    let dir = tempfile::tempdir().unwrap();
    let peers = start(dir.path(), creator, programs(), "").await;
    exchange_messages(&peers).await;
    exchange_films(&peers).await;
    if has_catalogue {
        keep_films(&peers[0], &peers[1..]).await;
    }
    audit(&peers).await;
    check_blocks(&peers).await;
    for peer in peers {
        assert!(peer.node.stop().1.success());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes up to five minutes and released programs; scripts/test.sh --long runs it"]
async fn versions_share_a_chain_of_the_first() {
    share_chain(&programs()[0], false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes up to five minutes and released programs; scripts/test.sh --long runs it"]
async fn versions_share_a_chain_of_the_last_release() {
    share_chain(&programs()[VERSIONS.len() - 1], true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes up to five minutes and released programs; scripts/test.sh --long runs it"]
async fn versions_share_a_new_chain() {
    share_chain(&NODE, true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released program; scripts/test.sh --long runs it"]
async fn validators_of_the_last_release_report_after_the_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    // The last release has today's runtime until that first changes.
    let is_older = |version: &&str| spec_version(version) < nsn_runtime::VERSION.spec_version;
    let released = released_program(VERSIONS.into_iter().rfind(is_older).unwrap());
    let peers = start(dir.path(), &released, vec![released.clone(); 3], "").await;

    let runtime = dir.path().join("runtime.wasm");
    fs::write(&runtime, nsn_runtime::WASM_BINARY.unwrap()).unwrap();
    crate::upgrade::upgrade(&peers[0].node, &runtime).await.unwrap();

    // Without a film, nothing was audited before.
    exchange_films(&peers).await;
    audit(&peers).await;
    check_blocks(&peers).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released program; scripts/test.sh --long runs it"]
async fn last_release_exchanges_gossip_with_and_without_strict_signatures() {
    let dir = tempfile::tempdir().unwrap();
    let released = released_program(VERSIONS[VERSIONS.len() - 1]);
    let programs = vec![released.clone(), NODE.clone(), NODE.clone()];

    let peers = start(dir.path(), &released, programs, "overlay.gossip.strict_sign = false").await;
    exchange_messages(&peers).await;
    exchange_films(&peers).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs released programs; scripts/test.sh --long runs it"]
async fn first_and_last_release_punish_nothing_that_this_one_sends() {
    let dir = tempfile::tempdir().unwrap();
    let last = released_program(VERSIONS[VERSIONS.len() - 1]);
    let programs = vec![released_program(VERSIONS[0]), last.clone(), NODE.clone()];
    let peers = start(dir.path(), &last, programs, "").await;
    exchange_messages(&peers).await;
    exchange_films(&peers).await;

    let chain = dir.path().join("chain.json");
    let setup = Setup::of_chain(chain.to_str().unwrap(), &dir.path().join("unbound"), &[]);
    let setup = setup.joining(&peers[0].node).await;
    let released = [&peers[0].node, &peers[1].node];
    let unbound = Node::start(&setup);
    flood(&unbound, &released).await;
    unbound.sigkill();

    let unbound = Node::start(&setup);
    flood(&unbound, &released).await;
    flood(&peers[2].node, &released).await;

    // The released doctor is content with a node of which today's warns.
    let too_large = rpc_params!["video", format!("0x{}", "00".repeat(2 << 20))];
    unbound.refuses("p2p_v1_publish", too_large, "peer bind").await;
    assert!(unbound.doctor_warns("unpublished").await);
    peers[1].run(&["doctor", "--rpc-url", &unbound.rpc_url]).await;
}
