//! Sends viewers to a partner while this node is busy, full or drained, or reaches no source.

use crate::{
    client::Client,
    handlers::{Front, content::is_only_if_cached},
    partners::Urgency,
    response::{ResponseBody, failure::Failure, header, text},
    route::{FilmRef, LivePath, Page, Route, query, route},
};
use http::{
    Method, Request, Response, StatusCode,
    header::{LOCATION, RANGE},
};
use nsn_base::address::SourcePrefix;
use nsn_media::table::PLAYLIST;
use nsn_relay::{
    Refusal,
    gateway::{BUSY_LOAD, FULL_LOAD, Gateway, Refused},
};
use std::net::IpAddr;

/// Query parameter of a request that was redirected. It is not redirected again, so there are no loops.
pub(super) const VIA: &str = "via";

/// What a request shows.
#[derive(Debug, Hash, PartialEq, Eq)]
enum Subject {
    Film(FilmRef),
    /// By the address of its account.
    Channel(String),
    Site,
}

/// A request that a partner may answer.
#[derive(Debug, PartialEq, Eq)]
struct Movable {
    subject: Subject,
    /// Whether a viewer begins to watch with it. Browsers and VLC follow no later redirect.
    is_start: bool,
}

impl Front {
    /// The answer for a new viewer while this node is busy; `None` if it should serve the request.
    pub(crate) async fn redirect_new_viewer(
        &self,
        client: &Client,
        request: &Request<()>,
    ) -> Option<Response<ResponseBody>> {
        self.partners()?;
        let urgency = match self.gateway.borrow().as_ref()?.load() {
            FULL_LOAD => Urgency::Full,
            BUSY_LOAD.. => Urgency::Busy,
            _ => return None,
        };
        let Movable { subject, is_start } = movable(request)?;
        let is_new = is_start || (subject != Subject::Site && !client.gateway.was_served());
        if is_new { self.redirect(client.addr, request, urgency).await } else { None }
    }

    /// The answer in place of a refusal: a redirect, or the page of a link that partners may not know, whose video
    /// is then redirected. `client` is `None` for a connection that was not admitted.
    pub(crate) async fn hand_over(
        &self,
        client: Option<&Client>,
        viewer: IpAddr,
        request: &Request<()>,
        urgency: Urgency,
    ) -> Option<Response<ResponseBody>> {
        if let Some(redirect) = self.redirect(viewer, request, urgency).await {
            return Some(redirect);
        }

        let Subject::Film(FilmRef::Link(name)) = movable(request)?.subject else { return None };
        // Without a partner for the video, the refusal says more than a player that does not start.
        self.partners().filter(|_| urgency == Urgency::Full)?.choose(&name, urgency)?;
        let link = self.served_link(viewer, &name).await.ok()?;
        Box::pin(self.pages.without_shards(client, request, link)).await.ok()
    }

    /// A redirect to a partner, or 451 for what the operator withholds. `None` if no partner may answer.
    async fn redirect(
        &self,
        viewer: IpAddr,
        request: &Request<()>,
        urgency: Urgency,
    ) -> Option<Response<ResponseBody>> {
        let partners = self.partners()?;
        let Movable { subject, .. } = movable(request)?;
        // The deny list is unknown until the shard service has started.
        let gateway = self.gateway.borrow().clone()?;
        match check(self, &gateway, viewer, &subject).await {
            Ok(()) => {}
            Err(refusal @ Refusal::Denied) => {
                let refused = Refused { refusal, retry_after: None, others: Vec::new() };
                return Some(self.pages.explain(request, &Failure::Refused(refused)));
            }
            Err(_) => return None,
        }

        let partner = partners.choose((&subject, SourcePrefix::from_ip(viewer)), urgency)?;
        let path = request.uri().path().trim_start_matches('/');
        let query = query_at_partner(request.uri().query().unwrap_or_default());
        // Browsers keep a fragment unless the new address has one. This drops a key behind the wrong path.
        let is_player = matches!(route(request.uri()), Ok(Route::Page(Page::Player { .. })));
        let fragment = if is_player { "#" } else { "" };
        let location = header(&format!("{partner}/{path}?{query}{fragment}")).ok()?;

        let mut response =
            text(StatusCode::TEMPORARY_REDIRECT, &format!("{partner} serves it now"));
        response.headers_mut().insert(LOCATION, location);
        self.metrics.redirects_total.inc();
        Some(response)
    }
}

/// The query of a redirect. It lacks the directives of HLS, since a partner may number the segments differently.
fn query_at_partner(query: &str) -> String {
    let kept = query.split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("_HLS_"));
    kept.flat_map(|pair| [pair, "&"]).chain([VIA, "=1"]).collect()
}

