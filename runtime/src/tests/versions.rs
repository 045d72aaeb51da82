//! Versions of the runtime: the metadata hash, the format of blocks, and upgrades from earlier ones.

use codec::Decode;
use frame_metadata::RuntimeMetadataPrefixed;
use frame_support::{
    storage::unhashed,
    traits::{GetStorageVersion, StorageVersion},
};
use frame_system::LastRuntimeUpgradeInfo;
use merkleized_metadata::{ExtraInfo, generate_metadata_digest};
use pallet_reputation::Scores;
use pallet_reputation_runtime_api::runtime_decl_for_reputation_api::ReputationApiV2 as _;
use sp_consensus_aura::runtime_decl_for_aura_api::AuraApiV1 as _;
use sp_consensus_grandpa::runtime_decl_for_grandpa_api::GrandpaApiV3 as _;
use sp_core::storage::StateVersion;
use sp_genesis_builder::{DEV_RUNTIME_PRESET, LOCAL_TESTNET_RUNTIME_PRESET};
use sp_io::hashing::twox_128;
use sp_keyring::Sr25519Keyring::Bob;
use sp_runtime::traits::BlakeTwo256;

use super::{account, chain::Chain, check_state};
use crate::{
    Catalogue, DAYS, Multisig, Reputation, Runtime, SS58_PREFIX, TOKEN_DECIMALS, TOKEN_SYMBOL,
    UNIT, VERSION,
};

#[test]
fn metadata_hash_is_current() {
    let metadata = Runtime::metadata_at_version(15).unwrap();
    let RuntimeMetadataPrefixed(_, metadata) = Decode::decode(&mut &metadata[..]).unwrap();
    let extra = ExtraInfo {
        spec_version: VERSION.spec_version,
        spec_name: VERSION.spec_name.to_string(),
        base58_prefix: SS58_PREFIX,
        decimals: TOKEN_DECIMALS,
        token_symbol: TOKEN_SYMBOL.into(),
    };
    let hash = generate_metadata_digest(&metadata, extra).unwrap().hash();
    let current: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        include_str!("../../metadata-hash").trim(),
        format!("0x{current}"),
        "the runtime's calls have changed: write 0x{current} to runtime/metadata-hash"
    );
}

#[test]
fn unit_has_the_declared_decimals() {
    assert_eq!(UNIT.to_string().len(), usize::from(TOKEN_DECIMALS) + 1);
}

#[test]
fn extrinsics_root_has_the_format_of_light_clients() {
    let mut chain = Chain::preset(DEV_RUNTIME_PRESET);
    chain.block();
    let remark = frame_system::Call::remark { remark: vec![7; 100] };
    let transaction = chain.signed(Bob, remark);
    let (block, _) = chain.full_block_with(vec![transaction]);
    assert_eq!(block.extrinsics.len(), 3, "two inherents and a transaction");
    let root =
        |version| frame_system::extrinsics_root::<BlakeTwo256, _>(&block.extrinsics, version);
    assert_eq!(block.header.extrinsics_root, root(StateVersion::V0));
    assert_ne!(block.header.extrinsics_root, root(StateVersion::V1));
}

/// Makes the next block the first one after an upgrade from `spec_version`.
fn upgrade_from(spec_version: u32) {
    let last =
        LastRuntimeUpgradeInfo { spec_version: spec_version.into(), spec_name: "nsn".into() };
    frame_system::LastRuntimeUpgrade::<Runtime>::put(last);
}

#[test]
fn chain_of_first_runtime_is_migrated() {
    let mut chain = Chain::preset(DEV_RUNTIME_PRESET);
    chain.block();
    chain.run(|| {
        StorageVersion::new(1).put::<Reputation>();
        upgrade_from(1);
        let scores_of_bob = pallet_reputation::ScoresOf::<Runtime>::hashed_key_for(account(Bob));
        let scores = Scores { seeder: 900, ..Scores::default() };
        unhashed::put(&scores_of_bob, &scores);
    });
    chain.block();
    chain.run(|| {
        assert_eq!(Reputation::on_chain_storage_version(), 2);
        assert_eq!(Runtime::account_scores(account(Bob)).unwrap().seeder, 900);
        check_state();
    });
}

#[test]
fn chain_of_third_runtime_goes_on() {
    let mut chain = Chain::preset(LOCAL_TESTNET_RUNTIME_PRESET);
    chain.blocks_to_session(1);
    chain.run(|| {
        // It had neither records of validators nor the new pallets, and each session began a new
        // GRANDPA set.
        let _ = pallet_validators::ConductOf::<Runtime>::clear(u32::MAX, None);
        for pallet in ["Multisig", "Catalogue"] {
            let _ = unhashed::clear_prefix(&twox_128(pallet.as_bytes()), None, None);
        }
        pallet_session::QueuedChanged::<Runtime>::put(true);
        // Nor did it store the block time.
        pallet_validators::SlotDuration::<Runtime>::kill();
        upgrade_from(3);
    });
    chain.block();
    chain.run(|| {
        assert_eq!(Runtime::slot_duration().as_millis(), 3_000);
        assert_eq!(Multisig::on_chain_storage_version(), Multisig::in_code_storage_version());
        assert_eq!(Catalogue::on_chain_storage_version(), Catalogue::in_code_storage_version());
        assert!(pallet_catalogue::Settings::<Runtime>::exists(), "later defaults must not apply");
        let summary = Catalogue::summary();
        assert_eq!((summary.week, summary.grace), (7 * DAYS, 3 * DAYS));
        check_state();
    });
    chain.blocks_to_session(5);
    chain.run(|| {
        assert_eq!(pallet_validators::ConductOf::<Runtime>::iter_keys().count(), 2);
        assert_eq!(Runtime::current_set_id(), 1, "one more set, then none");
        check_state();
    });
}
