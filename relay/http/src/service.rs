//! Answers HTTP requests.

use crate::{
    access_log::{AccessLog, LogEntry},
    body::{BlobReader, ResponseBody, empty, json, streamed, text},
    catalogue::CachedCatalogue,
    content::{ContentReader, read_table},
    failure::{Failure, failure_response},
    forwarded::TrustedProxies,
    media::{self, MediaPolicy},
    metrics::Metrics,
    pages,
    range::{Requested, requested, select},
    route::{Route, RouteError, query, route},
    server::ConnectionGauge,
    socket::SendBuffer,
    stall::StallWatch,
};
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode,
    header::{
        ACCEPT_RANGES, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
        ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
        CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_SECURITY_POLICY,
        CONTENT_TYPE, ETAG, HeaderName, IF_NONE_MATCH, IF_RANGE, LOCATION, RANGE,
        X_CONTENT_TYPE_OPTIONS,
    },
};
use hyper::body::Body;
use nsn_media::table::{PLAYLIST, WHOLE};
use nsn_relay::{
    BlobId, ContentId, Manifest,
    content::media_type_of,
    gateway::{BlobBody, Gateway, GatewayClient, GatewayRequest},
    store::films::Film,
    wire::{Code, Encoding, GROUP_LEN, Priority, ServedFrom},
};
use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// Time that a response waits for its first shard before the headers are sent without it. A refusal
/// within that time gets its proper status.
const HEADER_WAIT: Duration = Duration::from_millis(100);

/// Time that the page of a player waits for the parts of its film.
const TABLE_WAIT: Duration = Duration::from_secs(5);

/// A year in seconds: the bytes of an id never change.
const IMMUTABLE: HeaderValue =
    HeaderValue::from_static("public, max-age=31536000, immutable, no-transform");

const X_CACHE: HeaderName = HeaderName::from_static("x-cache");
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
/// Length of the manifest, which the first groups may follow.
const FIRST_LENGTH: HeaderName = HeaderName::from_static("nsn-first-length");
const TIMING_ALLOW_ORIGIN: HeaderName = HeaderName::from_static("timing-allow-origin");
const CROSS_ORIGIN_RESOURCE_POLICY: HeaderName =
    HeaderName::from_static("cross-origin-resource-policy");

/// What all connections share.
pub(crate) struct Front {
    pub(crate) gateway: watch::Receiver<Option<Gateway>>,
    pub(crate) catalogue: CachedCatalogue,
    pub(crate) metrics: Metrics,
    pub(crate) proxies: TrustedProxies,
    pub(crate) access_log: AccessLog,
}

/// The client of a connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) gateway: GatewayClient,
    pub(crate) addr: std::net::IpAddr,
    pub(crate) send_buffer: SendBuffer,
    pub(crate) stall_watch: StallWatch,
    pub(crate) stall_timeout: Duration,
    pub(crate) _gauge: Arc<ConnectionGauge>,
}

impl Client {
    /// The viewer that has sent a request: this client, or one behind it if it is a proxy.
    fn viewer(self, headers: &HeaderMap, proxies: &TrustedProxies) -> Self {
        match proxies.viewer(self.addr, headers) {
            Some(addr) => Self { gateway: self.gateway.forwarded(addr), addr, ..self },
            None => self,
        }
    }
}

impl Front {
    /// Answers a request. Never fails: errors are responses.
    pub(crate) async fn respond<B>(
        self: &Arc<Self>,
        client: Client,
        request: Request<B>,
    ) -> Response<ResponseBody> {
        let client = client.viewer(request.headers(), &self.proxies);
        let (watch, metrics) = (client.stall_watch.clone(), self.metrics.clone());
        let gateway = client.gateway.logs_requests().then(|| client.gateway.clone());
        let entry = self.access_log.begin(client.addr, watch, gateway, &request, metrics);
        let answered = self.answer(&client, &request, &entry).await;
        let mut response = answered.unwrap_or_else(|failure| {
            if let Failure::Refused(refused) = &failure {
                entry.set_refusal(refused.refusal);
            }
            failure_response(&failure)
        });
        common_headers(response.headers_mut());
        if request.method() == Method::HEAD {
            *response.body_mut() = empty();
        }
        entry.set_status(response.status(), response.body().size_hint().exact());
        response
    }

