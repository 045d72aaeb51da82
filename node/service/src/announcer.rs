//! Announces this node's content on the overlay's `video` topic: new content at once, and all
//! stored content again in rotation.
//!
//! Gossip reaches only connected peers. Peers that connect later learn of older content from the
//! repetition. That matters most for auditors, since they request from a super-node what it
//! announced itself. New content that found no peer is announced as soon as there is one.
//!
//! Uploads are not announced, since relays would prefetch what an uploader may remove a minute later. The directory
//! finds them.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use nsn_base::sync::lock;
use nsn_p2p::{Overlay, PeerId, gossip};
use nsn_relay::{BlobId, ContentId, Relay, store::PublishedContent};
use prometheus_endpoint::{CounterVec, Opts, PrometheusError, Registry, U64, register};

use crate::{announcements::Announcements, supervisor::ServiceSlot};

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
    /// New contents that could not be announced for lack of peers, oldest first.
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
        let published = overlay.gossip.publish(gossip::Topic::Video, announcement.to_bytes()).await;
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
        let mut last = None;
        loop {
            tokio::time::sleep(interval).await;
            // A relay that drains refuses new viewers, so it announces nothing.
            let serving = relay.current().filter(|relay| relay.local_addr().is_some());
            let mut contents = serving.map(|relay| relay.contents()).unwrap_or_default();
            contents
                .retain(|it| uploads.and_then(|uploads| uploads.listing(it.content_id)).is_none());
            if let Some(next) = next_in_rotation(&contents, last) {
                last = Some(next.content_id);
                let (id, total_len, shards) = (next.content_id, next.total_len, next.shards);
                self.announce(Announced { id, total_len, shards }).await;
            }
        }
    }
}

/// The content that follows `last` in the order of ids, or the first one after the end. Contents
/// without an intact shard are skipped.
fn next_in_rotation(
    contents: &[PublishedContent],
    last: Option<ContentId>,
) -> Option<&PublishedContent> {
    let served = || contents.iter().filter(|content| content.damaged_shards < content.shards);
    let after = last.and_then(|last| served().filter(|next| next.content_id > last).min_by_key(id));
    after.or_else(|| served().min_by_key(id))
}

fn id(content: &&PublishedContent) -> ContentId {
    content.content_id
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

    #[test]
    fn lost_contents_are_not_announced() {
        let contents = [PublishedContent { damaged_shards: 1, ..content(1) }, content(2)];
        let next = next_in_rotation(&contents, Some(content(2).content_id));
        assert_eq!(next, Some(&contents[1]));
        assert_eq!(next_in_rotation(&contents[..1], None), None);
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
            last = next_in_rotation(contents, last).map(|next| next.content_id);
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
