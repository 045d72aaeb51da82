//! Paths of the HTTP interface.

use crate::library::Selection;
use http::Uri;
use nsn_relay::{BlobId, ContentId, gateway::Target, live::Position};
use nsn_site::{LinkName, MaxSize};
use std::ops::RangeInclusive;

/// Maximum length of a search in characters. The rest is ignored.
const MAX_SEARCH: usize = 200;

/// Number of characters in the address of an account, which depends on the chain.
const ADDRESS_LEN: RangeInclusive<usize> = 46..=50;

/// What a path names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// `/v1/content/ID[.EXTENSION]`: the bytes of a content. `/v1/content/ID/NAME`: a part of a film file.
    Content(ContentId, Option<String>),
    /// `/v1/manifest/ID[?to=GROUP]`: the list of a content's shards, and the groups of the first shard up
    /// to this one, exclusive.
    Manifest { id: ContentId, to: Option<u32> },
    /// `/v1/shard/ID[?from=GROUP][&to=GROUP]`: a blob with the hashes to verify it, from one group
    /// of 16 KiB to another, exclusive.
    Shard { id: BlobId, from: u32, to: Option<u32> },
    /// `/v1/contents`: what this node has published, as JSON.
    Contents,
    /// `/v1/registered[?before=NUMBER]`: what is registered on the chain, as JSON.
    Registered { before: Option<u32> },
    /// `/v1/relays[?region=NAME][&others=1]`: relays of a region, and of the other regions, as JSON.
    Relays { region: Option<String>, with_others: bool },
    /// `/v1/live/ADDRESS[/qQUALITY]…`: the stream of the channel whose account has this address.
    Live { address: String, quality: u8, path: LivePath },
    /// `/v1/link/OWNER/NAME`: a link as JSON. With `.EXTENSION`: a redirect to its content.
    Link(LinkName, Option<String>),
    /// `/v1/link/OWNER/NAME?own=1`: a link as JSON, if it is that of an upload at this node.
    OwnLink(LinkName),
    /// `/v1/removals`: what was removed at this node, as JSON.
    Removals,
    /// `/health`: whether this node serves.
    Health,
    /// A page, or something that belongs to one.
    Page(Page),
}

/// What follows the address in a path of a live stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LivePath {
    /// `.mp4[?from=PART]`: the init segment, and all parts from that one or the newest keyframe on.
    Endless,
    /// `.m3u8[?rewind]`: the master playlist.
    Master,
    /// `.json`: the state of a stream that this node carries.
    Status,
    /// `/head[?after=TIME]`: the first signed head after that time.
    Head { after: u64 },
    /// `/STREAM/live.m3u8[?_HLS_msn=SEGMENT[&_HLS_part=INDEX]]`: the media playlist. `?parts=0` omits its parts.
    Playlist { stream: u64 },
    /// `/STREAM/rewind.m3u8`: the media playlist from the start of the stream on.
    RewindPlaylist { stream: u64 },
    /// `/STREAM/head?from=PART` or `?at=MILLIS`: the stored head that lists this position.
    PastHead { stream: u64, from: Position },
    /// `/STREAM/init.mp4`.
    InitSegment { stream: u64 },
    /// `/STREAM/FIRST-LAST.mp4`: these parts, joined.
    Parts { stream: u64, first: u32, end: u32 },
}

/// What a path of the pages names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    /// `/[?q=WORDS][&publisher=ADDRESS][&after=ID]`: the list. `before=NUMBER` begins at a registration.
    List(Selection),
    /// `/watch/ID[?audio=LANGUAGE]` or `/film/OWNER/NAME`, and `/embed/…` for a frame. Without a film, the page says so.
    Player { film: Option<FilmRef>, is_embedded: bool, audio: Option<String> },
    /// `/private/ID` or `/private/OWNER/NAME`, and `/private/embed/…` for a frame. It has a path of its own, so that
    /// it is known without a lookup that its fragment holds a key.
    Private { film: Option<FilmRef>, is_embedded: bool },
    /// The address of a player with `.m3u`: the film with its title, for players.
    Playlist(FilmRef),
    /// `/poster/ID`: a picture for a film.
    Poster(ContentId),
    /// `/v1/oembed?url=ADDRESS[&maxwidth=PIXELS][&maxheight=PIXELS]`.
    Preview { film: FilmRef, max_size: MaxSize },
    /// The channel of the account with this address.
    Channel(String, ChannelForm),
    /// `/feed.xml`: the newest films.
    Feed,
    /// `/network[?from=NUMBER]`: the nodes of the network, after so many of them.
    Network { from: u32 },
    /// `/upload`.
    Upload,
    /// `/web/NAME`: a file of the pages. Also `/robots.txt`.
    Asset(String),
}

