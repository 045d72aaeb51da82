//! Configuration of the pallets, except for fees and governance.

use frame_support::{
    derive_impl,
    dispatch::DispatchClass,
    parameter_types,
    traits::{ConstBool, ConstU16, ConstU32, ConstU64, ConstU128, Get, VariantCountOf},
    weights::{
        Weight,
        constants::{ParityDbWeight, WEIGHT_REF_TIME_PER_SECOND},
    },
};
use frame_system::{
    EnsureRoot, SubstrateExtensionsWeight,
    limits::{BlockLength, BlockWeights},
};
use pallet_catalogue::Terms;
use sp_consensus_aura::sr25519::AuthorityId as AuraId;
use sp_runtime::{
    Perbill, Percent,
    traits::{Convert, OpaqueKeys},
};
use sp_version::RuntimeVersion;

use crate::{
    AccountId, Aura, Balance, Balances, BlockNumber, Catalogue, DAYS, EXISTENTIAL_DEPOSIT, Hash,
    Nonce, PalletInfo, Reputation, Runtime, RuntimeCall, RuntimeEvent, RuntimeFreezeReason,
    RuntimeHoldReason, RuntimeOrigin, RuntimeTask, SESSION_LENGTH, SLOT_DURATION_MS, SS58_PREFIX,
    Session, SessionKeys, System, UNBIND_DAYS, UNIT, VERSION, Validators, WINDOW_LENGTH,
    governance::deposit, offences::EquivocationPenalty,
};

/// Maximum number of validators. It limits all lists of validators, in consensus and in audits.
const MAX_VALIDATORS: u32 = 256;

/// Number of past sessions for which an offence can be proven: one week of ten-minute sessions.
const KEPT_SESSIONS: u32 = 7 * 24 * 6;

/// Share of a block for normal transactions. The rest is for operational ones.
const NORMAL_RATIO: Perbill = Perbill::from_percent(75);

parameter_types! {
    /// Number of block hashes in the state, which limits the lifetime of mortal transactions.
    pub const BlockHashCount: BlockNumber = 2_400;
    pub const Version: RuntimeVersion = VERSION;
    /// One second of execution per block, at a block time of three seconds.
    pub Weights: BlockWeights = BlockWeights::with_sensible_defaults(
        Weight::from_parts(WEIGHT_REF_TIME_PER_SECOND, u64::MAX),
        NORMAL_RATIO,
    );
    /// 5 MiB.
    pub Length: BlockLength = BlockLength::builder()
        .max_length(5 * 1024 * 1024)
        .modify_max_length_for_class(DispatchClass::Normal, |max| *max = NORMAL_RATIO * *max)
        .build();
    /// Lifetime of an equivocation report in the transaction pool, in blocks: as long as the
    /// equivocation can be proven, with sessions of the default length.
    pub const ReportLongevity: u64 = KEPT_SESSIONS as u64 * SESSION_LENGTH as u64;
    /// Minimum time between two blocks in milliseconds.
    pub MinimumPeriod: u64 = SlotDuration::get() / 2;
}

/// Block time of the chain in milliseconds.
pub struct SlotDuration;

impl Get<u64> for SlotDuration {
    fn get() -> u64 {
        // `frame_support::runtime` generates a test that checks the pallets' constants without a state.
        #[cfg(test)]
        if sp_externalities::with_externalities(|_| ()).is_none() {
            return SLOT_DURATION_MS;
        }
        pallet_validators::SlotDuration::<Runtime>::get()
    }
}

/// Number of blocks in `N` days of the chain.
pub struct Days<const N: u32>;

impl<const N: u32> Get<BlockNumber> for Days<N> {
    fn get() -> BlockNumber {
        #[cfg(test)]
        if sp_externalities::with_externalities(|_| ()).is_none() {
            return N * DAYS;
        }
        pallet_validators::DayLength::<Runtime>::get().unwrap_or(DAYS).saturating_mul(N)
    }
}

/// Migrations of this runtime, run in its first block in this order.
type Migrations =
    (pallet_reputation::migrations::V1ToV2<Runtime>, pallet_catalogue::migrations::V1ToV2<Runtime>);

