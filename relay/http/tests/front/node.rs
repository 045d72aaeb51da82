//! A super-node or relay with an HTTP front.

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{self, BoxFuture},
};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use libp2p::identity::Keypair;
use nsn_base::{AddressPolicy, Problem, Problems};
use nsn_http::{
    Catalogue, Link, LinkName, ListedContent, ListedRegistration, ListedRelay, Metrics, Query,
    Registrations, Start, Status,
};
use nsn_relay::{
    ContentId, Deps, FixedDirectory, NoReputation, Progress, Relay, Source,
    content::publish::PublishRequest, traffic,
};
use prometheus_endpoint::{Registry, prometheus::TextEncoder};
use std::{
    fs,
    net::Ipv4Addr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tempfile::TempDir;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// What a test has set as the uploads of a node.
#[derive(Default)]
pub(crate) struct Uploaded {
    pub(crate) links: Vec<Link>,
    pub(crate) films: watch::Sender<nsn_relay::UploadedFilms>,
}

struct Published {
    relay: Relay,
    uploaded: Arc<Mutex<Uploaded>>,
}

impl Published {
    fn own_link(&self, name: &LinkName) -> Option<Link> {
        self.uploaded.lock().unwrap().links.iter().find(|link| link.name == *name).cloned()
    }
}

impl Catalogue for Published {
    fn contents(&self) -> Vec<ListedContent> {
        self.relay.contents().into_iter().map(ListedContent::from).collect()
    }

    fn content(&self, id: ContentId) -> Option<ListedContent> {
        self.relay.content_info(id).map(ListedContent::from)
    }

    fn link(&self, name: LinkName) -> BoxFuture<'_, Result<Option<Link>, String>> {
        future::ready(Ok(self.own_link(&name))).boxed()
    }

    fn is_own_link(&self, name: &LinkName) -> bool {
        self.own_link(name).is_some()
    }

    fn search(&self, query: Query) -> BoxFuture<'_, Vec<u32>> {
        let end = if let Start::After(number) = query.start { number.min(2) } else { 2 };
        let matches =
            |number: &u32| query.words.iter().all(|word| format!("film {number}").contains(word));
        Box::pin(std::future::ready((0..end).rev().filter(matches).collect()))
    }

    /// Two contents, which are not on this node. The second was registered a minute ago.
    fn registrations(
        &self,
        which: Registrations,
    ) -> BoxFuture<'_, Result<Vec<ListedRegistration>, String>> {
        let listed = |number: u32| ListedRegistration {
            version: Default::default(),
            number,
            content_id: format!("{number:064}"),
            title: format!("film {number}"),
            media_type: "video/mp4".into(),
            total_len: 1000,
            publisher: "5F".into(),
            is_available: true,
            registered_ms: if number == 0 { 0 } else { nsn_base::clock::unix_ms() - 60_000 },
            ends_ms: 0,
        };
        let numbers = match which {
            Registrations::Newest { before, .. } => {
                Vec::from_iter(before.unwrap_or(2).checked_sub(1))
            }
            Registrations::Numbers(numbers) => numbers,
            Registrations::Ids(ids) => ids
                .iter()
                .filter_map(|id| id.to_string().parse().ok().filter(|it| *it < 2))
                .collect(),
        };
        future::ready(Ok(numbers.into_iter().map(listed).collect())).boxed()
    }

    fn relays(&self, region: Option<String>) -> BoxFuture<'_, Result<Vec<ListedRelay>, String>> {
        let found = region.map(|region| ListedRelay {
            peer_id: "12D3KooW".into(),
            urls: vec![format!("https://{region}.example")],
            seeder_score: 500,
        });
        future::ready(found.map(|relay| vec![relay]).ok_or("no region".into())).boxed()
    }
}

/// Answers a request that is a number with so many bytes.
struct Filler;

impl nsn_http::PublicRpc for Filler {
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, String> {
        future::ready("x".repeat(serde_json::from_slice(&request).unwrap())).boxed()
    }
}

