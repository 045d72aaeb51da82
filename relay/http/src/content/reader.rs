//! Reads ranges of a content shard by shard, and goes on from its position when a shard fails.

use super::{ReadError, speed::Speed};
use bytes::Bytes;
use nsn_relay::{
    Refusal,
    gateway::{BlobBody, GatewayClient, GatewayRequest, Playback, Refused},
    store::films::Film,
    wire::{Code, Encoding, Priority, ServedFrom},
};
use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Bytes before the end of a shard at which the next one is looked up: a second of a film at 1 Mbit/s.
/// If it was earlier, each of many players would hold two shards. A response that is no longer than
/// this only probes the film, and causes no prefetch.
const LOOK_AHEAD: u64 = 128 * 1024;

/// Shards that are prefetched for a new response. The number doubles when the viewer has to wait for
/// one, and halves when it reads more slowly than they arrive.
const FIRST_SHARDS_AHEAD: usize = 2;
const MAX_SHARDS_AHEAD: usize = 64;

/// Time without a source that accepts the request for the first shard, after which a response fails with a status.
const SOURCE_WAIT: Duration = Duration::from_secs(15);

/// Interval at which that time is counted. A refusal within the first one is final, so that a partner gets the viewer at once.
const TICK: Duration = Duration::from_millis(100);

/// Time without data after which a failed shard is not requested again. Most players do not resume a
/// response that broke off, and it takes some seconds to reconnect after an outage.
const MAX_OUTAGE: Duration = Duration::from_secs(60);

/// Pause before a failed shard is requested again, unless the refusal names one.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time after which a client that accepts nothing counts as slow. A film at 2 Mbit/s makes a piece of
/// 64 KiB last for 250 ms.
pub(crate) const SLOW_AFTER: Duration = Duration::from_millis(100);

/// The part of a shard that is still to be read.
struct Part {
    request: GatewayRequest,
    state: PartState,
}

enum PartState {
    Lookup(AbortOnDropHandle<Result<Box<BlobBody>, Refused>>),
    Body(Box<BlobBody>),
    Refused(Refused),
}

impl Part {
    fn remaining(&self) -> u64 {
        self.request.range.map_or(0, |(first, end)| end - first)
    }

    /// Waits for the body.
    async fn body(&mut self) -> Result<&mut BlobBody, ReadError> {
        if let PartState::Lookup(lookup) = &mut self.state {
            let panicked = |_| {
                Err(Refused { refusal: Refusal::Internal, retry_after: None, others: Vec::new() })
            };
            self.state = lookup
                .await
                .unwrap_or_else(panicked)
                .map_or_else(PartState::Refused, PartState::Body);
        }
        match &mut self.state {
            PartState::Body(body) => Ok(body),
            PartState::Refused(refused) => Err(ReadError::Refused(refused.clone())),
            PartState::Lookup(_) => Err(ReadError::Internal),
        }
    }

    async fn read(&mut self) -> Result<Option<Vec<Bytes>>, ReadError> {
        let body = self.body().await?;
        // This may be the last chance: a response is not polled while its HTTP/2 window is closed.
        if body.is_memory_scarce() {
            body.leave_memory().await;
        }

        let pieces = body.next().await.map_err(ReadError::Refused)?;
        if let Some((first, _)) = &mut self.request.range {
            *first += pieces.iter().flatten().map(|piece| piece.len() as u64).sum::<u64>();
        }
        Ok(pieces)
    }

    fn is_fetched(&self) -> bool {
        matches!(&self.state, PartState::Body(body) if body.source() == ServedFrom::Upstream)
    }

    /// How long to wait before it is requested again; `None` if that has no use.
    fn retry_pause(&self, error: &ReadError) -> Option<Duration> {
        let ReadError::Refused(Refused { refusal, retry_after, .. }) = error else { return None };
        // A client that has lost its memory to others must not take it again.
        let was_preempted =
            *refusal == Refusal::SourceMemory && matches!(self.state, PartState::Body(_));
        let is_passing = matches!(refusal.code(), Code::Busy | Code::UpstreamFailed);
        (is_passing && !was_preempted).then(|| retry_after.unwrap_or(RETRY_PAUSE))
    }

