//! Splits a track into fragments, which HLS players load one by one. The pictures and the sound stay
//! as they are.

use crate::{
    Error,
    boxes::{boxed, fields},
    input::{NON_SYNC, Sample, Stream},
};
use std::{ops::Range, time::Duration};

/// Minimum duration of a fragment in microseconds. Players start after one fragment, and change the
/// quality between two.
const MIN_MICROS: i64 = 4_000_000;

/// Fields of `trun`: version 1, with the position of the data, and for each sample its duration, length,
/// flags and composition offset.
pub(crate) const RUN: u32 = 0x100_0f01;

/// Flags of a sample that can be decoded on its own, and of one that depends on others.
pub(crate) const SYNC_FLAGS: u32 = 0x200_0000;
pub(crate) const NON_SYNC_FLAGS: u32 = 0x100_0000 | NON_SYNC;

/// Samples of one track that can be played on their own.
pub(crate) struct Fragment<'a> {
    /// Never empty.
    pub(crate) samples: &'a [Sample],
    /// Number of the cut at which it begins.
    pub(crate) cut: usize,
    /// Time from the end of the fragment before.
    pub(crate) duration: Duration,
    /// Position in the film file, once it is written.
    pub(crate) bytes: Range<u64>,
}

/// The times in microseconds at which the fragments of a track begin, each with a complete picture.
pub(crate) fn cuts(stream: &Stream) -> Vec<i64> {
    let mut cuts = vec![stream.micros(stream.start())];
    for start in stream.samples.iter().filter(|it| it.is_sync).map(|it| stream.micros(it.start)) {
        if cuts.last().is_none_or(|last| start - last >= MIN_MICROS) {
            cuts.push(start);
        }
    }
    cuts
}

/// Splits a track at its own [`cuts`], or at those of the pictures that it belongs to.
pub(crate) fn split<'a>(stream: &'a Stream, cuts: &[i64]) -> Vec<Fragment<'a>> {
    let (mut rest, mut fragments) = (stream.samples.as_slice(), Vec::new());
    let mut begin = cuts.first().copied().unwrap_or(0);
    for (cut, next) in cuts.iter().skip(1).chain([&i64::MAX]).enumerate() {
        let (samples, after) =
            rest.split_at(rest.partition_point(|it| stream.micros(it.start) < *next));
        rest = after;
        let Some(last) = samples.last() else { continue };
        let end = stream.micros(last.start.saturating_add(last.duration.into()));
        let duration = Duration::from_micros((end - begin).try_into().unwrap_or(0));
        fragments.push(Fragment { samples, cut, duration, bytes: 0..0 });
        begin = end;
    }
    fragments
}

impl Fragment<'_> {
    /// Length of its samples in bytes.
    pub(crate) fn data_len(&self) -> u64 {
        self.samples.iter().map(|sample| u64::from(sample.len)).sum()
    }

    /// What precedes its samples: `moof` and the header of `mdat`. Players of fragments ignore edit
    /// lists, so it states its time in the film, plus `delay` units.
    pub(crate) fn header(&self, delay: i64) -> Result<Vec<u8>, Error> {
        let narrow = |number: usize| u32::try_from(number).map_err(|_| Error::TooLarge);
        let first = self.samples.first().ok_or(Error::Damaged)?;
        let start = u64::try_from(first.start.saturating_add(delay)).map_err(|_| Error::Damaged)?;
        let mut samples = Vec::new();
        for sample in self.samples {
            let flags = if sample.is_sync { SYNC_FLAGS } else { NON_SYNC_FLAGS };
            samples.extend(fields(&[sample.duration, sample.len, flags, sample.offset]));
        }
        let (number, count) = (narrow(self.cut + 1)?, narrow(self.samples.len())?);
        let moof = |data: u32| {
            // Positions are relative to `moof`.
            let track = boxed(b"tfhd", &[&fields(&[0x2_0000, 1])])?;
            let time = boxed(b"tfdt", &[&fields(&[0x100_0000]), &start.to_be_bytes()])?;
            let run = boxed(b"trun", &[&fields(&[RUN, count, data]), &samples])?;
            let number = boxed(b"mfhd", &[&fields(&[0, number])])?;
            boxed(b"moof", &[&number, &boxed(b"traf", &[&track, &time, &run])?])
        };
        let len = u32::try_from(self.data_len() + 8).map_err(|_| Error::TooLarge)?;
        // The length does not depend on the position in it.
        Ok([moof(narrow(moof(0)?.len() + 8)?)?, fields(&[len]), b"mdat".into()].concat())
    }
}
