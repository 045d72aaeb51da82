//! A record of the access log: one ended request.

use crate::{
    content::{BlobId, ContentId},
    error::Refusal,
    wire::{Code, Priority, ServedFrom},
};
use libp2p::PeerId;
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::{Duration, SystemTime},
};

/// Status of a request that its client gave up before the answer, as in the logs of nginx.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// Maximum length of a text of a client, in characters: a record waits in memory to be written.
const MAX_TEXT: usize = 512;

/// An ended request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) unit: Unit,
    pub(super) ended_at: SystemTime,
    pub(super) took: Duration,
    /// Protocol: `quic`, `overlay` or `http`.
    pub(super) way: &'static str,
    /// Address of the client; `None` over the overlay.
    pub(super) addr: Option<IpAddr>,
    /// PeerId of the client. For HTTP it stands for the address.
    pub(super) viewer: PeerId,
    pub(super) target: Option<Target>,
    /// The HTTP request; `None` for the shard protocol.
    pub(super) http: Option<HttpRequest>,
    pub(super) priority: Option<Priority>,
    /// Status that was sent, as in HTTP; `None` if no header of a body was sent.
    pub(super) status: Option<u16>,
    /// Where the body was read from.
    pub(super) source: Option<ServedFrom>,
    /// Bytes of the body that were sent.
    pub(super) bytes: u64,
    /// Time until the first bytes of the body were sent.
    pub(super) first_byte: Option<Duration>,
    pub(super) end: End,
}

/// What a record stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Unit {
    /// A request of the shard protocol. It has a line, and counts in summaries.
    Request,
    /// A shard of an HTTP response. It only counts in summaries: the response may be a whole film,
    /// and take hours.
    Part,
    /// An HTTP response. It only has a line.
    Response,
}

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A content, or its manifest.
    Content(ContentId),
    /// A shard or a manifest.
    Blob(BlobId),
}

/// What the log has of an HTTP request. Its texts are those of the client, up to 512 characters each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpRequest {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) version: &'static str,
    pub(super) referrer: Option<String>,
    pub(super) agent: Option<String>,
}

impl HttpRequest {
    /// `version` is, for example, `HTTP/1.1`.
    pub fn new(method: &str, path: &str, version: &'static str) -> Self {
        let [method, path] = [method, path].map(|text| text.chars().take(MAX_TEXT).collect());
        Self { method, path, version, referrer: None, agent: None }
    }

    /// The same request with the values of `Referer` and `User-Agent`.
    #[must_use]
    pub fn with_headers(self, referrer: Option<&[u8]>, agent: Option<&[u8]>) -> Self {
        let text = |bytes| String::from_utf8_lossy(bytes).chars().take(MAX_TEXT).collect();
        // A query or fragment may hold a secret.
        let page = referrer.and_then(|url| url.split(|byte| b"?#".contains(byte)).next());
        Self { referrer: page.map(text), agent: agent.map(text), ..self }
    }
}

/// An ended response to an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// The request.
    pub request: HttpRequest,
    /// The content or blob that was requested; `None` for other paths.
    pub target: Option<Target>,
    /// Priority of its first shard.
    pub priority: Option<Priority>,
    /// Status; `None` if the client left before there was one.
    pub status: Option<u16>,
    /// Where the first shard was read from.
    pub source: Option<ServedFrom>,
    /// Bytes of the body that were sent.
    pub bytes: u64,
    /// Time until the first bytes of the body were sent.
    pub first_byte: Option<Duration>,
    /// Time until the response ended.
    pub took: Duration,
    /// How it ended.
    pub end: End,
}

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The client got all of the response.
    Complete,
    /// The client cancelled the request or disconnected.
    Cancelled,
    /// The request was refused, or its response broke off, for this reason.
    Failed(Refusal),
}

impl End {
    /// The end as a word: `complete`, `client`, or the label of the refusal.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Cancelled => "client",
            Self::Failed(refusal) => refusal.label(),
        }
    }
}

impl Record {
    /// The requested blob; that of a content is its manifest.
    pub(super) fn blob(&self) -> Option<BlobId> {
        self.target.map(|target| match target {
            Target::Content(id) => id.into(),
            Target::Blob(id) => id,
        })
    }

    /// The record of an HTTP response.
    pub(super) fn of_response(
        addr: Option<IpAddr>,
        viewer: PeerId,
        response: HttpResponse,
    ) -> Self {
        Self {
            unit: Unit::Response,
            ended_at: SystemTime::now(),
            took: response.took,
            way: "http",
            addr,
            viewer,
            target: response.target,
            http: Some(response.request),
            priority: response.priority,
            status: response.status,
            source: response.source,
            bytes: response.bytes,
            first_byte: response.first_byte,
            end: response.end,
        }
    }

    /// The status, as in HTTP.
    pub(super) fn status(&self) -> u16 {
        self.status.unwrap_or(match self.end {
            End::Complete => 200,
            End::Cancelled => CLIENT_CLOSED_REQUEST,
            End::Failed(refusal) => http_status(refusal),
        })
    }
}

/// Where a body was read from, as a word.
pub fn source_label(source: ServedFrom) -> &'static str {
    match source {
        ServedFrom::Memory => "memory",
        ServedFrom::Disk => "disk",
        ServedFrom::Upstream => "upstream",
    }
}

/// The HTTP status of a refusal.
pub fn http_status(refusal: Refusal) -> u16 {
    match refusal.code() {
        _ if refusal == Refusal::Denied => 451,
        // The node is full, whatever this client has done.
        _ if refusal == Refusal::Connections => 503,
        Code::BadRequest | Code::TooLarge => 400,
        Code::NotFound => 404,
        Code::Range => 416,
        Code::Limited => 429,
        Code::Ok | Code::Internal => 500,
        Code::UpstreamFailed | Code::Corrupt => 502,
        Code::Busy | Code::ShuttingDown => 503,
    }
}

/// An address without its last part, which would identify a person: /24, or /48 for IPv6.
pub fn masked(addr: IpAddr) -> IpAddr {
    match addr.to_canonical() {
        IpAddr::V4(addr) => {
            let [a, b, c, _] = addr.octets();
            Ipv4Addr::new(a, b, c, 0).into()
        }
        IpAddr::V6(addr) => {
            let [a, b, c, ..] = addr.segments();
            Ipv6Addr::new(a, b, c, 0, 0, 0, 0, 0).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_shortened() {
        for (addr, expected) in [
            ("203.0.113.7", "203.0.113.0"),
            ("::ffff:203.0.113.7", "203.0.113.0"),
            ("2001:db8:1:2:3:4:5:6", "2001:db8:1::"),
        ] {
            assert_eq!(masked(addr.parse().unwrap()).to_string(), expected);
        }
    }
}
