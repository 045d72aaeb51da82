//! The chain: the real pallets, with one block for each audit window.

use frame_support::{
    derive_impl, parameter_types,
    traits::{ConstU32, ConstU64, ConstU128, Hooks},
};
use frame_system::EnsureRoot;
use pallet_audits::{Counts, StorageAudits, tally};
use pallet_catalogue::Terms;
use pallet_catalogue_runtime_api::MAX_BYTES;
use pallet_reputation::{Cause, Component, ScoreWriter};
use sp_io::TestExternalities;
use sp_runtime::{BuildStorage, Percent};

/// Audit windows in an hour.
pub(crate) const WINDOWS: u32 = 12;
pub(crate) const AUDITORS: u32 = 16;

frame_support::construct_runtime!(
    pub enum Runtime {
        System: frame_system,
        Balances: pallet_balances,
        Reputation: pallet_reputation,
        Catalogue: pallet_catalogue,
    }
);

#[derive_impl(frame_system::config_preludes::TestDefaultConfig)]
impl frame_system::Config for Runtime {
    type AccountData = pallet_balances::AccountData<u128>;
    type Block = frame_system::mocking::MockBlock<Runtime>;
}

#[derive_impl(pallet_balances::config_preludes::TestDefaultConfig)]
impl pallet_balances::Config for Runtime {
    type AccountStore = System;
    type Balance = u128;
    type ExistentialDeposit = ConstU128<1>;
}

impl pallet_reputation::Config for Runtime {
    type BindingDeposit = ConstU128<1>;
    type Currency = Balances;
    type DayLength = ConstU64<{ 24 * WINDOWS as u64 }>;
    type KeptRevisions = ConstU32<1>;
    type MaxKeysPerAccount = ConstU32<1>;
    type MaxRecordEntries = ConstU32<1>;
    type MaxTouched = ConstU32<1>;
    type OnWithdraw = Catalogue;
    type RecordOrigin = EnsureRoot<u64>;
    type RuntimeHoldReason = RuntimeHoldReason;
    type UnbindDelay = ConstU64<1>;
    type WeightInfo = pallet_reputation::weights::SubstrateWeight<Runtime>;
}

parameter_types! {
    pub const DefaultTerms: Terms = Terms {
        price: 1 << 40,
        week: 7 * 24 * WINDOWS,
        grace: 3 * 24 * WINDOWS,
        max_drops_per_day: Percent::from_percent(25),
    };
}

impl pallet_catalogue::Config for Runtime {
    type AdminOrigin = EnsureRoot<u64>;
    #[cfg(feature = "runtime-benchmarks")]
    type BenchmarkHelper = ();
    type ContentDeposit = ConstU128<1>;
    type Currency = Balances;
    type DefaultTerms = DefaultTerms;
    type Reputation = Reputation;
    type UnitDeposit = ConstU128<1>;
    type WeightInfo = pallet_catalogue::weights::SubstrateWeight<Runtime>;
}

fn key(node: u32) -> [u8; 32] {
    [node as u8 + 1; 32]
}

/// A chain on which each of `count` accounts has bound a key.
pub(crate) fn new(count: u32) -> TestExternalities {
    let mut genesis = RuntimeGenesisConfig::default();
    genesis.balances.balances = (0..count).map(|node| (node.into(), 1 << 80)).collect();
    genesis.reputation.bindings = (0..count).map(|node| (key(node).into(), node.into())).collect();
    TestExternalities::new(genesis.build_storage().unwrap())
}

/// Registers storage nodes with these units, and one content that pays the same rent in each week.
pub(crate) fn register(units: impl Iterator<Item = u32>, seed: u8) {
    System::initialize(&1, &[seed; 32].into(), &Default::default());
    for (node, units) in (0_u32..).zip(units) {
        Catalogue::register_node(RuntimeOrigin::signed(node.into()), key(node), units).unwrap();
    }
    Catalogue::publish(RuntimeOrigin::signed(0), [0; 32], MAX_BYTES, 3, 104, vec![], vec![])
        .unwrap();
    Catalogue::on_initialize(1);
}

pub(crate) fn begin_hour(hour: u32) {
    let block = u64::from(hour * WINDOWS).max(1);
    System::reset_events();
    System::set_block_number(block);
    Catalogue::on_initialize(block);
}

/// Applies the reports on a node as `pallet-audits` does. They stand for `windows` windows.
pub(crate) fn tally(node: u32, reports: &[Counts], windows: u32) {
    let Some((step, verdict)) = tally::judge(reports, AUDITORS) else { return };
    Catalogue::record(node, verdict, windows);
    let step = tally::apply_absence::<Reputation>(key(node), step, verdict);
    Reputation::add(&node.into(), Component::Seeder, step * windows as i16, Cause::Audit);
}

pub(crate) fn is_graylisted(node: u32) -> bool {
    Reputation::account_scores(&node.into()).is_some_and(|scores| scores.graylisted())
}

pub(crate) fn rent(node: u32) -> f64 {
    Catalogue::earnings(key(node), 1).unwrap().due as f64
}