/// A running node, stopped when dropped.
pub(crate) struct Node {
    /// Where it listened when it had started.
    pub(crate) status: Status,
    pub(crate) updates: watch::Receiver<Status>,
    /// Those of the front.
    pub(crate) problems: Problems,
    pub(crate) traffic: watch::Sender<traffic::Status>,
    pub(crate) relay: Relay,
    pub(crate) overview: watch::Sender<Arc<nsn_overview::Overview>>,
    pub(crate) uploaded: Arc<Mutex<Uploaded>>,
    dir: TempDir,
    registry: Registry,
    client: Client<HttpConnector, Empty<Bytes>>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl Node {
    pub(crate) async fn start() -> Self {
        Self::with(nsn_relay::Config::default(), nsn_http::Config::default()).await
    }

    pub(crate) async fn with(shards: nsn_relay::Config, http: nsn_http::Config) -> Self {
        Self::run(shards, http, None).await
    }

    /// Starts a node with other settings of its shard server.
    pub(crate) async fn with_server(change: impl FnOnce(&mut nsn_relay::server::Config)) -> Self {
        let mut shards = nsn_relay::Config::default();
        change(&mut shards.server);
        Self::with(shards, nsn_http::Config::default()).await
    }

    /// Starts a relay that fetches from this node, and prefetches nothing.
    pub(crate) async fn start_relay(&self) -> Self {
        self.start_relay_with(nsn_relay::Config::default()).await
    }

    pub(crate) async fn start_relay_with(&self, mut shards: nsn_relay::Config) -> Self {
        shards.warm.cache_percent = 0;
        Self::run(shards, nsn_http::Config::default(), Some(self.source())).await
    }

    /// Starts a relay if there is a source, otherwise a super-node.
    pub(crate) async fn run(
        shards: nsn_relay::Config,
        http: nsn_http::Config,
        source: Option<Source>,
    ) -> Self {
        Self::run_with_gateway(shards, http, source, Relay::gateway).await
    }

    /// The same, with a choice of what the front sees of the shard service.
    pub(crate) async fn run_with_gateway(
        mut shards: nsn_relay::Config,
        mut http: nsn_http::Config,
        source: Option<Source>,
        gateway: impl FnOnce(&Relay) -> watch::Receiver<Option<nsn_relay::gateway::Gateway>>,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let loopback = (Ipv4Addr::LOCALHOST, 0).into();
        shards.server.listen_addr = loopback;
        http.listen_addr = Some(loopback);
        let uploaded = Uploaded::default();
        let registry = Registry::new();
        let deps = Deps {
            uploads: Some(uploaded.films.subscribe()),
            identity: Keypair::generate_ed25519(),
            standing: Arc::new(NoReputation),
            overlay: None,
            metrics: nsn_relay::Metrics::register(&registry).unwrap(),
            problems: Problems::default(),
            origin_dir: source.is_none().then(|| dir.path().join("shards")),
            cache_dir: source.is_some().then(|| dir.path().join("relay")),
            directory: Arc::new(FixedDirectory(source.into_iter().collect())),
            region: None,
            catalogue: None,
            misbehaviour: None,
        };
        let (relay, driver) = nsn_relay::build(shards, deps).unwrap();
        let stop = CancellationToken::new();
        let shards = tokio::spawn({
            let stop = stop.clone();
            async move { driver.run(stop).await.unwrap() }
        });
        relay.ready().await.unwrap();
        let (status, mut updates) = watch::channel(Status::default());
        let problems = Problems::default();
        let traffic = watch::Sender::new(traffic::Status::default());
        let overview = watch::Sender::new(Arc::default());
        let uploaded = Arc::new(Mutex::new(uploaded));
        let deps = nsn_http::Deps {
            reloaded: watch::channel(http.clone()).1,
            uploads: None,
            network: nsn_http::Network {
                overview: overview.subscribe(),
                policy: AddressPolicy::Any,
                ca_file: http.partners.as_ref().and(http.certificate.clone()),
                ..Default::default()
            },
            rpc: Some(Arc::new(Filler)),
            traffic: traffic.subscribe(),
            public_ip: watch::channel(None).1,
            gateway: gateway(&relay),
            catalogue: Arc::new(Published {
                relay: relay.clone(),
                uploaded: Arc::clone(&uploaded),
            }),
            metrics: Metrics::new(Some(&registry)).unwrap(),
            problems: problems.clone(),
            data_dir: dir.path().join("http"),
            status,
        };
        let front = tokio::spawn(async move { nsn_http::run(http, deps, stop).await.unwrap() });
        let status = updates.wait_for(|status| status.http.is_some()).await.unwrap().clone();
        let client = Client::builder(TokioExecutor::new()).build_http();
        let tasks = [AbortOnDropHandle::new(shards), AbortOnDropHandle::new(front)];
        Self {
            status,
            updates,
            problems,
            traffic,
            relay,
            overview,
            uploaded,
            dir,
            registry,
            client,
            _tasks: tasks,
        }
    }

    /// This node as a source of shards.
    pub(crate) fn source(&self) -> Source {
        let addrs = vec![self.relay.local_addr().unwrap()];
        Source { peer: self.relay.peer_id(), addrs, seeder_score: None, load: None }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Waits until the front has counted `expected` events of a metric for a reason.
    pub(crate) async fn counted(&self, metric: &str, reason: &str, expected: u32) {
        self.has_metric(&format!("{metric}{{reason=\"{reason}\"}}"), expected).await;
    }

    /// Waits until a metric of the front has a value.
    pub(crate) async fn has_metric(&self, metric: &str, expected: u32) {
        let line = format!("nsn_http_{metric} {expected}\n");
        let is_counted = eventually(60, async || self.metrics().contains(&line)).await;
        assert!(is_counted, "{line}{}", self.metrics());
    }

    /// Waits for a problem of the front.
    pub(crate) async fn problem(&self) -> Problem {
        eventually(10, async || !self.problems.list().is_empty()).await;
        self.problems.list().pop().expect("no problem")
    }

    /// The metrics as Prometheus reads them.
    pub(crate) fn metrics(&self) -> String {
        TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap()
    }

    /// Publishes bytes under a name, from which the media type follows.
    pub(crate) async fn publish(&self, name: &str, bytes: &[u8]) -> ContentId {
        self.publish_as(name, bytes, None).await
    }

    pub(crate) async fn publish_as(
        &self,
        name: &str,
        bytes: &[u8],
        media_type: Option<String>,
    ) -> ContentId {
        let path = self.dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        let progress = watch::Sender::new(Progress::START);
        self.relay
            .publish(PublishRequest { media_type, ..PublishRequest::new(path) }, progress)
            .await
            .unwrap()
            .content_id
    }

    /// Sends a request to a path.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Response<Incoming> {
        let url = format!("http://{}{path}", self.status.http.unwrap());
        let mut request = Request::builder().method(method).uri(url);
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        self.client.request(request.body(Empty::new()).unwrap()).await.unwrap()
    }

    pub(crate) async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Response<Incoming> {
        self.send("GET", path, headers).await
    }

    /// The text at a path of `films.example`, which must exist.
    pub(crate) async fn text(&self, path: &str) -> String {
        let response = self.get(path, &[("host", "films.example")]).await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        String::from_utf8(body(response).await.to_vec()).unwrap()
    }
}

/// Whether a condition holds within some seconds.
pub(crate) async fn eventually(seconds: u64, holds: impl AsyncFn() -> bool) -> bool {
    let held = async {
        while !holds().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(seconds), held).await.is_ok()
}

/// The whole body.
pub(crate) async fn body(response: Response<Incoming>) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}

/// Reproducible bytes.
pub(crate) fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}
