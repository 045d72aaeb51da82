//! A runtime with sessions, block authors and this pallet, for its tests.

use codec::Encode;
use frame_support::{
    derive_impl, parameter_types,
    traits::{ConstBool, ConstU32, ConstU64, FindAuthor},
};
use frame_system::EnsureRoot;
use pallet_reputation::{Cause, Component, Outcome, ScoreReader, ScoreWriter};
use pallet_session::historical::{self, NoteHistoricalRoot};
use sp_io::TestExternalities;
use sp_runtime::{
    BuildStorage, ConsensusEngineId, DispatchResult, impl_opaque_keys,
    testing::UintAuthorityId,
    traits::{Convert, ConvertInto},
};

pub(crate) type AccountId = u64;

frame_support::construct_runtime!(
    pub enum Test {
        System: frame_system,
        Balances: pallet_balances,
        Authorship: pallet_authorship,
        Validators: crate,
        Session: pallet_session,
        Historical: historical,
    }
);

#[derive_impl(frame_system::config_preludes::TestDefaultConfig)]
impl frame_system::Config for Test {
    type AccountData = pallet_balances::AccountData<u64>;
    type Block = frame_system::mocking::MockBlock<Test>;
}

#[derive_impl(pallet_balances::config_preludes::TestDefaultConfig)]
impl pallet_balances::Config for Test {
    type AccountStore = System;
}

parameter_types! {
    /// Validators that author no blocks.
    pub static Offline: Vec<AccountId> = Vec::new();
    /// Blocks by which the finalised block lags behind. `None` if the authors do not report it.
    pub static FinalityLag: Option<u64> = None;
    /// Outcomes that were recorded for validators.
    pub static Outcomes: Vec<(AccountId, Outcome)> = Vec::new();
}

/// Makes the validators that are online author blocks in turn.
pub struct InTurn;

impl FindAuthor<AccountId> for InTurn {
    fn find_author<'a, I>(_: I) -> Option<AccountId>
    where
        I: 'a + IntoIterator<Item = (ConsensusEngineId, &'a [u8])>,
    {
        let mut online = Session::validators();
        online.retain(|account| !Offline::get().contains(account));
        let turn = System::block_number().checked_rem(online.len() as u64)?;
        online.get(usize::try_from(turn).unwrap()).copied()
    }
}

impl pallet_authorship::Config for Test {
    type EventHandler = Validators;
    type FindAuthor = InTurn;
}

impl_opaque_keys! {
    pub struct Keys {
        pub dummy: UintAuthorityId,
    }
}

pub struct NoStake;

impl Convert<AccountId, Option<()>> for NoStake {
    fn convert(_: AccountId) -> Option<()> {
        Some(())
    }
}

type Periodic = pallet_session::PeriodicSessions<crate::SessionPeriod<Test>, ConstU64<0>>;

impl pallet_session::Config for Test {
    type Currency = Balances;
    type DisablingStrategy = ();
    type KeyDeposit = ConstU64<0>;
    type Keys = Keys;
    type NextSessionRotation = Periodic;
    type RuntimeEvent = RuntimeEvent;
    type SessionHandler = pallet_session::TestSessionHandler;
    type SessionManager = NoteHistoricalRoot<Test, Validators>;
    type ShouldEndSession = Periodic;
    type ValidatorId = AccountId;
    type ValidatorIdOf = ConvertInto;
    type WeightInfo = ();
}

impl historical::Config for Test {
    type FullIdentification = ();
    type FullIdentificationOf = NoStake;
    type RuntimeEvent = RuntimeEvent;
}

/// Collects the outcomes.
pub struct Scores;

impl ScoreReader<AccountId> for Scores {
    fn limit_loss(_: &AccountId, _: Component, delta: i16) -> i16 {
        delta
    }
}

impl ScoreWriter<AccountId> for Scores {
    fn add(account: &AccountId, component: Component, delta: i16, cause: Cause) {
        assert_eq!((component, delta), Outcome::SessionMissed.effect());
        Self::record_outcome(account, Outcome::SessionMissed, cause);
    }

    fn record_outcome(account: &AccountId, outcome: Outcome, _: Cause) {
        Outcomes::mutate(|outcomes| outcomes.push((*account, outcome)));
    }
}

pub(crate) const MAX_VALIDATORS: u32 = 6;
pub(crate) const KEPT_SESSIONS: u32 = 3;
pub(crate) const MISSED_SESSIONS: u32 = 3;
pub(crate) const SUSPENSION_LENGTH: u32 = 2;

impl crate::Config for Test {
    type AdminOrigin = EnsureRoot<AccountId>;
    type DefaultSessionLength = ConstU64<5>;
    type DefaultSlotDuration = ConstU64<3_000>;
    type IsChangePending = ConstBool<false>;
    type KeptSessions = ConstU32<KEPT_SESSIONS>;
    type MaxValidators = ConstU32<MAX_VALIDATORS>;
    type MissedSessions = ConstU32<MISSED_SESSIONS>;
    type Reputation = Scores;
    type SuspensionLength = ConstU32<SUSPENSION_LENGTH>;
    type WeightInfo = crate::weights::SubstrateWeight<Test>;
}

/// Session keys with the number `n`.
pub(crate) fn keys(n: u64) -> Keys {
    Keys { dummy: UintAuthorityId(n) }
}

/// Registers the session keys with the number `n` for `account`.
pub(crate) fn set_keys(account: AccountId, n: u64) -> DispatchResult {
    if System::providers(&account) == 0 {
        System::inc_providers(&account);
    }
    let proof = keys(n).create_ownership_proof(&account.encode()).unwrap();
    Session::set_keys(RuntimeOrigin::signed(account), keys(n), proof.encode())
}

/// A chain in which the accounts `holders` have session keys, in block 1.
pub(crate) fn chain(
    holders: &[AccountId],
    genesis: crate::GenesisConfig<Test>,
) -> TestExternalities {
    let genesis = RuntimeGenesisConfig {
        validators: genesis,
        session: pallet_session::GenesisConfig {
            keys: holders.iter().map(|who| (*who, *who, keys(*who))).collect(),
            ..Default::default()
        },
        ..Default::default()
    };
    let mut chain = TestExternalities::new(genesis.build_storage().unwrap());
    chain.execute_with(|| System::set_block_number(1));
    chain
}

/// Begins the next block, with the inherent if the authors report finality.
pub(crate) fn next_block() {
    let number = System::block_number() + 1;
    System::run_to_block::<AllPalletsWithSystem>(number);
    if let Some(lag) = FinalityLag::get() {
        let finalized = u32::try_from(number.saturating_sub(lag)).unwrap();
        Validators::note_finalized(RuntimeOrigin::none(), finalized).unwrap();
    }
}

/// Advances the chain to the first block of session `index`.
pub(crate) fn go_to_session(index: u32) {
    while Session::current_index() < index {
        next_block();
    }
}
