//! The HLS playlists of a stream.

use super::watch::Watch;
use crate::{
    response::{ResponseBody, document, failure::Failure, text},
    route::query,
};
use bytes::Bytes;
use http::{Request, Response, StatusCode, header::USER_AGENT};
use nsn_relay::live::{
    Window,
    hls::{self, Directives, Playlist, RELOAD_TIMEOUT, Variant},
};
use std::{borrow::Cow, time::Duration};
use tokio::time::timeout;

/// Time for which the multivariant playlist of a new stream waits for its second segment.
const VARIANT_WAIT: Duration = Duration::from_secs(3);

const PLAYLIST_TYPE: &str = "application/vnd.apple.mpegurl";

/// `Cache-Control` of a playlist. A cache in front asks once a second for all its viewers.
const CHANGING: &str = "max-age=0, s-maxage=1";

/// The same for the answer to a blocking reload, after which a player asks for another address.
const AWAITED: &str = "max-age=0, s-maxage=4";

/// Marks a refusal that a partner would give too.
#[derive(Clone)]
pub(crate) struct SenderPause;

/// The multivariant playlist: of all qualities with a picture, or of the further quality that the path names.
pub(super) async fn multivariant<B>(
    watch: &Watch,
    request: &Request<B>,
    address: &str,
) -> Result<Response<ResponseBody>, Failure> {
    let window = watch.find(|it| !it.head.is_ended).await?;
    let is_rewound = query(request.uri(), "rewind").is_some();
    if is_rewound {
        rewind_text(watch, window.head.stream).await?;
    } else if let Ok(longer) =
        timeout(VARIANT_WAIT, watch.find(|it| it.playlist.can_choose_variant())).await
    {
        longer?;
    }

    watch.viewer.wait_for_qualities().await;
    let qualities =
        if watch.quality == 0 { watch.viewer.video_qualities() } else { vec![watch.quality] };
    let windows: Option<Vec<_>> =
        qualities.iter().map(|quality| watch.viewer.window(*quality)).collect();
    let windows = windows.ok_or(Failure::NotLive)?;

    let variants = qualities.iter().zip(&windows).map(|(&quality, window)| Variant {
        path: match watch.quality {
            0 => format!("{address}{}", folder(quality)),
            _ => format!("q{quality}"),
        },
        playlist: &window.playlist,
        head: &window.head,
        tracks: watch.viewer.description(quality),
    });
    let variants: Vec<_> = variants.collect();
    let playlist =
        if is_rewound { hls::rewind_multivariant(&variants) } else { hls::multivariant(&variants) };
    Ok(document(PLAYLIST_TYPE, CHANGING, playlist))
}

/// What follows the channel's address in the paths of a quality.
fn folder(quality: u8) -> String {
    if quality == 0 { String::new() } else { format!("/q{quality}") }
}

/// The media playlist from the start of the stream on.
pub(super) async fn rewind(watch: &Watch, stream: u64) -> Result<Response<ResponseBody>, Failure> {
    Ok(document(PLAYLIST_TYPE, CHANGING, rewind_text(watch, stream).await?))
}

/// Its text, as soon as it has a segment.
async fn rewind_text(watch: &Watch, stream: u64) -> Result<Bytes, Failure> {
    let mut window = watch.find_held(stream, |_| true).await?;
    loop {
        let text = Box::pin(watch.viewer.past().playlist()).await;
        if let Some(text) = text.map_err(|refusal| watch.past_failure(refusal))? {
            return Ok(text);
        }

        let end = window.head.end();
        window = watch.find_of(stream, |it| it.head.end() > end).await?;
    }
}

/// The media playlist, as soon as it has the segment or part that the query names.
pub(super) async fn media<B>(
    watch: &Watch,
    request: &Request<B>,
    stream: u64,
) -> Result<Response<ResponseBody>, Failure> {
    let is_listed = |window: &Window| !window.playlist.is_empty();
    watch.find_of(stream, is_listed).await?;
    watch.count_poll(request);

    let uri = request.uri();
    let directives = Directives { segment: query(uri, "_HLS_msn"), part: query(uri, "_HLS_part") };
    let unblocked = watch
        .find_of(stream, |it| is_listed(it) && it.playlist.satisfies(&directives) != Ok(false));
    let Ok(window) = timeout(RELOAD_TIMEOUT, unblocked).await else {
        let mut response =
            text(StatusCode::SERVICE_UNAVAILABLE, "the stream has paused; try again soon");
        response.extensions_mut().insert(SenderPause);
        return Ok(response);
    };
    let window = window?;
    if let Err(error) = window.playlist.satisfies(&directives) {
        return Ok(text(StatusCode::BAD_REQUEST, &error.to_string()));
    }

    let playlist = match adapt(&window.playlist, request) {
        Cow::Borrowed(_) => with_reports(watch, &window),
        Cow::Owned(adapted) => adapted.media().into(),
    };
    let caching = match directives.segment {
        // Other players must not get its short form.
        _ if is_vlc(request) => "no-store",
        Some(_) => AWAITED,
        None => CHANGING,
    };
    Ok(document(PLAYLIST_TYPE, caching, playlist))
}

/// The form of a playlist that suits a request.
fn adapt<'a, B>(playlist: &'a Playlist, request: &Request<B>) -> Cow<'a, Playlist> {
    let mut playlist = Cow::Borrowed(playlist);
    if query(request.uri(), "parts").is_some_and(|value| value == "0") {
        playlist = Cow::Owned(playlist.without_parts());
    }

    // VLC begins up to 15 s before the end, so each further segment would add to its delay.
    if is_vlc(request) {
        playlist = Cow::Owned(playlist.shortened());
    }
    playlist
}

fn is_vlc<B>(request: &Request<B>) -> bool {
    let agent = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.contains("LibVLC"))
}

/// The media playlist of a window, with the newest parts of the other qualities that its players can change to.
fn with_reports(watch: &Watch, window: &Window) -> Bytes {
    let playlist = window.media_playlist();
    let qualities = watch.viewer.video_qualities();
    if qualities.len() == 1 || !qualities.contains(&watch.quality) || window.head.is_ended {
        return playlist;
    }

    let to_channel = if watch.quality == 0 { ".." } else { "../.." };
    let report = |quality| {
        let uri = format!("{to_channel}{}/{}/live.m3u8", folder(quality), window.head.stream);
        watch.viewer.window(quality)?.playlist.rendition_report(&uri)
    };
    let others = qualities.into_iter().filter(|quality| *quality != watch.quality);
    let reports: String = others.filter_map(report).collect();
    [&playlist, reports.as_bytes()].concat().into()
}
