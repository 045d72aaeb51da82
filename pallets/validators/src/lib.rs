//! The list of validators, the session manager that uses it, and suspensions.
//!
//! `Config::AdminOrigin` adds and removes validators. The list is read when a session is *planned*,
//! one session before it starts, so a change takes effect at the second session boundary after the
//! call. The list is never empty.
//!
//! The session manager returns `None` if neither the validators nor their session keys change. For
//! `Some`, GRANDPA begins a new set of authorities even if it is the same, and each new node and
//! light client has to verify every change since genesis. After `None`, the session pallet keeps the
//! previous root of session keys, so it must not be returned if a key was rotated: the new key could
//! not be proven to belong to a validator. Roots are kept for [`Config::KeptSessions`] sessions.
//! While GRANDPA delays a change, which only root can cause, `Some` is returned too.
//!
//! Absent and equivocating validators lose reputation and are suspended, see [`Conduct`].
//!
//! At genesis the validators are those of [`GenesisConfig::initial`] or, if it is empty, all
//! accounts with session keys. So a chain specification only needs `session.keys`, the one list
//! that network tools know.
//!
//! The session length is also set at genesis ([`SessionLength`]), so that on a development chain
//! rotated keys become active within a minute or two, and so is the block time ([`SlotDuration`]).
//!
//! | module | content |
//! |---|---|
//! | `lib.rs` | storage, calls, events, errors and genesis |
//! | `list` | changes of the list |
//! | `session_manager` | the session manager |
//! | `conduct` | judges absence and equivocations at the end of a session |
//! | `inherent` | the finalised block that authors report |
//! | `key_ownership` | key ownership proofs, for reports of offences |
//! | `weights` | weights of the calls |
//! | `benchmarking` | benchmarks of the calls |

#![cfg_attr(not(feature = "std"), no_std)]

extern crate alloc;

#[cfg(feature = "runtime-benchmarks")]
mod benchmarking;
mod conduct;
mod inherent;
mod key_ownership;
mod list;
mod session_manager;
pub mod weights;

#[cfg(test)]
mod mock;
#[cfg(test)]
mod tests;

pub use conduct::{Conduct, Fault, Suspension};
#[cfg(feature = "std")]
pub use inherent::FinalityProvider;
pub use inherent::INHERENT_IDENTIFIER;
pub use key_ownership::KeyOwnerProofs;
pub use pallet::*;
pub use session_manager::SessionPeriod;
pub use weights::WeightInfo;

// Needed by the code that the macros generate. Our own code is in the other modules, except for
// genesis.
#[allow(unused_qualifications, clippy::cast_possible_truncation, clippy::expect_used)]
#[frame_support::pallet]
pub mod pallet {
    use alloc::vec::Vec;

    use frame_support::pallet_prelude::*;
    use frame_system::pallet_prelude::*;
    use pallet_reputation::{ScoreReader, ScoreWriter};

    use super::{Conduct, Fault, INHERENT_IDENTIFIER, Suspension, WeightInfo};

    const STORAGE_VERSION: StorageVersion = StorageVersion::new(1);

    /// The pallet.
    #[pallet::pallet]
    #[pallet::storage_version(STORAGE_VERSION)]
    pub struct Pallet<T>(_);