#[derive_impl(frame_system::config_preludes::SolochainDefaultConfig)]
impl frame_system::Config for Runtime {
    type AccountData = pallet_balances::AccountData<Balance>;
    type AccountId = AccountId;
    type Block = crate::bare_reports::ExecutedBlock;
    type BlockHashCount = BlockHashCount;
    type BlockLength = Length;
    type BlockWeights = Weights;
    type DbWeight = ParityDbWeight;
    // The default is for RocksDB, whose accesses cost two to three times as much.
    type ExtensionsWeightInfo = SubstrateExtensionsWeight<Runtime>;
    type Hash = Hash;
    type MaxConsumers = ConstU32<16>;
    type Nonce = Nonce;
    type SS58Prefix = ConstU16<SS58_PREFIX>;
    type SingleBlockMigrations = Migrations;
    type Version = Version;
}

impl pallet_timestamp::Config for Runtime {
    type MinimumPeriod = MinimumPeriod;
    type Moment = u64;
    type OnTimestampSet = Aura;
    type WeightInfo = ();
}

impl pallet_aura::Config for Runtime {
    type AllowMultipleBlocksPerSlot = ConstBool<false>;
    type AuthorityId = AuraId;
    type DisabledValidators = ();
    type MaxAuthorities = ConstU32<MAX_VALIDATORS>;
    type SlotDuration = SlotDuration;
}

impl pallet_grandpa::Config for Runtime {
    type EquivocationReportSystem = pallet_grandpa::EquivocationReportSystem<
        Runtime,
        EquivocationPenalty,
        pallet_validators::KeyOwnerProofs<Runtime>,
        ReportLongevity,
    >;
    type KeyOwnerProof = sp_session::MembershipProof;
    type MaxAuthorities = ConstU32<MAX_VALIDATORS>;
    type MaxNominators = ConstU32<0>;
    // A GRANDPA set lasts for at least one session.
    type MaxSetIdSessionEntries = ConstU64<{ KEPT_SESSIONS as u64 }>;
    type RuntimeEvent = RuntimeEvent;
    type WeightInfo = ();
}

impl pallet_balances::Config for Runtime {
    type AccountStore = System;
    type Balance = Balance;
    type DoneSlashHandler = ();
    type DustRemoval = ();
    type ExistentialDeposit = ConstU128<EXISTENTIAL_DEPOSIT>;
    type FreezeIdentifier = RuntimeFreezeReason;
    type MaxFreezes = VariantCountOf<RuntimeFreezeReason>;
    type MaxLocks = ConstU32<50>;
    type MaxReserves = ();
    type ReserveIdentifier = [u8; 8];
    type RuntimeEvent = RuntimeEvent;
    type RuntimeFreezeReason = RuntimeFreezeReason;
    type RuntimeHoldReason = RuntimeHoldReason;
    type WeightInfo = pallet_balances::weights::SubstrateWeight<Runtime>;
}

impl pallet_authorship::Config for Runtime {
    type EventHandler = Validators;
    type FindAuthor = pallet_session::FindAccountFromAuthorIndex<Runtime, Aura>;
}

/// Whether GRANDPA delays a change of its authorities, as it does after `grandpa.noteStalled`.
pub struct IsChangePending;

impl Get<bool> for IsChangePending {
    fn get() -> bool {
        pallet_grandpa::PendingChange::<Runtime>::exists()
    }
}

impl pallet_validators::Config for Runtime {
    type AdminOrigin = EnsureRoot<AccountId>;
    type DefaultSessionLength = ConstU32<SESSION_LENGTH>;
    type DefaultSlotDuration = ConstU64<SLOT_DURATION_MS>;
    type IsChangePending = IsChangePending;
    type KeptSessions = ConstU32<KEPT_SESSIONS>;
    type MaxValidators = ConstU32<MAX_VALIDATORS>;
    // Four hours of ten-minute sessions.
    type MissedSessions = ConstU32<24>;
    type Reputation = Reputation;
    // An hour.
    type SuspensionLength = ConstU32<6>;
    type WeightInfo = crate::weights::pallet_validators::Weights<Runtime>;
}

/// Sessions with a fixed number of blocks.
type Periodic =
    pallet_session::PeriodicSessions<pallet_validators::SessionPeriod<Runtime>, ConstU32<0>>;

impl pallet_session::Config for Runtime {
    type Currency = Balances;
    type DisablingStrategy = ();
    // Session keys take about 600 bytes of state, for as long as the account keeps them.
    type KeyDeposit = ConstU128<UNIT>;
    type Keys = SessionKeys;
    type NextSessionRotation = Periodic;
    type RuntimeEvent = RuntimeEvent;
    type SessionHandler = <SessionKeys as OpaqueKeys>::KeyTypeIdProviders;
    type SessionManager = pallet_session::historical::NoteHistoricalRoot<Runtime, Validators>;
    type ShouldEndSession = Periodic;
    type ValidatorId = AccountId;
    type ValidatorIdOf = sp_runtime::traits::ConvertInto;
    type WeightInfo = pallet_session::weights::SubstrateWeight<Runtime>;
}

