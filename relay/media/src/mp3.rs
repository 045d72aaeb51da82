//! The length of an MP3 file, from its first frame.

use crate::{fields::Fields, mp4::boxes::read_at};
use std::{
    io::{self, Read, Seek},
    time::Duration,
};

/// Length of the header of an ID3v2 tag.
const ID3_HEADER: u64 = 10;

/// Bytes that are read after the tag: padding and the first frame.
const MAX_READ: u64 = 4096;

/// Bit rates of layer III in kbit/s by their index, in MPEG-1 and in the later versions.
const MPEG1_RATES: [u32; 15] = [0, 32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320];
const MPEG2_RATES: [u32; 15] = [0, 8, 16, 24, 32, 40, 48, 56, 64, 80, 96, 112, 128, 144, 160];

/// Sample rates of MPEG-1 by their index. MPEG-2 has half of them, and MPEG-2.5 a quarter.
const SAMPLE_RATES: [u32; 3] = [44_100, 48_000, 32_000];

/// Maximum distance from the frame header to the end of the name of a Xing or VBRI header, in bytes.
const MAX_NAME_END: usize = 38;

/// The length of a file of `len` bytes that begins with `head`; `None` if it is no MP3 file.
pub(crate) fn duration(
    file: &mut (impl Read + Seek),
    head: &[u8],
    len: u64,
) -> io::Result<Option<Duration>> {
    let start = match head.get(6..10).filter(|_| head.starts_with(b"ID3")) {
        Some(size) => {
            ID3_HEADER + size.iter().fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f))
        }
        None => 0,
    };
    let bytes = read_at(file, start, MAX_READ)?;
    let frame: Vec<u8> = bytes.into_iter().skip_while(|byte| *byte == 0).collect();
    Ok(of_frames(Fields(&frame), len.saturating_sub(start)))
}

/// The length of `len` bytes of frames. Unless the first one counts them, all have its bit rate.
fn of_frames(mut first: Fields<'_>, len: u64) -> Option<Duration> {
    let [sync, kind, rates, _] = first.array()?;
    // The rest of the sync word, the version and layer III, without the bit for a checksum.
    let (bit_rates, samples_per_frame, divisor) = match (sync, kind & 0xfe) {
        (0xff, 0xfa) => (MPEG1_RATES, 1152, 1),
        (0xff, 0xf2) => (MPEG2_RATES, 576, 2),
        (0xff, 0xe2) => (MPEG2_RATES, 576, 4),
        _ => return None,
    };
    let sample_rate = SAMPLE_RATES.get(usize::from(rates >> 2 & 3))? / divisor;
    let kilobits = *bit_rates.get(usize::from(rates >> 4))?;

    match frame_count(first) {
        Some(count) => {
            Duration::from_secs(u64::from(count) * samples_per_frame).checked_div(sample_rate)
        }
        None => Duration::from_millis(len.checked_mul(8)?).checked_div(kilobits),
    }
}

/// The number of frames in a Xing or VBRI header.
fn frame_count(mut frame: Fields<'_>) -> Option<u32> {
    let is_name = |name: &[u8]| matches!(name, b"Xing" | b"Info" | b"VBRI");
    frame.skip(frame.0.get(..MAX_NAME_END)?.windows(4).position(is_name)?)?;

    if frame.array()? == *b"VBRI" {
        // Version, delay, quality and length in bytes.
        frame.skip(10)?;
        return frame.u32();
    }
    let has_count = frame.u32()? & 1 != 0;
    frame.u32().filter(|_| has_count)
}
