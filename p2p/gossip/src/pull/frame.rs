//! The messages of the pull protocol, as `docs/protocol.md` specifies them.

#![expect(
    clippy::cast_possible_truncation,
    reason = "the derived codec casts the index of each variant"
)]

use crate::{
    OverlayKey, Topic,
    envelope::MAX_SMALL_PAYLOAD,
    history::{Listed, Summary, Trace},
    message_key::Key,
    pieces::Offer,
};
use codec::{Decode, DecodeAll, Encode};
use futures::{AsyncRead, AsyncReadExt};
use libp2p::bytes::Bytes;
use std::io;

/// Maximum length of a frame in bytes. The longest is a small message.
const MAX_FRAME: usize = MAX_SMALL_PAYLOAD + 1024;

/// Maximum number of elements that this node puts into a [`Frame::List`] or [`Frame::Have`].
pub(super) const MAX_ELEMENTS: usize = 2048;

/// What a node can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Part {
    pub(crate) key: Key,
    /// `None` asks for a small message, or for the offer of a large one.
    pub(crate) piece: Option<u32>,
}

/// A message of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Frame {
    /// What the sender has accepted. The receiver lists the spans that differ, and may reply with its own summary.
    #[codec(index = 0)]
    Summary { summary: Summary, is_reply: bool },
    #[codec(index = 1)]
    List(Vec<Listed>),
    #[codec(index = 2)]
    Request(Part),
    /// A small message, as it was requested.
    #[codec(index = 3)]
    Message { topic: Topic, author: OverlayKey, data: Bytes },
    #[codec(index = 4)]
    Offer { offer: Box<Offer>, has_all: bool },
    /// Further pieces that the sender has.
    #[codec(index = 5)]
    Have { key: Key, pieces: Vec<u32> },
    #[codec(index = 6)]
    HaveAll(Key),
    /// A piece with its proof, as it was requested.
    #[codec(index = 7)]
    Piece { key: Key, index: u32, bytes: Bytes },
    /// The sender does not have what was requested.
    #[codec(index = 8)]
    Gone { part: Part, trace: Option<Trace> },
    /// The request exceeds the sender's budget, and can be repeated later.
    #[codec(index = 9)]
    Busy(Part),
    /// An offer for which no piece has come. No offer has spread, so this tells the other nodes of the loss.
    #[codec(index = 10)]
    Abandoned(Box<Offer>),
    #[codec(index = 11)]
    TimeRequest,
    /// The sender's clock, in milliseconds since the Unix epoch.
    #[codec(index = 12)]
    Time(u64),
}

impl Frame {
    /// Whether it travels on the stream for data, so that the others do not wait behind it.
    pub(super) fn is_data(&self) -> bool {
        matches!(self, Self::Message { .. } | Self::Piece { .. } | Self::List(_))
    }

    /// Appends its length and its encoding.
    pub(super) fn write_to(&self, buffer: &mut Vec<u8>) {
        u32::try_from(self.encoded_size()).unwrap_or(u32::MAX).encode_to(buffer);
        self.encode_to(buffer);
    }

    /// Reads the next frame; `None` if it is malformed or of a later version.
    pub(super) async fn read_from(
        stream: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Option<Self>> {
        let mut len = [0; size_of::<u32>()];
        stream.read_exact(&mut len).await?;
        let len = u32::from_le_bytes(len) as usize;
        if len > MAX_FRAME {
            return Err(io::ErrorKind::InvalidData.into());
        }

        let mut bytes = vec![0; len];
        stream.read_exact(&mut bytes).await?;
        Ok(Self::decode_all(&mut bytes.as_slice()).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use proptest::prelude::*;

    fn read(mut bytes: &[u8]) -> io::Result<Option<Frame>> {
        block_on(Frame::read_from(&mut bytes))
    }

    #[test]
    fn request_has_the_bytes_of_the_specification() {
        let mut bytes = Vec::new();
        Frame::Request(Part { key: Key([7; 16]), piece: Some(258) }).write_to(&mut bytes);
        assert_eq!(bytes, [&[22, 0, 0, 0, 2][..], &[7; 16], &[1, 2, 1, 0, 0]].concat());
    }

    #[test]
    fn longest_frames_fit_and_longer_ones_are_not_read() {
        let data = vec![0; MAX_SMALL_PAYLOAD + crate::envelope::OVERHEAD].into();
        let listed = Listed { key: Key([0; 16]), payload_len: u32::MAX };
        for frame in [
            Frame::Message { topic: Topic::Tasks, author: [0; 32], data },
            Frame::List(vec![listed; MAX_ELEMENTS]),
        ] {
            let mut bytes = Vec::new();
            frame.write_to(&mut bytes);
            assert_eq!(read(&bytes).unwrap(), Some(frame));
        }
        assert_eq!(read(&[0xff; 4]).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_encode_to_themselves(
            kind in 0..14_u8,
            rest in prop::collection::vec(prop_oneof![3 => 0..2_u8, 1 => any::<u8>()], 0..260),
        ) {
            let body = [vec![kind], rest].concat();
            // Most random bytes are too long for their kind, so each beginning is tried.
            for len in 0..=body.len() {
                let bytes = [&u32::try_from(len).unwrap().to_le_bytes(), &body[..len]].concat();
                if let Some(frame) = read(&bytes).unwrap() {
                    let mut encoded = Vec::new();
                    frame.write_to(&mut encoded);
                    prop_assert_eq!(encoded, bytes);
                }
            }
        }
    }
}
