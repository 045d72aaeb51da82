//! H.264 as an FLV stream (specification 10.1, annex E), for the pipes to and from ffmpeg. Each frame states its
//! length, so neither side waits for the next one.

use super::{
    Error, VIDEO,
    flv::{AVC, CODED_FRAMES, INTER_FRAME, KEYFRAME, SEQUENCE_START, Tag},
};
use crate::{fields::Fields, frame::Frame};

/// The beginning of a stream with video alone, up to its first tag.
const SIGNATURE: &[u8] = b"FLV\x01\x01\0\0\0\x09\0\0\0\0";

/// Bytes of a tag's header, and of that of H.264 after it.
const TAG_HEADER: u32 = 11;
const AVC_HEADER: u32 = 5;

/// Bytes of the field after each tag that repeats its length.
const BACK_POINTER: usize = 4;

/// The beginning of a stream with this configuration.
pub(crate) fn header(config: &[u8]) -> Vec<u8> {
    [SIGNATURE, &tag(KEYFRAME, SEQUENCE_START, 0, 0, config)].concat()
}

/// The tag of a frame. Its data must be shorter than 16 MiB.
pub(crate) fn frame(stamp: u32, composition_offset: i32, is_key: bool, data: &[u8]) -> Vec<u8> {
    let frame_type = if is_key { KEYFRAME } else { INTER_FRAME };
    tag(frame_type, CODED_FRAMES, stamp, composition_offset, data)
}

fn tag(frame_type: u8, packet_type: u8, stamp: u32, offset: i32, data: &[u8]) -> Vec<u8> {
    let len = AVC_HEADER + u32::try_from(data.len()).unwrap_or(0);
    let [_, len_field @ ..] = len.to_be_bytes();
    let [_, offset_field @ ..] = offset.to_be_bytes();
    // The highest byte of a stamp comes last.
    let stamp_field = stamp.rotate_left(8).to_be_bytes();
    let stream_id = [0; 3];

    let header = [&[VIDEO][..], &len_field, &stamp_field, &stream_id].concat();
    let types = [(frame_type << 4) | AVC, packet_type];
    [&header[..], &types, &offset_field, data, &(TAG_HEADER + len).to_be_bytes()].concat()
}

/// Reads the frames of an FLV stream that arrives in pieces.
pub struct FlvReader {
    buffer: Vec<u8>,
    /// Bytes at its start that precede the next tag.
    skipped: usize,
}

impl Default for FlvReader {
    fn default() -> Self {
        Self { buffer: Vec::new(), skipped: SIGNATURE.len() }
    }
}

impl FlvReader {
    /// Takes the next bytes, and returns the frames that they complete.
    ///
    /// # Errors
    /// If the stream has an unsupported codec.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<Frame>, Error> {
        self.buffer.extend_from_slice(bytes);

        let mut frames = Vec::new();
        while let Some(rest) = self.buffer.get(self.skipped..)
            && let Some(tag) = Tag::read(&mut Fields(rest))
        {
            frames.extend(tag.frames()?);
            let end = self.skipped + TAG_HEADER as usize + tag.data.len();
            self.buffer.drain(..end);
            self.skipped = BACK_POINTER;
        }
        Ok(frames)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_in_pieces_of_any_length_gives_its_frames() {
        let stamp = 0x0102_0304;
        let stream = [header(b"config"), frame(stamp, -40, true, b"key")].concat();
        let expected = [
            Frame::VideoConfig(b"config".into()),
            Frame::Video { stamp, composition_offset: -40, is_key: true, data: b"key".into() },
        ];

        for len in 1..=stream.len() {
            let mut reader = FlvReader::default();
            let frames: Vec<_> =
                stream.chunks(len).flat_map(|piece| reader.push(piece).unwrap()).collect();
            assert_eq!(frames, expected, "{len}");
        }
    }
}
