//! The further qualities of a stream at its sender. Each of their parts is made from a part of the first quality.
//!
//! ```text
//!  part ─┬─ times, sound ────────────┬─▶ part of a lower video quality
//!        ├─ video ─▶ ffmpeg ─ video ─┘
//!        └─ times, sound ──────────────▶ part of sound alone
//! ```
//!
//! Nothing waits for ffmpeg. If it ends or lags, its quality pauses, and resumes at a key part.

mod converter;
mod list;
mod rates;
mod run;
#[cfg(test)]
mod tests;

pub use list::QualityList;
pub use rates::{Settings, USUAL_QUALITIES};

use crate::{sender::push_part, show::Quality};
use converter::Converter;
use nsn_media::{
    frame::Frame,
    segmenter::{Contents, Part, Source},
};
use nsn_shard::live::{Head, PartEntry};
use rates::Meter;
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// Time that ffmpeg may take for a picture. It also limits the wait for the last parts of a stream.
const MAX_LAG: Duration = Duration::from_secs(5);

/// Maximum bytes of the parts that wait for the ffmpeg of one quality.
const MAX_WAITING_LEN: usize = 32 << 20;

/// The place of a part in its stream, which is the same in all qualities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Number of parts before it.
    pub number: u32,
    /// Number of key parts among them.
    pub gops: u32,
}

impl Place {
    /// The place of the part that follows a head.
    pub fn after(head: &Head) -> Self {
        let keys: u32 = head.parts.iter().map(|part| u32::from(part.is_key)).sum();
        Self { number: head.end(), gops: head.gops + keys }
    }

    /// Adds the part in this place to a head. After a pause, the head begins with it.
    pub fn add_to(self, head: &mut Head, part: PartEntry) {
        if head.end() != self.number {
            head.parts.clear();
            head.first = self.number;
            head.gops = self.gops;
        }
        push_part(head, part);
    }
}

/// The id of one process of ffmpeg.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RunId {
    /// Id of the stream.
    pub stream: u64,
    quality: u8,
    count: u64,
}

/// What a process of ffmpeg has done.
#[derive(Debug)]
pub enum Event {
    /// It has written a frame.
    Frame(Frame),
    /// It has ended with success.
    Finished,
    /// It has ended, or not started, for this reason.
    Failed(String),
}

/// What is to be done.
#[derive(Debug)]
#[allow(missing_docs)]
pub enum Action {
    /// Start ffmpeg.
    Start(RunId, Settings),
    /// Queue bytes for its input.
    Feed(RunId, Vec<u8>),
    /// End its input after these.
    Close(RunId),
    /// Kill it, unless it has ended.
    Kill(RunId),
    /// Give the quality with this number its init segment, unless it has one.
    Begin { quality: u8, init_segment: Vec<u8> },
    /// Add a part to it.
    Append { quality: u8, place: Place, part: Part },
    /// Print a line.
    Print(String),
}

/// The further qualities that a new stream gets.
#[derive(Debug, Default)]
pub struct Offer {
    /// What its show lists.
    pub qualities: Vec<Quality>,
    /// A line for each one that is left out.
    pub notices: Vec<String>,
}

impl Offer {
    /// Chooses among the `wanted` qualities. Their rates are estimated from the stream's first part.
    pub fn new(wanted: &QualityList, init_segment: &[u8], first: &Part) -> Self {
        let mut offer = Self::default();
        let Some((source, contents)) = Source::read(init_segment).zip(Contents::read(first).ok())
        else {
            offer.notices.push("--qualities adds nothing, since the stream has no video".into());
            return offer;
        };

        let mut sizes = Vec::new();
        for &side in &wanted.sides {
            match list::scaled(source.size, side) {
                Some(quality) => sizes.push(quality),
                None => offer.notices.push(format!(
                    "the quality {side}p is left out, since the encoder's picture is not larger"
                )),
            }
        }
        if source.has_audio() {
            sizes.push(Quality::default());
        } else {
            offer.notices.push("sound alone is left out, since the stream has no audio".into());
        }

        let mut meter = Meter::default();
        meter.add(first, &contents);
        for &quality in &sizes {
            let video_rate = if quality.has_video() {
                meter.settings(source.size, quality, &sizes).bit_rate
            } else {
                0
            };
            let bit_rate = (video_rate + meter.sound_rate()).try_into().unwrap_or(u32::MAX);
            offer.qualities.push(Quality { bit_rate, ..quality });
        }
        offer
    }
}

