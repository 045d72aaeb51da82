//! Counts each request when its response has ended, and passes it to the access log of the shard
//! service.

use crate::{client::stall::StallWatch, content::ReadError, metrics::Metrics, route::upload_path};
use http::{
    HeaderValue, Request, StatusCode, Version,
    header::{REFERER, USER_AGENT},
};
use nsn_base::sync::lock;
use nsn_relay::{
    Refusal,
    gateway::{End, GatewayClient, HttpRequest, HttpResponse, Target, masked, source_label},
    wire::{Priority, ServedFrom},
};
use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// Begins the entries of requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AccessLog {
    /// Whether requests are written to the node's log, whatever the access log has.
    pub(crate) is_enabled: bool,
}

/// A request, logged and counted when its response has ended.
#[derive(Clone)]
pub(crate) struct LogEntry(Arc<Entry>);

struct Entry {
    is_logged: bool,
    client: IpAddr,
    stall_watch: StallWatch,
    method: String,
    path: String,
    range: String,
    began: Instant,
    progress: Mutex<Progress>,
    metrics: Metrics,
    /// Set if requests have lines in the access log.
    access_log: Option<(GatewayClient, HttpRequest)>,
}

/// What is known about a response.
#[derive(Default)]
struct Progress {
    target: Option<Target>,
    priority: Option<Priority>,
    status: Option<StatusCode>,
    source: Option<ServedFrom>,
    /// Length of the body.
    length: u64,
    /// Bytes of the body that were sent.
    bytes: u64,
    first_byte: Option<Duration>,
    /// Why there is no content.
    refusal: Option<Refusal>,
    /// Why the body broke off.
    error: Option<Refusal>,
}

impl AccessLog {
    /// Begins the entry of a request. `gateway` is set if it has a line in the access log.
    pub(crate) fn begin<B>(
        self,
        client: IpAddr,
        stall_watch: StallWatch,
        gateway: Option<GatewayClient>,
        request: &Request<B>,
        metrics: Metrics,
    ) -> LogEntry {
        let logged = |text: &str| if self.is_enabled { text.to_owned() } else { String::new() };
        let range = request.headers().get(http::header::RANGE);
        LogEntry(Arc::new(Entry {
            is_logged: self.is_enabled,
            client,
            stall_watch,
            method: logged(request.method().as_str()),
            path: logged(without_key(request).unwrap_or(request.uri().path())),
            range: logged(range.and_then(|range| range.to_str().ok()).unwrap_or("")),
            began: Instant::now(),
            progress: Mutex::default(),
            metrics,
            access_log: gateway.map(|gateway| (gateway, logged_request(request))),
        }))
    }
}

/// The path to log for a request of an upload, whose own path has its secret key.
fn without_key<B>(request: &Request<B>) -> Option<&'static str> {
    upload_path(request.uri()).map(|_| "/v1/uploads")
}

fn logged_request<B>(request: &Request<B>) -> HttpRequest {
    let version = match request.version() {
        Version::HTTP_10 => "HTTP/1.0",
        Version::HTTP_2 => "HTTP/2.0",
        _ => "HTTP/1.1",
    };
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let header = |name| request.headers().get(name).map(HeaderValue::as_bytes);
    HttpRequest::new(request.method().as_str(), without_key(request).unwrap_or(path), version)
        .with_headers(header(REFERER), header(USER_AGENT))
}

impl LogEntry {
    /// When the request arrived.
    pub(crate) fn began(&self) -> Instant {
        self.0.began
    }

    pub(crate) fn set_target(&self, target: Option<Target>) {
        lock(&self.0.progress).target = target;
    }

    pub(crate) fn set_priority(&self, priority: Priority) {
        lock(&self.0.progress).priority = Some(priority);
    }

    /// Sets the status. `length` is that of a body which is sent at once.
    pub(crate) fn set_status(&self, status: StatusCode, length: Option<u64>) {
        let mut progress = lock(&self.0.progress);
        progress.status = Some(status);
        if let Some(length) = length {
            (progress.length, progress.bytes) = (length, length);
        }
        self.0.metrics.count_status(status);
    }

