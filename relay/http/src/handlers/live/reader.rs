//! The bodies of responses with media of a stream.

use super::watch::Watch;
use crate::{
    content::ReadError,
    handlers::content::whole,
    response::{
        failure::Failure,
        stream::{BlobReader, Pieces},
    },
};
use bytes::Bytes;
use nsn_relay::{
    Refusal,
    content::manifest::ShardEntry,
    live::{MAX_PARTS, Past, Window},
};
use std::{
    collections::VecDeque,
    ops::Range,
    time::{Duration, Instant},
};

/// Time without a part after which an empty `free` box is sent. mpv and nginx end silent connections.
const MAX_SILENCE: Duration = Duration::from_secs(9);
const FREE_BOX: Bytes = Bytes::from_static(b"\0\0\0\x08free");

/// Where an endless response goes on.
struct Cursor {
    stream: u64,
    /// Number of the next part; `None` while it waits for a keyframe.
    next: Option<u32>,
}

/// Reads blobs of a stream, and then all parts from a cursor on.
pub(super) struct Reader {
    pub(super) watch: Watch,
    blobs: VecDeque<ShardEntry>,
    /// `None` to end after the blobs.
    cursor: Option<Cursor>,
    /// Set for a range of parts, which may leave the window or the cache before they are read.
    past: Option<Past>,
    current: BlobReader,
}

impl Reader {
    fn new(watch: Watch, blobs: VecDeque<ShardEntry>, cursor: Option<Cursor>) -> Self {
        Self { watch, blobs, cursor, past: None, current: BlobReader::new(VecDeque::new()) }
    }

    pub(super) async fn init_segment(watch: Watch, stream: u64) -> Result<Self, Failure> {
        let window = watch.find_held(stream, |_| true).await?;
        Ok(Self::new(watch, [window.head.init_segment].into(), None))
    }

    /// Reads the parts with these numbers. Waits for new ones, and fetches old ones.
    pub(super) async fn parts(
        watch: Watch,
        stream: u64,
        numbers: Range<u32>,
    ) -> Result<Self, Failure> {
        if !(1..=MAX_PARTS).contains(&numbers.len()) {
            return Err(Failure::NoPart);
        }
        let is_awaited = |window: &Window| {
            let missing = numbers.end.saturating_sub(window.head.end()) as usize;
            (1..=MAX_PARTS).contains(&missing) && !window.head.is_ended
        };
        let window = watch.find_held(stream, |window| !is_awaited(window)).await?;
        if numbers.end > window.head.end() {
            return Err(Failure::NoPart);
        }

        let past = watch.viewer.past();
        let failure = |refusal| watch.past_failure(refusal);
        let parts = Box::pin(past.parts(watch.quality, &window, numbers)).await.map_err(failure)?;

        // Before the header, so that a part that cannot be fetched gets a status.
        if let Some((first, next)) = parts.split_first() {
            Box::pin(past.hold(*first, next)).await.map_err(failure)?;
        }
        Ok(Self { past: Some(past), ..Self::new(watch, parts.into(), None) })
    }

    /// Reads the stream from the part `from` on if that is possible, and otherwise from its newest keyframe.
    pub(super) async fn endless(
        mut watch: Watch,
        stream: Option<u64>,
        from: Option<u32>,
    ) -> Result<Self, Failure> {
        let resumed = |window: &Window| from.filter(|number| window.can_resume_at(*number));
        let has_parts = |window: &Window| !window.head.is_ended || resumed(window).is_some();
        let window = match stream {
            Some(stream) => watch.find_of(stream, has_parts).await?,
            None => watch.find(has_parts).await?,
        };
        watch.viewer.count_while_open();

        let next = resumed(&window).or_else(|| window.newest_key());
        let cursor = Cursor { stream: window.head.stream, next };
        Ok(Self::new(watch, [window.head.init_segment].into(), Some(cursor)))
    }

    /// Length of the body in bytes; `None` if it is endless.
    pub(super) fn length(&self) -> Option<u64> {
        self.cursor.is_none().then(|| self.blobs.iter().map(|blob| u64::from(blob.len)).sum())
    }

    /// Number of the next part of an endless body, if that is known.
    pub(super) fn next_part(&self) -> Option<u32> {
        self.cursor.as_ref()?.next
    }

    async fn open(&mut self, blob: ShardEntry) -> Result<(), ReadError> {
        let gateway = &self.watch.gateway;
        let refused = |refusal| ReadError::Refused(gateway.refuse(refusal));
        let _guard = match &self.past {
            Some(past) => Some(
                Box::pin(past.hold(blob, self.blobs.make_contiguous())).await.map_err(refused)?,
            ),
            None => None,
        };

        let body = gateway.get(whole(blob.id.into(), false)).await;
        self.current = BlobReader::new([body.map_err(ReadError::Refused)?].into());
        Ok(())
    }
}

impl Pieces for Reader {
    async fn next_piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        let began = Instant::now();
        loop {
            if let Some(piece) = self.current.next_piece().await? {
                return Ok(Some(piece));
            }
            if let Some(blob) = self.blobs.pop_front() {
                self.open(blob).await?;
                continue;
            }
            let Some(Cursor { stream, next }) = &mut self.cursor else { return Ok(None) };
            let Some(window) = self.watch.viewer.window(self.watch.quality) else {
                return Ok(None);
            };
            *next = next.or_else(|| window.newest_key());
            let part = next.and_then(|next| window.head.parts_from(next).next());
            let part = part.map(|(_, part)| part.shard);

            // After missing parts, browsers would play the sound too early for good.
            if window.head.stream != *stream
                || next.is_some_and(|next| next < window.start)
                || (window.head.is_ended && part.is_none())
            {
                return Ok(None);
            }
            let time = window.head.time;
            drop(window);
            match part {
                Some(part) => {
                    self.blobs.push_back(part);
                    *next = next.map(|number| number + 1);
                }
                None if began.elapsed() >= MAX_SILENCE => return Ok(Some(FREE_BOX)),
                None => match self.watch.after(time).await {
                    Ok(_) => {}
                    // The quality has paused.
                    Err(Refusal::NotFound) if self.watch.quality > 0 => return Ok(None),
                    Err(refusal) => {
                        return Err(ReadError::Refused(self.watch.gateway.refuse(refusal)));
                    }
                },
            }
        }
    }

    /// It reads one short part at a time.
    fn holds_memory(&self) -> bool {
        false
    }

    async fn leave_memory(&mut self) {}
}
