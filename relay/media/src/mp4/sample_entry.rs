//! Codecs of MP4 tracks: names for people, and the `codecs` parameter for players (RFC 6381).

use crate::{
    fields::Fields,
    mp4::boxes::{Boxes, MemoryBox, find},
};
use std::borrow::Cow;

/// Length of the fields before the boxes in the description of a video track.
pub(super) const VIDEO_FIELDS: usize = 78;

/// How a track is encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Codec {
    /// Name for people.
    pub(crate) name: String,
    /// Value for the `codecs` parameter of a media type; `None` if it is unknown.
    pub(crate) parameter: Option<String>,
    /// Whether the usual browsers play it on any device.
    pub(crate) is_common: bool,
}

impl Codec {
    fn new(name: &str, parameter: Option<String>, is_common: bool) -> Self {
        Self { name: name.to_owned(), parameter, is_common }
    }

    /// The codec of a video track, by its sample entry.
    pub(crate) fn of_video(entry: &MemoryBox<'_>) -> Self {
        let boxes = entry.payload.get(VIDEO_FIELDS..).unwrap_or_default();
        let kind = entry.kind.escape_ascii().to_string();
        let config = |kind| find(boxes, &[kind]).map(Fields);
        match &entry.kind {
            b"avc1" | b"avc3" => {
                let profile = config(b"avcC").and_then(|mut fields| fields.array());
                let parameter = profile.map(|[_, profile, compatible, level]: [u8; 4]| {
                    format!("{kind}.{profile:02x}{compatible:02x}{level:02x}")
                });
                let name = match profile.map(|[_, profile, ..]| profile) {
                    Some(110) => "H.264 with 10 bits per colour",
                    Some(122) => "H.264 with 4:2:2 colours",
                    Some(44 | 244) => "H.264 with 4:4:4 colours",
                    _ => "H.264",
                };
                Self::new(name, parameter, name == "H.264")
            }
            b"hvc1" | b"hev1" => {
                Self::new("HEVC (H.265)", config(b"hvcC").and_then(|f| hevc(&kind, f)), false)
            }
            b"vp08" | b"vp09" => {
                let parameter = config(b"vpcC").and_then(|mut fields| {
                    let [.., profile, level, depth] = fields.array::<7>()?;
                    Some(format!("{kind}.{profile:02}.{level:02}.{:02}", depth >> 4))
                });
                Self::new(if kind == "vp08" { "VP8" } else { "VP9" }, parameter, true)
            }
            b"av01" => Self::new("AV1", config(b"av1C").and_then(av1), true),
            b"mp4v" => match config(b"esds").and_then(object_type) {
                Some((0x60..=0x65, _)) => Self::new("MPEG-2", None, false),
                _ => Self::new("MPEG-4 Part 2 (DivX, Xvid)", None, false),
            },
            b"dvh1" | b"dvhe" => Self::new("Dolby Vision", None, false),
            b"ap4h" | b"apch" | b"apcn" | b"apco" | b"apcs" => {
                Self::new("Apple ProRes", None, false)
            }
            b"encv" => Self::new("encrypted", None, false),
            _ => Self::new(&kind, None, false),
        }
    }

    /// The codec of an audio track, by its sample entry.
    pub(crate) fn of_audio(entry: &MemoryBox<'_>) -> Self {
        let known = |name, parameter: &str, is_common| {
            Self::new(name, Some(parameter.to_owned()), is_common)
        };
        match &entry.kind {
            b"mp4a" => match audio_boxes(entry.payload).and_then(esds).and_then(object_type) {
                Some((0x69 | 0x6b, _)) => known("MP3", "mp4a.6B", true),
                Some((0xa5, _)) => known("AC-3 (Dolby Digital)", "ac-3", false),
                Some((0xa6, _)) => known("E-AC-3 (Dolby Digital Plus)", "ec-3", false),
                Some((0xa9..=0xac, _)) => Self::new("DTS", None, false),
                Some((0xdd, _)) => Self::new("Vorbis", None, true),
                Some((_, Some(object))) => known("AAC", &format!("mp4a.40.{object}"), true),
                _ => known("AAC", "mp4a.40.2", true),
            },
            b".mp3" | b"ms\0U" => known("MP3", "mp4a.6B", true),
            b"Opus" => known("Opus", "opus", true),
            b"fLaC" => known("FLAC", "fLaC", true),
            b"ac-3" => known("AC-3 (Dolby Digital)", "ac-3", false),
            b"ec-3" => known("E-AC-3 (Dolby Digital Plus)", "ec-3", false),
            b"dtsc" | b"dtse" | b"dtsh" | b"dtsl" => Self::new("DTS", None, false),
            b"alac" => known("Apple Lossless", "alac", false),
            b"enca" => Self::new("encrypted", None, false),
            b"fl32" | b"fl64" | b"in24" | b"in32" | b"ipcm" | b"lpcm" | b"raw " | b"sowt"
            | b"twos" => Self::new("uncompressed", None, false),
            kind => Self::new(&kind.escape_ascii().to_string(), None, false),
        }
    }
}