    /// Configuration by the runtime.
    #[pallet::config]
    pub trait Config:
        frame_system::Config
        + pallet_authorship::Config
        + pallet_session::Config<ValidatorId = <Self as frame_system::Config>::AccountId>
        + pallet_session::historical::Config
    {
        /// Origin that may add and remove validators.
        type AdminOrigin: EnsureOrigin<Self::RuntimeOrigin>;

        /// Maximum number of validators. The list is one storage value of 32 bytes per validator.
        #[pallet::constant]
        type MaxValidators: Get<u32>;

        /// Number of past sessions for which the root of the session keys is kept (36 bytes each).
        /// An offence can be proven for as long.
        #[pallet::constant]
        type KeptSessions: Get<u32>;

        /// Length of a session in blocks, if genesis does not set it.
        #[pallet::constant]
        type DefaultSessionLength: Get<BlockNumberFor<Self>>;

        /// Length of a slot in milliseconds, if genesis does not set it.
        #[pallet::constant]
        type DefaultSlotDuration: Get<u64>;

        /// Whether GRANDPA has yet to apply an earlier change of its authorities.
        type IsChangePending: Get<bool>;

        /// Reputation of the validators.
        type Reputation: ScoreReader<Self::AccountId> + ScoreWriter<Self::AccountId>;

        /// Number of successive sessions without a block after which a validator is suspended; at
        /// least 1. An equivocation is remembered for as long.
        #[pallet::constant]
        type MissedSessions: Get<u32>;

        /// Number of sessions after which a suspended account may return.
        #[pallet::constant]
        type SuspensionLength: Get<u32>;

        /// Weights of the calls.
        type WeightInfo: WeightInfo;
    }

    /// Validators of the sessions that are planned from now on, sorted and without duplicates.
    #[pallet::storage]
    pub type Listed<T: Config> =
        StorageValue<_, BoundedVec<T::AccountId, T::MaxValidators>, ValueQuery>;

    /// Length of a session in blocks. Only set at genesis.
    #[pallet::storage]
    pub type SessionLength<T: Config> =
        StorageValue<_, BlockNumberFor<T>, ValueQuery, T::DefaultSessionLength>;

    /// Length of a slot in milliseconds: the block time. Only set at genesis, since AURA derives the
    /// author of a slot from it. Chains that began with an earlier runtime lack it.
    #[pallet::storage]
    pub type SlotDuration<T: Config> = StorageValue<_, u64, ValueQuery, T::DefaultSlotDuration>;

    /// Number of slots in a day. Only set at genesis. Chains that began with an earlier runtime lack it, and
    /// keep the days and weeks by which they have counted so far.
    #[pallet::storage]
    #[pallet::whitelist_storage]
    pub type DayLength<T: Config> = StorageValue<_, u32>;

    /// Session keys of the current session, with their accounts. At most `MaxValidators` entries of
    /// an account and its keys: 32 kB with three keys and 256 validators.
    #[pallet::storage]
    #[pallet::unbounded]
    pub type ActiveKeys<T: Config> = StorageValue<
        _,
        Vec<(<T as frame_system::Config>::AccountId, <T as pallet_session::Config>::Keys)>,
        ValueQuery,
    >;

    /// Conduct of each active validator.
    #[pallet::storage]
    pub type ConductOf<T: Config> = StorageMap<_, Blake2_128Concat, T::AccountId, Conduct>;

    /// Suspended accounts. An entry stays until the account returns or root decides.
    #[pallet::storage]
    pub type Suspended<T: Config> = StorageMap<_, Blake2_128Concat, T::AccountId, Suspension>;

    /// Accounts that may add themselves to the validators, once. An entry stays until then, or until root
    /// removes the account.
    #[pallet::storage]
    pub type Approved<T: Config> = StorageMap<_, Blake2_128Concat, T::AccountId, ()>;

    /// Whether the author of this block has reported a finalised block. Removed at the end of the
    /// block.
    #[pallet::storage]
    #[pallet::whitelist_storage]
    pub type FinalityNoted<T: Config> = StorageValue<_, bool, ValueQuery>;

    /// Initial validators, session length and block time of a chain.
    #[pallet::genesis_config]
    pub struct GenesisConfig<T: Config> {
        /// The validators, without duplicates. If empty, all accounts that have session keys at
        /// genesis.
        pub initial: Vec<T::AccountId>,
        /// Length of a session in blocks, at least 1.
        pub session_length: BlockNumberFor<T>,
        /// Length of a slot in milliseconds, at least 1,000.
        pub slot_duration: u64,
    }

