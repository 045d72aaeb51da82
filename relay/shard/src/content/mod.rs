//! Content and its parts: blobs, and the manifest that lists the shards of a content.
//!
//! A [`BlobId`] is the BLAKE3 hash of the blob's bytes, so received data can be verified against
//! the id. Shards and manifests are both blobs. [`ShardId`] and [`ContentId`] distinguish them and
//! convert to [`BlobId`].

use codec::{Decode, Encode};
use nsn_base::input::parse_hex_array;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{fmt, str::FromStr};

pub mod manifest;

pub use manifest::{Manifest, ManifestError};

/// Maximum length of a blob, and so of a shard or manifest: 16 MiB.
pub const MAX_BLOB_LEN: u32 = 16 * 1024 * 1024;

/// Id of an immutable blob: the BLAKE3 hash of its bytes, 32 bytes. Written as 64 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
pub struct BlobId(pub [u8; 32]);

/// Id of a shard. Written as 64 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
pub struct ShardId(pub BlobId);

/// Id of a content: that of its manifest. Written as 64 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
pub struct ContentId(pub BlobId);

/// What a provider record announces. The two kinds have different keys in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ProviderRecord {
    /// This node holds a shard.
    Shard(ShardId),
    /// This node holds a content: its manifest and all shards.
    Content(ContentId),
}

/// Why a text is not a valid id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// The text is not 64 characters long, without white space around it and `0x` before it.
    #[error("an id has 64 hex digits, but this text has {0} characters")]
    Length(usize),
    /// A character is not a hex digit.
    #[error("an id consists of hex digits, but position {position} has {found:?}")]
    Digit {
        /// Zero-based position among the digits.
        position: usize,
        /// The invalid character.
        found: char,
    },
}

impl IdError {
    /// The fault of a text that is no id.
    fn of(text: &str) -> Self {
        let text = text.trim();
        let text = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")).unwrap_or(text);
        let count = text.chars().count();
        let wrong = text.chars().take(64).enumerate().find(|(_, it)| !it.is_ascii_hexdigit());
        match wrong {
            Some((position, found)) if count == 64 => Self::Digit { position, found },
            _ => Self::Length(count),
        }
    }
}

impl BlobId {
    /// The id of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }

    /// Accepts what people paste: white space, `0x` before the digits, and upper case.
    fn parse(text: &str) -> Result<Self, IdError> {
        parse_hex_array(text).map(Self).map_err(|_| IdError::of(text))
    }
}

impl From<ShardId> for BlobId {
    fn from(id: ShardId) -> Self {
        id.0
    }
}

impl From<ContentId> for BlobId {
    fn from(id: ContentId) -> Self {
        id.0
    }
}

macro_rules! written_as_hex {
    ($name:ident, |$id:ident| $bytes:expr, $wrap:expr) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let $id = self;
                f.write_str(&hex::encode($bytes))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($name))
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                BlobId::parse(text).map($wrap)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

written_as_hex!(BlobId, |id| id.0, |id| id);
written_as_hex!(ShardId, |id| id.0.0, ShardId);
written_as_hex!(ContentId, |id| id.0.0, ContentId);

/// Progress of a publish or download. Kept in a `tokio::sync::watch`, so a slow observer misses
/// intermediate values and delays nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// The current step.
    pub stage: Stage,
    /// Number of bytes done.
    pub done: u64,
    /// Length of the content in bytes; 0 while unknown.
    pub total: u64,
}

impl Progress {
    /// The state before the first step.
    pub const START: Self = Self { stage: Stage::Starting, done: 0, total: 0 };
}

/// A step of a publish or a download.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Not started.
    Starting,
    /// Publish: hashing and writing shards.
    Storing,
    /// Download: verifying the part of a previous download.
    Checking,
    /// Download: fetching missing shards.
    Fetching,
    /// Publish: writing the manifest. Download: syncing and renaming the file.
    Finishing,
    /// Complete.
    Done,
}

