//! Contents in ranges, and manifests and shards for clients that verify.

use super::Front;
use crate::{
    access_log::LogEntry,
    client::Client,
    content::{ContentReader, ReadError, Reading},
    response::{
        ResponseBody, empty,
        encoding::{Document, accepts_gzip, is_text, names_etag},
        failure::Failure,
        full, header,
        media::{self, MediaPolicy},
        range::{Requested, requested, select},
        redirect,
        stream::{BlobReader, streamed},
    },
    route::{RouteError, query},
};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode,
    header::{
        ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH,
        CONTENT_RANGE, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, IF_RANGE, RANGE,
        VARY,
    },
};
use nsn_media::table::{PLAYLIST, WHOLE};
use nsn_relay::{
    BlobId, ContentId,
    content::{extension_of, media_type_of},
    gateway::{BlobBody, GatewayRequest},
    store::films::Film,
    wire::{Code, Encoding, GROUP_LEN, Priority, ServedFrom},
};
use std::{collections::VecDeque, ops::Range, sync::Arc};

/// Browsers keep the bytes of an id for a year, since they never change. A cache in front asks again after a minute,
/// so that a denial reaches it.
const IMMUTABLE: &str = "public, max-age=31536000, s-maxage=60, immutable, no-transform";

/// Maximum length of a film's playlist or subtitles that is compressed, in bytes. It is read into memory for that.
const MAX_TEXT_LEN: u64 = 256 * 1024;

const X_CACHE: HeaderName = HeaderName::from_static("x-cache");
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
/// Length of the manifest, which the first groups may follow.
const FIRST_LENGTH: HeaderName = HeaderName::from_static("nsn-first-length");

impl Front {
    /// A manifest, and the groups of the first shard before `to`.
    pub(super) async fn manifest(
        &self,
        client: &Client,
        request: &Request<()>,
        id: ContentId,
        to: Option<u32>,
        entry: &LogEntry,
    ) -> Result<Response<ResponseBody>, Failure> {
        let fill = !is_only_if_cached(request.headers());
        let mut wanted = vec![whole(id.into(), fill)];
        if let Some(to) = to {
            let film = find_film(&reading(client, fill), id).await?;
            let groups = film.parts(0..1).map(|(id, _)| groups(id, 0, to, fill));
            wanted.extend(groups);
        }
        self.blobs(client, request.headers(), &wanted, entry).await
    }

    /// The groups of a blob from `from` and before `to`, with the hashes to verify them.
    pub(super) async fn shard(
        &self,
        client: &Client,
        request: &Request<()>,
        id: BlobId,
        from: u32,
        to: Option<u32>,
        entry: &LogEntry,
    ) -> Result<Response<ResponseBody>, Failure> {
        let fill = !is_only_if_cached(request.headers());
        let wanted = match (from, to) {
            (0, None) => GatewayRequest { encoding: Encoding::Verified, ..whole(id, fill) },
            // The end is unknown until the blob is found, so the client has to name it.
            (_, None) => return Err(Failure::Route(RouteError::Query)),
            (from, Some(to)) => groups(id, from, to, fill),
        };
        self.blobs(client, request.headers(), &[wanted], entry).await
    }

