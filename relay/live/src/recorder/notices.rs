//! Sums up what the segmenter has changed, so that each kind takes at most a line a minute.

use nsn_media::segmenter::Notice;
use std::{
    mem::{discriminant, take},
    time::{Duration, Instant},
};

const INTERVAL: Duration = Duration::from_secs(60);

struct Sum {
    kind: Notice,
    /// Frames, jumps or milliseconds since the last line.
    amount: u64,
    printed_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Notices(Vec<Sum>);

impl Notices {
    pub(super) fn add(&mut self, notice: Notice) {
        let amount = match notice {
            Notice::Silence { millis } | Notice::VideoDelayed { millis } => millis,
            _ => 1,
        };
        match self.0.iter_mut().find(|sum| discriminant(&sum.kind) == discriminant(&notice)) {
            Some(sum) => sum.amount += amount,
            None => self.0.push(Sum { kind: notice, amount, printed_at: None }),
        }
    }

    /// The lines that are due, or all remaining ones.
    pub(super) fn lines(&mut self, is_last: bool, now: Instant) -> Vec<String> {
        let is_due = |sum: &&mut Sum| match sum.printed_at {
            None => true,
            Some(_) if sum.amount == 0 || sum.kind == Notice::OtherTrack => false,
            Some(time) => is_last || now >= time + INTERVAL,
        };
        let lines = self.0.iter_mut().filter(is_due).map(|sum| {
            sum.printed_at = Some(now);
            line(sum.kind, take(&mut sum.amount))
        });
        lines.collect()
    }
}

fn line(kind: Notice, amount: u64) -> String {
    let plural = if amount == 1 { "" } else { "s" };
    match kind {
        Notice::Undecodable => format!(
            "left out {amount} frame{plural} that came before a keyframe or a configuration"
        ),
        Notice::Priming => {
            format!("left out {amount} audio frame{plural} before the first keyframe")
        }
        Notice::OtherTrack => "further video and audio tracks are left out".into(),
        Notice::Silence { .. } => format!("filled {amount} ms without audio with silence"),
        Notice::VideoDelayed { .. } => {
            format!("delayed the video by {amount} ms to keep it in step")
        }
        Notice::Jump => format!("left out {amount} jump{plural} of the encoder's clock"),
        Notice::SeparateClocks => {
            "audio and video have different clocks, so they are aligned as they arrive".into()
        }
    }
}
