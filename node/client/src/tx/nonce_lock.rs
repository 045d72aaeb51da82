//! The lock under which the commands of one machine take turns with the nonces of an account.
//!
//! A command locks a nonce before it signs with it, and until it knows the outcome. The next command waits only
//! until its node names the following nonce, so many transactions fit into one block. No node can make two running
//! commands sign with one nonce, and then show each the other's signature.
//!
//! The lock is a name among Linux's abstract sockets. Unlike a file, that is the same for all users and inside
//! systemd's sandbox, needs no writable folder, and ends with its process. Each network namespace has its own.

use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

use codec::Encode as _;
use nsn_runtime::{Hash, Nonce};

use super::Signer;
use crate::print_remark;

/// A nonce with which no other command of this machine signs.
pub(super) struct NonceGuard {
    pub(super) nonce: Nonce,
    /// `None` if a sandbox forbids such sockets.
    _socket: Option<UnixDatagram>,
}

impl NonceGuard {
    /// Locks a nonce on the chain `genesis`; `None` while another command has it.
    pub(super) fn try_lock(signer: &Signer, genesis: Hash, nonce: Nonce) -> Option<Self> {
        // Derived from the secret, so that another user cannot take the name in advance.
        let digest = signer.derive_secret(&("nsn/nonce-lock/1", genesis, nonce).encode());

        match lock_name(&format!("nsn-nonce-{}", hex::encode(digest))) {
            Ok(socket) => Some(Self { nonce, _socket: Some(socket) }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
            Err(error) => {
                print_remark(format_args!(
                    "cannot take turns with other commands of this account: {error}; run one at a time"
                ));
                Some(Self { nonce, _socket: None })
            }
        }
    }
}

/// Takes a name until the socket is dropped. Fails with `AddrInUse` while another process has it.
pub(crate) fn lock_name(name: &str) -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

#[cfg(test)]
mod tests {
    use sp_keyring::Sr25519Keyring::{Alice, Bob};

    use super::*;

    #[test]
    fn lock_covers_one_nonce_of_one_account_on_one_chain() {
        let [alice, bob] = [Alice, Bob].map(|account| Signer::new(account.pair()));
        let [chain, other_chain] = rand::random::<[[u8; 32]; 2]>().map(Hash::from);
        let _guard = NonceGuard::try_lock(&alice, chain, 7).unwrap();

        assert!(NonceGuard::try_lock(&alice, chain, 7).is_none());
        assert!(NonceGuard::try_lock(&alice, chain, 8).is_some());
        assert!(NonceGuard::try_lock(&alice, other_chain, 7).is_some());
        assert!(NonceGuard::try_lock(&bob, chain, 7).is_some());
    }
}
