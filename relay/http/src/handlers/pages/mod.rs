//! Pages for people, and what other sites show of them. `docs/watching.md` describes them.
//!
//! This module collects what a page needs; the others are functions from that to text. Links are relative, so
//! that the pages also work in a folder of another site. Films play without a script.

mod channel;
mod colours;
mod links;
mod list;
mod network;
mod site;
mod text;
mod watch;

use self::{list::Card, site::Site};
use crate::{
    catalogue::Catalogue,
    client::Client,
    config::Config,
    content::{ReadError, Reading},
    facts::{Facts, FactsCache, Kind},
    library::{Entry, Library, Selection},
    network::Network,
    response::{
        ResponseBody, document,
        failure::{Failure, failure_response},
        json, redirect,
    },
    route::{Page, Route, RouteError, route},
};
use futures::{StreamExt, stream};
use http::{
    Request, Response, StatusCode,
    header::{ACCEPT, HOST},
};
use nsn_relay::{Channel, ContentId, gateway::GatewayClient, wire::Priority};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::timeout};

/// Number of entries in a list, and below a player. Rows of two, three and four are full.
const LIST_LEN: usize = 48;
const MORE_LEN: usize = 6;

/// Age of a list that is shown, and of that below a player.
const LIST_AGE: Duration = Duration::from_secs(1);
const MORE_AGE: Duration = Duration::from_secs(60);

/// Time that a list waits for lengths and languages that this node has to fetch.
const FACTS_WAIT: Duration = Duration::from_millis(150);

/// Time that the page of a player waits for the list below it.
const MORE_WAIT: Duration = Duration::from_millis(20);

/// Time that the page of a channel waits for its stream, which a relay has to find first.
const STREAM_WAIT: Duration = Duration::from_millis(700);

/// Time to find the facts of one content. A player is shown without them.
const FACTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of lists whose facts are being read, and of contents at a time for each.
const MAX_LISTS: usize = 2;
const MAX_CONTENTS: usize = 4;

/// Time after which no further facts are read for a list.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Files of the pages: name, media type and content.
const ASSETS: [(&str, &str, &str); 6] = [
    ("failover.js", "text/javascript; charset=utf-8", include_str!("../../../pages/failover.js")),
    ("live.js", "text/javascript; charset=utf-8", include_str!("../../../pages/live.js")),
    ("player.js", "text/javascript; charset=utf-8", include_str!("../../../pages/player.js")),
    ("relays.js", "text/javascript; charset=utf-8", include_str!("../../../pages/relays.js")),
    ("stream.js", "text/javascript; charset=utf-8", include_str!("../../../pages/stream.js")),
    ("icon.svg", SVG, include_str!("../../../pages/icon.svg")),
];

const SVG: &str = "image/svg+xml";

/// `Cache-Control` of what may change with this program, or with a publication.
const SHORT_LIVED: &str = "max-age=300";

/// What the pages share.
pub(crate) struct Pages {
    pub(crate) library: Arc<Library>,
    catalogue: Arc<dyn Catalogue>,
    facts: Arc<FactsCache>,
    lists: Arc<Semaphore>,
    name: String,
    public_url: Option<String>,
    network: Network,
}

impl Pages {
    pub(crate) fn new(config: &Config, catalogue: Arc<dyn Catalogue>, network: Network) -> Self {
        Self {
            library: Library::new(Arc::clone(&catalogue)),
            catalogue,
            facts: Arc::new(FactsCache::new()),
            lists: Arc::new(Semaphore::new(MAX_LISTS)),
            name: config.name.clone(),
            public_url: config
                .shared_url
                .as_ref()
                .or(config.public_url.as_ref())
                .map(ToString::to_string),
            network,
        }
    }

