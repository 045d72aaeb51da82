//! The format of a user's message, as `docs/protocol.md` specifies it. No I/O.

use std::time::{Duration, UNIX_EPOCH};

use codec::{Decode, DecodeAll as _, Encode};
use humantime_serde::re::humantime::format_rfc3339_seconds;
use nsn_p2p::gossip::{Topic, USER_MARKER, USER_PROOF_LEN, UserPrefix};
use nsn_types::{AccountId, Hash};
use sp_core::{
    Pair as _,
    crypto::{Ss58AddressFormat, Ss58Codec as _},
    ecdsa, ed25519, sr25519,
};
use sp_io::hashing::blake2_256;

use super::Refusal;

/// Maximum length of the application's bytes.
pub(super) const MAX_BODY: usize = 16 << 10;

/// Maximum time for which a permission can hold, in milliseconds.
const MAX_PERMISSION_MS: u64 = 24 * 3600 * 1000;

/// The format of the address in a permission. It is the same on each chain, so that clients need not ask for it.
const GENERIC_SS58: u16 = 42;

/// The hash of what a user has signed. It is the same at all nodes, and for each copy of a message.
pub(crate) type MessageId = [u8; 32];

/// The kinds of an account's key, numbered as in `MultiSignature`.
pub(super) mod scheme {
    pub(in crate::users) const ED25519: u8 = 0;
    pub(in crate::users) const SR25519: u8 = 1;
    pub(in crate::users) const ECDSA: u8 = 2;
}

/// What follows the application's bytes.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct Proof {
    /// Number of the first bytes that the permission names.
    pub(super) prefix_len: u8,
    pub(super) account: AccountId,
    /// The ed25519 key that the account has permitted to sign messages.
    pub(super) page_key: [u8; 32],
    /// End of the permission, in seconds since the Unix epoch.
    pub(super) expires_secs: u32,
    pub(super) scheme: u8,
    /// The account's signature of the permission. Only ECDSA uses the last byte.
    pub(super) account_signature: [u8; 65],
    /// Milliseconds since the Unix epoch.
    pub(super) created_ms: u64,
    /// The page key's signature of the id.
    pub(super) page_signature: [u8; 64],
    pub(super) marker: [u8; USER_MARKER.len()],
}

/// A payload that has the format. Its signatures are not checked yet.
pub(super) struct UserMessage<'a> {
    pub(super) body: &'a [u8],
    pub(super) proof: Proof,
}

impl<'a> UserMessage<'a> {
    /// Splits a payload, and checks that the permission holds at the signed time.
    pub(super) fn parse(payload: &'a [u8]) -> Result<Self, Refusal> {
        let (body, proof) =
            payload.split_last_chunk::<USER_PROOF_LEN>().ok_or(Refusal::Malformed)?;
        let proof = Proof::decode_all(&mut proof.as_slice()).map_err(|_| Refusal::Malformed)?;
        let message = Self { body, proof };
        if message.proof.marker != USER_MARKER || !UserPrefix::is_valid(message.prefix()) {
            return Err(Refusal::Malformed);
        }
        if body.len() > MAX_BODY {
            return Err(Refusal::TooLarge);
        }

        let expires_ms = u64::from(message.proof.expires_secs) * 1000;
        let remaining_ms = expires_ms.saturating_sub(message.proof.created_ms);
        if (1..=MAX_PERMISSION_MS).contains(&remaining_ms) {
            Ok(message)
        } else {
            Err(Refusal::Expired)
        }
    }

    fn prefix(&self) -> &[u8] {
        self.body.get(..self.proof.prefix_len.into()).unwrap_or_default()
    }

    /// The text that the account signs. Wallets put the tags around any text, so that it cannot be a transaction.
    pub(super) fn permission(&self, genesis: Hash) -> String {
        let Proof { account, page_key, expires_secs, .. } = &self.proof;
        let expires = UNIX_EPOCH + Duration::from_secs((*expires_secs).into());
        format!(
            "<Bytes>Let this page send public messages in your name. This is no transaction.\n\
             Account: {}\nPrefix: {}\nUntil: {}\nChain: 0x{}\nPage key: 0x{}</Bytes>",
            account.to_ss58check_with_version(Ss58AddressFormat::custom(GENERIC_SS58)),
            String::from_utf8_lossy(self.prefix()),
            format_rfc3339_seconds(expires),
            hex::encode(genesis),
            hex::encode(page_key),
        )
    }

    /// Its id. That covers the permission, so a stranger who permits the same page key gets none of its messages.
    pub(super) fn id(&self, permission: &str, topic: Topic) -> MessageId {
        let parts: [&[u8]; 6] = [
            &USER_MARKER,
            &blake2_256(permission.as_bytes()),
            topic.label().as_bytes(),
            &[0],
            &self.proof.created_ms.to_le_bytes(),
            self.body,
        ];
        blake2_256(&parts.concat())
    }

    /// Checks both signatures, and returns the id.
    pub(super) fn verify(&self, genesis: Hash, topic: Topic) -> Result<MessageId, Refusal> {
        let permission = self.permission(genesis);
        let id = self.id(&permission, topic);
        let Proof { page_key, page_signature, .. } = self.proof;
        let is_valid = ed25519::Pair::verify(&page_signature.into(), id, &page_key.into())
            && self.proof.is_signed_by_account(permission.as_bytes());
        if is_valid { Ok(id) } else { Err(Refusal::WrongSignature) }
    }
}

impl Proof {
    fn is_signed_by_account(&self, text: &[u8]) -> bool {
        let account: [u8; 32] = self.account.clone().into();
        let [short @ .., last] = self.account_signature;
        match (self.scheme, last) {
            (scheme::ED25519, 0) => ed25519::Pair::verify(&short.into(), text, &account.into()),
            (scheme::SR25519, 0) => sr25519::Pair::verify(&short.into(), text, &account.into()),
            (scheme::ECDSA, _) => ecdsa::Signature::from_raw(self.account_signature)
                .recover(text)
                .is_some_and(|key| blake2_256(&key.0) == account),
            _ => false,
        }
    }
}
