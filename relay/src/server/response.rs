//! The sending side of a request's stream: header and body, sent in paced pieces.

use super::{
    Shared,
    access::{self, End, Unit},
    blob_request::{BlobRequest, PacedBody, PacedPiece, Pieces, len},
    send_buffer::{BufferShare, Order},
    viewer::{SeekGuard, ViewerState},
};
use crate::{
    error::Refusal,
    metrics::Metrics,
    wire::{
        Code, Cost, PeerGone, Priority, Response, ResponseSender, ServedFrom, StreamEnd, TimeSpent,
        encode_frame,
    },
};
use bytes::Bytes;
use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::timeout_at;

/// Bytes of a body that a viewer must accept within `stall_timeout`, and the most that is sent per
/// turn while pacing applies.
const PIECE: usize = PIECE_LEN as usize;
const PIECE_LEN: u32 = 64 * 1024;

/// Why a response was not sent completely.
pub(super) enum SendError {
    /// The viewer cancelled the request or disconnected.
    Gone,
    /// The viewer accepted data too slowly.
    Slow,
    /// The rest of the body is unavailable.
    Broken(Refusal),
    /// The body is unavailable, and nothing was sent yet.
    Refused(Refusal),
    /// The header cannot be encoded.
    Internal,
}

impl From<PeerGone> for SendError {
    fn from(PeerGone: PeerGone) -> Self {
        Self::Gone
    }
}

/// The response stream to a viewer. quinn finishes a dropped stream cleanly, which would make a
/// truncated body look complete. So this type resets the stream when dropped, unless everything was
/// sent.
pub(super) struct ResponseStream {
    send: Option<ResponseSender>,
    viewer: Arc<ViewerState>,
    shared: Arc<Shared>,
    priority: Priority,
    /// See [`Self::set_secondary`].
    is_secondary: bool,
    /// Whether the header of a body was sent.
    header_sent: bool,
    /// Bytes of that header that the stream has not accepted yet.
    header_rest: u64,
    /// Time spent waiting for seeks.
    seek_delay: Duration,
    /// Held from the first byte of a seek to the last.
    seek_guard: Option<SeekGuard>,
    /// `None` unless a blob was requested.
    log_entry: Option<access::Entry>,
}

impl ResponseStream {
    pub(super) fn new(send: ResponseSender, viewer: Arc<ViewerState>, shared: Arc<Shared>) -> Self {
        let (priority, seek_delay) = (Priority::Play, Duration::ZERO);
        Self {
            send: Some(send),
            viewer,
            shared,
            priority,
            is_secondary: false,
            header_sent: false,
            header_rest: 0,
            seek_delay,
            seek_guard: None,
            log_entry: None,
        }
    }

    /// Begins the access log's record of a request for a blob.
    pub(super) fn begin_log_entry(&mut self, request: &BlobRequest) {
        let way = self.send.as_ref().map_or("", |send| send.path().label());
        let entry = access::Entry::new(&self.shared, Unit::Request, way, &self.viewer, request);
        self.log_entry = Some(entry);
    }

    /// Records how the request ended, unless that is recorded already.
    pub(super) fn log_end(&mut self, end: End) {
        if let Some(entry) = &mut self.log_entry {
            entry.end(end);
        }
    }

    /// Sets the stream's priority: a connection sends its most urgent stream first.
    pub(super) fn set_priority(&mut self, priority: Priority) {
        self.priority = priority;
        if let Some(send) = &self.send {
            send.set_priority(priority);
        }
    }

    /// Lets the stream go after what is played, and before prefetches.
    pub(super) fn set_secondary(&mut self) {
        self.priority = Priority::Prefetch;
        self.is_secondary = true;
        if let Some(send) = &self.send {
            send.set_secondary();
        }
    }

    /// Whether the viewer may have received the header of a body.
    pub(super) fn is_header_sent(&self) -> bool {
        self.header_sent
    }

    pub(super) fn reset(&mut self, code: Code) {
        if let Some(mut send) = self.send.take() {
            send.reset(code);
        }
    }

    /// Resolves when the viewer cancels the request or disconnects.
    pub(super) fn wait_cancelled(&self) -> impl Future<Output = ()> + use<> {
        let ended = self.send.as_ref().map(ResponseSender::ended);
        async move {
            if let Some(ended) = ended {
                ended.await;
            }
        }
    }

