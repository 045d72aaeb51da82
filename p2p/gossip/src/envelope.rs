//! The signed envelope of every gossip message.
//!
//! The author's signature follows the envelope within the message data, and is verified once per
//! message, during validation. It also covers the chain and the topic. gossipsub's own signature is
//! optional.
//!
//! The message id is a hash of all data, signature included, so it is safe to check for duplicates
//! first: changing any bit makes a different message, which cannot suppress the original, and whose
//! sender is penalised for it.

use crate::{OverlayKey, Protocols};
use codec::{Compact, Decode, Encode};
use libp2p::identity::{Keypair, SigningError, ed25519};
use std::time::Duration;
use thiserror::Error;

/// Length of an ed25519 signature in bytes.
pub(crate) const SIGNATURE: usize = 64;

/// Maximum bytes that an envelope adds to its payload: version, creation time, lifetime, compact
/// length of the payload (up to 5 bytes below 4 GiB) and signature.
pub(super) const OVERHEAD: usize = 1 + 8 + 4 + 5 + SIGNATURE;

/// Longest payload of a small message, in bytes. Between nodes, a longer one travels in pieces.
pub(crate) const MAX_SMALL_PAYLOAD: usize = 64 << 10;

/// Prefix of the signed message (domain separation), so that the signature is valid for nothing
/// else.
const DOMAIN: &[u8; 12] = b"nsn/gossip/1";

/// An unsigned gossip message: SCALE of `{version, created_ms, ttl_ms, payload}`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Envelope {
    /// [`Envelope::VERSION`].
    pub version: u8,
    /// Creation time by the author's clock, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Lifetime in milliseconds.
    pub ttl_ms: u32,
    /// The topic's payload.
    pub payload: Vec<u8>,
}

/// Why bytes are not a signed envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum EnvelopeError {
    /// Not the SCALE encoding of an envelope followed by a signature, or bytes are left over.
    #[error("malformed message envelope")]
    Malformed,
    /// An unsupported envelope version.
    #[error("unsupported envelope version {0}")]
    Version(u8),
}

impl Envelope {
    /// The only version so far.
    pub const VERSION: u8 = 1;

    /// Creates an envelope of the current version.
    pub fn new(payload: Vec<u8>, created_ms: u64, ttl_ms: u32) -> Self {
        Self { version: Self::VERSION, created_ms, ttl_ms, payload }
    }

    /// Encodes the envelope and appends the author's signature, for the topic of this wire name.
    ///
    /// # Errors
    /// If signing fails, which does not happen with an ed25519 key.
    pub fn sign(
        &self,
        chain: &Protocols,
        topic: &str,
        author: &Keypair,
    ) -> Result<Vec<u8>, SigningError> {
        let mut bytes = Vec::with_capacity(self.payload.len() + OVERHEAD);
        self.encode_to(&mut bytes);
        let signature = author.sign(&signing_message(&signed_hash(chain, topic, &bytes)))?;
        bytes.extend_from_slice(&signature);
        Ok(bytes)
    }

    /// Decodes a signed envelope without verifying its signature. Memory use is bounded by the
    /// length of the input.
    ///
    /// # Errors
    /// As [`EnvelopeRef::parse`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let EnvelopeRef { created_ms, ttl_ms, payload, .. } = EnvelopeRef::parse(bytes)?;
        Ok(Self { version: Self::VERSION, created_ms, ttl_ms, payload: payload.to_vec() })
    }
}

/// The bytes that precede an envelope in its hash. They are unambiguous: the chain's name has a fixed length, and the
/// topic's ends with a zero byte.
pub(crate) fn hash_prefix(chain: &Protocols, topic: &str) -> Vec<u8> {
    [chain.chain().as_bytes(), topic.as_bytes(), &[0]].concat()
}

fn signed_hash(chain: &Protocols, topic: &str, envelope: &[u8]) -> blake3::Hash {
    blake3::Hasher::new().update(&hash_prefix(chain, topic)).update(envelope).finalize()
}

/// The signed message: 44 bytes that commit to chain, topic and envelope. It holds a hash of the
/// envelope because ed25519 reads its input twice, with a slower hash.
fn signing_message(hash: &blake3::Hash) -> Vec<u8> {
    [DOMAIN.as_slice(), hash.as_bytes()].concat()
}

/// Whether `signature` is that of `author` for the envelope with this hash. Takes about 45 us.
pub(crate) fn is_signature_of(author: &OverlayKey, hash: &blake3::Hash, signature: &[u8]) -> bool {
    ed25519::PublicKey::try_from_bytes(author)
        .is_ok_and(|key| key.verify(&signing_message(hash), signature))
}

/// Converts a duration to an envelope's milliseconds.
pub(super) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// The fields of an envelope before its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) created_ms: u64,
    pub(crate) ttl_ms: u32,
    pub(crate) payload_len: usize,
}

