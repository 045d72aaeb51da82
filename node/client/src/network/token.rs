//! The token of an invitation: where a new node gets the chain's specification, and its first UNIT.
//!
//! The UNIT are on an account of their own, whose secret is in the token. Its one transaction leaves the
//! existential deposit there, so its nonce shows for good that the invitation was used.

use std::{fmt, str::FromStr};

use jsonrpsee::rpc_params;
use nsn_runtime::{AccountId, RuntimeCall};
use sp_core::{Pair as _, sr25519};
use sp_io::hashing::blake2_256;

use crate::{
    Error,
    api::{MAX_SPECIFICATION, SpecificationPiece},
    rpc::ClientArgs,
    tx::{Chain, Signer},
};

/// The beginning of a token, with the version of its format.
pub(super) const PREFIX: &str = "nsn1-";

/// Bytes of the checksum, which finds mistakes in copying.
const CHECKSUM_LEN: usize = 4;

/// `nsn1-DIGITS@HOST`. The hexadecimal digits are hash, seed and checksum.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Address of a node's HTTPS front, without `https://` and a last slash.
    pub(super) host: String,
    /// BLAKE2b-256 hash of the specification.
    pub(super) hash: [u8; 32],
    /// Secret of the invitation's account.
    pub(super) seed: [u8; 32],
}

/// What has become of an invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InvitationState {
    Unpaid,
    Open,
    /// Also if it was taken back.
    Used,
}

impl Token {
    /// The JSON-RPC address of the inviting node.
    pub fn url(&self) -> String {
        format!("https://{}/", self.host)
    }

    /// Whether this is the specification that the inviter meant.
    pub fn names(&self, specification: &str) -> bool {
        blake2_256(specification.as_bytes()) == self.hash
    }

    /// Fetches the specification.
    ///
    /// # Errors
    /// If the inviting node does not answer, or sends another one.
    pub async fn fetch_specification(&self) -> Result<String, Error> {
        let rpc = ClientArgs::of(&self.url()).rpc()?;
        let mut text = String::new();
        while text.len() <= MAX_SPECIFICATION {
            let piece = rpc.call("network_v1_specification", rpc_params![text.len()]).await;
            let piece: SpecificationPiece = piece.map_err(|error| match error {
                Error::Unreachable { url, source } => Error::Argument(format!(
                    "the inviting node at {url} does not answer: {}",
                    crate::doctor::root_cause(&*source)
                )),
                error => error,
            })?;
            if piece.text.is_empty() {
                break;
            }
            text += &piece.text;
        }

        self.names(&text).then_some(text).ok_or_else(|| {
            let url = self.url();
            Error::Argument(format!(
                "{url} has another chain than the token names: ask for a new token"
            ))
        })
    }

    /// Overlay addresses of nodes that are up now, by the word of the inviting node. Empty if that does not answer,
    /// or is older than version 0.3.0.
    pub async fn fetch_bootnodes(&self) -> Vec<String> {
        let Ok(rpc) = ClientArgs::of(&self.url()).rpc() else { return Vec::new() };
        let piece =
            rpc.request::<SpecificationPiece>("network_v1_specification", rpc_params![0]).await;
        piece.map(|piece| piece.overlay_bootnodes).unwrap_or_default()
    }

    /// The invitation's account.
    pub(super) fn signer(&self) -> Signer {
        Signer::new(sr25519::Pair::from_seed(&self.seed))
    }

    pub(super) async fn state(&self, chain: &Chain) -> Result<InvitationState, Error> {
        let info = chain.account_info(self.signer().account()).await?;
        Ok(match (info.nonce, info.data.free) {
            (0, 0) => InvitationState::Unpaid,
            (0, _) => InvitationState::Open,
            _ => InvitationState::Used,
        })
    }

    /// Moves the UNIT of an open invitation to `account`.
    pub(super) async fn redeem(&self, chain: &Chain, account: &AccountId) -> Result<(), Error> {
        let call =
            pallet_balances::Call::transfer_all { dest: account.clone().into(), keep_alive: true };
        chain.submit_shared(&self.signer(), RuntimeCall::Balances(call), 0).await.map(drop)
    }

    fn digits(&self) -> String {
        let checksum = blake2_256(&[&self.hash, &self.seed, self.host.as_bytes()].concat());
        hex::encode([&self.hash, &self.seed, checksum.split_at(CHECKSUM_LEN).0].concat())
    }
}

impl fmt::Display for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{PREFIX}{}@{}", self.digits(), self.host)
    }
}

impl FromStr for Token {
    type Err = Error;

    /// Ignores white space, since mail programs break long lines. The error has nothing of the text.
    fn from_str(text: &str) -> Result<Self, Error> {
        let text: String = text.split_whitespace().collect();
        let parse = || {
            let (digits, host) = text.strip_prefix(PREFIX)?.split_once('@')?;
            let bytes = hex::decode(digits).ok()?;
            let (hash, rest) = bytes.split_first_chunk()?;
            let token = Self { host: host.to_owned(), hash: *hash, seed: *rest.first_chunk()? };
            (token.digits() == digits).then_some(token)
        };
        parse().ok_or_else(|| {
            Error::Argument(format!(
                "the token is incomplete or has a mistake: copy the whole line that `nsn-node network invite` has printed, from {PREFIX} on"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::Index};

    use super::*;

    proptest! {
        #[test]
        fn token_survives_line_breaks_but_no_loss(
            host in "[a-z0-9.:/]{1,40}", hash: [u8; 32], seed: [u8; 32], place: Index,
        ) {
            let token = Token { host, hash, seed };
            let text = token.to_string();
            let (before, after) = text.split_at(place.index(text.len()));

            prop_assert!([before, "\r\n", after].concat().parse::<Token>().unwrap() == token);
            prop_assert!([before, &after[1..]].concat().parse::<Token>().is_err());
            prop_assert!(before.parse::<Token>().is_err());
        }
    }
}
