//! The transactions of a chain, with the indices and extensions of its metadata. Nothing here needs a node.
//!
//! Commands state their calls as a [`RuntimeCall`], so that the compiler checks the arguments. Only its names
//! and arguments are used.

#[cfg(test)]
pub(super) mod tests;

use codec::{Compact, Decode as _, DecodeAll as _, DecodeLimit as _, Encode as _};
use frame_support::traits::GetCallMetadata as _;
use nsn_metadata::Metadata;
use nsn_runtime::{AccountId, Address, Balance, Hash, Nonce, RuntimeCall, Signature};
use sp_core::{Pair as _, sr25519};
use sp_io::hashing::blake2_256;
use sp_runtime::generic::Era;

use super::{CallError, Signer};

/// The first byte of a transaction of version 4, without and with a signature.
const BARE: u8 = 0x04;
const SIGNED: u8 = 0x84;

/// Length of the two indices with which a call begins.
const INDICES_LEN: usize = 2;

/// Length of a payload above which its hash is signed instead.
const MAX_PLAIN_PAYLOAD: usize = 256;

/// Maximum nesting of a call that a node shows.
const MAX_CALL_DEPTH: u32 = 16;

/// The extensions of the NSN runtime that have values.
const OWN_EXTENSIONS: [Extension; 7] = [
    Extension::SpecVersion,
    Extension::TxVersion,
    Extension::Genesis,
    Extension::Mortality,
    Extension::Nonce,
    Extension::Payment,
    Extension::MetadataHash,
];

/// What a signature covers beside the call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// Hash of block 0.
    pub(super) genesis: Hash,
    /// Version of the chain's runtime.
    pub(super) spec_version: u32,
    /// Version of its transactions.
    pub(super) transaction_version: u32,
    /// Number of transactions that the account has sent.
    pub(super) nonce: Nonce,
    /// How long the signature is valid.
    pub(super) era: Era,
    /// Hash of the first block of the era; that of block 0 if it is immortal.
    pub(super) era_block: Hash,
}

/// An encoded transaction, with the parts by which it is recognised.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Transaction {
    pub(super) bytes: Vec<u8>,
    pub(super) call: Vec<u8>,
    /// `None` if it is not signed.
    pub(super) sender: Option<Sender>,
    pub(super) era: Era,
}

/// An account and a nonce, which one transaction at most can use.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sender {
    pub(super) account: AccountId,
    pub(super) nonce: Nonce,
}

impl Transaction {
    /// A transaction without a signature.
    pub(super) fn bare(call: Vec<u8>) -> Self {
        let bytes = [&[BARE], call.as_slice()].concat().encode();
        Self { bytes, call, sender: None, era: Era::Immortal }
    }
}

/// A transaction extension that has values.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Extension {
    SpecVersion,
    TxVersion,
    Genesis,
    Mortality,
    Nonce,
    Payment,
    AssetPayment,
    MetadataHash,
}

impl Extension {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "CheckSpecVersion" => Self::SpecVersion,
            "CheckTxVersion" => Self::TxVersion,
            "CheckGenesis" => Self::Genesis,
            "CheckMortality" => Self::Mortality,
            "CheckNonce" => Self::Nonce,
            "ChargeTransactionPayment" => Self::Payment,
            "ChargeAssetTxPayment" => Self::AssetPayment,
            "CheckMetadataHash" => Self::MetadataHash,
            _ => return None,
        })
    }

    /// Its value in the transaction: no tip, fees in the chain's own token, and no check of the metadata.
    fn explicit(self, terms: &Terms) -> Vec<u8> {
        let no_tip = Compact(0_u128);
        match self {
            Self::Mortality => terms.era.encode(),
            Self::Nonce => Compact(terms.nonce).encode(),
            Self::Payment => no_tip.encode(),
            Self::AssetPayment => (no_tip, None::<()>).encode(),
            Self::MetadataHash => false.encode(),
            Self::SpecVersion | Self::TxVersion | Self::Genesis => Vec::new(),
        }
    }

    /// Its value that is signed but not sent.
    fn implicit(self, terms: &Terms) -> Vec<u8> {
        match self {
            Self::SpecVersion => terms.spec_version.encode(),
            Self::TxVersion => terms.transaction_version.encode(),
            Self::Genesis => terms.genesis.encode(),
            Self::Mortality => terms.era_block.encode(),
            Self::MetadataHash => None::<Hash>.encode(),
            Self::Nonce | Self::Payment | Self::AssetPayment => Vec::new(),
        }
    }
}

/// Encodes and decodes the transactions of a runtime.
pub(super) struct Format {
    pub(super) metadata: Metadata,
    /// Whether the metadata may change what is signed. By false indices, a node could get another call signed.
    pub(super) is_trusted: bool,
}

impl Format {
    pub(super) fn call(&self, call: &RuntimeCall) -> Result<Vec<u8>, CallError> {
        let own = call.encode();
        let arguments = match call {
            RuntimeCall::Sudo(pallet_sudo::Call::sudo { call }) => self.call(call)?,
            RuntimeCall::Utility(pallet_utility::Call::batch_all { calls }) => {
                let mut list = Compact(calls.len() as u64).encode();
                for call in calls {
                    list.extend(self.call(call)?);
                }
                list
            }
            _ => own.get(INDICES_LEN..).unwrap_or_default().to_vec(),
        };

        let names = call.get_call_metadata();
        let encoded = self.metadata.call(names.pallet_name, names.function_name, &arguments)?;
        if encoded != own && !self.is_trusted {
            return Err(CallError::Untrusted);
        }
        Ok(encoded)
    }

