//! State of a connected viewer, about 900 bytes.

use super::send_buffer::SendBuffer;
use crate::{content::BlobId, pacing, quota::ClientId, sync::lock, wire::Priority};
use libp2p::PeerId;
use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

/// Blobs whose read position is remembered.
const MAX_READ_POSITIONS: usize = 8;

/// Maximum time a response waits for seeks in a row: the viewer may not read them.
const MAX_SEEK_DELAY: Duration = Duration::from_secs(1);

/// The server's state of one viewer.
pub(super) struct ViewerState {
    pub(super) peer: PeerId,
    /// `None` over the overlay.
    pub(super) addr: Option<IpAddr>,
    pub(super) client: ClientId,
    /// Bandwidth share when the total rate is reached; an unknown viewer has 100.
    pub(super) weight: u32,
    /// Whose share it uses: on the internet that of its address unless it is bound, since keys are free.
    pub(super) lane: PeerId,
    /// The send buffer of its QUIC connection.
    pub(super) send_buffer: Option<Arc<SendBuffer>>,
    /// Cancelled when its QUIC connection has ended.
    pub(super) left: Option<CancellationToken>,
    served: AtomicBool,
    history: Mutex<ReadHistory>,
    /// Number of seeks being sent.
    seeks: watch::Sender<u32>,
}

/// Counts a seek as being sent until dropped.
pub(super) struct SeekGuard(Arc<ViewerState>);

impl Drop for SeekGuard {
    fn drop(&mut self) {
        self.0.seeks.send_modify(|seeks| *seeks = seeks.saturating_sub(1));
    }
}

impl ViewerState {
    pub(super) fn new(peer: PeerId, addr: Option<IpAddr>, client: ClientId, weight: u32) -> Self {
        let (served, history, seeks) =
            (AtomicBool::new(false), Mutex::default(), watch::Sender::new(0));
        let shared_addr = addr.filter(|_| pacing::uses_uplink(addr) && !client.is_bound());
        let lane = shared_addr.map_or(peer, pacing::peer_at);
        Self {
            peer,
            addr,
            client,
            weight,
            lane,
            send_buffer: None,
            left: None,
            served,
            history,
            seeks,
        }
    }

    /// Awaits acknowledgements of one response. Returns `None` once the viewer has acknowledged less than
    /// `min_bytes` of all its responses in a `period`.
    pub(super) async fn unless_stalled<T>(
        &self,
        period: Duration,
        min_bytes: u64,
        waiting: impl Future<Output = T>,
    ) -> Option<T> {
        let released = || self.send_buffer.as_deref().map_or(0, SendBuffer::released);
        let mut waiting = std::pin::pin!(waiting);
        loop {
            let before = released();
            let result = timeout(period, &mut waiting).await.ok();
            if result.is_some() || released() - before < min_bytes {
                return result;
            }
        }
    }

    /// Marks the beginning of a seek. The connection sends it before other streams, but its send
    /// window is bounded, so other responses pause to leave it free.
    pub(super) fn seeking(self: &Arc<Self>) -> SeekGuard {
        self.seeks.send_modify(|seeks| *seeks += 1);
        SeekGuard(Arc::clone(self))
    }

    /// Waits until no seek is being sent, and returns the time waited. `waited` adds up the time
    /// for which this response has waited since there was last no seek; at most one second.
    pub(super) async fn wait_for_seeks(&self, waited: &mut Duration) -> Duration {
        if *self.seeks.borrow() == 0 {
            *waited = Duration::ZERO;
            return Duration::ZERO;
        }
        let (began, remaining) = (Instant::now(), MAX_SEEK_DELAY.saturating_sub(*waited));
        let mut seeks = self.seeks.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = timeout(remaining, seeks.wait_for(|seeks| *seeks == 0)).await;
        let took = began.elapsed();
        *waited += took;
        took
    }

    /// Whether this viewer was served before.
    pub(super) fn was_served(&self) -> bool {
        self.served.load(Ordering::Relaxed)
    }

