//! Responses from memory, and the headers that all responses have.

pub(crate) mod encoding;
pub(crate) mod failure;
pub(crate) mod media;
pub(crate) mod range;
pub(crate) mod stream;

use self::{
    encoding::Document,
    failure::{Failure, failure_response},
};
use crate::content::ReadError;
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Response, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, CACHE_CONTROL, CONTENT_TYPE,
        LOCATION, X_CONTENT_TYPE_OPTIONS,
    },
};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};

/// Load of this node, from 0 to 255.
pub(crate) const NSN_LOAD: HeaderName = HeaderName::from_static("nsn-load");
const TIMING_ALLOW_ORIGIN: HeaderName = HeaderName::from_static("timing-allow-origin");
const CROSS_ORIGIN_RESOURCE_POLICY: HeaderName =
    HeaderName::from_static("cross-origin-resource-policy");

/// `Cache-Control` of pages and lists, which a cache must not use without asking. Fastly ignores `no-cache`,
/// and keeps a response without `max-age` for an hour.
pub(crate) const REVALIDATE: &str = "no-cache, max-age=0";

/// Body of a response. An error breaks the connection, so that a truncated body never looks
/// complete.
pub(crate) type ResponseBody = UnsyncBoxBody<Bytes, ReadError>;

pub(crate) fn empty() -> ResponseBody {
    full(Bytes::new())
}

/// A body of known bytes.
pub(crate) fn full(bytes: Bytes) -> ResponseBody {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

/// A short answer as text.
pub(crate) fn text(status: StatusCode, message: &str) -> Response<ResponseBody> {
    let mut response = document("text/plain; charset=utf-8", "no-store", format!("{message}\n"));
    *response.status_mut() = status;
    response
}

/// A response from memory with these values of `Content-Type` and `Cache-Control`.
pub(crate) fn document(
    media_type: &'static str,
    caching: &'static str,
    body: impl Into<Bytes>,
) -> Response<ResponseBody> {
    let body = body.into();
    let mut response = Response::new(full(body.clone()));
    response.extensions_mut().insert(Document(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static(caching));
    response
}

/// A value as JSON.
pub(crate) fn json(value: &impl serde::Serialize) -> Response<ResponseBody> {
    let Ok(body) = serde_json::to_vec(value) else { return failure_response(&Failure::Internal) };
    document("application/json", REVALIDATE, body)
}

/// A permanent redirect to a relative address.
pub(crate) fn redirect(address: &str) -> Result<Response<ResponseBody>, Failure> {
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(LOCATION, header(address)?);
    Ok(response)
}

/// The answer to a browser that asks whether a page may send `Range`.
pub(crate) fn preflight() -> Response<ResponseBody> {
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD"));
    // Players add headers of their own. Older browsers do not know the wildcard.
    let allowed = "*, range, if-range, if-none-match, cache-control, content-type";
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(allowed));
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("86400"));
    response
}

/// Headers of every response. Content is public, so any page may read it.
pub(crate) fn common_headers(headers: &mut HeaderMap) {
    let any = HeaderValue::from_static("*");
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, any.clone());
    headers.insert(TIMING_ALLOW_ORIGIN, any);
    let exposed = "content-length, content-range, accept-ranges, etag, retry-after, nsn-code, \
                   nsn-first-length, nsn-load, x-cache, server-timing";
    headers.append(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(exposed));
    headers.insert(CROSS_ORIGIN_RESOURCE_POLICY, HeaderValue::from_static("cross-origin"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

/// The value of a header. It may have letters beyond ASCII, since clients such as curl send them in a URL unescaped.
pub(crate) fn header(value: &str) -> Result<HeaderValue, Failure> {
    HeaderValue::from_bytes(value.as_bytes()).map_err(|_| Failure::Internal)
}
