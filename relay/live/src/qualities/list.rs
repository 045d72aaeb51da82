//! The value of `--qualities`, and the sizes that it gives for a stream.

use crate::show::Quality;
use nsn_shard::live::MAX_FURTHER_QUALITIES;
use serde::{Deserialize, Serialize};
use std::{ops::RangeInclusive, str::FromStr};

/// Pixels of a picture's shorter side that can be chosen.
const SIDES: RangeInclusive<u16> = 64..=2160;

/// Maximum number of further video qualities. One more has the sound alone.
const MAX_VIDEOS: usize = MAX_FURTHER_QUALITIES as usize - 1;

/// The further qualities that a user wants. Sound alone is always among them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct QualityList {
    /// Pixels of the shorter side of each video, the largest first.
    pub sides: Vec<u16>,
}

impl FromStr for QualityList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let items = text.split(',').map(str::trim).filter(|item| *item != "sound");
        let mut sides = items.map(parse_side).collect::<Result<Vec<_>, _>>()?;
        sides.sort_unstable();
        sides.dedup();
        sides.reverse();

        if sides.len() > MAX_VIDEOS {
            return Err(format!("name at most {MAX_VIDEOS} heights"));
        }
        Ok(Self { sides })
    }
}

fn parse_side(item: &str) -> Result<u16, String> {
    let side = item.strip_suffix('p').unwrap_or(item).parse::<u16>().ok();
    side.filter(|side| SIDES.contains(side) && side.is_multiple_of(2)).ok_or_else(|| {
        format!(
            "{item:?} is no quality: name even heights from {} to {}, such as 720,360, or `sound`",
            SIDES.start(),
            SIDES.end()
        )
    })
}

/// A picture of this size with a shorter side of `side` pixels, and no rate yet; `None` unless that is smaller.
pub(super) fn scaled((width, height): (u16, u16), side: u16) -> Option<Quality> {
    let shorter = u32::from(Some(width.min(height)).filter(|shorter| side < *shorter)?);

    // ffmpeg rounds to the nearest even number.
    let scale = |pixels: u16| {
        let pairs = (u32::from(pixels) * u32::from(side) + shorter) / (2 * shorter);
        u16::try_from(2 * pairs).ok()
    };
    Some(Quality { width: scale(width)?, height: scale(height)?, bit_rate: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_sorted_and_a_bad_one_is_refused() {
        let sides = |text: &str| text.parse::<QualityList>().map(|list| list.sides);
        assert_eq!(sides("360, 720p,sound,360").unwrap(), [720, 360]);
        assert!(sides("sound").unwrap().is_empty());

        for bad in ["", "720,", "0", "361", "4320", "best", "1080,720,480,360"] {
            assert!(sides(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn shorter_side_is_scaled_and_never_enlarged() {
        let size =
            |source, side| scaled(source, side).map(|quality| (quality.width, quality.height));
        assert_eq!(size((1920, 1080), 480), Some((854, 480)));
        assert_eq!(size((720, 1280), 360), Some((360, 640)));
        assert_eq!(size((640, 360), 360), None);
        assert_eq!(size((0, 0), 360), None);
    }
}
