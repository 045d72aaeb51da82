//! The files below `/web/`. They are served as `relay/web/src` has them, so Cargo needs no Node.js.

use std::borrow::Cow;

/// The style sheet. It is part of each page, since browsers paint nothing until a linked one has arrived.
pub(crate) const STYLE: &str = include_str!("../../web/src/page/style.css");

const ICON: &str = include_str!("../../web/src/page/icon.svg");

/// Media type of the icon and of a [`Poster`](crate::Poster).
pub const SVG: &str = "image/svg+xml";

macro_rules! scripts {
    ($($path:literal,)*) => { &[$(($path, include_str!(concat!("../../web/src/", $path))),)*] };
}

/// Path and text of each script.
const SCRIPTS: &[(&str, &str)] = scripts![
    "page/advice.js",
    "page/begin.js",
    "page/dom.js",
    "page/failover.js",
    "page/films.js",
    "page/form.js",
    "page/invitation.js",
    "page/live.js",
    "page/player.js",
    "page/poster.js",
    "page/private.js",
    "page/progress.js",
    "page/publication.js",
    "page/relays.js",
    "page/sources.js",
    "page/stream.js",
    "page/subtitles.js",
    "page/unfinished.js",
    "page/upload.js",
    "playback/control.js",
    "playback/feed.js",
    "playback/live.js",
    "playback/playlist.js",
    "playback/quality.js",
    "playback/range.js",
    "playback/stall.js",
    "private/cipher.js",
    "private/decrypt.js",
    "private/encrypt.js",
    "private/playback.js",
    "private/worker.js",
    "upload/boxes.js",
    "upload/bytes.js",
    "upload/check.js",
    "upload/codecs.js",
    "upload/detect.js",
    "upload/duration.js",
    "upload/examine.js",
    "upload/exif.js",
    "upload/inspect.js",
    "upload/location.js",
    "upload/request.js",
    "upload/tus.js",
];

/// A file of the pages.
pub struct Asset {
    /// Value of `Content-Type`.
    pub media_type: &'static str,
    /// Its content.
    pub text: Cow<'static, str>,
}

/// The file at a path.
pub fn find(path: &str) -> Option<Asset> {
    let text = match path {
        "icon.svg" => return Some(Asset { media_type: SVG, text: ICON.into() }),
        // The paths of released versions.
        "live.js" | "player.js" | "stream.js" => format!("export * from './page/{path}';\n").into(),
        _ => SCRIPTS.iter().find(|(known, _)| *known == path)?.1.into(),
    };
    Some(Asset { media_type: "text/javascript; charset=utf-8", text })
}
