//! The worker's account, which signs one call at a time.

use std::{io, os::unix::net::UnixDatagram};

use nsn_relay::ContentId;
use nsn_runtime::{AccountId, Balance};
use nsn_upload::Link;
use tokio::sync::{Mutex, MutexGuard};

use super::Work;
use crate::{
    Error,
    content::{Registrar, link::Change, steps::set_link, wait_for_pool},
    progress::Bar,
    text::units,
    tx::{Signer, lock_name},
};

/// The account that pays.
pub(super) struct Account<'a> {
    args: &'a Work,
    pub(super) id: AccountId,
    turn: Mutex<()>,
    /// Keeps a second worker from paying for the same films.
    _lock: UnixDatagram,
}

/// The right to sign. No call of the account is under way, so the chain shows the effects of all earlier ones.
pub(super) struct TurnGuard<'a> {
    pub(super) registrar: Registrar,
    _turn: MutexGuard<'a, ()>,
}

impl<'a> Account<'a> {
    pub(super) fn open(args: &'a Work) -> Result<Self, Error> {
        let signer = Signer::from_file(&args.key_file)?;
        let digest = signer.derive_secret(b"nsn/upload-worker/1");
        let lock =
            lock_name(&format!("nsn-worker-{}", hex::encode(digest))).map_err(
                |error| match error.kind() {
                    io::ErrorKind::AddrInUse => Error::Argument(
                        "another upload worker runs with this account: stop it first".into(),
                    ),
                    _ => error.into(),
                },
            )?;

        Ok(Self { args, id: signer.account().clone(), turn: Mutex::default(), _lock: lock })
    }

    pub(super) fn address(&self) -> String {
        self.id.to_string()
    }

    /// Waits for the calls of other loops, and for those that a killed worker has left in the pool.
    pub(super) async fn take_turn(&self) -> Result<TurnGuard<'_>, Error> {
        let turn = self.turn.lock().await;
        // Connected anew, since the runtime may have been upgraded.
        let registrar = Registrar::with_defaults(&self.args.key_file, &self.args.node).await?;
        wait_for_pool(&registrar.chain, &self.id).await?;

        let registrar = registrar.with_terms(self.args.copies, self.args.weeks);
        Ok(TurnGuard { registrar, _turn: turn })
    }
}

impl TurnGuard<'_> {
    /// Fails unless a payment leaves a reserve for the fees of removals: as much as the deposit of a content.
    pub(super) async fn require_balance(&self, amount: Balance) -> Result<(), Error> {
        let Registrar { chain, signer, .. } = &self.registrar;
        let needed = amount.saturating_add(chain.deposits().content);
        let (balance, _) = chain.account(signer.account()).await?;
        if balance >= needed {
            return Ok(());
        }

        Err(Error::Argument(format!(
            "the account needs {} UNIT for this and a reserve, and has {}: send UNIT to {}",
            units(needed),
            units(balance),
            signer.account()
        )))
    }

    /// Gives the link on the chain this film, and the title and description that the node has.
    pub(super) async fn set_link(&self, link: &Link, id: ContentId) -> Result<(), Error> {
        let change = Change {
            id,
            title: Some(&link.title),
            description: Some(&link.description),
            first_title: "",
        };
        set_link(&self.registrar, &link.name, &change, Bar::new("", true)).await
    }
}
