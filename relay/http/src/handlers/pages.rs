//! Answers requests for pages: collects what each one shows, and sends what [`nsn_site`] makes of it.

use super::{links, redirect::VIA};
use crate::{
    cards::{CardList, Cards, MORE_LEN, with_link},
    catalogue::Catalogue,
    client::Client,
    config::Config,
    library::Selection,
    network::Network,
    public_url::PublicUrl,
    response::{
        REVALIDATE, ResponseBody, document,
        failure::{Failure, failure_response, refusal_status},
        header, json, redirect,
    },
    route::{ChannelForm, FilmRef, Page, Route, RouteError, query, route},
};
use http::{
    Request, Response, StatusCode,
    header::{ACCEPT, CONTENT_SECURITY_POLICY, HOST},
};
use nsn_relay::{BlobId, ContentId, Refusal, gateway::GatewayClient, live::StreamStatus};
use nsn_site::{
    Card, Channel, ChannelFeed, ChannelFrame, ChannelPage, EmbedPage, Feed, Kind, Link, ListPage,
    Missing, MissingPage, NetworkPage, Player, Poster, PrivatePage, Profile, Show, Site, Template,
    UploadPage, WatchPage, assets,
};
use std::{cmp::Reverse, sync::Arc, time::Duration};
use tokio::time::timeout;

/// Time that the page of a player waits for the list below it.
const MORE_WAIT: Duration = Duration::from_millis(20);

/// Time that the page of a channel waits for its stream, which a relay has to find first.
const STREAM_WAIT: Duration = Duration::from_millis(700);

/// Time after its registration in which a missing film counts as being uploaded.
const DELIVERY_TIME: Duration = Duration::from_hours(24);

/// `Cache-Control` of what may change with this program, or with a publication.
const SHORT_LIVED: &str = "max-age=300, s-maxage=60";

type Answer = Result<Response<ResponseBody>, Failure>;

/// What the pages share.
pub(crate) struct Pages {
    pub(crate) cards: Arc<Cards>,
    name: String,
    public_url: Option<String>,
    pub(super) network: Network,
    has_uploads: bool,
}

impl Pages {
    pub(crate) fn new(config: &Config, catalogue: Arc<dyn Catalogue>, network: Network) -> Self {
        let public_url = config.shared_url.as_ref().or(config.public_url.as_ref());
        Self {
            cards: Cards::new(catalogue),
            name: config.name.clone(),
            public_url: public_url.map(ToString::to_string),
            network,
            has_uploads: config.upload.is_enabled(),
        }
    }

    pub(crate) async fn answer(
        &self,
        client: &Client,
        request: &Request<()>,
        page: Page,
    ) -> Answer {
        let site = &self.site(Some(client), request, &page);
        let gateway = &client.gateway;
        match &page {
            Page::List(selection) => self.list(site, gateway, selection).await,
            Page::Feed => {
                let films = &self.cards.films(gateway, &Selection::default()).await;
                render("application/atom+xml; charset=utf-8", &Feed { site, films })
            }
            Page::Player { film: Some(film), audio, .. } => {
                match self.player(site, gateway, film, audio.as_deref()).await {
                    Ok(response) => Ok(response),
                    Err(failure) => {
                        self.no_player(
                            site,
                            gateway,
                            &page,
                            film,
                            failure_response(&failure).status(),
                        )
                        .await
                    }
                }
            }
            Page::Player { .. } | Page::Private { .. } => {
                missing(site, &page, StatusCode::BAD_REQUEST)
            }
            Page::Channel(address, form) => match gateway.live().channel(address).await {
                Ok(channel) => self.channel(site, gateway, &channel, *form).await,
                Err(refusal) if form.has_player() => {
                    missing(site, &page, refusal_status(refusal).0)
                }
                Err(refusal) => Err(Failure::Refused(gateway.refuse(refusal))),
            },
            Page::Playlist(film) => Ok(playlist(site, &self.card(gateway, film).await?)),
            Page::Preview { film, max_size } => {
                Ok(json(&nsn_site::oembed(site, &self.card(gateway, film).await?, *max_size)))
            }
            Page::Poster(id) => self.poster(gateway, request, *id).await,
            Page::Network { from } => {
                let overview = &Arc::clone(&self.network.overview.borrow());
                let is_served = &|id| gateway.service().verdict(ContentId(id)).is_served();
                html(site, &NetworkPage { site, overview, from: *from as usize, is_served })
            }
            Page::Upload if self.has_uploads => html(site, &UploadPage { site }),
            Page::Upload => missing_page(site, Missing::Uploads, StatusCode::NOT_FOUND),
            Page::Asset(path) => asset(path),
        }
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

        let site = self.site(None, request, &page);
        let Ok(mut page) = missing(&site, &page, refusal.status()) else { return refusal };
        for (name, value) in refusal.headers() {
            page.headers_mut().entry(name).or_insert(value.clone());
        }
        page
    }