    fn holds_memory(&self) -> bool {
        match &self.state {
            PartState::Lookup(_) => true,
            PartState::Body(body) => body.holds_memory(),
            PartState::Refused(_) => false,
        }
    }

    async fn leave_memory(&mut self) {
        let is_pending = matches!(&self.state, PartState::Lookup(lookup) if !lookup.is_finished());
        // An error is reported when the part is read.
        if !is_pending && let Ok(body) = self.body().await {
            body.leave_memory().await;
        }
    }
}

/// How a response has waited for its first byte.
#[derive(Default)]
struct FirstWait {
    /// Time in which no source has accepted the request.
    for_source: Duration,
    /// Whether it was not refused at once, or from the queue of the fills.
    is_slow: bool,
}

/// Reads ranges of a content, one shard after the other. Near the end of one, the next is looked up.
pub(crate) struct ContentReader {
    film: Arc<Film>,
    client: GatewayClient,
    fill: bool,
    playback: Playback,
    /// Bytes that no part covers yet.
    rest: Vec<Range<u64>>,
    /// The part that is being read, and near its end the next one.
    parts: VecDeque<Part>,
    pieces: VecDeque<Bytes>,
    /// Whether the client has kept the response waiting since the last lookup.
    is_client_slow: bool,
    /// How fast it has read since then.
    speed: Speed,
    /// When the last piece was returned.
    returned_at: Option<Instant>,
    /// Whether the headers are sent, so that a failure can no longer get a status.
    is_committed: bool,
}

impl ContentReader {
    /// Starts to read `ranges`, which must be within the content. `priority` is that of the first
    /// shard; the following ones are played.
    pub(crate) fn new(
        film: Arc<Film>,
        client: GatewayClient,
        ranges: Vec<Range<u64>>,
        priority: Priority,
        fill: bool,
    ) -> Self {
        let mut playback = Playback::default();
        if ranges.iter().map(|range| range.end - range.start).sum::<u64>() > LOOK_AHEAD {
            playback.shards_ahead = FIRST_SHARDS_AHEAD;
        }

        let mut reader = Self {
            film,
            client,
            fill,
            playback,
            rest: ranges,
            parts: VecDeque::new(),
            pieces: VecDeque::new(),
            is_client_slow: false,
            speed: Speed::new(Instant::now()),
            returned_at: None,
            is_committed: false,
        };
        reader.look_up_next(priority);
        reader
    }

    /// Waits for the first verified byte, after which the headers are due. Returns where it was read from; `None` if
    /// the ranges are empty.
    pub(crate) async fn start(&mut self) -> Result<Option<ServedFrom>, ReadError> {
        let began = Instant::now();
        let mut wait = FirstWait::default();
        let source = loop {
            let error = match self.read_first(&mut wait).await {
                Ok(source) => break source,
                Err(error) => error,
            };
            let may_wait = wait.is_slow && wait.for_source < SOURCE_WAIT;
            let is_upstream = matches!(&error, ReadError::Refused(it) if matches!(it.refusal, Refusal::UpstreamFailed | Refusal::UpstreamBusy));
            let pause = self.retry(error, may_wait && began.elapsed() < MAX_OUTAGE).await?;
            wait.for_source += if is_upstream { pause } else { Duration::ZERO };
        };
        self.is_committed = true;
        Ok(source)
    }

    /// One attempt at the first bytes.
    async fn read_first(&mut self, wait: &mut FirstWait) -> Result<Option<ServedFrom>, ReadError> {
        let Some(first) = self.parts.front_mut() else { return Ok(None) };
        let source = loop {
            if let Ok(body) = timeout(TICK, first.body()).await {
                break body?.source();
            }
            wait.is_slow |= !self.playback.is_queued();
            wait.for_source +=
                if self.playback.is_waiting_for_source() { TICK } else { Duration::ZERO };
            if wait.for_source >= SOURCE_WAIT {
                return Err(ReadError::Refused(self.client.refuse(Refusal::UpstreamFailed)));
            }
        };

        // A blob in memory is verified, and a piece of it would keep it there for a client that accepts nothing.
        if source != ServedFrom::Memory {
            wait.is_slow = true;
            self.pieces.extend(first.read().await?.into_iter().flatten());
            self.look_ahead();
        }
        Ok(Some(source))
    }

