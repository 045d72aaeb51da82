//! The files below `/web/`. They come from `relay/web/src` without a compiler, so Cargo needs no Node.js.

use crate::bundle;
use std::{borrow::Cow, sync::LazyLock};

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
    "error.js",
    "legacy/feed.js",
    "legacy/live.js",
    "legacy/playlist.js",
    "legacy/relays.js",
    "legacy/stream.js",
    "legacy/subtitles.js",
    "loaders/bytes.js",
    "loaders/decrypting.js",
    "loaders/fragments.js",
    "loaders/head.js",
    "loaders/live.js",
    "loaders/parts.js",
    "loaders/past.js",
    "loaders/plain.js",
    "page/advice.js",
    "page/begin.js",
    "page/dom.js",
    "page/films.js",
    "page/form.js",
    "page/invitation.js",
    "page/languages.js",
    "page/live.js",
    "page/player.js",
    "page/poster.js",
    "page/private.js",
    "page/progress.js",
    "page/publication.js",
    "page/relays.js",
    "page/sources.js",
    "page/subtitles.js",
    "page/unfinished.js",
    "page/upload.js",
    "playback/control.js",
    "playback/cursor.js",
    "playback/failover.js",
    "playback/feed.js",
    "playback/film.js",
    "playback/ladder.js",
    "playback/live-buffer.js",
    "playback/live-controls.js",
    "playback/live-feed.js",
    "playback/live.js",
    "playback/media-source.js",
    "playback/pacer.js",
    "playback/playhead.js",
    "playback/playlist.js",
    "playback/quality.js",
    "playback/range.js",
    "playback/renditions.js",
    "playback/show.js",
    "playback/stall.js",
    "private/cipher.js",
    "private/decrypt.js",
    "private/encrypt.js",
    "private/playback.js",
    "private/worker.js",
    "relays/attempts.js",
    "relays/pool.js",
    "relays/relays.js",
    "relays/request.js",
    "tasks.js",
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

/// The script that each page runs.
const MAIN_SCRIPT: &str = "page/player.js";

/// The scripts that are served together with their imports, since a viewer waits for them.
const BUNDLED: [&str; 3] = ["page/live.js", "page/private.js", "page/sources.js"];

/// Paths of released versions, each with a script whose exports it serves too. Bundles do not include these.
const REEXPORTS: &[(&str, &str)] = &[
    ("live.js", "./page/live.js"),
    ("player.js", "./page/player.js"),
    ("stream.js", "./page/stream.js"),
    ("page/failover.js", "../playback/failover.js"),
    ("page/relays.js", "../legacy/relays.js"),
    ("page/stream.js", "../legacy/stream.js"),
    ("page/stream.js", "../playback/film.js"),
    ("playback/feed.js", "../legacy/feed.js"),
    ("playback/live.js", "../legacy/live.js"),
    ("playback/playlist.js", "../legacy/playlist.js"),
    ("private/playback.js", "../legacy/subtitles.js"),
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
    match path {
        "icon.svg" => Some(Asset { media_type: SVG, text: ICON.into() }),
        "style.css" => Some(Asset { media_type: "text/css; charset=utf-8", text: STYLE.into() }),
        _ => Some(Asset { media_type: "text/javascript; charset=utf-8", text: script(path)? }),
    }
}

/// The script at a path, as it is served.
fn script(path: &str) -> Option<Cow<'static, str>> {
    let mut text = bundle(path).or_else(|| source(path)).map(Cow::from);
    for (_, other) in REEXPORTS.iter().filter(|(known, _)| *known == path) {
        text.get_or_insert_default().to_mut().push_str(&format!("export * from '{other}';\n"));
    }
    text
}

/// The script at a path, as it is written.
fn source(path: &str) -> Option<&'static str> {
    SCRIPTS.iter().find(|(known, _)| *known == path).map(|(_, text)| *text)
}

/// The script at a path with its imports, if it is one of [`BUNDLED`].
fn bundle(path: &str) -> Option<&'static str> {
    static BUNDLES: LazyLock<[Option<String>; BUNDLED.len()]> =
        LazyLock::new(|| BUNDLED.map(|entry| bundle::link(entry, MAIN_SCRIPT, source)));
    BUNDLES.get(BUNDLED.iter().position(|entry| *entry == path)?)?.as_deref()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn players_import_only_the_main_script() {
        for entry in BUNDLED {
            let imports = bundle(entry).unwrap().lines().filter(|line| line.starts_with("import "));
            assert!(imports.eq(["import * as $main from '../page/player.js';"]), "{entry}");
        }
    }
}
