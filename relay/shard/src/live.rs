//! The head of a live stream: a signed list of its newest parts. `docs/protocol.md` has the layout.
//!
//! Parts are ordinary blobs. Whatever passes a head on cannot change it, so nodes and pages need not trust
//! the relay that they follow.

#![allow(
    clippy::cast_possible_truncation,
    reason = "in the code that `Encode` derives for an enum"
)]

use crate::content::{BlobId, ContentId, MAX_BLOB_LEN, ShardId, manifest::ShardEntry};
use bytes::Bytes;
use codec::{Decode, DecodeAll, Encode};
use libp2p::identity::ed25519;
use std::time::Duration;

/// The only supported version.
pub const VERSION: u8 = 1;

/// Maximum number of parts in a head: about 35 s, within which a follower can make up for an outage.
pub const MAX_PARTS: usize = 64;

/// Maximum length of a signed head in bytes.
pub const MAX_HEAD_LEN: u64 = 4096;

/// Maximum difference between the time of a head and the clock of a node.
pub const MAX_AGE: Duration = Duration::from_secs(60);

/// Time for which a request waits for a new head. A sender signs one at least every 2 s.
pub const HEAD_WAIT: Duration = Duration::from_secs(3);

/// Time without parts or heads after which a stream has ended.
pub const STREAM_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of qualities beside the first one, which has the number 0.
pub const MAX_FURTHER_QUALITIES: u8 = 4;

/// Maximum number of heads in the answer to a [`PastHeads`](crate::wire::Request::PastHeads) request.
pub const MAX_PAST_HEADS: usize = 16;

/// What is signed before a head of the first quality, and before the number and the head of a further one.
const CONTEXT: &[u8] = b"nsn/live/1";
const QUALITY_CONTEXT: &[u8] = b"nsn/live/quality/1";

/// The bytes that are signed. They name the quality, so that no relay can pass one off as another.
fn signed_message(quality: u8, head: &[u8]) -> Vec<u8> {
    match quality {
        0 => [CONTEXT, head].concat(),
        _ => [QUALITY_CONTEXT, &[quality], head].concat(),
    }
}

/// The id under which the directory lists the nodes that carry the channel of an account.
pub fn live_id(account: &[u8; 32]) -> BlobId {
    BlobId(blake3::derive_key("nsn live 1", account))
}

/// Media type of the film of a stream. It names the length of the table if that is a film file, and the channel
/// by the `address` of its account. The address comes last, since released relays take all that follows for it.
pub fn film_type(has_video: bool, table_len: Option<usize>, address: &str) -> String {
    let kind = if has_video { "video" } else { "audio" };
    let table = table_len.map(|len| format!(";film={len}")).unwrap_or_default();
    format!("{kind}/mp4{table};channel={address}")
}

/// The address of the channel that a [`film_type`] names. Any manifest can name any channel.
pub fn channel_of(media_type: &str) -> Option<&str> {
    media_type.split_once(";channel=").map(|(_, address)| address)
}

/// Whether this is a [`film_type`] of the channel with this address.
pub fn is_film_type(media_type: &str, address: &str) -> bool {
    let table_len =
        media_type.split(';').find_map(|field| field.strip_prefix("film=")?.parse().ok());
    media_type == film_type(media_type.starts_with("video/"), table_len, address)
}

/// A part of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PartEntry {
    /// Its id and length.
    pub shard: ShardEntry,
    /// Duration in milliseconds.
    pub millis: u16,
    /// Whether a player can begin with it.
    pub is_key: bool,
}

/// The state of a stream at one time.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Head {
    /// [`VERSION`].
    pub version: u8,
    /// Account of the channel.
    pub channel: [u8; 32],
    /// Id of the stream: its start in milliseconds since 1970.
    pub stream: u64,
    /// Time of signing in milliseconds since 1970. It orders the heads of a channel.
    pub time: u64,
    /// Whether no further part follows.
    pub is_ended: bool,
    /// What players need before any part.
    pub init_segment: ShardEntry,
    /// Number of parts before those of this head.
    pub first: u32,
    /// Number of key parts among them.
    pub gops: u32,
    /// The newest parts, at most [`MAX_PARTS`].
    pub parts: Vec<PartEntry>,
    /// The film of an ended stream.
    pub film: Option<ContentId>,
}

/// A place in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Position {
    /// The part with this number.
    #[codec(index = 0)]
    Part(u32),
    /// This time of its media, in milliseconds.
    #[codec(index = 1)]
    Millis(u32),
}

/// A head whose parts a super-node has stored. The two numbers are not signed, and only help to find a part.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PastHead {
    /// Number of the first stored part that no earlier head covers.
    pub first: u32,
    /// Time of the media at which that part begins, in milliseconds.
    pub millis: u32,
    /// The signature and the head.
    pub signed: Vec<u8>,
}

/// The answer to a [`Film`](crate::wire::Request::Film) or `FilmFile` request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum FilmStatus {
    /// The super-node is fetching it.
    #[codec(index = 0)]
    Fetching,
    /// It is stored and synced.
    #[codec(index = 1)]
    Stored,
    /// The last attempt has failed for this reason. The next request begins another.
    #[codec(index = 2)]
    Failed(String),
}

/// Why a head is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    /// It cannot be decoded, exceeds a limit, or is of another channel.
    #[error("the head is invalid")]
    Invalid,
    /// The channel's live key has not signed it.
    #[error("the head is not signed with the channel's live key")]
    Signature,
    /// Its time is more than [`MAX_AGE`] from the clock.
    #[error("the time of the head is more than a minute from this machine's clock")]
    Time,
}

impl Head {
    /// The signature and the head of the first quality, as they are sent.
    pub fn sign(&self, key: &ed25519::Keypair) -> Bytes {
        self.sign_quality(0, key)
    }

