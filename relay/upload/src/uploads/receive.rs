//! Reads the bodies of requests into the spool.

use std::{
    fs::File,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use nsn_base::{
    address::SourcePrefix,
    clock::unix_ms,
    sync::lock,
    token_bucket::{TokenBucket, TokenRate},
};
use tokio::time::{sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::{Upload, Uploads};
use crate::{Error, Record};

/// Bytes that are written at once, and the time in which an address has to send as many.
const PIECE: usize = 64 << 10;
const PIECE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 30 });

/// Bytes after which a long request saves its offset.
pub(super) const CHECKPOINT: u64 = 8 << 20;

/// Bytes for a token of the rate limit, and the tokens of a burst.
const TOKEN_BYTES: usize = 1 << 10;
const BURST: u32 = 256;

/// The body of a request. Nothing is read of one that is refused.
pub struct Body {
    /// Address of the client.
    pub client: IpAddr,
    /// Its length, if the request states it.
    pub len: Option<u64>,
    /// Its bytes.
    pub chunks: BoxStream<'static, Result<Bytes, Error>>,
}

/// A group of bodies with its own limits, so that the clients of a gateway cannot keep invited ones out.
///
/// A body is read at once or refused. One that waited would fill the flow-control window of its HTTP/2 connection,
/// and so stop the bodies that it waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pool {
    /// The bodies of invitations. Each holds a piece or an attachment in memory.
    Invitations,
    /// The bodies of registered contents. Each holds a manifest and a shard in memory.
    Gateway,
}

impl Pool {
    /// Maximum number of bodies that are read at a time.
    fn max_bodies(self) -> usize {
        match self {
            Self::Invitations => 128,
            Self::Gateway => 16,
        }
    }

    /// Maximum number of those from one address. Uppy sends 20 files at a time.
    fn max_bodies_per_source(self) -> usize {
        match self {
            Self::Invitations => 32,
            Self::Gateway => 4,
        }
    }
}

/// The limits that all bodies share.
pub(super) struct Bodies {
    running: Mutex<Vec<Arc<Running>>>,
    rate: TokenRate,
    tokens: Mutex<TokenBucket>,
}

/// A body that is being read.
struct Running {
    pool: Pool,
    source: SourcePrefix,
    /// Bytes received by all bodies of this pool and source. The counter wraps around.
    source_bytes: Arc<AtomicUsize>,
    /// The key of its request; empty for a manifest.
    key: String,
    superseded: CancellationToken,
}

impl Bodies {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        let tokens = u32::try_from(bytes_per_second / TOKEN_BYTES as u64).unwrap_or(u32::MAX);
        Self {
            running: Mutex::default(),
            rate: TokenRate::per_second(tokens, BURST),
            tokens: Mutex::default(),
        }
    }

    /// Admits an invitation's body of at most `max_len` bytes.
    pub(super) fn admit(
        &self,
        key: &str,
        body: Body,
        max_len: u64,
        superseded: CancellationToken,
    ) -> Result<Reader<'_>, Error> {
        self.admit_to(Pool::Invitations, key, body, max_len, superseded)
    }

    /// Admits a body of at most `max_len` bytes to a pool.
    pub(super) fn admit_to(
        &self,
        pool: Pool,
        key: &str,
        body: Body,
        max_len: u64,
        superseded: CancellationToken,
    ) -> Result<Reader<'_>, Error> {
        if body.len.is_some_and(|len| len > max_len) {
            return Err(Error::TooLarge(max_len));
        }

        let source = SourcePrefix::from_ip(body.client);
        let mut running = lock(&self.running);
        let in_pool = || running.iter().filter(|it| it.pool == pool);
        let of_source = || in_pool().filter(|it| it.source == source);
        if of_source().count() >= pool.max_bodies_per_source() {
            return Err(Error::Busy("too many uploads come from this address at once"));
        }
        if in_pool().count() >= pool.max_bodies() {
            return Err(Error::Busy("the node receives too many uploads at once"));
        }

        let source_bytes =
            of_source().next().map(|it| Arc::clone(&it.source_bytes)).unwrap_or_default();
        let place =
            Arc::new(Running { pool, source, source_bytes, key: key.to_owned(), superseded });
        running.push(Arc::clone(&place));
        Ok(Reader { bodies: self, body, place, max_len, received: 0 })
    }

    /// Ends the request with this key.
    pub(super) fn interrupt(&self, key: &str) {
        lock(&self.running).iter().filter(|it| it.key == key).for_each(|it| it.superseded.cancel());
    }

    /// Takes the tokens for some bytes, and returns when the next ones may be read.
    fn pace(&self, bytes: usize, now: Instant) -> Instant {
        let mut tokens = lock(&self.tokens);
        tokens.take(self.rate, bytes.div_ceil(TOKEN_BYTES).try_into().unwrap_or(u32::MAX), now);
        tokens.ready_at(self.rate, 1, now)
    }
}

/// A body that has a place among the [`Bodies`] until it is dropped.
pub(super) struct Reader<'a> {
    bodies: &'a Bodies,
    body: Body,
    place: Arc<Running>,
    max_len: u64,
    received: u64,
}

