//! Stores the announcements of other nodes, and passes them to the relay, which may prefetch the content.

use nsn_chain_view::ChainView;
use nsn_overlay::extension::{Accounts, ServiceSlot};
use nsn_p2p::{
    OverlayKey,
    gossip::{ContentAnnouncement, Logs, Topic},
};
use nsn_relay::{AccountId, AnnouncedContent, BlobId, ContentId, Relay, Sponsor};

use super::announcements::Announcements;

/// Reads the topic `video`.
pub(crate) struct Listener {
    pub(crate) logs: Logs,
    pub(crate) view: ChainView,
    pub(crate) accounts: Accounts,
    pub(crate) announcements: Announcements,
    /// `None` unless this node is a relay.
    pub(crate) relay: Option<ServiceSlot<Relay>>,
}

impl Listener {
    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        let mut video = self.logs.subscribe(Topic::Video);
        while let Some(message) = video.recv().await {
            // Other messages of the topic belong to applications.
            let Ok(announcement) = ContentAnnouncement::from_bytes(&message.payload) else {
                continue;
            };
            self.announcements.ingest(&announcement, message.author);
            if let Some(relay) = self.relay.as_ref().and_then(ServiceSlot::current) {
                relay.handle_announcement(AnnouncedContent {
                    content: ContentId(BlobId(announcement.content_id)),
                    total_len: announcement.total_len,
                    shards: announcement.shards,
                    by: self.sponsor(&message.author_key),
                });
            }
        }
    }

    /// The account that `key` is bound to at the finalised block, and its seeder score. The scores
    /// are in memory, so an unbound key costs no database read.
    fn sponsor(&self, key: &OverlayKey) -> Option<Sponsor> {
        let scores = self.view.scores(key)?;
        let account = AccountId(self.accounts.account_of(key)?.into());
        let score = if scores.graylisted() { 0 } else { scores.seeder };
        Some(Sponsor { account, score })
    }
}
