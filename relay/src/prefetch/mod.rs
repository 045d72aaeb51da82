//! Prefetching: fetches blobs that a viewer will probably request soon.
//!
//! ```text
//!  announced by a bound account ───┐                    ┌─ refused, with a reason
//!  (Relay::handle_announcement)    ├──▶ plan ──▶ fills ─┤
//!  read by a viewer (server) ──────┘     ▲              └─ in the cache, unread: used or wasted
//!  manifests (fills, cache) ─────────────┘
//! ```
//!
//! New content is fetched from its beginning if the announcing peer is bound to an account in good
//! standing that has bytes left in its hourly budget. If the relay has a content's manifest, it
//! also fetches the shards that follow the one a viewer reads. Both happen only while the service
//! has spare capacity, within a share of the cache, at a bounded rate, with few fetches at a time,
//! and with prefetch priority at the sources. When viewers' own prefetches are refused
//! (`server.shed_prefetch_above`), queued and running prefetches are cancelled.
//!
//! [`plan`] decides what to fetch, from [`accounts`], [`ledger`] and [`uplink`];
//! [`runner`] does the I/O. Callers never wait: if a queue to the runner is full, the event is
//! dropped. A dropped announcement counts as refused; a dropped read does not, since the next one
//! follows soon.

mod accounts;
mod config;
mod ledger;
mod plan;
pub(crate) mod runner;
mod uplink;

pub use config::Config;

use crate::{
    content::{BlobId, ContentId, Manifest},
    metrics::Metrics,
    playback::ReadAhead,
    store::Blob,
};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Capacity of the queue of announcements: 64 of about 100 bytes.
const ANNOUNCEMENTS: usize = 64;

/// Capacity of the queue of reads: 1,024 of 56 bytes.
const READINGS: usize = 1024;

/// Capacity of the queue of manifests: 8 of at most `warm.manifest_bytes`, 1 MiB each by default.
const MANIFESTS: usize = 8;

/// Id of an account on the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AccountId(pub [u8; 32]);

/// The account to which an announcing peer is bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sponsor {
    /// Id of the account.
    pub account: AccountId,
    /// `seeder` component of its reputation, 0 to 1000; 0 if another component is graylisted.
    pub score: u16,
}

/// Newly announced content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnnouncedContent {
    /// Id of the content.
    pub content: ContentId,
    /// Length in bytes, as announced.
    pub total_len: u64,
    /// Number of shards, as announced.
    pub shards: u32,
    /// Account of the announcing peer; `None` if it is unbound.
    pub by: Option<Sponsor>,
}

/// Why a prefetch is refused. Each reason is a label of `nsn_relay_prefetches_refused_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrefetchRefusal {
    /// The announcing peer is not bound to an account.
    Unbound,
    /// The account's reputation is too low.
    Reputation,
    /// The content was announced before, or is held already.
    Known,
    /// The account has used up its hourly budget.
    Account,
    /// The announcement is impossible or contradicts the manifest.
    ManifestMismatch,
    /// The queue is full.
    Queue,
    /// The service was too busy, at once or until the prefetch expired.
    Busy,
    /// Unread prefetches use up their share of the cache.
    Share,
    /// The cache would not admit the blob.
    Admission,
    /// No source had the blob a moment ago.
    Absent,
}

impl PrefetchRefusal {
    const ALL: [Self; 10] = [
        Self::Unbound,
        Self::Reputation,
        Self::Known,
        Self::Account,
        Self::ManifestMismatch,
        Self::Queue,
        Self::Busy,
        Self::Share,
        Self::Admission,
        Self::Absent,
    ];

    fn label(self) -> &'static str {
        match self {
            Self::Unbound => "unbound",
            Self::Reputation => "reputation",
            Self::Known => "known",
            Self::Account => "account",
            Self::ManifestMismatch => "untrue",
            Self::Queue => "queue",
            Self::Busy => "busy",
            Self::Share => "share",
            Self::Admission => "admission",
            Self::Absent => "absent",
        }
    }
}

/// Reports events to the prefetcher. Clones are further handles.
#[derive(Clone)]
pub(crate) struct PrefetchHandle {
    announced: mpsc::Sender<AnnouncedContent>,
    read: mpsc::Sender<BlobRead>,
    manifests: mpsc::Sender<Arc<Blob>>,
    longest_manifest: u32,
    metrics: Metrics,
}

/// A blob is being read.
#[derive(Debug)]
struct BlobRead {
    id: BlobId,
    /// Set if the following shards will probably be read next.
    ahead: Option<ReadAhead>,
}

/// Receiving ends of the queues, for the runner.
pub(crate) struct PrefetchInbox {
    announced: mpsc::Receiver<AnnouncedContent>,
    read: mpsc::Receiver<BlobRead>,
    manifests: mpsc::Receiver<Arc<Blob>>,
}

/// Creates a handle and the inbox of the runner.
pub(crate) fn build(config: &Config, metrics: Metrics) -> (PrefetchHandle, PrefetchInbox) {
    for refusal in PrefetchRefusal::ALL {
        metrics.prefetches_refused_total.with_label_values(&[refusal.label()]);
    }
    let (announced, announcements) = mpsc::channel(ANNOUNCEMENTS);
    let (read, readings) = mpsc::channel(READINGS);
    let (manifests, fetched) = mpsc::channel(MANIFESTS);
    let longest_manifest = config.manifest_bytes;
    let handle = PrefetchHandle { announced, read, manifests, longest_manifest, metrics };
    (handle, PrefetchInbox { announced: announcements, read: readings, manifests: fetched })
}

impl PrefetchHandle {
    /// Reports announced content.
    pub(crate) fn announced(&self, announced: AnnouncedContent) {
        // A closed queue means that the service is shutting down, which is no refusal.
        if let Err(mpsc::error::TrySendError::Full(_)) = self.announced.try_send(announced) {
            count_refusal(&self.metrics, PrefetchRefusal::Queue);
        }
    }

    /// Reports a request for a blob; `ahead` is set if the following shards will probably be
    /// requested next.
    pub(crate) fn read(&self, id: BlobId, ahead: Option<ReadAhead>) {
        let _ = self.read.try_send(BlobRead { id, ahead });
    }

    /// Reports a blob that was fetched on request, in case it is a manifest.
    pub(crate) fn fetched(&self, whole: &Arc<Blob>) {
        if whole.len() <= self.longest_manifest
            && Manifest::has_manifest_prefix(whole.bytes(), whole.len())
        {
            let _ = self.manifests.try_send(Arc::clone(whole));
        }
    }
}

/// Utilisation of the shard service, which background work must respect.
pub(crate) struct Pressure {
    /// The highest utilisation in percent; `u64::MAX` while the service drains.
    pub(crate) percent: u64,
    /// Whether viewers' prefetches are refused at this utilisation.
    pub(crate) sheds_prefetches: bool,
}

fn count_refusal(metrics: &Metrics, refusal: PrefetchRefusal) {
    metrics.prefetches_refused_total.with_label_values(&[refusal.label()]).inc();
}
