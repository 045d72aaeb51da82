//! Presence queries: which of a provider's records a peer received recently, for many keys at once.
//!
//! Released nodes send them after a restart, and this node only answers. Like
//! [`Key::presence_name`], a query is a GET_VALUE for a name that no record has: the provider, the
//! maximum age in seconds, and the keys.

use super::Key;
use crate::OverlayKey;
use std::time::Duration;

/// Maximum keys in one query. The query then takes 13 KB; kad accepts messages of 16 KB.
pub(crate) const MAX_KEYS: usize = 400;

/// Bytes before the keys in the encoded query.
const BEFORE_KEYS: usize = 36;

/// A query for recently received records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PresenceQuery {
    /// The provider of the records.
    pub(crate) provider: OverlayKey,
    /// Maximum age of the records, in whole seconds.
    pub(crate) within: Duration,
    /// Up to [`MAX_KEYS`] keys.
    pub(crate) keys: Vec<Key>,
}

impl PresenceQuery {
    /// Whether a name is an encoded presence query.
    pub(crate) fn is_encoded(name: &[u8]) -> bool {
        let keys = name.len().checked_sub(BEFORE_KEYS);
        keys.is_some_and(|len| len % 32 == 0 && (1..=MAX_KEYS).contains(&(len / 32)))
    }

    /// Decodes a name; `None` if it is not a presence query.
    pub(crate) fn decode(name: &[u8]) -> Option<Self> {
        let (provider, rest) = name.split_first_chunk::<32>()?;
        let (seconds, rest) = rest.split_first_chunk::<4>()?;
        let (keys, _) = rest.as_chunks::<32>();
        Self::is_encoded(name).then(|| Self {
            provider: *provider,
            within: Duration::from_secs(u32::from_be_bytes(*seconds).into()),
            keys: keys.iter().map(|key| Key::from_bytes(*key)).collect(),
        })
    }
}

/// Encodes a response: one bit per key, starting at the lowest bit of the first byte.
pub(crate) fn to_bits(present: impl Iterator<Item = bool>) -> Vec<u8> {
    let byte = |bits: &[bool]| bits.iter().rev().fold(0, |byte, bit| byte << 1 | u8::from(*bit));
    present.collect::<Vec<_>>().chunks(8).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_queries_are_understood() {
        let key = Key::test(1);
        let name = |keys| [&[9; 32][..], &[0, 0, 1, 2], &key.as_bytes().repeat(keys)].concat();
        let (within, keys) = (Duration::from_secs(258), vec![key; MAX_KEYS]);
        let query = PresenceQuery { provider: [9; 32], within, keys };
        assert_eq!(PresenceQuery::decode(&name(MAX_KEYS)), Some(query));
        for other in
            [&name(0)[..], &name(MAX_KEYS + 1), &name(2)[1..], &key.presence_name(&[7; 32])]
        {
            assert_eq!(PresenceQuery::decode(other), None);
        }
        assert_eq!(to_bits((0..10).map(|index| index % 3 == 0)), [0b0100_1001, 0b10]);
    }
}