    /// The next bytes; `None` at the end of the ranges.
    pub(crate) async fn next_piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        let began = Instant::now();
        self.is_client_slow |= self.returned_at.is_some_and(|at| began - at >= SLOW_AFTER);

        while self.pieces.is_empty()
            && let Some(part) = self.parts.front_mut()
        {
            match part.read().await {
                Ok(Some(pieces)) => self.pieces.extend(pieces),
                Ok(None) => drop(self.parts.pop_front()),
                Err(error) => {
                    self.retry(error, self.is_committed && began.elapsed() < MAX_OUTAGE).await?;
                }
            }
            self.look_ahead();
        }
        self.returned_at = Some(Instant::now());
        Ok(self.pieces.pop_front().inspect(|piece| self.speed.add(piece.len())))
    }

    /// Looks the next shard up if the present one is near its end.
    fn look_ahead(&mut self) {
        if self.parts.len() <= 1 && self.parts.iter().all(|part| part.remaining() <= LOOK_AHEAD) {
            self.adapt_read_ahead();
            self.playback.is_fast = self.speed.take_is_fast(Instant::now());
            self.look_up_next(Priority::Play);
        }
    }

    /// Whether [`Self::leave_memory`] may have something to free.
    pub(crate) fn holds_memory(&self) -> bool {
        self.parts.iter().any(Part::holds_memory)
    }

    /// Frees the memory of the shards that can be read from a file.
    pub(crate) async fn leave_memory(&mut self) {
        for part in &mut self.parts {
            part.leave_memory().await;
        }
    }

    /// Requests the rest of the failed first part again after a pause, which it returns. Otherwise returns the error.
    async fn retry(&mut self, error: ReadError, may_wait: bool) -> Result<Duration, ReadError> {
        let failed = self.parts.front().ok_or(ReadError::Internal)?;
        let request = failed.request;
        let pause = failed.retry_pause(&error).filter(|_| may_wait).ok_or(error)?;

        self.parts.pop_front();
        sleep(pause).await;
        self.parts.push_front(self.look_up(request));
        Ok(pause)
    }

    fn adapt_read_ahead(&mut self) {
        let shards = &mut self.playback.shards_ahead;
        if std::mem::take(&mut self.is_client_slow) {
            *shards = shards.div_ceil(2);
        } else if self.parts.iter().any(Part::is_fetched) {
            *shards = MAX_SHARDS_AHEAD.min(*shards * 2);
        }
    }

    fn look_up_next(&mut self, priority: Priority) {
        let Some(rest) = self.rest.iter_mut().find(|range| !range.is_empty()) else { return };
        let Some((id, part)) = self.film.parts(rest.clone()).next() else { return };
        rest.start += part.end - part.start;

        let range = Some((part.start, part.end));
        let request =
            GatewayRequest { id, range, encoding: Encoding::Raw, priority, fill: self.fill };
        self.parts.push_back(self.look_up(request));
    }

    fn look_up(&self, request: GatewayRequest) -> Part {
        let client = self.client.clone();
        let playback = self.playback.clone();
        let lookup =
            tokio::spawn(async move { client.get_part(request, &playback).await.map(Box::new) });
        Part { request, state: PartState::Lookup(AbortOnDropHandle::new(lookup)) }
    }
}

impl Drop for ContentReader {
    fn drop(&mut self) {
        // After a complete response, a player mostly requests the range that follows.
        let is_complete = self.rest.iter().all(Range::is_empty)
            && self.parts.iter().all(|part| part.remaining() == 0);
        if !is_complete {
            self.playback.abandon();
        }
    }
}
