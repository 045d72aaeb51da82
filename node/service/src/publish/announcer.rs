//! Announces this node's content on the overlay's `video` topic: new content at once, and all
//! stored content again in rotation.
//!
//! Gossip reaches only connected peers. Peers that connect later learn of older content from the
//! repetition. That matters most for auditors, since they request from a super-node what it
//! announced itself. New content that found no peer is announced as soon as there is one.
//!
//! Uploads are announced only once, and only with `http.upload.announce`, since relays would prefetch what an uploader
//! may remove a minute later. The directory finds them.

use std::{
    collections::VecDeque,
    iter::successors,
    sync::{Arc, Mutex},
    time::Duration,
};

use nsn_base::sync::lock;
use nsn_p2p::{Overlay, PeerId, gossip};
use nsn_relay::{BlobId, ContentId, Relay, store::PublishedContent};
use prometheus_endpoint::{CounterVec, Opts, PrometheusError, Registry, U64, register};

use crate::directory::announcements::Announcements;
use nsn_overlay::extension::ServiceSlot;

/// Maximum number of contents that wait for a peer. Further ones wait for the repetition.
const MAX_WAITING: usize = 256;

/// Interval at which waiting contents are announced again.
const RETRY_EVERY: Duration = Duration::from_secs(5);

/// Metrics of the announcer.
#[derive(Clone)]
pub(crate) struct Metrics {
    announcements: CounterVec<U64>,
}

impl Metrics {
    /// Registers the metrics.
    ///
    /// # Errors
    /// When a name is already taken in `registry`.
    pub(crate) fn register(registry: &Registry) -> Result<Self, PrometheusError> {
        let announcements = Opts::new(
            "nsn_content_announcements_total",
            "Announcements of stored content on the overlay, by outcome",
        );
        Ok(Self {
            announcements: register(CounterVec::new(announcements, &["outcome"])?, registry)?,
        })
    }
}

/// A content as it is announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Announced {
    id: ContentId,
    total_len: u64,
    shards: u32,
}

/// Announces content. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Announcer {
    overlay: ServiceSlot<Overlay>,
    metrics: Metrics,
    own_id: PeerId,
    announcements: Announcements,
    /// New contents that could not be announced for lack of peers or of rate, oldest first.
    waiting: Arc<Mutex<VecDeque<Announced>>>,
}

impl Announcer {
    /// Creates an announcer for `overlay`, where this node is `own_id`. It adds what it announces
    /// to `announcements`.
    pub(crate) fn new(
        overlay: ServiceSlot<Overlay>,
        metrics: Metrics,
        own_id: PeerId,
        announcements: Announcements,
    ) -> Self {
        Self { overlay, metrics, own_id, announcements, waiting: Arc::default() }
    }

    /// Announces new content and returns whether that succeeded. A failure is no error, since
    /// viewers find the content by its id, and it is announced once there are peers.
    pub(crate) async fn announce_new(&self, id: ContentId, total_len: u64, shards: u32) -> bool {
        let content = Announced { id, total_len, shards };
        let is_sent = self.announce(content).await;
        if !is_sent {
            let mut waiting = lock(&self.waiting);
            waiting.retain(|other| other.id != id);
            if waiting.len() < MAX_WAITING {
                waiting.push_back(content);
            }
        }
        is_sent
    }

    /// Stops announcing a content that was deleted.
    pub(crate) fn forget(&self, id: ContentId) {
        lock(&self.waiting).retain(|other| other.id != id);
        self.announcements.remove_own(id, self.own_id);
    }

    async fn announce(&self, content: Announced) -> bool {
        let Announced { id, total_len, shards } = content;
        self.announcements.add_own(id, total_len, shards, self.own_id);
        let Some(overlay) = self.overlay.current() else { return false };
        let announcement = gossip::ContentAnnouncement::new(BlobId::from(id).0, total_len, shards);
        let mode = gossip::Mode { excess: gossip::Excess::Wait, ..Default::default() };
        let published =
            overlay.gossip.publish_with(gossip::Topic::Video, announcement.to_bytes(), mode).await;
        let outcome = match &published {
            Ok(()) => "sent",
            Err(gossip::PublishError::NoPeers(_)) => "no_peers",
            Err(_) => "failed",
        };
        self.metrics.announcements.with_label_values(&[outcome]).inc();
        if let Err(error) = &published {
            tracing::debug!(target: "nsn::services", content = %id, %error, "cannot announce content");
        }
        published.is_ok()
    }

    /// Announces contents that found no peer, once there are peers. Never returns.
    pub(crate) async fn announce_waiting(&self) {
        loop {
            tokio::time::sleep(RETRY_EVERY).await;
            while let Some(content) = self.next_waiting().await {
                if !self.announce(content).await {
                    break;
                }
                lock(&self.waiting).retain(|other| *other != content);
            }
        }
    }

    /// The oldest content that waits, if there is a peer to announce it to.
    async fn next_waiting(&self) -> Option<Announced> {
        let content = lock(&self.waiting).front().copied()?;
        let status = self.overlay.current()?.peers.status().await.ok()?;
        (status.connected_peers > 0).then_some(content)
    }

