//! Reputation by account, and bindings of overlay keys to accounts.
//!
//! - **Scores.** Each account has three components from 0 to 1000, initially 500. The part above
//!   500 decays weekly if nothing new is earned; a score below 500 stays until it is earned back.
//!   [`Outcome`] defines the changes. Scores are changed by other pallets through [`ScoreWriter`],
//!   by `Config::RecordOrigin` with [`Call::record`] and [`Call::record_limited`], and for a proven
//!   GRANDPA equivocation through the pallet's `OnOffenceHandler`.
//! - **Bindings.** An overlay key is bound to one account, and an account has a limited number of
//!   keys ([`Call::bind_peer`]). The key consents by a signature over [`bind_payload`], which is
//!   valid for one account, one chain and one use. A binding requires a deposit and ends with a
//!   delay: after [`Call::unbind_peer`] the key still counts as bound until the account may
//!   [`Call::withdraw`] it.
//! - **Key history.** Scores belong to the account, so a new key of an account has the account's
//!   scores. When a binding is withdrawn, scores below 500 are stored for the key ([`KeyHistory`]),
//!   and lower the scores of the next account that binds it. If both the key *and* the account are
//!   new, they start at 500; the deposit is the price of that.
//! - **Change log.** [`Revision`] increases by one in each block that changes the data of
//!   [`Pallet::peers`], and [`Log`] stores what changed ([`Pallet::changes_since`]).
//! - **Pruning.** Scores that have decayed to 500 carry no information. Once a day `on_idle`
//!   iterates over all accounts and removes them, as far as the remaining block weight allows.
//!
//! | module | content |
//! |---|---|
//! | `lib.rs` | storage, calls, events, errors and genesis |
//! | `types` | types in storage |
//! | `traits` | interfaces for other pallets |
//! | `bindings` | calls about bindings |
//! | `scores` | changes of scores |
//! | `absences` | what silence costs |
//! | `change_log` | revisions and changes for nodes |
//! | `pruning` | removal of neutral scores |
//! | `offences` | penalties for proven offences |
//! | `queries` | the runtime API |
//! | `try_state` | invariants of the state |
//! | `migrations` | storage migrations |
//! | `benchmarking`, `weights` | weights of calls and hooks |

#![cfg_attr(not(feature = "std"), no_std)]

extern crate alloc;

mod bindings;
mod change_log;
pub mod migrations;
mod offences;
mod pruning;
mod queries;
mod scores;
pub mod traits;
mod try_state;
pub mod types;
pub mod weights;

mod absences;
#[cfg(feature = "runtime-benchmarks")]
mod benchmarking;
#[cfg(test)]
mod mock;
#[cfg(test)]
mod tests;

pub use pallet::*;
pub use pallet_reputation_runtime_api::{
    Cause, Component, Earned, GRAYLIST_BELOW, MAX_SCORE, MIN_SCORE, NEUTRAL_SCORE, Outcome,
    OverlayKey, PeerChange, PeerEarned, PeerScore, Scores, bind_payload,
};
pub use pruning::sweep_within;
pub use scores::REFEREE_FLOOR;
pub use traits::{Absences, Bindings, OnWithdraw, ScoreReader, ScoreWriter};
pub use weights::WeightInfo;

// Needed by the code that the macros generate. Our own code is in the other modules, except for
// genesis.
#[allow(unused_qualifications, clippy::cast_possible_truncation, clippy::expect_used)]
#[frame_support::pallet]
pub mod pallet {
    use alloc::vec::Vec;

    use frame_support::{
        pallet_prelude::*,
        traits::fungible::{Mutate, MutateHold},
    };
    use frame_system::pallet_prelude::*;
    use sp_core::H256;

    use super::{
        Cause, Component, Earned, OnWithdraw, Outcome, OverlayKey, PeerScore, Scores, WeightInfo,
        types::{BalanceOf, Binding, Logged, Sweep, Touched},
    };

    const STORAGE_VERSION: StorageVersion = StorageVersion::new(2);

