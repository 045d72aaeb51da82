//! Updates the snapshot when the client's heads change.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use arc_swap::ArcSwap;
use futures::StreamExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    BlockRef, Chain, ChainView, Metrics, ReadError, Snapshot, View,
    follow::{self, Advance},
    left_right::LeftRightTables,
};

/// Maximum number of notifications merged into one update. They carry no data, so the limit can be
/// high.
const WAKEUPS: usize = 1_024;

/// The two heads, as metric labels.
const BEST: &str = "best";
const FINALIZED: &str = "finalized";

/// Follows the chain until shutdown.
pub struct Driver<C> {
    chain: C,
    /// Only locked by an update, one at a time.
    buffers: Mutex<LeftRightTables>,
    shared: Arc<ArcSwap<Snapshot>>,
    /// Increases when data for penalties changes.
    changed: watch::Sender<u64>,
    /// The block of the best view.
    best: watch::Sender<BlockRef>,
    metrics: Metrics,
}

impl<C: Chain> Driver<C> {
    /// Creates an empty view and its driver.
    pub(super) fn new(chain: C, buffers: LeftRightTables, metrics: Metrics) -> (ChainView, Self) {
        let empty = Snapshot { best: View::empty(), finalized: View::empty() };
        let shared = Arc::new(ArcSwap::from_pointee(empty));
        let (changed, changes) = watch::channel(0);
        let (best, heads) = watch::channel(BlockRef::NONE);
        let view = ChainView { shared: shared.clone(), changed: changes, heads };
        (view, Self { chain, buffers: Mutex::new(buffers), shared, changed, best, metrics })
    }

    /// Runs until `shutdown`, or until the client is gone.
    ///
    /// Runtime calls are synchronous and take some milliseconds each, so updates run on the
    /// blocking pool. They run one at a time, since each starts from the result of the previous
    /// one.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        // Subscribed before the first update, so that no change in between is missed.
        let mut wakeups = self.chain.wakeups().ready_chunks(WAKEUPS);
        loop {
            let worker = self.clone();
            let refresh = tokio::task::spawn_blocking(move || worker.refresh()).await;
            if let Err(error) = refresh {
                // The view is unchanged; the next notification triggers another attempt.
                tracing::error!(target: "nsn::services", %error, "chain view update panicked");
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                wakeup = wakeups.next() => if wakeup.is_none() { return },
            }
        }
    }

    /// Updates the snapshot to the client's heads and notifies subscribers. Blocks during the
    /// runtime calls.
    pub fn refresh(&self) {
        if self.advance() {
            self.changed.send_modify(|count| *count = count.wrapping_add(1));
        }
    }

    /// Updates the snapshot to the client's heads. Returns whether any data for penalties changed.
    /// If a state cannot be read (there is none during a warp sync), the view stays unchanged until
    /// the first block with a readable state.
    pub fn advance(&self) -> bool {
        // A panic leaves no partially changed table behind, see `LeftRightTables::apply`.
        let mut buffers = self.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        let heads = self.chain.heads();
        let old = self.shared.load_full();
        // The finalised view first, since the best view uses its table.
        let finalized = if old.finalized.block == heads.finalized {
            old.finalized.clone()
        } else {
            let started = Instant::now();
            let advance =
                follow::finalized(&self.chain, &mut buffers, &old.finalized, heads.finalized);
            self.record_advance(FINALIZED, started, &old.finalized, heads.finalized, advance)
        };
        let best = if old.best.block == heads.best && old.best.peers.same_table(&finalized.peers) {
            old.best.clone()
        } else {
            let started = Instant::now();
            let advance =
                follow::best(&self.chain, &finalized, &old.best, heads.best, buffers.limit());
            let best = self.record_advance(BEST, started, &old.best, heads.best, advance);
            // If the best state cannot be read, the best view must not be older than the finalised
            // one.
            if best.block.number < finalized.block.number { finalized.clone() } else { best }
        };
        self.metrics.finalized(&finalized);
        let head = best.block;
        let new = Snapshot { best, finalized };
        let best_differs = match (old.best_if_lagging(), new.best_if_lagging()) {
            (Some(old), Some(new)) => differs(old, new),
            (old, new) => old.is_some() != new.is_some(),
        };
        let changed = best_differs || differs(&old.finalized, &new.finalized);

        self.shared.store(Arc::new(new));
        self.best.send_if_modified(|known| std::mem::replace(known, head) != head);
        changed
    }

    /// Returns the view at its new block, or `old` if the state could not be read, so that a view
    /// always matches the block it names. The next notification triggers another attempt.
    fn record_advance(
        &self,
        head: &'static str,
        started: Instant,
        old: &View,
        target: BlockRef,
        advance: Result<Advance, ReadError>,
    ) -> View {
        match advance {
            // The same block on a newer table does not count as an advance.
            Ok(advance) if old.block == target => advance.view,
            Ok(advance) => {
                self.metrics.moved(head, &advance, started.elapsed());
                if advance.applied.refused > 0 {
                    tracing::warn!(
                        target: "nsn::services",
                        head,
                        number = target.number,
                        ignored = advance.applied.refused,
                        "reputation table is full; further bound keys are treated as unbound"
                    );
                }
                advance.view
            }
            Err(error) => {
                self.metrics.failed(head);
                tracing::warn!(
                    target: "nsn::services",
                    head,
                    number = target.number,
                    %error,
                    "cannot read reputation from the chain state; using the last known values"
                );
                old.clone()
            }
        }
    }
}

/// Whether scores or validators may differ. A new day counts, since scores decay by it.
fn differs(old: &View, new: &View) -> bool {
    !old.peers.same(&new.peers)
        || old.day != new.day
        || !Arc::ptr_eq(&old.validators, &new.validators)
}
