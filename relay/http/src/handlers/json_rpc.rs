//! JSON-RPC by `POST /`, within limits of rate, size and memory. The node decides which methods it has.

use crate::response::{ResponseBody, document, text};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Response, StatusCode, header::RETRY_AFTER};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use nsn_base::{
    address::SourcePrefix, rate_limiter::RateLimiter, sync::lock, token_bucket::TokenRate,
};
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Mutex, Weak},
    time::{Duration, Instant},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// Maximum bytes of a request, of a response, and of all responses that clients have not read yet.
const MAX_REQUEST: usize = 32 << 10;
const MAX_RESPONSE: usize = 2 << 20;
const MAX_UNREAD: usize = 32 << 20;

/// Maximum bytes of the responses that one address has not read yet.
const MAX_UNREAD_PER_SOURCE: usize = MAX_UNREAD / 4;

/// Tokens per second for one address and for all. A call takes one, and one more for each
/// [`BYTES_PER_TOKEN`] of its response.
const TOKENS_PER_SOURCE: u32 = 30;
const TOKENS: u32 = 100;
const BYTES_PER_TOKEN: usize = 32 << 10;

/// Seconds of these rates that a burst may use.
const BURST_SECONDS: u32 = 10;

/// Maximum number of addresses whose tokens are counted.
const MAX_SOURCES: usize = 4096;

/// Time for the body of a request, and for its call.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// The methods that any client may call.
pub trait PublicRpc: Send + Sync + 'static {
    /// Answers the bytes of a request with a response of JSON-RPC.
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, String>;
}

/// Limits the calls of a [`PublicRpc`].
pub(crate) struct Endpoint {
    methods: Arc<dyn PublicRpc>,
    tokens: Mutex<RateLimiter<SourcePrefix>>,
    unread: UnreadBudget,
}

/// The memory for responses that clients have not read yet. Each semaphore has one permit for each byte.
struct UnreadBudget {
    total: Arc<Semaphore>,
    /// The quotas of the sources that have such a response.
    quotas: Mutex<HashMap<SourcePrefix, Weak<Semaphore>>>,
}

impl UnreadBudget {
    fn new() -> Self {
        Self { total: Arc::new(Semaphore::new(MAX_UNREAD)), quotas: Mutex::default() }
    }

    /// `None` if the response exceeds the budget, or the quota of its client.
    fn reserve(&self, client: IpAddr, json: String) -> Option<ResponseBuffer> {
        let len = u32::try_from(json.len()).ok()?;
        Some(ResponseBuffer {
            json,
            _of_source: self.quota(client).try_acquire_many_owned(len).ok()?,
            _of_total: Arc::clone(&self.total).try_acquire_many_owned(len).ok()?,
        })
    }

    fn quota(&self, client: IpAddr) -> Arc<Semaphore> {
        let mut quotas = lock(&self.quotas);
        quotas.retain(|_, quota| quota.strong_count() > 0);

        let entry = quotas.entry(SourcePrefix::from_ip(client)).or_default();
        let quota =
            entry.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(MAX_UNREAD_PER_SOURCE)));
        *entry = Arc::downgrade(&quota);
        quota
    }
}

/// A response that counts as unread until it is dropped.
struct ResponseBuffer {
    json: String,
    _of_source: OwnedSemaphorePermit,
    _of_total: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for ResponseBuffer {
    fn as_ref(&self) -> &[u8] {
        self.json.as_bytes()
    }
}

impl Endpoint {
    pub(crate) fn new(methods: Arc<dyn PublicRpc>) -> Self {
        let rate = |tokens| Some(TokenRate::per_second(tokens, tokens * BURST_SECONDS));
        let tokens = RateLimiter::new(rate(TOKENS_PER_SOURCE), rate(TOKENS), MAX_SOURCES);
        Self { methods, tokens: Mutex::new(tokens), unread: UnreadBudget::new() }
    }

    pub(crate) async fn answer(&self, client: IpAddr, body: Incoming) -> Response<ResponseBody> {
        if !self.take(client, 1) {
            return too_many();
        }
        let request = match timeout(READ_TIMEOUT, Limited::new(body, MAX_REQUEST).collect()).await {
            Ok(Ok(request)) => request.to_bytes(),
            Ok(Err(_)) => {
                return text(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "the request exceeds the limit of 32 KiB: send a smaller one",
                );
            }
            Err(_) => return text(StatusCode::REQUEST_TIMEOUT, "the request is incomplete"),
        };

        let Ok(json) = timeout(CALL_TIMEOUT, self.methods.call(request.into())).await else {
            return text(StatusCode::GATEWAY_TIMEOUT, "the call took too long");
        };
        let has_tokens = self.take(client, json.len() / BYTES_PER_TOKEN);
        if json.len() > MAX_RESPONSE {
            return text(
                StatusCode::PAYLOAD_TOO_LARGE,
                "the response exceeds the limit of 2 MiB: ask for less at a time",
            );
        }

        match self.unread.reserve(client, json) {
            Some(buffer) if has_tokens => {
                document("application/json", "no-store", Bytes::from_owner(buffer))
            }
            _ => too_many(),
        }
    }

    fn take(&self, client: IpAddr, count: usize) -> bool {
        let now = Instant::now();
        let mut tokens = lock(&self.tokens);
        (0..count).all(|_| tokens.take(SourcePrefix::from_ip(client), now))
    }
}

fn too_many() -> Response<ResponseBody> {
    let mut response = text(StatusCode::TOO_MANY_REQUESTS, "too many calls; try again soon");
    response.headers_mut().insert(RETRY_AFTER, 1.into());
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_leaves_memory_for_the_responses_of_others() {
        let budget = UnreadBudget::new();
        let fill = |host: u8| -> Vec<ResponseBuffer> {
            let client = IpAddr::from([192, 0, 2, host]);
            std::iter::from_fn(|| budget.reserve(client, " ".repeat(MAX_RESPONSE))).collect()
        };

        let unread = [1, 2, 3, 4, 5].map(fill);
        assert_eq!(unread.each_ref().map(Vec::len), [4, 4, 4, 4, 0]);

        drop(unread);
        assert_eq!(fill(1).len(), 4);
        assert_eq!(lock(&budget.quotas).len(), 1);
    }
}
