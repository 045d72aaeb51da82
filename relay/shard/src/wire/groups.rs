//! The client side of verified bodies: yields each 16 KiB group once it is verified.

use super::{
    Activity, Code, Encoding, ExchangeError, ExchangeTimeouts, Priority, Request, RequestTransport,
    Response, ResponseReader, ServedFrom, send_request,
    verified::{Decoder, Group, GroupError, GroupSpan, Node, Step},
};
use crate::content::BlobId;
use bytes::{Bytes, BytesMut};
use iroh_io::AsyncStreamReader;
use std::{io, time::Duration};

/// Pieces that are taken from the stream at once. A piece is the data of one packet.
const MAX_PIECES: usize = 32;

/// Requests the groups that contain `range` of a blob; `None` requests all.
///
/// # Errors
/// See [`ExchangeError`]. If the header's length does not match the body that its total implies,
/// the error is [`ExchangeError::Promise`].
pub async fn get_groups<C: RequestTransport>(
    transport: &C,
    id: BlobId,
    range: Option<(u64, u64)>,
    fill: bool,
    timeouts: ExchangeTimeouts,
) -> Result<Groups, ExchangeError> {
    get_groups_with_priority(transport, Priority::Play, id, range, fill, timeouts).await
}

/// Like [`get_groups`], with a priority. It is sent only if it is not [`Priority::Play`].
pub async fn get_groups_with_priority<C: RequestTransport>(
    transport: &C,
    priority: Priority,
    id: BlobId,
    range: Option<(u64, u64)>,
    fill: bool,
    timeouts: ExchangeTimeouts,
) -> Result<Groups, ExchangeError> {
    let encoding = Encoding::Verified;
    let request = match priority {
        Priority::Play => Request::Get { id, range, encoding, fill },
        priority => Request::GetAs { priority, id, range, encoding, fill },
    };
    let (header, stream) = send_request(transport, &request, timeouts).await?.into_parts();
    let Response { length, total, source, .. } = header;
    let span = u32::try_from(total)
        .ok()
        .and_then(|total| GroupSpan::covering(total, range))
        .filter(|span| span.encoded_len() == length)
        .ok_or(ExchangeError::Promise { length, total })?;
    let body = BodyReader::new(stream, transport.activity(), timeouts.stall, length);
    Ok(Groups { id, span, source, decoder: Decoder::new(id, &span, body) })
}

/// The groups of a response that were not read yet.
pub struct Groups {
    id: BlobId,
    span: GroupSpan,
    source: Option<ServedFrom>,
    decoder: Decoder<BodyReader>,
}

impl Groups {
    /// The requested groups and the length of the blob. The length is only the server's claim until
    /// the blob's last group was returned.
    pub fn span(&self) -> GroupSpan {
        self.span
    }

    /// Where the server read the blob from, as it states.
    pub fn source(&self) -> Option<ServedFrom> {
        self.source
    }

    /// Reads the next group and returns it with the remaining ones; `None` once all have arrived
    /// and the body has ended.
    ///
    /// # Errors
    /// See [`ExchangeError`]. Nothing follows an error.
    pub async fn next(self) -> Result<Option<(Group, Self)>, ExchangeError> {
        Ok(self.next_with_nodes().await?.map(|(group, _, rest)| (group, rest)))
    }

    /// Like [`Self::next`], with the hash nodes that precede the group. They allow the received
    /// groups to be encoded again.
    pub async fn next_with_nodes(self) -> Result<Option<(Group, Vec<Node>, Self)>, ExchangeError> {
        let Self { id, span, source, decoder } = self;
        match decoder.next().await {
            Ok(Step::Group(group, nodes, decoder)) => {
                Ok(Some((group, nodes, Self { id, span, source, decoder })))
            }
            Ok(Step::Done(body)) => body.finish().await.map(|()| None),
            Err((GroupError::Wrong { group }, mut body)) => {
                body.stream.stop(Code::BadRequest);
                Err(ExchangeError::WrongGroup { id, group })
            }
            Err((GroupError::Read, body)) => Err(body.failure()),
        }
    }

