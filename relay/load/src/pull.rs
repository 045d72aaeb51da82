//! A request whose body is counted and discarded.

use bytes::Bytes;
use nsn_shard::wire::{ExchangeError, ExchangeTimeouts, Request, Response, send_request};
use quinn::Connection;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Maximum number of chunks taken from a stream at once. Each packet is a chunk, and each call
/// takes a lock that the receiving task needs too.
const MAX_CHUNKS: usize = 64;

/// Timeouts of requests.
pub const TIMEOUTS: ExchangeTimeouts =
    ExchangeTimeouts { header: Duration::from_secs(20), stall: Duration::from_secs(10) };

/// Result of a request.
#[derive(Clone, Debug)]
pub struct FetchStats {
    /// Header of the response.
    pub header: Response,
    /// Time from the request to the first bytes of the body.
    pub first_byte: Duration,
    /// Time from the request to the end of the body.
    pub took: Duration,
}

/// Sends a request and reads the body as fast as it arrives. The body is neither stored nor
/// verified, so that the measurement covers the server.
///
/// # Errors
/// See [`ExchangeError`], also if the body's length differs from the header.
pub async fn fetch_and_discard(
    connection: &Connection,
    request: &Request,
) -> Result<FetchStats, ExchangeError> {
    let began = Instant::now();
    let (header, mut body) = send_request(connection, request, TIMEOUTS).await?.into_parts();
    let (mut got, mut first_byte) = (0u64, None);
    let mut pieces: [Bytes; MAX_CHUNKS] = std::array::from_fn(|_| Bytes::new());
    loop {
        let count = timeout(TIMEOUTS.stall, body.chunks(&mut pieces))
            .await
            .map_err(|_| ExchangeError::Stalled(TIMEOUTS.stall))?
            .map_err(ExchangeError::from_read)?;
        let Some(count) = count else { break };
        first_byte.get_or_insert_with(|| began.elapsed());
        let bytes: usize =
            pieces.iter_mut().take(count).map(|piece| std::mem::take(piece).len()).sum();
        got = got.saturating_add(u64::try_from(bytes).unwrap_or(u64::MAX));
    }
    if got != header.length {
        let expected = header.length;
        return Err(match got < expected {
            true => ExchangeError::TooLittle { expected, got },
            false => ExchangeError::TooMuch(expected),
        });
    }
    let took = began.elapsed();
    Ok(FetchStats { header, first_byte: first_byte.unwrap_or(took), took })
}
