//! One budget for the bytes that wait in the send queues of a server's connections.
//!
//! A producer reserves the length of a message before it encodes it, and the server reports what
//! each socket has taken. jsonrpsee limits only the number of queued messages, and does not say when
//! one has left. The caller passes the time.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use prometheus_endpoint::{Gauge, U64};

use crate::{metrics_builder::gauge, sync::lock};

/// The budget, in bytes.
const LIMIT: usize = 256 << 20;

/// The part of the budget that connections with more than [`SMALL_SHARE`] bytes can fill. The rest
/// keeps small messages flowing on 2,000 connections.
const LARGE_LIMIT: usize = 192 << 20;
const SMALL_SHARE: usize = 32 << 10;

/// Maximum bytes of one connection, unless they are one message.
pub const CONNECTION_LIMIT: usize = 4 << 20;

/// A connection has stalled if for this long it has taken neither a whole message nor
/// [`PROGRESS_BYTES`]. It is closed if the budget runs out.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const PROGRESS_BYTES: usize = 256 << 10;

/// Minimum interval between two searches for stalled connections.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// The reservations of one connection.
struct Queue {
    /// Lengths of its messages, oldest first. A message is in memory until all of it is written.
    lengths: VecDeque<usize>,
    /// Their sum.
    reserved: usize,
    /// Bytes of the first one that are written.
    written: usize,
    progress_at: Instant,
    close: Box<dyn Fn() + Send>,
}

impl Queue {
    /// Returns the number of bytes that become free.
    fn on_written(&mut self, bytes: usize, now: Instant) -> usize {
        let has_progress = self.written % PROGRESS_BYTES + bytes >= PROGRESS_BYTES;
        let mut freed = 0;
        self.written += bytes;
        while let Some(length) = self.lengths.pop_front_if(|length| *length <= self.written) {
            self.written -= length;
            freed += length;
        }

        if self.lengths.is_empty() {
            self.written = 0;
        }
        if has_progress || freed > 0 {
            self.progress_at = now;
        }
        self.reserved -= freed;
        freed
    }

    /// Removes the newest message of this length. Returns the number of bytes that become free.
    fn cancel(&mut self, bytes: usize, now: Instant) -> usize {
        let Some(place) = self.lengths.iter().rposition(|length| *length == bytes) else {
            return 0;
        };
        self.lengths.remove(place);
        self.reserved -= bytes;
        // What was written for it counts for the next ones.
        bytes + self.on_written(0, now)
    }
}

struct State {
    queues: HashMap<u64, Queue>,
    next_id: u64,
    reserved: usize,
    metric: Gauge<U64>,
    searched_at: Option<Instant>,
}

impl State {
    fn set_reserved(&mut self, bytes: usize) {
        self.reserved = bytes;
        self.metric.set(gauge(bytes));
    }

    fn try_reserve(&mut self, id: u64, bytes: usize, now: Instant) -> bool {
        let Some(queue) = self.queues.get_mut(&id) else { return false };
        let share = queue.reserved + bytes;
        if share > CONNECTION_LIMIT && queue.reserved > 0 {
            return false;
        }

        let limit = if share > SMALL_SHARE { LARGE_LIMIT } else { LIMIT };
        if self.reserved + bytes > limit && self.reserved > 0 {
            self.close_stalled(now);
            return false;
        }

        if queue.reserved == 0 {
            queue.progress_at = now;
        }
        queue.lengths.push_back(bytes);
        queue.reserved = share;
        self.set_reserved(self.reserved + bytes);
        true
    }

    fn close_stalled(&mut self, now: Instant) {
        if self.searched_at.is_some_and(|at| now < at + SEARCH_INTERVAL) {
            return;
        }

        self.searched_at = Some(now);
        for queue in self.queues.values() {
            if queue.reserved > 0 && now >= queue.progress_at + STALL_TIMEOUT {
                (queue.close)();
            }
        }
    }
}

/// The budget of a server. Cheap to clone.
#[derive(Clone)]
pub struct SendBudget(Arc<Mutex<State>>);

impl SendBudget {
    /// Creates a budget. `metric` gets the number of reserved bytes.
    pub fn new(metric: Gauge<U64>) -> Self {
        let queues = HashMap::new();
        Self(Arc::new(Mutex::new(State {
            queues,
            next_id: 0,
            reserved: 0,
            metric,
            searched_at: None,
        })))
    }

    /// Adds a connection. `close` must end it, and must not use the budget.
    pub fn open(&self, close: impl Fn() + Send + 'static, now: Instant) -> SocketGuard {
        let close = Box::new(close);
        let queue =
            Queue { lengths: VecDeque::new(), reserved: 0, written: 0, progress_at: now, close };

        let mut state = lock(&self.0);
        let id = state.next_id;
        state.next_id += 1;
        state.queues.insert(id, queue);
        drop(state);
        SocketGuard(SendQuota { state: Arc::clone(&self.0), id })
    }
}