/// The payload of `trak` with HEVC tagged `hvc1` instead of `hev1`, which ffmpeg writes and Apple's players
/// refuse. That needs the parameter sets in the index.
pub(crate) fn with_apple_tag(trak: &[u8]) -> Cow<'_, [u8]> {
    let retagged = || {
        let entry = sample_entry(find(trak, &[b"mdia", b"minf", b"stbl", b"stsd"])?)?;
        let arrays = *find(entry.payload.get(VIDEO_FIELDS..)?, &[b"hvcC"])?.get(22)?;
        let at = entry.whole.as_ptr().addr() - trak.as_ptr().addr() + 4;
        let (before, after) = (trak.get(..at)?, trak.get(at + 4..)?);
        (entry.kind == *b"hev1" && arrays >= 3).then(|| [before, b"hvc1", after].concat())
    };
    retagged().map_or(Cow::Borrowed(trak), Cow::Owned)
}

/// `hvc1.1.6.L93.B0`: profile, compatible profiles, tier with level, constraints (ISO/IEC 14496-15,
/// annex E).
fn hevc(kind: &str, mut config: Fields<'_>) -> Option<String> {
    let [_, profile] = config.array()?;
    let compatible = config.u32()?.reverse_bits();
    let constraints: [u8; 6] = config.array()?;
    let level = config.u8()?;
    let space = ["", "A", "B", "C"].get(usize::from(profile >> 6))?;
    let tier = if profile & 0x20 == 0 { 'L' } else { 'H' };
    let mut text = format!("{kind}.{space}{}.{compatible:X}.{tier}{level}", profile & 0x1f);
    let used = constraints.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    for byte in constraints.iter().take(used) {
        text.push_str(&format!(".{byte:X}"));
    }
    Some(text)
}

/// `av01.0.04M.08`: profile, level with tier, bits per colour.
fn av1(mut config: Fields<'_>) -> Option<String> {
    let [_, level, flags] = config.array()?;
    let tier = if flags & 0x80 == 0 { 'M' } else { 'H' };
    let bits = match (flags & 0x40 != 0, flags & 0x20 != 0) {
        (false, _) => 8,
        (true, false) => 10,
        (true, true) => 12,
    };
    Some(format!("av01.{}.{:02}{tier}.{bits:02}", level >> 5, level & 0x1f))
}

/// The boxes in the description of an audio track. QuickTime has two longer versions of its fields.
pub(super) fn audio_boxes(entry: &[u8]) -> Option<&[u8]> {
    let mut fields = Fields(entry);
    fields.skip(8)?;
    let len = match fields.u16()? {
        1 => 44,
        2 => 64,
        _ => 28,
    };
    entry.get(len..)
}

/// The `esds` box, which QuickTime has within `wave`.
pub(super) fn esds(boxes: &[u8]) -> Option<Fields<'_>> {
    find(boxes, &[b"esds"]).or_else(|| find(boxes, &[b"wave", b"esds"])).map(Fields)
}

