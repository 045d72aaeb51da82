//! What a live encoder sends.

/// A message of an encoder. A `stamp` is the decoding time in milliseconds by the encoder's clock; it wraps.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Frame {
    /// Which tracks follow, and the width and height of the video.
    Metadata { size: Option<(u16, u16)>, has_video: bool, has_audio: bool },
    /// Configuration of H.264.
    VideoConfig(Vec<u8>),
    /// Configuration of AAC.
    AudioConfig(Vec<u8>),
    /// A video frame, which is shown `composition_offset` milliseconds after it is decoded.
    Video { stamp: u32, composition_offset: i32, is_key: bool, data: Vec<u8> },
    /// An audio frame.
    Audio { stamp: u32, data: Vec<u8> },
    /// Anything of a second video or audio track.
    OtherTrack,
}
