//! The catalogue on a real client.

use nsn_base::Problems;
use nsn_relay::Catalogue as _;
use nsn_runtime::{RuntimeCall, SLOT_DURATION_MS};
use prometheus_endpoint::Registry;
use sc_client_api::Finalizer as _;
use sp_keyring::Sr25519Keyring::Alice;

use super::*;
use crate::offchain::{
    ServiceSlot,
    test_client::{TestClient, key_of, test_client, tx},
    test_view::view_of,
};

const SECRET: [u8; 32] = [5; 32];
const CONTENT: ContentId = ContentId(BlobId([7; 32]));

/// The catalogue of a storage node without an overlay.
fn catalogue(chain: &TestClient, problems: &Problems) -> (Catalogue, Follower) {
    let view = view_of([0; 32], Default::default(), Default::default());
    let directory = Directory::with_defaults(ServiceSlot::empty(), view);
    let metrics = Metrics::register(&Registry::new()).unwrap();
    build(chain.client.clone(), key_of(&SECRET), directory, metrics, problems.clone())
}

fn current_slot() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    u64::try_from(now.as_millis()).unwrap() / SLOT_DURATION_MS
}

#[tokio::test(flavor = "multi_thread")]
async fn catalogue_follows_the_finalised_chain() {
    let (chain, problems) = (test_client(), Problems::default());
    let (catalogue, follower) = catalogue(&chain, &problems);
    let views = catalogue.watch();
    let slot = current_slot();

    let bind = tx::bind(&SECRET, Alice, chain.genesis());
    let key = key_of(&SECRET);
    let register = RuntimeCall::Catalogue(pallet_catalogue::Call::register_node { key, units: 2 });
    let calls = vec![(bind, Alice, 0), (register, Alice, 1)];
    let old = chain.author(chain.genesis(), slot - 1_000, calls, true).await;
    chain.client.finalize_block(old, None, true).unwrap();
    follower.refresh();
    assert!(!views.has_changed().unwrap(), "the node is still catching up");
    assert!(matches!(catalogue.newest(None, 10).await, Err(ReadError::Outdated)));
    assert!(matches!(catalogue.registration(CONTENT).await, Err(ReadError::Outdated)));

    let publish = RuntimeCall::Catalogue(pallet_catalogue::Call::publish {
        id: CONTENT.0.0,
        bytes: 1_000,
        copies: 2,
        weeks: 1,
        media_type: b"video/mp4".to_vec(),
        title: "Caminandes 3".into(),
    });
    let new = chain.author(old, slot, vec![(publish, Alice, 2)], true).await;
    follower.refresh();
    assert_eq!(views.borrow().next_number, 0, "not finalised yet");

    chain.client.finalize_block(new, None, true).unwrap();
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
async fn new_chain_has_no_contents_before_finality() {
    let chain = test_client();
    let (catalogue, _) = catalogue(&chain, &Problems::default());
    assert!(matches!(catalogue.newest(None, 10).await, Err(ReadError::Outdated)), "no block yet");
    chain.author(chain.genesis(), current_slot(), Vec::new(), true).await;
    assert!(catalogue.newest(None, 10).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_learns_that_the_node_is_paused() {
    let (chain, problems) = (test_client(), Problems::default());
    let (_, follower) = catalogue(&chain, &problems);
    let kinds = |until, dropped| {
        let node = StorageNode {
            index: 0,
            key: key_of(&SECRET),
            account: [1; 32].into(),
            units: 1,
            seed: 0,
            since: 1,
            until,
            dropped,
        };
        follower.report(&StorageNodes { list: [node].into(), ..StorageNodes::default() });
        problems.list().into_iter().map(|problem| problem.kind).collect::<Vec<_>>()
    };
    assert_eq!(kinds(Some(9), true), ["storage_node_dropped"]);
    assert!(kinds(None, false).is_empty(), "registered again");
    assert!(kinds(Some(20), false).is_empty(), "retired by its operator");
}
