//! Nodes, viewers and scripted sources on loopback, with ports selected by the system.

pub(crate) use super::noise::{blob, noise};
use super::{chain::Chain, directory::Fake, mesh::Mesh, scripted::Get};
use crate::{
    BlobId, Config, Deps, Metrics, ProviderRecord, Region, Relay, RelayStatus, RunError,
    SiblingRelay, Source,
    client::{self, Address, Viewer},
    content::{Manifest, Progress, publish},
    server, transport,
    wire::{
        Code, Encoding, ExchangeError, ExchangeTimeouts, GroupSpan, Outboard, Priority, Request,
        RequestTransport, Response, encode, get_blob, read_frame, send_request,
    },
};
use bytes::Bytes;
use libp2p::{PeerId, identity::Keypair};
use quinn::SendStream;
use std::{
    collections::{HashMap, HashSet},
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;

/// A relay of the same region with average reputation and no load.
pub(super) fn other_relay(addr: &str) -> SiblingRelay {
    SiblingRelay { addr: addr.parse().unwrap(), seeder_score: 500, load: 0 }
}

/// More than any response takes on a busy machine.
pub(crate) const TIMEOUTS: ExchangeTimeouts =
    ExchangeTimeouts { header: Duration::from_secs(20), stall: Duration::from_secs(10) };

/// Settings for tests: any port, no connection limits.
pub(crate) fn config() -> Config {
    let mut config = Config::default();
    config.server.listen_addr = (Ipv4Addr::LOCALHOST, 0).into();
    config.server.connections_per_second = 0;
    config.server.connections_per_second_per_source = 0;
    config.server.drain_timeout = Duration::from_secs(5);
    config.publish.shard_len = 64 * 1024;
    // Without the memory cache blobs are read from disk, where tests can damage them.
    config.cache.memory = 0;
    // The regular check would find that damage before the request of a test does.
    config.cache.scrub_rate = 0;
    // Without prefetching only a test's own requests reach a source.
    config.warm.ahead = 0;
    // The directory of these tests lists a content at once.
    config
}

/// Settings with which no second source is asked before the first has failed, even on a busy machine.
pub(super) fn without_hedges() -> Config {
    let mut config = config();
    config.upstream.hedge.after = Duration::from_secs(60);
    config.upstream.hedge.silent_after = Duration::from_secs(60);
    config
}

/// Settings for tests, with shards of this length.
pub(super) fn shards_of(len: u32) -> Config {
    let mut config = config();
    config.publish.shard_len = len;
    config
}

/// Settings with which an unread response holds 16 MiB of this much memory for bodies.
pub(super) fn memory_of(mib: u64) -> Config {
    let mut config = shards_of(16 << 20);
    config.server.body_memory = mib << 20;
    config.server.send_window = 16 << 20;
    config.server.stall_timeout = Duration::from_secs(100);
    config
}

/// Reputation scores and bans set by a test.
#[derive(Default)]
pub(crate) struct Scores {
    scores: Mutex<HashMap<PeerId, u16>>,
    banned: Mutex<HashSet<PeerId>>,
}

impl Scores {
    pub(crate) fn set(&self, peer: PeerId, score: u16) {
        self.scores.lock().unwrap().insert(peer, score);
    }

    pub(crate) fn ban(&self, peer: PeerId) {
        self.banned.lock().unwrap().insert(peer);
    }
}

impl crate::ViewerReputation for Scores {
    fn score(&self, viewer: &PeerId) -> Option<u16> {
        self.scores.lock().unwrap().get(viewer).copied()
    }

    fn is_banned(&self, peer: &PeerId) -> bool {
        self.banned.lock().unwrap().contains(peer)
    }
}

/// Roles of a node, which determine its folders.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Origin,
    Relay,
    Both,
}

/// A running shard service.
pub(crate) struct Node {
    pub(crate) relay: Relay,
    pub(crate) metrics: Metrics,
    pub(crate) directory: Arc<Fake>,
    pub(crate) scores: Arc<Scores>,
    pub(crate) problems: nsn_base::Problems,
    pub(crate) addr: SocketAddr,
    pub(crate) stop: CancellationToken,
    running: Option<JoinHandle<Result<(), RunError>>>,
    folder: Folder,
}

/// What few tests change about a node.
#[derive(Default)]
pub(super) struct Options<'a> {
    pub(super) region: Option<Region>,
    /// Denies every blob that it holds.
    pub(super) misbehaviour: Option<crate::Misbehaviour>,
    pub(super) mesh: Option<&'a Mesh>,
    pub(super) chain: Option<&'a Chain>,
    /// `None` for a new key.
    pub(super) identity: Option<Keypair>,
}

/// Data folder of a node: temporary, or kept by a test.
enum Folder {
    Own(TempDir),
    Kept(PathBuf),
}

