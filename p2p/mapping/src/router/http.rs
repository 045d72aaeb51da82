//! Minimal HTTP client for UPnP, with a size limit.
//!
//! The client of igd-next sends the names of headers in lower case, and some routers refuse a request
//! with `soapaction` (syncthing#1696, jupnp#120).

use std::{io, net::SocketAddr};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Maximum size of a response including its header. Router descriptions have 2 to 10 KiB. The
/// documentation of `nat.mapping.max_ports` depends on this value.
const MAX_RESPONSE: usize = 64 * 1024;

/// Maximum number of reads per response. Each read parses the response from the start, so a
/// response sent byte by byte must be cut off. 64 KiB normally take 45 packets.
const MAX_READS: usize = 1024;

/// Sends a GET request. Returns the response body for any status, or an error if it is too large.
pub(super) async fn get(server: SocketAddr, path: &str) -> io::Result<Vec<u8>> {
    let head = format!("GET {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\r\n");
    exchange(server, head.as_bytes()).await
}

/// Calls a SOAP action.
pub(super) async fn post(
    server: SocketAddr,
    path: &str,
    action: &str,
    body: &str,
) -> io::Result<Vec<u8>> {
    let length = body.len();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\nSOAPAction: {action}\r\n\
         Content-Type: text/xml; charset=\"utf-8\"\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    exchange(server, request.as_bytes()).await
}

async fn exchange(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(request).await?;
    let mut response = Vec::new();
    let mut buffer = [0; 4096];
    for _ in 0..MAX_READS {
        let read = stream.read(&mut buffer).await?;
        response.extend_from_slice(buffer.get(..read).unwrap_or_default());
        match body(&response, read == 0) {
            Body::Complete(body) => return Ok(body),
            Body::Invalid => return Err(io::ErrorKind::InvalidData.into()),
            Body::Partial if read == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            Body::Partial if response.len() > MAX_RESPONSE => break,
            Body::Partial => {}
        }
    }
    Err(io::Error::new(io::ErrorKind::FileTooLarge, "UPnP response too large"))
}

#[derive(Debug, PartialEq, Eq)]
enum Body {
    Complete(Vec<u8>),
    Partial,
    Invalid,
}

/// Extracts the body from the data received so far. `eof` means that no more data will follow.
fn body(response: &[u8], eof: bool) -> Body {
    let Some(end) = find(response, b"\r\n\r\n") else { return Body::Partial };
    let (head, rest) = response.split_at(end);
    let rest = rest.get(4..).unwrap_or_default();
    let Ok(head) = std::str::from_utf8(head) else { return Body::Invalid };
    if !head.starts_with("HTTP/1.") {
        return Body::Invalid;
    }
    let header = |wanted: &str| {
        head.lines().skip(1).find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.trim().eq_ignore_ascii_case(wanted).then_some(value.trim())
        })
    };
    if header("transfer-encoding").is_some_and(|value| value.eq_ignore_ascii_case("chunked")) {
        return chunks(rest);
    }
    match header("content-length").map(str::parse::<usize>) {
        Some(Ok(length)) if length > MAX_RESPONSE => Body::Invalid,
        Some(Ok(length)) => {
            rest.get(..length).map_or(Body::Partial, |b| Body::Complete(b.to_vec()))
        }
        Some(Err(_)) => Body::Invalid,
        None if eof => Body::Complete(rest.to_vec()),
        None => Body::Partial,
    }
}

/// Decodes a chunked body (RFC 9112, section 7.1).
fn chunks(mut rest: &[u8]) -> Body {
    let mut decoded = Vec::new();
    loop {
        let Some(end) = find(rest, b"\r\n") else { return Body::Partial };
        let (line, after) = rest.split_at(end);
        let length = std::str::from_utf8(line)
            .ok()
            .and_then(|line| usize::from_str_radix(line.split(';').next()?.trim(), 16).ok());
        let Some(length) = length.filter(|length| *length <= MAX_RESPONSE) else {
            return Body::Invalid;
        };
        let after = after.get(2..).unwrap_or_default();
        if length == 0 {
            return Body::Complete(decoded);
        }
        let (Some(chunk), Some(next)) = (after.get(..length), after.get(length + 2..)) else {
            return Body::Partial;
        };
        decoded.extend_from_slice(chunk);
        rest = next;
    }
}

fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack.windows(needle.len()).position(|window| window == needle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn complete(text: &str) -> Body {
        Body::Complete(text.as_bytes().to_vec())
    }

    #[test]
    fn body_ends_by_length_chunks_or_close() {
        let sized = b"HTTP/1.1 200 OK\r\nCONTENT-LENGTH: 5\r\n\r\nhello, and more";
        assert_eq!(body(sized, false), complete("hello"));
        assert_eq!(body(&sized[..40], true), Body::Partial);
        let chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
                        3\r\nhel\r\n2;x=y\r\nlo\r\n0\r\n\r\n";
        assert_eq!(body(chunked, false), complete("hello"));
        assert_eq!(body(&chunked[..60], false), Body::Partial);
        let open = b"HTTP/1.0 500 Error\r\n\r\nhello";
        assert_eq!(body(open, false), Body::Partial);
        assert_eq!(body(open, true), complete("hello"));
    }

    #[test]
    fn invalid_lengths_are_rejected() {
        for bad in [
            "HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nxyz\r\n",
            "SSH-2.0\r\n\r\n",
        ] {
            assert_eq!(body(bad.as_bytes(), true), Body::Invalid, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_response_does_not_panic(bytes: Vec<u8>, eof: bool, chunked: bool) {
            body(&bytes, eof);
            let kind = if chunked { "Transfer-Encoding: chunked" } else { "X: y" };
            let mut response = format!("HTTP/1.1 200 OK\r\n{kind}\r\n\r\n").into_bytes();
            response.extend_from_slice(&bytes);
            body(&response, eof);
        }

        #[test]
        fn chunked_body_round_trips(
            pieces in vec(vec(any::<u8>(), 1..50), 0..9),
        ) {
            let mut text = Vec::new();
            for piece in &pieces {
                text.extend_from_slice(format!("{:x}\r\n", piece.len()).as_bytes());
                text.extend_from_slice(piece);
                text.extend_from_slice(b"\r\n");
            }
            text.extend_from_slice(b"0\r\n\r\n");
            prop_assert_eq!(chunks(&text), Body::Complete(pieces.concat()));
        }
    }
}
