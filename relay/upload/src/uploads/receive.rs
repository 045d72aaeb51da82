//! Reads the bodies of requests into the spool.

use std::{
    fs::File,
    net::IpAddr,
    sync::{Arc, Mutex},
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
use crate::{
    Error, Record,
    admission::check_disk,
    prepare,
    record::{POSTER, language_of},
};

/// Bytes that are written at once, and the time in which they have to arrive.
const PIECE: usize = 64 << 10;
const PIECE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 30 });

/// Bytes after which a long request saves its offset.
pub(super) const CHECKPOINT: u64 = 8 << 20;

/// Maximum number of bodies that are read at a time, and of those from one address.
const MAX_BODIES: usize = 16;
const MAX_BODIES_PER_SOURCE: usize = 4;

/// Bytes for a token of the rate limit, and the tokens of a burst.
const TOKEN_BYTES: usize = 1 << 10;
const BURST: u32 = 256;

/// Maximum number of an upload's attachments, and the bytes of each.
const MAX_ATTACHMENTS: usize = 8;
const MAX_ATTACHMENT_LEN: u64 = 1 << 20;

/// The body of a request. Nothing is read of one that is refused.
pub struct Body {
    /// Address of the client.
    pub client: IpAddr,
    /// Its length, if the request states it.
    pub len: Option<u64>,
    /// Its bytes.
    pub chunks: BoxStream<'static, Result<Bytes, Error>>,
}

/// The limits that all bodies share.
pub(super) struct Bodies {
    running: Mutex<Vec<Arc<Running>>>,
    rate: TokenRate,
    tokens: Mutex<TokenBucket>,
}

/// A body that is being read.
struct Running {
    source: SourcePrefix,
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

    /// Lets a body of at most `max_len` bytes in.
    pub(super) fn admit(
        &self,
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
        if running.iter().filter(|it| it.source == source).count() >= MAX_BODIES_PER_SOURCE {
            return Err(Error::Busy("too many uploads come from this address at once"));
        }
        if running.len() >= MAX_BODIES {
            return Err(Error::Busy("the node receives too many uploads at once"));
        }

        let place = Arc::new(Running { source, key: key.to_owned(), superseded });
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
            let filled = timeout(PIECE_TIMEOUT, self.fill(buffer, start + PIECE)).await;
            let now = Instant::now();
            let ready_at = self.bodies.pace(buffer.len() - start, now);
            // Even a timer that is due takes a millisecond.
            if ready_at > now {
                sleep_until(ready_at.into()).await;
            }
            filled.unwrap_or(Err(Error::Interrupted))
        };
        superseded.run_until_cancelled(reading).await.unwrap_or(Err(Error::Superseded))
    }

    pub(super) async fn read_all(&mut self) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while self.read_piece(&mut bytes).await? {}
        Ok(bytes)
    }

    async fn fill(&mut self, buffer: &mut Vec<u8>, len: usize) -> Result<bool, Error> {
        while buffer.len() < len {
            let Some(chunk) = self.body.chunks.next().await.transpose()? else { return Ok(false) };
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

    /// Adds `poster.jpg` or `subtitles.LANGUAGE` to an upload that is not complete yet.
    pub async fn attach(&self, key: &str, name: &str, body: Body) -> Result<(), Error> {
        let upload = self.find(key).await?;
        // Before the turn too, for which a complete upload would wait.
        with_attachment(upload.record(), name)?;
        let turn = upload.take_turn().await?;
        let record = with_attachment(upload.record(), name)?;

        let mut records = self.state().await?.records();
        records.insert(upload.id.clone(), record.clone());
        check_disk(records.values(), self.spool.free().await?)?;

        let mut reader =
            self.bodies.admit(key, body, MAX_ATTACHMENT_LEN, turn.superseded.clone())?;
        let bytes = reader.read_all().await?;

        let kind = name.to_owned();
        let bytes = self.spool.run(move || Ok(prepare::attachment(&kind, bytes))).await??;
        self.spool.save_attachment(&upload.id, name, bytes).await?;
        self.save(&upload, record).await
    }
}

fn with_attachment(mut record: Record, name: &str) -> Result<Record, Error> {
    let is_respelt =
        record.attachments.iter().any(|it| it != name && it.eq_ignore_ascii_case(name));
    record.attachments.insert(name.to_owned());

    let refusal = if name != POSTER && language_of(name).is_none() {
        format!(
            "the attachment's name is invalid: use {POSTER}, or subtitles.LANGUAGE with a tag such as en or pt-BR"
        )
    } else if record.registered.is_some() || record.is_private() {
        "cannot attach a file to a registered or private film: leave it out".to_owned()
    } else if record.is_complete() {
        "the film is complete already: send attachments before its last byte".to_owned()
    } else if is_respelt {
        format!("the film already has {name} in another spelling: send each language once")
    } else if record.attachments.len() > MAX_ATTACHMENTS {
        format!("the film has reached its limit of {MAX_ATTACHMENTS} attachments: leave out {name}")
    } else {
        return Ok(record);
    };
    Err(Error::Invalid(refusal))
}
