//! The tracks of a live stream, and the `ftyp` and `moov` that describe them.

use crate::{
    Error,
    boxes::{BoxType, Fields, boxed, fields, find},
    index::{ONE, movie, tables},
    movie::{Movie, TrackKind},
};

/// Ids of the tracks.
pub(super) const PICTURES: u32 = 1;
pub(super) const SOUND: u32 = 2;

/// Sample rates of AAC by their index (ISO/IEC 14496-3, 1.6.3.4).
const RATES: [u32; 13] = [
    96_000, 88_200, 64_000, 48_000, 44_100, 32_000, 24_000, 22_050, 16_000, 12_000, 11_025, 8_000,
    7_350,
];

/// The tracks of a stream, of which it has at least one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Format {
    pub(super) pictures: Option<Avc>,
    pub(super) sound: Option<Aac>,
    /// Width and height of the first pictures, if the encoder names them.
    pub(super) size: Option<(u16, u16)>,
}

/// Configuration of H.264: an `AVCDecoderConfigurationRecord` (ISO/IEC 14496-15, 5.3.3.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Avc {
    record: Vec<u8>,
    /// Its parameter sets, as the units of a picture.
    pub(super) parameter_sets: Vec<u8>,
}

/// Configuration of AAC: an `AudioSpecificConfig` (ISO/IEC 14496-3, 1.6.2.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Aac {
    config: Vec<u8>,
    pub(super) rate: u32,
    channels: u16,
}

impl Avc {
    /// `None` unless the lengths of units have four bytes, as with all known encoders.
    pub(super) fn parse(record: Vec<u8>) -> Option<Self> {
        let (mut from, mut parameter_sets) = (Fields(record.get(4..)?), Vec::new());
        (from.u8()? & 3 == 3).then_some(())?;
        for mask in [0x1f, 0xff] {
            for _ in 0..from.u8()? & mask {
                let len = from.u16()?;
                parameter_sets.extend(u32::from(len).to_be_bytes());
                parameter_sets.extend(from.0.get(..len.into())?);
                from.skip(len.into())?;
            }
        }
        (record.len() <= 4096).then_some(Self { record, parameter_sets })
    }
}

impl Aac {
    pub(super) fn parse(config: Vec<u8>) -> Option<Self> {
        let bits = Fields(&config).u16().filter(|_| config.len() <= 64)?;
        let rate = *RATES.get(usize::from((bits >> 7) & 15))?;
        Some(Self { config, rate, channels: (bits >> 3) & 15 })
    }

    /// A frame without sound: one element without bands, and the end mark. `None` for more than two channels.
    pub(super) fn silence(&self) -> Option<&'static [u8]> {
        match self.channels {
            1 => Some(&[0, 0, 0, 0x07]),
            2 => Some(&[0x20, 0, 0, 0, 0, 0, 0x0e]),
            _ => None,
        }
    }

    fn trak(&self) -> Result<Vec<u8>, Error> {
        let descriptor = |tag: u8, parts: &[&[u8]]| {
            let payload = parts.concat();
            [vec![tag, u8::try_from(payload.len()).unwrap_or(0)], payload].concat()
        };
        // MPEG-4 audio in an audio stream, without stated buffer size and rates.
        let decoder = descriptor(4, &[&[0x40, 0x15], &[0; 11], &descriptor(5, &[&self.config])]);
        let esds = boxed(b"esds", &[&[0; 4], &descriptor(3, &[&[0; 3], &decoder, &[6, 1, 2]])])?;
        let rate = self.rate.checked_mul(ONE).unwrap_or(0);
        let layout = fields(&[0, 1, 0, 0, (u32::from(self.channels) << 16) | 16, 0, rate]);
        let header = boxed(b"smhd", &[&[0; 8]])?;
        trak((SOUND, b"soun", self.rate), (0, 0), &header, &boxed(b"mp4a", &[&layout, &esds])?)
    }
}