impl Page {
    /// Whether any site may show it in an `iframe`.
    pub(crate) fn is_frame(&self) -> bool {
        matches!(
            self,
            Self::Player { is_embedded: true, .. }
                | Self::Private { is_embedded: true, .. }
                | Self::Channel(_, ChannelForm::Frame)
        )
    }
}

/// How a path names a film.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub(crate) enum FilmRef {
    Id(ContentId),
    Link(LinkName),
}

impl FilmRef {
    fn parse(text: &str) -> Option<Self> {
        Self::of_id(text).or_else(|| Self::of_link(text))
    }

    fn of_id(text: &str) -> Option<Self> {
        content_id(text.trim_end_matches('/')).ok().map(Self::Id)
    }

    fn of_link(text: &str) -> Option<Self> {
        LinkName::parse(text).map(Self::Link)
    }

    /// The film in the absolute address of a page.
    fn in_url(url: &str) -> Option<Self> {
        let path = url.split(['?', '#']).next()?;
        let link =
            ["/film/", "/embed/"].into_iter().find_map(|it| Self::of_link(path.rsplit_once(it)?.1));
        url.split(['/', '?', '#']).find_map(Self::of_id).or(link)
    }
}

/// The form in which a channel is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChannelForm {
    /// `/channel/ADDRESS`.
    Page,
    /// `/embed/ADDRESS`.
    Frame,
    /// `/channel/ADDRESS.rss`.
    Feed,
    /// `/channel/ADDRESS.json`.
    Json,
}

impl ChannelForm {
    pub(crate) fn has_player(self) -> bool {
        matches!(self, Self::Page | Self::Frame)
    }
}

impl Route {
    /// The content or blob whose data it serves.
    pub(crate) fn target(&self) -> Option<Target> {
        match self {
            Self::Content(id, _) | Self::Manifest { id, .. } => Some(Target::Content(*id)),
            Self::Shard { id, .. } => Some(Target::Blob(*id)),
            _ => None,
        }
    }
}

/// Why a path has no route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteError {
    /// There is no such path.
    Unknown,
    /// The path needs an id, and the text in its place is none.
    Id,
    /// A query parameter is not a number.
    Query,
    /// oEmbed is asked for in another format than JSON.
    Format,
}

