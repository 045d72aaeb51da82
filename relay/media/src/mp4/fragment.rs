//! Splits a track into fragments, which HLS players load one by one. The pictures and the sound stay
//! as they are.

use crate::{
    Error,
    mp4::{
        input::{Sample, Stream},
        write::{RunSample, TrackRun, fragment_header, narrow},
    },
};
use std::{ops::Range, time::Duration};

/// Minimum duration of a fragment in microseconds. Players start after one fragment, and change the
/// quality between two.
const MIN_MICROS: i64 = 4_000_000;

/// A track of the film, in fragments.
pub(crate) struct Rendition<'a> {
    pub(crate) stream: &'a Stream,
    pub(crate) language: String,
    /// What tells it from the others: the number of a quality, or the language of a sound track, with a
    /// number if two have the same.
    pub(crate) label: String,
    pub(crate) is_quality: bool,
    pub(crate) fragments: Vec<Fragment<'a>>,
}

impl Rendition<'_> {
    /// Name of its part with this extension.
    pub(crate) fn name(&self, extension: &str) -> String {
        let kind = if self.is_quality { "quality" } else { "audio" };
        format!("{kind}.{}.{extension}", self.label.to_ascii_lowercase())
    }
}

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
        let first = self.samples.first().ok_or(Error::Damaged)?;
        let start = u64::try_from(first.start.saturating_add(delay)).map_err(|_| Error::Damaged)?;
        let samples = self.samples.iter().map(|sample| RunSample {
            duration: sample.duration,
            len: sample.len,
            is_sync: sample.is_sync,
            composition_offset: sample.offset.cast_signed(),
        });

        let run = TrackRun { track_id: 1, start, samples: samples.collect() };
        fragment_header(narrow(self.cut + 1)?, &[&run])
    }
}
