//! The key by which nodes name a message, and the head that is remembered of a lost one.

use crate::OverlayKey;
use codec::{Decode, Encode};

/// Number of bytes of a payload that are remembered after the message has gone.
const HEAD_BYTES: usize = 32;

/// The name of a message: a hash of its author, and of the hash that the author has signed.
///
/// Unlike gossipsub's id, it is known before the message is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Key(pub(crate) [u8; 16]);

impl Key {
    pub(crate) fn new(author: &OverlayKey, signed_hash: &blake3::Hash) -> Self {
        let mut key = [0; 16];
        blake3::Hasher::new()
            .update(author)
            .update(signed_hash.as_bytes())
            .finalize_xof()
            .fill(&mut key);
        Self(key)
    }
}

/// The beginning of a lost payload, which tells the readers that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub(crate) struct Head {
    /// Below [`HEAD_BYTES`] it is the whole payload, and above it the payload is unknown.
    len: u8,
    bytes: [u8; HEAD_BYTES],
}

impl Head {
    pub(crate) const UNKNOWN: Self = Self { len: u8::MAX, bytes: [0; HEAD_BYTES] };

    pub(crate) fn of(payload: &[u8]) -> Self {
        let mut head = Self { len: 0, ..Self::UNKNOWN };
        for (kept, byte) in head.bytes.iter_mut().zip(payload) {
            *kept = *byte;
            head.len += 1;
        }
        head
    }

    /// Whether the payload may have begun with `prefix`.
    pub(crate) fn may_start_with(&self, prefix: &[u8]) -> bool {
        let compared = prefix.get(..HEAD_BYTES).unwrap_or(prefix);
        self.bytes.get(..self.len.into()).is_none_or(|known| known.starts_with(compared))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_excludes_only_prefixes_that_differ_within_it() {
        let payload = b"chat/0123456789012345678901234567890123456789";
        let head = Head::of(payload);
        assert!(head.may_start_with(b"") && head.may_start_with(b"chat/"));
        assert!(head.may_start_with(&[&payload[..HEAD_BYTES], b"other"].concat()));
        assert!(!head.may_start_with(b"jobs/") && !Head::of(b"j").may_start_with(b"jobs/"));
        assert!(Head::UNKNOWN.may_start_with(b"jobs/"));
    }
}
