//! The HTTP front of the shard service as a supervised service, and what it asks the node.

use std::{
    collections::HashSet,
    net::IpAddr,
    ops::Range,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use libp2p::{Multiaddr, multiaddr::Protocol};
use nsn_base::{Problems, sync::lock};
use nsn_http::{
    Catalogue, Link, LinkName, ListedContent, ListedRegistration, ListedRelay, PublicUrl, Query,
    Registrations, Status, Version,
};
use nsn_primitives::{
    AccountId,
    catalogue::{Content, State},
};
use nsn_relay::{BlobId, ContentId, Relay, gateway::Gateway};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    catalogue,
    directory::https_addr::HTTPS_PORT,
    publish::Publisher,
    region::{Finder, LocalRegion},
    serving::https_ports::PublicPorts,
    serving::public_rpc::PublicRpc,
};
use nsn_overlay::extension::{BoxError, Policy, ServiceFuture, ServiceSlot, supervise};

/// Maximum number of relays in an answer.
const MAX_RELAYS: usize = 20;

/// How long a list of the stored registrations is used, since making one takes long on a node with many.
const STORED_LASTS: Duration = Duration::from_secs(1);

/// Time for which a page waits for the disk to learn the name of a film.
const DISCOVERY_WAIT: Duration = Duration::from_secs(5);

/// Settings and dependencies from which the front is built at each start.
pub(crate) struct Service {
    pub(crate) config: watch::Receiver<nsn_http::Config>,
    /// Directory for certificates.
    pub(crate) data_dir: PathBuf,
    pub(crate) gateway: watch::Receiver<Option<Gateway>>,
    pub(crate) traffic: watch::Receiver<nsn_relay::traffic::Status>,
    pub(crate) catalogue: Arc<dyn Catalogue>,
    pub(crate) metrics: nsn_http::Metrics,
    pub(crate) problems: Problems,
    pub(crate) public_ip: watch::Receiver<Option<IpAddr>>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) network: nsn_http::Network,
    pub(crate) rpc: Arc<PublicRpc>,
    pub(crate) uploads: Option<Arc<nsn_upload::Uploads>>,
}

impl Service {
    pub(crate) async fn run(self, policy: Policy, shutdown: CancellationToken) {
        let start = move |token| -> Result<((), ServiceFuture), BoxError> {
            let deps = nsn_http::Deps {
                reloaded: self.config.clone(),
                uploads: self.uploads.clone(),
                gateway: self.gateway.clone(),
                traffic: self.traffic.clone(),
                catalogue: self.catalogue.clone(),
                metrics: self.metrics.clone(),
                problems: self.problems.clone(),
                data_dir: self.data_dir.clone(),
                public_ip: self.public_ip.clone(),
                status: self.status.clone(),
                network: self.network.clone(),
                rpc: Some(self.rpc.clone()),
            };
            let running = nsn_http::run(self.config.borrow().clone(), deps, token);
            Ok(((), Box::pin(async move { Box::pin(running).await.map_err(Into::into) })))
        };
        supervise("http", policy, ServiceSlot::empty(), shutdown, start).await;
    }
}

/// Contents and relays that this node knows.
pub(crate) struct NodeCatalogue {
    pub(crate) relay: ServiceSlot<Relay>,
    pub(crate) is_relay: bool,
    pub(crate) publisher: Publisher,
    pub(crate) relays: Finder,
    pub(crate) region: LocalRegion,
    pub(crate) chain: catalogue::Catalogue,
    pub(crate) uploads: Option<Arc<nsn_upload::Uploads>>,
    pub(crate) stored: Mutex<Option<StoredNumbers>>,
}

/// The numbers of the registrations that this node stores.
pub(crate) struct StoredNumbers {
    numbers: Arc<HashSet<u32>>,
    read_at: Instant,
}