/// A producer's access to the budget for one connection. Cheap to clone.
#[derive(Clone)]
pub struct SendQuota {
    state: Arc<Mutex<State>>,
    id: u64,
}

impl SendQuota {
    /// Reserves memory for a message, or returns false if it must wait. At least `bytes` must then be
    /// sent or [cancelled](Self::cancel), since nothing else frees them.
    pub fn try_reserve(&self, bytes: usize, now: Instant) -> bool {
        bytes == 0 || lock(&self.state).try_reserve(self.id, bytes, now)
    }

    /// Frees the reservation of a message that is not sent after all.
    pub fn cancel(&self, bytes: usize, now: Instant) {
        let state = &mut *lock(&self.state);
        let freed = state.queues.get_mut(&self.id).map_or(0, |queue| queue.cancel(bytes, now));
        state.set_reserved(state.reserved - freed);
    }
}

/// The server's side of a connection. Dropping it frees the connection's reservations.
pub struct SocketGuard(SendQuota);

impl SocketGuard {
    /// The handle for producers.
    pub fn quota(&self) -> SendQuota {
        self.0.clone()
    }

    /// Counts bytes that the socket has taken.
    pub fn on_written(&self, bytes: usize, now: Instant) {
        let state = &mut *lock(&self.0.state);
        let freed = state.queues.get_mut(&self.0.id).map_or(0, |it| it.on_written(bytes, now));
        state.set_reserved(state.reserved - freed);
    }
}

impl Drop for SocketGuard {
    fn drop(&mut self) {
        let state = &mut *lock(&self.0.state);
        let freed = state.queues.remove(&self.0.id).map_or(0, |queue| queue.reserved);
        state.set_reserved(state.reserved - freed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::sync::mpsc;

    const LARGEST: usize = 32 << 20;

    fn metric() -> Gauge<U64> {
        Gauge::new("reserved", "Reserved bytes").unwrap()
    }

    #[test]
    fn message_is_reserved_until_its_last_byte_is_written() {
        let now = Instant::now();
        let socket = SendBudget::new(metric()).open(|| (), now);
        socket.on_written(LARGEST, now);
        assert!(socket.quota().try_reserve(LARGEST, now));

        socket.on_written(LARGEST - 1, now);
        assert!(!socket.quota().try_reserve(1, now));
        socket.on_written(1, now);
        assert!(socket.quota().try_reserve(LARGEST, now));
    }

    #[test]
    fn cancelled_message_blocks_no_other() {
        let now = Instant::now();
        let reserved = metric();
        let socket = SendBudget::new(reserved.clone()).open(|| (), now);
        assert!(socket.quota().try_reserve(LARGEST, now));
        socket.on_written(100, now);

        socket.quota().cancel(LARGEST, now);
        assert_eq!(reserved.get(), 0);
        assert!(socket.quota().try_reserve(LARGEST, now));
    }

    #[test]
    fn full_budget_passes_small_messages_and_closes_only_stalled_connections() {
        let now = Instant::now();
        let budget = SendBudget::new(metric());
        let (closer, closed) = mpsc::channel();
        let sockets = [0, 1, 2, 3, 4, 5, 6].map(|number| {
            let closer = closer.clone();
            budget.open(move || closer.send(number).unwrap(), now)
        });
        assert_eq!(sockets.iter().filter(|it| it.quota().try_reserve(LARGEST, now)).count(), 6);

        let later = now + STALL_TIMEOUT;
        assert!(sockets[6].quota().try_reserve(SMALL_SHARE, later));
        assert_eq!(closed.try_iter().count(), 0);

        sockets[0].on_written(100, later);
        sockets[1..].iter().for_each(|it| it.on_written(PROGRESS_BYTES, later));
        assert!(!sockets[6].quota().try_reserve(LARGEST, later));
        assert_eq!(closed.try_iter().collect::<Vec<_>>(), [0]);
    }

    proptest! {
        #[test]
        fn reservations_stay_within_the_budget_and_end_with_their_sockets(
            steps in prop::collection::vec(
                (0..50_usize, any::<bool>(), prop_oneof![0..SMALL_SHARE, 0..LARGEST]),
                0..300,
            ),
        ) {
            let now = Instant::now();
            let reserved = metric();
            let budget = SendBudget::new(reserved.clone());
            let sockets: Vec<_> = (0..50).map(|_| budget.open(|| (), now)).collect();
            for (socket, is_write, bytes) in steps {
                match is_write {
                    true => sockets[socket].on_written(bytes, now),
                    false => _ = sockets[socket].quota().try_reserve(bytes, now),
                }
                prop_assert!(reserved.get() <= gauge(LIMIT));
            }

            drop(sockets);
            prop_assert_eq!(reserved.get(), 0);
        }
    }
}
