//! A line of the access log for one request. No I/O.

use super::record::{HttpRequest, Record, Target, masked, source_label};
use crate::{
    content::{BlobId, ContentId},
    wire::Priority,
};
use humantime_serde::re::humantime::format_rfc3339_millis;
use serde::Serialize;
use std::{
    net::{IpAddr, Ipv6Addr},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Names of the months in the combined log format, each at three times its number.
const MONTHS: &str = "   JanFebMarAprMayJunJulAugSepOctNovDec";

/// A record as it is written. Each text of a client is escaped.
#[derive(Debug, Serialize)]
pub(super) struct Line {
    /// When the request ended, in UTC.
    time: String,
    /// `None` over the overlay, where a client has only its PeerId.
    address: Option<IpAddr>,
    /// `None` over HTTP.
    peer: Option<String>,
    method: String,
    path: String,
    version: &'static str,
    content: Option<ContentId>,
    /// The requested shard, if its content is not known.
    shard: Option<BlobId>,
    status: u16,
    bytes: u64,
    way: &'static str,
    source: Option<&'static str>,
    first_byte_ms: Option<f64>,
    duration_ms: f64,
    priority: Option<Priority>,
    end: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    referrer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<String>,
}

impl Line {
    /// The line of a record. `content` is the content that its target belongs to, if that is known.
    pub(super) fn new(record: &Record, content: Option<ContentId>, mask_addresses: bool) -> Self {
        let shard = match record.target {
            Some(Target::Blob(id)) if content.is_none() => Some(id),
            _ => None,
        };
        // What is written for the shard protocol is the HTTP request for the same, since tools that
        // read the logs of web servers expect one.
        let (method, sent_path, version) = match &record.http {
            Some(HttpRequest { method, path, version, .. }) => {
                (method.as_str(), path.as_str(), *version)
            }
            None => ("GET", "/", "HTTP/3"),
        };
        let path = match (content, shard) {
            (Some(id), _) => format!("/v1/content/{id}"),
            (None, Some(id)) => format!("/v1/shard/{id}"),
            (None, None) => escaped(sent_path),
        };
        let address = record.addr.map(|addr| match mask_addresses {
            true => masked(addr),
            false => addr.to_canonical(),
        });
        Self {
            time: time(record.ended_at),
            address,
            peer: record.http.is_none().then(|| record.viewer.to_string()),
            method: escaped(method),
            path,
            version,
            content,
            shard,
            status: record.status(),
            bytes: record.bytes,
            way: record.way,
            source: record.source.map(source_label),
            first_byte_ms: record.first_byte.map(ms),
            duration_ms: ms(record.took),
            priority: record.priority,
            end: record.end.label(),
            referrer: None,
            agent: None,
        }
    }

    /// Adds referrer and user agent.
    pub(super) fn add_headers(&mut self, request: &HttpRequest) {
        let with_spaces = |text: &str| text.split(' ').map(escaped).collect::<Vec<_>>().join(" ");
        self.referrer = request.referrer.as_deref().map(escaped);
        self.agent = request.agent.as_deref().map(with_spaces);
    }

    /// The line in the combined log format, with further fields at its end. A client without an
    /// address has the unspecified one, since tools expect an address.
    pub(super) fn to_text(&self) -> String {
        let Self { method, path, version, status, bytes, way, duration_ms, end, .. } = self;
        let address = self.address.unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
        let peer = self.peer.as_deref().unwrap_or("-");
        let referrer = self.referrer.as_deref().unwrap_or("-");
        let agent = self.agent.as_deref().unwrap_or("-");
        let time = common_time(&self.time);
        let source = self.source.unwrap_or("-");
        let first_byte = self.first_byte_ms.map_or("-".to_owned(), |ms| ms.to_string());
        let priority = match self.priority {
            Some(Priority::Seek) => "seek",
            Some(Priority::Play) => "play",
            Some(Priority::Prefetch) => "prefetch",
            None => "-",
        };
        format!(
            "{address} - {peer} [{time}] \"{method} {path} {version}\" {status} {bytes} \
             \"{referrer}\" \"{agent}\" way={way} source={source} first_byte_ms={first_byte} \
             duration_ms={duration_ms} priority={priority} end={end}"
        )
    }
}

/// A time as it is written, in UTC.
pub(super) fn time(at: SystemTime) -> String {
    // Earlier times cannot be formatted.
    format_rfc3339_millis(at.max(UNIX_EPOCH)).to_string()
}

/// A value as JSON in one line. All but ASCII is escaped, so that no text acts on a terminal.
pub(super) fn json(value: &impl Serialize) -> String {
    // Writing these values does not fail.
    let json = serde_json::to_string(value).unwrap_or_default();
    let mut ascii = String::with_capacity(json.len());
    for character in json.chars() {
        if character.is_ascii() && !character.is_ascii_control() {
            ascii.push(character);
        } else {
            // These occur only within texts.
            for unit in character.encode_utf16(&mut [0; 2]) {
                ascii += &format!("\\u{unit:04x}");
            }
        }
    }
    ascii
}

/// The time in the format of web servers, such as `23/Dec/2026:05:49:59 +0000`, from one such as
/// `2026-12-23T05:49:59.000Z`.
fn common_time(time: &str) -> String {
    let part = |from: usize, to: usize| time.get(from..to).unwrap_or_default();
    let month = part(5, 7).parse::<usize>().unwrap_or(0) * 3;
    let month = MONTHS.get(month..month + 3).unwrap_or_default();
    format!("{}/{month}/{}:{} +0000", part(8, 10), part(0, 4), part(11, 19))
}

/// A text of a client so that it cannot end its quotes or its line, and does nothing in a terminal:
/// all but visible ASCII, quotes and backslashes are written as `\xHH`, as in the logs of nginx.
fn escaped(text: &str) -> String {
    let escaped_byte = |byte: u8| match byte {
        b'!' | b'#'..=b'[' | b']'..=b'~' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02X}"),
    };
    text.bytes().map(escaped_byte).collect()
}

