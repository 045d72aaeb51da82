//! Answers without content: their status, their code in the shard protocol, and a short text.

use crate::{
    content::ReadError,
    response::{ResponseBody, text},
    route::RouteError,
};
use http::{
    HeaderValue, Response, StatusCode,
    header::{ALLOW, CONTENT_RANGE, HeaderName, RETRY_AFTER},
};
use nsn_relay::{
    Refusal,
    gateway::{Refused, http_status},
    wire::Code,
};

/// Code of the shard protocol for a refusal, such as `not_found`.
const NSN_CODE: HeaderName = HeaderName::from_static("nsn-code");

/// Time after which a list should be requested again while the index is loading, in seconds.
const INDEXING_RETRY: u32 = 10;

/// Why a request gets no content.
pub(crate) enum Failure {
    /// There is no such path.
    Route(RouteError),
    /// Only GET, HEAD and OPTIONS are served.
    Method,
    /// The client wants only what this node has stored, and it is not stored.
    NotCached,
    /// The shard service refused.
    Refused(Refused),
    /// The blob is not the manifest of a content.
    NotContent,
    /// The content has no part of this name.
    NoPart,
    /// The channel has no stream now, or another one.
    NotLive,
    /// The stream has no such quality, or that has paused.
    NoQuality,
    /// The super-node has not stored the stream at this position, or does not pass that on.
    NoPast,
    /// A list would be incomplete, since the node is loading its index.
    Indexing,
    /// No range is within the content, whose length this is.
    Range(u64),
    /// Something that should not happen.
    Internal,
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Refused(refused) => Self::Refused(refused),
            ReadError::NotContent => Self::NotContent,
            ReadError::Internal => Self::Internal,
        }
    }
}

/// The status and message for a request without content.
pub(crate) fn failure_response(failure: &Failure) -> Response<ResponseBody> {
    let (status, message) = match failure {
        Failure::Route(RouteError::Unknown) => (StatusCode::NOT_FOUND, "there is no such path"),
        Failure::Route(RouteError::Id) => {
            (StatusCode::BAD_REQUEST, "the id is invalid: use all 64 hexadecimal digits")
        }
        Failure::Route(RouteError::Query) => (
            StatusCode::BAD_REQUEST,
            "the query is invalid: use numbers for `from`, `to` and `before`, and give `to` with `from`",
        ),
        Failure::Method => (StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are served"),
        Failure::Route(RouteError::Format) => {
            (StatusCode::NOT_IMPLEMENTED, "the only format is json")
        }
        Failure::NotCached => (StatusCode::GATEWAY_TIMEOUT, "this node has not stored it"),
        Failure::NotContent => {
            (StatusCode::NOT_FOUND, "this is the id of a shard, not of a content")
        }
        Failure::NoPart => (StatusCode::NOT_FOUND, "the content has no such part"),
        Failure::NoQuality => {
            (StatusCode::NOT_FOUND, "this quality of the stream is not available now")
        }
        Failure::NoPast => (StatusCode::NOT_FOUND, "the stream cannot be rewound to there"),
        Failure::NotLive => (StatusCode::NOT_FOUND, "the channel is not live now"),
        Failure::Range(_) => {
            (StatusCode::RANGE_NOT_SATISFIABLE, "the range is not within the content")
        }
        Failure::Indexing => {
            (StatusCode::SERVICE_UNAVAILABLE, "this node is loading its index; try again soon")
        }
        Failure::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "internal error"),
        Failure::Refused(refused) => refusal_status(refused.refusal),
    };
    let code = match failure {
        Failure::Route(_) | Failure::Method => Code::BadRequest,
        Failure::NotCached
        | Failure::NotContent
        | Failure::NoPart
        | Failure::NotLive
        | Failure::NoQuality
        | Failure::NoPast => Code::NotFound,
        Failure::Range(_) => Code::Range,
        Failure::Indexing => Code::Busy,
        Failure::Internal => Code::Internal,
        Failure::Refused(refused) => refused.refusal.code(),
    };
    let mut response = text(status, message);
    let headers = response.headers_mut();
    // A code has the same name as in JSON.
    let name = serde_json::json!(code).as_str().and_then(|name| HeaderValue::from_str(name).ok());
    headers.extend(name.map(|name| (NSN_CODE, name)));
    match failure {
        Failure::Method => {
            headers.insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
        }
        Failure::Range(total) => {
            if let Ok(value) = HeaderValue::from_str(&format!("bytes */{total}")) {
                headers.insert(CONTENT_RANGE, value);
            }
        }
        Failure::Indexing => {
            headers.insert(RETRY_AFTER, INDEXING_RETRY.into());
        }
        Failure::Refused(Refused { retry_after: Some(wait), .. }) => {
            headers.insert(RETRY_AFTER, wait.as_secs().max(1).into());
        }
        _ => {}
    }
    response
}

/// The status and message for a refusal of the shard service.
pub(crate) fn refusal_status(refusal: Refusal) -> (StatusCode, &'static str) {
    let message = match refusal.code() {
        _ if refusal == Refusal::Denied => {
            "this node's operator withholds it, or it was taken down"
        }
        _ if refusal == Refusal::Connections => "this node is full; try again soon",
        Code::NotFound => "no node has it",
        Code::Range => "the range is not within the blob",
        Code::BadRequest | Code::TooLarge => "invalid request",
        Code::Busy => "this node is busy; try again soon",
        Code::Limited => "too many requests from this address",
        Code::UpstreamFailed => "no node delivered it",
        Code::Corrupt => "all nodes delivered damaged data",
        Code::ShuttingDown => "this node is shutting down",
        Code::Ok | Code::Internal => "internal error",
    };
    let status = StatusCode::from_u16(http_status(refusal));
    (status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn refusals_have_a_status_and_a_time_to_retry() {
        let refused = Refused {
            refusal: Refusal::NewViewer,
            retry_after: Some(Duration::from_millis(1500)),
            others: Vec::new(),
        };
        let response = failure_response(&Failure::Refused(refused));
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert_eq!(response.headers()[NSN_CODE], "busy");
        assert_eq!(failure_response(&Failure::NoPart).headers()[NSN_CODE], "not_found");
    }
}
