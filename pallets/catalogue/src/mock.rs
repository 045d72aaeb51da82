//! A runtime with bindings, scores and this pallet, for its tests.

use std::ops::Range;

use frame_support::{
    derive_impl, parameter_types,
    traits::{ConstU32, ConstU64, ConstU128, Hooks},
    weights::Weight,
};
use frame_system::EnsureRoot;
use pallet_audits::{StorageAudits, tally::Verdict};
use pallet_catalogue_runtime_api::UNIT_BYTES;
use pallet_reputation::OverlayKey;
use sp_io::TestExternalities;
use sp_runtime::{BuildStorage, DispatchResult, Percent, traits::Dispatchable};

use crate::{Balance, Call, ContentId, Terms};

pub(crate) type AccountId = u64;

frame_support::construct_runtime!(
    pub enum Test {
        System: frame_system,
        Balances: pallet_balances,
        Reputation: pallet_reputation,
        Catalogue: crate,
    }
);

#[derive_impl(frame_system::config_preludes::TestDefaultConfig)]
impl frame_system::Config for Test {
    type AccountData = pallet_balances::AccountData<Balance>;
    type Block = frame_system::mocking::MockBlock<Test>;
}

#[derive_impl(pallet_balances::config_preludes::TestDefaultConfig)]
impl pallet_balances::Config for Test {
    type AccountStore = System;
    type Balance = Balance;
    type ExistentialDeposit = ConstU128<1>;
}

pub(crate) const UNBIND_DELAY: u64 = 20;

impl pallet_reputation::Config for Test {
    type BindingDeposit = ConstU128<1>;
    type Currency = Balances;
    type DayLength = ConstU64<1_000>;
    type KeptRevisions = ConstU32<5>;
    type MaxKeysPerAccount = ConstU32<16>;
    type MaxRecordEntries = ConstU32<8>;
    type MaxTouched = ConstU32<64>;
    type OnWithdraw = Catalogue;
    type RecordOrigin = EnsureRoot<AccountId>;
    type RuntimeHoldReason = RuntimeHoldReason;
    type UnbindDelay = ConstU64<UNBIND_DELAY>;
    type WeightInfo = pallet_reputation::weights::SubstrateWeight<Test>;
}

pub(crate) const CONTENT_DEPOSIT: Balance = 50;
pub(crate) const UNIT_DEPOSIT: Balance = 10;
pub(crate) const WEEK: u64 = 14;
pub(crate) const GRACE: u64 = 6;
/// Price of a GiB, copy and week. It can be divided by the blocks of a week and by the shares of some units.
pub(crate) const PRICE: Balance = 14 * 64 * 12;
/// Rent of a GiB in two copies for the rest of the week, in block 1.
pub(crate) const STARTED: Balance = 2 * PRICE * 13 / 14;

parameter_types! {
    pub const DefaultTerms: Terms = Terms {
        price: PRICE,
        week: 14,
        grace: 6,
        max_drops_per_day: Percent::from_percent(50),
    };
}

impl crate::Config for Test {
    type AdminOrigin = EnsureRoot<AccountId>;
    #[cfg(feature = "runtime-benchmarks")]
    type BenchmarkHelper = BindAtGenesis;
    type ContentDeposit = ConstU128<CONTENT_DEPOSIT>;
    type Currency = Balances;
    type DefaultTerms = DefaultTerms;
    type Reputation = Reputation;
    type UnitDeposit = ConstU128<UNIT_DEPOSIT>;
    type WeightInfo = crate::weights::SubstrateWeight<Test>;
}

/// Binds a key without its consent.
#[cfg(feature = "runtime-benchmarks")]
pub struct BindAtGenesis;

#[cfg(feature = "runtime-benchmarks")]
impl crate::BenchmarkHelper<AccountId> for BindAtGenesis {
    fn bind(account: &AccountId) -> OverlayKey {
        let bindings = vec![([9; 32].into(), *account)];
        let genesis = pallet_reputation::GenesisConfig::<Test> { bindings, ..Default::default() };
        frame_support::traits::BuildGenesisConfig::build(&genesis);
        [9; 32]
    }
}

