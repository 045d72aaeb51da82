//! Storage nodes, publishers without a super-node, and relays that find contents through the chain.

use super::{
    chain::Chain,
    fetching::refused,
    world::{Node, Options, Role, config, noise, until, without_retries},
};
use crate::{
    Config, ContentId, ContentState,
    client::{self, PartFile, Viewer},
    content::Progress,
    delay_proxy::{DelayProxy, LinkProfile},
    offer::{LocalContent, Offerer},
    wire::{Code, ExchangeError},
};
use libp2p::{PeerId, identity::Keypair};
use std::{fs, io::Write as _, sync::Arc, time::Duration};
use tokio::{sync::watch, time::sleep};

/// Length of a film: five shards of 1 MiB, and a shorter one.
const LEN: usize = 5 * 1024 * 1024 + 1000;

async fn storage_node(chain: &Chain, config: Config) -> Node {
    let node = Node::start_on_chain(chain, Role::Origin, config).await;
    chain.join(node.relay.peer_id(), 1);
    node
}

async fn network(size: usize) -> (Chain, Vec<Node>) {
    let chain = Chain::default();
    let mut nodes = Vec::new();
    for _ in 0..size {
        nodes.push(storage_node(&chain, config()).await);
    }
    (chain, nodes)
}

/// A film that is on no super-node.
async fn film(seed: u64) -> (Arc<LocalContent>, Vec<u8>) {
    let bytes = noise(LEN, seed);
    let all = bytes.clone();
    let read =
        move |at, mut to: &mut [u8]| to.write(&all[usize::try_from(at).unwrap()..]).map(drop);
    let film = LocalContent::open(
        Arc::new(read),
        LEN as u64,
        "video/mp4",
        watch::Sender::new(Progress::START),
    );
    (Arc::new(film.await.unwrap()), bytes)
}

async fn connect(node: &Node) -> Offerer {
    Offerer::connect(node.address(), client::Config::default()).await.unwrap()
}

fn by_peer(nodes: &[Node], peer: PeerId) -> &Node {
    nodes.iter().find(|node| node.relay.peer_id() == peer).unwrap()
}