/// What messages call a quality.
pub fn name(quality: Quality) -> String {
    match quality.width.min(quality.height) {
        0 => "sound alone".into(),
        side => format!("the quality {side}p"),
    }
}

/// Makes the further qualities of one stream.
pub struct Qualities {
    source: Source,
    offered: Vec<Quality>,
    meter: Meter,
    converters: Vec<Converter>,
    /// Number of the quality with sound alone.
    sound: Option<u8>,
    actions: VecDeque<Action>,
}

impl Qualities {
    /// Begins or resumes the qualities that a stream's show lists; `None` if there are none.
    pub fn new(stream: u64, init_segment: &[u8], offered: &[Quality]) -> Option<Self> {
        let source = Source::read(init_segment).filter(|_| !offered.is_empty())?;
        let mut converters = Vec::new();
        let mut sound = None;
        let mut actions = VecDeque::new();

        for (number, &quality) in (1..=u8::MAX).zip(offered) {
            if quality.has_video() {
                let first_id = RunId { stream, quality: number, count: 0 };
                converters.push(Converter::new(first_id, quality, source.clone()));
            } else {
                sound = Some(number);
                actions.push_back(Action::Begin {
                    quality: number,
                    init_segment: source.sound_alone().ok()?,
                });
            }
        }
        Some(Self {
            source,
            offered: offered.into(),
            meter: Meter::default(),
            converters,
            sound,
            actions,
        })
    }

    /// Stops making a video quality. Call it before the first part.
    pub fn leave_out(&mut self, quality: u8) {
        self.converters.retain(|converter| converter.number() != quality);
    }

    /// The next thing to do.
    pub fn poll_action(&mut self) -> Option<Action> {
        let own = self.actions.pop_front();
        own.or_else(|| {
            self.converters.iter_mut().find_map(|converter| converter.actions.pop_front())
        })
    }

    /// Takes a part of the first quality.
    pub fn on_part(&mut self, place: Place, part: &Part, now: Instant) {
        if let Ok(contents) = Contents::read(part) {
            self.meter.add(part, &contents);
            if let Some(quality) = self.sound
                && let Ok(part) = contents.sound_alone()
            {
                self.actions.push_back(Action::Append { quality, place, part });
            }
        }

        for converter in &mut self.converters {
            let due = self.meter.settings(self.source.size, converter.quality, &self.offered);
            converter.on_part(place, part, due, now);
        }
    }

    /// Takes what a process has done.
    pub fn on_event(&mut self, id: RunId, event: Event, now: Instant) {
        if let Some(converter) =
            self.converters.iter_mut().find(|converter| converter.number() == id.quality)
        {
            converter.on_event(id, event, now);
        }
    }

    /// Pauses the qualities whose ffmpeg lags.
    pub fn on_tick(&mut self, now: Instant) {
        self.converters.iter_mut().for_each(|converter| converter.on_tick(now));
    }

    /// Completes the parts so far, since the encoder has left or the stream has ended. A key part must follow.
    pub fn flush(&mut self, now: Instant) {
        self.meter = Meter::default();
        self.converters.iter_mut().for_each(|converter| converter.close(now));
    }

    /// Whether no ffmpeg is running, so that no part is under way.
    pub fn is_idle(&self) -> bool {
        self.converters.iter().all(Converter::is_idle)
    }
}