    /// Reads all requested groups into one buffer of at most 16 MiB.
    ///
    /// # Errors
    /// See [`ExchangeError`].
    pub async fn all(self) -> Result<Bytes, ExchangeError> {
        let capacity = usize::try_from(self.span.bytes()).unwrap_or(usize::MAX);
        let mut bytes = BytesMut::with_capacity(capacity);
        let mut groups = self;
        while let Some((group, rest)) = groups.next().await? {
            bytes.extend_from_slice(&group.bytes);
            groups = rest;
        }
        Ok(bytes.freeze())
    }
}

/// Adapts a response body for the decoder. Keeps the cause of a failure, which an [`io::Error`]
/// cannot carry.
struct BodyReader {
    stream: ResponseReader,
    activity: Activity,
    /// Timeout between two reads.
    stall: Duration,
    /// Announced length of the body.
    length: u64,
    /// Bytes received so far.
    received: u64,
    /// The pieces received last. Those at `next..end` were not returned yet.
    pieces: Box<[Bytes]>,
    next: usize,
    end: usize,
    error: Option<ExchangeError>,
}

impl BodyReader {
    fn new(stream: ResponseReader, activity: Activity, stall: Duration, length: u64) -> Self {
        let pieces = vec![Bytes::new(); MAX_PIECES].into();
        Self { stream, activity, stall, length, received: 0, pieces, next: 0, end: 0, error: None }
    }

    /// Reads the next available bytes, at most `max`; `None` at the end of the stream.
    async fn piece(&mut self, max: usize) -> Result<Option<Bytes>, ExchangeError> {
        while self.next >= self.end {
            let read = self.stream.chunks(&mut self.pieces);
            let received = self
                .activity
                .unless_silent(self.stall, read)
                .await?
                .map_err(ExchangeError::from_read)?;
            let Some(count) = received else { return Ok(None) };
            let bytes: usize = self.pieces.iter().take(count).map(Bytes::len).sum();
            self.activity.count(bytes);
            self.received = self.received.saturating_add(u64::try_from(bytes).unwrap_or(u64::MAX));
            (self.next, self.end) = (0, count);
        }
        let Some(piece) = self.pieces.get_mut(self.next) else { return Ok(None) };
        let part = piece.split_to(piece.len().min(max));
        if piece.is_empty() {
            self.next += 1;
        }
        Ok(Some(part))
    }

    /// The error that stopped the decoder.
    fn failure(self) -> ExchangeError {
        let Self { length, received, .. } = self;
        self.error.unwrap_or(ExchangeError::TooLittle { expected: length, got: received })
    }

    /// Checks that the body ends here.
    async fn finish(mut self) -> Result<(), ExchangeError> {
        match self.piece(1).await? {
            None => Ok(()),
            Some(_) => {
                self.stream.stop(Code::BadRequest);
                Err(ExchangeError::TooMuch(self.length))
            }
        }
    }
}

impl AsyncStreamReader for BodyReader {
    async fn read_bytes(&mut self, len: usize) -> io::Result<Bytes> {
        let mut bytes = BytesMut::new();
        while bytes.len() < len {
            match self.piece(len - bytes.len()).await {
                Ok(None) => break,
                // Data that arrives in one piece is not copied.
                Ok(Some(piece)) if bytes.is_empty() && piece.len() == len => return Ok(piece),
                Ok(Some(piece)) => {
                    bytes.reserve(len - bytes.len());
                    bytes.extend_from_slice(&piece);
                }
                Err(error) => {
                    self.error = Some(error);
                    return Err(io::ErrorKind::Other.into());
                }
            }
        }
        Ok(bytes.freeze())
    }

    async fn read<const L: usize>(&mut self) -> io::Result<[u8; L]> {
        let bytes = self.read_bytes(L).await?;
        bytes.first_chunk().copied().ok_or(io::ErrorKind::UnexpectedEof.into())
    }
}
