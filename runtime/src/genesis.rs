//! Genesis presets: `development` and `local_testnet`.
//!
//! A preset is a JSON patch for the default genesis. It defines the validators only by their
//! session keys in `session.keys`: AURA and GRANDPA get their authorities from there (and fail to
//! start if both are set), and `pallet_validators` lists the accounts. So tools for test networks
//! only need to replace this one list.

use alloc::vec::Vec;

use frame_support::build_struct_json_patch;
use serde_json::Value;
use sp_genesis_builder::{DEV_RUNTIME_PRESET, LOCAL_TESTNET_RUNTIME_PRESET, PresetId};
use sp_keyring::{Ed25519Keyring, Sr25519Keyring};
use sp_runtime::Percent;

use crate::{
    AccountId, AuditsConfig, BalancesConfig, BlockNumber, CatalogueConfig, MINUTES,
    RuntimeGenesisConfig, SessionConfig, SessionKeys, SudoConfig, UNIT, ValidatorsConfig,
};

/// Names of the presets.
pub const PRESETS: [&str; 2] = [DEV_RUNTIME_PRESET, LOCAL_TESTNET_RUNTIME_PRESET];

/// Initial balance of each well-known account on a test chain.
const ENDOWMENT: u128 = 1_000_000 * UNIT;

/// Sessions of one minute, so that rotated keys become active within two.
const TEST_SESSION_LENGTH: BlockNumber = MINUTES;

/// Audit windows of half a minute, the minimum.
const TEST_WINDOW_LENGTH: BlockNumber = TEST_SESSION_LENGTH / 2;

/// Storage nodes get their deposits back a minute after they have stopped.
const TEST_GRACE: BlockNumber = MINUTES;

/// The preset `id` as JSON; `None` if there is no such preset.
pub fn preset(id: &PresetId) -> Option<Vec<u8>> {
    let patch = match id.as_str() {
        DEV_RUNTIME_PRESET => test_chain(&[(Sr25519Keyring::Alice, Ed25519Keyring::Alice)]),
        LOCAL_TESTNET_RUNTIME_PRESET => test_chain(&[
            (Sr25519Keyring::Alice, Ed25519Keyring::Alice),
            (Sr25519Keyring::Bob, Ed25519Keyring::Bob),
        ]),
        _ => return None,
    };
    serde_json::to_vec(&patch).ok()
}

/// A chain with well-known keys, whose secrets are public: for tests only. Alice has the sudo key.
fn test_chain(validators: &[(Sr25519Keyring, Ed25519Keyring)]) -> Value {
    let balances: Vec<(AccountId, u128)> =
        Sr25519Keyring::iter().map(|key| (key.to_account_id(), ENDOWMENT)).collect();
    let keys: Vec<(AccountId, AccountId, SessionKeys)> = validators
        .iter()
        .map(|(sr25519, ed25519)| {
            let account = sr25519.to_account_id();
            let keys = SessionKeys {
                aura: sr25519.public().into(),
                grandpa: ed25519.public().into(),
                im_online: sr25519.public().into(),
            };
            (account.clone(), account, keys)
        })
        .collect();
    build_struct_json_patch!(RuntimeGenesisConfig {
        audits: AuditsConfig { window_length: TEST_WINDOW_LENGTH },
        balances: BalancesConfig { balances },
        // Any number of storage nodes can fail, since test networks are small.
        catalogue: CatalogueConfig {
            grace: Some(TEST_GRACE),
            max_drops_per_day: Some(Percent::one())
        },
        session: SessionConfig { keys },
        sudo: SudoConfig { key: Some(Sr25519Keyring::Alice.to_account_id()) },
        validators: ValidatorsConfig { session_length: TEST_SESSION_LENGTH },
    })
}
