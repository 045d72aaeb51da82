//! ChannelData messages, and framing of messages on a stream (RFC 8656, 12.4 and 12.5).
//!
//! The first two bits distinguish STUN messages (00) from ChannelData (01). Over UDP, each is one
//! datagram. Over TCP, both start with their length, and ChannelData is padded to a multiple of
//! four bytes.

use super::{
    message::{MAX_BYTES, MAX_PAYLOAD},
    outcome::TurnMessageError,
};

/// Valid channel numbers (RFC 8656, 12).
pub(super) const CHANNELS: std::ops::RangeInclusive<u16> = 0x4000..=0x4fff;

/// Length of the ChannelData header: channel number and length.
const CHANNEL_HEADER: usize = 4;

/// Length of the STUN header.
const STUN_HEADER: usize = 20;

/// The content of a datagram, or of one frame in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    /// A STUN message.
    Stun,
    /// Data of the peer to which this channel is bound.
    ChannelData(u16, &'a [u8]),
}

/// Length of a frame without and with padding, from its first four bytes. `None` if they are
/// invalid.
fn length(head: [u8; 4]) -> Option<(usize, usize)> {
    let [first, second, high, low] = head;
    let body = usize::from(u16::from_be_bytes([high, low]));
    if first & 0xc0 == 0 {
        // STUN attributes are padded to multiples of four bytes.
        let total = STUN_HEADER + body;
        return body.is_multiple_of(4).then_some((total, total));
    }
    let total = CHANNEL_HEADER + body;
    let is_channel = CHANNELS.contains(&u16::from_be_bytes([first, second]));
    is_channel.then_some((total, total.next_multiple_of(4)))
}

/// Parses the frame at the start of `bytes`. ChannelData may be followed by padding.
pub(super) fn read(bytes: &[u8]) -> Result<Frame<'_>, TurnMessageError> {
    if bytes.len() > MAX_BYTES {
        return Err(TurnMessageError::Oversized);
    }
    let (head, body) = bytes.split_first_chunk::<4>().ok_or(TurnMessageError::Malformed)?;
    let (total, _) = length(*head).ok_or(TurnMessageError::Malformed)?;
    let [first, second, ..] = *head;
    if first & 0xc0 == 0 {
        // A datagram longer than its STUN message is invalid (RFC 8489, 6.3).
        return if total == bytes.len() {
            Ok(Frame::Stun)
        } else {
            Err(TurnMessageError::Malformed)
        };
    }
    let data = body.get(..total - CHANNEL_HEADER).ok_or(TurnMessageError::Malformed)?;
    Ok(Frame::ChannelData(u16::from_be_bytes([first, second]), data))
}

/// Encodes ChannelData, with the padding for a stream if `padded`. `None` if the payload is too
/// long.
pub(super) fn encode_channel_data(number: u16, payload: &[u8], padded: bool) -> Option<Vec<u8>> {
    let length = u16::try_from(payload.len()).ok().filter(|_| payload.len() <= MAX_PAYLOAD)?;
    let total = CHANNEL_HEADER + payload.len();
    let mut bytes = Vec::with_capacity(total.next_multiple_of(4));
    bytes.extend_from_slice(&number.to_be_bytes());
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(payload);
    if padded {
        bytes.resize(total.next_multiple_of(4), 0);
    }
    Some(bytes)
}

/// Splits a stream into frames. Buffers at most [`MAX_BYTES`] of an incomplete frame, and what one
/// read returns.
#[derive(Debug, Default)]
pub(super) struct FrameDecoder {
    bytes: Vec<u8>,
    /// Number of bytes at the start of `bytes` that were already returned.
    taken: usize,
    /// Number of bytes still to arrive that belong to a skipped frame.
    skipped: usize,
}