    /// Entries of [`Call::record`]: account, outcome and number of times.
    pub type Entries<T> = BoundedVec<
        (<T as frame_system::Config>::AccountId, Outcome, u16),
        <T as Config>::MaxRecordEntries,
    >;

    /// A binding of the runtime `T`.
    pub type BindingOf<T> =
        Binding<<T as frame_system::Config>::AccountId, BalanceOf<T>, BlockNumberFor<T>>;

    /// The pallet.
    #[pallet::pallet]
    #[pallet::storage_version(STORAGE_VERSION)]
    pub struct Pallet<T>(_);

    /// Configuration by the runtime.
    #[pallet::config]
    pub trait Config: frame_system::Config<Hash = H256> {
        /// Origin that may record outcomes.
        type RecordOrigin: EnsureOrigin<Self::RuntimeOrigin>;

        /// Currency of the deposits.
        type Currency: Mutate<Self::AccountId>
            + MutateHold<Self::AccountId, Reason = Self::RuntimeHoldReason>;

        /// The runtime's reasons for holds.
        type RuntimeHoldReason: From<HoldReason>;

        /// Deposit for each binding: the price of a peer that starts at 500.
        #[pallet::constant]
        type BindingDeposit: Get<BalanceOf<Self>>;

        /// Number of blocks for which a key stays bound after an unbind request. It must be longer
        /// than the time until the key's behaviour is recorded.
        #[pallet::constant]
        type UnbindDelay: Get<BlockNumberFor<Self>>;

        /// Blocks per day, the unit in which scores age; at least 1. Days are counted in 16 bits,
        /// which is enough for 179 years.
        #[pallet::constant]
        type DayLength: Get<BlockNumberFor<Self>>;

        /// Number of revisions for which the changes are stored, at least 1. A node that is further
        /// behind reads all peers again.
        #[pallet::constant]
        type KeptRevisions: Get<u32>;

        /// Maximum number of changed accounts and keys per block for which the changes are stored,
        /// at least 1. The change log takes 33 bytes for each.
        #[pallet::constant]
        type MaxTouched: Get<u32>;

        /// Maximum number of overlay keys per account. An account's list is one storage value of 32
        /// bytes per key.
        #[pallet::constant]
        type MaxKeysPerAccount: Get<u32>;

        /// Maximum number of entries per `record` call.
        #[pallet::constant]
        type MaxRecordEntries: Get<u32>;

        /// Learns of withdrawn bindings.
        type OnWithdraw: OnWithdraw<Self::AccountId>;

        /// Weights of the calls and hooks.
        type WeightInfo: WeightInfo;
    }

    /// Reasons for which the pallet holds a balance.
    #[pallet::composite_enum]
    pub enum HoldReason {
        /// Deposit for a binding.
        Binding,
    }

    /// Earned scores by account, 12 bytes each. Removed once they have decayed to neutral; scores
    /// below 500 stay until they are earned back.
    #[pallet::storage]
    pub type ScoresOf<T: Config> = StorageMap<_, Blake2_128Concat, T::AccountId, Earned>;

    /// Bindings by overlay key. Each has a deposit on hold, except those from genesis and from
    /// storage version 1.
    #[pallet::storage]
    pub type Bound<T: Config> = StorageMap<_, Blake2_128Concat, OverlayKey, BindingOf<T>>;

    /// Overlay keys bound to each account, in arbitrary order. Accounts without keys have no entry.
    #[pallet::storage]
    pub type KeysOf<T: Config> = StorageMap<
        _,
        Blake2_128Concat,
        T::AccountId,
        BoundedVec<OverlayKey, T::MaxKeysPerAccount>,
        ValueQuery,
    >;

    /// Overlay key and account of each binding, by the index of the binding.
    #[pallet::storage]
    pub type Numbered<T: Config> = StorageMap<_, Twox64Concat, u32, (OverlayKey, T::AccountId)>;

    /// Bound overlay keys whose absence has been charged. A passed audit or the withdrawal removes the entry.
    #[pallet::storage]
    pub type Absent<T: Config> = StorageMap<_, Blake2_128Concat, OverlayKey, ()>;