    /// Sends a header and a small body, and waits until the viewer has received them.
    pub(super) async fn send(&mut self, header: &Response, body: Bytes) -> Result<(), SendError> {
        let frame = encode_frame(header).map_err(|_| SendError::Internal)?;
        self.write(vec![frame.into(), body]).await?;
        self.finish(header.length).await
    }

    /// Sends header and body as data becomes available, and waits until the viewer has received
    /// them. `source` is where the body comes from, if the viewer asked for the cost.
    pub(super) async fn send_body(
        &mut self,
        header: Response,
        source: Option<ServedFrom>,
        mut body: PacedBody,
        received_at: Instant,
    ) -> Result<(), SendError> {
        let mut cancelled = pin!(self.wait_cancelled());
        let length = header.length;
        let mut header = Some(header);
        let share = self.buffer_share();
        while !body.is_complete() {
            let max_len = tokio::select! {
                biased;
                max_len = self.wait_for_space(share.as_ref()) => max_len.ok_or(SendError::Slow)?,
                () = &mut cancelled => return Err(SendError::Gone),
            };
            let next = tokio::select! {
                next = body.next(max_len) => next,
                () = &mut cancelled => return Err(SendError::Gone),
            };
            let PacedPiece { mut chunks, bytes, queued } = match next {
                Ok(Some(piece)) => piece,
                Ok(None) => break,
                Err(refusal) if header.is_some() => return Err(SendError::Refused(refusal)),
                Err(refusal) => return Err(SendError::Broken(refusal)),
            };
            if let Some(mut header) = header.take() {
                self.header_sent = true;
                let waited = received_at.elapsed();
                header.cost = cost(source, waited, queued);
                let frame = Bytes::from(encode_frame(&header).map_err(|_| SendError::Internal)?);
                self.header_rest = len(&frame);
                if let Some(entry) = &mut self.log_entry {
                    entry.begin_body(header.source);
                }
                chunks.insert(0, frame);
                self.shared.metrics.first_byte_seconds.observe(waited.as_secs_f64());
            }
            if let Some(share) = &share {
                share.track(&mut chunks, bytes);
            }
            self.write(chunks).await?;
        }

        drop(share);
        self.finish(length).await
    }

    fn buffer_share(&self) -> Option<BufferShare> {
        let Some(ResponseSender::Quic(send)) = &self.send else { return None };
        let index = send.id().index();
        let order =
            if self.is_secondary { Order::Secondary(index) } else { Order::Ordinary(index) };
        self.viewer.send_buffer.as_ref()?.share(self.priority, order)
    }

    /// The maximum length of the next piece, once it may be written; `None` if the viewer is too slow.
    async fn wait_for_space(&mut self, share: Option<&BufferShare>) -> Option<usize> {
        let Some(share) = share else { return Some(usize::MAX) };
        let stall = self.shared.config.stall_timeout;
        self.viewer.unless_stalled(stall, PIECE_LEN.into(), share.wait_for_space()).await
    }

    /// How a body is sent: in small pieces for pacing, or because the stream needs them. Otherwise
    /// it is sent as it is, since each piece takes the connection's lock, for which its driver
    /// competes.
    pub(super) fn pieces(&self) -> Pieces {
        let is_whole =
            self.shared.pacer.is_unlimited() && matches!(self.send, Some(ResponseSender::Quic(_)));
        Pieces {
            max_len: if is_whole { usize::MAX } else { PIECE },
            is_relayed: self.send.as_ref().is_some_and(ResponseSender::is_relayed),
        }
    }

    /// Sends a piece; the viewer must accept [`PIECE`] bytes within each `stall_timeout`. Seeks go
    /// before other responses.
    async fn write(&mut self, mut piece: Vec<Bytes>) -> Result<(), SendError> {
        let stall = self.shared.config.stall_timeout;
        let send = self.send.as_mut().ok_or(SendError::Internal)?;
        let is_seek = self.priority == Priority::Seek;
        if is_seek {
            self.seek_guard.get_or_insert_with(|| self.viewer.seeking());
        }
        let (mut sent_chunks, mut accepted, mut deadline) = (0, 0, Instant::now() + stall);
        while let Some(rest @ [_, ..]) = piece.get_mut(sent_chunks..) {
            if !is_seek {
                deadline += self.viewer.wait_for_seeks(&mut self.seek_delay).await;
            }
            let written = timeout_at(deadline.into(), send.write(rest)).await;
            let (chunks, bytes) = written.map_err(|_| SendError::Slow)??;
            if self.header_sent {
                // At once, since the viewer may cancel the rest of a long piece.
                let sent = u64::try_from(bytes).unwrap_or(u64::MAX);
                let of_body = sent.saturating_sub(self.header_rest);
                self.header_rest = self.header_rest.saturating_sub(sent);
                self.shared.metrics.bytes_sent_total.inc_by(of_body);
                if let Some(entry) = &mut self.log_entry {
                    entry.add_bytes(of_body);
                }
            }
            sent_chunks += chunks;
            accepted += bytes;
            if accepted >= PIECE {
                (accepted, deadline) = (0, Instant::now() + stall);
            }
        }
        Ok(())
    }