/// Full identification of a validator: the unit type, since there is no stake.
pub struct UnitIdentification;

impl Convert<AccountId, Option<()>> for UnitIdentification {
    fn convert(_: AccountId) -> Option<()> {
        Some(())
    }
}

impl pallet_session::historical::Config for Runtime {
    type FullIdentification = ();
    type FullIdentificationOf = UnitIdentification;
    type RuntimeEvent = RuntimeEvent;
}

impl pallet_offences::Config for Runtime {
    type IdentificationTuple = pallet_session::historical::IdentificationTuple<Runtime>;
    // Unused: `EquivocationPenalty` applies the penalty before it calls this pallet.
    type OnOffenceHandler = ();
    type RuntimeEvent = RuntimeEvent;
}

/// Deposit per binding. It is the price of a peer that starts with neutral reputation.
const BINDING_DEPOSIT: Balance = 10 * UNIT;

/// Number of revisions in the change log. If every block changes a score, they cover two hours, the
/// same as the stored block hashes.
const KEPT_REVISIONS: u32 = 2_400;

/// Maximum number of changes per block in the change log: twice what an audit window can cause.
/// They take 68 KB per block. The complete log takes 162 MB if every block is full, and 10 MB if
/// each audit window changes 1,000 peers within 8 blocks.
const MAX_TOUCHED: u32 = 2_048;

impl pallet_reputation::Config for Runtime {
    type BindingDeposit = ConstU128<BINDING_DEPOSIT>;
    type Currency = Balances;
    type DayLength = Days<1>;
    type KeptRevisions = ConstU32<KEPT_REVISIONS>;
    type MaxKeysPerAccount = ConstU32<16>;
    type MaxRecordEntries = ConstU32<256>;
    type MaxTouched = ConstU32<MAX_TOUCHED>;
    type OnWithdraw = Catalogue;
    type RecordOrigin = EnsureRoot<AccountId>;
    type RuntimeHoldReason = RuntimeHoldReason;
    type UnbindDelay = Days<UNBIND_DAYS>;
    type WeightInfo = crate::weights::pallet_reputation::Weights<Runtime>;
}

/// Maximum number of audit reports per block. With the default session length, all validators could
/// report in the last tenth of a window.
const MAX_REPORTS_PER_BLOCK: u32 = 32;

impl pallet_audits::Config for Runtime {
    #[cfg(feature = "runtime-benchmarks")]
    type BenchmarkHelper = crate::benchmarks::BindAtGenesis;
    type Bindings = Reputation;
    type DefaultWindowLength = ConstU32<WINDOW_LENGTH>;
    type Ledger = Reputation;
    type MaxReporters = ConstU32<MAX_VALIDATORS>;
    type MaxReportsPerBlock = ConstU32<MAX_REPORTS_PER_BLOCK>;
    type NextSessionRotation = Periodic;
    type Sessions = Session;
    type StorageNodes = Catalogue;
    type WeightInfo = crate::weights::pallet_audits::Weights<Runtime>;
}

/// Deposit for a unit of a storage node. To claim a petabyte that it does not have costs a node
/// 16,384 units for at least three days.
const UNIT_DEPOSIT: Balance = UNIT;

parameter_types! {
    /// A content of a GiB costs 0.156 units in a year, with three copies. Others have three days
    /// to fetch what a retired storage node has, which is 3 TB at 100 Mbit/s. In a day, audits may
    /// pause a quarter of all units, so that the others can take over their contents.
    pub CatalogueTerms: Terms = Terms {
        price: UNIT / 1_000,
        week: Days::<7>::get(),
        grace: Days::<3>::get(),
        max_drops_per_day: Percent::from_percent(25),
    };
}

impl pallet_catalogue::Config for Runtime {
    type AdminOrigin = EnsureRoot<AccountId>;
    #[cfg(feature = "runtime-benchmarks")]
    type BenchmarkHelper = crate::benchmarks::BindAtGenesis;
    // Two entries in the state, with their keys and some space on disk for each.
    type ContentDeposit = ConstU128<{ deposit(2, 300) }>;
    type Currency = Balances;
    type DefaultTerms = CatalogueTerms;
    type Reputation = Reputation;
    type UnitDeposit = ConstU128<UNIT_DEPOSIT>;
    type WeightInfo = crate::weights::pallet_catalogue::Weights<Runtime>;
}
