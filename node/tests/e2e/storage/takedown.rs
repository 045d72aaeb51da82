//! What a registration and a takedown do to a film that its publisher's super-node still has.

use nsn_client::tx::{Chain, Signer};
use nsn_runtime::RuntimeCall;
use sp_keyring::Sr25519Keyring::Alice;

use super::*;
use crate::harness::{curl, has_clients};

impl Network {
    /// A network with room for registrations. The validator is its super-node.
    async fn with_room() -> (Self, Vec<StorageNode>) {
        let network = Self::new().await;
        let nodes = network.add_storage_nodes(&OPERATORS[..2], &[]).await;
        (network, nodes)
    }

    /// Submits calls in one transaction.
    pub(super) async fn submit_all(&self, account: Sr25519Keyring, calls: Vec<RuntimeCall>) {
        let chain = Chain::connect(&self.validator.rpc_url).await.unwrap();
        let batch = RuntimeCall::Utility(pallet_utility::Call::batch_all { calls });
        chain.submit(&Signer::new(account.pair()), batch, 0).await.unwrap();
    }
}

pub(super) fn id_of(film: &Film) -> [u8; 32] {
    hex::decode(&film.id).unwrap().try_into().unwrap()
}

fn register(film: &Film, bytes: u64, title: &str) -> RuntimeCall {
    RuntimeCall::Catalogue(pallet_catalogue::Call::publish {
        id: id_of(film),
        bytes,
        copies: 2,
        weeks: 1,
        media_type: b"video/mp4".to_vec(),
        title: title.into(),
    })
}

