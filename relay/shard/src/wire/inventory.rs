//! Questions about many contents, each answered by one byte. Long lists take several requests.

use super::{
    Code, ExchangeError, ExchangeTimeouts, MAX_HAS, Request, RequestTransport, send_request,
};
use crate::content::ContentId;

/// The answer to [`Request::Kept`] for a content that is stored whole.
pub const WHOLE: u8 = u8::MAX;

/// How much of each content a service stores; see [`Request::Kept`].
///
/// # Errors
/// See [`ExchangeError`].
pub async fn kept(
    transport: &impl RequestTransport,
    contents: &[ContentId],
    timeouts: ExchangeTimeouts,
) -> Result<Vec<u8>, ExchangeError> {
    ask(transport, contents, |contents| Request::Kept { contents }, timeouts).await
}

/// Whether a service has known each registration to have a whole copy; see [`Request::WasWhole`].
///
/// # Errors
/// See [`ExchangeError`]. Services before version 0.3.0 refuse it as a bad request.
pub async fn was_whole(
    transport: &impl RequestTransport,
    numbers: &[u32],
    timeouts: ExchangeTimeouts,
) -> Result<Vec<bool>, ExchangeError> {
    let answers =
        ask(transport, numbers, |numbers| Request::WasWhole { numbers }, timeouts).await?;
    Ok(answers.into_iter().map(|answer| answer != 0).collect())
}

/// Whether a content is published at a service; see [`Request::Published`]. Services before version 0.3.0 do not
/// know that request, and are asked whether they store the content permanently.
///
/// # Errors
/// See [`ExchangeError`].
pub async fn is_published(
    transport: &impl RequestTransport,
    content: ContentId,
    timeouts: ExchangeTimeouts,
) -> Result<bool, ExchangeError> {
    let request = |contents| Request::Published { contents };
    let answers = match ask(transport, &[content], request, timeouts).await {
        Err(ExchangeError::Refused { code: Code::BadRequest, .. }) => {
            kept(transport, &[content], timeouts).await?
        }
        answers => answers?,
    };
    Ok(answers != [0])
}

async fn ask<T: Clone>(
    transport: &impl RequestTransport,
    items: &[T],
    request: fn(Vec<T>) -> Request,
    timeouts: ExchangeTimeouts,
) -> Result<Vec<u8>, ExchangeError> {
    let mut answers = Vec::with_capacity(items.len());
    for chunk in items.chunks(MAX_HAS) {
        let response = send_request(transport, &request(chunk.to_vec()), timeouts).await?;
        let total = chunk.len() as u64;
        let length = response.header().length;
        if length != total {
            return Err(ExchangeError::Promise { length, total });
        }
        answers.extend(response.body(total, timeouts.stall, |_| {}).await?);
    }
    Ok(answers)
}
