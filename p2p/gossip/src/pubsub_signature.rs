//! gossipsub's own signature of a large message.
//!
//! js-libp2p drops a message without it. So it travels with the offers, and a node adds it again when it hands the
//! message to gossipsub. gossipsub does not export its code for that; the pubsub specification has the format.

use crate::{Identity, OverlayKey, PeerId, Topic, envelope::SIGNATURE, identity::peer_id_of};
use codec::{Decode, Encode};
use libp2p::identity::ed25519;

/// The protobuf keys of `from`, `data`, `seqno` and `topic` in a `Message`.
pub(crate) const SIGNED_FIELDS: [u8; 4] = [0x0a, 0x12, 0x1a, 0x22];

/// A signature, with the sequence number that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PubsubSignature {
    pub(crate) sequence_number: u64,
    pub(crate) bytes: [u8; SIGNATURE],
}

/// Appends a protobuf field of variable length.
pub(crate) fn push_field(buffer: &mut Vec<u8>, key: u8, value: &[u8]) {
    buffer.push(key);
    buffer.extend(unsigned_varint::encode::usize(value.len(), &mut Default::default()));
    buffer.extend_from_slice(value);
}

fn signed_bytes(author: PeerId, topic: Topic, data: &[u8], sequence_number: u64) -> Vec<u8> {
    let values =
        [&author.to_bytes(), data, &sequence_number.to_be_bytes(), topic.name().as_bytes()];
    let mut bytes = b"libp2p-pubsub:".to_vec();
    for (key, value) in SIGNED_FIELDS.into_iter().zip(values) {
        push_field(&mut bytes, key, value);
    }
    bytes
}

impl PubsubSignature {
    /// Signs a signed envelope. `None` does not happen with an ed25519 key.
    pub(crate) fn new(author: &Identity, topic: Topic, data: &[u8]) -> Option<Self> {
        let sequence_number = rand::random();
        let signed = signed_bytes(author.peer_id(), topic, data, sequence_number);
        let bytes = author.keypair().sign(&signed).ok()?.try_into().ok()?;
        Some(Self { sequence_number, bytes })
    }

    /// Whether gossipsub accepts it. Takes 2 ms for each MiB.
    pub(crate) fn is_valid(&self, author: &OverlayKey, topic: Topic, data: &[u8]) -> bool {
        let Some(peer) = peer_id_of(author) else { return false };
        let signed = signed_bytes(peer, topic, data, self.sequence_number);
        ed25519::PublicKey::try_from_bytes(author).is_ok_and(|key| key.verify(&signed, &self.bytes))
    }
}