impl FrameDecoder {
    /// Appends received bytes.
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.taken);
        self.taken = 0;
        let skipped = self.skipped.min(bytes.len());
        self.skipped -= skipped;
        self.bytes.extend_from_slice(bytes.get(skipped..).unwrap_or_default());
    }

    /// Returns the next frame with its padding, for [`read`]; `None` if it is incomplete. An
    /// oversized frame is skipped, and the next call returns the one after it: any host at a
    /// permitted address can make the server send one. After another error, the stream cannot be
    /// used any more.
    pub(super) fn take(&mut self) -> Result<Option<&[u8]>, TurnMessageError> {
        let remaining = self.bytes.get(self.taken..).unwrap_or_default();
        let Some(head) = remaining.first_chunk::<4>() else { return Ok(None) };
        let (_, padded) = length(*head).ok_or(TurnMessageError::Malformed)?;
        if padded > MAX_BYTES {
            let received = remaining.len().min(padded);
            self.taken += received;
            self.skipped = padded - received;
            return Err(TurnMessageError::Oversized);
        }
        let Some(frame) = remaining.get(..padded) else { return Ok(None) };
        self.taken += padded;
        Ok(Some(frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn channel_data_has_the_layout_of_the_rfc() {
        let bytes = encode_channel_data(0x4001, b"hello", false).unwrap();
        assert_eq!(bytes, b"\x40\x01\x00\x05hello");
        let padded = encode_channel_data(0x4001, b"hello", true).unwrap();
        assert_eq!(padded, b"\x40\x01\x00\x05hello\0\0\0");
        for bytes in [bytes, padded] {
            assert_eq!(read(&bytes), Ok(Frame::ChannelData(0x4001, b"hello")));
        }
        assert_eq!(encode_channel_data(0x4001, &[0; MAX_PAYLOAD + 1], false), None);
    }

    #[test]
    fn invalid_frames_are_distinguished() {
        assert_eq!(read(b""), Err(TurnMessageError::Malformed));
        assert_eq!(read(b"\x40\x01\x00\x05hell"), Err(TurnMessageError::Malformed), "cut short");
        for first in [0x50, 0x7f, 0x80, 0xff] {
            assert_eq!(
                read(&[first, 0, 0, 0]),
                Err(TurnMessageError::Malformed),
                "{first:#x} is reserved"
            );
        }
        assert_eq!(read(&[0; MAX_BYTES + 1]), Err(TurnMessageError::Oversized));
        let mut message = [0; 24];
        assert_eq!(read(&message), Err(TurnMessageError::Malformed), "four bytes too many");
        message[3] = 4;
        assert_eq!(read(&message), Ok(Frame::Stun));
    }

    #[test]
    fn oversized_frame_is_skipped() {
        let next = encode_channel_data(0x4001, b"next", true).unwrap();
        for length in [MAX_BYTES, 0xffff] {
            let mut stream = vec![0x40, 0];
            stream.extend(u16::try_from(length).unwrap().to_be_bytes());
            stream.resize(4 + length.next_multiple_of(4), 0xff);
            stream.extend(&next);
            for read_size in [3, 2000, stream.len()] {
                let (mut decoder, mut frames, mut oversized) = (FrameDecoder::default(), vec![], 0);
                for bytes in stream.chunks(read_size) {
                    decoder.put(bytes);
                    loop {
                        match decoder.take() {
                            Ok(Some(frame)) => frames.push(frame.to_vec()),
                            Ok(None) => break,
                            Err(TurnMessageError::Oversized) => oversized += 1,
                            Err(_) => panic!("{length} bytes by {read_size}"),
                        }
                    }
                }
                assert_eq!((frames, oversized), (vec![next.clone()], 1), "{length} by {read_size}");
            }
        }
        let mut decoder = FrameDecoder::default();
        decoder.put(&[0, 1, 0, 3]);
        assert_eq!(decoder.take(), Err(TurnMessageError::Malformed), "no multiple of four");
    }

    proptest! {
        /// The result does not depend on how the stream is split.
        #[test]
        fn frames_are_decoded_from_any_split(
            sizes in proptest::collection::vec(0..200usize, 1..20),
            cuts in proptest::collection::vec(1..100usize, 1..50),
        ) {
            let number = |n: usize| 0x4000 + u16::try_from(n).unwrap();
            let mut stream = Vec::new();
            for (n, size) in sizes.iter().enumerate() {
                stream.extend(encode_channel_data(number(n), &vec![7; *size], true).unwrap());
            }
            let (mut decoder, mut frames) = (FrameDecoder::default(), Vec::new());
            let mut cuts = cuts.iter().cycle();
            let mut rest = &stream[..];
            while !rest.is_empty() {
                let (now, later) = rest.split_at((*cuts.next().unwrap()).min(rest.len()));
                decoder.put(now);
                rest = later;
                while let Some(bytes) = decoder.take().unwrap() {
                    let Ok(Frame::ChannelData(number, data)) = read(bytes) else { panic!("{bytes:?}") };
                    frames.push((number, data.len()));
                }
            }
            let sent: Vec<_> = sizes.iter().enumerate().map(|(n, size)| (number(n), *size)).collect();
            prop_assert_eq!(frames, sent);
            prop_assert!(decoder.bytes.len() - decoder.taken == 0);
        }

        #[test]
        fn arbitrary_streams_never_panic_and_stay_bounded(
            parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300), 0..20),
        ) {
            let mut decoder = FrameDecoder::default();
            'stream: for part in &parts {
                let _ = read(part);
                decoder.put(part);
                loop {
                    match decoder.take() {
                        Ok(Some(bytes)) => drop(read(bytes)),
                        Ok(None) => break,
                        Err(TurnMessageError::Oversized) => {}
                        Err(_) => break 'stream,
                    }
                }
                prop_assert!(decoder.bytes.len() <= MAX_BYTES + 300);
            }
        }
    }
}
