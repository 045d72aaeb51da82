//! Paths of the HTTP interface.

use http::Uri;
use nsn_relay::{BlobId, ContentId, gateway::Target};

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
    /// `/v1/relays?region=NAME`: relays of a region, as JSON.
    Relays { region: Option<String> },
    /// `/health`: whether this node serves.
    Health,
    /// `/[?before=NUMBER]`: the films on the chain, and those of this node.
    Index { before: Option<u32> },
    /// `/embed/ID`: a page with nothing but a player.
    Embed(ContentId),
    /// `/web/NAME`: a file of the player.
    Asset(String),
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
}

/// Finds the route of a request.
pub(crate) fn route(uri: &Uri) -> Result<Route, RouteError> {
    let path = uri.path().trim_start_matches('/');
    let number =
        |name| query(uri, name).map(str::parse::<u32>).transpose().map_err(|_| RouteError::Query);
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    match (first, rest) {
        ("", _) => Ok(Route::Index { before: number("before")? }),
        ("health", "") => Ok(Route::Health),
        ("embed", id) => Ok(Route::Embed(content_id(id)?)),
        ("web", name) if !name.is_empty() => Ok(Route::Asset(name.to_owned())),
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
            ("contents", "") => Ok(Route::Contents),
            ("registered", "") => Ok(Route::Registered { before: number("before")? }),
            ("relays", "") => Ok(Route::Relays { region: query(uri, "region").map(str::to_owned) }),
            _ => Err(RouteError::Unknown),
        },
        _ => Err(RouteError::Unknown),
    }
}

/// Parses `ID` or `ID.EXTENSION`. Players want an extension, and the content's type does not depend
/// on it.
fn content_id(text: &str) -> Result<ContentId, RouteError> {
    let id = text.split_once('.').map_or(text, |(id, _)| id);
    id.parse().map_err(|_| RouteError::Id)
}

/// The value of a query parameter, not decoded: none of them needs characters that are encoded.
pub(crate) fn query<'a>(uri: &'a Uri, name: &str) -> Option<&'a str> {
    let mut pairs = uri.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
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
        assert_eq!(parse(&format!("/embed/{id}")), Ok(Route::Embed(content)));
        assert_eq!(parse("/v1/relays?region=eu"), Ok(Route::Relays { region: Some("eu".into()) }));
        assert_eq!(parse("/"), Ok(Route::Index { before: None }));
        assert_eq!(parse("/?before=7"), Ok(Route::Index { before: Some(7) }));
        assert_eq!(parse("/v1/registered"), Ok(Route::Registered { before: None }));
        assert_eq!(parse("/v1/registered?before=film"), Err(RouteError::Query));
        assert_eq!(parse("/health"), Ok(Route::Health));
        assert_eq!(parse("/web/player.js"), Ok(Route::Asset("player.js".into())));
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