    /// Sets the length of a body that is streamed. The response is complete when as much was sent:
    /// HTTP/1.1 does not ask for the end of a body whose length it knows.
    pub(crate) fn set_length(&self, length: u64) {
        lock(&self.0.progress).length = length;
    }

    pub(crate) fn set_source(&self, source: Option<ServedFrom>) {
        lock(&self.0.progress).source = source;
    }

    pub(crate) fn set_refusal(&self, refusal: Refusal) {
        lock(&self.0.progress).refusal = Some(refusal);
    }

    /// Counts bytes that were passed on to the client's connection.
    pub(crate) fn add_bytes(&self, bytes: u64) {
        let mut progress = lock(&self.0.progress);
        progress.bytes = progress.bytes.saturating_add(bytes);
        progress.first_byte.get_or_insert_with(|| self.0.began.elapsed());
        self.0.metrics.bytes_total.inc_by(bytes);
    }

    pub(crate) fn set_error(&self, error: &ReadError) {
        lock(&self.0.progress).error = Some(match error {
            ReadError::Refused(refused) => refused.refusal,
            ReadError::NotContent | ReadError::Internal => Refusal::Internal,
        });
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let progress = lock(&self.progress);
        let is_aborted = progress.status.is_none() || progress.bytes < progress.length;
        let (end, label) = match progress.error {
            Some(refusal) => (End::Failed(refusal), refusal.label()),
            None if is_aborted && self.stall_watch.has_stalled() => {
                (End::Failed(Refusal::SlowReader), "stalled")
            }
            // The client closed the connection or cancelled the request.
            None if is_aborted => (End::Cancelled, "client"),
            None => (progress.refusal.map_or(End::Complete, End::Failed), "complete"),
        };
        if label != "complete" {
            self.metrics.responses_aborted_total.with_label_values(&[label]).inc();
        }
        let took = self.began.elapsed();
        if self.is_logged {
            let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            tracing::info!(
                target: "nsn::http",
                client = %masked(self.client),
                method = self.method,
                path = ?self.path,
                range = ?self.range,
                status = progress.status.map_or(0, |status| status.as_u16()),
                bytes = progress.bytes,
                source = progress.source.map_or("-", source_label),
                first_byte_ms = progress.first_byte.map_or(0, ms),
                ms = ms(took),
                end = label,
                "request"
            );
        }
        if let Some((gateway, request)) = self.access_log.take() {
            gateway.log(HttpResponse {
                request,
                target: progress.target,
                priority: progress.priority,
                status: progress.status.map(|status| status.as_u16()),
                source: progress.source,
                bytes: progress.bytes,
                first_byte: progress.first_byte,
                took,
                end,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_responses_are_counted_by_reason() {
        let metrics = Metrics::new(None).unwrap();
        let log = AccessLog { is_enabled: true };
        let request = Request::new(());
        let client = IpAddr::from([127, 0, 0, 1]);
        let now = Instant::now();
        for (length, is_read) in [(5, true), (6, true), (6, false)] {
            let watch = StallWatch::default();
            let entry = log.begin(client, watch.clone(), None, &request, metrics.clone());
            entry.set_length(length);
            entry.set_status(StatusCode::OK, None);
            entry.add_bytes(5);
            let mut response = watch.response(Duration::ZERO);
            response.sent(5, now);
            if is_read {
                response.accepted();
            }
            watch.check(now + Duration::from_secs(1));
        }
        assert_eq!(metrics.bytes_total.get(), 15);
        assert_eq!(metrics.requests_total.with_label_values(&["200"]).get(), 3);
        for reason in ["client", "stalled"] {
            let aborted = metrics.responses_aborted_total.with_label_values(&[reason]);
            assert_eq!(aborted.get(), 1, "{reason}");
        }
    }
}
