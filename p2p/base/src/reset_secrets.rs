//! Connection ids and stateless reset tokens (RFC 9000, 10.3) of QUIC endpoints, derived from the
//! node's key.
//!
//! With random ones, the peers of a killed node keep its dead connections until their idle timeout.
//! Derived ones let the restarted node answer packets of these connections with valid resets. They
//! end the connections that the killed node had accepted; a peer has no reset token for the others
//! until the connection changes its id.
//!
//! Each endpoint needs secrets of its own (RFC 9000, 21.11). Otherwise it would answer an id that
//! another one has in use, and so reveal the token that ends that connection.

use libp2p::identity::Keypair;
use quinn_proto::{
    ConnectionId, ConnectionIdGenerator, EndpointConfig, InvalidCid,
    crypto::{CryptoError, HmacKey},
};
use std::{sync::Arc, time::Duration};

/// Minimum interval between two stateless resets: none. At quinn's default of 20 ms, the peers of a
/// restarted node would learn only at a rate of 50 per second that their connections are gone.
/// Packets that arrive together count as simultaneous, so any other interval drops resets too. quinn
/// answers only connection ids that carry this node's signature, with fewer bytes than it received,
/// so stray packets cause neither resets nor loops.
const MIN_RESET_INTERVAL: Duration = Duration::ZERO;

/// Random bytes and bytes of the signature in a connection id. Tokens stay valid across restarts, so
/// there must be too many ids to collect their tokens.
const NONCE_LEN: usize = 7;
const SIGNATURE_LEN: usize = 5;

/// Secrets for the connection ids and reset tokens of one endpoint.
#[derive(Clone)]
pub struct ResetSecrets {
    ids: SignedIds,
    tokens: Arc<TokenKey>,
}

impl ResetSecrets {
    /// Derives the secrets of an endpoint from the node's key. `endpoint` is any text that no other
    /// endpoint uses. The secrets are random if the key derives none; ed25519 keys do.
    pub fn derive(key: &Keypair, endpoint: &str) -> Self {
        let secret = key.derive_secret(endpoint.as_bytes()).unwrap_or_else(rand::random);
        let ids = SignedIds(blake3::derive_key("nsn quic connection ids 2", &secret));
        let tokens = TokenKey(blake3::derive_key("nsn quic stateless resets 2", &secret));
        Self { ids, tokens: Arc::new(tokens) }
    }

    /// The generator of connection ids.
    pub fn ids(&self) -> SignedIds {
        self.ids
    }

    /// Makes an endpoint use these secrets.
    pub fn apply(&self, config: &mut EndpointConfig) {
        let ids = self.ids;
        config
            .cid_generator(move || Box::new(ids))
            .reset_key(self.tokens.clone())
            .min_reset_interval(MIN_RESET_INTERVAL);
    }
}

/// Generates random connection ids with a signature, by which an endpoint recognises its own.
#[derive(Clone, Copy)]
pub struct SignedIds([u8; 32]);

impl SignedIds {
    fn id_of(&self, nonce: &[u8; NONCE_LEN]) -> ConnectionId {
        let mut id = [0; NONCE_LEN + SIGNATURE_LEN];
        let (first, signature) = id.split_at_mut(NONCE_LEN);
        first.copy_from_slice(nonce);
        blake3::Hasher::new_keyed(&self.0).update(nonce).finalize_xof().fill(signature);
        ConnectionId::new(&id)
    }
}

impl ConnectionIdGenerator for SignedIds {
    fn generate_cid(&mut self) -> ConnectionId {
        self.id_of(&rand::random())
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        let is_signed = id.first_chunk().is_some_and(|nonce| self.id_of(nonce) == *id);
        if is_signed { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        NONCE_LEN + SIGNATURE_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Key for reset tokens: a keyed BLAKE3 hash of the connection id.
struct TokenKey([u8; 32]);

impl HmacKey for TokenKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        let hash = blake3::keyed_hash(&self.0, data);
        for (out, byte) in signature_out.iter_mut().zip(hash.as_bytes()) {
            *out = *byte;
        }
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let hash = blake3::keyed_hash(&self.0, data);
        // `blake3::Hash` compares in constant time.
        match <[u8; blake3::OUT_LEN]>::try_from(signature) {
            Ok(signature) if hash == blake3::Hash::from_bytes(signature) => Ok(()),
            _ => Err(CryptoError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_depend_on_key_and_endpoint() {
        let derive = |key: u8, endpoint| {
            let key = Keypair::ed25519_from_bytes([key; 32]).unwrap();
            ResetSecrets::derive(&key, endpoint)
        };
        let ours = derive(1, "a");
        let mut token = vec![0; ours.tokens.signature_len()];
        ours.tokens.sign(b"connection", &mut token);
        let restarted = derive(1, "a");
        let id = ours.ids().generate_cid();
        assert!(restarted.ids.validate(&id).is_ok());
        assert!(ours.ids.validate(&ConnectionId::new(&id[..8])).is_err());
        assert!(restarted.tokens.verify(b"connection", &token).is_ok());
        assert!(restarted.tokens.verify(b"another", &token).is_err());
        assert!(restarted.tokens.verify(b"connection", &token[..16]).is_err());
        for other in [derive(2, "a"), derive(1, "b")] {
            assert!(other.ids.validate(&id).is_err());
            assert!(other.tokens.verify(b"connection", &token).is_err());
        }
    }
}