    async fn list(&self, site: &Site, gateway: &GatewayClient, selection: &Selection) -> Answer {
        let is_first = *selection == Selection::default();
        let shows = if is_first { shows(gateway).await } else { Vec::new() };
        let is_complete = self.cards.catalogue.is_listed();
        let CardList { cards, next } = self.cards.list(gateway, selection).await;

        let search = selection.search.trim();
        let publisher = selection.publisher.as_deref();
        html(
            site,
            &ListPage {
                site,
                search,
                publisher,
                is_first,
                is_complete,
                shows: &shows,
                cards: &cards,
                next,
            },
        )
    }

    async fn card(&self, gateway: &GatewayClient, film: &FilmRef) -> Result<Card, Failure> {
        Ok(match film {
            FilmRef::Id(id) => self.cards.one(gateway, *id).await?,
            FilmRef::Link(name) => {
                let link = links::find(self, gateway.addr(), name).await.map_err(links::failure)?;
                let mut card = self.cards.one(gateway, link.content_id).await?;
                card.has_picture |= self.picture_source(card.id).is_some();
                with_link(card, link)
            }
        })
    }

    async fn player(
        &self,
        site: &Site,
        gateway: &GatewayClient,
        film: &FilmRef,
        audio: Option<&str>,
    ) -> Answer {
        let newest = async {
            if site.is_frame {
                return Vec::new();
            }
            timeout(MORE_WAIT, self.cards.newest(gateway)).await.unwrap_or_default()
        };
        let (card, newest) = tokio::join!(self.card(gateway, film), newest);
        player_page(site, Player { card: &card?, audio }, newest)
    }

    /// A page of a link, made without reading a shard. `client` is `None` for a connection that was not admitted.
    pub(super) async fn without_shards(
        &self,
        client: Option<&Client>,
        request: &Request<()>,
        link: Link,
    ) -> Answer {
        let Ok(Route::Page(page)) = route(request.uri()) else { return Err(Failure::Internal) };
        let site = &self.site(client, request, &page);
        let card = &with_link(self.cards.cached(link.content_id).await, link);

        match page {
            Page::Player { audio, .. } => {
                player_page(site, Player { card, audio: audio.as_deref() }, Vec::new())
            }
            Page::Playlist(_) => Ok(playlist(site, card)),
            Page::Preview { max_size, .. } => Ok(json(&nsn_site::oembed(site, card, max_size))),
            _ => Err(Failure::Internal),
        }
    }

    /// The page of a private film, or the one that explains a refusal.
    pub(super) fn private(
        &self,
        client: Option<&Client>,
        request: &Request<()>,
        page: &Page,
        id: Result<ContentId, Refusal>,
    ) -> Answer {
        let site = &self.site(client, request, page);
        match id {
            Ok(id) => html(site, &PrivatePage { site, id }),
            Err(refusal) => missing(site, page, refusal_status(refusal).0),
        }
    }

