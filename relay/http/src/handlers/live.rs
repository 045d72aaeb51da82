//! Live streams over HTTP: one endless MP4 response, HLS, and heads for pages that verify.

use crate::{
    access_log::LogEntry,
    client::Client,
    content::ReadError,
    handlers::content::whole,
    response::{
        ResponseBody, document,
        failure::Failure,
        json,
        stream::{BlobReader, Pieces, streamed},
        text,
    },
    route::{LivePath, query},
};
use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Request, Response, StatusCode,
    header::{ACCESS_CONTROL_EXPOSE_HEADERS, CONTENT_LENGTH, RANGE, USER_AGENT},
};
use nsn_relay::{
    Refusal,
    content::manifest::ShardEntry,
    gateway::GatewayClient,
    live::{
        Viewer, Window,
        hls::{Directives, Playlist, RELOAD_TIMEOUT},
    },
};
use std::{
    borrow::Cow,
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Time for which a player waits for a stream, which this node may have to find first.
const FIND_TIME: Duration = Duration::from_secs(8);

/// Time for which the multivariant playlist of a new stream waits for its second segment.
const VARIANT_WAIT: Duration = Duration::from_secs(3);

/// Time without a part after which an empty `free` box is sent. mpv and nginx end silent connections.
const MAX_SILENCE: Duration = Duration::from_secs(9);
const FREE_BOX: Bytes = Bytes::from_static(b"\0\0\0\x08free");

const PLAYLIST_TYPE: &str = "application/vnd.apple.mpegurl";

/// Number of the first part in an endless response.
const NSN_FIRST_PART: HeaderName = HeaderName::from_static("nsn-first-part");

/// The id that Apple's players send with all requests of one playback.
const PLAYBACK_SESSION: HeaderName = HeaderName::from_static("x-playback-session-id");

/// Marks a refusal that a partner would give too.
#[derive(Clone)]
pub(crate) struct SenderPause;

/// Answers a request below `/v1/live/ADDRESS`.
pub(crate) async fn answer<B>(
    client: &Client,
    request: &Request<B>,
    address: &str,
    path: LivePath,
    entry: &LogEntry,
) -> Result<Response<ResponseBody>, Failure> {
    let range = request.headers().get(RANGE);
    // Apple's players ask for two bytes first, and take the page's next source after a refusal.
    if path == LivePath::Endless && range.is_some_and(|range| range != "bytes=0-") {
        return Err(Failure::Range(0));
    }

    let gateway = client.gateway.clone();
    let watch = Watch { viewer: gateway.watch(address).await.map_err(Failure::Refused)?, gateway };
    let reader = match path {
        LivePath::Head { after } => return head(&watch, after).await,
        LivePath::Status => return Ok(json(&watch.viewer.status().ok_or(Failure::NotLive)?)),
        LivePath::Master => return multivariant_playlist(&watch, address).await,
        LivePath::Playlist { stream } => return media_playlist(&watch, request, stream).await,
        LivePath::InitSegment { stream } => {
            let window = watch.find_of(stream, |_| true).await?;
            Reader::new(watch, [window.head.init_segment].into(), None)
        }
        LivePath::Parts { stream, first, end } => {
            let window =
                watch.find_of(stream, |it| it.head.end() >= end || it.head.is_ended).await?;
            if end > window.head.end() || !(window.start..end).contains(&first) {
                return Err(Failure::NoPart);
            }

            watch.count_poll(request);
            let parts = window.head.parts_from(first).take_while(|(number, _)| *number < end);
            Reader::new(watch, parts.map(|(_, part)| part.shard).collect(), None)
        }
        LivePath::Endless => {
            let from = query(request.uri(), "from").and_then(|number| number.parse().ok());
            let stream = query(request.uri(), "stream").and_then(|id| id.parse().ok());
            Reader::endless(watch, stream, from).await?
        }
    };
    Ok(media_response(reader, client, entry))
}

async fn head(watch: &Watch, after: u64) -> Result<Response<ResponseBody>, Failure> {
    let signed = watch.after(after).await?.map(|window| window.signed.clone());
    let status = if signed.is_some() { StatusCode::OK } else { StatusCode::NO_CONTENT };

    let mut response = document("application/octet-stream", "no-store", signed.unwrap_or_default());
    *response.status_mut() = status;
    Ok(response)
}

async fn multivariant_playlist(
    watch: &Watch,
    address: &str,
) -> Result<Response<ResponseBody>, Failure> {
    let window = watch.find(|it| !it.head.is_ended).await?;
    let longer = timeout(VARIANT_WAIT, watch.find(|it| it.playlist.can_choose_variant()));
    let window = longer.await.unwrap_or(Ok(window))?;

    let playlist = window.playlist.multivariant(address, &window.head, &watch.viewer.description());
    Ok(document(PLAYLIST_TYPE, "no-store", playlist))
}

/// The media playlist, as soon as it has the segment or part that the query names.
async fn media_playlist<B>(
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
        Cow::Borrowed(_) => window.media_playlist(),
        Cow::Owned(adapted) => adapted.media().into(),
    };
    Ok(document(PLAYLIST_TYPE, "no-store", playlist))
}

/// The form of a playlist that suits a request.
fn adapt<'a, B>(playlist: &'a Playlist, request: &Request<B>) -> Cow<'a, Playlist> {
    let mut playlist = Cow::Borrowed(playlist);
    if query(request.uri(), "parts").is_some_and(|value| value == "0") {
        playlist = Cow::Owned(playlist.without_parts());
    }

    // VLC begins up to 15 s before the end, so each further segment would add to its delay.
    let agent = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());
    if agent.is_some_and(|agent| agent.contains("LibVLC")) {
        playlist = Cow::Owned(playlist.shortened());
    }
    playlist
}

