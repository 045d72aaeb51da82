//! Writes the boxes that films and live streams share.
//!
//! The bytes are part of a film's id and must never change. So `tkhd`, `mdhd` and `trun` are written here:
//! mp4-atom chooses other versions or flags for them.

use super::{
    boxes::{HEADER, boxed, fields},
    input::NON_SYNC,
};
use crate::{Error, language};
use mp4_atom::{Encode, FourCC, Ftyp, Mfhd, Mvhd, Tfdt, Tfhd, Trex};

/// Version 1 in the first field of a full box: times of 64 bits, or signed offsets.
pub(crate) const VERSION_1: u32 = 1 << 24;

/// Units of a movie's times in a second.
const MOVIE_TIMESCALE: u32 = 1000;

/// Flags of `tkhd`.
const TRACK_ENABLED: u32 = 0x1;
const TRACK_IN_MOVIE: u32 = 0x2;

/// Flags of `trun`: it has the position of its data, and all four fields of each sample.
const DATA_OFFSET_PRESENT: u32 = 0x1;
const SAMPLE_FIELDS_PRESENT: u32 = 0xf00;

/// Flags of a sample.
const DEPENDS_ON_OTHERS: u32 = 1 << 24;
const DEPENDS_ON_NO_OTHER: u32 = 2 << 24;

/// Brands of an ordinary file and of one with fragments. The first is the major brand.
pub(crate) const PLAIN_BRANDS: [FourCC; 3] =
    [FourCC::new(b"isom"), FourCC::new(b"iso2"), FourCC::new(b"mp41")];
pub(crate) const FRAGMENTED_BRANDS: [FourCC; 2] = [FourCC::new(b"iso6"), FourCC::new(b"mp41")];

pub(crate) fn encode(value: &impl Encode) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    value.encode(&mut bytes).map_err(|_| Error::TooLarge)?;
    Ok(bytes)
}

/// A number for a field of 32 bits.
pub(crate) fn narrow(number: impl TryInto<u32>) -> Result<u32, Error> {
    number.try_into().map_err(|_| Error::TooLarge)
}

/// `ftyp`, and `moov` with these boxes.
pub(crate) fn movie(brands: &[FourCC], millis: u64, children: &[u8]) -> Result<Vec<u8>, Error> {
    let file_type = Ftyp {
        major_brand: *brands.first().ok_or(Error::Damaged)?,
        minor_version: 0,
        compatible_brands: brands.into(),
    };
    let header = Mvhd {
        timescale: MOVIE_TIMESCALE,
        duration: millis,
        rate: 1.into(),
        volume: 1.into(),
        // An editor has to search for a free id.
        next_track_id: u32::MAX,
        ..Mvhd::default()
    };
    Ok([encode(&file_type)?, boxed(b"moov", &[&encode(&header)?, children])?].concat())
}

/// `trex` of a track whose fragments state all about their samples.
pub(crate) fn track_extends(track_id: u32) -> Result<Vec<u8>, Error> {
    encode(&Trex { track_id, default_sample_description_index: 1, ..Trex::default() })
}

/// The duration in a header, which decides on its version.
#[derive(Clone, Copy)]
pub(crate) enum Length {
    /// None yet: version 0.
    Live,
    /// Version 1.
    Units(u64),
}

impl Length {
    fn encode(self) -> Vec<u8> {
        match self {
            Self::Live => 0_u32.to_be_bytes().into(),
            Self::Units(units) => units.to_be_bytes().into(),
        }
    }

    /// What a header begins with: version, flags, and 0 as the times of creation and modification.
    fn preamble(self, flags: u32) -> Vec<u8> {
        let version = if matches!(self, Self::Live) { 0 } else { VERSION_1 };
        let times = vec![0; 2 * self.encode().len()];
        [fields(&[version | flags]), times].concat()
    }
}

