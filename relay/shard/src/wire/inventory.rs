//! Questions about many contents. Long lists take several requests.

use super::{
    Code, ExchangeError, ExchangeTimeouts, MAX_HAS, Request, RequestTransport, send_request,
};
use crate::content::ContentId;
use codec::{Decode, Encode, Input};

/// The answer to [`Request::Kept`] for a content that is stored whole.
pub const WHOLE: u8 = u8::MAX;

/// Maximum number of contents in a [`StoredPage`].
pub const MAX_STORED: usize = 4 * MAX_HAS;

/// Maximum length of such a page in bytes. A content with the longest name takes 290.
const MAX_PAGE_LEN: u64 = 300 * MAX_STORED as u64;

/// The answer to [`Request::Stored`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode)]
pub struct StoredPage {
    /// At most [`MAX_STORED`].
    pub films: Vec<StoredFilm>,
    /// Where the next page begins; `None` at the end.
    pub next: Option<ContentId>,
    /// Uploads, publications and streams that have begun and are not stored yet. `None` from a service before version
    /// 0.5.0, whose page ends before this field, and which goes on taking films.
    pub unfinished: Option<u32>,
}

impl Decode for StoredPage {
    fn decode<I: Input>(input: &mut I) -> Result<Self, codec::Error> {
        let (films, next) = Decode::decode(input)?;
        let is_old = input.remaining_len()? == Some(0);
        let unfinished = if is_old { None } else { Decode::decode(input)? };
        Ok(Self { films, next, unfinished })
    }
}

/// The answer to [`Request::Verify`] for one content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Verification {
    /// The service has no whole copy that it serves.
    #[codec(index = 0)]
    Missing,
    /// The check is queued or running.
    #[codec(index = 1)]
    Pending,
    /// All blobs were read and are intact.
    #[codec(index = 2)]
    Passed,
}

/// A content in the origin of a node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredFilm {
    /// Its id. For an upload, that of the registered film that was made of it, if there is one.
    pub id: ContentId,
    /// Whether it was published or uploaded there, unlike a storage node's copy.
    pub is_published: bool,
    /// The name of its file.
    pub name: String,
}

/// A page of what a leaving node has stored; see [`Request::Stored`].
///
/// # Errors
/// See [`ExchangeError`]. Services before version 0.4.0 refuse it as a bad request.
pub async fn stored(
    transport: &impl RequestTransport,
    after: Option<ContentId>,
    timeouts: ExchangeTimeouts,
) -> Result<StoredPage, ExchangeError> {
    let response = send_request(transport, &Request::Stored { after }, timeouts).await?;
    let length = response.header().length;
    let body = response.body(MAX_PAGE_LEN, timeouts.stall, |_| {}).await?;

    let page = StoredPage::decode(&mut &*body).ok().filter(|it| it.films.len() <= MAX_STORED);
    page.ok_or(ExchangeError::Promise { length, total: MAX_PAGE_LEN })
}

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

/// Has a service verify its copies for a leaving node; see [`Request::Verify`].
///
/// # Errors
/// See [`ExchangeError`]. Services before version 0.5.0 refuse it as a bad request.
pub async fn verify(
    transport: &impl RequestTransport,
    leaving: [u8; 32],
    contents: &[ContentId],
    timeouts: ExchangeTimeouts,
) -> Result<Vec<Verification>, ExchangeError> {
    let request = |contents| Request::Verify { leaving, contents };
    let answers = ask(transport, contents, request, timeouts).await?;
    let decode = |byte| Verification::decode(&mut &[byte][..]).unwrap_or(Verification::Missing);
    Ok(answers.into_iter().map(decode).collect())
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

/// Whether each content is published at a service; see [`Request::Published`].
///
/// # Errors
/// See [`ExchangeError`].
pub async fn published(
    transport: &impl RequestTransport,
    contents: &[ContentId],
    timeouts: ExchangeTimeouts,
) -> Result<Vec<bool>, ExchangeError> {
    let answers =
        ask(transport, contents, |contents| Request::Published { contents }, timeouts).await?;
    Ok(answers.into_iter().map(|answer| answer != 0).collect())
}

/// Like [`published`], for one content. Services before version 0.3.0 do not
/// know that request, and are asked whether they store the content permanently.
///
/// # Errors
/// See [`ExchangeError`].
pub async fn is_published(
    transport: &impl RequestTransport,
    content: ContentId,
    timeouts: ExchangeTimeouts,
) -> Result<bool, ExchangeError> {
    match published(transport, &[content], timeouts).await {
        Err(ExchangeError::Refused { code: Code::BadRequest, .. }) => {
            Ok(kept(transport, &[content], timeouts).await? != [0])
        }
        answers => Ok(answers? == [true]),
    }
}

async fn ask<T: Clone>(
    transport: &impl RequestTransport,
    items: &[T],
    request: impl Fn(Vec<T>) -> Request,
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
