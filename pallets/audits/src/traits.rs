//! Interfaces for other pallets.

use frame_support::weights::Weight;

use crate::tally::Verdict;

/// Learns how audited keys have done, to pay storage nodes and to pause those that fail.
pub trait StorageAudits {
    /// Records the verdict on the binding `index`, which stands for `windows` windows.
    ///
    /// Called for every subject with an outcome, so it has no effect on one that is not a storage node.
    fn record(index: u32, verdict: Verdict, windows: u32);

    /// Maximum weight of [`Self::record`].
    fn weight() -> Weight;
}
