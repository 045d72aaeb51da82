//! A validator and a relay with a large catalogue. The figures of docs/design/catalogue-index.md come from here.
//!
//! `NSN_REGISTRATIONS` has the sizes, separated by commas. The first one is what the others are compared with.

use nsn_client::tx::{Chain, Signer};
use nsn_runtime::{RuntimeCall, catalogue::State};
use pallet_catalogue::{Contents, Ledger, Registration, Totals};
use sp_keyring::Sr25519Keyring::Alice;

use super::{takedown::wait_status, *};
use crate::{
    harness::{curl, has_clients},
    upgrade::slot,
};

const SIZES: &str = "2000,20000,200000";

/// Registrations that one block writes.
const BATCH: usize = 4_000;

/// Time after a start until a node is idle, and the time for which it is then measured.
const WARM_UP: Duration = Duration::from_secs(25);
const IDLE: Duration = Duration::from_secs(40);

/// How much more than with the first size an idle node may use.
const MAX_GROWTH: f64 = 1.25;

/// What a process uses.
#[derive(Clone, Copy, Debug)]
struct Usage {
    cpu_seconds: f64,
    anonymous_mb: f64,
}

fn usage(node: &Node) -> Usage {
    let read = |file| fs::read_to_string(format!("/proc/{}/{file}", node.pid())).unwrap();
    let ticks: f64 =
        read("stat").split(' ').skip(13).take(2).map(|it| it.parse::<f64>().unwrap()).sum();
    let kb: f64 = read("status")
        .split_whitespace()
        .skip_while(|it| *it != "RssAnon:")
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    Usage { cpu_seconds: ticks / 100.0, anonymous_mb: kb / 1000.0 }
}

async fn idle_usage(node: &Node) -> Usage {
    tokio::time::sleep(WARM_UP).await;
    let before = usage(node);
    tokio::time::sleep(IDLE).await;
    let after = usage(node);
    Usage { cpu_seconds: after.cpu_seconds - before.cpu_seconds, ..after }
}

/// Key and value of a registration of one of a thousand accounts.
fn entry(number: u32, registered: u32) -> (Vec<u8>, Vec<u8>) {
    let hash = |seed: u32| *blake3::hash(&seed.encode()).as_bytes();
    let registration = Registration {
        id: hash(number),
        publisher: AccountId::from(hash(number % 1000)),
        bytes: rand::random_range(1..1 << 30),
        copies: 2,
        registered,
        until: 1 + number % 52,
        state: State::Active,
        deposit: 0,
        media_type: b"video/mp4".to_vec().try_into().unwrap(),
        title: format!("Lecture number {number} of the series").into_bytes().try_into().unwrap(),
    };
    (Contents::<Runtime>::hashed_key_for((!number).to_be_bytes()), registration.encode())
}

/// Lets root write registrations until there are `size`. Calls would take ten times as long.
async fn fill(validator: &Node, size: u32) {
    let chain = Chain::connect(&validator.rpc_url).await.unwrap();
    let write = |items| {
        let call = Box::new(frame_system::Call::set_storage { items }.into());
        RuntimeCall::from(pallet_sudo::Call::sudo { call })
    };
    let ledger = Ledger::<Runtime>::hashed_key();
    let mut totals: Totals = chain.read(&ledger).await.unwrap().unwrap();
    let block = validator.height().await.try_into().unwrap();

    for numbers in Vec::from_iter(totals.next_number..size).chunks(BATCH) {
        let nonce =
            validator.call("system_accountNextIndex", rpc_params![Alice.to_account_id()]).await;
        let call = write(numbers.iter().map(|number| entry(*number, block)).collect());
        validator.submit(call, Alice, nonce.as_u64().unwrap().try_into().unwrap()).await;
        validator.query_until("author_pendingExtrinsics", |pool| *pool == json!([])).await;
    }
    totals.next_number = size;
    chain
        .submit(&Signer::new(Alice.pair()), write(vec![(ledger.into(), totals.encode())]), 0)
        .await
        .unwrap();
}

async fn wait_indexed(node: &Node, size: u32) {
    let is_indexed = async || {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let page = node
            .try_call("content_v1_byPublisher", rpc_params![Dave.to_account_id()])
            .await
            .ok()?;
        (page["is_incomplete"] == false && page["next_number"] == size).then_some(())
    };
    until(20 * TIMEOUT, "the index", is_indexed).await;
}

async fn start_both([validator, relay]: &[Setup; 2]) -> [Node; 2] {
    let validator = start(validator.clone()).await;
    let relay = start(relay.clone().joining(&validator).await).await;
    [validator, relay]
}

