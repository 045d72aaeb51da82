//! Looks up the account that an overlay key is bound to.

use std::sync::Arc;

use codec::Decode as _;
use nsn_p2p::OverlayKey;
use nsn_runtime::{AccountId, Runtime};
use sc_client_api::StorageProvider as _;
use sp_blockchain::HeaderBackend as _;
use sp_core::storage::StorageKey;

use crate::client::Client;

/// Reads bindings from the chain's state. Cheap to clone.
#[derive(Clone)]
pub struct KeyBindings(Arc<Client>);

impl KeyBindings {
    /// Creates a reader on the chain of `client`.
    pub(super) fn new(client: Arc<Client>) -> Self {
        Self(client)
    }

    /// The account that `key` is bound to at the finalised block, or `None` if that state cannot be
    /// read now. Costs one database read.
    pub fn account_of(&self, key: &OverlayKey) -> Option<AccountId> {
        let at = self.0.info().finalized_hash;
        let storage_key = StorageKey(pallet_reputation::Bound::<Runtime>::hashed_key_for(key));
        let encoded = self.0.storage(at, &storage_key).ok()??;
        let binding =
            pallet_reputation::BindingOf::<Runtime>::decode(&mut encoded.0.as_slice()).ok()?;
        Some(binding.account)
    }
}
