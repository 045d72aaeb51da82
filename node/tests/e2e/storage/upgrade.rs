//! The runtime of 6e46441 is replaced while its storage nodes keep films.

use nsn_client::tx::Chain;
use nsn_runtime::WASM_BINARY;
use pallet_catalogue::{RentPerUnit, StorageNodes};

use super::*;
use crate::{
    upgrade::{is_new, upgrade},
    versions::programs,
};

/// Blocks of a week.
const WEEK: u32 = 20;

/// Rent and deposit that the released runtime owes a storage node of one unit.
async fn owed(network: &Network, peer_id: &str) -> (u128, u128) {
    let chain = Chain::connect(&network.validator.rpc_url).await.unwrap();
    let key =
        StorageNodes::<Runtime>::hashed_key_for(network.listed(peer_id).await.index.to_be_bytes());
    let node: pallet_catalogue::Node = chain.read(&key).await.unwrap().unwrap();
    let end = node.until.unwrap_or(network.validator.height().await.try_into().unwrap()) / WEEK;
    let sum = async |week| {
        chain.read::<u128>(&RentPerUnit::<Runtime>::hashed_key_for(week)).await.unwrap()
    };
    let rent =
        sum(end).await.unwrap().saturating_sub(sum(node.earns_from).await.unwrap_or(u128::MAX));
    (rent, node.deposit)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes ten minutes and released programs; scripts/test.sh --long runs it"]
async fn nobody_loses_rent_deposits_or_films_in_the_upgrade() {
    let released = &programs()[1];
    let mut network = Network::created_by(released, WEEK).await;
    let mut nodes = vec![network.add_storage_node(OPERATORS[0], &[]).await];
    network.program.clone_from(released);
    let (network, validator) = (&network, &network.validator);
    nodes.extend(network.add_storage_nodes(&OPERATORS[1..4], &[]).await);
    // A command of the released program.
    let command = async |args: &[&str], option: &str, account| {
        let key = network.key_file(account);
        let rest = [option, key.to_str().unwrap(), "--json", "--rpc-url", &validator.rpc_url];
        outcome(run_program(released, &[args, &rest].concat()).await)
    };
    let publish = async |name: &str| {
        let file = network.dir.path().join(name);
        if !file.exists() {
            make_file(&file, 3_000_000);
        }
        let published =
            command(&["content", "publish", file.to_str().unwrap()], "--account", PUBLISHER).await;
        published.map(|it| Film { file, id: it["content_id"].as_str().unwrap().to_owned() })
    };
    let mut films = vec![publish("before.mp4").await.unwrap()];
    let first = films[0].id.clone();
    let renew =
        async || command(&["content", "renew", &first, "--weeks=1"], "--key-file", PUBLISHER).await;

    // After a paid week one node is dropped, one retires, and one joins.
    let paid = (validator.height().await / u64::from(WEEK) + 2) * u64::from(WEEK);
    validator.wait_height(paid - 25).await;
    let holder = if nodes[3].stored(&first).await == u8::MAX { 3 } else { 2 };
    // Another holder retires, or the new node could take the film from the dropped one: a released node
    // fetches no other film during its pause, and would deliver no window.
    let retiring = if nodes[1].stored(&first).await == u8::MAX { 1 } else { 2 };
    let StorageNode { node, operator, peer_id } = nodes.remove(holder);
    assert!(node.stop().1.success());
    network.wait_pause(&peer_id, true).await;
    nodes.push(network.add_storage_node(OPERATORS[4], &[]).await);
    wait_copies(&nodes, &first).await;
    let retired = nodes.remove(retiring);
    command(&["storage", "retire", "--peer", &retired.peer_id], "--key-file", retired.operator)
        .await
        .unwrap();
    let all = nodes.iter().chain([&retired]).map(|it| (it.operator, it.peer_id.clone()));
    let all: Vec<_> = all.chain([(operator, peer_id.clone())]).collect();
    let owed = join_all(all.iter().map(|(_, peer_id)| owed(network, peer_id))).await;
    assert_eq!(owed.iter().filter(|(rent, _)| *rent > 0).count(), 4, "{owed:?}");

    let relay = start(network.setup("relay", &["--relay", "--rpc-methods=unsafe"])).await;
    relay.wait_overlay_peers(1).await;
    let playing = tokio::spawn(play(relay, first.parse().unwrap()));
    let runtime = network.dir.path().join("runtime.wasm");
    fs::write(&runtime, WASM_BINARY.unwrap()).unwrap();
    let upgrading = async {
        upgrade(validator, &runtime).await.unwrap();
        for node in &nodes {
            node.node.query_until("state_getRuntimeVersion", is_new).await;
        }
    };
    // What was signed for the old runtime and missed its last block has no effect, and is repeated.
    let publishing = async {
        until(3 * TIMEOUT, "a renewal", async || renew().await.ok()).await;
        until(3 * TIMEOUT, "a publication", async || publish("during.mp4").await.ok()).await
    };
    films.push(tokio::join!(upgrading, publishing).1);
    renew().await.unwrap();
    films.push(publish("after.mp4").await.unwrap());

    for ((_, peer_id), (rent, deposit)) in all.iter().zip(&owed) {
        let earnings = network.earnings(peer_id).await;
        assert!(earnings.due >= *rent && earnings.deposit == *deposit, "{earnings:?} after {rent}");
    }
    let node = start(network.setup(&operator.to_string(), &["--super-node"])).await;
    network.wait_pause(&peer_id, false).await;
    nodes.push(StorageNode { node, operator, peer_id });
    for node in &nodes {
        if node.node.query("storage_v1_status").await["contents"] == 0 {
            continue;
        }
        let is_paid = async || (network.earnings(&node.peer_id).await.expected > 0).then_some(());
        until(3 * TIMEOUT, "a delivered window", is_paid).await;
    }
    for ((operator, peer_id), (rent, _)) in all.iter().zip(owed).filter(|(_, (rent, _))| *rent > 0)
    {
        command(&["storage", "claim", "--peer", peer_id], "--key-file", *operator).await.unwrap();
        assert!(network.earnings(peer_id).await.claimed >= rent);
    }
    assert_eq!(network.earnings(&retired.peer_id).await.deposit, 0);
    for film in &films {
        wait_copies(&nodes, &film.id).await;
        network.check_through_new_relay(film).await;
    }
    assert!(!playing.is_finished(), "{:?}", playing.await);
}
