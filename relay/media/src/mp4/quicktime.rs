//! Tracks of QuickTime files, such as those of iPhones, as MP4 has them. The samples stay as they are.

use super::{
    boxes::{BoxType, Boxes, MemoryBox, boxed, fields, find},
    sample_entry::{VIDEO_FIELDS, audio_boxes, esds, sample_entry},
    write::encode,
};
use crate::{Error, fields::Fields, language};
use mp4_atom::{Dinf, Dref, Hdlr, Url};

/// Languages by their Macintosh codes, which `mdhd` has instead of three letters.
const MACINTOSH_LANGUAGES: &str = "eng fra deu ita nld swe spa dan por nor heb jpn ara fin ell isl mlt tur hrv zho \
                                   urd hin tha kor lit pol hun est lav smi fao fas rus zho nld gle sqi ron ces slk \
                                   slv yid srp mkd bul ukr";

/// Bits of a decoded audio sample, as MP4 states them for each codec.
const SAMPLE_SIZE: u32 = 16;

/// Converts the payload of a `trak` with video or audio.
///
/// # Errors
/// [`Error::QuickTimeSound`] for audio other than AAC.
pub(super) fn to_mp4(trak: &[u8]) -> Result<Vec<u8>, Error> {
    let handler = find(trak, &[b"mdia", b"hdlr"]).and_then(|hdlr| hdlr.get(8..)?.first_chunk());
    convert_children(trak, b"trak", handler.ok_or(Error::Damaged)?)
}

fn convert_children(payload: &[u8], parent: &BoxType, handler: &BoxType) -> Result<Vec<u8>, Error> {
    let mut converted = Vec::new();
    for child in Boxes(payload) {
        converted.extend(match (parent, &child.kind) {
            (b"trak", b"mdia") | (b"mdia", b"minf") | (b"minf", b"stbl") => {
                boxed(&child.kind, &[&convert_children(child.payload, &child.kind, handler)?])?
            }
            (b"mdia", b"mdhd") => with_iso_language(child.whole).ok_or(Error::Damaged)?,
            (b"mdia", b"hdlr") => encode(&Hdlr { handler: handler.into(), name: String::new() })?,
            (b"minf", b"hdlr") => continue,
            (b"minf", b"dinf") => {
                encode(&Dinf { dref: Dref { entries: vec![Url::default().into()] } })?
            }
            (b"stbl", b"stsd") => {
                let entry = sample_entry(child.payload).ok_or(Error::Damaged)?;
                let entry =
                    if handler == b"vide" { video_entry(&entry) } else { audio_entry(&entry) };
                super::index::table(b"stsd", 0, [entry?])?
            }
            _ => child.whole.to_vec(),
        });
    }
    Ok(converted)
}

fn with_iso_language(mdhd: &[u8]) -> Option<Vec<u8>> {
    let (before, &[high, low, ..]) = mdhd.split_last_chunk::<4>()?;
    let code = u16::from_be_bytes([high, low]);
    let code = MACINTOSH_LANGUAGES.split(' ').nth(code.into()).map_or(code, language::pack);
    Some([before, &code.to_be_bytes(), &[0; 2]].concat())
}

/// The description without the zeros that may follow its boxes.
fn video_entry(entry: &MemoryBox<'_>) -> Result<Vec<u8>, Error> {
    let (header, boxes) = entry.payload.split_at_checked(VIDEO_FIELDS).ok_or(Error::Damaged)?;
    let boxes: Vec<u8> = Boxes(boxes).flat_map(|child| child.whole).copied().collect();
    boxed(&entry.kind, &[header, &boxes])
}

/// The description with the fields of version 0, and with `esds` taken out of `wave`.
fn audio_entry(entry: &MemoryBox<'_>) -> Result<Vec<u8>, Error> {
    let config = audio_boxes(entry.payload).and_then(esds).filter(|_| entry.kind == *b"mp4a");
    let config = config.ok_or(Error::QuickTimeSound)?;
    let AudioFormat { channels, rate } = audio_format(entry.payload).ok_or(Error::Damaged)?;

    let data_reference_index = fields(&[0, 1]);
    let reserved = [0; 8];
    // A higher rate does not fit, and decoders take that of the configuration.
    let rate = u32::from(u16::try_from(rate).unwrap_or(0));
    let format = fields(&[channels << 16 | SAMPLE_SIZE, 0, rate << 16]);
    boxed(b"mp4a", &[&data_reference_index, &reserved, &format, &boxed(b"esds", &[config.0])?])
}

struct AudioFormat {
    channels: u32,
    /// Samples per second.
    rate: u32,
}

/// Reads a sound description. Version 2 has placeholders in the fields of the others.
fn audio_format(entry: &[u8]) -> Option<AudioFormat> {
    let mut entry = Fields(entry);
    entry.skip(8)?;
    let version = entry.u16()?;
    entry.skip(6)?;
    let channels = entry.u16()?.into();
    entry.skip(6)?;
    let rate = entry.u32()? >> 16;
    if version < 2 {
        return Some(AudioFormat { channels, rate });
    }

    entry.skip(4)?;
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast saturates"
    )]
    let rate = f64::from_bits(entry.u64()?) as u32;
    Some(AudioFormat { rate, channels: entry.u32()? })
}