/// Lets both nodes build their indexes from nothing, and checks that the validator misses no slot meanwhile.
async fn build_indexes(setups: &[Setup; 2], size: u32) -> [Node; 2] {
    for setup in setups {
        fs::remove_file(setup.base.join("catalogue.redb")).unwrap();
    }
    let began = Instant::now();
    let nodes = start_both(setups).await;
    let validator = &nodes[0];
    let first = validator.height().await + 1;
    join_all(nodes.iter().map(|node| wait_indexed(node, size))).await;
    let took = began.elapsed();

    validator.wait_height(first + 1).await;
    let last = validator.height().await;
    let missed = slot(validator, last).await - slot(validator, first).await - (last - first);
    let file = fs::metadata(validator.base.join("catalogue.redb")).unwrap();
    let megabytes = std::os::unix::fs::MetadataExt::blocks(&file) * 512 / 1_000_000;
    eprintln!(
        "{size}: built in {took:.1?}, {megabytes} MB; {missed} slots missed in {} blocks",
        last - first
    );
    assert_eq!(missed, 0);
    nodes
}

/// Asks a starting relay for a barred film and its shard until it serves, and then for its pages.
async fn check_start(relay: &Node, barred: &Film, oldest: &Film, size: u32) {
    let site = relay.url("").await;
    let shard = blake3::hash(&fs::read(&barred.file).unwrap());
    let get = async |path: &str| curl(&format!("{site}{path}"), &[]).await;
    let is_serving = async || {
        let is_healthy = get("/health").await.status == 200;
        let at = Instant::now();
        for path in [format!("/v1/content/{}", barred.id), format!("/v1/shard/{shard}")] {
            let status = get(&path).await.status;
            assert!(status == 451 || (!is_healthy && status != 200), "{status} for {path}");
        }
        is_healthy.then_some(at)
    };
    let healthy_at = until(TIMEOUT, "/health", is_serving).await;
    let front = get("/").await.text();
    let first_page = healthy_at.elapsed();
    assert!(front.contains("Lecture number"), "{front}");

    let began = Instant::now();
    assert!(get("/?q=oldest").await.text().contains(&oldest.id));
    eprintln!("{size}: first front page after {first_page:.2?}, search in {:.2?}", began.elapsed());
    assert!(first_page < Duration::from_secs(1));
    let list =
        relay.run(&["content", "list", "--publisher", &Dave.to_account_id().to_ss58check()]).await;
    assert!(stdout(list).contains(&oldest.id));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes ten minutes and an idle machine; scripts/test.sh --long runs it"]
async fn large_catalogue_costs_an_idle_node_nothing() {
    assert!(has_clients());
    let network = Network::new().await;
    let storage_nodes = network.add_storage_nodes(&OPERATORS[..2], &[]).await;
    let setups = [
        network.validator_setup.clone(),
        Setup::of_chain(
            &network.spec,
            &network.dir.path().join("relay"),
            &["--relay", "--super-node", "--rpc-methods=unsafe"],
        ),
    ];
    let relay = start(setups[1].clone().joining(&network.validator).await).await;
    let oldest = network.publish_as(Dave, "oldest.bin", "").await;

    // The relay keeps the barred film on its disk, as its own.
    let barred = network.publish_as(Eve, "barred.bin", "").await;
    crate::harness::publish(&relay, &barred.file).await;
    network.sign(Alice, &format!("content take-down {}", barred.id)).await.unwrap();
    wait_status(&relay, &barred, 451).await;

    // They would try to fetch all the registrations.
    drop(storage_nodes);
    let mut nodes = [network.validator, relay];
    let mut usages = Vec::new();
    for size in std::env::var("NSN_REGISTRATIONS").as_deref().unwrap_or(SIZES).split(',') {
        let size = size.parse().unwrap();
        fill(&nodes[0], size).await;
        nodes[1].wait_height(nodes[0].height().await).await;
        crate::harness::stop_all(nodes);

        let built = build_indexes(&setups, size).await;
        for node in &built {
            let is_judged = async || {
                (node.query("network_v1_status").await["missing_copies"]["unknown"] == 0)
                    .then_some(())
            };
            until(10 * TIMEOUT, "the states of all films", is_judged).await;
        }
        crate::harness::stop_all(built);

        nodes = start_both(&setups).await;
        check_start(&nodes[1], &barred, &oldest, size).await;
        let idle = join_all(nodes.iter().map(idle_usage)).await;
        eprintln!("{size}: validator and relay in {IDLE:?}: {idle:.2?}");
        usages.push(idle);
    }

    for (large, small) in usages.iter().flat_map(|it| it.iter().zip(&usages[0])) {
        assert!(large.cpu_seconds <= small.cpu_seconds * MAX_GROWTH, "{usages:.2?}");
        assert!(large.anonymous_mb <= small.anonymous_mb * MAX_GROWTH, "{usages:.2?}");
    }
}
