//! Edit lists: which part of a track belongs to a film, and when it begins there (ISO/IEC 14496-12,
//! 8.6.6). Players ignore most of them in fragmented files, so fragments have to state their place
//! in the film themselves.

use crate::{
    Error,
    fields::Fields,
    mp4::{boxes::find, movie::after_times},
};

/// Speed of an ordinary edit, with 16 bits after the point.
const NORMAL_SPEED: u32 = 0x1_0000;

/// The part of a track that belongs to the film. Times are in units of the track.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Edit {
    /// Time in the film at which the track itself begins; negative if its beginning is not shown.
    pub(crate) offset: i64,
    /// Time in the film at which the part ends; `None` if it ends with the track.
    pub(crate) end: Option<i64>,
}

impl Edit {
    /// Reads the edit list in a payload of `trak`. `moov` is the payload that contains it, and
    /// `timescale` that of the track.
    ///
    /// # Errors
    /// The list joins several parts or changes the speed.
    pub(crate) fn parse(moov: &[u8], trak: &[u8], timescale: u32) -> Result<Self, Error> {
        let Some(list) = find(trak, &[b"edts", b"elst"]) else { return Ok(Self::default()) };
        let units = find(moov, &[b"mvhd"]).and_then(after_times).unwrap_or(0).max(1);
        let mut list = Fields(list);
        let [head, count] = [list.u32(), list.u32()].map(|field| field.ok_or(Error::Damaged));
        let (is_wide, mut delay, mut part) = (head? >> 24 == 1, 0i64, None);
        for _ in 0..count? {
            let (duration, start, speed) = entry(&mut list, is_wide).ok_or(Error::Damaged)?;
            let duration = u128::from(duration) * u128::from(timescale) / u128::from(units);
            let duration = i64::try_from(duration).map_err(|_| Error::Damaged)?;
            match part {
                // Nothing is shown for this time.
                None if start < 0 => delay = delay.saturating_add(duration),
                None if speed == NORMAL_SPEED => part = Some((start, duration)),
                Some(_) if start < 0 => {}
                _ => return Err(Error::Edited),
            }
        }
        let (start, duration) = part.unwrap_or_default();
        let end = (duration > 0).then(|| delay.saturating_add(duration));
        Ok(Self { offset: delay.saturating_sub(start), end })
    }
}

/// Duration, start in the track and speed of an edit. The start is negative if nothing is shown.
fn entry(list: &mut Fields<'_>, is_wide: bool) -> Option<(u64, i64, u32)> {
    let (duration, start) = if is_wide {
        (list.u64()?, list.u64()?.cast_signed())
    } else {
        (list.u32()?.into(), list.u32()?.cast_signed().into())
    };
    Some((duration, start, list.u32()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{boxed, fields};

    /// The result for edits with duration, start and speed, in a film with 1,000 units a second and a track with
    /// 48,000.
    fn edit(edits: &[[u32; 3]]) -> Result<Edit, Error> {
        let moov = boxed(b"mvhd", &fields(&[0, 0, 0, 1000]));
        let count = u32::try_from(edits.len()).unwrap();
        let list = [&[0, count][..], edits.as_flattened()].concat();
        Edit::parse(&moov, &boxed(b"edts", &boxed(b"elst", &fields(&list))), 48_000)
    }

    #[test]
    fn edit_gives_the_place_in_the_film() {
        const EMPTY: u32 = u32::MAX;
        for (edits, offset, end) in [
            (&[[12_000, 1024, NORMAL_SPEED]][..], -1024, Some(576_000)),
            (&[], 0, None),
            // In fragmented files, the duration is unknown.
            (&[[0, 1024, NORMAL_SPEED]], -1024, None),
            (&[[1000, EMPTY, NORMAL_SPEED], [500, 1024, NORMAL_SPEED]], 46_976, Some(72_000)),
            (&[[500, 0, NORMAL_SPEED], [1000, EMPTY, NORMAL_SPEED]], 0, Some(24_000)),
        ] {
            assert_eq!(edit(edits).unwrap(), Edit { offset, end }, "{edits:?}");
        }
    }

    #[test]
    fn joined_parts_and_other_speeds_are_refused() {
        for edits in [
            &[[500, 0, NORMAL_SPEED], [500, 48_000, NORMAL_SPEED]][..],
            &[[500, 0, NORMAL_SPEED / 2]],
        ] {
            assert!(matches!(edit(edits), Err(Error::Edited)), "{edits:?}");
        }
        let cut_off = boxed(b"edts", &boxed(b"elst", &fields(&[0, 1, 500])));
        assert!(matches!(Edit::parse(&[], &cut_off, 48_000), Err(Error::Damaged)));
    }
}
