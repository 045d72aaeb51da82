//! The client side of a stream, used by viewers and by relays that fetch.
//!
//! [`send_request`] sends a request and reads the header; the resulting [`Answer`] yields only a
//! complete body of the announced length. [`get_blob`] requests a blob; the resulting
//! [`PendingBlob`] yields only bytes that match the id. [`get_groups`](super::get_groups) requests
//! a blob or a part of it so that every 16 KiB are verified as they arrive.

use super::{
    Activity, Busy, Code, Encoding, FrameError, ReadFrameError, Request, Response, ResponseReader,
    ServedFrom, StreamError, UnknownCode,
    close_reason::{busy_close, describe_loss},
    encode_frame, read_frame,
};
use crate::content::{BlobId, MAX_BLOB_LEN};
use bytes::Bytes;
use quinn::{Connection, ConnectionError, ReadError, VarInt, WriteError};
use std::{io, pin::pin, time::Duration};

/// Timeouts of a request. Both start again while the connection delivers other responses: see
/// [`Activity`].
#[derive(Clone, Copy, Debug)]
pub struct ExchangeTimeouts {
    /// Time until the header, from sending the request.
    pub header: Duration,
    /// Time between two reads of the body.
    pub stall: Duration,
}

/// Why a request yielded no verified data.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The connection was lost.
    #[error("connection lost: {}", describe_loss(.0))]
    Connection(#[source] ConnectionError),
    /// A stream of the overlay broke or could not be opened.
    #[error("overlay stream failed: {0}")]
    Overlay(io::ErrorKind),
    /// The server refused the request.
    #[error("request refused: {code}")]
    Refused {
        /// Reason of the refusal.
        code: Code,
        /// When and where to retry, with [`Code::Busy`].
        busy: Option<Busy>,
    },
    /// The server reset the stream with a known code.
    #[error("stream reset by the peer: {0}")]
    Reset(Code),
    /// The server reset the stream with an unknown code.
    #[error("stream reset by the peer: {0}")]
    ResetUnknown(UnknownCode),
    /// The header cannot be decoded.
    #[error("invalid response: {0}")]
    Malformed(#[from] FrameError),
    /// The header announces an impossible length, such as a blob above 16 MiB.
    #[error("invalid response: {length} bytes announced for a blob of {total}")]
    Promise {
        /// Announced length of the body.
        length: u64,
        /// Claimed length of the blob.
        total: u64,
    },
    /// The body ended early.
    #[error("response truncated after {got} of {expected} bytes")]
    TooLittle {
        /// Announced bytes.
        expected: u64,
        /// Received bytes.
        got: u64,
    },
    /// The body is longer than announced.
    #[error("response is longer than the announced {0} bytes")]
    TooMuch(u64),
    /// No data arrived within the timeout.
    #[error("timed out: no data received for {0:?}")]
    Stalled(Duration),
    /// The complete data does not match the id.
    #[error("hash mismatch for blob {0}")]
    WrongHash(BlobId),
    /// A group of a verified body, or a node above it, does not match the id.
    #[error("hash mismatch in group {group} of blob {id}")]
    WrongGroup {
        /// Id of the blob.
        id: BlobId,
        /// Index of the group, in units of 16 KiB.
        group: u32,
    },
}

impl From<ConnectionError> for ExchangeError {
    /// A connection that was closed because the service is busy counts as a refused request.
    fn from(error: ConnectionError) -> Self {
        match busy_close(&error) {
            Some(busy) => Self::Refused { code: Code::Busy, busy: Some(busy) },
            None => Self::Connection(error),
        }
    }
}

impl ExchangeError {
    /// Whether the connection is at fault, so that a retry on a new one may succeed.
    pub fn is_connection(&self) -> bool {
        matches!(self, Self::Connection(_) | Self::Overlay(_))
    }

    /// The error of a request whose response could not be read.
    pub fn from_read(error: StreamError) -> Self {
        match error {
            StreamError::Overlay(kind) => Self::Overlay(kind),
            StreamError::Reset(number) => Self::from_number(VarInt::from_u32(number.into())),
            StreamError::Quic(ReadError::ConnectionLost(error)) => error.into(),
            StreamError::Quic(ReadError::Reset(number)) => Self::from_number(number),
            // Cannot occur: a stream is read once, in order and without 0-RTT.
            StreamError::Quic(
                ReadError::ClosedStream
                | ReadError::IllegalOrderedRead
                | ReadError::ZeroRttRejected,
            ) => Self::Reset(Code::Internal),
        }
    }

    fn from_number(number: VarInt) -> Self {
        Code::try_from(number).map_or_else(Self::ResetUnknown, Self::Reset)
    }
}

/// Transport of requests to one service, each on its own stream.
pub trait RequestTransport: Sync {
    /// Opens a stream, sends a request on it, and returns the reader of the response.
    ///
    /// # Errors
    /// See [`ExchangeError`].
    fn send(
        &self,
        frame: &[u8],
    ) -> impl Future<Output = Result<ResponseReader, ExchangeError>> + Send;

    /// What arrives from the service over all streams.
    fn activity(&self) -> Activity {
        Activity::Unknown
    }
}

impl RequestTransport for Connection {
    async fn send(&self, frame: &[u8]) -> Result<ResponseReader, ExchangeError> {
        let (mut send, body) = self.open_bi().await?;
        match send.write_all(frame).await {
            // A server that refuses a request unread stops this side; its response contains the
            // reason.
            Ok(()) | Err(WriteError::Stopped(_) | WriteError::ClosedStream) => {}
            Err(WriteError::ConnectionLost(error)) => return Err(error.into()),
            Err(WriteError::ZeroRttRejected) => return Err(ExchangeError::Reset(Code::Internal)),
        }
        let _ = send.finish();
        Ok(body.into())
    }

    fn activity(&self) -> Activity {
        Activity::Quic(self.clone())
    }
}

/// A successful response: the header, and the body that follows it.
#[derive(Debug)]
pub struct Answer {
    header: Response,
    body: ResponseReader,
    activity: Activity,
}

/// Sends `request` on its own stream and reads the header of the response.
///
/// # Errors
/// Any code but [`Code::Ok`] is [`ExchangeError::Refused`].
pub async fn send_request<C: RequestTransport>(
    transport: &C,
    request: &Request,
    timeouts: ExchangeTimeouts,
) -> Result<Answer, ExchangeError> {
    let frame = encode_frame(request)?;
    let activity = transport.activity();
    let exchange = async {
        let mut body = transport.send(&frame).await?;
        match read_frame::<Response>(&mut body).await {
            Ok(header) => Ok(Answer { header, body, activity: activity.clone() }),
            Err(ReadFrameError::Frame(error)) => Err(error.into()),
            Err(ReadFrameError::Stream(error)) => Err(ExchangeError::from_read(error)),
        }
    };
    let answer = activity.unless_silent(timeouts.header, pin!(exchange)).await??;
    match answer.header.code {
        Code::Ok => Ok(answer),
        code => Err(ExchangeError::Refused { code, busy: answer.header.busy }),
    }
}

impl Answer {
    /// The header.
    pub fn header(&self) -> &Response {
        &self.header
    }

    /// Splits the response into the header and the unread body.
    pub fn into_parts(self) -> (Response, ResponseReader) {
        (self.header, self.body)
    }

    /// Reads the body, which must have exactly the announced length. `each` receives every piece as
    /// it arrives. Holds at most `limit` bytes.
    ///
    /// # Errors
    /// See [`ExchangeError`].
    pub async fn body(
        mut self,
        limit: u64,
        stall: Duration,
        mut each: impl FnMut(&[u8]),
    ) -> Result<Bytes, ExchangeError> {
        let Response { length, total, .. } = self.header;
        let capacity = usize::try_from(length)
            .ok()
            .filter(|_| length <= limit)
            .ok_or(ExchangeError::Promise { length, total })?;
        let mut body = Vec::with_capacity(capacity);
        loop {
            let piece = self
                .activity
                .unless_silent(stall, self.body.chunk(usize::MAX))
                .await?
                .map_err(ExchangeError::from_read)?;
            let Some(piece) = piece else { break };
            if body.len() + piece.len() > capacity {
                self.body.stop(Code::BadRequest);
                return Err(ExchangeError::TooMuch(length));
            }
            self.activity.count(piece.len());
            each(&piece);
            body.extend_from_slice(&piece);
        }
        if body.len() < capacity {
            let got = u64::try_from(body.len()).unwrap_or(length);
            return Err(ExchangeError::TooLittle { expected: length, got });
        }
        Ok(Bytes::from(body))
    }
}

/// Header of a whole blob with a valid length, and the body still to be read.
#[derive(Debug)]
pub struct PendingBlob {
    id: BlobId,
    len: u32,
    answer: Answer,
}

/// Requests a whole blob.
///
/// # Errors
/// See [`ExchangeError`].
pub async fn get_blob<C: RequestTransport>(
    transport: &C,
    id: BlobId,
    fill: bool,
    timeouts: ExchangeTimeouts,
) -> Result<PendingBlob, ExchangeError> {
    let request = Request::Get { id, range: None, encoding: Encoding::Raw, fill };
    PendingBlob::new(id, send_request(transport, &request, timeouts).await?)
}

impl PendingBlob {
    /// Takes an answer whose body should be the whole blob with this id.
    ///
    /// # Errors
    /// If its header promises something else.
    pub fn new(id: BlobId, answer: Answer) -> Result<Self, ExchangeError> {
        let Response { length, total, .. } = *answer.header();
        let len = u32::try_from(length)
            .ok()
            .filter(|len| length == total && (1..=MAX_BLOB_LEN).contains(len))
            .ok_or(ExchangeError::Promise { length, total })?;
        Ok(Self { id, len, answer })
    }

    /// Length of the blob in bytes, 1 to 16 MiB.
    pub fn size(&self) -> u32 {
        self.len
    }

    /// Where the server read the blob from, as it states.
    pub fn source(&self) -> Option<ServedFrom> {
        self.answer.header.source
    }

    /// Reads the blob and returns it only if it matches the id.
    ///
    /// # Errors
    /// See [`ExchangeError`].
    pub async fn verified(self, stall: Duration) -> Result<Bytes, ExchangeError> {
        let mut hasher = blake3::Hasher::new();
        let each = |piece: &[u8]| {
            hasher.update(piece);
        };
        let bytes = self.answer.body(u64::from(self.len), stall, each).await?;
        if *hasher.finalize().as_bytes() == self.id.0 {
            Ok(bytes)
        } else {
            Err(ExchangeError::WrongHash(self.id))
        }
    }
}
