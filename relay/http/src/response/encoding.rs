//! Validators and compression of responses from memory.

use super::{ResponseBody, empty, full};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{
        ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
    },
};
use lru::LruCache;
use nsn_base::sync::lock;
use nsn_relay::BlobId;
use std::{io::Write, num::NonZeroUsize, sync::Mutex};
use tokio::task::spawn_blocking;

/// Length below which gzip saves no packet, in bytes.
const MIN_LEN: usize = 512;

/// Maximum length that is compressed on the calling thread, in bytes: about a millisecond of work.
const MAX_INLINE_LEN: usize = 64 * 1024;

/// Maximum number of compressed texts that are kept, and the maximum length of each: 16 MiB in all.
const MAX_CACHED: NonZeroUsize = NonZeroUsize::new(128).unwrap();
const MAX_CACHED_LEN: usize = 128 * 1024;

/// The body of a response from memory, as an extension of that response.
#[derive(Clone)]
pub(crate) struct Document(pub(crate) Bytes);

/// Compresses texts. It keeps the recent ones by their hashes, since all viewers of a stream get the same playlist.
pub(crate) struct Encoder(Mutex<LruCache<BlobId, Bytes>>);

impl Default for Encoder {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(MAX_CACHED)))
    }
}

impl Encoder {
    /// Gives a [`Document`] a validator, and turns it into 304 or compresses it as the request's headers allow. It must
    /// hold no secret, which its compressed length could reveal.
    pub(crate) async fn encode(&self, request: &HeaderMap, response: &mut Response<ResponseBody>) {
        let Some(Document(bytes)) = response.extensions_mut().remove() else { return };
        if response.status() != StatusCode::OK || bytes.is_empty() {
            return;
        }

        let hash = BlobId::of(&bytes);
        let Some(etag) = etag_of(hash) else { return };
        response.headers_mut().remove(CONTENT_LENGTH);
        let media_type = response.headers().get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
        let is_compressible = bytes.len() >= MIN_LEN && media_type.is_some_and(is_text);
        if is_compressible {
            response.headers_mut().insert(VARY, ACCEPT_ENCODING.into());
        }

        if names_etag(request.get(IF_NONE_MATCH), &etag) {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            *response.body_mut() = empty();
        } else if is_compressible
            && accepts_gzip(request)
            && let Some(compressed) = self.gzip(hash, bytes).await
        {
            response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            *response.body_mut() = full(compressed);
        }
        response.headers_mut().insert(ETAG, etag);
    }

    async fn gzip(&self, hash: BlobId, text: Bytes) -> Option<Bytes> {
        if let Some(known) = lock(&self.0).get(&hash) {
            return Some(known.clone());
        }

        let compressed = match text.len() {
            ..=MAX_INLINE_LEN => gzip(&text, Compression::default())?,
            _ => spawn_blocking(move || gzip(&text, Compression::fast())).await.ok()??,
        };
        if compressed.len() <= MAX_CACHED_LEN {
            lock(&self.0).put(hash, compressed.clone());
        }
        Some(compressed)
    }
}

fn gzip(text: &[u8], level: Compression) -> Option<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), level);
    encoder.write_all(text).ok()?;
    Some(encoder.finish().ok()?.into())
}

/// The validator of a document with this hash. It is weak, since it stands for both encodings.
pub(crate) fn etag_of(hash: BlobId) -> Option<HeaderValue> {
    format!("W/\"{:.32}\"", hash.to_string()).try_into().ok()
}

/// Whether an `If-None-Match` header names the tag, by weak comparison.
pub(crate) fn names_etag(header: Option<&HeaderValue>, etag: &HeaderValue) -> bool {
    let Some(header) = header.and_then(|value| value.to_str().ok()) else { return false };
    let Ok(etag) = etag.to_str() else { return false };

    let mut tags = header.split(',').map(str::trim);
    tags.any(|tag| tag == "*" || tag.trim_start_matches("W/") == etag.trim_start_matches("W/"))
}

pub(crate) fn is_text(media_type: &str) -> bool {
    let essence = media_type.split(';').next().unwrap_or_default();
    essence.starts_with("text/")
        || ["json", "xml", "mpegurl"].iter().any(|end| essence.ends_with(end))
}

/// Whether `Accept-Encoding` names gzip with a weight above 0.
pub(crate) fn accepts_gzip(request: &HeaderMap) -> bool {
    let values = request.get_all(ACCEPT_ENCODING).into_iter().filter_map(|it| it.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
        name.trim().eq_ignore_ascii_case("gzip")
            && weight.contains(|digit| matches!(digit, '1'..='9'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_needs_a_weight_above_zero() {
        let accepts = |value| {
            accepts_gzip(&HeaderMap::from_iter([(
                ACCEPT_ENCODING,
                HeaderValue::from_static(value),
            )]))
        };
        assert!(["gzip", "br, GZIP", "gzip; q=0.05"].into_iter().all(accepts));
        assert!(!["", "identity", "gzip;q=0", "br;q=1, gzip;q=0.000"].into_iter().any(accepts));
    }
}