    /// Index of the next binding, which is the number of bindings ever made.
    #[pallet::storage]
    pub type NextIndex<T: Config> = StorageValue<_, u32, ValueQuery>;

    /// Penalties of unbound overlay keys: the scores of the last account at the withdrawal, each
    /// limited to 500, and at least one of them below. The next account that binds the key takes
    /// them over. 6 bytes each; to create an entry takes three calls and a deposit locked for the
    /// unbind delay.
    #[pallet::storage]
    pub type KeyHistory<T: Config> = StorageMap<_, Blake2_128Concat, OverlayKey, Scores>;

    /// Number of bindings that each account has made by call, which is the nonce for the next one.
    /// Never removed, since otherwise an old proof would become valid again.
    #[pallet::storage]
    pub type BindNonce<T: Config> = StorageMap<_, Blake2_128Concat, T::AccountId, u32, ValueQuery>;

    /// Revision of the data about bound keys. It increases by one in each block that changes the
    /// data, and in few others.
    #[pallet::storage]
    pub type Revision<T: Config> = StorageValue<_, u64, ValueQuery>;

    /// Accounts and keys changed so far in this block. If the list is full, it may be incomplete.
    /// Empty between blocks.
    #[pallet::storage]
    pub type Pending<T: Config> =
        StorageValue<_, BoundedVec<Touched<T::AccountId>, T::MaxTouched>, ValueQuery>;

    /// Accounts and keys changed in the last revisions. The storage key is the revision modulo
    /// `KeptRevisions`, so that a new entry replaces an expired one. At most `KeptRevisions` values
    /// with 33 bytes for each of `MaxTouched`.
    #[pallet::storage]
    pub type Log<T: Config> = StorageMap<_, Twox64Concat, u32, Logged<T::AccountId, T::MaxTouched>>;

    /// Progress of the daily removal of accounts whose scores are neutral.
    #[pallet::storage]
    pub type Sweeping<T: Config> = StorageValue<_, Sweep<T::AccountId>>;

    /// Initial scores and bindings of a chain.
    #[pallet::genesis_config]
    #[derive(frame_support::DefaultNoBound)]
    pub struct GenesisConfig<T: Config> {
        /// Scores by account, as earned on the first day. Each account at most once, each component
        /// at most 1,000.
        pub scores: Vec<(T::AccountId, Scores)>,
        /// Overlay keys (in JSON, `0x` and 64 hexadecimal digits) and the account that each is
        /// bound to. No proof and no deposit are required. Each key at most once.
        pub bindings: Vec<(H256, T::AccountId)>,
    }

    #[pallet::genesis_build]
    impl<T: Config> BuildGenesisConfig for GenesisConfig<T> {
        // Called when a chain specification is built. The trait has no other way to reject an
        // invalid genesis than a panic.
        #[allow(clippy::panic)]
        fn build(&self) {
            for (account, scores) in &self.scores {
                assert!(scores.in_range(), "genesis: the scores of {account:?} exceed 1,000");
                assert!(
                    !ScoresOf::<T>::contains_key(account),
                    "genesis: account {account:?} is listed twice in reputation.scores"
                );
                ScoresOf::<T>::insert(account, Earned::new(*scores, 0));
            }
            for (key, account) in &self.bindings {
                let key = key.to_fixed_bytes();
                assert!(
                    !Bound::<T>::contains_key(key),
                    "genesis: overlay key {key:02x?} is bound twice"
                );
                if KeysOf::<T>::try_append(account, key).is_err() {
                    panic!("genesis: too many overlay keys for account {account:?}");
                }
                if Pallet::<T>::insert_binding(key, account.clone(), BalanceOf::<T>::default())
                    .is_err()
                {
                    panic!("genesis: too many bindings");
                }
            }
        }
    }

