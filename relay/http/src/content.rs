//! A content as one sequence of bytes: maps offsets to shards, and reads a range of them.

use bytes::Bytes;
use nsn_media::Table;
use nsn_relay::{
    BlobId, Manifest,
    content::manifest::ManifestError,
    gateway::{BlobBody, GatewayClient, GatewayRequest, Refused},
    wire::{Encoding, Priority, ServedFrom},
};
use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::OnceCell, time::sleep};
use tokio_util::task::AbortOnDropHandle;

/// Where each shard of a content begins.
#[derive(Debug)]
pub(crate) struct ContentIndex {
    media_type: String,
    /// Ids with the offset of the byte after each shard, in order; never empty.
    shards: Vec<(BlobId, u64)>,
    /// Once it was read: the table of a film file, if it is valid.
    table: OnceCell<Option<Table>>,
}

/// A part of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardPart {
    id: BlobId,
    range: Range<u64>,
}

impl ContentIndex {
    /// Reads the manifest of a content.
    pub(crate) fn from_manifest(blob: &[u8]) -> Result<Self, ManifestError> {
        let manifest = Manifest::decode(blob)?;
        let shards = manifest
            .spans()
            .map(|span| (span.part.id.into(), span.offset.saturating_add(span.part.len.into())))
            .collect();
        Ok(Self { media_type: manifest.media_type().to_owned(), shards, table: OnceCell::new() })
    }

    /// Media type that the publisher chose.
    pub(crate) fn media_type(&self) -> &str {
        &self.media_type
    }

    /// Length of the content in bytes, at least 1.
    pub(crate) fn total(&self) -> u64 {
        self.shards.last().map_or(0, |(_, end)| *end)
    }

    /// Approximate memory in bytes.
    pub(crate) fn size(&self) -> usize {
        // A parsed table takes up to ten times its length.
        let table = Table::position(&self.media_type, self.total())
            .map_or(0, |it| 10 * (it.end - it.start));
        self.shards.len() * size_of::<(BlobId, u64)>() + usize::try_from(table).unwrap_or(0) + 200
    }

    /// The names of the parts, if this is a film file.
    pub(crate) async fn table(
        self: &Arc<Self>,
        client: &GatewayClient,
        fill: bool,
    ) -> Result<Option<&Table>, ReadError> {
        let Some(range) = Table::position(&self.media_type, self.total()) else { return Ok(None) };
        let read = async || {
            let mut reader = ContentReader::new(
                Arc::clone(self),
                client.clone(),
                vec![range],
                Priority::Play,
                fill,
            );
            let mut json = Vec::new();
            while let Some(piece) = reader.next_piece().await? {
                json.extend(piece);
            }
            Ok::<_, ReadError>(Table::decode(&json, self.total()))
        };
        Ok(self.table.get_or_try_init(read).await?.as_ref())
    }

    /// The part of a shard that holds the beginning of `range`; `None` if it is empty or beyond the
    /// end.
    pub(crate) fn first_part(&self, range: &Range<u64>) -> Option<ShardPart> {
        let index = self.shards.partition_point(|(_, end)| *end <= range.start);
        let (id, end) = *self.shards.get(index).filter(|_| !range.is_empty())?;
        let begin = index.checked_sub(1).and_then(|before| self.shards.get(before));
        let begin = begin.map_or(0, |(_, end)| *end);
        Some(ShardPart { id, range: range.start - begin..end.min(range.end) - begin })
    }

    /// The shards that a range touches.
    pub(crate) fn shards_of(&self, range: &Range<u64>) -> impl Iterator<Item = BlobId> + '_ {
        let first = self.shards.partition_point(|(_, end)| *end <= range.start);
        let last = self.shards.partition_point(|(_, end)| *end < range.end);
        self.shards.iter().skip(first).take((last + 1).saturating_sub(first)).map(|(id, _)| *id)
    }
}

/// Bytes before the end of a shard at which the next one is looked up: a second of a film at 1 Mbit/s.
/// If it was earlier, each of many players would hold two shards.
const LOOK_AHEAD: u64 = 128 * 1024;

/// Time for which a shard in the middle of a film is asked for while the service is busy.
const MAX_BUSY: Duration = Duration::from_secs(10);

/// Reads ranges of a content, one shard after the other. Near the end of one, the next is looked up.
pub(crate) struct ContentReader {
    index: Arc<ContentIndex>,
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
    /// The lookup task failed.
    #[error("internal error")]
    Internal,
}

impl ContentReader {
    /// Starts to read `ranges`, which must be within the content. `priority` is that of the first
    /// shard; the following ones are played.
    pub(crate) fn new(
        index: Arc<ContentIndex>,
        client: GatewayClient,
        ranges: Vec<Range<u64>>,
        priority: Priority,
        fill: bool,
    ) -> Self {
        let mut reader = Self {
            index,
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
        let Some(part) = self.index.first_part(rest) else { return };
        rest.start += part.range.end - part.range.start;
        let (client, fill) = (self.client.clone(), self.fill);
        let range = Some((part.range.start, part.range.end));
        let request =
            GatewayRequest { id: part.id, range, encoding: Encoding::Raw, priority, fill };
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

#[cfg(test)]
mod tests {
    use super::*;
    use nsn_media::Table;
    use nsn_relay::{ShardId, content::manifest::ShardEntry};
    use proptest::prelude::*;

    fn index(lens: &[u32]) -> ContentIndex {
        let shard = |(at, len): (usize, &u32)| ShardEntry {
            id: ShardId(BlobId([u8::try_from(at).unwrap(); 32])),
            len: *len,
        };
        let shards = lens.iter().enumerate().map(shard).collect();
        let manifest = Manifest::new("video/mp4", shards).unwrap();
        ContentIndex::from_manifest(&manifest.encode()).unwrap()
    }

    proptest! {
        #[test]
        fn parts_cover_a_range_exactly(
            lens in prop::collection::vec(1u32..50, 1..20),
            first: prop::sample::Index,
            len in 1u64..200,
        ) {
            let index = index(&lens);
            let total: u64 = lens.iter().map(|len| u64::from(*len)).sum();
            prop_assert_eq!(index.total(), total);
            let start = u64::try_from(first.index(usize::try_from(total).unwrap())).unwrap();
            let range = start..(start + len).min(total);
            // Each byte as its shard and the position in it.
            let expected: Vec<_> = lens
                .iter()
                .enumerate()
                .flat_map(|(at, len)| (0..u64::from(*len)).map(move |byte| (at, byte)))
                .skip(usize::try_from(start).unwrap())
                .take(usize::try_from(range.end - start).unwrap())
                .collect();
            let (mut found, mut touched, mut rest) = (Vec::new(), Vec::new(), range.clone());
            while let Some(part) = index.first_part(&rest) {
                rest.start += part.range.end - part.range.start;
                touched.push(part.id);
                found.extend(part.range.map(|byte| (usize::from(part.id.0[0]), byte)));
            }
            prop_assert_eq!(found, expected);
            prop_assert_eq!(index.shards_of(&range).collect::<Vec<_>>(), touched);
        }
    }
}