/// Media types by file name extension. Of several extensions with one type, the usual one is first.
///
/// The type is part of the manifest, so a change of an entry gives the same file another id.
const MEDIA_TYPES: [(&str, &str); 40] = [
    ("mp4", "video/mp4"),
    ("m4v", "video/mp4"),
    ("webm", "video/webm"),
    ("mkv", "video/x-matroska"),
    ("mov", "video/quicktime"),
    ("ts", "video/mp2t"),
    ("m2ts", "video/mp2t"),
    ("mts", "video/mp2t"),
    ("avi", "video/x-msvideo"),
    ("wmv", "video/x-ms-wmv"),
    ("flv", "video/x-flv"),
    ("mpg", "video/mpeg"),
    ("mpeg", "video/mpeg"),
    ("3gp", "video/3gpp"),
    ("m4s", "video/iso.segment"),
    ("m4a", "audio/mp4"),
    ("mp3", "audio/mpeg"),
    ("ogg", "application/ogg"),
    ("ogv", "application/ogg"),
    ("opus", "audio/ogg"),
    ("oga", "audio/ogg"),
    ("aac", "audio/aac"),
    ("flac", "audio/flac"),
    ("wav", "audio/wav"),
    ("m3u8", "application/vnd.apple.mpegurl"),
    ("mpd", "application/dash+xml"),
    ("vtt", "text/vtt"),
    ("srt", "application/x-subrip"),
    ("ass", "text/x-ssa"),
    ("ssa", "text/x-ssa"),
    ("txt", "text/plain"),
    ("jpg", "image/jpeg"),
    ("jpeg", "image/jpeg"),
    ("png", "image/png"),
    ("webp", "image/webp"),
    ("gif", "image/gif"),
    ("avif", "image/avif"),
    ("pdf", "application/pdf"),
    ("json", "application/json"),
    ("zip", "application/zip"),
];

/// Media type for a file name extension; `application/octet-stream` if it is unknown.
pub fn media_type_of(name: &str) -> &'static str {
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    let known = MEDIA_TYPES.iter().find(|(known, _)| extension.eq_ignore_ascii_case(known));
    known.map_or("application/octet-stream", |(_, media_type)| media_type)
}

/// Media type of a private film. Its own type is encrypted with it.
pub const PRIVATE_TYPE: &str = "application/vnd.nsn.private";

/// The usual file name extension for a media type, without the dot; `None` if it is unknown.
/// Parameters after `;` are ignored.
pub fn extension_of(media_type: &str) -> Option<&'static str> {
    let essence = media_type.split(';').next().unwrap_or_default().trim();
    let known = MEDIA_TYPES.iter().find(|(_, known)| essence.eq_ignore_ascii_case(known));
    known.map(|(extension, _)| *extension)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn id_is_the_blake3_hash() {
        // The hash of the empty input, from the BLAKE3 test vectors.
        assert_eq!(
            BlobId::of(b"").to_string(),
            "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262"
        );
    }

    #[test]
    fn invalid_id_is_explained() {
        assert_eq!("abc".parse::<BlobId>(), Err(IdError::Length(3)));
        let text = format!("{}g{}", "0".repeat(5), "0".repeat(58));
        assert_eq!(text.parse::<ContentId>(), Err(IdError::Digit { position: 5, found: 'g' }));
        // 64 characters, but more bytes.
        assert!(matches!("é".repeat(64).parse::<ShardId>(), Err(IdError::Digit { .. })));
    }

    #[test]
    fn npm_package_has_the_same_media_types() {
        let source = include_str!("../../../web/src/publish/media-types.ts");
        let entries = source.lines().filter_map(|line| line.trim().strip_prefix("['"));
        let types = entries.map(|entry| entry.trim_end_matches("'],").split_once("', '").unwrap());
        assert_eq!(types.collect::<Vec<_>>(), MEDIA_TYPES);
    }

    #[test]
    fn media_type_follows_the_extension() {
        assert_eq!(media_type_of("a/b.c/film.MP4"), "video/mp4");
        assert_eq!(media_type_of("noending"), "application/octet-stream");
    }

    #[test]
    fn extension_leads_back_to_the_media_type() {
        assert_eq!(extension_of("video/MP4; codecs=\"avc1\""), Some("mp4"));
        assert_eq!(extension_of("application/octet-stream"), None);
        for (extension, media_type) in MEDIA_TYPES {
            assert_eq!(media_type_of(&format!("film.{extension}")), media_type);
            let usual = extension_of(media_type).unwrap();
            assert_eq!(media_type_of(&format!("film.{usual}")), media_type);
        }
    }

    proptest! {
        #[test]
        fn id_survives_text(bytes: [u8; 32]) {
            let id = ShardId(BlobId(bytes));
            prop_assert_eq!(id.to_string().parse::<ShardId>(), Ok(id));
            prop_assert_eq!(id.to_string().to_uppercase().parse::<ShardId>(), Ok(id));
            for pasted in [format!(" 0x{id}\r\n"), format!("0X{id}\t"), format!("\u{a0}{id} ")] {
                prop_assert_eq!(pasted.parse::<ShardId>(), Ok(id));
            }
        }

        #[test]
        fn any_text_is_parsed_without_a_panic(text in ".*") {
            let _ = text.parse::<BlobId>();
        }
    }
}
