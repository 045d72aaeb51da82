//! A content as one sequence of bytes: reads ranges of it from its shards.

use bytes::Bytes;
use nsn_media::Table;
use nsn_relay::{
    ContentId, Manifest,
    gateway::{BlobBody, GatewayClient, GatewayRequest, Refused},
    store::films::Film,
    wire::{Encoding, Priority, ServedFrom},
};
use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// Reads the small things that a response depends on, under the limits of a client.
pub(crate) struct Reading {
    pub(crate) client: GatewayClient,
    pub(crate) priority: Priority,
    /// Whether what is not stored here is fetched.
    pub(crate) fill: bool,
}

impl Reading {
    /// A content from the index, or else from its manifest.
    pub(crate) async fn film(&self, id: ContentId) -> Result<Arc<Film>, ReadError> {
        let Self { client, priority, fill } = self;
        // For a denied content, the request below is refused.
        if let Some(film) = client.films().get(id)
            && !client.is_denied(id.into())
        {
            return Ok(film);
        }
        let (encoding, priority, fill) = (Encoding::Raw, *priority, *fill);
        let request = GatewayRequest { id: id.into(), range: None, encoding, priority, fill };
        let mut body = client.get(request).await.map_err(ReadError::Refused)?;
        let mut manifest = Vec::with_capacity(usize::try_from(body.total()).unwrap_or(0));
        while let Some(pieces) = body.next().await.map_err(ReadError::Refused)? {
            pieces.iter().for_each(|piece| manifest.extend_from_slice(piece));
        }
        Ok(client.films().learn(&Manifest::decode(&manifest).map_err(|_| ReadError::NotContent)?))
    }

    /// A range within a content.
    pub(crate) async fn bytes(
        &self,
        film: &Arc<Film>,
        range: Range<u64>,
    ) -> Result<Vec<u8>, ReadError> {
        let (film, client) = (Arc::clone(film), self.client.clone());
        let mut reader = ContentReader::new(film, client, vec![range], self.priority, self.fill);
        let mut bytes = Vec::new();
        while let Some(piece) = reader.next_piece().await? {
            bytes.extend(piece);
        }
        Ok(bytes)
    }

    /// The names of a content's parts. There are none unless it is a film file with a valid table.
    pub(crate) async fn table(&self, film: &Arc<Film>) -> Result<Table, ReadError> {
        let total = film.manifest.total_len();
        let range = Table::position(film.manifest.media_type(), total).unwrap_or_default();
        Ok(Table::decode(&self.bytes(film, range).await?, total).unwrap_or_default())
    }
}

/// Bytes before the end of a shard at which the next one is looked up: a second of a film at 1 Mbit/s.
/// If it was earlier, each of many players would hold two shards.
const LOOK_AHEAD: u64 = 128 * 1024;

/// Time for which a shard in the middle of a film is asked for while the service is busy.
const MAX_BUSY: Duration = Duration::from_secs(10);

/// Reads ranges of a content, one shard after the other. Near the end of one, the next is looked up.
pub(crate) struct ContentReader {
    film: Arc<Film>,
    client: GatewayClient,
    fill: bool,
    /// Bytes that no request covers yet.
    rest: Vec<Range<u64>>,
    current: Option<BlobBody>,
    /// Bytes of the current shard that were not read yet.
    rest_of_current: u64,
    next: Option<Lookup>,
    pieces: VecDeque<Bytes>,
}

/// Gets a shard in the middle of a film, whose player has some seconds in its buffer. If the service is
/// busy, this tries again, since the film would break off otherwise.
async fn get_patiently(
    client: &GatewayClient,
    request: GatewayRequest,
) -> Result<BlobBody, Refused> {
    let until = Instant::now() + MAX_BUSY;
    loop {
        let found = client.get(request).await;
        match found.as_ref().err().and_then(|refused| refused.retry_after) {
            Some(wait) if Instant::now() + wait < until && !client.draining().is_cancelled() => {
                sleep(wait).await;
            }
            _ => return found,
        }
    }
}

/// A running lookup of a shard, aborted when dropped.
type Lookup = AbortOnDropHandle<Result<BlobBody, Refused>>;

/// Why a range cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The shard service refused a shard.
    #[error("shard refused: {}", .0.refusal.label())]
    Refused(Refused),
    /// The blob is not the manifest of a content.
    #[error("no manifest")]
    NotContent,
    /// The lookup task failed.
    #[error("internal error")]
    Internal,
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
        let mut reader = Self {
            film,
            client,
            fill,
            rest: ranges,
            current: None,
            rest_of_current: 0,
            next: None,
            pieces: VecDeque::new(),
        };
        reader.look_up_next(priority);
        reader
    }

    fn look_up_next(&mut self, priority: Priority) {
        let Some(rest) = self.rest.iter_mut().find(|range| !range.is_empty()) else { return };
        let Some((id, part)) = self.film.parts(rest.clone()).next() else { return };
        rest.start += part.end - part.start;
        let (client, fill) = (self.client.clone(), self.fill);
        let range = Some((part.start, part.end));
        let request = GatewayRequest { id, range, encoding: Encoding::Raw, priority, fill };
        let is_ahead = self.current.is_some();
        self.next = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            if !is_ahead {
                return client.get(request).await;
            }
            let mut body = get_patiently(&client, request).await?;
            body.leave_memory().await;
            Ok(body)
        })));
    }

    /// Waits until the first shard is found, and returns where it was read from.
    pub(crate) async fn start(&mut self) -> Result<Option<ServedFrom>, ReadError> {
        if self.current.is_none()
            && let Some(lookup) = &mut self.next
        {
            let found = lookup.await;
            self.next = None;
            let found = found.map_err(|_| ReadError::Internal)?.map_err(ReadError::Refused)?;
            self.rest_of_current = found.length();
            self.current = Some(found);
        }
        Ok(self.current.as_ref().map(BlobBody::source))
    }

    /// The next bytes; `None` at the end of the range.
    pub(crate) async fn next_piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        loop {
            if let Some(piece) = self.pieces.pop_front() {
                return Ok(Some(piece));
            }
            if self.start().await?.is_none() {
                return Ok(None);
            }
            let Some(body) = &mut self.current else { return Ok(None) };
            match body.next().await.map_err(ReadError::Refused)? {
                Some(pieces) => {
                    let bytes = pieces.iter().map(Bytes::len).sum::<usize>();
                    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
                    self.rest_of_current = self.rest_of_current.saturating_sub(bytes);
                    self.pieces.extend(pieces);
                }
                None => self.current = None,
            }
            if self.next.is_none() && self.rest_of_current <= LOOK_AHEAD {
                self.look_up_next(Priority::Play);
            }
        }
    }

    /// Frees the memory of the current shard if it can be read from a file.
    pub(crate) async fn leave_memory(&mut self) {
        if let Some(body) = &mut self.current {
            body.leave_memory().await;
        }
    }
}