    async fn answer<B>(
        self: &Arc<Self>,
        client: &Client,
        request: &Request<B>,
        entry: &LogEntry,
    ) -> Result<Response<ResponseBody>, Failure> {
        match *request.method() {
            Method::GET | Method::HEAD => {}
            Method::OPTIONS => return Ok(preflight()),
            _ => return Err(Failure::Method),
        }
        let route = route(request.uri()).map_err(Failure::Route)?;
        entry.set_target(route.target());
        match route {
            Route::Content(id, part) => {
                self.content(client, request, id, part.as_deref(), entry).await
            }
            Route::Manifest { id, to } => {
                let fill = !is_only_if_cached(request.headers());
                let mut wanted = vec![whole(id.into(), fill)];
                if let Some(to) = to {
                    let film = self.film(client, id, fill).await?;
                    let groups = film.parts(0..1).map(|(id, _)| groups(id, 0, to, fill));
                    wanted.extend(groups);
                }
                self.blobs(client, &wanted, entry).await
            }
            Route::Shard { id, from, to } => {
                let fill = !is_only_if_cached(request.headers());
                let wanted = match (from, to) {
                    (0, None) => GatewayRequest { encoding: Encoding::Verified, ..whole(id, fill) },
                    // The end is unknown until the blob is found, so the client has to name it.
                    (_, None) => return Err(Failure::Route(RouteError::Query)),
                    (from, Some(to)) => groups(id, from, to, fill),
                };
                self.blobs(client, &[wanted], entry).await
            }
            Route::Contents => Ok(json(&self.catalogue.contents(Instant::now()).as_ref())),
            Route::Registered { before } => {
                match self.catalogue.registered(before, Instant::now()).await {
                    Ok(contents) => Ok(json(&contents.as_ref())),
                    Err(message) => Ok(text(StatusCode::SERVICE_UNAVAILABLE, &message)),
                }
            }
            Route::Relays { region } => match self.catalogue.relays(region).await {
                Ok(relays) => Ok(json(&relays)),
                Err(message) => Ok(text(StatusCode::SERVICE_UNAVAILABLE, &message)),
            },
            Route::Health => Ok(self.health()),
            Route::Index { before } => {
                let now = Instant::now();
                // Without the chain, the page still has the films of this node.
                let registered = self.catalogue.registered(before, now).await.unwrap_or_default();
                let own =
                    if before.is_none() { self.catalogue.contents(now) } else { Arc::default() };
                Ok(pages::index(&registered, &own))
            }
            Route::Embed(id) => {
                // Without the table, the page still plays the film once that is found.
                let table = async {
                    read_table(&self.film(client, id, true).await.ok()?, &client.gateway, true)
                        .await
                        .ok()
                };
                let table = timeout(TABLE_WAIT, table).await.ok().flatten().unwrap_or_default();
                Ok(pages::embed(id, &table, query(request.uri(), "audio")))
            }
            Route::Asset(name) => pages::asset(&name).ok_or(Failure::Route(RouteError::Unknown)),
        }
    }

    fn health(&self) -> Response<ResponseBody> {
        let gateway = self.gateway.borrow();
        match gateway.as_ref().map(|gateway| gateway.draining().is_cancelled()) {
            Some(false) => text(StatusCode::OK, "serving"),
            Some(true) => text(StatusCode::SERVICE_UNAVAILABLE, "draining"),
            None => text(StatusCode::SERVICE_UNAVAILABLE, "not running"),
        }
    }