    pub(crate) async fn answer<B>(
        &self,
        client: &Client,
        request: &Request<B>,
        page: Page,
    ) -> Result<Response<ResponseBody>, Failure> {
        let (site, gateway) = (self.site(Some(client), request), &client.gateway);
        Ok(match page {
            Page::List(selection) => {
                let (cards, next) = self.cards(gateway, &selection).await;
                list::page(&site, &selection, &cards, next)
            }
            Page::Feed => links::feed(&site, &self.cards(gateway, &Selection::default()).await.0),
            Page::Player { id, is_embedded, audio } => {
                let found =
                    async { self.film(gateway, id.ok_or(Failure::Route(RouteError::Id))?).await };
                let more = timeout(MORE_WAIT, self.more(gateway, id.filter(|_| !is_embedded)));
                match tokio::join!(found, more) {
                    (Ok(film), _) if is_embedded => watch::embedded(&site, &film, audio.as_deref()),
                    (Ok(film), more) => {
                        watch::page(&site, &film, audio.as_deref(), &more.unwrap_or_default())
                    }
                    (Err(failure), _) => {
                        watch::missing(&site, failure_response(&failure).status(), is_embedded)
                    }
                }
            }
            Page::Channel(address, form) => match gateway.live().channel(&address).await {
                Ok(channel) => self.channel(&site, gateway, &channel, &form).await,
                Err(refusal) if form.is_empty() => channel::missing(&site, refusal),
                Err(refusal) => return Err(Failure::Refused(gateway.refuse(refusal))),
            },
            Page::Playlist(id) => links::playlist(&site, &self.film(gateway, id).await?),
            Page::Preview { id, max_size } => {
                json(&links::preview(&site, &self.film(gateway, id).await?, max_size))
            }
            Page::Poster(id) => {
                let facts = self.facts(gateway, id).await?;
                if let Some(poster) = facts.as_ref().and_then(|facts| facts.poster.as_ref()) {
                    redirect(&format!("../v1/content/{poster}"))?
                } else if let Some(file) = self.catalogue.picture(id)
                    && let Ok(bytes) = tokio::fs::read(file).await
                {
                    document("image/jpeg", SHORT_LIVED, bytes)
                } else {
                    document(SVG, SHORT_LIVED, colours::picture(id))
                }
            }
            Page::Network { from } => {
                let overview = Arc::clone(&self.network.overview.borrow());
                network::page(&site, &overview, from as usize, |id| gateway.is_denied(id))
            }
            Page::Asset(name) => asset(&name)?,
        })
    }

    /// The answer for a failure: a page or a short text, as for [`Self::for_browser`].
    pub(crate) fn explain(
        &self,
        request: &Request<()>,
        failure: &Failure,
    ) -> Response<ResponseBody> {
        self.for_browser(request, failure_response(failure))
    }

    /// Replaces the text of a refusal by a page if a browser has asked for one.
    pub(crate) fn for_browser(
        &self,
        request: &Request<()>,
        refusal: Response<ResponseBody>,
    ) -> Response<ResponseBody> {
        let accepted = request.headers().get(ACCEPT).and_then(|it| it.to_str().ok());
        let page = match route(request.uri()) {
            Ok(Route::Page(page)) if accepted.is_some_and(|it| it.contains("text/html")) => page,
            _ => return refusal,
        };

        let is_embedded = matches!(page, Page::Player { is_embedded: true, .. });
        let mut page = watch::missing(&self.site(None, request), refusal.status(), is_embedded);
        for (name, value) in refusal.headers() {
            page.headers_mut().entry(name).or_insert(value.clone());
        }
        page
    }

    /// A channel in the form that an extension names.
    async fn channel(
        &self,
        site: &Site<'_>,
        gateway: &GatewayClient,
        channel: &Channel,
        form: &str,
    ) -> Response<ResponseBody> {
        let stream = async {
            let viewer = gateway.watch(&channel.address).await.ok()?;
            timeout(STREAM_WAIT, viewer.window_after(0)).await.ok()?.ok()?;
            viewer.status()
        };
        let selection =
            Selection { publisher: Some(channel.address.clone()), ..Selection::default() };
        let (stream, (mut films, _)) = tokio::join!(stream, self.cards(gateway, &selection));
        films.retain(|card| card.kind.plays());
        let view = channel::View { channel, stream: stream.as_ref(), films: &films };
        match form {
            "rss" => channel::feed(site, &view),
            "json" => channel::data(&view),
            _ => channel::page(site, &view),
        }
    }

