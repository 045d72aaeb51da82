//! nginx, and relays with HTTP fronts, which serve the same film with the same certificate.

use crate::{
    Failure,
    nginx::Nginx,
    node::{Node, config},
};
use futures::future::{self, BoxFuture};
use http::Uri;
use nsn_http::{Catalogue, ListedContent, ListedRegistration, ListedRelay, Registrations, Status};
use nsn_relay::{BlobId, Config, ContentId, Progress, Source, content::publish::PublishRequest};
use std::{fs, net::Ipv4Addr, path::PathBuf, sync::Arc};
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;

/// nginx and a super-node with a film.
pub(crate) struct Servers {
    pub(crate) nginx: Nginx,
    pub(crate) origin: Node,
    /// The certificate of all servers.
    pub(crate) ca: PathBuf,
    pub(crate) content: ContentId,
    /// The film's shards and its manifest.
    blobs: Vec<BlobId>,
    folder: TempDir,
}

impl Servers {
    pub(crate) async fn start(film: &[u8]) -> Result<Self, Failure> {
        let folder = tempfile::tempdir()?;
        let ca = folder.path().join("chain.pem");
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
        fs::write(&ca, made.cert.pem())?;
        fs::write(folder.path().join("key.pem"), made.signing_key.serialize_pem())?;
        fs::write(folder.path().join("film.mp4"), film)?;
        let nginx = Nginx::start(folder.path(), "film.mp4")?;
        let origin = Node::origin(config()).await?;
        let (content, mut blobs) = origin.publish(film).await?;
        blobs.push(content.into());
        Ok(Self { nginx, origin, ca, content, blobs, folder })
    }

    /// Publishes the film with another media type, which gives it another id.
    pub(crate) async fn publish_as(&self, media_type: &str) -> Result<ContentId, Failure> {
        let request = PublishRequest {
            media_type: Some(media_type.to_owned()),
            ..PublishRequest::new(self.folder.path().join("film.mp4"))
        };
        let progress = watch::Sender::new(Progress::START);
        Ok(self.origin.relay.publish(request, progress).await?.content_id)
    }

    /// Starts a relay that gets what it lacks from `source`.
    pub(crate) async fn relay(&self, settings: Config, source: Source) -> Result<Front, Failure> {
        let relay = Node::relay(settings, vec![source]).await?;
        let config = nsn_http::Config {
            listen_addr: Some((Ipv4Addr::LOCALHOST, 0).into()),
            https_listen_addr: Some((Ipv4Addr::LOCALHOST, 0).into()),
            certificate: Some(self.ca.clone()),
            key: Some(self.folder.path().join("key.pem")),
            ..nsn_http::Config::default()
        };
        Front::start(relay, config, self.content).await
    }

    /// Starts a relay with the film in its cache.
    pub(crate) async fn full_relay(&self, settings: Config) -> Result<Front, Failure> {
        let front = self.relay(settings, self.origin.source()).await?;
        front.relay.fill_cache(&self.blobs).await?;
        Ok(front)
    }

    pub(crate) async fn stop(self) -> Result<(), Failure> {
        self.origin.stop().await
    }
}

/// A relay with its HTTP front.
pub(crate) struct Front {
    /// Address of the film over HTTPS, and over plain HTTP.
    pub(crate) url: Uri,
    pub(crate) plain_url: Uri,
    pub(crate) relay: Node,
    stop: CancellationToken,
    running: JoinHandle<Result<(), nsn_http::RunError>>,
}

impl Front {
    async fn start(
        relay: Node,
        config: nsn_http::Config,
        film: ContentId,
    ) -> Result<Self, Failure> {
        let (status, mut updates) = watch::channel(Status::default());
        let deps = nsn_http::Deps {
            reloaded: watch::channel(config.clone()).1,
            uploads: None,
            network: nsn_http::Network::default(),
            rpc: None,
            public_ip: watch::channel(None).1,
            gateway: relay.relay.gateway(),
            traffic: watch::channel(Default::default()).1,
            catalogue: Arc::new(NoCatalogue),
            metrics: nsn_http::Metrics::new(None)?,
            problems: nsn_relay::Problems::default(),
            data_dir: PathBuf::new(),
            status,
        };
        let stop = CancellationToken::new();
        let running = tokio::spawn(nsn_http::run(config, deps, stop.clone()));
        let listening = updates.wait_for(|status| status.https.is_some()).await?;
        let [https, http] =
            [listening.https, listening.http].map(|addr| addr.map_or(0, |addr| addr.port()));
        drop(listening);
        let url = format!("https://localhost:{https}/v1/content/{film}").parse()?;
        let plain_url = format!("http://127.0.0.1:{http}/v1/content/{film}").parse()?;
        Ok(Self { url, plain_url, relay, stop, running })
    }

    pub(crate) async fn stop(self) -> Result<(), Failure> {
        self.stop.cancel();
        self.running.await??;
        self.relay.stop().await
    }
}

/// The films are requested by their ids.
struct NoCatalogue;

impl Catalogue for NoCatalogue {
    fn contents(&self) -> Vec<ListedContent> {
        Vec::new()
    }

    fn content(&self, _: ContentId) -> Option<ListedContent> {
        None
    }

    fn search(&self, _: nsn_http::Query) -> BoxFuture<'_, Vec<u32>> {
        Box::pin(future::ready(Vec::new()))
    }

    fn registrations(
        &self,
        _: Registrations,
    ) -> BoxFuture<'_, Result<Vec<ListedRegistration>, String>> {
        Box::pin(future::ready(Ok(Vec::new())))
    }

    fn relays(&self, _: Option<String>) -> BoxFuture<'_, Result<Vec<ListedRelay>, String>> {
        Box::pin(future::ready(Ok(Vec::new())))
    }
}