impl Node {
    pub(crate) async fn start(role: Role, config: Config) -> Self {
        Self::start_with(role, config, Options::default()).await
    }

    pub(super) async fn start_with(role: Role, config: Config, options: Options<'_>) -> Self {
        Self::start_in(Folder::Own(tempfile::tempdir().unwrap()), role, config, options).await
    }

    /// A relay whose directory lists these sources for every blob.
    pub(super) async fn relay_of<const N: usize>(sources: [Source; N], config: Config) -> Self {
        let relay = Self::start(Role::Relay, config).await;
        sources.into_iter().for_each(|source| relay.directory.add_everywhere(source));
        relay
    }

    /// A node that follows a chain.
    pub(super) async fn start_on_chain(chain: &Chain, role: Role, config: Config) -> Self {
        Self::start_with(role, config, Options { chain: Some(chain), ..Options::default() }).await
    }

    /// A node that denies every blob it holds.
    pub(crate) async fn start_withholding(role: Role, config: Config) -> Self {
        Self::start_with(
            role,
            config,
            Options { misbehaviour: Some(crate::Misbehaviour::Withhold), ..Options::default() },
        )
        .await
    }

    /// A node in a folder that outlives it.
    pub(crate) async fn start_at(path: &Path, role: Role, config: Config) -> Self {
        Self::start_at_with(path, role, config, Options::default()).await
    }

    pub(super) async fn start_at_with(
        path: &Path,
        role: Role,
        config: Config,
        options: Options<'_>,
    ) -> Self {
        Self::start_in(Folder::Kept(path.into()), role, config, options).await
    }

    /// A node that is part of an overlay.
    pub(crate) async fn start_on(mesh: &Mesh, role: Role, config: Config) -> Self {
        Self::start_with(role, config, Options { mesh: Some(mesh), ..Options::default() }).await
    }

    /// A relay with a configured region.
    pub(crate) async fn start_in_region(region: Region, config: Config) -> Self {
        let options = Options { region: Some(region), ..Options::default() };
        Self::start_with(Role::Relay, config, options).await
    }