    /// A content or a part of a film file, whole or in the requested range.
    pub(super) async fn content<B>(
        self: &Arc<Self>,
        client: &Client,
        request: &Request<B>,
        id: ContentId,
        part: Option<&str>,
        entry: &LogEntry,
    ) -> Result<Response<ResponseBody>, Failure> {
        let headers = request.headers();
        let only_if_cached = is_only_if_cached(headers);
        let reading = reading(client, !only_if_cached);
        let film = find_film(&reading, id).await?;
        let (mut ranges, mut media_type) =
            (Vec::from_iter(Some(0..film.manifest.total_len())), film.manifest.media_type());
        let mut etag = format!("\"{id}\"");
        let wants_playlist = part.is_none() && request.uri().path().ends_with(".m3u8");
        let part = part.filter(|name| *name != WHOLE);
        if let Some(name) = part.or(wants_playlist.then_some(PLAYLIST)) {
            let table = reading.table(&film).await;
            let table = table
                .map_err(|error| if only_if_cached { Failure::NotCached } else { error.into() })?;
            match (table.part(name), wants_playlist) {
                // Its addresses are relative to its own.
                (Some(_), true) => return redirect(&format!("{id}/{name}")),
                (Some(found), false) => {
                    (ranges, media_type, etag) =
                        (found, media_type_of(name), format!("\"{id}/{name}\""))
                }
                (None, true) => {}
                (None, false) => return Err(Failure::NoPart),
            }
        }
        let etag = header(&etag)?;
        if names_etag(headers.get(IF_NONE_MATCH), &etag) {
            return Ok(not_modified(etag));
        }
        let total = ranges.iter().map(|range| range.end - range.start).sum();
        // With another `If-Range` the client has a part of something else, so it needs all of this.
        // Only GET has ranges (RFC 9110, 14.2).
        let is_current =
            request.method() == Method::GET && headers.get(IF_RANGE).is_none_or(|tag| *tag == etag);
        let range = headers.get(RANGE).filter(|_| is_current).and_then(|range| range.to_str().ok());
        let (status, range) = match requested(range, total) {
            Requested::Whole => (StatusCode::OK, 0..total),
            Requested::Part(range) => (StatusCode::PARTIAL_CONTENT, range),
            Requested::Unsatisfiable => return Err(Failure::Range(total)),
        };
        let ranges = select(&ranges, &range);
        if only_if_cached && !Box::pin(self.is_stored(client, &film, &ranges)).await? {
            return Err(Failure::NotCached);
        }

        let mut response = Response::new(empty());
        *response.status_mut() = status;
        let is_compressible = part.is_some() && is_text(media_type) && total <= MAX_TEXT_LEN;
        if is_compressible {
            response.headers_mut().insert(VARY, ACCEPT_ENCODING.into());
        }
        if request.method() != Method::HEAD {
            let priority = if range.start == 0 { Priority::Play } else { Priority::Seek };
            entry.set_priority(priority);
            let length = range.end - range.start;
            let client = &client.for_response(Some(length));
            let mut reader = ContentReader::new(
                Arc::clone(&film),
                client.gateway.clone(),
                ranges,
                priority,
                !only_if_cached,
            );
            let source = reader.start().await?;
            let x_cache = source.map_or("MISS", cache_label);
            response.headers_mut().insert(X_CACHE, HeaderValue::from_static(x_cache));
            entry.set_source(source);
            if is_compressible && status == StatusCode::OK && accepts_gzip(headers) {
                let text = Box::pin(read_all(reader)).await?;
                response.extensions_mut().insert(Document(text.clone()));
                *response.body_mut() = full(text);
            } else {
                *response.body_mut() = streamed(reader, Some(length), client, entry.clone());
            }
        }
        let headers = response.headers_mut();
        let MediaPolicy { content_type, is_inline } = media::policy(media_type);
        headers.insert(CONTENT_TYPE, header(&content_type)?);
        if !is_inline || query(request.uri(), "download").is_some() {
            let name = match part {
                Some(name) => name.to_owned(),
                None => self.file_name(&film, range.start == 0).await,
            };
            headers.insert(CONTENT_DISPOSITION, header(&media::disposition("attachment", &name))?);
            headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        } else if let Some(name) =
            (part.is_none() && range.start == 0).then(|| self.catalogue.name_of(id)).flatten()
        {
            // For "Save video as". Players ask often, so the chain is not read for a title.
            headers.insert(CONTENT_DISPOSITION, header(&media::disposition("inline", &name))?);
        }
        headers.insert(ETAG, etag);
        headers.insert(CACHE_CONTROL, HeaderValue::from_static(IMMUTABLE));
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        headers.insert(CONTENT_LENGTH, (range.end - range.start).into());
        if status == StatusCode::PARTIAL_CONTENT {
            let value = format!("bytes {}-{}/{total}", range.start, range.end - 1);
            headers.insert(CONTENT_RANGE, header(&value)?);
        }
        let waited = entry.began().elapsed().as_secs_f64() * 1000.0;
        headers.insert(SERVER_TIMING, header(&format!("relay;dur={waited:.1}"))?);
        Ok(response)
    }

    async fn is_stored(
        &self,
        client: &Client,
        film: &Film,
        ranges: &[Range<u64>],
    ) -> Result<bool, Failure> {
        let shards: Vec<BlobId> =
            ranges.iter().flat_map(|range| film.parts(range.clone())).map(|(id, _)| id).collect();
        client.gateway.discover(&shards).await.map_err(Failure::Refused)?;

        let gateway = self.gateway.borrow();
        Ok(gateway.as_ref().is_some_and(|gateway| shards.iter().all(|id| gateway.holds(*id))))
    }

    /// The name under which a content is saved: its title, or else the beginning of its id. A client names its file
    /// after the first response, so the chain is read only for one that `is_start`.
    async fn file_name(&self, film: &Film, is_start: bool) -> String {
        let extension = extension_of(film.manifest.media_type()).map(|it| format!(".{it}"));
        let entry = if is_start { self.pages.cards.library.entry(film.id).await } else { None };
        let entry = entry.filter(|entry| entry.len == film.manifest.total_len());
        let title = entry.map(|entry| entry.title);
        let id = || film.id.to_string().chars().take(12).collect();
        title.unwrap_or_else(id) + &extension.unwrap_or_default()
    }

