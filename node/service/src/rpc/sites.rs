//! The sites that this node knows for its links. [`Sites::choose`] decides among them.

use std::{
    net::{IpAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use libp2p::PeerId;
use nsn_base::{address::ip_of, resolver::Resolver};
use nsn_http::PublicUrl;
use nsn_overlay::extension::ServiceSlot;
use nsn_p2p::Overlay;
use nsn_primitives::site::{LinkKind, Sites, local_site};
use nsn_relay::{ContentId, Relay, content::PRIVATE_TYPE};
use tokio::{sync::watch, time::timeout};

use crate::catalogue::Catalogue;
use crate::directory::https_addr;

/// Time for looking up all names of a certificate.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// What this node knows of its own sites and of others. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SiteFinder {
    pub(crate) local: PeerId,
    pub(crate) overlay: ServiceSlot<Overlay>,
    pub(crate) relay: ServiceSlot<Relay>,
    pub(crate) catalogue: Catalogue,
    pub(crate) http: watch::Receiver<nsn_http::Status>,
    pub(crate) http_config: Arc<nsn_http::Config>,
    pub(crate) overview: watch::Receiver<Arc<nsn_overview::Overview>>,
    pub(crate) threads: tokio::runtime::Handle,
}

impl SiteFinder {
    /// The HTTPS site for the link of a content.
    pub(crate) async fn film_site(&self, id: ContentId) -> Option<String> {
        let service = self.relay.current();
        if let Some(service) = &service {
            // If the disk fails, another site is the better choice.
            let _ = service.discover(id.into()).await;
        }

        let is_home =
            service.as_ref().is_some_and(|it| it.is_published(id) || it.status().relay.is_some());
        let stored = service.and_then(|it| it.content_info(id));

        let mut sites = Sites::default();
        if is_home || stored.is_some() {
            sites.shared = self.http_config.shared_url.as_ref().map(ToString::to_string);
            sites.own = self.own_url().await;
        }
        if !is_home || (sites.shared.is_none() && sites.own.is_none()) {
            let overview = Arc::clone(&self.overview.borrow());
            sites.suggested = overview.relays().iter().find_map(|node| node.urls.first().cloned());
        }

        let media_type = match stored {
            Some(content) => Some(content.media_type.into_bytes()),
            None => self.catalogue.registration(id).await.ok().flatten().map(|it| it.media_type),
        };
        let is_private = media_type.is_some_and(|it| it.starts_with(PRIVATE_TYPE.as_bytes()));
        sites.choose(if is_private { LinkKind::PrivateFilm } else { LinkKind::Public })
    }

    /// The site for an invitation to upload; `None` while the front is not running.
    pub(crate) async fn upload_site(&self) -> Option<String> {
        let status = self.http.borrow().clone();
        let own = status.public_url.or(self.own_url().await);
        let local = status.http.map(local_site);
        Sites { own, local, ..Sites::default() }.choose(LinkKind::Invitation)
    }

    /// The announced address of this node's HTTPS front.
    ///
    /// A certificate file may also name other machines. So among several names, one that leads here is preferred,
    /// and beside a wildcard no other counts.
    pub(crate) async fn own_url(&self) -> Option<String> {
        let overlay = self.overlay.current()?;
        let record = overlay.peers.service_record(self.local).await.ok()?;
        let urls: Vec<String> = record.https_addrs.iter().filter_map(https_addr::url).collect();
        let first = urls.first().cloned();
        if self.http_config.public_url.is_some() || self.http_config.certificate.is_none() {
            return first;
        }

        let config = Arc::clone(&self.http_config);
        let has_wildcard =
            self.threads.spawn_blocking(move || config.has_unnamed_wildcard()).await.ok()?;
        if urls.len() == 1 && !has_wildcard {
            return first;
        }

        let public: Vec<IpAddr> = record.shard_addrs.iter().filter_map(ip_of).collect();
        let found = timeout(LOOKUP_TIMEOUT, first_leading_here(urls, &public)).await;
        found.ok().flatten().or(first.filter(|_| !has_wildcard))
    }
}

/// The first URL whose host has the address of an interface of this machine, or one of its `public` addresses.
async fn first_leading_here(urls: Vec<String>, public: &[IpAddr]) -> Option<String> {
    let is_here = |ip: IpAddr| public.contains(&ip) || UdpSocket::bind((ip, 0)).is_ok();
    for url in urls {
        let host = PublicUrl::try_from(url.clone()).ok()?.host().to_owned();
        let found = Resolver::for_settings().sockets(&host, 0).await;
        if found.is_ok_and(|addrs| addrs.iter().any(|addr| is_here(addr.ip()))) {
            return Some(url);
        }
    }
    None
}
