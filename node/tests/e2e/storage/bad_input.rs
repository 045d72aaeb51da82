//! Publications that never complete, storage nodes that cannot or need not keep a content, and disks
//! that are missing or belong to another chain.

use std::process::{Command, Stdio};

use nsn_client::tx::{Chain, Signer};
use nsn_runtime::RuntimeCall;

use super::*;
use crate::{audits::seeder_of, relay_commands::http_status, released::content_id};

/// Blocks of an audit window. In its first half the auditor searches 7,680 contents of each node for
/// delivered ones, for which a development build needs more than the fast chain's five seconds.
const WINDOW: u64 = 60;

/// Blocks after which a content has been audited in a whole window, and the reports are tallied.
const AUDITED: u64 = GRACE + 2 * WINDOW + 3;

/// A call that registers a content.
pub(super) fn registration(id: [u8; 32], bytes: u64) -> RuntimeCall {
    RuntimeCall::Catalogue(pallet_catalogue::Call::publish {
        id,
        bytes,
        copies: 3,
        weeks: 4,
        media_type: b"video/mp4".to_vec(),
        title: b"Lost".to_vec(),
    })
}

/// `utility.batch_all` of these calls.
pub(super) fn batch(calls: Vec<RuntimeCall>) -> RuntimeCall {
    const UTILITY: u8 = 16;
    const BATCH_ALL: u8 = 2;
    RuntimeCall::decode(&mut &*(UTILITY, BATCH_ALL, calls).encode()).unwrap()
}

pub(super) async fn submit(node: &Node, account: Sr25519Keyring, call: RuntimeCall) {
    let chain = Chain::connect(&node.rpc_url).await.unwrap();
    chain.submit(&Signer::new(account.pair()), call, 0).await.unwrap();
}

/// The disk has a film that a program without chains in its marks has fetched as the first one of another
/// chain. On this one, the first film has ended.
#[tokio::test(flavor = "multi_thread")]
async fn film_of_another_chain_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::origin();
    let node = Node::start(&setup);
    let id = node.publish_film("film", 100_000).await.id;
    let key = key_file(dir.path(), Bob);
    signed(&node, &["peer", "bind"], &key).await.unwrap();
    signed(&node, &["storage", "register", "--units", "1"], &key).await.unwrap();
    let retirement = pallet_catalogue::Call::retire { number: 0 };
    let calls = vec![registration([1; 32], 100), RuntimeCall::Catalogue(retirement)];
    submit(&node, Bob, batch(calls)).await;
    node.wait_finalized(1).await;
    assert!(node.stop().1.success());

    let marks = setup.base.join("shards/replicas");
    fs::create_dir_all(&marks).unwrap();
    fs::write(marks.join(&id), (1_u8, 0_u32, true).encode()).unwrap();
    let node = Node::start(&setup);
    let is_listed = |status: &Value| status["other_chains"][0]["content_id"] == id;
    node.query_until("storage_v1_status", is_listed).await;
    assert_eq!(http_status(&node, &id).await, "200");
    let others = async |args: &[&str]| {
        stdout(node.run(&[&["storage", "other-chains"], args].concat()).await)
    };
    let listed = others(&[]).await;
    assert!(listed.starts_with(&id) && listed.contains("1 content of other chains"), "{listed}");
    let removed = others(&["--remove"]).await;
    assert!(removed.starts_with("removed 1 content, freed 97."), "{removed}");
    assert_eq!(http_status(&node, &id).await, "404");
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_disk_is_a_problem() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::dev(&["--super-node", "--rpc-methods=unsafe"]);
    let node = Node::start(&setup);
    node.publish_film("film", 100_000).await;
    let (folder, away) = (setup.base.join("shards"), dir.path().join("away"));
    fs::rename(&folder, &away).unwrap();
    node.wait_problem("contents_missing").await;
    fs::rename(&away, &folder).unwrap();
    node.wait_solved("contents_missing").await;
    assert!(node.stop().1.success());

    fs::rename(&folder, &away).unwrap();
    let node = Node::start(&setup);
    node.wait_problem("contents_missing").await;
    let doctor = node.run(&["doctor"]).await;
    let report = String::from_utf8_lossy(&doctor.stdout);
    assert!(report.contains("has 0 contents, but had 1"), "{report}");
    assert!(node.stop().1.success());
}