/// Object type of an `esds` box, and for MPEG-4 audio the type of its configuration: 2 is AAC-LC
/// (ISO/IEC 14496-1, 7.2.6).
fn object_type(mut fields: Fields<'_>) -> Option<(u8, Option<u8>)> {
    fields.skip(4)?;
    descriptor(&mut fields, 3)?;
    // Other flags add fields that MP4 files do not have.
    let [_, _, _flags] = fields.array()?;
    descriptor(&mut fields, 4)?;
    let object = fields.u8()?;
    let mut config = || {
        fields.skip(12)?;
        descriptor(&mut fields, 5)?;
        match fields.array()? {
            // Types above 30 have six more bits.
            [first, second] if first >> 3 == 31 => Some(32 + (((first & 7) << 3) | (second >> 5))),
            [first, _] => Some(first >> 3),
        }
    };
    Some((object, config().filter(|_| object == 0x40)))
}

/// Skips the header of a descriptor: its tag, and a length of up to four bytes with 7 bits each.
fn descriptor(fields: &mut Fields<'_>, tag: u8) -> Option<()> {
    if fields.u8()? != tag {
        return None;
    }
    (0..4).find_map(|_| fields.u8().is_none_or(|byte| byte & 0x80 == 0).then_some(()))
}

/// The first description of a track in its `stsd` box.
pub(crate) fn sample_entry(stsd: &[u8]) -> Option<MemoryBox<'_>> {
    Boxes(stsd.get(8..)?).next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{boxed, entry};

    fn video(kind: &[u8; 4], config: &[u8; 4], bytes: &[u8]) -> Codec {
        let entry = entry(kind, VIDEO_FIELDS, &boxed(config, bytes));
        Codec::of_video(&Boxes(&entry).next().unwrap())
    }

    fn audio(kind: &[u8; 4], boxes: &[u8]) -> Codec {
        Codec::of_audio(&Boxes(&entry(kind, 28, boxes)).next().unwrap())
    }

    #[test]
    fn parameters_are_those_of_the_registry() {
        let parameter = |codec: Codec| codec.parameter.unwrap();
        assert_eq!(parameter(video(b"avc1", b"avcC", &[1, 0x64, 0, 0x1f])), "avc1.64001f");
        let hevc = [1, 1, 0x60, 0, 0, 0, 0xb0, 0, 0, 0, 0, 0, 93];
        assert_eq!(parameter(video(b"hvc1", b"hvcC", &hevc)), "hvc1.1.6.L93.B0");
        let vp9 = [1, 0, 0, 0, 0, 31, 0x82];
        assert_eq!(parameter(video(b"vp09", b"vpcC", &vp9)), "vp09.00.31.08");
        assert_eq!(parameter(video(b"av01", b"av1C", &[0x81, 4, 0x0c])), "av01.0.04M.08");
        // As written by ffmpeg, with lengths of four bytes.
        let aac = [
            0, 0, 0, 0, 3, 0x80, 0x80, 0x80, 0x22, 0, 1, 0, 4, 0x80, 0x80, 0x80, 0x14, 0x40, 0x15,
            0, 0, 0, 0, 1, 0xf4, 0, 0, 1, 0xf4, 0, 5, 0x80, 0x80, 0x80, 2, 0x11, 0x90,
        ];
        assert_eq!(parameter(audio(b"mp4a", &boxed(b"esds", &aac))), "mp4a.40.2");
        let quicktime = boxed(b"wave", &boxed(b"esds", &aac));
        assert_eq!(parameter(audio(b"mp4a", &quicktime)), "mp4a.40.2");
    }

    #[test]
    fn uncommon_codecs_are_named() {
        let ten_bits = video(b"avc1", b"avcC", &[1, 110, 0, 0x1f]);
        assert!(!ten_bits.is_common && ten_bits.name.contains("10 bits"));
        assert!(video(b"avc1", b"avcC", &[1, 100, 0, 0x1f]).is_common);
        assert_eq!(video(b"vvc1", b"vvcC", &[]).name, "vvc1");
        assert_eq!(video(b"a\n\x1b!", b"free", &[]).name, "a\\n\\x1b!");
        let mpeg2 = [0, 0, 0, 0, 3, 20, 0, 1, 0, 4, 15, 0x61, 0x11];
        assert_eq!(video(b"mp4v", b"esds", &mpeg2).name, "MPEG-2");
        assert!(!audio(b"ac-3", &[]).is_common);
    }
}