    async fn start_in(folder: Folder, role: Role, config: Config, options: Options<'_>) -> Self {
        let Options { region, misbehaviour, mesh, chain, identity } = options;
        let metrics = Metrics::unregistered();
        let directory = Arc::new(Fake::default());
        let scores = Arc::new(Scores::default());
        let problems = nsn_base::Problems::default();
        let root = folder.path();
        let identity = identity.unwrap_or_else(Keypair::generate_ed25519);
        let peer = identity.public().to_peer_id();
        let deps = Deps {
            identity,
            directory: directory.clone(),
            standing: scores.clone(),
            overlay: mesh.map(|mesh| Arc::new(mesh.of(peer)) as Arc<dyn crate::Overlay>),
            metrics: metrics.clone(),
            problems: problems.clone(),
            origin_dir: matches!(role, Role::Origin | Role::Both).then(|| root.join("shards")),
            cache_dir: matches!(role, Role::Relay | Role::Both).then(|| root.join("relay")),
            region,
            catalogue: chain.map(|chain| chain.seen_by(peer)),
            uploads: None,
            misbehaviour,
        };
        let (relay, driver) = crate::build(config, deps).unwrap();
        let stop = CancellationToken::new();
        let running = tokio::spawn(driver.run(stop.clone()));
        let addr = relay.ready().await.unwrap();
        if let Some(chain) = chain {
            chain.set_address(peer, addr);
        }
        let running = Some(running);
        Self { relay, metrics, directory, scores, problems, addr, stop, running, folder }
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Path of blob `id` in the cache or the origin.
    pub(crate) fn file(&self, store: &str, id: BlobId) -> PathBuf {
        let name = id.to_string();
        self.path().join(store).join(&name[..2]).join(&name)
    }

    /// This node as a source whose shard service has no address.
    pub(crate) fn source_without_address(&self) -> Source {
        Source { addrs: vec![], ..self.source() }
    }

    /// This node as the directory lists it.
    pub(crate) fn source(&self) -> Source {
        Source {
            peer: self.relay.peer_id(),
            addrs: vec![self.addr],
            seeder_score: Some(500),
            load: None,
        }
    }

    pub(crate) fn address(&self) -> Address {
        Address { socket: self.addr, peer: self.relay.peer_id() }
    }

    pub(crate) async fn viewer(&self) -> Viewer {
        Viewer::connect(self.address(), None, without_retries()).await.unwrap()
    }

    /// Publishes bytes and returns the manifest.
    pub(crate) async fn publish(&self, bytes: &[u8]) -> Manifest {
        let path = self.path().join("to publish.mp4");
        fs::write(&path, bytes).unwrap();
        let request = publish::PublishRequest::new(path);
        let progress = watch::Sender::new(Progress::START);
        let published = self.relay.publish(request, progress).await.unwrap();
        let manifest = fs::read(self.file("shards", published.content_id.into())).unwrap();
        Manifest::decode(&manifest).unwrap()
    }

    /// Publishes bytes and returns the id of the first shard.
    pub(super) async fn publish_shard(&self, bytes: &[u8]) -> BlobId {
        self.publish(bytes).await.shards()[0].id.into()
    }

    pub(super) fn status(&self) -> RelayStatus {
        self.relay.status().relay.unwrap()
    }

    pub(super) fn fetches(&self) -> u64 {
        self.metrics.upstream.upstream_fetches_total.get()
    }

    /// Waits until no fill fetches or waits to be written.
    pub(super) async fn wait_for_fills(&self) {
        until(|| self.status().fills_in_flight == 0).await;
    }

    /// Waits until the directory has the record of a shard, or does not have it.
    pub(super) async fn wait_for_record(&self, shard: BlobId, is_provided: bool) {
        let record = ProviderRecord::Shard(crate::ShardId(shard));
        let mut provided = self.directory.provided();
        provided.wait_for(|provided| provided.contains_key(&record) == is_provided).await.unwrap();
    }

    /// Stops the node and returns the result of its driver.
    pub(crate) async fn stop(mut self) -> Result<(), RunError> {
        self.stop.cancel();
        self.running.take().unwrap().await.unwrap()
    }

    /// Ends the node without draining, like a dropped task.
    pub(crate) async fn kill(mut self) {
        let running = self.running.take().unwrap();
        running.abort();
        assert!(running.await.unwrap_err().is_cancelled());
    }

    pub(crate) fn refusals(&self, reason: &str) -> u64 {
        self.metrics.refusals_total.with_label_values(&[reason]).get()
    }

    pub(crate) fn upstream_failures(&self, reason: &str) -> u64 {
        self.metrics.upstream.upstream_failures_total.with_label_values(&[reason]).get()
    }
}

impl Folder {
    fn path(&self) -> &Path {
        match self {
            Self::Own(folder) => folder.path(),
            Self::Kept(path) => path,
        }
    }
}

/// A super-node, and a relay that fetches from it.
pub(super) async fn origin_and_relay(config: Config) -> (Node, Node) {
    let origin = Node::start(Role::Origin, config.clone()).await;
    let relay = Node::relay_of([origin.source()], config).await;
    (origin, relay)
}

/// A request for a raw body that may cause a fill.
pub(super) fn get_raw(id: BlobId, range: Option<(u64, u64)>) -> Request {
    Request::Get { id, range, encoding: Encoding::Raw, fill: true }
}

/// Like [`get_raw`], with a priority.
pub(super) fn get_as(priority: Priority, id: BlobId, range: Option<(u64, u64)>) -> Request {
    Request::GetAs { priority, id, range, encoding: Encoding::Raw, fill: true }
}

/// Requests a blob as a raw body, and verifies it.
pub(super) async fn read_blob(
    client: &impl RequestTransport,
    id: BlobId,
) -> Result<Bytes, ExchangeError> {
    get_blob(client, id, true, TIMEOUTS).await?.verified(TIMEOUTS.stall).await
}

/// A client's endpoint at 127.0.0.`host`.
pub(super) fn endpoint_at(host: u8) -> quinn::Endpoint {
    quinn::Endpoint::client(([127, 0, 0, host], 0).into()).unwrap()
}

/// Settings of a viewer that does not retry.
pub(crate) fn without_retries() -> client::Config {
    client::Config { tries: 1, ..client::Config::default() }
}

/// Header and body that a correct source sends for a blob.
pub(crate) fn valid_response(
    blob: &[u8],
    range: Option<(u64, u64)>,
    encoding: Encoding,
) -> (Response, Vec<u8>) {
    let total = u64::try_from(blob.len()).unwrap();
    let Some(span) = GroupSpan::covering(total.try_into().unwrap(), range) else {
        return (Response { total, ..Response::refusal(Code::Range) }, Vec::new());
    };
    let body = match (encoding, range) {
        (Encoding::Raw, None) => blob.to_vec(),
        (Encoding::Raw, Some((first, end))) => {
            blob[usize::try_from(first).unwrap()..usize::try_from(end).unwrap()].to_vec()
        }
        (Encoding::Verified, _) => {
            let bytes = Bytes::copy_from_slice(blob);
            encode(&bytes, &Outboard::from_blob(&bytes).unwrap(), &span).unwrap().concat()
        }
    };
    (Response::ok(body.len() as u64, total, Some(crate::wire::ServedFrom::Disk)), body)
}

/// A scripted shard service with its own key.
pub(crate) struct ScriptedServer {
    pub(crate) source: Source,
    requests: Arc<AtomicUsize>,
    /// PeerIds of all connections, in order.
    visitors: Arc<Mutex<Vec<PeerId>>>,
    /// Requests for blobs, in order, if it was started with [`Self::replying`].
    pub(super) gets: Arc<Mutex<Vec<Get>>>,
    _running: JoinSet<()>,
}

impl ScriptedServer {
    /// Responds to each request with `answer`, which gets the stream once the request was read.
    pub(crate) fn start<F>(
        answer: impl Fn(Request, SendStream) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let identity = Keypair::generate_ed25519();
        let config = server::Config::default();
        let tls = transport::server_config(&identity, &config.endpoint()).unwrap();
        let endpoint = quinn::Endpoint::server(tls, (Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let source = Source {
            peer: identity.public().to_peer_id(),
            addrs: vec![endpoint.local_addr().unwrap()],
            seeder_score: Some(900),
            load: None,
        };
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        let visitors = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&visitors);
        let answer = Arc::new(answer);
        let mut running = JoinSet::new();
        running.spawn(async move {
            let mut connections = JoinSet::new();
            while let Some(incoming) = endpoint.accept().await {
                let counter = Arc::clone(&counter);
                let seen = Arc::clone(&seen);
                let answer = Arc::clone(&answer);
                connections.spawn(async move {
                    let Ok(connection) = incoming.await else { return };
                    seen.lock().unwrap().push(transport::remote_peer_id(&connection).unwrap());
                    let mut streams = JoinSet::new();
                    while let Ok((send, mut receive)) = connection.accept_bi().await {
                        let request = read_frame(&mut receive).await.unwrap();
                        counter.fetch_add(1, SeqCst);
                        streams.spawn(answer(request, send));
                    }
                });
            }
        });
        Self { source, requests, visitors, gets: Arc::default(), _running: running }
    }

    /// PeerIds of all connections, in order.
    pub(crate) fn visitors(&self) -> Vec<PeerId> {
        self.visitors.lock().unwrap().clone()
    }

    /// Number of requests received.
    pub(crate) fn requests(&self) -> usize {
        self.requests.load(SeqCst)
    }
}

/// A plain QUIC connection to a node, for requests that a viewer would not send.
pub(crate) async fn raw(node: &Node) -> quinn::Connection {
    let endpoint = transport::client_endpoint(4 << 20).unwrap();
    raw_from(&endpoint, node).await.unwrap()
}

/// A plain connection from 127.0.0.`host`.
pub(crate) async fn raw_from_host(host: u8, node: &Node) -> quinn::Connection {
    raw_from(&endpoint_at(host), node).await.unwrap()
}

/// A plain connection from the given endpoint.
pub(crate) async fn raw_from(
    endpoint: &quinn::Endpoint,
    node: &Node,
) -> Result<quinn::Connection, quinn::ConnectionError> {
    raw_via(endpoint, node, node.addr).await
}

/// A plain connection through another address that leads to the node.
pub(crate) async fn raw_via(
    endpoint: &quinn::Endpoint,
    node: &Node,
    addr: SocketAddr,
) -> Result<quinn::Connection, quinn::ConnectionError> {
    raw_with_key(&Keypair::generate_ed25519(), endpoint, node, addr).await
}

/// A plain connection that the node has not refused; `None` if it has.
pub(crate) async fn admitted(endpoint: &quinn::Endpoint, node: &Node) -> Option<quinn::Connection> {
    let connection = raw_from(endpoint, node).await.ok()?;
    send_request(&connection, &Request::Status, TIMEOUTS).await.ok()?;
    Some(connection)
}

/// A plain connection with the given key.
pub(crate) async fn raw_with_key(
    identity: &Keypair,
    endpoint: &quinn::Endpoint,
    node: &Node,
    addr: SocketAddr,
) -> Result<quinn::Connection, quinn::ConnectionError> {
    raw_with_windows(transport::Windows::SHARDS, identity, endpoint, node, addr).await
}

/// A plain connection with the given receive windows.
pub(crate) async fn raw_with_windows(
    windows: transport::Windows,
    identity: &Keypair,
    endpoint: &quinn::Endpoint,
    node: &Node,
    addr: SocketAddr,
) -> Result<quinn::Connection, quinn::ConnectionError> {
    let idle = Duration::from_secs(30);
    let config = transport::client_config(identity, node.relay.peer_id(), windows, idle);
    endpoint.connect_with(config.unwrap(), addr, "x").unwrap().await
}

/// Waits until a condition holds, for example a counter that is updated after its effect is
/// visible. A failure names the caller's line.
#[track_caller]
pub(super) fn until(mut holds: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let wait = async {
            while !holds() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(60), wait).await;
        assert!(waited.is_ok(), "the condition at {caller} never held");
    }
}
