//! Spares gossipsub the verification of copies that it has verified before.
//!
//! gossipsub verifies the signature of each copy while it decodes it, before it looks for duplicates. That is a quarter
//! of its CPU time. So its decoder is wrapped: of a frame whose bytes have passed before, it does not see the
//! signature, which is put back afterwards. Any other frame is decoded as it is.

use crate::{inner::InnerEvent, pubsub_signature::SIGNED_FIELDS};
use asynchronous_codec::{BytesMut, Decoder};
use nsn_base::sync::lock;
use std::sync::{Arc, Mutex};

/// Number of slots for frames, of 33 bytes each. The copies of a message arrive within 0.2 s. At 1,000 messages a
/// second, one frame in ten loses its slot in that time, and is verified again.
const SLOTS: usize = 2048;

/// Protobuf keys in the pubsub specification: `RPC.publish`, and `signature` of a `Message`.
const PUBLISH: u8 = 0x12;
const SIGNATURE: u8 = 0x2a;

/// The key of field 15, which a `Message` does not have, and a decoder skips.
const UNKNOWN: u8 = 0x7a;

/// Hashes of recent frames with a valid signature, each in the slot that it selects. All connections of a behaviour
/// share them.
#[derive(Clone)]
pub(crate) struct VerifiedFrames(Arc<Mutex<Vec<Option<blake3::Hash>>>>);

impl Default for VerifiedFrames {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(vec![None; SLOTS])))
    }
}

impl VerifiedFrames {
    fn slot_of(hash: blake3::Hash) -> usize {
        let [first, second, ..] = *hash.as_bytes();
        usize::from(u16::from_le_bytes([first, second])) % SLOTS
    }

    fn contains(&self, hash: blake3::Hash) -> bool {
        lock(&self.0).get(Self::slot_of(hash)) == Some(&Some(hash))
    }

    fn insert(&self, hash: blake3::Hash) {
        if let Some(slot) = lock(&self.0).get_mut(Self::slot_of(hash)) {
            *slot = Some(hash);
        }
    }
}

/// A frame that consists of one signed message, with its fields in the usual order.
struct SignedFrame<'a> {
    bytes: &'a [u8],
    signature: &'a [u8],
    /// Position of the signature's key in `bytes`.
    key_at: usize,
}

impl<'a> SignedFrame<'a> {
    /// The first frame of a buffer, if it is complete and of this kind.
    fn parse(buffer: &'a [u8]) -> Option<Self> {
        let (rpc, later_frames) = split_delimited(buffer)?;
        let bytes = buffer.get(..buffer.len() - later_frames.len())?;

        let mut rest = only_field(rpc, PUBLISH)?;
        for key in SIGNED_FIELDS {
            (_, rest) = split_delimited(rest.strip_prefix(&[key])?)?;
        }
        let signature = only_field(rest, SIGNATURE)?;
        Some(Self { bytes, signature, key_at: bytes.len() - rest.len() })
    }
}

/// The value of the field with this key, if `bytes` hold nothing else.
fn only_field(bytes: &[u8], key: u8) -> Option<&[u8]> {
    let (value, rest) = split_delimited(bytes.strip_prefix(&[key])?)?;
    rest.is_empty().then_some(value)
}

/// Splits off a value that begins with its length.
fn split_delimited(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = unsigned_varint::decode::u32(bytes).ok()?;
    rest.split_at_checked(len.try_into().ok()?)
}

/// gossipsub's decoder of one stream.
pub(crate) struct VerifyOnce<D> {
    pub(crate) decoder: D,
    pub(crate) verified: VerifiedFrames,
}

impl<D: Decoder<Item = InnerEvent>> Decoder for VerifyOnce<D> {
    type Item = InnerEvent;
    type Error = D::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<InnerEvent>, D::Error> {
        let Some(SignedFrame { bytes, signature, key_at }) = SignedFrame::parse(buffer) else {
            return self.decoder.decode(buffer);
        };
        let hash = blake3::hash(bytes);
        let hidden = self.verified.contains(hash).then(|| signature.to_vec());
        if let Some(key) = buffer.get_mut(key_at).filter(|_| hidden.is_some()) {
            *key = UNKNOWN;
        }

        let mut event = self.decoder.decode(buffer)?;
        // A message with a wrong signature is not among these.
        if let Some(InnerEvent::Message { rpc, .. }) = &mut event
            && let [message] = rpc.messages.as_mut_slice()
        {
            match hidden {
                Some(signature) => message.signature = Some(signature),
                None => self.verified.insert(hash),
            }
        }
        Ok(event)
    }
}

#[cfg(test)]
mod tests;