/// Finds the route of a request.
pub(crate) fn route(uri: &Uri) -> Result<Route, RouteError> {
    let path = uri.path().trim_start_matches('/');
    let number = |name| {
        query(uri, name).map(|text| text.parse::<u32>()).transpose().map_err(|_| RouteError::Query)
    };
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    match (first, rest) {
        ("", _) => Ok(Route::Page(Page::List(Selection {
            search: query(uri, "q").unwrap_or_default().chars().take(MAX_SEARCH).collect(),
            after: query(uri, "after").map(|id| content_id(&id)).transpose()?,
            before: number("before")?,
            publisher: query(uri, "publisher").filter(|text| is_address(text)),
        }))),
        ("robots.txt", "") => Ok(Route::Page(Page::Asset(first.to_owned()))),
        ("health", "") => Ok(Route::Health),
        ("watch", id) if id.ends_with(".m3u") => {
            Ok(Route::Page(Page::Playlist(FilmRef::Id(content_id(id)?))))
        }
        ("film", name) if name.ends_with(".m3u") => {
            let film = FilmRef::of_link(name.trim_end_matches(".m3u"));
            Ok(Route::Page(Page::Playlist(film.ok_or(RouteError::Unknown)?)))
        }
        ("embed", address) if is_address(address) => {
            Ok(Route::Page(Page::Channel(address.into(), ChannelForm::Frame)))
        }
        ("watch" | "film" | "embed", rest) => {
            let film = if first == "watch" { FilmRef::of_id(rest) } else { FilmRef::parse(rest) };
            Ok(Route::Page(Page::Player {
                film,
                is_embedded: first == "embed",
                audio: query(uri, "audio"),
            }))
        }
        // A service worker serves the pages below its own folder.
        ("private", "worker.js") => Ok(Route::Page(Page::Asset(path.to_owned()))),
        ("private", rest) => {
            let framed = rest.strip_prefix("embed/");
            Ok(Route::Page(Page::Private {
                film: FilmRef::parse(framed.unwrap_or(rest)),
                is_embedded: framed.is_some(),
            }))
        }
        ("poster", id) => Ok(Route::Page(Page::Poster(content_id(id)?))),
        ("channel", name) => {
            let name = name.trim_end_matches('/');
            let (address, extension) = name.split_once('.').unwrap_or((name, ""));
            let form = match extension {
                "" => ChannelForm::Page,
                "rss" => ChannelForm::Feed,
                "json" => ChannelForm::Json,
                _ => return Err(RouteError::Unknown),
            };
            Ok(Route::Page(Page::Channel(address.into(), form)))
        }
        ("network", "") => Ok(Route::Page(Page::Network { from: number("from")?.unwrap_or(0) })),
        ("upload", "") => Ok(Route::Page(Page::Upload)),
        ("feed.xml", "") => Ok(Route::Page(Page::Feed)),
        ("web", name) if !name.is_empty() => Ok(Route::Page(Page::Asset(name.to_owned()))),
        ("v1", rest) => match rest.split_once('/').unwrap_or((rest, "")) {
            ("content", rest) => {
                Ok(match rest.split_once('/').filter(|(id, _)| !id.contains('.')) {
                    Some((id, part)) => Route::Content(content_id(id)?, Some(part.to_owned())),
                    None => Route::Content(content_id(rest)?, None),
                })
            }
            ("manifest", id) => Ok(Route::Manifest { id: content_id(id)?, to: number("to")? }),
            ("shard", id) => Ok(Route::Shard {
                id: id.parse().map_err(|_| RouteError::Id)?,
                from: number("from")?.unwrap_or(0),
                to: number("to")?,
            }),
            ("link", rest) if query(uri, "own").is_some_and(|it| it == "1") => {
                LinkName::parse(rest).map(Route::OwnLink).ok_or(RouteError::Unknown)
            }
            ("link", rest) => link_route(rest).ok_or(RouteError::Unknown),
            ("live", rest) => live_route(rest, uri).ok_or(RouteError::Unknown),
            ("removals", "") => Ok(Route::Removals),
            ("contents", "") => Ok(Route::Contents),
            ("registered", "") => Ok(Route::Registered { before: number("before")? }),
            ("relays", "") => Ok(Route::Relays {
                region: query(uri, "region"),
                with_others: query(uri, "others").is_some_and(|it| it == "1"),
            }),
            ("oembed", "") if query(uri, "format").is_some_and(|it| it != "json") => {
                Err(RouteError::Format)
            }
            ("oembed", "") => {
                let url = query(uri, "url").unwrap_or_default();
                let film = FilmRef::in_url(&url);
                let max_size = MaxSize { width: number("maxwidth")?, height: number("maxheight")? };
                Ok(Route::Page(Page::Preview { film: film.ok_or(RouteError::Unknown)?, max_size }))
            }
            _ => Err(RouteError::Unknown),
        },
        _ => Err(RouteError::Unknown),
    }
}