impl Format {
    /// Whether the stream has pictures.
    pub const fn has_pictures(&self) -> bool {
        self.pictures.is_some()
    }

    /// What players need before the first part: `ftyp` and `moov`.
    ///
    /// # Errors
    /// Never for a format from a [`Cutter`](super::Cutter).
    pub fn beginning(&self) -> Result<Vec<u8>, Error> {
        let (mut traks, mut defaults) = (Vec::new(), Vec::new());
        if let Some(Avc { record, .. }) = &self.pictures {
            let size @ (width, height) = self.size.unwrap_or((1280, 720));
            // Size, 72 dpi, one frame in a sample, no name of a compressor, and 24 bits of colour.
            let layout = fields(&[
                0,
                1,
                0,
                0,
                0,
                0,
                (u32::from(width) << 16) | u32::from(height),
                72 * ONE,
                72 * ONE,
                0,
            ]);
            let parts =
                [&layout[..], &[0, 1], &[0; 32], &[0, 24, 255, 255], &boxed(b"avcC", &[record])?];
            let header = boxed(b"vmhd", &[&fields(&[1, 0, 0])])?;
            traks.extend(trak((PICTURES, b"vide", 1000), size, &header, &boxed(b"avc1", &parts)?)?);
            defaults.extend(boxed(b"trex", &[&fields(&[0, PICTURES, 1, 0, 0, 0])])?);
        }
        if let Some(sound) = &self.sound {
            traks.extend(sound.trak()?);
            defaults.extend(boxed(b"trex", &[&fields(&[0, SOUND, 1, 0, 0, 0])])?);
        }
        movie(b"iso6\0\0\0\0iso6mp41", 0, &[traks, boxed(b"mvex", &[&defaults])?].concat())
    }

    /// Whether parts of this format can follow those of a stream with this `beginning`. The size of the
    /// pictures may differ, since each key picture has its parameter sets.
    pub fn continues(&self, beginning: &[u8]) -> bool {
        let movie = Movie::parse(find(beginning, &[b"moov"]).unwrap_or_default());
        let has = |kind| movie.of_kind(kind).next().is_some();
        let is_same_sound = match self.sound.as_ref().map(Aac::trak) {
            Some(trak) => trak.is_ok_and(|trak| beginning.windows(trak.len()).any(|it| it == trak)),
            None => !has(TrackKind::Audio),
        };
        is_same_sound && has(TrackKind::Video) == self.has_pictures()
    }
}

/// A track without samples. `header` is the box for its kind of media, and `entry` describes its codec.
fn trak(
    (id, handler, timescale): (u32, &BoxType, u32),
    (width, height): (u16, u16),
    header: &[u8],
    entry: &[u8],
) -> Result<Vec<u8>, Error> {
    let volume = if id == SOUND { ONE << 8 } else { 0 };
    let matrix = fields(&[ONE, 0, 0, 0, ONE, 0, 0, 0, ONE << 14]);
    let size = fields(&[u32::from(width) << 16, u32::from(height) << 16]);
    let track = boxed(b"tkhd", &[&fields(&[3, 0, 0, id, 0, 0, 0, 0, 0, volume]), &matrix, &size])?;
    // The language is "und".
    let times = boxed(b"mdhd", &[&fields(&[0, 0, 0, timescale, 0, 0x55c4_0000])])?;
    let handler = boxed(b"hdlr", &[&[0; 8], handler, &[0; 13]])?;
    let here = boxed(b"dref", &[&fields(&[0, 1]), &boxed(b"url ", &[&fields(&[1])])?])?;
    let samples = boxed(b"stbl", &[&boxed(b"stsd", &[&fields(&[0, 1]), entry])?, &tables(&[])?])?;
    let media = boxed(b"minf", &[header, &boxed(b"dinf", &[&here])?, &samples])?;
    boxed(b"trak", &[&track, &boxed(b"mdia", &[&times, &handler, &media])?])
}