    impl<T: Config> Default for GenesisConfig<T> {
        fn default() -> Self {
            Self {
                initial: Vec::new(),
                session_length: T::DefaultSessionLength::get(),
                slot_duration: T::DefaultSlotDuration::get(),
            }
        }
    }

    /// Milliseconds in a day.
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

    #[pallet::genesis_build]
    impl<T: Config> BuildGenesisConfig for GenesisConfig<T> {
        // Called when a chain specification is built. The trait has no other way to reject an
        // invalid genesis than a panic.
        #[allow(clippy::panic)]
        fn build(&self) {
            assert!(
                self.session_length > BlockNumberFor::<T>::default(),
                "genesis: validators.sessionLength must be at least 1 block"
            );
            SessionLength::<T>::put(self.session_length);
            assert!(
                self.slot_duration >= 1_000,
                "genesis: validators.slotDuration must be at least 1000 ms"
            );
            SlotDuration::<T>::put(self.slot_duration);

            let slots = DAY_MS.div_ceil(self.slot_duration);
            DayLength::<T>::put(u32::try_from(slots).unwrap_or(u32::MAX));

            if let Err(reason) = Pallet::<T>::replace_list(self.initial.clone()) {
                panic!(
                    "genesis: validators.initial has a duplicate or too many entries ({reason:?})"
                );
            }
        }
    }

    /// Events of this pallet.
    #[pallet::event]
    #[pallet::generate_deposit(pub(crate) fn deposit_event)]
    pub enum Event<T: Config> {
        /// An account was added to the validators. It is active from the session after next.
        ValidatorAdded {
            /// The account.
            account: T::AccountId,
        },
        /// An account was removed from the validators. It is active until the session after next.
        /// If it was suspended before, it may no longer return.
        ValidatorRemoved {
            /// The account.
            account: T::AccountId,
        },
        /// The removed validator was suspended for a fault. It is active until the next session,
        /// and may return with the call `rejoin`.
        ValidatorSuspended {
            /// The account.
            account: T::AccountId,
            /// The reason.
            fault: Fault,
            /// First block in which it may return.
            until: u32,
        },
        /// Root permits an account to add itself to the validators.
        ValidatorApproved {
            /// The account.
            account: T::AccountId,
        },
        /// Root has taken an approval back.
        ApprovalWithdrawn {
            /// The account.
            account: T::AccountId,
        },
    }

    /// Errors of this pallet.
    #[pallet::error]
    pub enum Error<T> {
        /// The account is already a validator.
        AlreadyValidator,
        /// The account is not a validator.
        NotValidator,
        /// The account has no session keys: submit session.setKeys first.
        NoSessionKeys,
        /// The maximum number of validators is reached.
        TooManyValidators,
        /// The last validator cannot be removed.
        LastValidator,
        /// The account is not suspended. Only root can add a new validator.
        NotSuspended,
        /// The suspension has not ended yet.
        StillSuspended,
        /// This block has already reported a finalised block.
        AlreadyNoted,
        /// Root has not approved the account as a validator.
        NotApproved,
    }

    #[pallet::call]
    impl<T: Config> Pallet<T> {
        /// Adds `account` to the validators, effective from the session after next. The account
        /// must have set its session keys. Ends a suspension.
        ///
        /// # Errors
        /// If the origin is not allowed, the account has no session keys or is already a validator,
        /// or the maximum number of validators is reached.
        #[pallet::call_index(0)]
        #[pallet::weight(<T as Config>::WeightInfo::add())]
        pub fn add(origin: OriginFor<T>, account: T::AccountId) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            Self::add_to_list(account)
        }