/// Accounts with an [`ENDOWMENT`] and one bound key each: number `n` has the binding `n`.
pub(crate) const OPERATORS: Range<AccountId> = 0..8;
/// An account with an [`ENDOWMENT`] and no key.
pub(crate) const PUBLISHER: AccountId = 20;
/// Initial balance, sufficient for everything in the tests.
pub(crate) const ENDOWMENT: Balance = 1_000_000_000;

/// The key bound to the account `n` of [`OPERATORS`].
pub(crate) fn key(n: AccountId) -> OverlayKey {
    [u8::try_from(n).unwrap() + 1; 32]
}

/// A chain in block 1 with default settings, as after an upgrade of a chain without this pallet.
pub(crate) fn new_chain() -> TestExternalities {
    let genesis = RuntimeGenesisConfig {
        balances: pallet_balances::GenesisConfig {
            balances: OPERATORS.chain([PUBLISHER]).map(|account| (account, ENDOWMENT)).collect(),
            ..Default::default()
        },
        reputation: pallet_reputation::GenesisConfig {
            bindings: OPERATORS.map(|n| (key(n).into(), n)).collect(),
            ..Default::default()
        },
        ..Default::default()
    };
    let mut chain = TestExternalities::new(genesis.build_storage().unwrap());
    chain.execute_with(|| {
        crate::Settings::<Test>::kill();
        System::set_block_number(1);
    });
    chain
}

/// A chain with a storage node of one unit for each of the first `count` operators.
pub(crate) fn chain_with_nodes(count: AccountId) -> TestExternalities {
    let mut chain = new_chain();
    chain.execute_with(|| (0..count).for_each(|n| register_node(n, 1).unwrap()));
    chain
}

/// Ends the current block with the weight `remaining` left, and starts the next one.
pub(crate) fn next_block_idle(remaining: Weight) {
    let number = System::block_number();
    let used = Catalogue::on_idle(number, remaining);
    assert!(used.all_lte(remaining), "{used:?} of {remaining:?}");
    Catalogue::on_finalize(number);
    System::set_block_number(number + 1);
    Catalogue::on_initialize(number + 1);
}

/// Goes to the first block of a later week. Blocks that do not begin a week are left out.
pub(crate) fn pass_weeks(weeks: u64) {
    for _ in 0..weeks {
        let last = (System::block_number() / WEEK + 1) * WEEK - 1;
        Catalogue::on_idle(System::block_number(), Weight::MAX);
        System::set_block_number(last);
        next_block_idle(Weight::zero());
    }
}

/// Builds this many blocks.
pub(crate) fn pass_blocks(blocks: u64) {
    (0..blocks).for_each(|_| next_block_idle(Weight::MAX));
}

/// Dispatches `call` as in a block: a failed call leaves no changes.
pub(crate) fn submit(origin: RuntimeOrigin, call: impl Into<RuntimeCall>) -> DispatchResult {
    call.into().dispatch(origin).map(drop).map_err(|error| error.error)
}

pub(crate) fn by(account: AccountId) -> RuntimeOrigin {
    RuntimeOrigin::signed(account)
}

/// Registers the storage node of operator `n`, and draws its seed as the next block does.
pub(crate) fn register_node(n: AccountId, units: u32) -> DispatchResult {
    submit(by(n), Call::register_node { key: key(n), units })?;
    Catalogue::draw_seeds();
    Ok(())
}

/// Records this many windows with a verdict on operator `n`.
pub(crate) fn audit(n: AccountId, verdict: Verdict, windows: u32) {
    for _ in 0..windows {
        Catalogue::record(u32::try_from(n).unwrap(), verdict, 1);
    }
}

/// Id of content number `n` in the tests.
pub(crate) fn id(n: u8) -> ContentId {
    [n; 32]
}

pub(crate) const GIB: u64 = UNIT_BYTES / 64;

/// A valid call that registers the content `n` with one GiB and two copies for `weeks` weeks.
pub(crate) fn publish_call(n: u8, weeks: u32) -> Call<Test> {
    let (media_type, title) = (b"video/mp4".to_vec(), "Größe".into());
    Call::publish { id: id(n), bytes: GIB, copies: 2, weeks, media_type, title }
}

pub(crate) fn publish(n: u8, weeks: u32) -> DispatchResult {
    submit(by(PUBLISHER), publish_call(n, weeks))
}

/// Balance of `account`.
pub(crate) fn balance(account: AccountId) -> Balance {
    Balances::free_balance(account)
}