impl Header {
    /// Removes it from the front of an envelope of the current version.
    pub(crate) fn take(bytes: &mut &[u8]) -> Result<Self, EnvelopeError> {
        let version = *bytes.first().ok_or(EnvelopeError::Malformed)?;
        if version != Envelope::VERSION {
            return Err(EnvelopeError::Version(version));
        }
        let (_, created_ms, ttl_ms, Compact(len)) =
            <(u8, u64, u32, Compact<u32>)>::decode(bytes).map_err(|_| EnvelopeError::Malformed)?;
        Ok(Self { created_ms, ttl_ms, payload_len: len as usize })
    }

    /// See [`EnvelopeRef::expires_ms`].
    pub(crate) fn expires_ms(self, max_ttl_ms: u32) -> u64 {
        self.created_ms.saturating_add(self.ttl_ms.min(max_ttl_ms).into())
    }
}

/// A signed envelope that borrows from the message's bytes. Nothing is copied, so parsing costs the
/// same for an empty payload and for one of 16 MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EnvelopeRef<'a> {
    /// Creation time by the author's clock, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Lifetime in milliseconds.
    pub ttl_ms: u32,
    /// The topic's payload.
    pub payload: &'a [u8],
    /// All bytes but the signature.
    pub(crate) envelope: &'a [u8],
    pub(crate) signature: &'a [u8; SIGNATURE],
}

