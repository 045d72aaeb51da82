//! Bodies that are read piece by piece, as fast as the client accepts them.

use crate::{
    access_log::LogEntry,
    client::{Client, socket::SendBuffer},
    content::{ContentReader, ReadError, SLOW_AFTER},
    response::ResponseBody,
};
use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use nsn_relay::{Refusal, gateway::BlobBody};
use std::{
    collections::VecDeque,
    pin::pin,
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Longest interval between attempts to free the memory of a slow client, whose shard may still be arriving.
const MAX_MEMORY_INTERVAL: Duration = Duration::from_millis(500);

/// Something that is read piece by piece.
pub(crate) trait Pieces: Send + 'static {
    fn next_piece(&mut self) -> impl Future<Output = Result<Option<Bytes>, ReadError>> + Send;

    /// Whether [`Self::leave_memory`] may have something to free.
    fn holds_memory(&self) -> bool;

    /// Frees the memory that can be freed until the next piece is read.
    fn leave_memory(&mut self) -> impl Future<Output = ()> + Send;
}

impl Pieces for ContentReader {
    async fn next_piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        Self::next_piece(self).await
    }

    fn holds_memory(&self) -> bool {
        Self::holds_memory(self)
    }

    async fn leave_memory(&mut self) {
        Self::leave_memory(self).await
    }
}

/// Reads blobs one after the other.
pub(crate) struct BlobReader {
    bodies: VecDeque<BlobBody>,
    /// Pieces to be sent, the last first.
    pieces: Vec<Bytes>,
}

impl BlobReader {
    pub(crate) fn new(bodies: VecDeque<BlobBody>) -> Self {
        Self { bodies, pieces: Vec::new() }
    }
}

impl Pieces for BlobReader {
    async fn next_piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        loop {
            if let Some(piece) = self.pieces.pop() {
                return Ok(Some(piece));
            }
            let Some(body) = self.bodies.front_mut() else { return Ok(None) };
            match body.next().await.map_err(ReadError::Refused)? {
                Some(mut pieces) => {
                    pieces.reverse();
                    self.pieces = pieces;
                }
                None => drop(self.bodies.pop_front()),
            }
        }
    }

    fn holds_memory(&self) -> bool {
        self.bodies.iter().any(BlobBody::holds_memory)
    }

    async fn leave_memory(&mut self) {
        for body in &mut self.bodies {
            body.leave_memory().await;
        }
    }
}

/// A reader that fails when the shard service ends, instead of waiting for it for ever.
struct Abortable<R> {
    reader: R,
    client: Client,
    length: Option<u64>,
    draining: CancellationToken,
}

impl<R: Pieces> Pieces for Abortable<R> {
    async fn next_piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        if self.draining.is_cancelled() && self.client.leaves_at_drain(self.length) {
            return Err(ReadError::Refused(self.client.gateway.refuse(Refusal::ShuttingDown)));
        }
        let reading = pin!(self.reader.next_piece());
        let piece =
            self.client.gateway.unless_aborted(reading).await.map_err(ReadError::Refused)?;
        if let Err(ReadError::Refused(refused)) = &piece {
            self.client.gateway.count_broken(refused.refusal);
        }
        piece
    }

    fn holds_memory(&self) -> bool {
        self.reader.holds_memory()
    }

    async fn leave_memory(&mut self) {
        self.reader.leave_memory().await
    }
}

/// Waits until the client accepts another piece, and frees the reader's memory if that takes long.
async fn wait_for_client(send_buffer: &SendBuffer, reader: &mut impl Pieces) {
    let mut room = pin!(send_buffer.has_room());
    let mut pause = SLOW_AFTER;
    // The timer runs only while memory can be freed, since a wake-up costs nearly as much as sending a piece.
    while reader.holds_memory() {
        if timeout(pause, room.as_mut()).await.is_ok() {
            return;
        }
        reader.leave_memory().await;
        pause = MAX_MEMORY_INTERVAL.min(2 * pause);
    }
    room.await;
}

/// A body of `length` bytes, or an endless one. Each piece is read when the client's connection has room for it.
pub(crate) fn streamed(
    reader: impl Pieces,
    length: Option<u64>,
    client: &Client,
    entry: LogEntry,
) -> ResponseBody {
    entry.set_length(length.unwrap_or(u64::MAX));
    let guard = client.stall_watch.response(client.stall_timeout);
    let draining = client.gateway.draining();
    let reader = Abortable { reader, client: client.clone(), length, draining };
    let state = (reader, client.send_buffer.clone(), guard, entry);
    let frames =
        stream::try_unfold(state, move |(mut reader, send_buffer, mut guard, entry)| async move {
            wait_for_client(&send_buffer, &mut reader).await;
            guard.accepted();
            let piece = reader.next_piece().await.inspect_err(|error| entry.set_error(error))?;
            let Some(piece) = piece else {
                // An endless body is complete when its reader ends.
                entry.set_length(length.unwrap_or(0));
                return Ok(None);
            };
            let bytes = u64::try_from(piece.len()).unwrap_or(u64::MAX);
            guard.sent(bytes, Instant::now());
            entry.add_bytes(bytes);
            Ok(Some((Frame::data(piece), (reader, send_buffer, guard, entry))))
        });
    BodyExt::boxed_unsync(StreamBody::new(frames))
}