/// Ten thousand contents are registered within a minute, a thousand in a block, and never delivered.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes three minutes; scripts/test.sh --long runs it"]
async fn undelivered_contents_harm_no_storage_node() {
    let network = Network::with_genesis(&NODE, |patch| {
        patch["audits"]["windowLength"] = json!(WINDOW);
        patch["validators"]["sessionLength"] = json!(WINDOW);
    })
    .await;
    let validator = &network.validator;
    let nodes = network.add_storage_nodes(&OPERATORS[..COPIES], &[]).await;

    let began = Instant::now();
    let accounts = (0_u32..10).zip(Sr25519Keyring::iter());
    let registering = accounts.map(|(part, account)| {
        let id = |n: u32| *blake3::hash(&(part, n).encode()).as_bytes();
        let calls = (0..1_000).map(|n| registration(id(n), 1 << 20)).collect();
        submit(validator, account, batch(calls))
    });
    join_all(registering).await;
    let (took, registered) = (began.elapsed(), validator.finalized().await);
    assert!(took < Duration::from_secs(60), "{took:?}");

    // Two films among them do not wait for the others: one from a laptop, one on its own super-node.
    let film = network.publish("film.mp4", 20_000_000).await;
    let own = network.dir.path().join("own.mp4");
    make_file(&own, 20_000_000);
    let own = network.publish_file(&own, "--register", PUBLISHER, COPIES).await.unwrap();
    wait_copies(&nodes, &film.id).await;
    wait_copies(&nodes, own["content_id"].as_str().unwrap()).await;
    let status = nodes[0].node.query("storage_v1_status").await;
    assert_eq!((&status["contents"], &status["whole"]), (&10_002.into(), &2.into()), "{status}");

    while validator.finalized().await < registered + AUDITED {
        validator.wait_finalized(1).await;
    }
    assert!(validator.metric("nsn_audit_probes_total") > 0.0);
    let peers = validator.query("p2p_v1_peers").await;
    for node in nodes {
        let score = seeder_of(&peers, &node.peer_id.clone().into());
        assert!(score >= Some(500), "{}: {peers}", node.operator);
    }
}

/// Interrupted, repeated and wrong publications, and a node that returns with a content that has ended.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over two minutes; scripts/test.sh --long runs it"]
async fn unfinished_and_barred_contents_leave_nothing() {
    let network = Network::new().await;
    let validator = &network.validator;
    let mut nodes = network.add_storage_nodes(&OPERATORS[..COPIES], &[]).await;
    let shards = |node: &StorageNode| node.node.base.join("shards");
    let empty = files(&shards(&nodes[0]));

    // The publisher leaves in the middle.
    let file = network.dir.path().join("film.mp4");
    make_file(&file, 200_000_000);
    let id = content_id(&fs::read(&file).unwrap(), "video/mp4");
    let key = network.key_file(PUBLISHER);
    let mut client = Command::new(&*NODE)
        .args(["content", "publish", file.to_str().unwrap(), "--account", key.to_str().unwrap()])
        .args(["--rpc-url", &validator.rpc_url])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let is_partial = async || {
        let stored = join_all(nodes.iter().map(|node| node.stored(&id))).await;
        stored.iter().any(|part| (1..u8::MAX).contains(part)).then_some(())
    };
    until(TIMEOUT, "a part of the film", is_partial).await;
    client.kill().unwrap();
    client.wait().unwrap();

    // The same command goes on, and another account that publishes the film registers nothing.
    let published = network.publish_file(&file, "--account", PUBLISHER, COPIES).await.unwrap();
    assert_eq!(
        (&published["content_id"], copies(&nodes, &id).await),
        (&id.as_str().into(), COPIES)
    );
    network.publish_file(&file, "--account", OPERATORS[0], COPIES).await.unwrap_err();
    let registered = validator.query("content_v1_registered").await;
    assert_eq!(registered.as_array().unwrap().len(), 1, "{registered}");

    // Retired, and published again before all nodes have deleted it.
    let retire = ["content", "retire", &id];
    signed(validator, &retire, &key).await.unwrap();
    network.publish_file(&file, "--account", PUBLISHER, 2).await.unwrap();
    let again = Instant::now();

    // Registered with another length.
    let other = network.dir.path().join("other.mp4");
    make_file(&other, 1_500_000);
    let other_id = hex::decode(content_id(&fs::read(&other).unwrap(), "video/mp4")).unwrap();
    let wrong = registration(other_id.try_into().unwrap(), 1_500_001);
    submit(validator, OPERATORS[0], wrong).await;
    let error = network.publish_file(&other, "--account", PUBLISHER, 2).await.unwrap_err();
    assert!(error.contains("1500000") && error.contains("1500001"), "{error}");

    tokio::time::sleep(Duration::from_secs(30).saturating_sub(again.elapsed())).await;
    assert!(copies(&nodes, &id).await >= 2);

    // A node is off while the film is taken down, and returns with it.
    let away = nodes.pop().unwrap();
    assert!(away.node.stop().1.success());
    let take_down = pallet_catalogue::Call::take_down { id: id.parse::<ContentId>().unwrap().0.0 };
    let call = Box::new(RuntimeCall::Catalogue(take_down));
    submit(validator, Sr25519Keyring::Alice, RuntimeCall::Sudo(pallet_sudo::Call::sudo { call }))
        .await;
    let node = start(network.setup(&away.operator.to_string(), &["--super-node"])).await;
    nodes.push(StorageNode { node, ..away });
    for node in &nodes {
        let is_empty = async || (files(&shards(node)) == empty).then_some(());
        until(TIMEOUT, "the end of the film", is_empty).await;
    }
}
