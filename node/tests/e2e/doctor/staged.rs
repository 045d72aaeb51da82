//! `nsn-node doctor` names the cause of each staged fault, with exit status 1.
//!
//! A node has several faults where they do not hide each other. Most checks of the chain wait until a
//! node has been in sync for 20 slots, so the nodes start together.

use std::{fs, time::Duration};

use jsonrpsee::rpc_params;
use pallet_reputation::Outcome;
use sp_keyring::Sr25519Keyring::{Alice, Bob};

use super::{code, examine, json};
use crate::{
    faults::Clock,
    harness::{
        Node, Setup, fast, free_port, get, key_file, origin, relay_setup, signed, start, until,
    },
    tx,
};

/// Time until the node has noticed a fault.
const LIMIT: Duration = Duration::from_secs(100);

/// Waits until the doctor reports the problem `check` with a text that contains `cause`.
async fn expect(node: &Node, check: &str, cause: &str) {
    let what = format!("problem {check} with {cause:?}");
    until(LIMIT, &what, async || {
        let out = examine(&node.rpc_url, &["--json"]).await;
        let report = json(&out);
        let found = report["findings"].as_array()?.iter().any(|finding| {
            let says = finding["says"].as_str().unwrap();
            finding["check"] == check && finding["verdict"] == "problem" && says.contains(cause)
        });
        assert!(!found || code(&out) == 1, "{report:#}");
        found.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_faults_of_relays() {
    let dir = tempfile::tempdir().unwrap();
    let origin = origin();
    let taken = origin.shard_addr().await;
    origin.wait_finalized(1).await;
    let healthy = json(&examine(&origin.rpc_url, &["--json"]).await);
    for finding in healthy["findings"].as_array().unwrap() {
        assert!(finding["verdict"] != "problem" && finding["verdict"] != "warning", "{finding}");
    }

    let settings = format!(
        "http.https_listen_addr = \"127.0.0.1:{}\"\n\
         http.acme.names = [\"films.example\"]\n\
         http.acme.directory = \"https://127.0.0.1:{}/\"\n\
         shards.deny_list = {:?}\n",
        free_port(),
        free_port(),
        dir.path().join("denied.txt")
    );
    fs::write(dir.path().join("denied.txt"), "no id\n").unwrap();
    let sick = relay_setup(&origin, &["--region=eu"]).await;
    let sick = sick.with_settings(&settings);

    // No disk has this much free space.
    let settings = "shards.store.reserve = \"1000TiB\"\nshards.cache.free_headroom = 0\n";
    let full = relay_setup(&origin, &["--validator"]).await;
    let full = full.with_settings(settings);

    let taken = taken.split('/').nth(4).unwrap();
    let mut blocked = relay_setup(&origin, &["--validator"]).await;
    let http = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let overlay = blocked.value("--overlay-listen-addr").split('/').nth(4).unwrap().to_owned();
    let _overlay = std::net::UdpSocket::bind(format!("127.0.0.1:{overlay}")).unwrap();
    *blocked.value("--shard-listen-addr") = format!("127.0.0.1:{taken}");
    let blocked = blocked.with(&["--http-listen-addr", &http.local_addr().unwrap().to_string()]);

    let turn = format!(
        "overlay.nat.turn.enabled = \"always\"\n\
         overlay.nat.turn.servers = [\"turn:127.0.0.1:{}\"]\n",
        free_port()
    );
    let stranger =
        Setup::of_chain(&fast("local"), &dir.path().join("stranger"), &["--alice", "--validator"])
            .with_settings(&turn)
            .with_each("--overlay-bootnodes", &origin.overlay_addrs().await);

    let mut late = relay_setup(&origin, &[]).await;
    let clock = Clock::new(dir.path(), -60);
    late.runner = clock.iter().flat_map(Clock::runner).collect();
    let (sick, full, blocked, stranger, late) =
        tokio::join!(start(sick), start(full), start(blocked), start(stranger), start(late));

    let first = origin.publish_film("one", 2_500_000).await;
    // Files are written there first. The shard service creates the folder when it starts.
    sick.shard_addr().await;
    let folder = sick.base.join("relay/tmp");
    fs::remove_dir(&folder).unwrap();
    fs::write(&folder, "no folder").unwrap();
    for relay in [&sick, &full] {
        relay.wait_overlay_peers(1).await;
        first.fetch_from(relay).await;
    }

    let second = origin.publish_film("two", 2_500_000).await;
    let shard = blake3::hash(&fs::read(&second.file).unwrap()[..1 << 20]).to_hex().to_string();
    fs::write(origin.base.join("shards").join(&shard[..2]).join(&shard), "damaged").unwrap();
    get(&second.id, &origin.shard_addr().await, &dir.path().join("out")).await.unwrap_err();

    origin.submit(tx::record(Alice, Outcome::AuditFailed, 7), Alice, 0).await;
    signed(&full, &["validator", "set-keys"], &key_file(dir.path(), Bob)).await.unwrap();

    expect(&origin, "content_damaged", "\"two\"").await;
    expect(&sick, "deny_list", "line 1").await;
    expect(&sick, "disk_failed", "cannot store blobs in").await;
    expect(&sick, "certificate", "films.example").await;
    expect(&full, "disk_full", "are free").await;
    expect(&blocked, "overlay", "--overlay-listen-addr").await;
    expect(&blocked, "shard_service", "--shard-listen-addr").await;
    expect(&blocked, "http_failed", "--http-listen-addr").await;
    expect(&stranger, "peers", "on another chain").await;
    expect(&stranger, "turn", "No TURN allocation").await;
    if clock.is_some() {
        expect(&late, "clock", "behind the blocks").await;
    }
    // Those that take 20 slots.
    expect(&origin, "low_reputation", "seeder score").await;
    expect(&sick, "region", "its key is not bound").await;
    expect(&full, "validator_removed", "not on the chain's list").await;
    expect(&blocked, "session_keys_missing", "knows none of its session keys").await;
    expect(&stranger, "chain", "this validator has no peer").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_faults_of_validators() {
    let dir = tempfile::tempdir().unwrap();
    let setup = |name: &str, args: &[&str]| {
        Setup::local(&dir.path().join(name), args).with(&["--validator"])
    };
    let alice = Node::start(&setup("alice", &["--alice", "--force-authoring"]));
    let bootnode = alice.chain_addrs().await.remove(0);
    // It makes Bob's blocks, but does not vote.
    let partial = setup("partial", &["--bootnodes", &bootnode, "--rpc-methods=unsafe"]);
    let partial = Node::start(&partial);
    let key = format!("0x{}", hex::encode(Bob.public()));
    partial.call("author_insertKey", rpc_params!["aura", "//Bob", key]).await;

    expect(&partial, "session_keys_missing", "gran, imon").await;
    expect(&alice, "chain", "o block is being finalised").await;
}