    /// The page that explains this status of a player.
    async fn no_player(
        &self,
        site: &Site,
        gateway: &GatewayClient,
        page: &Page,
        film: &FilmRef,
        status: StatusCode,
    ) -> Answer {
        if status == StatusCode::NOT_FOUND
            && let Ok(id) = links::resolve(self, gateway.addr(), film).await
            && let Some(entry) = self.cards.library.entry(id).await
            && entry.number.is_some()
            && Duration::from_millis(site.now_ms.saturating_sub(entry.listed_ms)) < DELIVERY_TIME
        {
            return missing_page(site, Missing::Delivery, status);
        }
        missing(site, page, status)
    }

    async fn poster(
        &self,
        gateway: &GatewayClient,
        request: &Request<()>,
        id: ContentId,
    ) -> Answer {
        let facts = self.cards.facts(gateway, id).await?;
        if let Some(poster) = facts.as_ref().and_then(|facts| facts.poster.as_ref()) {
            return redirect(&format!("../v1/content/{poster}"));
        }
        if let Some(file) = self.cards.catalogue.picture(id)
            && let Ok(bytes) = tokio::fs::read(file).await
        {
            return Ok(document("image/jpeg", SHORT_LIVED, bytes));
        }
        if query(request.uri(), VIA).is_none()
            && let Some(partner) = self.picture_source(id)
        {
            let mut response = redirect(&format!("{partner}/poster/{id}?{VIA}=1"))?;
            *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
            return Ok(response);
        }
        Ok(document(assets::SVG, SHORT_LIVED, Poster::new(id).to_string()))
    }

    /// The address of the partner that has the picture of one of its uploads.
    fn picture_source(&self, id: ContentId) -> Option<PublicUrl> {
        self.network.partners.url_for_page(&self.network.links.picture_source(id)?)
    }

    async fn channel(
        &self,
        site: &Site,
        gateway: &GatewayClient,
        record: &nsn_relay::Channel,
        form: ChannelForm,
    ) -> Answer {
        let stream = async {
            let viewer = gateway.watch(&record.address).await.ok()?;
            timeout(STREAM_WAIT, viewer.window_after(0, 0)).await.ok()?.ok()?;
            viewer.status()
        };
        let selection =
            Selection { publisher: Some(record.address.clone()), ..Selection::default() };
        let (stream, films) = tokio::join!(stream, self.cards.films(gateway, &selection));

        let channel = Channel {
            address: &record.address,
            profile: Profile { name: record.name.clone(), picture: record.picture },
            stream: stream.as_ref().filter(|stream| !stream.is_ended),
            films: &films,
        };
        match form {
            ChannelForm::Page => html(site, &ChannelPage { site, channel }),
            ChannelForm::Frame => html(site, &ChannelFrame { site, channel }),
            ChannelForm::Feed => {
                render("application/rss+xml; charset=utf-8", &ChannelFeed { site, channel })
            }
            ChannelForm::Json => Ok(channel_json(record, stream.as_ref(), &films)),
        }
    }

    /// The absolute address of the site.
    pub(super) fn url(&self, client: Option<&Client>, request: &Request<()>) -> String {
        self.public_url.clone().unwrap_or_else(|| {
            let header =
                request.headers().get(HOST).and_then(|host| host.as_bytes().try_into().ok());
            let host = request.uri().authority().cloned().or(header);
            let scheme = if client.is_none_or(|it| it.is_https) { "https" } else { "http" };
            format!("{scheme}://{}", host.as_ref().map_or("localhost", |host| host.as_str()))
        })
    }

    /// `client` is `None` for a connection that was not admitted.
    fn site(&self, client: Option<&Client>, request: &Request<()>, page: &Page) -> Site {
        let depth = request.uri().path().trim_start_matches('/').matches('/').count();
        Site {
            name: self.name.clone(),
            url: self.url(client, request),
            root: if depth == 0 { "./".into() } else { "../".repeat(depth) },
            now_ms: nsn_base::clock::unix_ms(),
            is_local: client.is_some_and(|it| it.addr.to_canonical().is_loopback()),
            is_frame: page.is_frame(),
            partners: self.network.partners.for_page().iter().map(ToString::to_string).collect(),
        }
    }
}