/// What follows `/v1/uploads` in a path of uploads. These have no [`Route`], so they are never redirected.
pub(crate) fn upload_path(uri: &Uri) -> Option<&str> {
    let rest = uri.path().trim_start_matches('/').strip_prefix("v1/uploads")?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

/// The route of what follows `/v1/link/`.
fn link_route(rest: &str) -> Option<Route> {
    let (name, extension) = rest.split_once('.').unwrap_or((rest, ""));
    let name = LinkName::parse(name)
        .filter(|_| extension.bytes().all(|byte| byte.is_ascii_alphanumeric()))?;
    Some(Route::Link(name, Some(extension.to_owned()).filter(|it| !it.is_empty())))
}

/// The route of what follows `/v1/live/`.
fn live_route(rest: &str, uri: &Uri) -> Option<Route> {
    let (address, mut rest) = rest.split_at(rest.find(['.', '/'])?);
    let mut quality = 0;
    if let Some(numbered) = rest.strip_prefix("/q") {
        quality = numbered.get(..1)?.parse().ok().filter(|number| *number > 0)?;
        rest = numbered.get(1..)?;
    }

    let path = match rest {
        ".mp4" => LivePath::Endless,
        ".m3u8" => LivePath::Master,
        ".json" => LivePath::Status,
        "/head" => {
            LivePath::Head { after: query(uri, "after").map_or(Some(0), |it| it.parse().ok())? }
        }
        _ => {
            let (stream, name) = rest.strip_prefix('/')?.split_once('/')?;
            match (stream.parse().ok()?, name) {
                (stream, "live.m3u8") => LivePath::Playlist { stream },
                (stream, "rewind.m3u8") => LivePath::RewindPlaylist { stream },
                (stream, "head") => LivePath::PastHead { stream, from: position(uri)? },
                (stream, "init.mp4") => LivePath::InitSegment { stream },
                (stream, _) => {
                    let (first, last) = name.strip_suffix(".mp4")?.split_once('-')?;
                    LivePath::Parts {
                        stream,
                        first: first.parse().ok()?,
                        end: last.parse::<u32>().ok()?.checked_add(1)?,
                    }
                }
            }
        }
    };
    Some(Route::Live { address: address.to_owned(), quality, path })
}

/// The position in a stream that a query names.
fn position(uri: &Uri) -> Option<Position> {
    let number = |name| query(uri, name)?.parse().ok();
    number("from").map(Position::Part).or_else(|| number("at").map(Position::Millis))
}

/// Whether a text has the form of an account's address, and is no part of an id.
fn is_address(text: &str) -> bool {
    ADDRESS_LEN.contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && !text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Parses `ID` or `ID.EXTENSION`. Players want an extension, and the content's type does not depend
/// on it.
fn content_id(text: &str) -> Result<ContentId, RouteError> {
    let id = text.split_once('.').map_or(text, |(id, _)| id);
    id.parse().map_err(|_| RouteError::Id)
}

/// The value of a query parameter.
pub(crate) fn query(uri: &Uri, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(uri.query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(path: &str) -> Result<Route, RouteError> {
        route(&path.parse().unwrap())
    }

    #[test]
    fn paths_lead_to_their_routes() {
        let id = "ab".repeat(32);
        let blob: BlobId = id.parse().unwrap();
        let content = ContentId(blob);
        assert_eq!(parse(&format!("/v1/content/{id}")), Ok(Route::Content(content, None)));
        assert_eq!(parse(&format!("/v1/content/{id}.mp4?x=1")), Ok(Route::Content(content, None)));
        let manifest = |to| Ok(Route::Manifest { id: content, to });
        assert_eq!(parse(&format!("/v1/manifest/{id}")), manifest(None));
        assert_eq!(parse(&format!("/v1/manifest/{id}?to=128")), manifest(Some(128)));
        let shard = |from, to| Ok(Route::Shard { id: blob, from, to });
        assert_eq!(parse(&format!("/v1/shard/{id}")), shard(0, None));
        assert_eq!(parse(&format!("/v1/shard/{id}?from=3&to=9")), shard(3, Some(9)));
        assert_eq!(parse(&format!("/v1/shard/{id}?from=-3")), Err(RouteError::Query));
        let player =
            |film, is_embedded| Ok(Route::Page(Page::Player { film, is_embedded, audio: None }));
        assert_eq!(parse(&format!("/embed/{id}")), player(Some(FilmRef::Id(content)), true));
        assert_eq!(parse("/film/-/a-1/"), player(Some(FilmRef::of_link("-/a-1").unwrap()), false));
        assert_eq!(parse("/watch/film"), player(None, false));
        assert_eq!(
            parse("/v1/relays?region=eu"),
            Ok(Route::Relays { region: Some("eu".into()), with_others: false })
        );
        let selection =
            Selection { search: "a é".into(), after: None, before: Some(7), publisher: None };
        assert_eq!(parse("/?before=7&q=a+%C3%A9"), Ok(Route::Page(Page::List(selection))));
        assert_eq!(parse("/v1/registered"), Ok(Route::Registered { before: None }));
        assert_eq!(parse("/v1/registered?before=film"), Err(RouteError::Query));
        assert_eq!(parse("/health"), Ok(Route::Health));
        assert_eq!(parse("/web/player.js"), Ok(Route::Page(Page::Asset("player.js".into()))));
        assert_eq!(parse("/v1/content/film.mp4"), Err(RouteError::Id));
        assert_eq!(parse("/favicon.ico"), Err(RouteError::Unknown));
        assert_eq!(parse("/v2/content"), Err(RouteError::Unknown));
    }

    proptest! {
        #[test]
        fn any_path_is_answered(path in "/[a-z0-9/.?=&%]{0,60}") {
            let _ = parse(&path);
        }
    }
}