impl NodeCatalogue {
    fn stored_numbers(&self) -> Arc<HashSet<u32>> {
        let read = || {
            let numbers =
                self.relay.current().map(|relay| relay.replica_numbers()).unwrap_or_default();
            StoredNumbers {
                numbers: Arc::new(numbers.into_iter().collect()),
                read_at: Instant::now(),
            }
        };

        let mut cached = lock(&self.stored);
        cached.take_if(|it| it.read_at.elapsed() >= STORED_LASTS);
        Arc::clone(&cached.get_or_insert_with(read).numbers)
    }
}

impl Catalogue for NodeCatalogue {
    fn is_listed(&self) -> bool {
        self.relay.current().is_some_and(|relay| relay.is_listed())
    }

    fn discover(&self, id: ContentId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(relay) = self.relay.current() {
                // If the disk fails, the request for the content itself reports that.
                let _ = timeout(DISCOVERY_WAIT, relay.discover(id.into())).await;
            }
        })
    }

    fn contents(&self) -> Vec<ListedContent> {
        let contents = self.relay.current().map(|relay| relay.contents()).unwrap_or_default();
        contents.into_iter().map(ListedContent::from).collect()
    }

    fn content(&self, id: ContentId) -> Option<ListedContent> {
        self.relay.current()?.content_info(id).map(ListedContent::from)
    }

    fn is_published(&self, id: ContentId) -> bool {
        self.relay.current().is_some_and(|relay| relay.is_published(id))
    }

    fn picture(&self, id: ContentId) -> Option<PathBuf> {
        Some(self.publisher.picture(id)).filter(|file| file.exists())
    }

    fn registrations(
        &self,
        which: Registrations,
    ) -> BoxFuture<'_, Result<Vec<ListedRegistration>, String>> {
        Box::pin(async move {
            let read = async {
                let contents = match which {
                    Registrations::Newest { before, limit } => {
                        self.chain.newest(before, limit).await?
                    }
                    Registrations::Numbers(numbers) => self.chain.numbered(numbers).await?,
                    Registrations::Ids(ids) => self.chain.latest(ids).await?,
                };
                tokio::try_join!(
                    self.chain.with_times(contents.clone()),
                    self.chain.versions(contents)
                )
            };
            let listed = |((content, time), version): ((Content<AccountId>, Range<u64>), _)| {
                let id = ContentId(BlobId(content.id));
                let is_replaced = self.own_version(id) == Version::Replaced;
                ListedRegistration {
                    number: content.number,
                    content_id: id.to_string(),
                    title: catalogue::text(&content.title),
                    media_type: catalogue::text(&content.media_type),
                    total_len: content.bytes,
                    publisher: content.publisher.to_string(),
                    is_available: content.state == State::Active
                        && self.relay.current().is_none_or(|it| it.verdict(id.into()).is_served())
                        && (self.is_relay || self.content(id).is_some()),
                    registered_ms: time.start,
                    ends_ms: time.end,
                    version: if is_replaced { Version::Replaced } else { version },
                }
            };
            let (contents, versions) = read.await.map_err(|error| error.to_string())?;
            Ok(contents.into_iter().zip(versions).map(listed).collect())
        })
    }

    fn own_version(&self, id: ContentId) -> Version {
        let listing = self.uploads.as_ref().and_then(|uploads| uploads.listing(id));
        listing.map(catalogue::uploaded_version).unwrap_or_default()
    }

    fn link(&self, name: LinkName) -> BoxFuture<'_, Result<Option<Link>, String>> {
        Box::pin(async {
            self.chain.link(name, self.uploads.as_deref()).await.map_err(|error| error.to_string())
        })
    }

    fn is_own_link(&self, name: &LinkName) -> bool {
        catalogue::is_own_link(name, self.uploads.as_deref())
    }

    fn target_on_chain(&self, name: LinkName) -> BoxFuture<'_, Option<ContentId>> {
        Box::pin(async { Some(self.chain.link(name, None).await.ok()??.content_id) })
    }

    fn search(&self, query: Query) -> BoxFuture<'_, Vec<u32>> {
        let among = (!self.is_relay).then(|| self.stored_numbers());
        Box::pin(async { self.chain.index.search(query, among).await.unwrap_or_default() })
    }

    fn relays(&self, region: Option<String>) -> BoxFuture<'_, Result<Vec<ListedRelay>, String>> {
        Box::pin(async move {
            let region = match region {
                Some(name) => name.parse().map_err(|error| format!("{error}"))?,
                None => self.region.name().ok_or("this node has no region: name one")?,
            };
            let found = self.relays.find(&region).await.map_err(|error| error.to_string())?;
            let listed = found.iter().take(MAX_RELAYS).map(|relay| ListedRelay {
                peer_id: relay.peer.to_string(),
                urls: relay.urls.clone(),
                seeder_score: relay.seeder_score,
            });
            Ok(listed.collect())
        })
    }
}

