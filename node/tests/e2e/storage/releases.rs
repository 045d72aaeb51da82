//! Released nodes and commands meet the newest calls and events, and this program meets their runtimes.

use nsn_runtime::{RuntimeCall, WASM_BINARY, catalogue::LinkTarget};
use sp_keyring::Sr25519Keyring::Alice;

use super::{
    takedown::{id_of, wait_status},
    *,
};
use crate::{upgrade::upgrade, versions::programs};

/// A chain with the runtime of the release number `release`, and a storage node of each release that has them.
async fn released_network(release: usize) -> (Network, Vec<StorageNode>) {
    let programs = programs();
    let mut network = Network::created_by(&programs[release], 7 * nsn_runtime::DAYS).await;
    let mut nodes = Vec::new();
    for (program, operator) in programs[1..4].iter().zip(OPERATORS) {
        network.program.clone_from(program);
        nodes.push(network.add_storage_node(operator, &["--relay"]).await);
    }
    (network, nodes)
}

async fn wait_counted(network: &Network, copies: u8) {
    let params = rpc_params![PUBLISHER.to_account_id()];
    let is_counted = |page: &Value| page["contents"][0]["available"] == copies;
    network.validator.call_until("content_v1_byPublisher", params, is_counted).await;
}

/// Lets `program` make a transfer in a block in which a link was set before it. One account signs both, so
/// that their nonces fix the order.
async fn transfer_behind_a_link(network: &Network, program: &str, film: &Film) {
    let node = &network.validator;
    let key = network.key_file(Ferdie);
    let to = Eve.to_account_id().to_ss58check();
    let line = format!(
        "account send {to} 1 --json --key-file {} --rpc-url {}",
        key.display(),
        node.rpc_url
    );
    let target =
        Some(LinkTarget { content: id_of(film), title: "Title".into(), description: vec![] });
    let link = RuntimeCall::from(pallet_catalogue::Call::set_link { name: "film".into(), target });
    let link_hex = hex::encode(link.encode());

    for _ in 0..5 {
        node.wait_height(node.height().await + 1).await;
        let nonce = node.call("system_accountNextIndex", rpc_params![Ferdie.to_account_id()]).await;
        node.submit(link.clone(), Ferdie, nonce.as_u64().unwrap().try_into().unwrap()).await;

        let done = outcome(run_program(program, &Vec::from_iter(line.split(' '))).await).unwrap();
        if node
            .call("chain_getBlock", rpc_params![&done["block"]])
            .await
            .to_string()
            .contains(&link_hex)
        {
            return;
        }
    }
    panic!("no transfer of {program} was in the block of a link");
}

async fn meet(release: usize) {
    let (network, nodes) = released_network(release).await;
    let (film, other) = tokio::join!(
        network.publish_as(PUBLISHER, "film.bin", "--weeks=4"),
        network.publish_as(Ferdie, "other.bin", "")
    );
    let unregistered = network.validator.publish_film("unregistered.bin", 1000).await;
    let raise = format!("content raise-copies {} --copies=3", film.id);
    let bar = format!("content take-down {} --unregistered --spare {}", unregistered.id, film.id);
    let release = format!("content release {}", other.id);

    // On the old runtime: the count, and a renewal through a node without an index.
    wait_counted(&network, 2).await;
    let renewed =
        signed(&nodes[0].node, &["content", "renew", "--all"], &network.key_file(PUBLISHER)).await;
    assert_eq!(renewed.unwrap()["renewed"], 1);
    for command in [&raise, &bar, &release] {
        assert!(network.sign(Alice, command).await.unwrap_err().contains("too old"), "{command}");
    }

    let runtime = network.dir.path().join("runtime.wasm");
    fs::write(&runtime, WASM_BINARY.unwrap()).unwrap();
    upgrade(&network.validator, &runtime).await.unwrap();
    for program in &programs()[1..4] {
        transfer_behind_a_link(&network, program, &other).await;
    }
    assert!(network.validator.call("content_v1_link", rpc_params![&other.id]).await.is_object());

    network.sign(PUBLISHER, &raise).await.unwrap();
    wait_counted(&network, 3).await;
    network.sign(Alice, &bar).await.unwrap();
    wait_status(&nodes[2].node, &unregistered, 451).await;
    network.sign(Alice, &release).await.unwrap();

    for (StorageNode { node, .. }, program) in nodes.iter().zip(&programs()[1..]) {
        node.wait_finalized(1).await;
        wait_status(node, &film, 200).await;
        let listed = stdout(
            run_program(program, &["content", "list", "--all", "--rpc-url", &node.rpc_url]).await,
        );
        assert!(listed.contains(&film.id) && listed.contains("(retired)"), "{listed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes four minutes and released programs; scripts/test.sh --long runs it"]
async fn chain_of_6e46441_gets_the_new_calls() {
    meet(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes four minutes and released programs; scripts/test.sh --long runs it"]
async fn chain_of_b303d338_gets_the_new_calls() {
    meet(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes four minutes and released programs; scripts/test.sh --long runs it"]
async fn chain_of_622e5927_gets_the_new_calls() {
    meet(3).await;
}
