//! Detects blocks that another node signed with this validator's session key.

use nsn_runtime::{Header, opaque::Block};
use sp_consensus::BlockOrigin;
use sp_consensus_aura::{
    Slot, SlotDuration,
    digests::CompatibleDigestItem,
    sr25519::{AuthorityId, AuthorityPair, AuthoritySignature},
};
use sp_core::{Pair as _, crypto::key_types::AURA};
use sp_keystore::{Keystore as _, KeystorePtr};
use sp_timestamp::Timestamp;

/// Compares the signatures of new blocks with the keys of a validator.
pub(super) struct TwinDetector {
    keystore: KeystorePtr,
    /// Slot at which this process started. Earlier blocks may be its own, made before a restart.
    started: u64,
}

impl TwinDetector {
    pub(super) fn new(keystore: KeystorePtr, slot: SlotDuration) -> Self {
        Self { keystore, started: *Slot::from_timestamp(Timestamp::current(), slot) }
    }

    /// Whether another node made this block with a key of this node.
    pub(super) fn is_from_twin(&self, origin: BlockOrigin, header: &Header) -> bool {
        origin != BlockOrigin::Own && own_slot(&self.keystore, header) > Some(self.started)
    }
}

/// Slot of a block that is signed with a key of `keystore`; `None` for other blocks.
pub(in crate::service) fn own_slot(keystore: &KeystorePtr, header: &Header) -> Option<u64> {
    let slot = sc_consensus_aura::find_pre_digest::<Block, AuthoritySignature>(header).ok()?;
    let mut keys = keystore.sr25519_public_keys(AURA).into_iter();
    keys.any(|key| is_signed_by(header, &key.into())).then_some(*slot)
}

fn is_signed_by(header: &Header, key: &AuthorityId) -> bool {
    let mut unsealed = header.clone();
    let seal = unsealed.digest.pop();
    let signature: Option<AuthoritySignature> = seal.and_then(|seal| seal.as_aura_seal());
    signature.is_some_and(|signature| AuthorityPair::verify(&signature, unsealed.hash(), key))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sp_keyring::Sr25519Keyring::{self, Alice, Bob};
    use sp_keystore::testing::MemoryKeystore;
    use sp_runtime::{DigestItem, traits::Header as _};

    use super::*;

    fn block(author: Sr25519Keyring, slot: u64) -> Header {
        let zero = Default::default();
        let mut header = Header::new(7, zero, zero, zero, Default::default());
        let slot =
            <DigestItem as CompatibleDigestItem<AuthoritySignature>>::aura_pre_digest(slot.into());
        header.digest.push(slot);
        let signature = AuthoritySignature::from(author.sign(header.hash().as_ref()));
        header.digest.push(DigestItem::aura_seal(signature));
        header
    }

    #[test]
    fn foreign_block_with_own_key_is_detected() {
        let keystore = MemoryKeystore::new();
        keystore.sr25519_generate_new(AURA, Some(&Alice.to_seed())).unwrap();
        let detector = TwinDetector { keystore: Arc::new(keystore), started: 100 };
        let is_from_twin =
            |origin, author, slot| detector.is_from_twin(origin, &block(author, slot));
        let received = BlockOrigin::NetworkBroadcast;
        assert!(is_from_twin(received, Alice, 101));
        assert!(!is_from_twin(received, Bob, 101));
        assert!(!is_from_twin(BlockOrigin::Own, Alice, 101));
        assert!(!is_from_twin(received, Alice, 100), "made before the start");
        let zero = Default::default();
        let genesis = Header::new(0, zero, zero, zero, Default::default());
        assert!(!detector.is_from_twin(received, &genesis));
    }
}
