//! Values of the state for which released runtimes have no API. Their keys follow from the names of the
//! pallets. Each function returns `None` if there is no such value, or the state is missing.

use codec::Decode;
use nsn_overlay::extension::{map_key, value_key};
use nsn_p2p::OverlayKey;
use nsn_primitives::{AccountId, Hash};
use pallet_reputation_runtime_api::Earned;
use sp_io::hashing::twox_64;

use super::Client;

/// The first fields of `pallet_reputation::Binding`.
#[derive(Decode)]
pub(crate) struct Binding {
    pub(crate) account: AccountId,
    pub(crate) index: u32,
}

pub(crate) fn binding(client: &Client, at: Hash, key: &OverlayKey) -> Option<Binding> {
    read(client, at, &reputation_key("Bound", key))
}

/// How a key belongs to the network.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Membership {
    /// Also if the state is missing.
    Unbound,
    Bound,
    /// Its account has asked to unbind it, and can withdraw the deposit from this block on.
    Unbinding {
        leaves: u32,
    },
}

pub(crate) fn membership(client: &Client, at: Hash, key: &OverlayKey) -> Membership {
    match read::<(Binding, u128, Option<u32>)>(client, at, &reputation_key("Bound", key)) {
        None => Membership::Unbound,
        Some((_, _deposit, None)) => Membership::Bound,
        Some((_, _deposit, Some(leaves))) => Membership::Unbinding { leaves },
    }
}

/// Whether the account of a bound key has asked to unbind it.
pub(crate) fn is_unbinding(client: &Client, at: Hash, key: &OverlayKey) -> bool {
    matches!(membership(client, at, key), Membership::Unbinding { .. })
}

/// The last block of an active validator, on chains with the pallet `Validators`.
pub(crate) fn last_authored(client: &Client, at: Hash, account: &AccountId) -> Option<u32> {
    read(client, at, &map_key("Validators", "ConductOf", account.as_ref()))
}

/// At most `limit` bound keys, in the order of their hashes.
pub(crate) fn bound_keys(client: &Client, at: Hash, limit: usize) -> Option<Vec<OverlayKey>> {
    let keys = client.chain.storage_keys(at, &value_key("Reputation", "Bound"), limit)?;
    Some(keys.iter().filter_map(|key| key.last_chunk().copied()).collect())
}

pub(crate) fn keys_of(client: &Client, at: Hash, account: &AccountId) -> Option<Vec<OverlayKey>> {
    read(client, at, &reputation_key("KeysOf", account.as_ref()))
}

pub(crate) fn scores_of(client: &Client, at: Hash, account: &AccountId) -> Option<Earned> {
    read(client, at, &reputation_key("ScoresOf", account.as_ref()))
}

/// The number of bindings ever made.
pub(crate) fn next_binding_index(client: &Client, at: Hash) -> Option<u32> {
    read(client, at, &value_key("Reputation", "NextIndex"))
}

pub(crate) fn validators(client: &Client, at: Hash) -> Option<Vec<AccountId>> {
    read(client, at, &value_key("Session", "Validators"))
}

/// Name of the link that leads to a registration, or has last done so. The link may have been deleted.
pub(crate) fn link_name(client: &Client, at: Hash, number: u32) -> Option<Vec<u8>> {
    let number = number.to_le_bytes();
    read(
        client,
        at,
        &[value_key("Catalogue", "LinkOf").as_slice(), &twox_64(&number), &number].concat(),
    )
}

/// The ids of the contents that root has spared.
pub(crate) fn spared(client: &Client, at: Hash) -> Option<Vec<[u8; 32]>> {
    let keys = client.chain.storage_keys(at, &value_key("Catalogue", "Spared"), usize::MAX)?;
    Some(keys.iter().filter_map(|key| key.last_chunk().copied()).collect())
}

/// The time of a block in milliseconds since 1970. Block 0 has none.
pub(super) fn timestamp(client: &Client, at: Hash) -> Option<u64> {
    read(client, at, &value_key("Timestamp", "Now")).filter(|ms| *ms > 0)
}

pub(super) fn events_key() -> Vec<u8> {
    value_key("System", "Events")
}

fn reputation_key(map: &str, entry: &[u8]) -> Vec<u8> {
    map_key("Reputation", map, entry)
}

fn read<T: Decode>(client: &Client, at: Hash, key: &[u8]) -> Option<T> {
    T::decode(&mut client.chain.storage(at, key)?.as_slice()).ok()
}
