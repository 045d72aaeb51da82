//! One lower video quality: when its ffmpeg is started, replaced and given up.

use super::{Action, Event, MAX_WAITING_LEN, Place, RunId, Settings, name, run::Run};
use crate::show::Quality;
use nsn_base::backoff::backoff;
use nsn_media::{
    frame::Frame,
    segmenter::{Part, RemuxError, Source},
};
use std::{
    collections::VecDeque,
    mem::take,
    time::{Duration, Instant},
};

/// The first and the longest pause after a failure.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// Time after a pause from which a failure counts as the first again.
const STABLE_TIME: Duration = Duration::from_secs(60);

/// Minimum time before a run is replaced by one with other settings.
const MIN_RUN_TIME: Duration = Duration::from_secs(4);

/// Maximum number of runs at a time. All but the newest only finish their parts.
const MAX_RUNS: usize = 4;

/// Why a quality pauses.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("ffmpeg is too slow (choose fewer or lower --qualities)")]
    Slow,
    #[error("ffmpeg has ended ({0})")]
    Ended(String),
    #[error("ffmpeg's video is unusable ({0})")]
    Unusable(#[from] RemuxError),
}

pub(super) struct Converter {
    pub(super) quality: Quality,
    pub(super) actions: VecDeque<Action>,
    source: Source,
    next_id: RunId,
    /// The oldest first.
    runs: VecDeque<Run>,
    failures: u32,
    /// End of the latest pause.
    retry_at: Option<Instant>,
    is_paused: bool,
}

impl Converter {
    pub(super) const fn new(first_id: RunId, quality: Quality, source: Source) -> Self {
        Self {
            quality,
            actions: VecDeque::new(),
            source,
            next_id: first_id,
            runs: VecDeque::new(),
            failures: 0,
            retry_at: None,
            is_paused: false,
        }
    }

    /// Takes a part of the source, for which these settings are due.
    pub(super) fn on_part(&mut self, place: Place, part: &Part, due: Settings, now: Instant) {
        if part.is_key && self.needs_run(due, now) {
            self.close(now);
            self.start(due, now);
        }

        let fed = self.feed(place, part, now);
        self.advance(fed, now);
    }

    /// Takes an event, unless its run is over.
    pub(super) fn on_event(&mut self, id: RunId, event: Event, now: Instant) {
        let taken = self.take_event(id, event, now);
        self.advance(taken, now);
    }

    pub(super) fn on_tick(&mut self, now: Instant) {
        let is_late = self.runs.iter().any(|run| run.is_late(now));
        self.advance(if is_late { Err(Failure::Slow) } else { Ok(()) }, now);
    }

    /// Ends the input of the newest run, which then returns its last pictures.
    pub(super) fn close(&mut self, now: Instant) {
        if let Some(run) = self.runs.back_mut().filter(|run| run.closed_at.is_none()) {
            run.closed_at = Some(now);
            self.actions.push_back(Action::Close(run.id));
        }
        self.advance(Ok(()), now);
    }

    pub(super) const fn number(&self) -> u8 {
        self.next_id.quality
    }

    pub(super) fn is_idle(&self) -> bool {
        self.runs.is_empty()
    }

    fn needs_run(&self, due: Settings, now: Instant) -> bool {
        match self.runs.back().filter(|run| run.closed_at.is_none()) {
            Some(run) => now >= run.started_at + MIN_RUN_TIME && !run.settings.is_close_to(due),
            None => self.retry_at.is_none_or(|time| now >= time),
        }
    }

    fn start(&mut self, settings: Settings, now: Instant) {
        let id = self.next_id;
        self.next_id.count += 1;
        self.runs.push_back(Run::new(id, settings, now));
        self.actions
            .extend([Action::Start(id, settings), Action::Feed(id, self.source.flv_header())]);
    }

    fn feed(&mut self, place: Place, part: &Part, now: Instant) -> Result<(), Failure> {
        let waiting_len: usize = self.runs.iter().map(Run::waiting_len).sum();
        if waiting_len + part.bytes.len() > MAX_WAITING_LEN || self.runs.len() > MAX_RUNS {
            return Err(Failure::Slow);
        }

        let Some(run) = self.runs.back_mut().filter(|run| run.closed_at.is_none()) else {
            return Ok(());
        };
        let input = run.push_part(place, part, now)?;
        if !input.is_empty() {
            self.actions.push_back(Action::Feed(run.id, input));
        }
        Ok(())
    }

    fn take_event(&mut self, id: RunId, event: Event, now: Instant) -> Result<(), Failure> {
        let Some(run) = self.runs.iter_mut().find(|run| run.id == id) else { return Ok(()) };
        if let Event::Frame(Frame::VideoConfig(config)) = &event {
            let size = (self.quality.width, self.quality.height);
            let init_segment =
                self.source.with_video(config, size).map_err(|_| RemuxError::Config)?;
            self.actions.push_back(Action::Begin { quality: id.quality, init_segment });
        }

        match event {
            Event::Frame(frame) => run.push_frame(frame, now)?,
            Event::Finished if run.closed_at.is_some() => run.finish(),
            Event::Finished => return Err(Failure::Ended("no reason given".into())),
            Event::Failed(reason) => return Err(Failure::Ended(reason)),
        }
        Ok(())
    }

    /// Passes the complete parts on, or pauses if that or the `step` before it has failed.
    fn advance(&mut self, step: Result<(), Failure>, now: Instant) {
        if let Err(failure) = step.and_then(|()| self.pass_parts_on(now)) {
            self.pause(&failure, now);
        }
    }

    fn pass_parts_on(&mut self, now: Instant) -> Result<(), Failure> {
        while let Some(run) = self.runs.front_mut() {
            while let Some((place, part)) = run.pop(now)? {
                self.actions.push_back(Action::Append { quality: run.id.quality, place, part });
                if take(&mut self.is_paused) {
                    self.actions
                        .push_back(Action::Print(format!("{} is back", name(self.quality))));
                }
            }
            if !run.is_done() {
                break;
            }

            self.actions.push_back(Action::Kill(run.id));
            self.runs.pop_front();
        }
        Ok(())
    }

    fn pause(&mut self, failure: &Failure, now: Instant) {
        self.actions.extend(self.runs.drain(..).map(|run| Action::Kill(run.id)));

        let is_first = self.retry_at.is_none_or(|time| now >= time + STABLE_TIME);
        self.failures = if is_first { 1 } else { self.failures.saturating_add(1) };
        self.retry_at = Some(now + backoff(FIRST_PAUSE, self.failures, LONGEST_PAUSE));

        if !self.is_paused {
            let line = format!(
                "{} pauses, since {failure}; the other qualities go on",
                name(self.quality)
            );
            self.actions.push_back(Action::Print(line));
        }
        self.is_paused = true;
    }
}
