//! Announcements of new content, which super-nodes publish on topic `video`.

use codec::{Decode, DecodeAll, Encode};
use thiserror::Error;

/// Announces that the sending node has published a content and serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ContentAnnouncement {
    /// [`ContentAnnouncement::VERSION`].
    pub version: u8,
    /// BLAKE3 hash of the content's manifest.
    pub content_id: [u8; 32],
    /// Length of the content in bytes.
    pub total_len: u64,
    /// Number of shards.
    pub shards: u32,
}

/// Why a payload is not a valid announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AnnouncementError {
    /// Not the SCALE encoding of an announcement.
    #[error("the payload is not a valid content announcement")]
    Malformed,
    /// An unsupported version.
    #[error("unsupported announcement version {0}")]
    Version(u8),
}

impl ContentAnnouncement {
    /// The only version so far.
    pub const VERSION: u8 = 1;

    /// Creates an announcement of the current version.
    pub fn new(content_id: [u8; 32], total_len: u64, shards: u32) -> Self {
        Self { version: Self::VERSION, content_id, total_len, shards }
    }

    /// Encodes the announcement as the payload to publish.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    /// Decodes a payload.
    pub fn from_bytes(mut bytes: &[u8]) -> Result<Self, AnnouncementError> {
        match bytes.first() {
            Some(&Self::VERSION) => {
                Self::decode_all(&mut bytes).map_err(|_| AnnouncementError::Malformed)
            }
            Some(&other) => Err(AnnouncementError::Version(other)),
            None => Err(AnnouncementError::Malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn announcement_round_trips(content_id: [u8; 32], total_len: u64, shards: u32) {
            let announcement = ContentAnnouncement::new(content_id, total_len, shards);
            prop_assert_eq!(ContentAnnouncement::from_bytes(&announcement.to_bytes()), Ok(announcement));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            if let Ok(announcement) = ContentAnnouncement::from_bytes(&bytes) {
                prop_assert_eq!(announcement.to_bytes(), bytes);
            }
        }
    }
}
