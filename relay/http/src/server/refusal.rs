//! Answers to connections that the shard service does not admit, because it is full, drained or not running.

use crate::{
    handlers::{Front, pages},
    partners::Urgency,
    response::{
        ResponseBody,
        failure::{Failure, failure_response},
        preflight, text,
    },
    route::{Page, Route, route, upload_path},
};
use http::{Method, Request, Response, StatusCode, header::RETRY_AFTER};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use nsn_base::{
    address::SourcePrefix, rate_limiter::RateLimiter, sync::lock, token_bucket::TokenRate,
};
use nsn_relay::gateway::Refused;
use std::{
    io,
    net::IpAddr,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// TLS handshakes per second for refused clients, in total and for one address. Each takes some 0.6 ms:
/// together 12 % of a core.
const HANDSHAKES: u32 = 200;
const HANDSHAKES_PER_SOURCE: u32 = 100;

/// Seconds of these rates that a burst may use, since all viewers reconnect at once after a drain.
const BURST_SECONDS: u32 = 5;

/// Maximum number of addresses whose handshakes are counted, of about 100 bytes each.
const MAX_SOURCES: usize = 4096;

/// Time for a refused client to send its request, and again to get the answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// `Retry-After` while the month's traffic is used up, in seconds. The operator may raise the limit before
/// the month ends.
const CAPPED_WAIT: u64 = 600;

/// Why a connection is not admitted.
#[derive(Clone)]
pub(crate) enum Reason {
    /// The shard service starts, restarts or stops.
    NotRunning,
    Refused(Refused),
}

/// Limits the TLS handshakes that only serve to refuse a client.
pub(crate) struct HandshakeBudget(Mutex<RateLimiter<SourcePrefix>>);

impl HandshakeBudget {
    pub(crate) fn new() -> Self {
        let rate = |tokens| Some(TokenRate::per_second(tokens, tokens * BURST_SECONDS));
        let limiter = RateLimiter::new(rate(HANDSHAKES_PER_SOURCE), rate(HANDSHAKES), MAX_SOURCES);
        Self(Mutex::new(limiter))
    }

    /// Counts a handshake with `addr`. Returns whether it is within the budget.
    pub(crate) fn take(&self, addr: IpAddr, now: Instant) -> bool {
        lock(&self.0).take(SourcePrefix::from_ip(addr), now)
    }
}

/// Answers the first request of a connection, or those that HTTP/2 has sent with it, and closes it.
///
/// After a page or a script, an HTTP/2 connection stays open for [`TIMEOUT`]. Chromium does not repeat all requests
/// that meet a closing connection, and a player without one of its scripts never starts.
pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut builder: auto::Builder<TokioExecutor>,
    addr: IpAddr,
    reason: Reason,
    front: Arc<Front>,
) {
    let requested = CancellationToken::new();
    let finished = CancellationToken::new();
    let has_page = Arc::new(AtomicBool::new(false));
    let service = service_fn(|request: Request<Incoming>| {
        requested.cancel();
        let request = request.map(drop);
        let reason = reason.clone();
        let front = Arc::clone(&front);
        let finished = finished.clone();
        let has_page = Arc::clone(&has_page);

        async move {
            // After a status of 503, tus-js-client would begin the upload anew. Without an answer, it tries again.
            let is_resuming =
                request.method() == Method::HEAD && upload_path(request.uri()).is_some();
            if is_resuming && matches!(reason, Reason::NotRunning) {
                finished.cancel();
                return Err(io::Error::from(io::ErrorKind::ConnectionAborted));
            }

            let response = respond(&request, addr, reason, &front).await;
            let is_served =
                response.status().is_success() || response.status() == StatusCode::NOT_MODIFIED;
            if is_served && matches!(route(request.uri()), Ok(Route::Page(_))) {
                has_page.store(true, Relaxed);
            } else if !has_page.load(Relaxed) {
                finished.cancel();
            }
            Ok(response)
        }
    });
    builder.http1().keep_alive(false);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));

    let waited = timeout(TIMEOUT, requested.run_until_cancelled(connection.as_mut())).await;
    if !matches!(waited, Ok(None)) {
        return;
    }

    let served = timeout(TIMEOUT, finished.run_until_cancelled(connection.as_mut())).await;
    let is_closed = matches!(served, Ok(Some(_)));
    if !is_closed {
        connection.as_mut().graceful_shutdown();
        let _ = timeout(TIMEOUT, connection).await;
    }
}

