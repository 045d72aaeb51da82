//! The newest content announcements: those of the overlay's `video` topic, and this node's own.

use std::{
    collections::{HashSet, VecDeque},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use libp2p::PeerId;
use nsn_base::sync::lock;
use nsn_p2p::gossip;
use nsn_primitives::api::AnnouncedContent;
use nsn_relay::ContentId;
use tokio::sync::broadcast;

/// Maximum number of stored announcements, of about 200 bytes each.
const MAX_ANNOUNCEMENTS: usize = 256;

/// Number of own announcements that a slow receiver may lag behind.
const OWN_QUEUE: usize = 64;

/// Time after an announcement within which its provider record is in the directory.
const RECENT: Duration = Duration::from_secs(60);

/// An announcement, and when it arrived.
struct Entry {
    content: AnnouncedContent,
    at: Instant,
}

/// The newest announcements. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Announcements {
    newest: Arc<Mutex<VecDeque<Entry>>>,
    own: broadcast::Sender<ContentId>,
}

impl Default for Announcements {
    fn default() -> Self {
        Self { newest: Arc::default(), own: broadcast::Sender::new(OWN_QUEUE) }
    }
}

impl Announcements {
    /// All announcements, newest first.
    pub(crate) fn newest(&self) -> Vec<AnnouncedContent> {
        lock(&self.newest).iter().rev().map(|entry| entry.content.clone()).collect()
    }

    /// Authors of the announcements without duplicates, newest first.
    pub(crate) fn authors(&self) -> Vec<PeerId> {
        let mut seen = HashSet::new();
        let announcements = lock(&self.newest);
        let authors = announcements.iter().rev().filter_map(|entry| entry.content.by.parse().ok());
        authors.filter(|author| seen.insert(*author)).collect()
    }

    /// The peers that have announced `content` lately, the first one first.
    pub(crate) fn recent_authors(&self, content: ContentId, now: Instant) -> Vec<PeerId> {
        let id = content.to_string();
        let is_wanted = |entry: &&Entry| entry.content.content_id == id && now < entry.at + RECENT;
        lock(&self.newest)
            .iter()
            .filter(is_wanted)
            .filter_map(|it| it.content.by.parse().ok())
            .collect()
    }

    /// Stores an announcement by the peer `author`.
    pub(crate) fn ingest(&self, announcement: &gossip::ContentAnnouncement, author: PeerId) {
        self.add(AnnouncedContent {
            content_id: hex::encode(announcement.content_id),
            total_len: announcement.total_len,
            shards: announcement.shards,
            by: author.to_string(),
        });
    }

    /// Stores an announcement by this node, which gossip does not return to it.
    pub(crate) fn add_own(&self, content: ContentId, total_len: u64, shards: u32, own: PeerId) {
        self.add(AnnouncedContent {
            content_id: content.to_string(),
            total_len,
            shards,
            by: own.to_string(),
        });
        // Fails if nothing receives them: the node does not audit.
        let _ = self.own.send(content);
    }

    /// Removes this node's announcement of a content that it has deleted.
    pub(crate) fn remove_own(&self, content: ContentId, own: PeerId) {
        let (content, own) = (content.to_string(), own.to_string());
        lock(&self.newest)
            .retain(|Entry { content: known, .. }| known.content_id != content || known.by != own);
    }

    /// The contents that this node announces from now on.
    pub(crate) fn own(&self) -> broadcast::Receiver<ContentId> {
        self.own.subscribe()
    }

    fn add(&self, announcement: AnnouncedContent) {
        let mut announcements = lock(&self.newest);
        // A repeated announcement moves to the end.
        announcements.retain(|Entry { content: old, .. }| {
            old.content_id != announcement.content_id || old.by != announcement.by
        });
        if announcements.len() == MAX_ANNOUNCEMENTS {
            announcements.pop_front();
        }
        announcements.push_back(Entry { content: announcement, at: Instant::now() });
    }
}

#[cfg(test)]
mod tests {
    use nsn_relay::BlobId;

    use super::*;

    fn announced(id: usize, by: &str) -> AnnouncedContent {
        AnnouncedContent {
            content_id: format!("{id:064x}"),
            total_len: 1,
            shards: 1,
            by: by.into(),
        }
    }

    #[test]
    fn authors_are_unique_and_newest_first() {
        let announcements = Announcements::default();
        let [one, two] = [PeerId::random(), PeerId::random()];
        for (id, by) in [(1, one), (2, two), (3, one)] {
            announcements.add(announced(id, &by.to_string()));
        }
        assert_eq!(announcements.authors(), [one, two]);
    }

    #[test]
    fn newest_announcements_are_kept_without_duplicates() {
        let announcements = Announcements::default();
        for id in 0..MAX_ANNOUNCEMENTS + 10 {
            announcements.add(announced(id, "a"));
        }
        assert_eq!(announcements.newest().len(), MAX_ANNOUNCEMENTS);
        assert_eq!(announcements.newest()[0], announced(MAX_ANNOUNCEMENTS + 9, "a"));
        announcements.add(announced(20, "a"));
        assert_eq!(announcements.newest()[0], announced(20, "a"));
        assert_eq!(announcements.newest().len(), MAX_ANNOUNCEMENTS);
        announcements.add(announced(20, "b"));
        assert_eq!(announcements.newest()[0].by, "b");
    }

    #[test]
    fn own_announcements_are_listed_until_removed() {
        let announcements = Announcements::default();
        let (content, own) = (ContentId(BlobId([1; 32])), PeerId::random());
        announcements.add(announced(1, "a"));
        let mut contents = announcements.own();
        announcements.add_own(content, 7, 2, own);
        assert_eq!(contents.try_recv(), Ok(content));
        let newest = announcements.newest();
        assert_eq!(
            (&newest[0].content_id, &newest[0].by),
            (&content.to_string(), &own.to_string())
        );
        announcements.remove_own(content, own);
        assert_eq!(announcements.newest(), [announced(1, "a")]);
    }
}
