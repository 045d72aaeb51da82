//! Conservative default weights, estimated by hand.

use core::marker::PhantomData;

use frame_support::{traits::Get, weights::Weight};

/// Picoseconds per microsecond. The unit of `ref_time` is the picosecond.
const MICROSECOND: u64 = 1_000_000;

/// Proof size of a storage read, in bytes. Covers the list of 256 validators (8 KiB) and its trie
/// nodes.
const READ_PROOF: u64 = 12 * 1024;

/// Weights of the calls.
pub trait WeightInfo {
    /// Weight of `add`.
    fn add() -> Weight;
    /// Weight of `remove`.
    fn remove() -> Weight;
    /// Weight of `note_finalized`.
    fn note_finalized() -> Weight;
    /// Weight of `rejoin`.
    fn rejoin() -> Weight;
    /// Weight of recording the author of a block.
    fn note_author() -> Weight;
    /// Weight of `approve`. The default is that of `add`, which does more.
    fn approve() -> Weight {
        Self::add()
    }
    /// Weight of `join`. The default is that of `rejoin`, which reads and writes as much.
    fn join() -> Weight {
        Self::rejoin()
    }
}

/// Weights with the database costs of the runtime `T`.
pub struct SubstrateWeight<T>(PhantomData<T>);

impl<T: frame_system::Config> WeightInfo for SubstrateWeight<T> {
    /// Reads the account's session keys and the list; writes the list, the suspension and the approval.
    fn add() -> Weight {
        Weight::from_parts(50 * MICROSECOND, 2 * READ_PROOF)
            .saturating_add(T::DbWeight::get().reads_writes(2, 3))
    }

    /// Reads and writes the approval, the suspension and the list.
    fn remove() -> Weight {
        Weight::from_parts(50 * MICROSECOND, 3 * READ_PROOF)
            .saturating_add(T::DbWeight::get().reads_writes(3, 3))
    }

    /// Reads and writes the author's record.
    fn note_finalized() -> Weight {
        Weight::from_parts(20 * MICROSECOND, READ_PROOF)
            .saturating_add(T::DbWeight::get().reads_writes(1, 1))
    }

    /// Reads the suspension, the account's session keys and the list; writes the list, the
    /// suspension and the approval.
    fn rejoin() -> Weight {
        Weight::from_parts(60 * MICROSECOND, 3 * READ_PROOF)
            .saturating_add(T::DbWeight::get().reads_writes(3, 3))
    }

    /// Reads and writes the author's record.
    fn note_author() -> Weight {
        Weight::from_parts(20 * MICROSECOND, READ_PROOF)
            .saturating_add(T::DbWeight::get().reads_writes(1, 1))
    }
}