    pub(super) fn set_served(&self) {
        self.served.store(true, Ordering::Relaxed);
    }

    /// Infers the priority of a request that states none. Without `fill` the client is another
    /// relay, which continues a blob where a source stopped; as a seek it would delay its other
    /// viewers.
    pub(super) fn infer_priority(
        &self,
        id: BlobId,
        range: Option<(u64, u64)>,
        fill: bool,
    ) -> Priority {
        if fill { lock(&self.history).classify(id, range) } else { Priority::Play }
    }
}

/// End of the last range read, for the most recently read blobs.
#[derive(Debug, Default)]
struct ReadHistory(VecDeque<(BlobId, u64)>);

impl ReadHistory {
    /// Classifies a range: it is a seek unless it begins at 0 or where the viewer stopped reading.
    fn classify(&mut self, id: BlobId, range: Option<(u64, u64)>) -> Priority {
        let Some((first, end)) = range else { return Priority::Play };
        let index = self.0.iter().position(|(blob, reached)| *blob == id && *reached == first);
        let is_continued = index.and_then(|index| self.0.remove(index)).is_some();
        if self.0.len() >= MAX_READ_POSITIONS {
            self.0.pop_front();
        }
        self.0.push_back((id, end));
        if first == 0 || is_continued { Priority::Play } else { Priority::Seek }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Priority::{Play, Seek};

    fn viewer() -> ViewerState {
        ViewerState::new(PeerId::random(), None, ClientId::at([10, 0, 0, 1].into()), 100)
    }

    #[test]
    fn range_after_a_jump_is_a_seek() {
        let mut history = ReadHistory::default();
        let (film, other) = (BlobId([1; 32]), BlobId([2; 32]));
        let mut classify = |id, first, end| history.classify(id, Some((first, end)));
        assert_eq!(classify(film, 0, 100), Play);
        assert_eq!(classify(film, 100, 200), Play);
        // Two blobs read in turns.
        assert_eq!(classify(other, 0, 50), Play);
        assert_eq!(classify(film, 200, 300), Play);
        assert_eq!(classify(other, 50, 60), Play);
        assert_eq!(classify(film, 5000, 5100), Seek);
        assert_eq!(classify(film, 5100, 5200), Play);
        assert_eq!(classify(film, 300, 400), Play);
        assert_eq!(classify(other, 200, 300), Seek);
        assert_eq!(history.classify(film, None), Play);
    }

    #[test]
    fn relay_resuming_a_blob_does_not_seek() {
        let viewer = viewer();
        let rest = Some((500_000, 1_000_000));
        assert_eq!(viewer.infer_priority(BlobId([1; 32]), rest, false), Play);
        assert_eq!(viewer.infer_priority(BlobId([1; 32]), rest, true), Seek);
    }

    #[tokio::test]
    async fn responses_wait_for_seeks_within_a_limit() {
        let viewer = Arc::new(viewer());
        let mut waited = Duration::ZERO;
        assert_eq!(viewer.wait_for_seeks(&mut waited).await, Duration::ZERO);
        let (first, second) = (viewer.seeking(), viewer.seeking());
        tokio::select! {
            biased;
            _ = viewer.wait_for_seeks(&mut waited) => panic!("two are being sent"),
            () = async { drop(first) } => {}
        }
        // A seek that the viewer does not read.
        assert!(viewer.wait_for_seeks(&mut waited).await >= MAX_SEEK_DELAY);
        assert!(viewer.wait_for_seeks(&mut waited).await < MAX_SEEK_DELAY / 2, "it has waited");
        drop(second);
        viewer.wait_for_seeks(&mut waited).await;
        assert_eq!(waited, Duration::ZERO);
    }

    #[test]
    fn read_history_is_bounded() {
        let mut history = ReadHistory::default();
        for first in 1..1000 {
            assert_eq!(history.classify(BlobId([1; 32]), Some((first * 10, first * 10 + 1))), Seek);
            assert!(history.0.len() <= MAX_READ_POSITIONS);
        }
    }
}
