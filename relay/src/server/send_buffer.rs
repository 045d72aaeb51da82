//! Shares the send buffer of a QUIC connection among its responses.
//!
//! Data in the buffer has had its turn at the uplink, so the buffer must be short. But if quinn limited
//! it, the first response would fill it, and priorities would have nothing to order. So each response
//! has a limit of its own, and quinn always has data of the most urgent one.

use crate::{transport::on_release, wire::Priority};
use bytes::Bytes;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::watch;

/// Size of the buffer in congestion windows. After a lost packet, quinn holds everything behind it for
/// a second round trip, and for a third if it is lost again.
const WINDOWS: u64 = 3;
/// Smallest buffer in bytes.
const MIN_SIZE: u64 = 32 * 1024;
/// Pieces per limit, and their least and greatest length in bytes. quinn releases whole pieces.
const PIECES: u64 = 8;
const MIN_PIECE: u64 = 4 * 1024;
const MAX_PIECE: u64 = 64 * 1024;
/// Least round trip from which on a connection in a private network is treated like one to the
/// internet. Nearer viewers get whole blobs at once, which takes less CPU time.
const DISTANT: Duration = Duration::from_millis(10);

/// The place of a prefetch in the order in which a connection sends them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Order {
    /// A new part of a further quality, with the index of its stream. Live viewers wait for it.
    Secondary(u64),
    /// Any other response, with the index of its stream.
    Ordinary(u64),
}

/// The responses that have data left to write.
#[derive(Default)]
struct Writers {
    seeks: u64,
    plays: u64,
    /// By the order in which they are sent. At most `server.max_streams`.
    prefetches: BTreeSet<Order>,
}

impl Writers {
    /// Divisor of the buffer for one response. Those that take turns get equal parts. A prefetch gets
    /// enough to use the gaps of those before it, and all prefetches together less than two buffers.
    fn divisor(&self, priority: Priority, order: Order) -> u64 {
        match priority {
            Priority::Seek => self.seeks.max(1),
            Priority::Play => self.plays.max(1),
            Priority::Prefetch => {
                let before = self.prefetches.range(..order).count() as u64;
                (1 + before + u64::from(self.seeks + self.plays > 0)).pow(2)
            }
        }
    }
}

/// The send buffer of a connection.
pub(super) struct SendBuffer {
    connection: quinn::Connection,
    uses_uplink: bool,
    max_size: u64,
    writers: watch::Sender<Writers>,
    /// Bytes that were written to the connection, and those that it has released. The pieces in it count
    /// the latter, and must not keep the connection alive.
    written: AtomicU64,
    released: Arc<AtomicU64>,
}

impl SendBuffer {
    /// `send_window` is quinn's limit in bytes, half of which is left for more urgent responses.
    pub(super) fn new(
        connection: quinn::Connection,
        uses_uplink: bool,
        send_window: u64,
    ) -> Arc<Self> {
        let writers = watch::Sender::default();
        Arc::new(Self {
            connection,
            uses_uplink,
            max_size: send_window / 2,
            writers,
            written: AtomicU64::new(0),
            released: Arc::default(),
        })
    }

    /// A share for a response; `None` if the viewer is near.
    pub(super) fn share(self: &Arc<Self>, priority: Priority, order: Order) -> Option<BufferShare> {
        if !self.uses_uplink && self.connection.stats().path.min_rtt < DISTANT {
            return None;
        }

        // Limits only shrink, so no writer has to be woken.
        self.writers.send_if_modified(|writers| {
            match priority {
                Priority::Seek => writers.seeks += 1,
                Priority::Play => writers.plays += 1,
                Priority::Prefetch => drop(writers.prefetches.insert(order)),
            }
            false
        });
        Some(BufferShare { buffer: Arc::clone(self), priority, order, used: watch::Sender::new(0) })
    }

    /// Bytes of all shares that have left the buffer so far.
    pub(super) fn released(&self) -> u64 {
        self.released.load(Relaxed)
    }

    fn size(&self) -> u64 {
        self.connection.stats().path.cwnd.saturating_mul(WINDOWS).min(self.max_size).max(MIN_SIZE)
    }
}

/// The part of the buffer that one response may fill. Drop it when everything is written.
pub(super) struct BufferShare {
    buffer: Arc<SendBuffer>,
    priority: Priority,
    order: Order,
    /// Unacknowledged bytes.
    used: watch::Sender<u64>,
}

impl BufferShare {
    /// Waits until a piece may be written, and returns its maximum length in bytes.
    pub(super) async fn wait_for_space(&self) -> usize {
        let mut used = self.used.subscribe();
        let mut writers = self.buffer.writers.subscribe();
        loop {
            let divisor = writers.borrow_and_update().divisor(self.priority, self.order);
            let size = self.buffer.size();
            let limit = size / divisor;
            // Responses that wait for a fill do not use their parts, and must not leave the line idle.
            let total = self.buffer.written.load(Relaxed).saturating_sub(self.buffer.released());
            if *used.borrow_and_update() <= limit || total < size / 2 {
                return usize::try_from((limit / PIECES).clamp(MIN_PIECE, MAX_PIECE))
                    .unwrap_or(usize::MAX);
            }

            // Neither fails, since `self` owns the senders.
            let _ = tokio::select! {
                changed = used.changed() => changed,
                changed = writers.changed() => changed,
            };
        }
    }

    /// Counts a piece of `bytes` against this share until it is acknowledged.
    pub(super) fn track(&self, piece: &mut [Bytes], bytes: u64) {
        let Some(last) = piece.last_mut() else { return };
        self.used.send_modify(|used| *used += bytes);
        self.buffer.written.fetch_add(bytes, Relaxed);

        let used = self.used.clone();
        let released = Arc::clone(&self.buffer.released);
        *last = on_release(std::mem::take(last), move |_| {
            released.fetch_add(bytes, Relaxed);
            used.send_modify(|used| *used -= bytes);
        });
    }
}

impl Drop for BufferShare {
    fn drop(&mut self) {
        self.buffer.writers.send_modify(|writers| match self.priority {
            Priority::Seek => writers.seeks -= 1,
            Priority::Play => writers.plays -= 1,
            Priority::Prefetch => drop(writers.prefetches.remove(&self.order)),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefetches_get_what_urgent_responses_leave() {
        let orders = [Order::Secondary(8), Order::Ordinary(3), Order::Ordinary(5)];
        let mut writers = Writers { prefetches: orders.into(), ..Writers::default() };
        assert_eq!(orders.map(|order| writers.divisor(Priority::Prefetch, order)), [1, 4, 9]);

        writers.plays = 30;
        writers.seeks = 1;
        assert_eq!(writers.divisor(Priority::Prefetch, Order::Secondary(8)), 4);
        assert_eq!(writers.divisor(Priority::Play, Order::Ordinary(9)), 30);
        assert_eq!(writers.divisor(Priority::Seek, Order::Ordinary(10)), 1);
    }
}
