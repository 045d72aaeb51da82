//! Peers: queries and updates of the peer book.

use super::{Context, Peers, standing};
use crate::{Multiaddr, PeerId, Standing, peers::book::DialPriority};
use std::time::Duration;

impl Peers {
    /// Updates the time of the last connection of all connected peers.
    pub(super) fn refresh_book(&mut self, now_ms: u64) {
        for peer in self.table.keys() {
            self.book.seen(peer, now_ms);
        }
    }

    /// Up to `count` peers of the peer book to dial now, best first.
    pub(crate) fn pick_from_book(
        &mut self,
        count: usize,
        retry: Duration,
        cx: &Context<'_>,
    ) -> Vec<(PeerId, Vec<Multiaddr>)> {
        let (table, reputation) = (&self.table, &*self.reputation);
        let priority = |peer: &PeerId| {
            if table.contains_key(peer) || cx.backoff.is_refused(peer, cx.now) {
                return DialPriority::No;
            }
            match standing(reputation, peer) {
                Some(standing) if standing.graylisted() => DialPriority::No,
                Some(standing) if standing.total >= Standing::NEUTRAL.total => DialPriority::Good,
                _ => DialPriority::Usable,
            }
        };
        let retry_ms = u64::try_from(retry.as_millis()).unwrap_or(u64::MAX);
        self.book.pick(count, retry_ms, priority, cx.now_ms)
    }

    /// Writes unsaved changes of the peer book.
    pub(crate) async fn save(&mut self, now_ms: u64) {
        self.refresh_book(now_ms);
        if let Some(writer) = self.book_writer.take() {
            writer.finish(&mut self.book).await;
        }
    }
}
