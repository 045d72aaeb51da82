//! The catalogue on a chain in memory.

use nsn_base::Problems;
use nsn_relay::Catalogue as _;
use prometheus_endpoint::Registry;

use super::*;
use crate::{
    chain::mock::{BLOCK_MS, MockChain},
    chain::test_view::view_of,
};
use nsn_overlay::extension::ServiceSlot;

const SECRET: [u8; 32] = [5; 32];
const CONTENT: ContentId = ContentId(BlobId([7; 32]));

/// The catalogue of a storage node without an overlay.
fn catalogue(chain: &Arc<MockChain>, problems: &Problems) -> (Catalogue, Follower) {
    let view = view_of([0; 32], Default::default(), Default::default());
    let directory = Directory::with_defaults(ServiceSlot::empty(), view);
    let metrics = Metrics::register(&Registry::new()).unwrap();
    build(chain.client(), PathBuf::new(), own_node().key, directory, metrics, problems.clone())
}

fn own_node() -> StorageNode<AccountId> {
    StorageNode {
        index: 0,
        key: nsn_p2p::Identity::from_secret(SECRET).unwrap().key(),
        account: [1; 32].into(),
        units: 2,
        seed: 0,
        since: 1,
        until: None,
        dropped: false,
    }
}

pub(super) fn film(state: State) -> Content<AccountId> {
    Content {
        number: 0,
        id: CONTENT.0.0,
        publisher: [1; 32].into(),
        bytes: 1_000,
        copies: 2,
        registered: 1,
        ends: 100,
        state,
        media_type: b"video/mp4".to_vec(),
        title: "Caminandes 3".into(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn catalogue_follows_the_finalised_chain() {
    let chain = MockChain::new();
    let problems = Problems::default();
    let (catalogue, follower) = catalogue(&chain, &problems);
    let views = catalogue.watch();
    let key = own_node().key;

    chain.author(|block| {
        block.time_ms -= 1_000 * BLOCK_MS;
        block.nodes.push(own_node());
    });
    chain.finalize(1);
    follower.refresh();
    assert!(!views.has_changed().unwrap(), "the node is still catching up");
    assert!(matches!(catalogue.newest(None, 10).await, Err(ReadError::Outdated)));
    assert!(matches!(catalogue.registration(CONTENT).await, Err(ReadError::Outdated)));

    chain.author(|block| block.contents.push(film(State::Active)));
    follower.refresh();
    assert_eq!(views.borrow().next_number, 0, "not finalised yet");

    chain.finalize(2);
    follower.refresh();
    let view = views.borrow().clone();
    let local = view.local.unwrap();
    assert_eq!((view.next_number, local.units), (1, 2));
    assert_eq!(view.placement.nodes_of(0, 5), [local.index]);
    assert_eq!(view.peers.get(&local.index), peer_id_of(&key).as_ref());
    let content = catalogue.content(CONTENT).await.unwrap().unwrap();
    assert_eq!((content.bytes, content.is_active(), content.number), (1_000, true, 0));
    assert_eq!(content.title, "Caminandes 3");
    assert_eq!(catalogue.contents(vec![0, 9]).await.unwrap(), [content]);
    assert_eq!(catalogue.newest(None, 10).await.unwrap().len(), 1);
    assert!(catalogue.newest(Some(0), 10).await.unwrap().is_empty());
    assert_eq!(catalogue.content(ContentId(BlobId([8; 32]))).await.unwrap(), None);
    assert!(problems.list().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn halted_chain_permits_repairs_but_no_deletion() {
    let chain = MockChain::new();
    let (catalogue, follower) = catalogue(&chain, &Problems::default());
    chain.author(|block| {
        block.time_ms -= 1_000 * BLOCK_MS;
        block.nodes.push(own_node());
    });
    chain.finalize(1);

    follower.client.is_in_sync.store(true, std::sync::atomic::Ordering::Relaxed);
    follower.refresh();
    assert!(catalogue.watch().borrow().local.is_some());
    assert!(!catalogue.is_final());

    chain.author(|_| ());
    chain.finalize(2);
    assert!(catalogue.is_final());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_chain_has_no_contents_before_finality() {
    let chain = MockChain::new();
    let (catalogue, _) = catalogue(&chain, &Problems::default());
    assert!(matches!(catalogue.newest(None, 10).await, Err(ReadError::Outdated)), "no block yet");
    chain.author(|_| ());
    assert!(catalogue.newest(None, 10).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_learns_that_the_node_is_paused() {
    let chain = MockChain::new();
    let problems = Problems::default();
    let (_, follower) = catalogue(&chain, &problems);
    let kinds = |until, dropped| {
        let node = StorageNode { until, dropped, ..own_node() };
        follower.report(&StorageNodes { list: [node].into(), ..StorageNodes::default() });
        problems.list().into_iter().map(|problem| problem.kind).collect::<Vec<_>>()
    };
    assert_eq!(kinds(Some(9), true), ["storage_node_dropped"]);
    assert!(kinds(None, false).is_empty(), "registered again");
    assert!(kinds(Some(20), false).is_empty(), "retired by its operator");
}
