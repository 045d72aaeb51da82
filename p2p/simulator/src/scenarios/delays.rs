//! The delay of each message at each reader.

use super::network::Member;
use crate::internet::Host;
use nsn_base::sync::lock;
use nsn_p2p::gossip::Topic;
use nsn_testnet::{
    bench::report::Failure,
    stock::{since_stamp, unix_now},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Time after the last message in which a delivery still counts.
const DRAIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A message at one of its readers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Delivery {
    reader: Host,
    /// It names the message, since no two readings of the clock are equal.
    published: Duration,
}

/// The delay of each delivery. A copy that comes after gossipsub has forgotten the message does not count again.
#[derive(Clone, Default)]
pub(super) struct Delays(Arc<Mutex<BTreeMap<Delivery, Duration>>>);

impl Delays {
    pub(super) fn record(&self, reader: Host, payload: &[u8]) {
        let now = unix_now();
        if let Some(delay) = since_stamp(payload, now) {
            lock(&self.0).entry(Delivery { reader, published: now - delay }).or_insert(delay);
        }
    }

    /// Records the messages that a node gets from others on these topics.
    pub(super) fn follow(&self, member: &Member, topics: &[Topic]) -> Result<(), Failure> {
        for topic in topics {
            let mut subscription = member.node.overlay.gossip.subscribe(*topic)?;
            let delays = self.clone();
            let reader = member.process.host();
            member.process.spawn(async move {
                while let Some(message) = subscription.recv().await {
                    delays.record(reader, &message.payload);
                }
            });
        }
        Ok(())
    }

    /// Waits until there are so many deliveries, or the rest counts as lost.
    pub(super) async fn wait_for(&self, expected: u64) {
        let deadline = Instant::now() + DRAIN;
        while self.count() < expected && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// All delays in seconds. Each lost one of the `expected` counts as [`DRAIN`], so that losing is never faster.
    pub(super) fn secs(&self, expected: usize) -> Vec<f64> {
        let mut secs: Vec<_> = lock(&self.0).values().map(Duration::as_secs_f64).collect();
        secs.resize(expected, DRAIN.as_secs_f64());
        secs
    }

    pub(super) fn count(&self) -> u64 {
        lock(&self.0).len() as u64
    }

    pub(super) fn clear(&self) {
        lock(&self.0).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nsn_testnet::stock::stamped;

    #[test]
    fn second_copy_does_not_hide_a_lost_delivery() {
        let delays = Delays::default();
        let payload = stamped(unix_now(), 0);
        delays.record(Host(1), &payload);
        delays.record(Host(1), &payload);

        assert_eq!(delays.count(), 1);
        assert_eq!(delays.secs(2)[1..], [DRAIN.as_secs_f64()]);
    }
}