/// Converts to milliseconds with three decimals.
fn ms(time: Duration) -> f64 {
    (time.as_secs_f64() * 1_000_000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Refusal,
        server::access::record::{End, Unit},
        wire::ServedFrom,
    };
    use libp2p::{PeerId, identity::Keypair};
    use proptest::prelude::*;

    const CONTENT: ContentId = ContentId(BlobId([0xab; 32]));

    fn viewer() -> PeerId {
        Keypair::ed25519_from_bytes([7_u8; 32]).unwrap().public().to_peer_id()
    }

    fn record() -> Record {
        Record {
            unit: Unit::Request,
            // 23 December 2026.
            ended_at: UNIX_EPOCH + Duration::from_millis(1_798_005_599_250),
            took: Duration::from_micros(45_100),
            way: "quic",
            addr: Some([203, 0, 113, 7].into()),
            viewer: viewer(),
            target: Some(Target::Blob(BlobId([0xcd; 32]))),
            http: None,
            priority: Some(Priority::Seek),
            status: Some(206),
            source: Some(ServedFrom::Memory),
            bytes: 1000,
            first_byte: Some(Duration::from_micros(412)),
            end: End::Complete,
        }
    }

    #[test]
    fn text_is_a_combined_log_line() {
        let (peer, content) = (viewer(), CONTENT);
        assert_eq!(
            Line::new(&record(), Some(content), true).to_text(),
            format!(
                "203.0.113.0 - {peer} [23/Dec/2026:05:59:59 +0000] \
                 \"GET /v1/content/{content} HTTP/3\" 206 1000 \"-\" \"-\" way=quic \
                 source=memory first_byte_ms=0.412 duration_ms=45.1 priority=seek end=complete"
            )
        );
        let refused = Record {
            way: "overlay",
            addr: None,
            status: None,
            source: None,
            bytes: 0,
            first_byte: None,
            end: End::Failed(Refusal::NotFound),
            ..record()
        };
        let text = Line::new(&refused, None, true).to_text();
        let shard = "cd".repeat(32);
        assert!(text.starts_with(&format!(":: - {peer} [")), "{text}");
        assert!(text.contains(&format!("\"GET /v1/shard/{shard} HTTP/3\" 404 0 ")), "{text}");
        assert!(
            text.ends_with("source=- first_byte_ms=- duration_ms=45.1 priority=seek end=not_found")
        );
    }

    #[test]
    fn json_names_what_text_does() {
        let line = serde_json::to_value(Line::new(&record(), None, false)).unwrap();
        assert_eq!(line["time"], "2026-12-23T05:59:59.250Z");
        assert_eq!(line["address"], "203.0.113.7");
        assert_eq!(line["shard"], "cd".repeat(32));
        assert_eq!(line["first_byte_ms"], 0.412);
        assert_eq!(line["priority"], "seek");
        assert!(line["content"].is_null());
    }

    proptest! {
        /// Whatever a client sends, the line has the fields of any other.
        #[test]
        fn text_of_a_client_breaks_no_line(method in any::<String>(), path in any::<String>()) {
            let http = Some(HttpRequest::new(&method, &path, "HTTP/1.1"));
            let line = Line::new(&Record { http, target: None, ..record() }, None, true);
            let text = line.to_text();
            prop_assert!(text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()));
            let quoted: Vec<_> = text.split('"').collect();
            prop_assert_eq!(quoted.len(), 7);
            prop_assert_eq!(quoted[1].split(' ').count(), 3);
            prop_assert!(quoted[2].starts_with(" 206 1000 "));
            let json = json(&line);
            prop_assert!(json.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()));
        }
    }
}