    /// Events of this pallet.
    #[pallet::event]
    #[pallet::generate_deposit(pub(crate) fn deposit_event)]
    pub enum Event<T: Config> {
        /// The scores of an account have changed. A `ScoreChanged` follows for each component that
        /// changed, and says why.
        ScoresRecorded {
            /// The account.
            account: T::AccountId,
            /// The new scores.
            scores: Scores,
        },
        /// An overlay key was bound to an account.
        PeerBound {
            /// The account.
            account: T::AccountId,
            /// The overlay key.
            key: OverlayKey,
            /// Index of the binding.
            index: u32,
        },
        /// An account requested to unbind an overlay key.
        PeerUnbinding {
            /// The account.
            account: T::AccountId,
            /// The overlay key.
            key: OverlayKey,
            /// First block in which the key can be withdrawn.
            leaves: BlockNumberFor<T>,
        },
        /// An overlay key is no longer bound to an account, and the deposit was released.
        PeerUnbound {
            /// The account.
            account: T::AccountId,
            /// The overlay key.
            key: OverlayKey,
        },
        /// A component of an account's scores has changed.
        ///
        /// Decay has no event. Without a further change of the component, its score after `weeks`
        /// full weeks is 500 + (score - 500) * 19^weeks / 20^weeks, rounded down, and a score below
        /// 500 stays. A week is 7 days. Days are counted from the chain's first: the day of a block
        /// is its number divided by the constant `DayLength`, rounded down. Scores set at genesis
        /// have no event either.
        ScoreChanged {
            /// The account.
            account: T::AccountId,
            /// The component.
            component: Component,
            /// Difference to the score just before, after its decay. It is 0 if the score was at
            /// its limit already; then only the decay starts anew.
            change: i16,
            /// The new score.
            score: u16,
            /// Why it changed.
            cause: Cause,
        },
    }

    /// Errors of this pallet.
    #[pallet::error]
    pub enum Error<T> {
        /// The overlay key is already bound to an account.
        KeyAlreadyBound,
        /// The proof is not a valid signature by the overlay key for this account, chain and nonce.
        BadProof,
        /// The account has reached its limit of bound keys.
        TooManyKeys,
        /// The overlay key is not bound.
        NotBound,
        /// The overlay key is bound to another account.
        BoundToAnother,
        /// Unbinding has already been requested.
        AlreadyUnbinding,
        /// Unbinding has not been requested: call unbind_peer first.
        NotUnbinding,
        /// The unbinding delay has not passed yet.
        StillAnswering,
        /// This call takes only TaskDone, TaskFailed, SlotAccepted, SlotRejected and SlotMissed.
        OutcomeNotAllowed,
    }

    #[pallet::call]
    impl<T: Config> Pallet<T> {
        /// Binds the overlay key `key` to the calling account and holds a deposit. If the key was
        /// bound before by an account with scores below 500, the caller's scores are lowered to
        /// those.
        ///
        /// `proof` is the ed25519 signature by `key` over the SCALE encoding of ("nsn/bind/1",
        /// genesis hash, account, key, nonce), where the nonce is the account's `BindNonce`.
        ///
        /// # Errors
        /// If the key is already bound, the account has reached its limit of keys, the proof is
        /// invalid, or the account cannot pay the deposit.
        #[pallet::call_index(0)]
        #[pallet::weight(T::WeightInfo::bind_peer())]
        pub fn bind_peer(origin: OriginFor<T>, key: OverlayKey, proof: [u8; 64]) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::bind(account, key, proof)
        }

        /// Applies outcomes to the scores of accounts, entry by entry in the given order. Each
        /// result is clamped to 0 to 1000. An account without recorded scores starts at 500 in each
        /// component. An entry with a count of 0 has no effect.
        ///
        /// # Errors
        /// If the origin may not record outcomes.
        #[pallet::call_index(1)]
        #[pallet::weight(T::WeightInfo::record(entries.len() as u32))]
        pub fn record(origin: OriginFor<T>, entries: Entries<T>) -> DispatchResult {
            T::RecordOrigin::ensure_origin(origin)?;
            Self::apply(entries, Earned::record);
            Ok(())
        }