async fn wait_for_share(offerer: &Offerer, id: ContentId, share: impl Fn(u8) -> bool) {
    while !share(offerer.kept(&[id]).await.unwrap()[0]) {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Registers a film with three copies, and offers it to its first storage node.
async fn publish(chain: &Chain, nodes: &[Node], film: &Arc<LocalContent>) -> u32 {
    let number = chain.publish(film.id(), film.len(), 3);
    let offerer = connect(by_peer(nodes, chain.nodes_of(number, 1)[0])).await;
    offerer.offer(film).await.unwrap();
    wait_for_share(&offerer, film.id(), |share| share == 255).await;
    offerer.close().await;
    number
}

/// Waits until the nodes that the chain names have a content.
async fn wait_for_copies(chain: &Chain, nodes: &[Node], number: u32, id: ContentId) {
    let has = |peer: &PeerId| by_peer(nodes, *peer).relay.content_info(id).is_some();
    until(|| chain.nodes_of(number, 3).iter().all(has)).await;
}

/// Downloads a content through a new relay that knows nothing but the chain.
async fn download(chain: &Chain, id: ContentId) -> Vec<u8> {
    let relay = Node::start_on_chain(chain, Role::Relay, config()).await;
    let out = relay.path().join("out");
    let part = PartFile::open(&out, id).unwrap();
    let progress = watch::Sender::new(Progress::START);
    relay.viewer().await.download(&part, &progress).await.unwrap();
    fs::read(out).unwrap()
}

fn refusal(result: Result<(), ExchangeError>) -> Code {
    match result.unwrap_err() {
        ExchangeError::Refused { code, .. } => code,
        error => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn film_outlives_publisher_and_storage_nodes() {
    let (chain, mut nodes) = network(5).await;
    let (film, bytes) = film(70).await;
    let id = film.id();
    let number = publish(&chain, &nodes, &film).await;
    // The other two copies come from the first storage node, not from the publisher.
    until(|| film.sent() == film.len()).await;
    drop(film);
    wait_for_copies(&chain, &nodes, number, id).await;
    assert!(download(&chain, id).await == bytes);
    for _ in 0..3 {
        let lost = chain.nodes_of(number, 1)[0];
        let at = nodes.iter().position(|node| node.relay.peer_id() == lost).unwrap();
        nodes.remove(at).kill().await;
        // A relay does not wait for the chain.
        assert!(download(&chain, id).await == bytes);
        chain.drop_node(lost);
        nodes.push(storage_node(&chain, config()).await);
        wait_for_copies(&chain, &nodes, number, id).await;
    }
    assert!(download(&chain, id).await == bytes);
    let status = by_peer(&nodes, chain.nodes_of(number, 1)[0]).relay.storage_status().unwrap();
    assert_eq!((status.contents, status.whole, status.bytes), (1, 1, bytes.len() as u64));
}

#[tokio::test(flavor = "multi_thread")]
async fn film_is_absent_only_if_each_holder_says_so() {
    let (chain, _nodes) = network(1).await;
    let (film, _) = film(90).await;
    let number = chain.publish(film.id(), film.len(), 2);
    let answer = async || {
        let relay = Node::start_on_chain(&chain, Role::Relay, config()).await;
        let viewer = Viewer::connect(relay.address(), None, without_retries()).await.unwrap();
        refused(&viewer.manifest(film.id()).await.unwrap_err())
    };
    assert_eq!(answer().await, Some(Code::NotFound));

    // A storage node that is off has no service record.
    chain.join(PeerId::random(), 1);
    assert_eq!(answer().await, Some(Code::UpstreamFailed));

    chain.set_state(number, ContentState::Retired);
    assert_eq!(answer().await, Some(Code::NotFound));
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_provider_does_not_hide_the_storage_nodes() {
    let (chain, nodes) = network(1).await;
    let (film, _) = film(92).await;
    publish(&chain, &nodes, &film).await;

    // The relay would look for a source that has delivered before until the fetch has timed out.
    let mut config = config();
    config.upstream.search = 2 * config.upstream.deadline;
    let relay = Node::start_on_chain(&chain, Role::Relay, config).await;
    let lost = Node::start(Role::Origin, self::config()).await;
    relay.directory.add_everywhere(lost.source());
    let viewer = Viewer::connect(relay.address(), None, without_retries()).await.unwrap();
    viewer.manifest(lost.publish(b"earlier").await.id()).await.unwrap();
    lost.kill().await;

    assert_eq!(viewer.manifest(film.id()).await.unwrap().0.id(), film.id());
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_provider_does_not_hide_the_last_copy() {
    let (chain, nodes) = network(1).await;
    let empty = Node::start(Role::Origin, config()).await;
    let last = Node::start(Role::Origin, config()).await;
    let manifest = last.publish(&noise(1000, 91)).await;
    nodes[0].directory.add_everywhere(empty.source());
    nodes[0].directory.add_last(last.source());

    let number = chain.publish(manifest.id(), manifest.total_len(), 2);
    wait_for_copies(&chain, &nodes, number, manifest.id()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_offer_names_its_reason() {
    let (chain, nodes) = network(6).await;
    let (film, _) = film(71).await;
    let offerer = connect(&nodes[0]).await;
    assert_eq!(refusal(offerer.offer(&film).await), Code::NotFound, "not registered yet");

    let number = chain.publish(film.id(), film.len() + 1, 2);
    let order = chain.nodes_of(number, 6);
    let first = connect(by_peer(&nodes, order[0])).await;
    assert_eq!(refusal(first.offer(&film).await), Code::TooLarge, "another length");
    // Two must keep it, and two are next in line.
    let fifth = connect(by_peer(&nodes, order[4])).await;
    assert_eq!(refusal(fifth.offer(&film).await), Code::BadRequest, "not assigned");
    chain.retire(number);
    assert_eq!(refusal(first.offer(&film).await), Code::NotFound, "ended");
    assert_eq!(first.kept(&[film.id(); 2]).await.unwrap(), [0, 0]);
    for node in &nodes {
        assert_eq!(node.relay.status().origin.unwrap().blobs, 0);
    }
    // A relay takes no offers.
    let relay = Node::start_on_chain(&chain, Role::Relay, config()).await;
    assert_eq!(refusal(connect(&relay).await.offer(&film).await), Code::BadRequest);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_refuses_and_reports_it() {
    let chain = Chain::default();
    let mut settings = config();
    settings.store.origin_blobs = 3;
    let node = storage_node(&chain, settings).await;
    let (film, _) = film(72).await;
    chain.publish(film.id(), film.len(), 2);
    assert_eq!(refusal(connect(&node).await.offer(&film).await), Code::TooLarge);
    assert_eq!(node.refusals("no_room"), 1);
    // More than the unit of 64 GiB that it has registered.
    let (film, _) = self::film(73).await;
    chain.publish(film.id(), 65 << 30, 2);
    assert_eq!(refusal(connect(&node).await.offer(&film).await), Code::TooLarge);
    assert_eq!(node.refusals("wrong_length"), 1);
    assert_eq!(node.relay.status().origin.unwrap().blobs, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_publisher_continues() {
    let chain = Chain::default();
    let mut settings = config();
    settings.keep.bytes_per_second = 2 * 1024 * 1024;
    let node = storage_node(&chain, settings).await;
    let (film, bytes) = film(74).await;
    chain.publish(film.id(), film.len(), 2);
    let offerer = connect(&node).await;
    offerer.offer(&film).await.unwrap();
    wait_for_share(&offerer, film.id(), |share| share > 100).await;
    drop(offerer);
    // Another process, which hashes the file again.
    let (film, _) = self::film(74).await;
    let offerer = connect(&node).await;
    assert!(offerer.kept(&[film.id()]).await.unwrap()[0] > 100);
    offerer.offer(&film).await.unwrap();
    wait_for_share(&offerer, film.id(), |share| share == 255).await;
    assert!(film.sent() < film.len() * 2 / 3, "{} bytes", film.sent());
    assert!(download(&chain, film.id()).await == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_continues_its_fetch() {
    let (chain, nodes) = network(1).await;
    let (film, _) = film(75).await;
    publish(&chain, &nodes, &film).await;
    let (home, identity) = (tempfile::tempdir().unwrap(), Keypair::generate_ed25519());
    let mut settings = config();
    // So slow that the film is written in several batches.
    settings.keep.bytes_per_second = 1024 * 1024;
    let start = || {
        let options =
            Options { chain: Some(&chain), identity: Some(identity.clone()), ..Options::default() };
        Node::start_at_with(home.path(), Role::Origin, settings.clone(), options)
    };
    let node = start().await;
    chain.join(node.relay.peer_id(), 1);
    let stored = |node: &Node| node.relay.status().origin.unwrap().bytes;
    until(|| stored(&node) > 2 << 20).await;
    node.stop().await.unwrap();

    let node = start().await;
    let before = stored(&node);
    assert!((2 << 20..film.len()).contains(&before), "{before}");
    until(|| node.relay.content_info(film.id()).is_some()).await;
    let fetched = node.metrics.storage_fetched_bytes_total.get();
    assert!(fetched + before <= film.len() + 100_000, "{fetched} after {before}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_stays_until_its_successor_delivers() {
    let (chain, nodes) = network(3).await;
    let (film, _) = film(76).await;
    let id = film.id();
    let number = publish(&chain, &nodes, &film).await;
    wait_for_copies(&chain, &nodes, number, id).await;
    // With a thousand times their room, the new node comes first. It stores all and serves nothing.
    let (home, identity) = (tempfile::tempdir().unwrap(), Keypair::generate_ed25519());
    let start = |withholds: bool| {
        let misbehaviour = withholds.then_some(crate::Misbehaviour::Withhold);
        let identity = Some(identity.clone());
        let options = Options { chain: Some(&chain), identity, misbehaviour, ..Options::default() };
        Node::start_at_with(home.path(), Role::Origin, config(), options)
    };
    let new = start(true).await;
    let peer = new.relay.peer_id();
    chain.join(peer, 1000);
    assert_eq!(chain.nodes_of(number, 1), [peer]);
    until(|| new.relay.content_info(id).is_some()).await;
    // The displaced node keeps its copy until it retires.
    chain.drop_node(chain.nodes_of(number, 4)[3]);
    let refused = new.refusals("not_found");
    until(|| new.refusals("not_found") > refused + 2).await;
    assert!(nodes.iter().all(|node| node.relay.content_info(id).is_some()));
    let leaving =
        || nodes.iter().map(|node| node.relay.storage_status().map_or(0, |it| it.leaving));
    assert_eq!(leaving().sum::<u32>(), 1);

    new.stop().await.unwrap();
    let new = start(false).await;
    until(|| leaving().sum::<u32>() == 0).await;
    let copies = nodes.iter().filter(|node| node.relay.content_info(id).is_some()).count();
    assert_eq!(copies, 2);
    assert!(new.relay.content_info(id).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn next_in_line_stands_in_until_its_own_films_need_the_room() {
    let (chain, mut settings) = (Chain::default(), config());
    settings.keep.count_every = Duration::from_secs(1);
    // Room for one film.
    settings.store.origin_blobs = 7;
    let mut nodes = Vec::new();
    for _ in 0..4 {
        nodes.push(storage_node(&chain, settings.clone()).await);
    }
    let line: Vec<_> = chain.nodes_of(0, 4).into_iter().map(|peer| by_peer(&nodes, peer)).collect();
    let (film, _) = film(85).await;
    line[2].publish(&noise(100_000, 86)).await;
    publish(&chain, &nodes, &film).await;
    until(|| line[3].relay.storage_status().unwrap().for_others == 1).await;
    assert!(line[2].relay.content_info(film.id()).is_none());

    // A film that it is responsible for, and that a super-node has.
    let source = Node::start(Role::Origin, config()).await;
    let own = source.publish(&noise(100_000, 87)).await;
    line[3].directory.add(own.id().into(), source.source());
    chain.publish(own.id(), own.total_len(), 5);
    until(|| line[3].relay.content_info(own.id()).is_some()).await;
    assert!(line[3].relay.content_info(film.id()).is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn retired_content_stays_only_with_its_publisher() {
    let (chain, nodes) = network(3).await;
    // Published on one's own storage node, and registered afterwards.
    let bytes = noise(300_000, 77);
    let manifest = nodes[0].publish(&bytes).await;
    let id = manifest.id();
    // Until the chain names storage nodes, the directory leads to the publisher.
    for node in &nodes[1..] {
        node.directory.add(id.into(), nodes[0].source());
    }
    let number = chain.publish(id, manifest.total_len(), 3);
    wait_for_copies(&chain, &nodes, number, id).await;
    assert_eq!(nodes[1].relay.contents(), []);
    assert_eq!(nodes[1].relay.content_info(id).unwrap().name, "A film.mp4");
    chain.retire(number);
    until(|| nodes[1..].iter().all(|node| node.relay.content_info(id).is_none())).await;
    for node in &nodes[1..] {
        until(|| node.relay.status().origin.unwrap().blobs == 0).await;
    }
    assert_eq!(nodes[0].relay.contents().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn film_registered_again_stays() {
    let (chain, nodes) = network(3).await;
    let (film, _) = film(80).await;
    let id = film.id();
    let number = publish(&chain, &nodes, &film).await;
    wait_for_copies(&chain, &nodes, number, id).await;
    chain.retire(number);
    let again = chain.publish(id, film.len(), 3);
    until(|| nodes.iter().all(|node| node.relay.replica_numbers() == [again])).await;
    let is_settled = |node: &Node| {
        let status = node.relay.storage_status().unwrap();
        (status.contents, status.whole, status.leaving) == (1, 1, 0)
    };
    until(|| nodes.iter().all(is_settled)).await;
    wait_for_copies(&chain, &nodes, again, id).await;
    let deleted =
        |node: &Node| node.metrics.storage_deletions_total.with_label_values(&["ended"]).get();
    assert_eq!(nodes.iter().map(deleted).sum::<u64>(), 0);
    chain.retire(again);
    until(|| nodes.iter().all(|node| deleted(node) == 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ended_film_rests_until_renewal_or_new_films() {
    let (chain, mut settings) = (Chain::default(), config());
    // Room for two films.
    settings.store.origin_blobs = 14;
    let nodes = [storage_node(&chain, settings).await];
    let films = [film(82).await.0, film(83).await.0, film(84).await.0];
    let is_served = |at: usize| {
        nodes[0].relay.gateway().borrow().as_ref().unwrap().holds(films[at].id().into())
    };
    for (at, film) in films.iter().enumerate().take(2) {
        chain.set_state(publish(&chain, &nodes, film).await, ContentState::Ended);
        until(|| !is_served(at)).await;
    }
    let viewer = nodes[0].viewer().await;
    assert!(viewer.manifest(films[1].id()).await.is_err());
    publish(&chain, &nodes, &films[2]).await;
    let kept = connect(&nodes[0]).await.kept(&films.each_ref().map(|film| film.id())).await;
    assert_eq!(kept.unwrap(), [0, 255, 255], "the film that ended first gives way");
    chain.set_state(1, ContentState::Active);
    until(|| is_served(1)).await;
    assert!(download(&chain, films[1].id()).await == noise(LEN, 83));
    chain.set_state(1, ContentState::Ended);
    until(|| !is_served(1)).await;
    chain.set_state(1, ContentState::TakenDown);
    until(|| nodes[0].relay.content_info(films[1].id()).is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_waits_for_finality() {
    let chain = Chain::default();
    let nodes = [storage_node(&chain, config()).await];
    let film = film(85).await.0;
    let client = connect(&nodes[0]).await;
    chain.set_final(false);

    chain.set_state(publish(&chain, &nodes, &film).await, ContentState::TakenDown);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(client.kept(&[film.id()]).await.unwrap(), [255]);

    chain.set_final(true);
    until(|| nodes[0].relay.content_info(film.id()).is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_chain_deletes_nothing() {
    let (chain, nodes) = network(2).await;
    let (film, _) = film(81).await;
    let number = publish(&chain, &nodes, &film).await;
    chain.set_unreadable(true);
    chain.retire(number);
    // Half a second: two readings.
    sleep(Duration::from_millis(500)).await;
    assert!(nodes.iter().any(|node| node.relay.content_info(film.id()).is_some()));
    chain.set_unreadable(false);
    until(|| nodes.iter().all(|node| node.relay.content_info(film.id()).is_none())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_moves_to_another_relay_within_a_film() {
    let (chain, nodes) = network(2).await;
    let (film, bytes) = film(78).await;
    publish(&chain, &nodes, &film).await;
    let relay = async || Node::start_on_chain(&chain, Role::Relay, config()).await;
    let (first, second) = (relay().await, relay().await);
    let mut settings = client::Config::default();
    settings.pool.connect_timeout = Duration::from_millis(300);
    settings.pool.unanswered = Duration::from_millis(200);
    let viewer = Viewer::connect(first.address(), None, settings).await.unwrap();
    viewer.set_alternatives(vec![second.address()]);
    let (manifest, _) = viewer.manifest(film.id()).await.unwrap();
    first.kill().await;
    // Neither the directory nor the second relay knows to which content this shard belongs.
    let (shard, _) = viewer.fetch_span(manifest.spans().nth(3).unwrap()).await.unwrap();
    assert!(shard == bytes[3 << 20..4 << 20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_drops_ended_and_retired_films() {
    let (chain, nodes) = network(2).await;
    let (film, _) = film(79).await;
    let number = publish(&chain, &nodes, &film).await;
    let relay = Node::start_on_chain(&chain, Role::Relay, config()).await;
    let viewer = relay.viewer().await;
    let cached = || relay.status().cache.entries;
    for state in [ContentState::Ended, ContentState::Retired] {
        chain.set_state(number, ContentState::Active);
        until(|| {
            nodes
                .iter()
                .all(|node| node.relay.gateway().borrow().as_ref().unwrap().holds(film.id().into()))
        })
        .await;
        let (manifest, _) = viewer.manifest(film.id()).await.unwrap();
        viewer.fetch(manifest.shards()[0].id.into()).await.unwrap();
        until(|| cached() == 2).await;
        chain.set_state(number, state);
        until(|| cached() == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_upload_counts_and_keeps_acknowledged_bytes() {
    let chain = Chain::default();
    let mut settings = config();
    settings.server.idle_timeout = Duration::from_secs(3);
    let node = storage_node(&chain, settings).await;
    let (film, bytes) = film(79).await;
    chain.publish(film.id(), film.len(), 2);

    let slow = LinkProfile { rate: Some(125_000), ..LinkProfile::delay(Duration::from_millis(10)) };
    let line = DelayProxy::start(node.addr, slow).unwrap();
    let address = client::Address { socket: line.addr(), ..node.address() };
    let offerer = Offerer::connect(address, client::Config::default()).await.unwrap();
    offerer.offer(&film).await.unwrap();
    until(|| film.sent() > 200_000).await;
    assert!(film.sent() < 1024 * 1024, "a shard is read at once");

    line.cut(true);
    let (film, _) = self::film(79).await;
    until(|| node.relay.storage_status().unwrap().fetching.is_empty()).await;
    let offerer = connect(&node).await;
    offerer.offer(&film).await.unwrap();
    wait_for_share(&offerer, film.id(), |share| share == 255).await;
    assert!(film.sent() < film.len() - 150_000, "{} bytes", film.sent());
    assert!(download(&chain, film.id()).await == bytes);
}