/// Fails unless this node would show the subject, and any relay can find it.
async fn check(
    front: &Front,
    gateway: &Gateway,
    viewer: IpAddr,
    subject: &Subject,
) -> Result<(), Refusal> {
    match subject {
        // A partner finds the link of an upload only if it has this node as its partner, and is of version 0.3.0 or later.
        Subject::Film(film @ FilmRef::Link(name)) if name.is_local() || name.may_be_upload() => {
            let id = front.content_of(viewer, film).await?;
            let on_chain = front.pages.cards.library.target_on_chain(name).await;
            if on_chain == Some(id) { Ok(()) } else { Err(Refusal::NotFound) }
        }
        Subject::Film(film) => front.content_of(viewer, film).await.map(drop),
        Subject::Channel(address) => gateway.live().channel(address).await.map(drop),
        Subject::Site => Ok(()),
    }
}

/// `None` for requests about this node itself, and for those of clients that verify: they choose their
/// relays themselves, and have to know which one has sent wrong bytes.
fn movable(request: &Request<()>) -> Option<Movable> {
    if !matches!(*request.method(), Method::GET | Method::HEAD)
        || query(request.uri(), VIA).is_some()
        || is_only_if_cached(request.headers())
    {
        return None;
    }

    let is_whole = request.headers().get(RANGE).is_none_or(|range| range == "bytes=0-");
    let (subject, is_start) = match route(request.uri()).ok()? {
        Route::Content(id, part) => {
            (Subject::Film(FilmRef::Id(id)), is_whole && part.is_none_or(|name| name == PLAYLIST))
        }
        Route::Live { path: LivePath::Head { .. } | LivePath::PastHead { .. }, .. } => return None,
        Route::Live { address, path, .. } => {
            (Subject::Channel(address), matches!(path, LivePath::Endless | LivePath::Master))
        }
        Route::Page(Page::Player { film, .. }) => (Subject::Film(film?), true),
        Route::Page(Page::Playlist(film) | Page::Preview { film, .. }) => {
            (Subject::Film(film), false)
        }
        Route::Page(Page::Poster(id)) => (Subject::Film(FilmRef::Id(id)), false),
        Route::Page(Page::Channel(address, form)) => (Subject::Channel(address), form.has_player()),
        Route::Page(Page::List(_) | Page::Feed | Page::Network { .. }) => (Subject::Site, false),
        _ => return None,
    };

    Some(Movable { subject, is_start })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_start(path: &str, headers: &[(&str, &str)]) -> Option<bool> {
        let mut request = Request::get(path.replace("ID", &"0".repeat(64)));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        movable(&request.body(()).unwrap()).map(|movable| movable.is_start)
    }

    #[test]
    fn blocking_reload_moves_without_its_directives() {
        assert_eq!(is_start("/v1/live/5F/1/live.m3u8?_HLS_msn=7", &[]), Some(false));
        assert_eq!(query_at_partner("_HLS_msn=7&parts=0&_HLS_part=1"), "parts=0&via=1");
        assert_eq!(query_at_partner(""), "via=1");
    }

    #[test]
    fn seeks_and_segments_are_no_starts() {
        for path in [
            "/watch/ID",
            "/film/5F/a",
            "/embed/ID",
            "/v1/content/ID.mp4",
            "/v1/live/5F.m3u8",
            "/channel/5F",
        ] {
            assert_eq!(is_start(path, &[("range", "bytes=0-")]), Some(true), "{path}");
        }
        assert_eq!(is_start("/v1/content/ID", &[("range", "bytes=9-")]), Some(false));
        assert_eq!(is_start("/v1/live/5F/1/2-3.mp4", &[]), Some(false));
    }

    #[test]
    fn requests_for_this_node_stay() {
        for path in
            ["/health", "/v1/relays", "/v1/shard/ID", "/web/player.js", "/watch/ID?t=3&via=1"]
        {
            assert_eq!(is_start(path, &[]), None, "{path}");
        }
        assert_eq!(is_start("/v1/content/ID", &[("cache-control", "only-if-cached")]), None);
    }

    #[test]
    fn pages_with_secrets_are_never_redirected() {
        for path in [
            "/upload",
            "/upload/",
            "/v1/uploads",
            "/v1/uploads/key",
            "/private/-/a",
            "/private/embed/-/a",
            "/private/ID",
            "/private/embed/5F/a",
        ] {
            assert_eq!(movable(&Request::get(path).body(()).unwrap()), None, "{path}");
        }
    }
}
