//! A request for a blob, whatever protocol it arrived with: sheds load or finds the blob, and returns
//! its pieces when they may be sent. If the local copy is damaged, another one continues.

use super::{Shared, shed, viewer::ViewerState};
use crate::{
    body::{BodyEncoder, BodyError},
    content::BlobId,
    error::Refusal,
    lookup::{BodyReservation, LookupHit, LookupRequest},
    pacing::{Ticket, UplinkPacer, uses_uplink},
    playback::{Playback, ReadAhead},
    transport::split_segments,
    wire::{Encoding, Priority},
};
use bytes::Bytes;
use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

/// A request for a blob.
#[derive(Clone, Copy)]
pub(super) struct BlobRequest {
    pub(super) id: BlobId,
    /// Requested bytes, as the first and one past the last; `None` for all.
    pub(super) range: Option<(u64, u64)>,
    pub(super) encoding: Encoding,
    /// Whether a missing blob may be fetched.
    pub(super) fill: bool,
    pub(super) priority: Priority,
    /// Maximum memory for reading a file, in bytes.
    pub(super) file_buffer_len: u32,
}

impl Shared {
    /// Finds the blob for a viewer, or refuses the request to shed load.
    pub(super) async fn find_blob(
        &self,
        viewer: &ViewerState,
        request: BlobRequest,
        playback: Option<&Playback>,
    ) -> Result<LookupHit, Refusal> {
        let BlobRequest { id, range, fill, priority, file_buffer_len, .. } = request;
        self.lookup.discover_unless_slow(id).await?;

        let is_prefetch = priority == Priority::Prefetch;
        tracing::debug!(
            target: "nsn::shards",
            ?priority,
            ?range,
            hit = self.lookup.holds(id),
            "request received"
        );
        let (mut utilization, thresholds) = (self.utilization(), self.thresholds());
        if is_prefetch && (!fill || self.lookup.holds(id)) {
            utilization.fills = 0;
        }
        let served = viewer.was_served();
        if let Some(refusal) = shed::shed_refusal(utilization, thresholds, priority, served) {
            if refusal == Refusal::NewViewer && utilization.memory >= u64::from(thresholds.viewers)
            {
                // Frees memory for the viewer's next attempt.
                self.lookup.shares.preempt_for(viewer.client, None);
            }
            return Err(refusal);
        }
        if !served && self.drain_deadline().is_some() {
            // The relays that get this node's viewers may have no other source for what was published here.
            if fill || !self.lookup.holds_published(id) {
                return Err(Refusal::NewViewer);
            }
        } else if !served {
            viewer.set_served();
            self.remember(viewer.peer);
        }
        if let Some(prefetcher) = &self.prefetcher
            && !self.lookup.is_in_unindexed_origin(id)
        {
            // A prefetch, or the request of another relay, does not mean that a viewer plays this
            // blob.
            let until_closed = || ReadAhead { left: viewer.left.clone(), ..ReadAhead::default() };
            let ahead = playback.map_or_else(until_closed, Playback::read_ahead);
            prefetcher.read(id, Some(ahead).filter(|it| fill && !is_prefetch && it.shards > 0));
        }

        let client = Some(viewer.client);
        let request =
            LookupRequest { client, id, range, file_buffer_len, prefetch: is_prefetch, playback };
        self.lookup.find(request, fill).await
    }
}

/// How the pieces of a body are sent.
#[derive(Clone, Copy)]
pub(super) struct Pieces {
    /// Maximum bytes per piece.
    pub(super) max_len: usize,
    /// Whether they go through a circuit relay, which has a rate limit of its own.
    pub(super) is_relayed: bool,
}

/// The rest of a body.
pub(super) struct PacedBody {
    shared: Arc<Shared>,
    viewer: Arc<ViewerState>,
    request: BlobRequest,
    pieces: Pieces,
    ticket: Ticket,
    encoder: BodyEncoder,
    /// Read, and not returned yet.
    ready: VecDeque<Bytes>,
    /// Bytes that were not returned yet.
    remaining: u64,
    /// Whether the local copy was replaced, which happens once per response.
    was_replaced: bool,
    /// Keeps the memory of the replacement reserved while it is sent.
    _reservation: Option<BodyReservation>,
}

/// Data that may be sent now.
pub(super) struct PacedPiece {
    pub(super) chunks: Vec<Bytes>,
    pub(super) bytes: u64,
    /// Time that it waited for its turn.
    pub(super) queued: Duration,
}

impl PacedBody {
    pub(super) fn new(
        shared: Arc<Shared>,
        viewer: Arc<ViewerState>,
        request: BlobRequest,
        pieces: Pieces,
        encoder: BodyEncoder,
    ) -> Self {
        Self {
            shared,
            viewer,
            request,
            pieces,
            ticket: Ticket::draw(),
            remaining: encoder.length(),
            encoder,
            ready: VecDeque::new(),
            was_replaced: false,
            _reservation: None,
        }
    }

    /// Whether all of it was returned.
    pub(super) fn is_complete(&self) -> bool {
        self.remaining == 0
    }

    /// The next piece, when its turn comes; `None` at the end. If the call is cancelled, the body
    /// cannot be read any further.
    pub(super) async fn next(&mut self, max_len: usize) -> Result<Option<PacedPiece>, Refusal> {
        while self.ready.is_empty() {
            match self.read().await {
                Ok(Some(read)) => {
                    self.ready = split_segments(read, self.shared.config.send_window);
                }
                Ok(None) if self.remaining == 0 => return Ok(None),
                Ok(None) => return Err(Refusal::Internal),
                Err(error) => self.replace(error).await?,
            }
        }
        let of_uplink = self.uplink().map_or(usize::MAX, UplinkPacer::piece_len);
        let max_len = self.pieces.max_len.min(of_uplink).min(max_len);
        let mut chunks = take(&mut self.ready, max_len);
        if self.shared.misbehaviour == Some(crate::Misbehaviour::Corrupt)
            && let Some(last) = chunks.last_mut()
        {
            *last = last.iter().map(|byte| !byte).collect();
        }
        let bytes = chunks.iter().map(len).sum();
        let queued = self.wait_for_turn(bytes).await;
        if self.viewer.addr.is_none() {
            self.shared.uplink.count_unwatched(bytes);
        }
        self.remaining = self.remaining.saturating_sub(bytes);
        Ok(Some(PacedPiece { chunks, bytes, queued }))
    }

