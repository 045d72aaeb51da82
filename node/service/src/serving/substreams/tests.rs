//! Shard streams between two complete overlays and shard services. The source has no address of its
//! own.

use std::{fs, path::Path, sync::Arc, time::Duration};

use libp2p::identity::Keypair;
use nsn_relay::{
    BlobId, Config, Deps, FixedDirectory, Manifest, Metrics, NoReputation, Progress, Relay,
    RunError, Source,
    client::{self, Address, Viewer},
    content::publish,
};
use nsn_testnet::{Node, Testnet};
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::*;

struct Service {
    relay: Relay,
    metrics: Metrics,
    folder: TempDir,
    stop: CancellationToken,
    running: JoinHandle<Result<(), RunError>>,
}

impl Service {
    /// Starts a shard service on the overlay of `node`, whose key the testnet derives from this
    /// byte.
    async fn start(node: &Node, secret: u8, origin: bool, source: Option<Source>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let metrics = Metrics::unregistered();
        let slot = ServiceSlot::empty();
        slot.set(Some(node.overlay.clone()));
        let mut config = Config::default();
        config.server.listen_addr = ([127, 0, 0, 1], 0).into();
        let deps = Deps {
            identity: Keypair::ed25519_from_bytes([secret; 32]).unwrap(),
            directory: Arc::new(FixedDirectory(source.into_iter().collect())),
            standing: Arc::new(NoReputation),
            catalogue: None,
            overlay: Some(Arc::new(Substreams::new(slot))),
            metrics: metrics.clone(),
            problems: nsn_base::Problems::default(),
            origin_dir: origin.then(|| folder.path().join("shards")),
            cache_dir: (!origin).then(|| folder.path().join("relay")),
            region: None,
            uploads: None,
            misbehaviour: None,
        };
        let (relay, driver) = nsn_relay::build(config, deps).unwrap();
        assert_eq!(relay.peer_id(), node.peer_id());
        let stop = CancellationToken::new();
        let running = tokio::spawn(driver.run(stop.clone()));
        relay.ready().await.unwrap();
        Self { relay, metrics, folder, stop, running }
    }

    async fn publish(&self, bytes: &[u8]) -> Manifest {
        let path = self.folder.path().join("film.mp4");
        fs::write(&path, bytes).unwrap();
        let request = publish::PublishRequest::new(path);
        let progress = watch::Sender::new(Progress::START);
        let published = self.relay.publish(request, progress).await.unwrap();
        let name = BlobId::from(published.content_id).to_string();
        let file = Path::new("shards").join(&name[..2]).join(&name);
        Manifest::decode(&fs::read(self.folder.path().join(file)).unwrap()).unwrap()
    }

    async fn viewer(&self) -> Viewer {
        let socket = self.relay.local_addr().unwrap();
        let address = Address { socket, peer: self.relay.peer_id() };
        let config = client::Config { tries: 1, ..client::Config::default() };
        Viewer::connect(address, None, config).await.unwrap()
    }

    async fn stop(self) {
        self.stop.cancel();
        self.running.await.unwrap().unwrap();
    }
}

/// Fetches a content through a relay whose source is only reachable over the overlay.
async fn fetch_miss_over_the_overlay(listen: &str) {
    let net =
        Testnet::start(2, |config| config.listen = vec![listen.parse().unwrap()]).await.unwrap();
    let [origin_node, relay_node] = &net.nodes[..] else { panic!() };
    let origin = Service::start(origin_node, 1, true, None).await;
    let source = Source {
        peer: origin_node.peer_id(),
        addrs: vec![],
        seeder_score: Some(500),
        load: Some(0),
    };
    let relay = Service::start(relay_node, 2, false, Some(source)).await;
    let bytes: Vec<u8> = (0..700_000u32).flat_map(u32::to_le_bytes).collect();
    let manifest = origin.publish(&bytes).await;
    assert!(manifest.shards().len() > 1);
    let viewer = relay.viewer().await;
    let mut whole = Vec::new();
    for part in manifest.shards() {
        whole.extend_from_slice(&viewer.fetch(part.id.into()).await.unwrap().0);
    }
    assert!(whole == bytes);
    let bytes = &relay.metrics.upstream.upstream_bytes_total;
    let count = |transport| bytes.with_label_values(&[transport]).get();
    assert_eq!((count("quic"), count("overlay")), (0, 2_800_000));
    assert_eq!(relay_node.metric("nsn_p2p_shard_streams_failed_total{reason=\"broken\"}"), 0.0);
    relay.stop().await;
    origin.stop().await;
    net.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn miss_is_fetched_over_quic_and_tcp() {
    for listen in ["/ip4/127.0.0.1/udp/0/quic-v1", "/ip4/127.0.0.1/tcp/0"] {
        fetch_miss_over_the_overlay(listen).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn accepts_streams_from_each_restarted_overlay() {
    let net = Testnet::start(3, |_| {}).await.unwrap();
    let [first, second, client] = &net.nodes[..] else { panic!() };
    let slot = ServiceSlot::empty();
    let mut incoming = nsn_relay::Overlay::incoming(&Substreams::new(slot.clone()));
    for node in [first, second] {
        slot.set(Some(node.overlay.clone()));
        let accepted = async {
            // The peer refuses until the new overlay accepts streams.
            let (accepted, opened) = futures::join!(incoming.next(), async {
                loop {
                    match client.overlay.shards.open(node.peer_id()).await {
                        Ok(opened) => break opened,
                        Err(error) => assert_eq!(error, shards::OpenError::NotOffered),
                    }
                }
            });
            (accepted.unwrap().peer, opened.peer)
        };
        let (from, to) = tokio::time::timeout(Duration::from_secs(20), accepted).await.unwrap();
        assert_eq!((from, to), (client.peer_id(), node.peer_id()));
        slot.set(None);
    }
    let down = nsn_relay::Overlay::open(&Substreams::new(slot), client.peer_id()).await;
    assert_eq!(down.err(), Some(OpenStreamError::Down));
    net.stop().await.unwrap();
}
