//! Conservative default weights, for tests and for runtimes without benchmarks of their own.
//!
//! Database accesses are counted from the code and use the runtime's `DbWeight`. Computation is
//! estimated at several times its duration on a slow server CPU. Values that each block needs are
//! left out: `on_initialize` accounts for them once.

use core::marker::PhantomData;

use frame_support::{traits::Get, weights::Weight};

/// Picoseconds per microsecond. The unit of `ref_time` is the picosecond.
const MICROSECOND: u64 = 1_000_000;

/// Proof size of a storage read, in bytes: the largest value that is read, and its trie nodes.
const READ_PROOF: u64 = 4 * 1024;

/// Weights of the calls and hooks, and of the functions that other pallets call.
///
/// The newest calls default to the weight of an older one that does at least as much, so that the weights that a
/// runtime has generated before them still compile.
pub trait WeightInfo {
    /// Weight of `publish`.
    fn publish() -> Weight;
    /// Weight of `renew`.
    fn renew() -> Weight;
    /// Weight of `retire`.
    fn retire() -> Weight;
    /// Weight of `take_down`.
    fn take_down() -> Weight;
    /// Weight of `set_price`.
    fn set_price() -> Weight;
    /// Weight of `register_node`.
    fn register_node() -> Weight;
    /// Weight of `retire_node`.
    fn retire_node() -> Weight;
    /// Weight of `claim_rent`.
    fn claim_rent() -> Weight;
    /// Weight of `set_channel`.
    fn set_channel() -> Weight;
    /// Weight of `bar_channel`.
    fn bar_channel() -> Weight;
    /// Weight of `set_link`.
    fn set_link() -> Weight;
    /// Weight of `spare`.
    fn spare() -> Weight {
        Self::take_down()
    }
    /// Weight of `bar`.
    fn bar() -> Weight {
        Self::publish()
    }
    /// Weight of `release`.
    fn release() -> Weight {
        Self::take_down()
    }
    /// Weight of `raise_copies`.
    fn raise_copies() -> Weight {
        Self::publish()
    }
    /// Weight of recording the result of an audit, which ends a pause and is paid.
    fn record() -> Weight;
    /// Weight of drawing the seed of a new storage node.
    fn draw_seed() -> Weight;
    /// Weight of removing the storage node of a withdrawn binding.
    fn on_withdraw() -> Weight;
    /// Weight of the first block of a week.
    fn begin_week() -> Weight;
    /// Weight of `on_idle` if it checks and removes `contents` contents.
    fn on_idle(contents: u32) -> Weight;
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
    /// Reads the number and the registration of an earlier one, and the account. Writes number,
    /// registration and account.
    fn publish() -> Weight {
        Self::cost(150, 3, 3)
    }

    /// Reads the number; reads and writes the registration and the account.
    fn renew() -> Weight {
        Self::cost(120, 3, 2)
    }

    /// Reads the number; reads and writes the registration.
    fn retire() -> Weight {
        Self::cost(60, 2, 1)
    }

    /// Reads the number; reads and writes the registration.
    fn take_down() -> Weight {
        Self::cost(60, 2, 1)
    }

    /// Settings only.
    fn set_price() -> Weight {
        Self::cost(30, 0, 0)
    }

    /// Reads the binding and the rent of a week; reads and writes the storage node, its income, the account
    /// and its room.
    fn register_node() -> Weight {
        Self::cost(240, 6, 4)
    }

    /// Reads the binding; reads and writes the storage node and its account's room.
    fn retire_node() -> Weight {
        Self::cost(90, 3, 2)
    }

    /// Reads the binding and the rent of a week; reads and writes the storage node, its income and the
    /// account.
    fn claim_rent() -> Weight {
        Self::cost(150, 5, 3)
    }

    /// Reads and writes the channel and the account.
    fn set_channel() -> Weight {
        Self::cost(120, 2, 2)
    }

    /// Reads and writes the channel.
    fn bar_channel() -> Weight {
        Self::cost(40, 1, 1)
    }

    /// Reads the number, the registration and its earlier link. Reads and writes the link, its name, the
    /// log and the account.
    fn set_link() -> Weight {
        Self::cost(300, 7, 4)
    }

    /// Reads the binding and the rents of two weeks; reads and writes the storage node, its income and its
    /// account's room.
    fn record() -> Weight {
        Self::cost(120, 6, 3)
    }

    /// Reads and writes the storage node.
    fn draw_seed() -> Weight {
        Self::cost(20, 1, 1)
    }

    /// Reads the rent of a week; reads and writes the storage node, its income and the account.
    fn on_withdraw() -> Weight {
        Self::cost(150, 4, 3)
    }

    /// Reads and writes the rent of a week.
    fn begin_week() -> Weight {
        Self::cost(40, 1, 1)
    }

    /// Reads and writes the progress of the iteration. For each content, reads and writes
    /// registration, number and account, and removes the name of its link.
    fn on_idle(contents: u32) -> Weight {
        Self::cost(30, 1, 1)
            .saturating_add(Self::cost(80, 3, 4).saturating_mul(u64::from(contents)))
    }
}