    /// `client` is `None` for a connection that was not admitted.
    fn site<B>(&self, client: Option<&Client>, request: &Request<B>) -> Site<'_> {
        let url = self.public_url.clone().unwrap_or_else(|| {
            let header =
                request.headers().get(HOST).and_then(|host| host.as_bytes().try_into().ok());
            let host = request.uri().authority().cloned().or(header);
            let scheme = if client.is_none_or(|it| it.is_https) { "https" } else { "http" };
            format!("{scheme}://{}", host.as_ref().map_or("localhost", |host| host.as_str()))
        });
        let depth = request.uri().path().trim_start_matches('/').matches('/').count();
        let root = if depth == 0 { "./".into() } else { "../".repeat(depth) };
        let is_local = client.is_some_and(|it| it.addr.to_canonical().is_loopback());
        let partners = self.network.partners.for_page();
        Site { name: &self.name, url, root, is_local, partners, now_ms: nsn_base::clock::unix_ms() }
    }

    /// The facts of a content that this node serves; `None` if they do not arrive in time.
    async fn facts(
        &self,
        gateway: &GatewayClient,
        id: ContentId,
    ) -> Result<Option<Arc<Facts>>, ReadError> {
        let reading = Reading { client: gateway.clone(), priority: Priority::Play, fill: true };
        timeout(FACTS_TIMEOUT, self.facts.find(&reading, id)).await.ok().transpose()
    }

    /// One content. It needs no entry: a relay serves what any super-node has published.
    async fn film(&self, gateway: &GatewayClient, id: ContentId) -> Result<Card, Failure> {
        let (facts, entry) = tokio::join!(self.facts(gateway, id), self.library.entry(id));
        let entry = entry.filter(|entry| matches_manifest(gateway, entry));
        Ok(self.card(id, entry, facts?))
    }

    fn card(&self, id: ContentId, entry: Option<Entry>, facts: Option<Arc<Facts>>) -> Card {
        let (media_type, len) =
            entry.as_ref().map_or(("video/mp4", 0), |it| (&it.media_type, it.len));
        let facts = facts.unwrap_or_else(|| Arc::new(Facts::of_file(id, media_type, len)));
        let has_picture = self.catalogue.picture(id).is_some();
        Card { id, kind: Kind::of(&facts.media_type), entry, facts, has_picture }
    }

    /// Entries with the facts that are known, without what is denied or is a part of one of them.
    fn known_cards(&self, gateway: &GatewayClient, entries: Vec<Entry>) -> Vec<Card> {
        let served = entries.into_iter().filter(|entry| !gateway.is_denied(entry.id.into()));
        let served = served.filter(|entry| matches_manifest(gateway, entry));
        let mut cards: Vec<_> =
            served.map(|it| self.card(it.id, Some(it.clone()), self.facts.get(it.id))).collect();
        let parts = cards.iter().flat_map(|card| card.facts.parts.iter().copied());
        let parts: std::collections::HashSet<_> = parts.collect();
        cards.retain(|card| !parts.contains(&card.id));
        cards
    }

    /// A page of the list, and where the next one begins. Facts that take long are read for the next visitor.
    async fn cards(
        &self,
        gateway: &GatewayClient,
        selection: &Selection,
    ) -> (Vec<Card>, Option<ContentId>) {
        let listing = self.library.list(selection, LIST_LEN, LIST_AGE).await;
        let films = listing.entries.iter().filter(|entry| Kind::of(&entry.media_type).plays());
        let unknown: Vec<_> =
            films.map(|entry| entry.id).filter(|id| self.facts.get(*id).is_none()).collect();
        if let Ok(permit) = Arc::clone(&self.lists).try_acquire_owned() {
            let reading =
                Reading { client: gateway.clone(), priority: Priority::Prefetch, fill: true };
            let cache = Arc::clone(&self.facts);
            let task = tokio::spawn(async move {
                let find = async |id| drop(timeout(FACTS_TIMEOUT, cache.find(&reading, id)).await);
                let _ = timeout(
                    LIST_TIMEOUT,
                    stream::iter(unknown).for_each_concurrent(MAX_CONTENTS, find),
                )
                .await;
                drop(permit);
            });
            let _ = timeout(FACTS_WAIT, task).await;
        }
        (self.known_cards(gateway, listing.entries), listing.next)
    }

    /// The newest films but `shown`; none without that.
    async fn more(&self, gateway: &GatewayClient, shown: Option<ContentId>) -> Vec<Card> {
        let Some(shown) = shown else { return Vec::new() };
        let listing = self.library.list(&Selection::default(), 3 * MORE_LEN, MORE_AGE).await;
        let cards = self.known_cards(gateway, listing.entries).into_iter();
        cards.filter(|card| card.id != shown && card.kind.plays()).take(MORE_LEN).collect()
    }
}

/// A file of the pages.
pub(crate) fn asset(name: &str) -> Result<Response<ResponseBody>, Failure> {
    let asset = ASSETS.iter().find(|(known, ..)| *known == name);
    let (_, media_type, text) = asset.ok_or(Failure::Route(RouteError::Unknown))?;
    Ok(document(media_type, SHORT_LIVED, *text))
}

/// Whether an entry has the length of its content, or that is unknown. A registration of one byte costs
/// next to nothing, and must not give a title to another publisher's film.
fn matches_manifest(gateway: &GatewayClient, entry: &Entry) -> bool {
    gateway.films().get(entry.id).is_none_or(|film| film.manifest.total_len() == entry.len)
}

/// A response with another status.
fn with_status(status: StatusCode, mut response: Response<ResponseBody>) -> Response<ResponseBody> {
    *response.status_mut() = status;
    response
}