    /// Sends blobs as the shard service would, one after the other.
    async fn blobs(
        &self,
        client: &Client,
        headers: &HeaderMap,
        requests: &[GatewayRequest],
        entry: &LogEntry,
    ) -> Result<Response<ResponseBody>, Failure> {
        let mut bodies = VecDeque::new();
        for request in requests {
            bodies.push_back(client.gateway.get(*request).await.map_err(Failure::Refused)?);
        }
        let (Some(request), Some(first), Some(last)) =
            (requests.first(), bodies.front(), bodies.back())
        else {
            return Err(Failure::Internal);
        };
        // After the lookup, which refuses what is no longer served.
        let etag = header(&format!("\"{}\"", request.id))?;
        if names_etag(headers.get(IF_NONE_MATCH), &etag) {
            return Ok(not_modified(etag));
        }

        entry.set_priority(request.priority);
        entry.set_source(Some(last.source()));
        let mut response = Response::new(empty());
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        let length = bodies.iter().map(BlobBody::length).sum::<u64>();
        headers.insert(CONTENT_LENGTH, length.into());
        headers.insert(FIRST_LENGTH, first.length().into());
        headers.insert(CACHE_CONTROL, HeaderValue::from_static(IMMUTABLE));
        headers.insert(ETAG, etag);
        headers.insert(X_CACHE, HeaderValue::from_static(cache_label(last.source())));
        *response.body_mut() =
            streamed(BlobReader::new(bodies), Some(length), client, entry.clone());
        Ok(response)
    }
}

fn reading(client: &Client, fill: bool) -> Reading {
    Reading { client: client.gateway.clone(), priority: Priority::Play, fill }
}

async fn find_film(reading: &Reading, id: ContentId) -> Result<Arc<Film>, Failure> {
    reading.film(id).await.map_err(|error| match error {
        ReadError::Refused(refused)
            if refused.refusal.code() == Code::NotFound && !reading.fill =>
        {
            Failure::NotCached
        }
        error => error.into(),
    })
}

/// A request for a blob as it is stored.
pub(crate) fn whole(id: BlobId, fill: bool) -> GatewayRequest {
    let (encoding, priority) = (Encoding::Raw, Priority::Play);
    GatewayRequest { id, range: None, encoding, priority, fill }
}

/// A request for groups of a blob with the hashes to verify them.
fn groups(id: BlobId, from: u32, to: u32, fill: bool) -> GatewayRequest {
    let byte = |group: u32| u64::from(group).saturating_mul(GROUP_LEN.into());
    let range = Some((byte(from), byte(to)));
    GatewayRequest { range, encoding: Encoding::Verified, ..whole(id, fill) }
}

/// Whether `Cache-Control` asks for nothing but stored data (RFC 9111, 5.2.1.7).
pub(crate) fn is_only_if_cached(headers: &HeaderMap) -> bool {
    let values = headers.get_all(CACHE_CONTROL).into_iter().filter_map(|value| value.to_str().ok());
    let mut directives = values.flat_map(|value| value.split(','));
    directives.any(|directive| directive.trim().eq_ignore_ascii_case("only-if-cached"))
}

fn not_modified(etag: HeaderValue) -> Response<ResponseBody> {
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    response.headers_mut().insert(ETAG, etag);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static(IMMUTABLE));
    response
}

async fn read_all(mut reader: ContentReader) -> Result<Bytes, ReadError> {
    let mut bytes = Vec::new();
    while let Some(piece) = reader.next_piece().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes.into())
}

fn cache_label(source: ServedFrom) -> &'static str {
    match source {
        ServedFrom::Memory => "HIT memory",
        ServedFrom::Disk => "HIT disk",
        ServedFrom::Upstream => "MISS",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etags_and_directives_are_recognised() {
        let etag = HeaderValue::from_static("\"ab\"");
        let names = |value| names_etag(Some(&HeaderValue::from_static(value)), &etag);
        assert!(names("\"ab\"") && names("W/\"ab\"") && names("\"x\", \"ab\"") && names("*"));
        assert!(!names("\"abc\"") && !names("ab") && !names_etag(None, &etag));
        let mut headers = HeaderMap::new();
        assert!(!is_only_if_cached(&headers));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("max-age=0, Only-If-Cached"));
        assert!(is_only_if_cached(&headers));
    }
}