    async fn content<B>(
        self: &Arc<Self>,
        client: &Client,
        request: &Request<B>,
        id: ContentId,
        part: Option<&str>,
        entry: &LogEntry,
    ) -> Result<Response<ResponseBody>, Failure> {
        let headers = request.headers();
        let only_if_cached = is_only_if_cached(headers);
        let film = self.film(client, id, !only_if_cached).await?;
        let (mut ranges, mut media_type) =
            (Vec::from_iter(Some(0..film.manifest.total_len())), film.manifest.media_type());
        let mut etag = format!("\"{id}\"");
        let wants_playlist = part.is_none() && request.uri().path().ends_with(".m3u8");
        let part = part.filter(|name| *name != WHOLE);
        if let Some(name) = part.or(wants_playlist.then_some(PLAYLIST)) {
            let table = read_table(&film, &client.gateway, !only_if_cached).await;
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
            let mut response = Response::new(empty());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response.headers_mut().insert(ETAG, etag);
            response.headers_mut().insert(CACHE_CONTROL, IMMUTABLE);
            return Ok(response);
        }
        let total = ranges.iter().map(|range| range.end - range.start).sum();
        // With another `If-Range` the client has a part of something else, so it needs all of this.
        let is_current = headers.get(IF_RANGE).is_none_or(|tag| *tag == etag);
        let range = headers.get(RANGE).filter(|_| is_current).and_then(|range| range.to_str().ok());
        let (status, range) = match requested(range, total) {
            Requested::Whole => (StatusCode::OK, 0..total),
            Requested::Part(range) => (StatusCode::PARTIAL_CONTENT, range),
            Requested::Unsatisfiable => return Err(Failure::Range(total)),
        };
        let ranges = select(&ranges, &range);
        if only_if_cached && !ranges.iter().all(|range| self.is_stored(&film, range)) {
            return Err(Failure::NotCached);
        }

        let mut response = Response::new(empty());
        *response.status_mut() = status;
        if request.method() != Method::HEAD {
            let priority = if range.start == 0 { Priority::Play } else { Priority::Seek };
            entry.set_priority(priority);
            let mut reader = ContentReader::new(
                Arc::clone(&film),
                client.gateway.clone(),
                ranges,
                priority,
                !only_if_cached,
            );
            let source = timeout(HEADER_WAIT, reader.start()).await;
            let source = source.ok().transpose()?.flatten();
            let x_cache = source.map_or("MISS", cache_label);
            response.headers_mut().insert(X_CACHE, HeaderValue::from_static(x_cache));
            entry.set_source(source);
            let length = range.end - range.start;
            *response.body_mut() = streamed(reader, length, client, entry.clone());
        }
        let headers = response.headers_mut();
        let MediaPolicy { content_type, is_inline } = media::policy(media_type);
        headers.insert(CONTENT_TYPE, header(&content_type)?);
        if !is_inline || query(request.uri(), "download").is_some() {
            let name = part.map(str::to_owned).or_else(|| self.catalogue.name_of(id));
            let name = name.unwrap_or_else(|| id.to_string());
            headers.insert(CONTENT_DISPOSITION, header(&media::attachment(&name))?);
            headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        }
        headers.insert(ETAG, etag);
        headers.insert(CACHE_CONTROL, IMMUTABLE);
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

    fn is_stored(&self, film: &Film, range: &Range<u64>) -> bool {
        let gateway = self.gateway.borrow();
        gateway
            .as_ref()
            .is_some_and(|gateway| film.parts(range.clone()).all(|(id, _)| gateway.holds(id)))
    }

    /// A content from the index, or else from its manifest.
    async fn film(&self, client: &Client, id: ContentId, fill: bool) -> Result<Arc<Film>, Failure> {
        // For a denied content, the request below is refused.
        if let Some(film) = client.gateway.films().get(id)
            && !client.gateway.is_denied(id.into())
        {
            return Ok(film);
        }
        let found = client.gateway.get(whole(id.into(), fill)).await;
        let mut body = found.map_err(|refused| match refused.refusal.code() {
            Code::NotFound if !fill => Failure::NotCached,
            _ => Failure::Refused(refused),
        })?;
        let mut manifest = Vec::with_capacity(usize::try_from(body.total()).unwrap_or(0));
        while let Some(pieces) = body.next().await.map_err(Failure::Refused)? {
            pieces.iter().for_each(|piece| manifest.extend_from_slice(piece));
        }
        Ok(client
            .gateway
            .films()
            .learn(&Manifest::decode(&manifest).map_err(|_| Failure::NotContent)?))
    }

    /// Sends blobs as the shard service would, one after the other.
    async fn blobs(
        &self,
        client: &Client,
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
        entry.set_priority(request.priority);
        entry.set_source(Some(last.source()));
        let mut response = Response::new(empty());
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        let length = bodies.iter().map(BlobBody::length).sum::<u64>();
        headers.insert(CONTENT_LENGTH, length.into());
        headers.insert(FIRST_LENGTH, first.length().into());
        headers.insert(CACHE_CONTROL, IMMUTABLE);
        headers.insert(ETAG, header(&format!("\"{}\"", request.id))?);
        headers.insert(X_CACHE, HeaderValue::from_static(cache_label(last.source())));
        *response.body_mut() = streamed(BlobReader::new(bodies), length, client, entry.clone());
        Ok(response)
    }
}

/// A request for a blob as it is stored.
fn whole(id: BlobId, fill: bool) -> GatewayRequest {
    let (encoding, priority) = (Encoding::Raw, Priority::Play);
    GatewayRequest { id, range: None, encoding, priority, fill }
}

/// A request for groups of a blob with the hashes to verify them.
fn groups(id: BlobId, from: u32, to: u32, fill: bool) -> GatewayRequest {
    let byte = |group: u32| u64::from(group).saturating_mul(GROUP_LEN.into());
    let range = Some((byte(from), byte(to)));
    GatewayRequest { range, encoding: Encoding::Verified, ..whole(id, fill) }
}

/// A permanent redirect to a relative address.
fn redirect(address: &str) -> Result<Response<ResponseBody>, Failure> {
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(LOCATION, header(address)?);
    Ok(response)
}

/// The answer to a browser that asks whether a page may send `Range`.
fn preflight() -> Response<ResponseBody> {
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD"));
    let allowed = "range, if-range, if-none-match, cache-control, content-type";
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(allowed));
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("86400"));
    response
}

