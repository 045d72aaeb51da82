//! The files below `/web/`. They are served as `relay/web/src` has them, so Cargo needs no Node.js.

use std::{borrow::Cow, collections::HashMap, sync::LazyLock};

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
    "loaders/bytes.js",
    "loaders/decrypting.js",
    "loaders/fragments.js",
    "loaders/head.js",
    "loaders/live.js",
    "loaders/parts.js",
    "loaders/plain.js",
    "page/advice.js",
    "page/begin.js",
    "page/dom.js",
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
    "page/subtitles.js",
    "page/unfinished.js",
    "page/upload.js",
    "playback/control.js",
    "playback/failover.js",
    "playback/feed.js",
    "playback/film.js",
    "playback/live-feed.js",
    "playback/live.js",
    "playback/media-source.js",
    "playback/pacer.js",
    "playback/playlist.js",
    "playback/quality.js",
    "playback/range.js",
    "playback/renditions.js",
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
        "live.js" | "player.js" => format!("export * from './page/{path}';\n").into(),
        "stream.js" => "export * from './playback/film.js';\n".into(),
        "page/stream.js" => "export * from '../playback/film.js';\n".into(),
        "page/failover.js" => "export * from '../playback/failover.js';\n".into(),
        _ => SCRIPTS.iter().find(|(known, _)| *known == path)?.1.into(),
    };
    Some(Asset { media_type: "text/javascript; charset=utf-8", text })
}

/// A script and all that it imports, directly or not. A page names them in advance, since browsers would find
/// them one round trip after the other.
pub(crate) fn with_imports(entry: &'static str) -> Vec<&'static str> {
    static IMPORTS: LazyLock<HashMap<&str, Vec<&str>>> = LazyLock::new(|| {
        let known = |path: String| SCRIPTS.iter().map(|(it, _)| *it).find(|it| *it == path);
        let of = |path, text| imports(path, text).filter_map(known).collect();
        SCRIPTS.iter().map(|&(path, text)| (path, of(path, text))).collect()
    });

    let mut found = Vec::new();
    let mut pending = vec![entry];
    while let Some(path) = pending.pop() {
        if !found.contains(&path) {
            found.push(path);
            pending.extend(IMPORTS.get(path).into_iter().flatten());
        }
    }
    found
}

/// The paths that the script at `path` imports. Scripts lie at most one folder deep.
fn imports(path: &str, text: &str) -> impl Iterator<Item = String> {
    let folder = path.trim_end_matches(|c| c != '/');
    text.lines().filter_map(move |line| {
        let name = line.strip_prefix("import ")?.split('\'').nth(1)?;
        Some(name.strip_prefix("../").map_or_else(|| name.replacen("./", folder, 1), str::to_owned))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_import_is_served() {
        for (path, text) in SCRIPTS {
            for import in imports(path, text) {
                assert!(find(&import).is_some(), "{path} imports {import}");
            }
        }
        assert!(with_imports("page/live.js").contains(&"relays/pool.js"));
    }
}
