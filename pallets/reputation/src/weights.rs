//! Conservative default weights, for tests and for runtimes without benchmarks of their own.
//!
//! Database accesses are counted from the code and use the runtime's `DbWeight`. Computation is
//! estimated at several times its duration on a slow server CPU.

use core::marker::PhantomData;

use frame_support::{traits::Get, weights::Weight};

/// Picoseconds per microsecond. The unit of `ref_time` is the picosecond.
const MICROSECOND: u64 = 1_000_000;

/// Proof size of a storage read, in bytes. Covers the largest value that the calls read (a list of
/// 16 keys, 513 bytes) and its trie nodes.
const READ_PROOF: u64 = 4 * 1024;

/// Size of an entry in the list of changes, in bytes.
const TOUCHED: u64 = 33;

/// Weights of the calls and hooks, and of the functions in [`crate::traits`].
pub trait WeightInfo {
    /// Weight of `bind_peer`.
    fn bind_peer() -> Weight;
    /// Weight of `record` with `entries` entries.
    fn record(entries: u32) -> Weight;
    /// Weight of `record_limited` with `entries` entries. The default is that of `record`, which
    /// reads and writes the same.
    fn record_limited(entries: u32) -> Weight {
        Self::record(entries)
    }
    /// Weight of `unbind_peer`.
    fn unbind_peer() -> Weight;
    /// Weight of `withdraw`.
    fn withdraw() -> Weight;
    /// Weight of one change by [`ScoreWriter`](crate::ScoreWriter).
    fn add() -> Weight;
    /// Weight of a call of [`Absences`](crate::Absences). The default is that of `unbind_peer` twice,
    /// which reads and writes a binding.
    fn note_silence() -> Weight {
        Self::unbind_peer().saturating_mul(2)
    }
    /// Weight of `on_idle` if it checks and removes `accounts` accounts.
    fn on_idle(accounts: u32) -> Weight;
    /// Weight of `on_finalize` in a block with `touched` changes.
    fn on_finalize(touched: u32) -> Weight;
}

/// Weights with the database costs of the runtime `T`.
pub struct SubstrateWeight<T>(PhantomData<T>);

impl<T: frame_system::Config> SubstrateWeight<T> {
    /// Weight of `computing` microseconds, `reads` and `writes`.
    fn cost(computing: u64, reads: u64, writes: u64) -> Weight {
        let (time, proof) =
            (computing.saturating_mul(MICROSECOND), reads.saturating_mul(READ_PROOF));
        Weight::from_parts(time, proof)
            .saturating_add(T::DbWeight::get().reads_writes(reads, writes))
    }
}

impl<T: frame_system::Config> WeightInfo for SubstrateWeight<T> {
    /// Reads the binding, the account's keys, nonce, balance and holds, the genesis hash, the next
    /// index, the key's history, the account's scores and the list of changes. Writes all of these
    /// but the hash, and the entry of the index. An ed25519 verification takes about 60 us, and
    /// each of five events up to 10 us.
    fn bind_peer() -> Weight {
        Self::cost(280, 10, 10)
    }

    /// Assumes that each entry has a different account: reads its scores and keys and writes its
    /// scores. The list of changes is cached after the first access.
    fn record(entries: u32) -> Weight {
        let entries = u64::from(entries);
        Self::cost(20, 1, 1).saturating_add(Self::cost(25, 2, 1).saturating_mul(entries))
    }

    /// Reads and writes the binding.
    fn unbind_peer() -> Weight {
        Self::cost(40, 1, 1)
    }

    /// Reads the binding and the absence, and writes the absence.
    fn note_silence() -> Weight {
        Self::cost(20, 2, 1)
    }

    /// Reads the binding, its absence, the account's balance, holds, keys and scores, and the list of changes.
    /// Writes all of these but the scores, and the entry of the index and the key's history.
    fn withdraw() -> Weight {
        Self::cost(120, 7, 8)
    }

    /// Reads the account's scores and keys, writes the scores.
    fn add() -> Weight {
        Self::cost(25, 3, 2)
    }

    /// Reads and writes the progress of the iteration. For each account, reads and removes its
    /// scores and reads its keys.
    fn on_idle(accounts: u32) -> Weight {
        Self::cost(15, 1, 1)
            .saturating_add(Self::cost(10, 2, 1).saturating_mul(u64::from(accounts)))
    }

    /// Reads the list of changes and the revision; writes both and the log entry. The list is
    /// sorted.
    fn on_finalize(touched: u32) -> Weight {
        Self::cost(20, 2, 3).saturating_add(
            Weight::from_parts(MICROSECOND, TOUCHED).saturating_mul(u64::from(touched)),
        )
    }
}
