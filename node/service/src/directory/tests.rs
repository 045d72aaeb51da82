//! Lookups of sources, on real overlays where that matters.

use nsn_p2p::{
    Identity,
    peers::{LocalServices, Roles},
};
use nsn_testnet::Node;
use pallet_reputation_runtime_api::Scores;

use super::*;
use crate::chain::test_view::view_of;

impl Directory {
    pub(crate) fn with_defaults(overlay: ServiceSlot<Overlay>, chain: ChainView) -> Self {
        Self::new(Config::default(), overlay, chain, AddressPolicy::Any, (1, 1), Default::default())
    }
}

#[test]
fn full_address_ends_with_the_peer() {
    let peer = PeerId::random();
    let at = |text: String| text.parse::<Multiaddr>().unwrap();
    let addr = "/ip4/1.2.3.4/udp/9003/quic-v1";
    let expected = at(format!("{addr}/p2p/{peer}"));
    let shard_addrs = vec![at(addr.into()), expected.clone()];
    let provider = Provider { peer, seeder_score: None, shard_addrs, load: None };
    assert_eq!(provider.full_shard_addrs(), [expected.clone(), expected]);
}

#[test]
fn provider_without_service_record_is_no_source() {
    let provider = Provider {
        peer: PeerId::random(),
        seeder_score: None,
        shard_addrs: vec!["/ip4/1.2.3.4/tcp/1".parse().unwrap()],
        load: Some(3),
    };
    let found = source(provider.clone()).unwrap();
    assert_eq!((found.peer, found.addrs, found.load), (provider.peer, vec![], Some(3)));
    assert_eq!(source(Provider { load: None, ..provider }), None);
}

#[test]
fn only_finalised_penalties_exclude_a_source() {
    let peer = Identity::from_secret([1; 32]).unwrap();
    let [neutral, slashed] = [500, 100].map(|seeder| Scores { seeder, ..Scores::default() });
    for (before, after, excluded) in [(neutral, slashed, false), (slashed, neutral, true)] {
        let chain = view_of(peer.key(), before, after);
        assert_eq!(chain.best_scores(&peer.key()), Some(after), "used for ranking");
        let directory = Directory::with_defaults(ServiceSlot::empty(), chain);
        assert_eq!(directory.graylisted(&peer.peer_id()), excluded);
        assert!(!directory.graylisted(&PeerId::random()), "not bound");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_list_keeps_the_last_complete_one() {
    use nsn_relay::Directory as _;

    let identity = Identity::from_secret([1; 32]).unwrap();
    let node =
        Node::start(nsn_testnet::config(), identity, nsn_testnet::GENESIS, &Default::default())
            .unwrap();
    let slot = ServiceSlot::empty();
    slot.set(Some(node.overlay.clone()));
    let directory =
        Directory::with_defaults(slot, view_of([0; 32], Default::default(), Default::default()));
    let record = |n| (ProviderRecord::Content(ContentId(BlobId([n; 32]))), ProvideClass::Kept);
    // Without peers, all provided keys stay unannounced.
    let provided = async || node.overlay.dht.status().await.unwrap().unannounced;

    directory.provide(vec![record(1), record(2)]).await.unwrap();
    directory.provide_partial(vec![record(2), record(3)]).await.unwrap();
    assert_eq!(provided().await, 3);
    directory.provide_partial(Vec::new()).await.unwrap();
    assert_eq!(provided().await, 2);
    directory.provide(vec![record(1)]).await.unwrap();
    assert_eq!(provided().await, 1);

    node.stop().await.unwrap().unwrap();
}

/// A viewer takes "no provider" for the end of its search, and an error for a reason to retry.
#[tokio::test(flavor = "multi_thread")]
async fn fresh_node_never_denies_a_provided_blob() {
    let start = |secret: u8, bootnodes| {
        let mut config = nsn_testnet::config();
        config.bootstrap.bootnodes = bootnodes;
        let identity = Identity::from_secret([secret; 32]).unwrap();
        Node::start(config, identity, nsn_testnet::GENESIS, &Default::default()).unwrap()
    };
    let directory = |node: &Node| {
        let slot = ServiceSlot::empty();
        slot.set(Some(node.overlay.clone()));
        Directory::with_defaults(slot, view_of([0; 32], Default::default(), Default::default()))
    };
    let (blob, provider) = (BlobId([7; 32]), start(1, Vec::new()));
    let roles = Roles { super_node: true, relay: false };
    let services = LocalServices { roles, ..LocalServices::default() };
    provider.overlay.peers.set_services(services).await.unwrap();
    let key = Key::shard(&blob.0);
    provider.overlay.dht.provide(key, dht::ProvideClass::Kept).await.unwrap();
    let lonely = start(2, Vec::new());
    assert!(directory(&lonely).find_sources(both_keys(blob), 1, Duration::ZERO).await.is_err());

    let bootnodes = vec![provider.address().await.unwrap()];
    let mut nodes = vec![provider, lonely];
    for secret in 3..9 {
        let node = start(secret, bootnodes.clone());
        let directory = directory(&node);
        let found = async {
            loop {
                if let Ok(found) = directory.find_sources(both_keys(blob), 1, Duration::ZERO).await
                {
                    return found;
                }
                tokio::task::yield_now().await;
            }
        };
        let found = timeout(Duration::from_secs(30), found).await.unwrap();
        assert_eq!(found.len(), 1, "node {secret}");
        nodes.push(node);
    }
    for node in nodes {
        node.stop().await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn failed_lookup_and_unreachable_provider_are_errors() {
    let (local, other) = (PeerId::random(), PeerId::random());
    let look_up = |found: Vec<Result<PeerId, &'static str>>| async move {
        let mut lookup = ProviderLookup::default();
        let others: Vec<PeerId> = lookup.without_local(stream::iter(found), local).collect().await;
        (others, lookup.check_not_found(|_| true).is_ok())
    };
    assert_eq!(look_up(vec![]).await, (vec![], true));
    assert_eq!(look_up(vec![Ok(local)]).await, (vec![], true));
    assert_eq!(look_up(vec![Err("busy")]).await, (vec![], false));
    assert_eq!(look_up(vec![Ok(local), Ok(other)]).await, (vec![other], false));
}

#[tokio::test]
async fn silent_provider_does_not_delay_the_others() {
    let found = stream::iter([1, 2]).chain(stream::pending());
    let within = Config::default().others_within;
    assert_eq!(first_and_others(found, within).await, [1, 2]);
    assert!(first_and_others(stream::empty::<u8>(), within).await.is_empty());
}
