//! Moves the times of a stream to 0 if it begins in the middle of an encoder's connection. Its parts become the
//! segments of a film file, and these state their time in the film.

use super::{
    Part,
    format::{AUDIO_TRACK, VIDEO_TRACK},
};
use crate::{
    fields::Fields,
    mp4::{
        boxes::{Boxes, find},
        movie::Movie,
    },
};

/// Length of a box's version and flags in bytes.
pub(super) const VERSION_LEN: usize = 4;

/// The time by which the parts of a stream are moved. The default moves nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeShift {
    millis: u64,
    /// The same time in samples of the audio.
    samples: u64,
}

impl TimeShift {
    /// The shift after which the earlier track of a stream's first part begins at 0.
    pub fn to_zero(init_segment: &[u8], first: &Part) -> Self {
        let tracks = Movie::parse(find(init_segment, &[b"moov"]).unwrap_or_default()).tracks;
        let timescale = |id| Some(u64::from(tracks.iter().find(|track| track.id == id)?.timescale));
        let start_millis = |id, end: u64| {
            let field = time_position(&first.bytes, id).and_then(|at| first.bytes.get(at..));
            let start = field.and_then(|field| Fields(field).u64()).unwrap_or(end);
            start.checked_mul(1000)?.checked_div(timescale(id)?)
        };

        let starts = [
            start_millis(VIDEO_TRACK, first.end.video),
            start_millis(AUDIO_TRACK, first.end.audio),
        ];
        let millis = starts.into_iter().flatten().min().unwrap_or(0);
        Self { millis, samples: millis.saturating_mul(timescale(AUDIO_TRACK).unwrap_or(0)) / 1000 }
    }

    /// Moves a part.
    pub fn apply(self, part: &mut Part) {
        part.end.video = part.end.video.saturating_sub(self.millis);
        part.end.audio = part.end.audio.saturating_sub(self.samples);

        for (id, shift) in [(VIDEO_TRACK, self.millis), (AUDIO_TRACK, self.samples)] {
            let position = time_position(&part.bytes, id);
            if let Some(time) = position.and_then(|at| part.bytes.get_mut(at..)?.first_chunk_mut())
            {
                *time = u64::from_be_bytes(*time).saturating_sub(shift).to_be_bytes();
            }
        }
    }
}

/// Position in a part of the 64 bits in `tfdt` that say when a track begins; `None` if it lacks that track.
fn time_position(part: &[u8], track_id: u32) -> Option<usize> {
    let id_of = |traf: &[u8]| Fields(find(traf, &[b"tfhd"])?.get(VERSION_LEN..)?).u32();
    let mut trafs = Boxes(find(part, &[b"moof"])?).filter(|child| child.kind == *b"traf");
    let traf = trafs.find(|traf| id_of(traf.payload) == Some(track_id))?;

    let time = find(traf.payload, &[b"tfdt"])?.get(VERSION_LEN..)?;
    Some(time.as_ptr().addr() - part.as_ptr().addr())
}