    /// Signs an encoded call.
    pub(super) fn sign(
        &self,
        signer: &Signer,
        call: &[u8],
        terms: &Terms,
    ) -> Result<Transaction, CallError> {
        let payload = self.payload(call, &self.explicit(terms)?, terms)?;
        self.assemble(signer.account(), signer.sign(&payload), call, terms)
    }

    /// A transaction with a void signature, for a question about its fee. The node could submit a valid one.
    pub(super) fn draft(
        &self,
        account: &AccountId,
        call: &[u8],
        terms: &Terms,
    ) -> Result<Transaction, CallError> {
        self.assemble(account, sr25519::Signature::from_raw([0; 64]), call, terms)
    }

    /// The signature of a transaction, if `account` has made it under these terms, with any tip.
    pub(super) fn verify(
        &self,
        transaction: &Transaction,
        account: &AccountId,
        terms: &Terms,
    ) -> Option<sr25519::Signature> {
        let Transaction { bytes, call, sender, .. } = transaction;
        let mut rest = bytes.as_slice();
        let (.., signature) = <(Compact<u32>, u8, Address, Signature)>::decode(&mut rest).ok()?;
        let Signature::Sr25519(signature) = signature else { return None };
        let explicit = rest.strip_suffix(call.as_slice())?;

        let nonce = match self.is_trusted {
            true => sender.as_ref()?.nonce,
            false => nonce_without_metadata(call, explicit)?,
        };
        let payload = self.payload(call, explicit, terms).ok()?;
        let public = sr25519::Public::from_raw(account.clone().into());
        (nonce == terms.nonce && sr25519::Pair::verify(&signature, payload, &public))
            .then_some(signature)
    }

    /// The values of the extensions in a transaction.
    fn explicit(&self, terms: &Terms) -> Result<Vec<u8>, CallError> {
        Ok(self.extensions()?.iter().flat_map(|it| it.explicit(terms)).collect())
    }

    /// The bytes that are signed.
    fn payload(&self, call: &[u8], explicit: &[u8], terms: &Terms) -> Result<Vec<u8>, CallError> {
        let mut payload = [call, explicit].concat();
        payload.extend(self.extensions()?.iter().flat_map(|it| it.implicit(terms)));

        Ok(if payload.len() > MAX_PLAIN_PAYLOAD { blake2_256(&payload).to_vec() } else { payload })
    }

    fn assemble(
        &self,
        account: &AccountId,
        signature: sr25519::Signature,
        call: &[u8],
        terms: &Terms,
    ) -> Result<Transaction, CallError> {
        let preamble = (SIGNED, Address::Id(account.clone()), Signature::from(signature)).encode();
        let bytes = [&preamble, &self.explicit(terms)?, call].concat().encode();

        // If it could not be read back, it would not be found in its block.
        let transaction = self.decode(&bytes).filter(|it| it.call == call);
        transaction.ok_or(CallError::Unreadable("the extensions of a transaction"))
    }

    /// Splits a transaction of a block or of the pool; `None` if no command makes one of its kind.
    pub(super) fn decode(&self, bytes: &[u8]) -> Option<Transaction> {
        let input = &mut &*bytes;
        Compact::<u32>::skip(input).ok()?;
        match u8::decode(input).ok()? {
            BARE => return Some(Transaction::bare(input.to_vec())),
            SIGNED => {}
            _ => return None,
        }

        let Address::Id(account) = Address::decode(input).ok()? else { return None };
        Signature::skip(input).ok()?;
        let extensions = self.metadata.take_extensions(input).ok()?;
        let Compact::<Nonce>(nonce) = extensions.get("CheckNonce").ok()?;

        Some(Transaction {
            bytes: bytes.to_vec(),
            call: input.to_vec(),
            sender: Some(Sender { account, nonce }),
            era: extensions.get("CheckMortality").unwrap_or(Era::Immortal),
        })
    }

    fn extensions(&self) -> Result<Vec<Extension>, CallError> {
        let with_values = self.metadata.extensions().filter(|it| !it.is_empty);
        let extensions: Vec<Extension> = with_values
            .map(|it| Extension::named(it.name).ok_or_else(|| CallError::Extension(it.name.into())))
            .collect::<Result<_, _>>()?;

        if extensions != OWN_EXTENSIONS && !self.is_trusted {
            return Err(CallError::Untrusted);
        }
        Ok(extensions)
    }
}

/// The nonce of a transaction by the types of the NSN runtime. The call must be whole, since a signature does not
/// cover where it ends: other signed bytes could pass for the nonce.
fn nonce_without_metadata(mut call: &[u8], mut explicit: &[u8]) -> Option<Nonce> {
    RuntimeCall::decode_all_with_depth_limit(MAX_CALL_DEPTH, &mut call).ok()?;
    let values = <(Era, Compact<Nonce>, Compact<Balance>, bool)>::decode_all(&mut explicit);
    values.ok().map(|(_, Compact(nonce), ..)| nonce)
}