/// Headers of every response. Content is public, so any page may read it.
fn common_headers(headers: &mut HeaderMap) {
    let any = HeaderValue::from_static("*");
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, any.clone());
    headers.insert(TIMING_ALLOW_ORIGIN, any);
    let exposed = "content-length, content-range, accept-ranges, etag, retry-after, nsn-code, \
                   nsn-first-length, x-cache, server-timing";
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(exposed));
    headers.insert(CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("cross-origin"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

fn header(value: &str) -> Result<HeaderValue, Failure> {
    HeaderValue::from_str(value).map_err(|_| Failure::Internal)
}

/// Whether `Cache-Control` asks for nothing but stored data (RFC 9111, 5.2.1.7).
fn is_only_if_cached(headers: &HeaderMap) -> bool {
    let values = headers.get_all(CACHE_CONTROL).into_iter().filter_map(|value| value.to_str().ok());
    let mut directives = values.flat_map(|value| value.split(','));
    directives.any(|directive| directive.trim().eq_ignore_ascii_case("only-if-cached"))
}

/// Whether an `If-None-Match` header names the tag.
fn names_etag(header: Option<&HeaderValue>, etag: &HeaderValue) -> bool {
    let (Some(header), Ok(etag)) = (header.and_then(|value| value.to_str().ok()), etag.to_str())
    else {
        return false;
    };
    let mut tags = header.split(',').map(str::trim);
    tags.any(|tag| tag == "*" || tag.strip_prefix("W/").unwrap_or(tag) == etag)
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
