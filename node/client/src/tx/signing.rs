//! The account that signs calls.

use std::{path::Path, sync::Mutex};

use codec::Encode as _;
use nsn_base::sync::lock;
use nsn_runtime::AccountId;
use sp_core::{Pair as _, sr25519};

use crate::{Error, secret::Input};

/// An sr25519 account that signs calls.
pub struct Signer {
    pair: sr25519::Pair,
    account: AccountId,
    /// The signatures that it has made: usually one for each call of the command, at most 600 or 40 KB.
    signatures: Mutex<Vec<sr25519::Signature>>,
}

impl Signer {
    /// An account by its key pair.
    pub fn new(pair: sr25519::Pair) -> Self {
        let account = pair.public().into();
        Self { pair, account, signatures: Mutex::default() }
    }

    /// Reads the account from a key file: a secret phrase, a seed or the JSON of `key generate`.
    ///
    /// # Errors
    /// If the file cannot be read, contains no secret, or that of an account with another scheme.
    pub fn from_file(file: &Path) -> Result<Self, Error> {
        let input = Input::from_file(file).map_err(|error| Error::Argument(error.to_string()))?;
        Self::from_input(input, file)
    }

    /// Like [`Self::from_file`], for a `file` that was read already.
    pub(crate) fn from_input(input: Input, file: &Path) -> Result<Self, Error> {
        let invalid = |error: &dyn std::fmt::Display| Error::Argument(error.to_string());
        let secret = input.secret().map_err(|error| invalid(&error))?;
        let pair =
            sr25519::Pair::from_string(&secret.uri, None).map_err(|error| invalid(&error))?;
        let public_key = format!("0x{}", hex::encode(pair.public()));
        if secret.public_key.is_some_and(|stated| stated != public_key) {
            return Err(Error::Argument(format!(
                "the key in {} is not an sr25519 key, the only kind that can sign here: use a wallet, with --print-call. `nsn-node key inspect --scheme SCHEME` shows its address",
                file.display()
            )));
        }
        Ok(Self::new(pair))
    }

    /// A secret that follows from this account's and from `purpose`, and reveals nothing of the former.
    pub(crate) fn derive_secret(&self, purpose: &[u8]) -> [u8; 32] {
        // The other half is a nonce, which is random after a soft derivation.
        let secret = self.pair.to_raw_vec();
        (secret.get(..32), purpose).using_encoded(sp_io::hashing::blake2_256)
    }

    pub(super) fn sign(&self, message: &[u8]) -> sr25519::Signature {
        let signature = self.pair.sign(message);
        lock(&self.signatures).push(signature);
        signature
    }

    /// Whether a signature is one of this command. Each sr25519 signature is random, and only the key can turn it
    /// into another valid one.
    pub(super) fn has_made(&self, signature: &sr25519::Signature) -> bool {
        lock(&self.signatures).contains(signature)
    }

    /// The account.
    pub fn account(&self) -> &AccountId {
        &self.account
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn account_of_another_scheme_does_not_sign() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        let pair = sr25519::Pair::from_string("//one", None).unwrap();
        let key = |public: &[u8]| {
            let public = format!("0x{}", hex::encode(public));
            serde_json::json!({ "secretKeyUri": "//one", "secretSeed": "n/a", "publicKey": public })
        };
        fs::write(&file, key(pair.public().as_ref()).to_string()).unwrap();
        let signer = Signer::from_file(&file).unwrap();
        assert_eq!(signer.account(), &AccountId::from(pair.public()));

        let ed25519 = sp_core::ed25519::Pair::from_string("//one", None).unwrap();
        fs::write(&file, key(ed25519.public().as_ref()).to_string()).unwrap();
        let error = Signer::from_file(&file).err().unwrap().to_string();
        assert!(error.contains("--print-call"), "{error}");
    }
}