pub(super) async fn wait_status(node: &Node, film: &Film, status: u16) {
    let has_status = async || (node.curl_content(&film.id).await.status == status).then_some(());
    until(TIMEOUT / 3, &format!("status {status}"), has_status).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relays_refuse_what_root_has_taken_down() {
    if !has_clients() {
        return;
    }
    let (network, _nodes) = Network::with_room().await;
    let origin = &network.validator;
    let setup = network.setup("relay", &["--relay"]);
    let relay = Node::start(&setup);
    let watched = origin.publish_film("watched.mp4", 100_000).await;
    let unwatched = origin.publish_film("unwatched.mp4", 100_000).await;
    let other = origin.publish_film("other.mp4", 100_000).await;
    wait_status(&relay, &watched, 200).await;

    let call = Box::new(pallet_catalogue::Call::take_down { id: id_of(&watched) }.into());
    let take_down = RuntimeCall::Sudo(pallet_sudo::Call::sudo { call });
    let calls =
        vec![register(&watched, 100_000, "a"), register(&unwatched, 100_000, "b"), take_down];
    network.submit_all(Alice, calls).await;
    wait_status(&relay, &watched, 451).await;

    let shard = blake3::hash(&fs::read(&watched.file).unwrap());
    let url = relay.url(&format!("/v1/shard/{shard}")).await;
    let is_refused = async || (curl(&url, &[]).await.status == 451).then_some(());
    until(TIMEOUT, "the refusal of its shard", is_refused).await;

    // A relay also learns of what happened while it was off.
    relay.stop();
    let command = ["content", "take-down", &unwatched.id];
    let refused = signed(origin, &command, &network.key_file(Bob)).await.unwrap_err();
    assert!(refused.contains("only root"), "{refused}");
    signed(origin, &command, &network.key_file(Alice)).await.unwrap();

    let relay = Node::start(&setup);
    for (film, status) in [(&watched, 451), (&unwatched, 451), (&other, 200)] {
        wait_status(&relay, film, status).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spared_film_plays_while_its_copies_are_refused() {
    if !has_clients() {
        return;
    }
    let (network, nodes) = Network::with_room().await;
    let setup = network.setup("relay", &["--relay"]);
    let relay = Node::start(&setup);
    let copy = network.publish_as(Eve, "film.bin", "").await;
    let own = network.publish_as(Dave, "film.bin", "--own-id").await;
    wait_status(&relay, &copy, 200).await;

    let draft = network.validator.run(&["content", "take-down", &copy.id, "--print-call"]).await;
    assert!(
        String::from_utf8_lossy(&draft.stderr).contains(&format!("content spare {}", own.id)),
        "{draft:?}"
    );
    network
        .sign(Alice, &format!("content take-down {} --spare {}", copy.id, own.id))
        .await
        .unwrap();
    let is_deleted = async || (copies(&nodes, &copy.id).await == 0).then_some(());
    until(TIMEOUT, "the deletion of the copy", is_deleted).await;

    // No node serves the copy's manifest any more when the new relay starts.
    let (newcomer, third) = tokio::join!(
        start(network.setup("newcomer", &["--relay"])),
        network.publish_as(Eve, "film.bin", "--own-id=3")
    );
    let expected = [(&copy, 451), (&third, 451), (&own, 200)];
    for relay in [&relay, &newcomer] {
        for (film, status) in expected {
            wait_status(relay, film, status).await;
        }
        own.fetch_from(relay).await;
        get(&third.id, &relay.shard_addr().await, &relay.base.join("third")).await.unwrap_err();
    }
    newcomer.sigkill();
    assert_eq!(nodes[0].node.curl_content(&third.id).await.status, 451, "at a storage node");

    relay.sigkill();
    let relay = start(setup).await;
    relay.shard_addr().await;
    assert_eq!(relay.curl_content(&copy.id).await.status, 451, "the first answer after a restart");
    // The kill may have lost its manifest, which the relay cannot fetch without peers.
    assert_ne!(relay.curl_content(&third.id).await.status, 200);
    wait_status(&relay, &third, 451).await;
    wait_status(&relay, &own, 200).await;

    network.sign(Alice, &format!("content release {}", copy.id)).await.unwrap();
    wait_status(&relay, &third, 200).await;
    network.publish_as(Eve, "film.bin", "").await;
    wait_status(&relay, &copy, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unregistered_film_is_barred_and_released() {
    if !has_clients() {
        return;
    }
    let network = Network::new().await;
    let relay = start(network.setup("relay", &["--relay"])).await;
    let film = network.validator.publish_film("film.bin", 1000).await;

    let command = format!("content take-down {}", film.id);
    assert!(network.sign(Alice, &command).await.unwrap_err().contains("--unregistered"));
    network.sign(Alice, &format!("{command} --unregistered")).await.unwrap();
    wait_status(&relay, &film, 451).await;
    assert_eq!(
        network.validator.curl_content(&film.id).await.status,
        200,
        "its own super-node is no relay"
    );

    network.sign(Alice, &format!("content release {}", film.id)).await.unwrap();
    wait_status(&relay, &film, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stranger_neither_renames_nor_hides_a_film() {
    if !has_clients() {
        return;
    }
    let (network, _nodes) = Network::with_room().await;
    let origin = &network.validator;
    let relay = start(network.setup("relay", &["--relay"])).await;
    let spring = origin.publish_film("Spring.mp4", 1000).await;
    let summer = origin.publish_film("Summer.mp4", 1000).await;
    let winter = origin.publish_film("Winter.mp4", 1000).await;

    let calls = vec![
        register(&spring, 1, "Forged"),
        register(&summer, 1000, "Forged"),
        register(&winter, 1000, ""),
    ];
    network.submit_all(Alice, calls).await;
    relay.call_until("content_v1_registration", rpc_params![&winter.id], Value::is_object).await;

    for (film, title) in [(&spring, "Spring"), (&summer, "Summer"), (&winter, "Winter")] {
        for path in ["/".to_owned(), format!("/embed/{}", film.id)] {
            let page = curl(&origin.url(&path).await, &[]).await.text();
            assert!(page.contains(title) && !page.contains("Forged"), "{title} at {path}");
        }
    }
    wait_status(&relay, &spring, 200).await;
    let page = curl(&relay.url(&format!("/embed/{}", spring.id)).await, &[]).await;
    assert!(page.status == 200 && !page.text().contains("Forged"));

    // A script learns that a registration keeps its title.
    let again = network.publish_file(&summer.file, "--register", Alice, 2).await.unwrap();
    assert!(again["warnings"].to_string().contains("Forged"), "{again}");
}

#[tokio::test(flavor = "multi_thread")]
async fn deny_list_of_windows_powershell_has_effect() {
    if !has_clients() {
        return;
    }
    let node = crate::harness::origin();
    let film = node.publish_film("film.mp4", 1000).await;

    let text = format!("\u{feff}{}\r\n", film.id);
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(node.base.join("denied.txt"), bytes).unwrap();
    wait_status(&node, &film, 451).await;
}