        /// Removes `account` from the validators, effective from the session after next. If it is
        /// suspended or only approved, it may no longer add itself.
        ///
        /// # Errors
        /// If the origin is not allowed, or the account is not a validator or the last one.
        #[pallet::call_index(1)]
        #[pallet::weight(<T as Config>::WeightInfo::remove())]
        pub fn remove(origin: OriginFor<T>, account: T::AccountId) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            Self::remove_from_list(account)
        }

        /// Reports the newest block that the author of this block has seen finalised. An inherent,
        /// which the node creates.
        ///
        /// # Errors
        /// If the call is not an inherent, or not the first one in this block.
        #[pallet::call_index(2)]
        #[pallet::weight((<T as Config>::WeightInfo::note_finalized(), DispatchClass::Mandatory))]
        pub fn note_finalized(
            origin: OriginFor<T>,
            #[pallet::compact] number: u32,
        ) -> DispatchResult {
            ensure_none(origin)?;
            Self::record_finality(pallet_authorship::Pallet::<T>::author(), number)
        }

        /// Adds the calling account to the validators again after its suspension, effective from
        /// the session after next. It must have session keys, and keeps its reputation.
        ///
        /// # Errors
        /// If the account is not suspended, may not return yet or has no session keys, or the
        /// maximum number of validators is reached.
        #[pallet::call_index(3)]
        #[pallet::weight(<T as Config>::WeightInfo::rejoin())]
        pub fn rejoin(origin: OriginFor<T>) -> DispatchResult {
            let account = ensure_signed(origin)?;
            Self::end_suspension(account)
        }

        /// Permits `account` to add itself to the validators with `join`. Finality needs the votes
        /// of a validator from its first session, and only its operator knows when its node is ready.
        /// `remove` takes the approval back.
        ///
        /// # Errors
        /// If the origin is not allowed, or the account is already a validator.
        #[pallet::call_index(4)]
        #[pallet::weight(<T as Config>::WeightInfo::approve())]
        pub fn approve(origin: OriginFor<T>, account: T::AccountId) -> DispatchResult {
            T::AdminOrigin::ensure_origin(origin)?;
            ensure!(!Listed::<T>::get().contains(&account), Error::<T>::AlreadyValidator);
            Approved::<T>::insert(&account, ());
            Self::deposit_event(Event::ValidatorApproved { account });
            Ok(())
        }

        /// Adds the calling account to the validators, effective from the session after next. It
        /// must be approved, and have set its session keys.
        ///
        /// # Errors
        /// If the account is not approved or has no session keys, or the maximum number of validators
        /// is reached.
        #[pallet::call_index(5)]
        #[pallet::weight(<T as Config>::WeightInfo::join())]
        pub fn join(origin: OriginFor<T>) -> DispatchResult {
            let account = ensure_signed(origin)?;
            ensure!(Approved::<T>::contains_key(&account), Error::<T>::NotApproved);
            Self::add_to_list(account)
        }
    }

    #[pallet::inherent]
    impl<T: Config> ProvideInherent for Pallet<T> {
        type Call = Call<T>;
        type Error = MakeFatalError<()>;

        const INHERENT_IDENTIFIER: InherentIdentifier = INHERENT_IDENTIFIER;

        fn create_inherent(data: &InherentData) -> Option<Self::Call> {
            let number = data.get_data(&INHERENT_IDENTIFIER).ok().flatten()?;
            Some(Call::note_finalized { number })
        }

        fn is_inherent(call: &Self::Call) -> bool {
            matches!(call, Call::note_finalized { .. })
        }
    }

    #[pallet::hooks]
    impl<T: Config> Hooks<BlockNumberFor<T>> for Pallet<T> {
        fn on_initialize(_: BlockNumberFor<T>) -> Weight {
            // The authorship pallet calls `note_author` before this hook, and the timestamp's inherent
            // reads the block time, both without a weight.
            <T as Config>::WeightInfo::note_author().saturating_add(T::DbWeight::get().reads(1))
        }

        fn on_finalize(_: BlockNumberFor<T>) {
            FinalityNoted::<T>::kill();
        }

        fn integrity_test() {
            assert!(T::MissedSessions::get() > 0, "MissedSessions must be at least 1");
        }

        #[cfg(feature = "try-runtime")]
        fn try_state(_: BlockNumberFor<T>) -> Result<(), sp_runtime::TryRuntimeError> {
            Self::check_state()
        }
    }
}