    /// The same for any quality.
    pub fn sign_quality(&self, quality: u8, key: &ed25519::Keypair) -> Bytes {
        let head = self.encode();
        [key.sign(&signed_message(quality, &head)), head].concat().into()
    }

    /// Checks that it was signed at about the time `now_ms`.
    ///
    /// # Errors
    /// If the two differ by more than [`MAX_AGE`].
    pub fn check_age(&self, now_ms: u64) -> Result<(), HeadError> {
        let age = Duration::from_millis(self.time.abs_diff(now_ms));
        if age > MAX_AGE { Err(HeadError::Time) } else { Ok(()) }
    }

    /// Checks and decodes a signed head of one quality of `channel`, whatever its age.
    ///
    /// # Errors
    /// See [`HeadError`].
    pub fn verify(
        signed: &[u8],
        channel: &[u8; 32],
        key: &[u8; 32],
        quality: u8,
    ) -> Result<Self, HeadError> {
        let (signature, mut bytes) = signed.split_at_checked(64).ok_or(HeadError::Invalid)?;
        let key = ed25519::PublicKey::try_from_bytes(key).map_err(|_| HeadError::Signature)?;
        if !key.verify(&signed_message(quality, bytes), signature) {
            return Err(HeadError::Signature);
        }
        let head = Self::decode_all(&mut bytes).map_err(|_| HeadError::Invalid)?;
        let is_valid = head.version == VERSION
            && head.channel == *channel
            && head.parts.len() <= MAX_PARTS
            && head.gops <= head.first
            && head.first < u32::MAX / 2
            && head.blobs_from(0).all(|blob| (1..=MAX_BLOB_LEN).contains(&blob.len));
        if is_valid { Ok(head) } else { Err(HeadError::Invalid) }
    }

    /// Number of the part after its last one.
    pub fn end(&self) -> u32 {
        self.first + u32::try_from(self.parts.len()).unwrap_or(0)
    }

    /// Average rate of its parts in bytes per second.
    pub fn rate(&self) -> u64 {
        let sum = |of: fn(&PartEntry) -> u64| self.parts.iter().map(of).sum::<u64>();
        sum(|it| it.shard.len.into()) * 1000 / sum(|it| it.millis.into()).max(1)
    }

    /// The part with this number, if it lists that.
    pub fn part(&self, number: u32) -> Option<ShardEntry> {
        self.parts.get(number.checked_sub(self.first)? as usize).map(|part| part.shard)
    }

    /// Its parts from the number `start` on, with their numbers.
    pub fn parts_from(&self, start: u32) -> impl DoubleEndedIterator<Item = (u32, &PartEntry)> {
        (self.first..self.end()).zip(&self.parts).filter(move |(number, _)| *number >= start)
    }

    /// The init segment, and its parts from the number `start` on.
    pub fn blobs_from(&self, start: u32) -> impl Iterator<Item = ShardEntry> {
        [self.init_segment].into_iter().chain(self.parts_from(start).map(|(_, part)| part.shard))
    }
}

/// The id and length of a blob of at most [`MAX_BLOB_LEN`] bytes.
pub fn entry_of(blob: &[u8]) -> ShardEntry {
    ShardEntry { id: ShardId(BlobId::of(blob)), len: u32::try_from(blob.len()).unwrap_or(u32::MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn film_type_names_only_its_own_channel() {
        for valid in ["video/mp4;channel=A", "audio/mp4;film=70;channel=A"] {
            assert!(is_film_type(valid, "A") && !is_film_type(valid, "B"), "{valid}");
        }
        for invalid in [
            "text/html;channel=A",
            "video/mp4;channel=A;film=70",
            "video/mp4;film=x;channel=A",
            "video/mp4;film=70;channel=B;channel=A",
        ] {
            assert!(!is_film_type(invalid, "A"), "{invalid}");
        }
    }

    #[test]
    fn changed_byte_wrong_time_or_other_quality_is_refused() {
        let (key, shard) = (ed25519::Keypair::generate(), entry_of(b"part"));
        let head = Head {
            version: VERSION,
            channel: [1; 32],
            stream: 5,
            time: 100_000,
            is_ended: true,
            init_segment: shard,
            first: 9,
            gops: 3,
            parts: vec![PartEntry { shard, millis: 600, is_key: true }; MAX_PARTS],
            film: Some(ContentId(BlobId([2; 32]))),
        };
        let verify = |signed: &[u8], quality| {
            Head::verify(signed, &[1; 32], &key.public().to_bytes(), quality)
        };
        let signed = head.sign(&key);
        assert!(signed.len() as u64 <= MAX_HEAD_LEN);
        assert_eq!(head.check_age(160_000), Ok(()));
        assert_eq!([160_001, 39_999].map(|now| head.check_age(now)), [Err(HeadError::Time); 2]);

        for quality in 0..=MAX_FURTHER_QUALITIES {
            let signed = head.sign_quality(quality, &key);
            assert_eq!(verify(&signed, quality).as_ref(), Ok(&head));
            let accepted =
                (0..=MAX_FURTHER_QUALITIES).filter(|other| verify(&signed, *other).is_ok());
            assert_eq!(accepted.count(), 1);
        }
        for at in (0..signed.len()).step_by(29) {
            let mut changed = signed.to_vec();
            changed[at] ^= 1;
            assert_eq!(verify(&changed, 0), Err(HeadError::Signature));
        }
        for invalid in [Head { channel: [2; 32], ..head.clone() }, Head { first: u32::MAX, ..head }]
        {
            assert_eq!(verify(&invalid.sign(&key), 0), Err(HeadError::Invalid));
        }
    }
}