    /// Announces one of the contents stored by `relay` every `interval`, in rotation.
    pub(crate) async fn reannounce_periodically(
        &self,
        relay: &ServiceSlot<Relay>,
        uploads: Option<&nsn_upload::Uploads>,
        interval: Duration,
    ) {
        let is_upload = |id| uploads.is_some_and(|uploads| uploads.listing(id).is_some());
        let mut last = None;
        loop {
            tokio::time::sleep(interval).await;
            // A relay that drains refuses new viewers, so it announces nothing.
            let serving = relay.current().filter(|relay| relay.local_addr().is_some());
            let following = |after| serving.as_ref()?.contents_after(after, 1).pop();
            let is_skipped = |id: ContentId| {
                is_upload(id)
                    || serving.as_ref().is_none_or(|it| !it.verdict(id.into()).is_served())
            };

            if let Some(next) = next_in_rotation(last, following, is_skipped) {
                let PublishedContent { content_id: id, total_len, shards, .. } = next;
                last = Some(id);
                self.announce(Announced { id, total_len, shards }).await;
            }
        }
    }
}

/// The content that follows `last` in the order of ids, or the first one after the end. Contents
/// without an intact shard are skipped too. `following` reads the content after an id, or the first.
fn next_in_rotation(
    last: Option<ContentId>,
    following: impl Fn(Option<ContentId>) -> Option<PublishedContent>,
    is_skipped: impl Fn(ContentId) -> bool,
) -> Option<PublishedContent> {
    let first_after = |start| {
        successors(following(start), |it| following(Some(it.content_id)))
            .find(|it| it.damaged_shards < it.shards && !is_skipped(it.content_id))
    };
    last.and_then(|last| first_after(Some(last))).or_else(|| first_after(None))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(n: u8) -> PublishedContent {
        PublishedContent {
            content_id: ContentId(BlobId([n; 32])),
            media_type: "video/mp4".into(),
            total_len: 1,
            shards: 1,
            name: String::new(),
            published_ms: 0,
            damaged_shards: 0,
        }
    }

    fn following(contents: &[PublishedContent], id: Option<ContentId>) -> Option<PublishedContent> {
        contents.iter().find(|it| Some(it.content_id) > id).cloned()
    }

    #[test]
    fn lost_contents_and_uploads_are_not_announced() {
        let contents =
            [PublishedContent { damaged_shards: 1, ..content(1) }, content(2), content(3)];
        let last = Some(content(2).content_id);
        let is_upload = |id| id == content(3).content_id;

        assert_eq!(
            next_in_rotation(last, |id| following(&contents, id), is_upload),
            Some(content(2))
        );
        assert_eq!(next_in_rotation(None, |id| following(&contents[..1], id), is_upload), None);
    }

    #[test]
    fn rotation_reads_few_of_many_contents() {
        let contents: Vec<_> = (0..=u8::MAX).map(content).collect();
        let reads = std::cell::Cell::new(0);
        let counting = |id| {
            reads.set(reads.get() + 1);
            following(&contents, id)
        };

        let next = next_in_rotation(Some(content(100).content_id), counting, |_| false);
        assert_eq!(next, Some(content(101)));
        assert!(reads.get() <= 2, "{reads:?}");
    }

    #[tokio::test]
    async fn new_content_waits_for_a_peer() {
        let metrics = Metrics::register(&Registry::new()).unwrap();
        let (own_id, announcements) = (PeerId::random(), Announcements::default());
        let announcer =
            Announcer::new(ServiceSlot::empty(), metrics, own_id, announcements.clone());
        let ids = [1, 2].map(|n| content(n).content_id);
        for id in [ids[0], ids[1], ids[0]] {
            assert!(!announcer.announce_new(id, 1, 1).await);
        }
        let waiting: Vec<_> = lock(&announcer.waiting).iter().map(|content| content.id).collect();
        assert_eq!(waiting, [ids[1], ids[0]]);
        assert_eq!(announcements.newest().len(), 2);
        announcer.forget(ids[0]);
        assert_eq!(lock(&announcer.waiting).len(), 1);
        assert_eq!(announcements.newest()[0].content_id, ids[1].to_string());
    }

    #[test]
    fn rotation_covers_all_contents_despite_changes() {
        let mut contents = vec![content(1), content(4), content(9)];
        let mut last = None;
        let mut advance = |contents: &[PublishedContent]| {
            let next = next_in_rotation(last, |id| following(contents, id), |_| false);
            last = next.map(|next| next.content_id);
            last.map(|id| id.0.0[0])
        };
        assert_eq!([advance(&contents), advance(&contents)], [Some(1), Some(4)]);
        contents.remove(1);
        assert_eq!([advance(&contents), advance(&contents)], [Some(9), Some(1)]);
        contents.insert(1, content(2));
        assert_eq!(advance(&contents), Some(2));
        assert_eq!(advance(&[]), None);
    }
}