impl Reader<'_> {
    /// Appends a piece to `buffer`, and returns whether more may follow. What came before an error is there too.
    pub(super) async fn read_piece(&mut self, buffer: &mut Vec<u8>) -> Result<bool, Error> {
        let superseded = self.place.superseded.clone();
        let reading = async {
            let start = buffer.len();
            let filled = self.fill_in_time(buffer, start + PIECE).await;
            let now = Instant::now();
            let ready_at = self.bodies.pace(buffer.len() - start, now);
            // Even a timer that is due takes a millisecond.
            if ready_at > now {
                sleep_until(ready_at.into()).await;
            }
            filled
        };
        superseded.run_until_cancelled(reading).await.unwrap_or(Err(Error::Superseded))
    }

    pub(super) async fn read_all(&mut self) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while self.read_piece(&mut bytes).await? {}
        Ok(bytes)
    }

    /// Fills `buffer` up to `len` bytes, unless the client is too slow. The bodies of one address share an uplink, so
    /// the timeout starts again if they have brought a piece together, at most once for each body that it may have.
    async fn fill_in_time(&mut self, buffer: &mut Vec<u8>, len: usize) -> Result<bool, Error> {
        for _ in 0..self.place.pool.max_bodies_per_source() {
            let before = self.place.source_bytes.load(Relaxed);
            if let Ok(filled) = timeout(PIECE_TIMEOUT, self.fill(buffer, len)).await {
                return filled;
            }
            if self.place.source_bytes.load(Relaxed).wrapping_sub(before) < PIECE {
                break;
            }
        }
        Err(Error::Interrupted)
    }

    async fn fill(&mut self, buffer: &mut Vec<u8>, len: usize) -> Result<bool, Error> {
        while buffer.len() < len {
            let Some(chunk) = self.body.chunks.next().await.transpose()? else { return Ok(false) };
            self.place.source_bytes.fetch_add(chunk.len(), Relaxed);
            self.received += chunk.len() as u64;
            if self.received > self.max_len {
                return Err(Error::TooLarge(self.max_len));
            }
            buffer.extend_from_slice(&chunk);
        }
        Ok(true)
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        lock(&self.bodies.running).retain(|it| !Arc::ptr_eq(it, &self.place));
    }
}

impl Uploads {
    /// Ends the running request of an upload, and returns the state from which the next one goes on.
    pub async fn resume(&self, key: &str) -> Result<Record, Error> {
        let upload = self.find(key).await?;
        if upload.record().registered.is_some() {
            self.bodies.interrupt(key);
        } else if !upload.record().is_complete() {
            upload.take_turn().await?;
        }
        Ok(upload.record())
    }

    /// Appends a body at `offset`. What has arrived before an error is kept.
    pub async fn append(&self, key: &str, offset: u64, body: Body) -> Result<Record, Error> {
        let upload = self.find(key).await?;
        if upload.record().registered.is_some() {
            return self.append_shards(&upload, key, offset, body).await;
        }

        // A complete upload is being stored, which may take minutes.
        let turn = match upload.record().is_complete() {
            true => None,
            false => Some(upload.take_turn().await?),
        };

        let record = upload.record();
        if offset != record.offset {
            return Err(Error::Offset(record.offset));
        }
        let Some(turn) = turn.filter(|_| !record.is_complete()) else { return Ok(record) };

        let mut reader =
            self.bodies.admit(key, body, record.len - offset, turn.superseded.clone())?;
        let file = self.spool.open_data(&upload.id).await?;
        let mut end = offset;
        loop {
            let mut piece = Vec::with_capacity(PIECE);
            let has_more = reader.read_piece(&mut piece).await;
            let len = piece.len() as u64;
            self.spool.write_data(&file, end, piece).await?;
            end += len;

            let unsaved = end - upload.record.borrow().offset;
            if unsaved >= CHECKPOINT || (unsaved > 0 && has_more != Ok(true)) {
                self.checkpoint(&upload, &file, end).await?;
            }
            if !has_more? {
                return Ok(upload.record());
            }
        }
    }

    /// Makes the bytes up to `offset` durable, and then the record that says so.
    pub(super) async fn checkpoint(
        &self,
        upload: &Upload,
        file: &Arc<File>,
        offset: u64,
    ) -> Result<(), Error> {
        self.spool.sync_data(file).await?;

        let mut record = upload.record();
        record.advance(offset, unix_ms());
        self.save(upload, record).await?;

        if upload.record.borrow().is_complete() {
            self.completed.notify_one();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    #[test]
    fn each_pool_is_limited_by_address_and_in_all() {
        let bodies = Bodies::new(1 << 20);
        let admit = |pool, host: u8| {
            let client = [203, 0, 113, host].into();
            let body = Body { client, len: None, chunks: stream::pending().boxed() };
            bodies.admit_to(pool, "", body, 1, CancellationToken::new())
        };

        let mut readers = Vec::new();
        for (pool, per_address) in [(Pool::Gateway, 4), (Pool::Invitations, 32)] {
            for host in 0..4 {
                readers.extend((0..per_address).map(|_| admit(pool, host).unwrap()));
                assert!(matches!(admit(pool, host), Err(Error::Busy(_))));
            }
            assert!(matches!(admit(pool, 4), Err(Error::Busy(_))));

            readers.pop();
            readers.push(admit(pool, 4).unwrap());
        }
    }
}
