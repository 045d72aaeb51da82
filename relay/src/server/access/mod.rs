//! Access log: a line for each request or for each minute, and what was served lately.
//!
//! ```text
//!  request ends ── record ──▶ queue ──▶ writer ─┬─ lines ──▶ file, or the node's log
//!                                               └─ sums ───▶ summaries, `Gateway::recent`
//! ```
//!
//! A request never waits for the log: while the queue is full, records are dropped and counted. One
//! task finds the content of each shard, formats the lines, and writes those of 0.1 s at once.

mod config;
mod line;
mod record;
mod summary;
mod writer;

pub use config::{AccessLogConfig, LogFormat, LogLines};
pub(super) use record::Unit;
pub use record::{End, HttpRequest, HttpResponse, Target, http_status, masked, source_label};
pub use summary::{BytesBySource, ContentSummary, Summary};
pub(super) use writer::Writer;

use super::{Shared, blob_request::BlobRequest, viewer::ViewerState};
use crate::{lookup::Lookup, store::Origin, sync::lock, wire::ServedFrom};
use nsn_base::Problems;
use record::Record;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};
use summary::LastMinute;
use tokio::sync::mpsc;

/// Maximum records that wait for the writer, of about 300 bytes each without the texts of HTTP
/// requests: 3 MB.
const MAX_QUEUED: usize = 8192;

/// Accepts the records of ended requests.
pub(super) struct AccessLog {
    queue: mpsc::Sender<Record>,
    /// Records that found the queue full and are not in a summary yet.
    lost: Arc<AtomicU64>,
    last_minute: Arc<Mutex<LastMinute>>,
    /// Whether each request has a line.
    has_lines: bool,
    /// Knows the names of contents.
    origin: Option<Arc<Origin>>,
}

/// Name of a content that this node stores permanently.
fn name_of(origin: Option<&Origin>, id: crate::ContentId) -> Option<String> {
    Some(origin?.content(id)?.name)
}

impl AccessLog {
    /// Creates the log and its writer.
    pub(super) fn new(
        config: AccessLogConfig,
        lookup: &Lookup,
        problems: Problems,
    ) -> (Self, Writer) {
        let (queue, records) = mpsc::channel(MAX_QUEUED);
        let lost = Arc::<AtomicU64>::default();
        let last_minute = Arc::new(Mutex::new(LastMinute::new(Instant::now())));
        let has_lines = config.lines() == LogLines::Requests;
        let writer = Writer {
            records,
            lost: Arc::clone(&lost),
            last_minute: Arc::clone(&last_minute),
            films: Arc::clone(&lookup.films),
            owners: Arc::clone(&lookup.live.owners),
            origin: lookup.origin.clone(),
            config,
            problems,
        };
        let origin = lookup.origin.clone();
        (Self { queue, lost, last_minute, has_lines, origin }, writer)
    }

    /// Whether each request has a line.
    pub(super) fn has_lines(&self) -> bool {
        self.has_lines
    }

    /// Adds an ended HTTP response to a client.
    pub(super) fn add_response(&self, client: &ViewerState, response: HttpResponse) {
        self.add(Record::of_response(client.addr, client.peer, response));
    }

    /// Passes a record to the writer. Never waits.
    fn add(&self, record: Record) {
        if self.queue.try_send(record).is_err() {
            self.lost.fetch_add(1, Relaxed);
        }
    }

    /// What was served in the last 30 to 60 seconds.
    pub(super) fn recent(&self) -> Summary {
        let (sums, length) = lock(&self.last_minute).sums(Instant::now());
        sums.summary(length, |id| name_of(self.origin.as_deref(), id))
    }
}

/// A request for a blob that is being answered. Its record is added when this is dropped.
pub(super) struct Entry {
    shared: Arc<Shared>,
    received_at: Instant,
    record: Record,
    is_partial: bool,
}

impl Entry {
    /// `way` is the name of the protocol.
    pub(super) fn new(
        shared: &Arc<Shared>,
        unit: Unit,
        way: &'static str,
        viewer: &ViewerState,
        request: &BlobRequest,
    ) -> Self {
        let record = Record {
            unit,
            ended_at: SystemTime::UNIX_EPOCH,
            took: Duration::ZERO,
            way,
            addr: viewer.addr,
            viewer: viewer.peer,
            target: Some(Target::Blob(request.id)),
            http: None,
            priority: Some(request.priority),
            status: None,
            source: None,
            bytes: 0,
            first_byte: None,
            end: End::Cancelled,
        };
        Self {
            shared: Arc::clone(shared),
            received_at: Instant::now(),
            record,
            is_partial: request.range.is_some(),
        }
    }

    /// Records that a body from `source` is about to be sent. Only the first call has an effect.
    pub(super) fn begin_body(&mut self, source: Option<ServedFrom>) {
        if self.record.first_byte.is_none() {
            self.record.first_byte = Some(self.received_at.elapsed());
            self.record.status = Some(if self.is_partial { 206 } else { 200 });
            self.record.source = source;
        }
    }

    /// Counts bytes of the body that were sent.
    pub(super) fn add_bytes(&mut self, bytes: u64) {
        self.record.bytes = self.record.bytes.saturating_add(bytes);
    }

    /// Records how the request ended. Only the first call has an effect. Without one, the client
    /// has cancelled the request.
    pub(super) fn end(&mut self, end: End) {
        if self.record.end == End::Cancelled {
            self.record.end = end;
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut record = self.record.clone();
        record.ended_at = SystemTime::now();
        record.took = self.received_at.elapsed();
        self.shared.access_log.add(record);
    }
}
