//! The heads of further qualities, which a super-node follows beside that of the first one.

use super::{Sender, answer};
use crate::Now;
use bytes::Bytes;
use nsn_shard::live::Head;

/// Number of heads of the first quality after which a super-node would have asked for the others.
const UNASKED_HEADS: u32 = 12;

/// The head of a further quality.
pub(super) struct FurtherHead {
    /// Without its time.
    head: Head,
    /// The time of the latest signature, and that of the first one of this head.
    time: u64,
    first_time: Option<u64>,
    /// Time of the newest head that the super-node has; `None` until it asks.
    pub(super) after: Option<u64>,
}

impl FurtherHead {
    fn is_delivered(&self) -> bool {
        self.after.zip(self.first_time).is_some_and(|(after, time)| after >= time)
    }
}

impl Sender {
    /// Shows the newest head of a further quality, unless a later stream has one.
    pub fn set_quality_head(&mut self, quality: u8, head: Head) {
        let new = || FurtherHead { head: head.clone(), time: 0, first_time: None, after: None };
        let known = self.further.entry(quality).or_insert_with(new);
        if known.head.stream <= head.stream && known.head != head {
            known.head = head;
            known.first_time = None;
        }
    }

    /// Takes a `FollowQuality` request. It is answered when [`Self::has_quality_news`], or after a heartbeat.
    pub fn on_follow_quality(&mut self, quality: u8, after: u64) {
        if let Some(node) = &mut self.node {
            node.is_following_qualities = true;
        }
        if let Some(further) = self.further.get_mut(&quality) {
            further.after = Some(after.min(further.time));
        }
    }

    /// Whether the super-node lacks the present head of a further quality.
    pub fn has_quality_news(&self, quality: u8) -> bool {
        self.further
            .get(&quality)
            .is_some_and(|further| self.is_shown(further) && !further.is_delivered())
    }

    /// The body of the response to a `FollowQuality` request.
    pub fn quality_answer(&mut self, quality: u8, now: Now) -> Bytes {
        let is_shown = self.further.get(&quality).is_some_and(|further| self.is_shown(further));
        let Some(further) = self.further.get_mut(&quality).filter(|_| is_shown) else {
            return Bytes::new();
        };

        further.time = now.unix_ms.max(further.time + 1);
        further.first_time.get_or_insert(further.time);
        answer(
            &Head { time: further.time, ..further.head.clone() }.sign_quality(quality, &self.key),
        )
    }

    /// Whether the super-node takes only the first quality, as version 0.2.0 does.
    pub fn has_ignored_qualities(&self) -> bool {
        self.node.is_some_and(|node| {
            !node.is_following_qualities && node.heads_with_qualities >= UNASKED_HEADS
        })
    }

    /// Bytes per second of all qualities that are sent.
    pub fn rate(&self) -> u64 {
        let further = self.shown().filter(|_| !self.has_ignored_qualities());
        self.head.iter().chain(further.map(|further| &further.head)).map(Head::rate).sum()
    }

    /// Whether the super-node lacks the present head of a quality that it follows.
    pub(super) fn has_awaited_qualities(&self) -> bool {
        self.shown().any(|further| further.after.is_some() && !further.is_delivered())
    }

    /// Whether the present stream runs, and has further qualities.
    pub(super) fn has_running_qualities(&self) -> bool {
        self.shown().any(|further| !further.head.is_ended)
    }

    fn shown(&self) -> impl Iterator<Item = &FurtherHead> {
        self.further.values().filter(|further| self.is_shown(further))
    }

    fn is_shown(&self, further: &FurtherHead) -> bool {
        self.head.as_ref().is_some_and(|head| head.stream == further.head.stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sender::first_head;
    use libp2p::identity::ed25519::Keypair;
    use nsn_shard::live::{PartEntry, entry_of};
    use std::time::Instant;

    /// A head of 100 bytes per second.
    fn head(stream: u64) -> Head {
        let part = PartEntry { shard: entry_of(&[0; 50]), millis: 500, is_key: true };
        Head { parts: vec![part], ..first_head([1; 32], stream, part.shard) }
    }

    fn sender() -> Sender {
        let mut sender = Sender::new(Keypair::generate());
        sender.on_connected(1000, Instant::now());
        sender.set_head(head(7));
        sender.set_quality_head(1, head(7));
        sender
    }

    #[test]
    fn head_is_signed_anew_until_another_stream_begins() {
        let mut sender = sender();
        let key = sender.key.public().to_bytes();
        let now = Now { instant: Instant::now(), unix_ms: 100 };
        assert!(sender.has_quality_news(1));
        assert!(sender.quality_answer(2, now).is_empty());

        for time in [100, 101] {
            let signed = sender.quality_answer(1, now).slice(1..);
            assert_eq!(Head::verify(&signed, &[1; 32], &key, 1), Ok(Head { time, ..head(7) }));
            sender.on_follow_quality(1, time);
            assert!(!sender.has_quality_news(1));
        }

        sender.set_head(head(8));
        assert!(sender.quality_answer(1, now).is_empty());
        sender.set_quality_head(1, head(8));
        sender.set_quality_head(1, Head { is_ended: true, ..head(7) });
        assert!(sender.has_quality_news(1));
    }

    #[test]
    fn rate_counts_further_qualities_unless_the_node_ignores_them() {
        let mut sender = sender();
        assert_eq!(sender.rate(), 200);

        (0..UNASKED_HEADS).for_each(|_| sender.on_follow(1, 0, Instant::now()));
        assert!(sender.has_ignored_qualities());
        assert_eq!(sender.rate(), 100);

        sender.on_follow_quality(1, 0);
        assert_eq!(sender.rate(), 200);
    }
}