async fn respond(
    request: &Request<()>,
    addr: IpAddr,
    reason: Reason,
    front: &Front,
) -> Response<ResponseBody> {
    let viewer =
        front.reloaded.borrow().trusted_proxies.viewer(addr, request.headers()).unwrap_or(addr);
    let response = match (request.method(), route(request.uri())) {
        // After a failed preflight, a page could not read the status.
        (&Method::OPTIONS, _) if upload_path(request.uri()).is_some() => front.upload_options(),
        (&Method::OPTIONS, _) => preflight(),
        // A refused client needs this list to go elsewhere.
        (&Method::GET, Ok(Route::Relays { region, with_others })) => {
            let listed = timeout(TIMEOUT / 2, front.relays(viewer, region, with_others)).await;
            listed.unwrap_or_else(|_| explain(reason, front))
        }
        // A page takes scripts from its own host only, and needs them to change the relay.
        (&Method::GET, Ok(Route::Page(Page::Asset(name)))) => {
            pages::asset(&name).unwrap_or_else(|failure| failure_response(&failure))
        }
        // A partner would get the key in the fragment. The page's script fetches only ciphertext there.
        (&Method::GET, Ok(Route::Page(page @ Page::Private { .. }))) => front
            .private_page(None, viewer, request, &page)
            .await
            .unwrap_or_else(|failure| failure_response(&failure)),
        (&Method::GET, Ok(Route::Link(name, extension))) => front
            .link(viewer, &name, extension.as_deref())
            .await
            .unwrap_or_else(|failure| failure_response(&failure)),
        (&Method::GET, Ok(Route::OwnLink(name))) => {
            front.own_link(&name).await.unwrap_or_else(|failure| failure_response(&failure))
        }
        (&Method::GET, Ok(Route::Removals)) => {
            front.removals(viewer, request).unwrap_or_else(|failure| failure_response(&failure))
        }
        _ => redirect_or_explain(request, viewer, reason, front).await,
    };

    front.finish(None, request, response).await
}

async fn redirect_or_explain(
    request: &Request<()>,
    viewer: IpAddr,
    reason: Reason,
    front: &Front,
) -> Response<ResponseBody> {
    let refusal = explain(reason, front);
    // The limits of one address are no reason to burden a partner.
    if refusal.status() != StatusCode::SERVICE_UNAVAILABLE {
        return refusal;
    }

    let redirect = front.hand_over(None, viewer, request, Urgency::Full).await;
    redirect.unwrap_or_else(|| front.pages.for_browser(request, refusal))
}

/// The status, the cause, and the time to try again.
fn explain(reason: Reason, front: &Front) -> Response<ResponseBody> {
    let unavailable = |message: &str| text(StatusCode::SERVICE_UNAVAILABLE, message);
    let traffic = front.traffic.borrow();
    let mut response = match reason {
        _ if traffic.capped => {
            unavailable(&format!("this node has used up its traffic until {}", traffic.next_month))
        }
        Reason::Refused(refused) => failure_response(&Failure::Refused(refused)),
        Reason::NotRunning => unavailable("this node is starting or stopping; try again soon"),
    };

    let wait = if traffic.capped { CAPPED_WAIT } else { 1 };
    response.headers_mut().entry(RETRY_AFTER).or_insert(wait.into());
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_use_the_whole_budget() {
        let budget = HandshakeBudget::new();
        let now = Instant::now();
        let granted = |host: u8| {
            let addr = IpAddr::from([192, 0, 2, host]);
            (0..2000).filter(|_| budget.take(addr, now)).count()
        };

        assert_eq!([1, 2, 3].map(granted), [500, 500, 0]);
    }
}