        /// Requests to unbind the overlay key `key` from the calling account. The key stays bound,
        /// and the deposit on hold, until it is withdrawn after the unbind delay.
        ///
        /// # Errors
        /// If the key is not bound to the calling account, or unbinding has already been requested.
        #[pallet::call_index(2)]
        #[pallet::weight(T::WeightInfo::unbind_peer())]
        pub fn unbind_peer(origin: OriginFor<T>, key: OverlayKey) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::unbind(account, key)
        }

        /// Ends the binding of the overlay key `key` to the calling account and releases the
        /// deposit. Scores of the account below 500 are stored for the key, and apply to the next
        /// account that binds it. The key of a storage node can be withdrawn some time after the node was
        /// retired.
        ///
        /// # Errors
        /// If the key is not bound to the calling account, unbinding has not been requested, the
        /// unbind delay has not passed, the key is that of a storage node that still serves its
        /// contents, or the deposit cannot be released.
        #[pallet::call_index(3)]
        #[pallet::weight(T::WeightInfo::withdraw().saturating_add(T::OnWithdraw::weight()))]
        pub fn withdraw(origin: OriginFor<T>, key: OverlayKey) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::remove_binding(account, key)
        }

        /// Like `record`, but limited so that it can be delegated to a referee. It changes only the
        /// director score, and never lowers it to below 300. Entries for a graylisted account have no
        /// effect. So it neither begins nor ends a graylisting.
        ///
        /// # Errors
        /// If the origin may not record outcomes, or an outcome is one of another score.
        #[pallet::call_index(4)]
        #[pallet::weight(T::WeightInfo::record_limited(entries.len() as u32))]
        pub fn record_limited(origin: OriginFor<T>, entries: Entries<T>) -> DispatchResult {
            T::RecordOrigin::ensure_origin(origin)?;
            Self::apply_limited(entries)
        }
    }

    #[pallet::view_functions]
    impl<T: Config> Pallet<T> {
        /// Scores of an account at this block. None if none are recorded, which counts as 500 in
        /// each component.
        pub fn score_of_account(account: T::AccountId) -> Option<Scores> {
            Self::account_scores(&account)
        }

        /// Scores of the account that the overlay key is bound to at this block. None if the key is
        /// not bound.
        pub fn score_of_peer(key: OverlayKey) -> Option<PeerScore> {
            Self::peer_score(key)
        }

        /// A page of accounts with recorded scores: at most `limit` and at most 1,000 accounts
        /// after `after`, or from the start if it is None. The order is fixed. An empty page marks
        /// the end.
        pub fn page_of_scores(
            after: Option<T::AccountId>,
            limit: u32,
        ) -> Vec<(T::AccountId, Scores)> {
            Self::scores(after, limit)
        }
    }

    #[pallet::hooks]
    impl<T: Config> Hooks<BlockNumberFor<T>> for Pallet<T> {
        fn on_initialize(_: BlockNumberFor<T>) -> Weight {
            // Reserves the weight of this block's `on_finalize`, for the maximum number of changes.
            T::WeightInfo::on_finalize(T::MaxTouched::get())
        }

        fn on_finalize(_: BlockNumberFor<T>) {
            Self::commit_revision();
        }

        fn on_idle(_: BlockNumberFor<T>, remaining: Weight) -> Weight {
            Self::prune_accounts(remaining)
        }

        fn integrity_test() {
            assert!(T::MaxKeysPerAccount::get() > 0, "MaxKeysPerAccount must be at least 1");
            assert!(
                T::DayLength::get() > BlockNumberFor::<T>::default(),
                "DayLength must be at least 1"
            );
            assert!(T::KeptRevisions::get() > 0, "KeptRevisions must be at least 1");
            assert!(T::MaxTouched::get() > 0, "MaxTouched must be at least 1");
        }

        #[cfg(feature = "try-runtime")]
        fn try_state(_: BlockNumberFor<T>) -> Result<(), sp_runtime::TryRuntimeError> {
            Self::check_state()
        }
    }
}
