//! gossipsub's wire format, as far as light peers need it: protobuf `RPC` messages, prefixed with
//! their length as a varint. Implemented here, because the library refuses to send invalid data.
//!
//! Field numbers are those of `rpc.proto` in the gossipsub specification (libp2p/specs, pubsub).

use libp2p::identity::{Keypair, SigningError};
use nsn_testnet::wire::{field, framed, message_fields, nest};

/// Maximum size of a received frame, in bytes: the largest control message with some reserve.
pub(crate) const MAX_FRAME: usize = 2 << 20;

/// Protobuf wire types in use.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const BYTES: u64 = 2;
const FIXED32: u64 = 5;

/// What gossipsub puts before the fields of a message when it signs them.
const SIGNING_PREFIX: &[u8] = b"libp2p-pubsub:";

/// An encoded gossip message with gossipsub's signature, as a node with default settings sends it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message(Vec<u8>);

impl Message {
    /// Signs `data`, which is an envelope signed by the author if the peer is honest.
    pub(crate) fn sign(
        author: &Keypair,
        topic: &str,
        sequence: u64,
        data: &[u8],
    ) -> Result<Self, SigningError> {
        let peer = author.public().to_peer_id().to_bytes();
        let fields = message_fields(&peer, data, &sequence.to_be_bytes(), topic);
        let signature = author.sign(&[SIGNING_PREFIX, &fields].concat())?;
        // The PeerId contains an ed25519 key, so the field for the key stays out.
        Ok(Self([fields, field(5, &signature)].concat()))
    }
}

/// A part of an `RPC` message.
#[derive(Clone, Debug)]
pub(crate) enum Part<'a> {
    /// Subscribes to a topic.
    Subscribe(&'a str),
    /// Publishes a message.
    Publish(&'a Message),
    /// IHAVE: offers the messages with these ids on a topic.
    IHave(&'a str, &'a [[u8; 20]]),
    /// GRAFT: joins the mesh of a topic.
    Graft(&'a str),
    /// PRUNE: leaves the mesh of a topic.
    Prune(&'a str),
}

/// Encodes an `RPC` message of these parts, with its length.
pub(crate) fn frame(parts: &[Part<'_>]) -> Vec<u8> {
    let (mut body, mut control) = (Vec::new(), Vec::new());
    for part in parts {
        match part {
            Part::Subscribe(topic) => {
                body.extend(field(1, &[vec![0x08, 1], field(2, topic.as_bytes())].concat()));
            }
            Part::Publish(Message(message)) => body.extend(field(2, message)),
            Part::IHave(topic, ids) => {
                let mut have = field(1, topic.as_bytes());
                have.extend(ids.iter().flat_map(|id| field(2, id)));
                control.extend(field(1, &have));
            }
            Part::Graft(topic) => control.extend(nest(&[3, 1], topic.as_bytes())),
            Part::Prune(topic) => control.extend(nest(&[4, 1], topic.as_bytes())),
        }
    }
    if !control.is_empty() {
        body.extend(field(3, &control));
    }
    framed(&body)
}

/// The bytes are not a valid `RPC` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// The parts of a received `RPC` message that a light peer evaluates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Received<'a> {
    /// Contents of the messages.
    pub(crate) data: Vec<&'a [u8]>,
    /// Number of GRAFT and PRUNE requests.
    pub(crate) grafts: u64,
    pub(crate) prunes: u64,
    /// Number of message ids in IWANT requests.
    pub(crate) wanted: u64,
}

impl<'a> Received<'a> {
    /// Decodes an `RPC` message. The result borrows from the input, so its length bounds the
    /// memory.
    pub(crate) fn read(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut this = Self::default();
        for message in fields(body, 2)? {
            this.data.extend(fields(message, 2)?);
        }
        for control in fields(body, 3)? {
            for want in fields(control, 2)? {
                this.wanted += fields(want, 1)?.len() as u64;
            }
            this.grafts += fields(control, 3)?.len() as u64;
            this.prunes += fields(control, 4)?.len() as u64;
        }
        Ok(this)
    }
}

/// The values of a field of bytes in a protobuf message.
fn fields(mut message: &[u8], number: u64) -> Result<Vec<&[u8]>, Malformed> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let tag = take_varint(&mut message)?;
        let len = match tag & 7 {
            VARINT => take_varint(&mut message).and(Ok(0))?,
            FIXED64 => 8,
            FIXED32 => 4,
            BYTES => usize::try_from(take_varint(&mut message)?).map_err(|_| Malformed)?,
            _ => return Err(Malformed),
        };
        let value = message.split_off(..len).ok_or(Malformed)?;
        if tag == number << 3 | BYTES {
            values.push(value);
        }
    }
    Ok(values)
}

/// Removes a varint from the front. Ten bytes hold 64 bits; longer varints are malformed.
fn take_varint(bytes: &mut &[u8]) -> Result<u64, Malformed> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.split_off_first().ok_or(Malformed)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn message(topic: &str, sequence: u64, data: &[u8]) -> Message {
        Message::sign(&nsn_testnet::stock::keypair(1), topic, sequence, data).unwrap()
    }

    fn body(mut frame: &[u8]) -> &[u8] {
        assert_eq!(take_varint(&mut frame), Ok(frame.len() as u64));
        frame
    }

    #[test]
    fn parts_are_counted_by_kind() {
        let message = message("t", 7, b"data");
        let bytes = frame(&[
            Part::Subscribe("t"),
            Part::Graft("t"),
            Part::Publish(&message),
            Part::Prune("t"),
            Part::Graft("u"),
            Part::IHave("t", &[[1; 20], [2; 20]]),
        ]);
        let received = Received::read(body(&bytes)).unwrap();
        let wanted = Received { data: vec![b"data"], grafts: 2, prunes: 1, wanted: 0 };
        assert_eq!(received, wanted);
    }

    #[test]
    fn length_beyond_the_end_is_malformed() {
        assert_eq!(Received::read(&[0x12, 0x05, 1, 2]), Err(Malformed));
        assert_eq!(Received::read(&[0x12]), Err(Malformed));
        assert_eq!(Received::read(&[0xff; 11]), Err(Malformed));
    }

    proptest! {
        #[test]
        fn varints_round_trip(value: u64) {
            let bytes = nsn_testnet::wire::varint(value);
            let mut rest = bytes.as_slice();
            prop_assert_eq!(take_varint(&mut rest), Ok(value));
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn published_messages_are_decoded(data: Vec<Vec<u8>>, sequence: u64, topic: String) {
            let messages: Vec<Message> =
                data.iter().map(|data| message(&topic, sequence, data)).collect();
            let parts: Vec<Part<'_>> = messages.iter().map(Part::Publish).collect();
            let bytes = frame(&parts);
            let received = Received::read(body(&bytes)).unwrap();
            prop_assert_eq!(received.data, data);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = Received::read(&bytes);
        }
    }
}
