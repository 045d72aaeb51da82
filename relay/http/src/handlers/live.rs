//! Live streams over HTTP: one endless MP4 response, HLS, and heads for pages that verify.

mod playlists;
mod reader;
mod watch;

pub(crate) use playlists::SenderPause;

use crate::{
    access_log::LogEntry,
    client::Client,
    response::{ResponseBody, document, failure::Failure, json, stream::streamed},
    route::{LivePath, query},
};
use http::{
    HeaderName, HeaderValue, Request, Response, StatusCode,
    header::{ACCESS_CONTROL_EXPOSE_HEADERS, CONTENT_LENGTH, RANGE},
};
use nsn_relay::live::{Position, SpanQuery};
use reader::Reader;
use watch::Watch;

/// Number of the first part in an endless response.
const NSN_FIRST_PART: HeaderName = HeaderName::from_static("nsn-first-part");

const HEAD_TYPE: &str = "application/octet-stream";

/// Answers a request below `/v1/live/ADDRESS`.
pub(crate) async fn answer<B>(
    client: &Client,
    request: &Request<B>,
    address: &str,
    quality: u8,
    path: LivePath,
    entry: &LogEntry,
) -> Result<Response<ResponseBody>, Failure> {
    let range = request.headers().get(RANGE);
    // Apple's players ask for two bytes first, and take the page's next source after a refusal.
    if path == LivePath::Endless && range.is_some_and(|range| range != "bytes=0-") {
        return Err(Failure::Range(0));
    }

    let gateway = client.gateway.clone();
    let viewer = gateway.watch(address).await.map_err(Failure::Refused)?;
    let watch = Watch { viewer, gateway, quality };
    let reader = match path {
        LivePath::Head { after } => return head(&watch, after).await,
        LivePath::Status => return Ok(json(&watch.viewer.status().ok_or(Failure::NotLive)?)),
        LivePath::PastHead { stream, from } => return past_head(&watch, stream, from).await,
        LivePath::Master => return playlists::multivariant(&watch, request, address).await,
        LivePath::Playlist { stream } => return playlists::media(&watch, request, stream).await,
        LivePath::RewindPlaylist { stream } => return playlists::rewind(&watch, stream).await,
        LivePath::InitSegment { stream } => Reader::init_segment(watch, stream).await?,
        LivePath::Parts { stream, first, end } => {
            let reader = Reader::parts(watch, stream, first..end).await?;
            reader.watch.count_poll(request);
            reader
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
    let signed = watch
        .after(after)
        .await
        .map_err(|refusal| watch.wait_failure(refusal))?
        .map(|window| window.signed.clone());
    let status = if signed.is_some() { StatusCode::OK } else { StatusCode::NO_CONTENT };

    let mut response = document(HEAD_TYPE, "no-store", signed.unwrap_or_default());
    *response.status_mut() = status;
    Ok(response)
}

async fn past_head(
    watch: &Watch,
    stream: u64,
    from: Position,
) -> Result<Response<ResponseBody>, Failure> {
    watch.find_held(stream, |_| true).await?;
    let query = SpanQuery { stream, quality: watch.quality, from };
    let span =
        watch.viewer.past().span(query).await.map_err(|refusal| watch.past_failure(refusal))?;

    let body = [&span.first.to_le_bytes()[..], &span.millis.to_le_bytes(), &span.signed].concat();
    Ok(document(HEAD_TYPE, "no-store", body))
}

fn media_response(mut reader: Reader, client: &Client, entry: &LogEntry) -> Response<ResponseBody> {
    let length = reader.length();
    let client = &client.for_response(length);
    reader.watch.gateway = client.gateway.clone();

    let mut response =
        document("video/mp4", if length.is_some() { "max-age=60" } else { "no-store" }, "");
    let headers = response.headers_mut();
    headers.extend(length.map(|length| (CONTENT_LENGTH, length.into())));
    if length.is_none() {
        // nginx would hold the end of each part back until its buffer is full. It caches nothing that it may not buffer.
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    if let Some(first) = reader.next_part() {
        headers.insert(NSN_FIRST_PART, first.into());
        headers.append(ACCESS_CONTROL_EXPOSE_HEADERS, NSN_FIRST_PART.into());
    }

    *response.body_mut() = streamed(reader, length, client, entry.clone());
    response
}