/// The page or frame of a film. A page lists some of the `newest` films below it.
fn player_page(site: &Site, player: Player<'_>, newest: Vec<Card>) -> Answer {
    if player.card.facts.kind == Kind::Private {
        return missing_page(site, Missing::Key, StatusCode::OK);
    }
    if site.is_frame {
        return html(site, &EmbedPage { site, player });
    }

    let more: Vec<_> =
        newest.into_iter().filter(|it| !it.is_same_film(player.card)).take(MORE_LEN).collect();
    html(site, &WatchPage { site, player, more: &more })
}

fn playlist(site: &Site, card: &Card) -> Response<ResponseBody> {
    document("audio/x-mpegurl; charset=utf-8", REVALIDATE, nsn_site::playlist(site, card))
}

/// A file of the pages.
pub(crate) fn asset(path: &str) -> Answer {
    if path == "robots.txt" {
        return Ok(document("text/plain; charset=utf-8", SHORT_LIVED, include_str!("robots.txt")));
    }

    let asset = assets::find(path).ok_or(Failure::Route(RouteError::Unknown))?;
    Ok(document(asset.media_type, SHORT_LIVED, asset.text.into_owned()))
}

/// The running streams that this node carries, those with most viewers first.
async fn shows(gateway: &GatewayClient) -> Vec<Show> {
    let mut shows = Vec::new();
    for stream in gateway.live().streams() {
        if !stream.is_ended
            && let Ok(channel) = gateway.live().channel(&stream.account).await
        {
            shows.push(Show { stream, picture: channel.picture });
        }
    }
    shows.sort_by_key(|show| Reverse((show.stream.viewers, show.stream.stream)));
    shows
}

/// A channel for programs, also with a stream that has just ended.
fn channel_json(
    channel: &nsn_relay::Channel,
    stream: Option<&StreamStatus>,
    films: &[Card],
) -> Response<ResponseBody> {
    let film = |card: &Card| serde_json::json!({ "content_id": card.id, "title": card.title() });
    json(&serde_json::json!({
        "account": channel.address,
        "name": channel.name,
        "picture": channel.picture,
        "live_key": channel.live_key.map(BlobId),
        "stream": stream,
        "films": films.iter().map(film).collect::<Vec<_>>(),
    }))
}

/// The page that explains this status of another page.
fn missing(site: &Site, page: &Page, status: StatusCode) -> Answer {
    let missing = match (page, status) {
        (Page::Channel(..), StatusCode::NOT_FOUND) => Missing::Channel,
        (Page::Channel(..), StatusCode::UNAVAILABLE_FOR_LEGAL_REASONS) => Missing::DeniedChannel,
        (_, StatusCode::BAD_REQUEST) => Missing::Link,
        (_, StatusCode::NOT_FOUND) => Missing::Film,
        (_, StatusCode::UNAVAILABLE_FOR_LEGAL_REASONS) => Missing::DeniedFilm,
        (_, StatusCode::BAD_GATEWAY) => Missing::Source,
        _ => Missing::Capacity,
    };

    missing_page(site, missing, status)
}

fn missing_page(site: &Site, missing: Missing, status: StatusCode) -> Answer {
    let mut response = html(site, &MissingPage { site, missing })?;
    *response.status_mut() = status;
    Ok(response)
}

fn html(site: &Site, page: &impl Template) -> Answer {
    let mut response = render("text/html; charset=utf-8", page)?;
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, header(&site.policy())?);
    Ok(response)
}

fn render(media_type: &'static str, view: &impl Template) -> Answer {
    let text = view.render().map_err(|_| Failure::Internal)?;
    Ok(document(media_type, REVALIDATE, text))
}