/// `tkhd`.
pub(crate) struct TrackHeader<'a> {
    pub(crate) track_id: u32,
    pub(crate) is_enabled: bool,
    /// In milliseconds.
    pub(crate) length: Length,
    /// Players play one track of each group; 0 is none.
    pub(crate) alternate_group: u16,
    /// The last 48 bytes: volume, matrix, width and height.
    pub(crate) presentation: &'a [u8],
}

impl TrackHeader<'_> {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, Error> {
        let flags = TRACK_IN_MOVIE | if self.is_enabled { TRACK_ENABLED } else { 0 };
        let reserved = [0; 4];
        let layer = 0_u16;
        boxed(
            b"tkhd",
            &[
                &self.length.preamble(flags),
                &self.track_id.to_be_bytes(),
                &reserved,
                &self.length.encode(),
                &reserved.repeat(2),
                &layer.to_be_bytes(),
                &self.alternate_group.to_be_bytes(),
                self.presentation,
            ],
        )
    }
}

/// `mdhd`.
pub(crate) struct MediaHeader<'a> {
    pub(crate) timescale: u32,
    pub(crate) length: Length,
    /// Tag of BCP 47.
    pub(crate) language: &'a str,
}

impl MediaHeader<'_> {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, Error> {
        let pre_defined = [0; 2];
        boxed(
            b"mdhd",
            &[
                &self.length.preamble(0),
                &self.timescale.to_be_bytes(),
                &self.length.encode(),
                &language::pack(self.language).to_be_bytes(),
                &pre_defined,
            ],
        )
    }
}

/// A sample in a fragment. Times are in units of its track.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunSample {
    pub(crate) duration: u32,
    pub(crate) len: u32,
    pub(crate) is_sync: bool,
    pub(crate) composition_offset: i32,
}

/// The samples of one track in a fragment.
#[derive(Debug)]
pub(crate) struct TrackRun {
    pub(crate) track_id: u32,
    /// Decoding time of the first sample.
    pub(crate) start: u64,
    pub(crate) samples: Vec<RunSample>,
}

impl TrackRun {
    fn data_len(&self) -> u64 {
        self.samples.iter().map(|sample| u64::from(sample.len)).sum()
    }

    /// Its `traf`. Its data begins `data_offset` bytes after the start of `moof`.
    fn encode(&self, data_offset: u64) -> Result<Vec<u8>, Error> {
        let header =
            Tfhd { track_id: self.track_id, default_base_is_moof: true, ..Tfhd::default() };
        let time = Tfdt { base_media_decode_time: self.start };

        let present = VERSION_1 | DATA_OFFSET_PRESENT | SAMPLE_FIELDS_PRESENT;
        let mut run = fields(&[present, narrow(self.samples.len())?, narrow(data_offset)?]);
        for &RunSample { duration, len, is_sync, composition_offset } in &self.samples {
            let flags = if is_sync { DEPENDS_ON_NO_OTHER } else { DEPENDS_ON_OTHERS | NON_SYNC };
            run.extend(fields(&[duration, len, flags, composition_offset.cast_unsigned()]));
        }

        boxed(b"traf", &[&encode(&header)?, &encode(&time)?, &boxed(b"trun", &[&run])?])
    }
}

/// What precedes the data of these runs: `moof` and the header of `mdat`. Empty runs are left out.
pub(crate) fn fragment_header(sequence_number: u32, runs: &[&TrackRun]) -> Result<Vec<u8>, Error> {
    let moof = |mut data_offset: u64| {
        let mut children = encode(&Mfhd { sequence_number })?;
        for run in runs.iter().filter(|run| !run.samples.is_empty()) {
            children.extend(run.encode(data_offset)?);
            data_offset += run.data_len();
        }
        boxed(b"moof", &[&children])
    };

    // The length of `moof` does not depend on the offsets in it.
    let data_offset = moof(0)?.len() + HEADER;
    let mdat_len = runs.iter().map(|run| run.data_len()).sum::<u64>() + HEADER as u64;
    Ok([moof(data_offset as u64)?, fields(&[narrow(mdat_len)?]), b"mdat".into()].concat())
}