    /// Reads the next pieces. While the disk is slow, a relay fetches the blob too, and the first to have them wins.
    async fn read(&mut self) -> Result<Option<Vec<Bytes>>, BodyError> {
        if let Some(disk) = self.encoder.disk() {
            let BlobRequest { id, fill, .. } = self.request;
            let rest = Some(self.encoder.rest());
            let lookup = &self.shared.lookup;
            let fetched = async {
                disk.slow().await;
                Box::pin(lookup.fetch_upstream(id, rest, fill)).await
            };
            let hit = tokio::select! {
                biased;
                read = self.encoder.next() => return read,
                Ok(hit) = fetched => hit,
            };

            if self.encoder.resume_with(hit.body) {
                self._reservation = Some(hit.held);
            }
        }
        self.encoder.next().await
    }

    /// Continues with another copy of the blob after an error.
    async fn replace(&mut self, error: BodyError) -> Result<(), Refusal> {
        let (refusal, retry_locally) = match error {
            BodyError::Failed(error) => return Err(self.shared.lookup.fill_refusal(error)),
            // The damaged copy was quarantined. The lookup notices that it is gone.
            BodyError::Damaged => (Refusal::Damaged, true),
            // A local lookup would find the same unreadable file again.
            BodyError::Disk => {
                self.shared.lookup.suspect(self.request.id);
                (Refusal::Internal, false)
            }
        };
        if self.was_replaced {
            return Err(refusal);
        }
        self.was_replaced = true;
        let BlobRequest { id, fill, file_buffer_len, .. } = self.request;
        let (lookup, rest) = (&self.shared.lookup, Some(self.encoder.rest()));
        let hit = if retry_locally {
            lookup.find_again(id, rest, file_buffer_len, fill).await
        } else {
            lookup.fetch_upstream(id, rest, fill).await
        };
        let LookupHit { body, held, .. } = hit.map_err(|_| refusal)?;
        if !self.encoder.resume_with(body) {
            return Err(Refusal::Damaged);
        }
        self._reservation = Some(held);
        Ok(())
    }

    /// Whether the blob is, or may be, in memory.
    pub(super) fn is_in_memory(&self) -> bool {
        self.encoder.is_in_memory()
    }

    /// Reads the blob from a file from now on, so that it does not stay in memory for as long
    /// as its client takes. Returns the reservation for that, which replaces the present one. `None`
    /// if it is read from a file already, or cannot be.
    pub(super) async fn leave_memory(&mut self) -> Option<BodyReservation> {
        let blob = self.encoder.blob_in_memory()?;
        let lookup = &self.shared.lookup;
        let hit = lookup.file_of(&blob, self.viewer.client, self.request.file_buffer_len).await?;
        let has_moved = self.encoder.resume_with(hit.body);
        has_moved.then(|| {
            self._reservation = None;
            hit.held
        })
    }

    fn uplink(&self) -> Option<&UplinkPacer> {
        uses_uplink(self.viewer.addr).then_some(&self.shared.uplink)
    }

    /// Waits until this viewer may send `bytes` more, and returns the time waited.
    async fn wait_for_turn(&mut self, bytes: u64) -> Duration {
        let Shared { pacer, circuit_pacer, uplink, metrics, .. } = &*self.shared;
        let circuit_pacer = self.pieces.is_relayed.then_some(&**circuit_pacer);
        let pacers =
            [circuit_pacer, Some(pacer), uses_uplink(self.viewer.addr).then_some(&uplink.pacer)];
        if pacers.iter().flatten().all(|pacer| pacer.is_unlimited()) {
            return Duration::ZERO;
        }
        let (began, priority) = (Instant::now(), self.request.priority);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let ViewerState { lane, weight, .. } = *self.viewer;
        for pacer in pacers.into_iter().flatten() {
            pacer.wait_for_turn(&mut self.ticket, lane, weight, priority, bytes).await;
        }
        let waited = began.elapsed();
        metrics.turn_wait_seconds.observe(waited.as_secs_f64());
        waited
    }
}

/// Removes the next `max_len` bytes from a body, or all that is left.
fn take(body: &mut VecDeque<Bytes>, max_len: usize) -> Vec<Bytes> {
    let mut removed = Vec::new();
    let mut remaining = max_len;
    while remaining > 0
        && let Some(mut piece) = body.pop_front()
    {
        let rest = piece.split_off(piece.len().min(remaining));
        remaining -= piece.len();
        removed.push(piece);
        if !rest.is_empty() {
            body.push_front(rest);
        }
    }
    removed
}

pub(super) fn len(bytes: &Bytes) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn body_is_split_into_full_pieces(
            pieces in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..20),
            max_len in 1usize..100,
        ) {
            let whole = pieces.concat();
            let mut body: VecDeque<_> = pieces.into_iter().map(Bytes::from).collect();
            let mut taken = Vec::new();
            while !body.is_empty() {
                let piece = take(&mut body, max_len).concat();
                prop_assert!(piece.len() == max_len || body.is_empty());
                taken.extend(piece);
            }
            prop_assert_eq!(taken, whole);
        }
    }
}