    /// Finishes the stream after `length` bytes of body, and waits until the viewer has received
    /// them.
    async fn finish(&mut self, length: u64) -> Result<(), SendError> {
        self.seek_guard = None;
        // Send and receive windows hold many pieces, so much of the body may still be in flight.
        let pieces_in_flight = length.min(self.shared.config.send_window) / u64::from(PIECE_LEN);
        let pieces_in_flight = u32::try_from(pieces_in_flight).unwrap_or(u32::MAX).max(1);
        let stall = self.shared.config.stall_timeout.saturating_mul(pieces_in_flight);
        let send = self.send.as_mut().ok_or(SendError::Internal)?;
        let ending = async {
            send.finish().await?;
            Ok::<_, PeerGone>(send.ended().await)
        };
        let ended = self.viewer.unless_stalled(stall, PIECE_LEN.into(), ending).await;
        match ended.ok_or(SendError::Slow)?? {
            StreamEnd::Acknowledged => {
                let path = send.path().label();
                let Metrics { bytes_served_total, bytes_served_by_way_total, .. } =
                    &self.shared.metrics;
                bytes_served_total.inc_by(length);
                bytes_served_by_way_total.with_label_values(&[path]).inc_by(length);
                self.send = None;
                self.log_end(End::Complete);
                Ok(())
            }
            StreamEnd::Gone => Err(SendError::Gone),
            StreamEnd::Impossible => Err(SendError::Internal),
        }
    }
}

impl Drop for ResponseStream {
    fn drop(&mut self) {
        // Not finished: aborted by the drain or by a panic.
        if self.shared.aborted.is_cancelled() {
            self.log_end(End::Failed(Refusal::ShuttingDown));
        }
        let drained = self.shared.draining.is_cancelled();
        self.reset(if drained { Code::ShuttingDown } else { Code::Internal });
    }
}

/// Cost of a body from `source` whose first bytes are sent `waited` after the request. For `queued`
/// of that time the data was ready and waited for its turn.
fn cost(source: Option<ServedFrom>, waited: Duration, queued: Duration) -> Cost {
    source.map_or(Cost::UNKNOWN, |source| {
        let mut spent = time_breakdown(source, waited.saturating_sub(queued));
        spent.queue_us = spent.queue_us.saturating_add(micros(queued));
        Cost::of(spent)
    })
}

/// Attributes the time until a blob was available to the queue, the disk or upstream.
pub(super) fn time_breakdown(source: ServedFrom, took: Duration) -> TimeSpent {
    let took = micros(took);
    match source {
        ServedFrom::Memory => TimeSpent { queue_us: took, ..TimeSpent::default() },
        ServedFrom::Disk => TimeSpent { disk_us: took, ..TimeSpent::default() },
        ServedFrom::Upstream => TimeSpent { upstream_us: took, ..TimeSpent::default() },
    }
}

/// Converts to microseconds, saturating at the header's maximum.
fn micros(took: Duration) -> u32 {
    u32::try_from(took.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_includes_the_wait_for_a_turn() {
        let ms = Duration::from_millis;
        let spent_on = |source| cost(Some(source), ms(5), ms(2)).spent().unwrap();
        let none = TimeSpent::default();
        assert_eq!(spent_on(ServedFrom::Disk), TimeSpent { queue_us: 2000, disk_us: 3000, ..none });
        assert_eq!(
            spent_on(ServedFrom::Upstream),
            TimeSpent { queue_us: 2000, upstream_us: 3000, ..none }
        );
        assert_eq!(spent_on(ServedFrom::Memory), TimeSpent { queue_us: 5000, ..none });
        assert_eq!(cost(None, ms(5), ms(2)), Cost::UNKNOWN);
        assert_eq!(micros(Duration::MAX), u32::MAX);
    }
}
