//! Limits open streams in total and per peer.

use crate::{PeerId, metrics_builder::gauge};
use nsn_base::sync::lock;
use prometheus_endpoint::{Gauge, U64};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

/// Limits the open streams of one direction. Clones share their counts.
#[derive(Clone)]
pub(super) struct StreamLimiter {
    per_peer: usize,
    max: usize,
    open: Arc<Mutex<OpenStreams>>,
    open_gauge: Gauge<U64>,
}

/// Peers with at least one open stream, about 100 bytes each; the stream limit bounds them.
#[derive(Default)]
struct OpenStreams {
    all: usize,
    peers: HashMap<PeerId, usize>,
}

/// Permit of an open or opening stream. Dropping it frees the slot.
pub(super) struct StreamPermit {
    limiter: StreamLimiter,
    peer: PeerId,
}

impl StreamLimiter {
    pub(super) fn new(per_peer: usize, max: usize, open_gauge: Gauge<U64>) -> Self {
        Self { per_peer, max, open: Arc::default(), open_gauge }
    }

    /// Acquires a permit for one more stream; `None` if a limit is reached.
    pub(super) fn try_acquire(&self, peer: PeerId) -> Option<StreamPermit> {
        let mut open = lock(&self.open);
        let peer_count = open.peers.get(&peer).copied().unwrap_or(0);
        if peer_count >= self.per_peer || open.all >= self.max {
            return None;
        }
        open.all += 1;
        open.peers.insert(peer, peer_count + 1);
        self.open_gauge.set(gauge(open.all));
        Some(StreamPermit { limiter: self.clone(), peer })
    }

    /// Whether the peer has open streams.
    pub(super) fn has(&self, peer: &PeerId) -> bool {
        lock(&self.open).peers.contains_key(peer)
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut open = lock(&self.limiter.open);
        open.all = open.all.saturating_sub(1);
        if let Some(peer_count) = open.peers.get_mut(&self.peer) {
            *peer_count = peer_count.saturating_sub(1);
            if *peer_count == 0 {
                open.peers.remove(&self.peer);
            }
        }
        self.limiter.open_gauge.set(gauge(open.all));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;

    #[test]
    fn limits_hold_and_dropped_permits_free_slots() {
        let gauge = Gauge::new("open", "open").unwrap();
        let limiter = StreamLimiter::new(2, 3, gauge.clone());
        let [a, b] = [1, 2].map(|n| peer_id_of(&[n; 32]).unwrap());
        let first = limiter.try_acquire(a).unwrap();
        let _second = limiter.try_acquire(a).unwrap();
        assert!(limiter.try_acquire(a).is_none());
        let _third = limiter.try_acquire(b).unwrap();
        assert!(limiter.try_acquire(b).is_none(), "the total limit is three");
        assert_eq!(gauge.get(), 3);
        drop(first);
        assert_eq!(gauge.get(), 2);
        let _again = limiter.try_acquire(b).unwrap();
        assert_eq!(lock(&limiter.open).peers.len(), 2);
    }
}