impl<'a> EnvelopeRef<'a> {
    /// Parses an envelope of the current version without verifying its signature.
    ///
    /// # Errors
    /// If the bytes are not exactly one envelope and a signature, or the version is unsupported.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, EnvelopeError> {
        let mut rest = bytes;
        let Header { created_ms, ttl_ms, payload_len } = Header::take(&mut rest)?;
        let (envelope, signature) = bytes.split_last_chunk().ok_or(EnvelopeError::Malformed)?;
        match rest.split_last_chunk::<SIGNATURE>() {
            Some((payload, _)) if payload.len() == payload_len => {
                Ok(Self { created_ms, ttl_ms, payload, envelope, signature })
            }
            _ => Err(EnvelopeError::Malformed),
        }
    }

    pub(crate) fn header(&self) -> Header {
        Header { created_ms: self.created_ms, ttl_ms: self.ttl_ms, payload_len: self.payload.len() }
    }

    /// The hash that its author has signed, if it is valid for this topic of this chain.
    pub(crate) fn hash(&self, chain: &Protocols, topic: &str) -> blake3::Hash {
        signed_hash(chain, topic, self.envelope)
    }

    /// Whether `author` signed the envelope for this topic of this chain. Takes about 45 us, and 1
    /// ms more for each 4 MiB.
    pub fn is_signed_by(&self, author: &OverlayKey, chain: &Protocols, topic: &str) -> bool {
        is_signature_of(author, &self.hash(chain, topic), self.signature)
    }

    /// When the message expires, in milliseconds since the Unix epoch. A lifetime above
    /// `max_ttl_ms` counts as `max_ttl_ms`.
    pub fn expires_ms(&self, max_ttl_ms: u32) -> u64 {
        self.header().expires_ms(max_ttl_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ContentAnnouncement, Topic, params::id_of};
    use codec::DecodeAll;
    use proptest::prelude::*;

    const TOPIC: &str = "/nsn/tasks/1.0.0";

    fn chain(n: u8) -> Protocols {
        Protocols::new(&[n; 32])
    }

    fn author(n: u8) -> (Keypair, OverlayKey) {
        let identity = crate::Identity::from_secret([n; 32]).unwrap();
        (identity.keypair().clone(), identity.key())
    }

    fn signed_envelope(envelope: &Envelope) -> Vec<u8> {
        envelope.sign(&chain(1), TOPIC, &author(1).0).unwrap()
    }

    /// The example in `docs/protocol.md`, as version 6e46441 signs it.
    const RELEASED: [u8; 123] = [
        0x01, 0x00, 0xa8, 0xda, 0x76, 0x9b, 0x01, 0x00, 0x00, 0x60, 0xea, 0x00, 0x00, 0xb4, 0x01,
        0xe4, 0xf9, 0x43, 0x27, 0x1e, 0x32, 0xbd, 0xc2, 0xb6, 0xd6, 0xc1, 0x70, 0xe9, 0x26, 0xcc,
        0x48, 0x2d, 0xbd, 0xd3, 0x56, 0xe9, 0x58, 0xb6, 0x92, 0xad, 0xd1, 0x24, 0x1b, 0x77, 0xe2,
        0x30, 0xf7, 0x06, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x01, 0x00, 0x00, 0x00, 0x51,
        0x4c, 0x42, 0xf7, 0xc4, 0x6c, 0x0d, 0x59, 0xac, 0x4d, 0x34, 0xce, 0x7c, 0xe0, 0xe6, 0x06,
        0x30, 0x31, 0xd9, 0xf2, 0xab, 0x4c, 0xd0, 0x1b, 0xb2, 0xd7, 0x6f, 0xd9, 0xb6, 0xe8, 0x53,
        0x44, 0xb9, 0xcb, 0x9c, 0x86, 0xde, 0x29, 0xd4, 0x02, 0xac, 0xea, 0x5d, 0xf8, 0xc4, 0x4c,
        0xae, 0xb1, 0x81, 0x88, 0xfd, 0x8d, 0xf3, 0x1c, 0x9a, 0xef, 0xd1, 0xd6, 0x09, 0xb8, 0xc5,
        0xb7, 0x72, 0x0a,
    ];

    #[test]
    fn released_announcement_keeps_its_bytes() {
        let mut genesis = [0; 32];
        genesis[..4].copy_from_slice(&[0xde, 0xad, 0xbe, 0xef]);
        let (chain, topic) = (Protocols::new(&genesis), Topic::Video.hash());
        let (author, key) = author(1);
        let view = EnvelopeRef::parse(&RELEASED).unwrap();
        assert!(view.is_signed_by(&key, &chain, topic.as_str()));
        assert_eq!((view.created_ms, view.ttl_ms), (1_767_225_600_000, 60_000));
        let announcement = ContentAnnouncement::from_bytes(view.payload).unwrap();
        let content_id = "e4f943271e32bdc2b6d6c170e926cc482dbdd356e958b692add1241b77e230f7";
        let content_id = *blake3::Hash::from_hex(content_id).unwrap().as_bytes();
        assert_eq!(announcement, ContentAnnouncement::new(content_id, 6, 1));
        let envelope = Envelope::new(announcement.to_bytes(), view.created_ms, view.ttl_ms);
        assert_eq!(envelope.sign(&chain, topic.as_str(), &author).unwrap(), RELEASED);

        let author = author.public().to_peer_id();
        let id = id_of(&topic, Some(&author), &RELEASED);
        assert_eq!(id[..8], 0x9420_c24f_f5cb_9b13_u64.to_be_bytes());
    }

    #[test]
    fn wrong_payload_length_is_malformed() {
        // Version 1, times, then a payload with a claimed length of 1 GiB and two actual bytes.
        let mut bytes = Envelope::new(vec![], 1, 2).encode();
        bytes.pop();
        Compact(1u32 << 30).encode_to(&mut bytes);
        bytes.extend_from_slice(&[1, 2]);
        bytes.extend_from_slice(&[0; SIGNATURE]);
        assert_eq!(Envelope::from_bytes(&bytes), Err(EnvelopeError::Malformed));
    }

    #[test]
    fn unknown_version_is_distinct_from_garbage() {
        let bytes = signed_envelope(&Envelope { version: 2, ..Envelope::new(vec![1], 1, 2) });
        assert_eq!(Envelope::from_bytes(&bytes), Err(EnvelopeError::Version(2)));
        assert_eq!(Envelope::from_bytes(&[]), Err(EnvelopeError::Malformed));
    }

    #[test]
    fn signature_covers_author_topic_chain_and_data() {
        let (_, key) = author(1);
        let bytes = signed_envelope(&Envelope::new(vec![1, 2, 3], 4, 5));
        let view = EnvelopeRef::parse(&bytes).unwrap();
        assert!(view.is_signed_by(&key, &chain(1), TOPIC));
        assert!(!view.is_signed_by(&author(2).1, &chain(1), TOPIC));
        assert!(!view.is_signed_by(&key, &chain(2), TOPIC));
        assert!(!view.is_signed_by(&key, &chain(1), "/nsn/bft/1.0.0"));
        assert!(!view.is_signed_by(&[0xff; 32], &chain(1), TOPIC), "invalid key");
        // Any bit after the version byte. Another version is not parsed at all.
        for bit in 8..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            if let Ok(view) = EnvelopeRef::parse(&changed) {
                assert!(!view.is_signed_by(&key, &chain(1), TOPIC), "bit {bit}");
            }
        }
    }

    proptest! {
        #[test]
        fn signed_envelope_round_trips(payload: Vec<u8>, created_ms: u64, ttl_ms: u32) {
            let envelope = Envelope::new(payload, created_ms, ttl_ms);
            let bytes = signed_envelope(&envelope);
            prop_assert!(bytes.len() <= envelope.payload.len() + OVERHEAD);
            prop_assert_eq!(Envelope::from_bytes(&bytes), Ok(envelope.clone()));
            let mut longer = bytes.clone();
            longer.push(0);
            prop_assert_eq!(Envelope::from_bytes(&longer), Err(EnvelopeError::Malformed));
            prop_assert!(Envelope::from_bytes(&bytes[..bytes.len() - 1]).is_err());
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            mut bytes: Vec<u8>, as_if_current: bool, now: u32,
        ) {
            // Half of the inputs get the current version.
            if let Some(version) = bytes.first_mut().filter(|_| as_if_current) {
                *version = Envelope::VERSION;
            }
            // The derived decoder is the reference.
            let envelope = bytes.split_last_chunk::<SIGNATURE>().map(|(envelope, _)| envelope);
            let decoded = envelope.and_then(|mut bytes| Envelope::decode_all(&mut bytes).ok());
            let decoded = decoded.filter(|e| e.version == 1);
            prop_assert_eq!(Envelope::from_bytes(&bytes).ok(), decoded);
            if let Ok(view) = EnvelopeRef::parse(&bytes) {
                prop_assert!(view.expires_ms(now) >= view.created_ms);
                prop_assert!(!view.is_signed_by(&author(1).1, &chain(1), TOPIC));
            }
        }
    }
}