fn media_response(mut reader: Reader, client: &Client, entry: &LogEntry) -> Response<ResponseBody> {
    let is_finite = reader.position.is_none();
    let length = is_finite.then(|| reader.blobs.iter().map(|it| u64::from(it.len)).sum::<u64>());
    let client = &client.for_response(length);
    reader.watch.gateway = client.gateway.clone();

    let mut response = document("video/mp4", if is_finite { "max-age=60" } else { "no-store" }, "");
    let headers = response.headers_mut();
    headers.extend(length.map(|length| (CONTENT_LENGTH, length.into())));
    // nginx would hold the end of each part back until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    if let Some(Position { next: Some(first), .. }) = reader.position {
        headers.insert(NSN_FIRST_PART, first.into());
        headers.append(ACCESS_CONTROL_EXPOSE_HEADERS, NSN_FIRST_PART.into());
    }

    *response.body_mut() = streamed(reader, length, client, entry.clone());
    response
}

/// A viewer of a channel, and the client that reads its parts.
struct Watch {
    viewer: Viewer,
    gateway: GatewayClient,
}

impl Watch {
    /// See [`Viewer::window_after`]. A drain ends the wait.
    async fn after(&self, time: u64) -> Result<Option<Arc<Window>>, ReadError> {
        let window =
            self.gateway.draining().run_until_cancelled_owned(self.viewer.window_after(time)).await;
        window
            .unwrap_or(Err(Refusal::ShuttingDown))
            .map_err(|it| ReadError::Refused(self.gateway.refuse(it)))
    }

    /// Counts the player that has sent this request as a viewer.
    fn count_poll<B>(&self, request: &Request<B>) {
        self.viewer
            .count_poll([USER_AGENT, PLAYBACK_SESSION].map(|name| request.headers().get(name)));
    }

    /// Like [`Self::find`], for one stream. It fails as soon as a later one has begun.
    async fn find_of(
        &self,
        stream: u64,
        is_wanted: impl Fn(&Window) -> bool,
    ) -> Result<Arc<Window>, Failure> {
        let window = self
            .find(|it| it.head.stream > stream || (it.head.stream == stream && is_wanted(it)))
            .await?;
        if window.head.stream == stream { Ok(window) } else { Err(Failure::NotLive) }
    }

    /// The first window that `is_wanted` accepts.
    async fn find(&self, is_wanted: impl Fn(&Window) -> bool) -> Result<Arc<Window>, Failure> {
        let began = Instant::now();
        let mut time = 0;
        while began.elapsed() < FIND_TIME {
            match self.after(time).await? {
                Some(window) if is_wanted(&window) => return Ok(window),
                window => time = window.map_or(time, |it| it.head.time),
            }
        }
        Err(Failure::NotLive)
    }
}

/// Where an endless response goes on.
struct Position {
    stream: u64,
    /// Number of the next part; `None` while it waits for a keyframe.
    next: Option<u32>,
}

/// Reads blobs of a stream, and then all parts from a position on.
struct Reader {
    watch: Watch,
    blobs: VecDeque<ShardEntry>,
    /// `None` to end after the blobs.
    position: Option<Position>,
    current: BlobReader,
}

impl Reader {
    fn new(watch: Watch, blobs: VecDeque<ShardEntry>, position: Option<Position>) -> Self {
        Self { watch, blobs, position, current: BlobReader::new(VecDeque::new()) }
    }

    /// Reads the stream from the part `from` on if that is possible, and otherwise from its newest keyframe.
    async fn endless(
        mut watch: Watch,
        stream: Option<u64>,
        from: Option<u32>,
    ) -> Result<Self, Failure> {
        let resumed = |window: &Window| from.filter(|number| window.can_resume_at(*number));
        let has_parts = |window: &Window| !window.head.is_ended || resumed(window).is_some();
        let window = match stream {
            Some(stream) => watch.find_of(stream, has_parts).await?,
            None => watch.find(has_parts).await?,
        };
        watch.viewer.count_while_open();

        let next = resumed(&window).or_else(|| window.newest_key());
        let position = Position { stream: window.head.stream, next };
        Ok(Self::new(watch, [window.head.init_segment].into(), Some(position)))
    }
}

impl Pieces for Reader {
    async fn next_piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        let began = Instant::now();
        loop {
            if let Some(piece) = self.current.next_piece().await? {
                return Ok(Some(piece));
            }
            if let Some(blob) = self.blobs.pop_front() {
                let body = self.watch.gateway.get(whole(blob.id.into(), false)).await;
                self.current = BlobReader::new([body.map_err(ReadError::Refused)?].into());
                continue;
            }
            let Some(Position { stream, next }) = &mut self.position else { return Ok(None) };
            let Some(window) = self.watch.viewer.window() else { return Ok(None) };
            *next = next.or_else(|| window.newest_key());
            let part = next.and_then(|next| window.head.parts_from(next).next());
            let part = part.map(|(_, part)| part.shard);

            // After missing parts, browsers would play the sound too early for good.
            if window.head.stream != *stream
                || next.is_some_and(|next| next < window.start)
                || (window.head.is_ended && part.is_none())
            {
                return Ok(None);
            }
            let time = window.head.time;
            drop(window);
            match part {
                Some(part) => {
                    self.blobs.push_back(part);
                    *next = next.map(|number| number + 1);
                }
                None if began.elapsed() >= MAX_SILENCE => return Ok(Some(FREE_BOX)),
                None => drop(self.watch.after(time).await?),
            }
        }
    }

    /// Parts are in memory only.
    fn holds_memory(&self) -> bool {
        false
    }

    async fn leave_memory(&mut self) {}
}