/// The addresses of the front for the service record: that of its proxy, and one for each name in its
/// certificate. A name is left out while it has no public port.
pub(crate) fn https_addrs(
    status: &Status,
    config: &nsn_http::Config,
    ports: PublicPorts,
) -> Vec<Multiaddr> {
    let addr = |name: &str, port| {
        let host = match name.parse::<IpAddr>() {
            Ok(ip) => Multiaddr::from(ip),
            Err(_) => Protocol::Dns4(name.into()).into(),
        };
        host.with(Protocol::Tcp(port)).with(Protocol::Tls).with(Protocol::Http)
    };
    let public = config.public_url.as_ref().filter(|_| status.http.is_some()).map(|url| {
        let site = addr(url.host(), url.port().unwrap_or(HTTPS_PORT));
        if url.folder().is_empty() {
            site
        } else {
            site.with(Protocol::HttpPath(url.folder().into()))
        }
    });
    let port = |name: &str| {
        let port = match name.parse::<IpAddr>() {
            Ok(IpAddr::V4(_)) => ports.ipv4,
            Ok(IpAddr::V6(_)) => ports.ipv6,
            Err(_) => ports.domain,
        };
        // An ACME server has reached the names at this port, wherever it leads.
        port.map(|port| if config.acme.names.is_empty() { port } else { HTTPS_PORT })
    };
    // A shared name may lead to another relay.
    let shared = config.shared_url.as_ref().map_or("", PublicUrl::host);
    let names = status.names.iter().filter(|name| !name.eq_ignore_ascii_case(shared));
    public.into_iter().chain(names.filter_map(|name| Some(addr(name, port(name)?)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::https_addr::url;

    #[test]
    fn names_of_the_certificate_become_urls() {
        let status = Status {
            public_url: None,
            http: None,
            https_high_port: None,
            https: Some(([0, 0, 0, 0], 8443).into()),
            names: ["films.example", "203.0.113.7", "2001:db8::7"].map(str::to_owned).to_vec(),
        };
        let ports = PublicPorts { ipv4: Some(8443), ipv6: Some(8443), domain: Some(8443) };
        let urls = |status: &Status, settings: &str| -> Vec<String> {
            https_addrs(status, &toml::from_str(settings).unwrap(), ports)
                .iter()
                .filter_map(url)
                .collect()
        };
        assert_eq!(
            urls(&status, "acme.names = ['films.example']"),
            ["https://films.example", "https://203.0.113.7", "https://[2001:db8::7]"]
        );
        assert_eq!(urls(&status, "")[0], "https://films.example:8443");
        let plain = Status { http: Some(([127, 0, 0, 1], 9080).into()), ..Status::default() };
        for public in ["https://films.example", "https://[2001:db8::7]:8443/a/films"] {
            let settings = format!("public_url = '{public}'");
            assert_eq!(urls(&plain, &settings), [public]);
            assert!(urls(&Status::default(), &settings).is_empty());
        }
    }
}
