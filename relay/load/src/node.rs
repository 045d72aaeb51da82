//! Shard services in this process, with a fixed directory.

use crate::Failure;
use libp2p::identity::Keypair;
use nsn_relay::{
    BlobId, Config, ContentId, Deps, Directory, FixedDirectory, Manifest, Metrics, NoReputation,
    Progress, Relay, Source,
    client::{self, Address, Viewer},
    content::publish,
};
use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
};
use tempfile::TempDir;
use tokio::{
    runtime::{Builder, Runtime},
    sync::watch,
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

pub use nsn_shard::testing::noise::noise;

/// Settings for benchmarks: any free port, and no connection limits per second or per address.
pub fn config() -> Config {
    let mut config = Config::default();
    config.server.listen_addr = (Ipv4Addr::LOCALHOST, 0).into();
    config.server.connections_per_second = 0;
    config.server.connections_per_second_per_source = 0;
    config.server.connections_per_source = 0;
    // Prefetching would turn misses into hits.
    config.warm.ahead = 0;
    config
}

/// A runtime with its own threads, which profilers show under `name`.
pub fn threads(name: &str) -> Result<Runtime, Failure> {
    Ok(Builder::new_multi_thread().worker_threads(2).thread_name(name).enable_all().build()?)
}

/// Dependencies of a service with a new key, and without folders, overlay and chain.
pub fn deps(directory: Arc<dyn Directory>) -> Deps {
    Deps {
        identity: Keypair::generate_ed25519(),
        directory,
        standing: Arc::new(NoReputation),
        overlay: None,
        metrics: Metrics::unregistered(),
        problems: nsn_relay::Problems::default(),
        origin_dir: None,
        cache_dir: None,
        region: None,
        uploads: None,
        misbehaviour: None,
        catalogue: None,
    }
}

/// The directory's entry for a service at an address.
pub fn source(Address { socket, peer }: Address) -> Source {
    Source { peer, addrs: vec![socket], seeder_score: Some(500), load: None }
}

/// A running service.
pub struct Node {
    /// Its handle.
    pub relay: Relay,
    /// Its metrics.
    pub metrics: Metrics,
    /// Where viewers connect to it.
    pub address: Address,
    folder: PathBuf,
    /// Removes the folder on drop, unless the caller provided it.
    _own: Option<TempDir>,
    stop: CancellationToken,
    running: JoinHandle<Result<(), nsn_relay::RunError>>,
}

impl Node {
    /// Starts a super-node.
    pub async fn origin(config: Config) -> Result<Self, Failure> {
        Self::start(config, true, Vec::new(), None, Keypair::generate_ed25519()).await
    }

    /// Starts a super-node with this key, and with data in `folder`, which is kept.
    pub async fn origin_in(
        folder: &Path,
        config: Config,
        identity: Keypair,
    ) -> Result<Self, Failure> {
        Self::start(config, true, Vec::new(), Some(folder), identity).await
    }

    /// Starts a relay that fetches missing blobs from `sources`.
    pub async fn relay(config: Config, sources: Vec<Source>) -> Result<Self, Failure> {
        Self::start(config, false, sources, None, Keypair::generate_ed25519()).await
    }

    /// Like `relay`, with data in `folder`, which is kept.
    pub async fn relay_in(
        folder: &Path,
        config: Config,
        sources: Vec<Source>,
    ) -> Result<Self, Failure> {
        Self::start(config, false, sources, Some(folder), Keypair::generate_ed25519()).await
    }

    async fn start(
        config: Config,
        origin: bool,
        sources: Vec<Source>,
        folder: Option<&Path>,
        identity: Keypair,
    ) -> Result<Self, Failure> {
        let (folder, own) = match folder {
            Some(folder) => (folder.to_owned(), None),
            None => {
                let own = tempfile::tempdir()?;
                (own.path().to_owned(), Some(own))
            }
        };
        let deps = Deps {
            identity,
            origin_dir: origin.then(|| folder.join("shards")),
            cache_dir: (!origin).then(|| folder.join("relay")),
            ..deps(Arc::new(FixedDirectory(sources)))
        };
        let metrics = deps.metrics.clone();
        let (relay, driver) = nsn_relay::build(config, deps)?;
        let stop = CancellationToken::new();
        let running = tokio::spawn(driver.run(stop.clone()));
        let address = Address { socket: relay.ready().await?, peer: relay.peer_id() };
        Ok(Self { relay, metrics, address, folder, _own: own, stop, running })
    }

    /// The directory's entry for this node.
    pub fn source(&self) -> Source {
        source(self.address)
    }

    /// Publishes bytes. Returns the ids of the content and of its shards.
    pub async fn publish(&self, bytes: &[u8]) -> Result<(ContentId, Vec<BlobId>), Failure> {
        let path = self.folder.join("film.mp4");
        fs::write(&path, bytes)?;
        let request = publish::PublishRequest::new(path);
        let progress = watch::Sender::new(Progress::START);
        let published = self.relay.publish(request, progress).await?;
        let viewer = Viewer::connect(self.address, None, client::Config::default()).await?;
        let manifest: Manifest = viewer.manifest(published.content_id).await?.0;
        viewer.close().await;
        let ids = manifest.shards().iter().map(|part| part.id.into()).collect();
        Ok((published.content_id, ids))
    }

    /// Fetches blobs through a relay, and waits until all of them are cached.
    pub async fn fill_cache(&self, ids: &[BlobId]) -> Result<(), Failure> {
        let viewer = Viewer::connect(self.address, None, client::Config::default()).await?;
        for id in ids {
            viewer.fetch(*id).await?;
        }
        // A fill completes when the blob is written to disk.
        while self.relay.status().relay.is_some_and(|relay| relay.fills_in_flight > 0) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        viewer.close().await;
        Ok(())
    }

    /// Stops the service and returns its result.
    pub async fn stop(self) -> Result<(), Failure> {
        self.stop.cancel();
        Ok(self.running.await??)
    }
}
