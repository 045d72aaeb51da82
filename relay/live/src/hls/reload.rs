//! Blocking reload: a request for a playlist that waits for a segment or part (RFC 8216bis, 6.2.5.2).

use super::{PART_TARGET, Playlist, TARGET};
use std::time::Duration;

/// Time after which a blocked request is refused: three target durations.
pub const RELOAD_TIMEOUT: Duration = Duration::from_secs(3 * TARGET as u64);

/// Number of parts by which a request may be ahead of the playlist: those of 3 s.
const ADVANCE_PART_LIMIT: u64 = 3000 / PART_TARGET as u64;

/// The query parameters of a request for a media playlist, as the player has sent them.
#[derive(Clone, Debug, Default)]
pub struct Directives {
    /// `_HLS_msn`: the sequence number of a segment.
    pub segment: Option<String>,
    /// `_HLS_part`: the index of a part in that segment.
    pub part: Option<String>,
}

/// Why directives are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReloadError {
    /// One is no number, or a part has no segment.
    #[error("the query is invalid: use numbers, and give `_HLS_msn` with `_HLS_part`")]
    Invalid,
    /// They name something that is not due soon.
    #[error("the segment or part is too far ahead: load the playlist without a query")]
    TooFarAhead,
}

impl Playlist {
    /// Whether it has what a request waits for. Ended playlists and those without low latency ignore directives.
    ///
    /// # Errors
    /// See [`ReloadError`].
    pub fn satisfies(&self, directives: &Directives) -> Result<bool, ReloadError> {
        if self.is_ended || !self.is_low_latency {
            return Ok(true);
        }

        let number = |text: &Option<String>| {
            text.as_deref().map(str::parse::<u64>).transpose().map_err(|_| ReloadError::Invalid)
        };
        let open = u64::from(self.open.sequence);
        match (number(&directives.segment)?, number(&directives.part)?) {
            (None, None) => Ok(true),
            (None, Some(_)) => Err(ReloadError::Invalid),
            (Some(sequence), _) if sequence > open + 1 => Err(ReloadError::TooFarAhead),
            (Some(sequence), None) => Ok(sequence < open),
            (Some(sequence), Some(index)) => self.has_part(sequence, index),
        }
    }

    fn has_part(&self, sequence: u64, index: u64) -> Result<bool, ReloadError> {
        let open = u64::from(self.open.sequence);
        let segment = self.segments().find(|segment| u64::from(segment.sequence) == sequence);
        let parts = segment.map_or(0, |segment| segment.parts.len() as u64);

        if sequence < open {
            // An index beyond a complete segment means the first part of the next one.
            return Ok(index < parts || sequence + 1 < open || !self.open.parts.is_empty());
        }
        if index >= parts + ADVANCE_PART_LIMIT {
            return Err(ReloadError::TooFarAhead);
        }
        Ok(index < parts)
    }
}
