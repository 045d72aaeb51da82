//! Gets a signed call executed once, whatever the node answers.
//!
//! A signature that has left the machine may take effect, also if the node says that it has refused it. Of all
//! transactions with one nonce, the chain executes one at most. So a call keeps its nonce, until the command has
//! verified its key's signature on a transaction with that nonce that it has not made itself.

use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use frame_support::dispatch::GetDispatchInfo as _;
use frame_system::limits::BlockLength;
use jsonrpsee::{core::ClientError, rpc_params};
use nsn_runtime::{AccountId, Balance, BlockNumber, Hash, Header, Nonce, Runtime, RuntimeCall};
use sp_core::{Bytes, crypto::Ss58Codec as _};
use tokio::time::sleep;

use super::{
    CallError, Chain, Included, LIFETIME, Signer,
    format::Transaction,
    newest::{self, ASK_EVERY},
    nonce_lock::NonceGuard,
    search::{Outcome, Rival, Search},
};
use crate::{Error, print_remark, text::size};

/// Maximum number of nonces for one call. A dishonest node could otherwise play the commands of two machines
/// against each other for ever.
const MAX_NONCES: usize = 5;

/// Maximum random pause before a new nonce. All commands that have lost one learn of it at the same time.
const MAX_BACKOFF: Duration = Duration::from_secs(3);

/// Time for new signatures with the same nonce while the node's pool does not know their era.
const RETRY_LIMIT: Duration = Duration::from_mins(1);

/// Time to wait for a nonce. It is longer than the signature of another command is valid.
const TURN_LIMIT: Duration = Duration::from_mins(5);

/// Time after which a command says that it waits for a nonce.
const TURN_NOTICE: Duration = Duration::from_secs(15);

/// JSON-RPC error codes with which the SDK's pool refuses a transaction that it has read.
const POOL_REFUSALS: RangeInclusive<i32> = 1010..=1020;

/// A call to execute.
struct Order<'a> {
    signer: &'a Signer,
    call: Vec<u8>,
    /// What the call takes from the balance.
    amount: Balance,
    /// Whether it is wanted in addition to the same call of a simultaneous command.
    is_additional: bool,
}

impl Chain {
    /// Signs a call, submits it, and waits until it is finalised, or for half a minute after its
    /// inclusion if finality stands still. `amount` is what the call takes from the balance: a
    /// deposit, or what it sends.
    ///
    /// If an earlier command has left the same call in the node's pool, this waits for that one instead. A caller
    /// must not repeat it after an error, since only the node says that the call had no effect.
    ///
    /// # Errors
    /// If the account has too little money, the node refuses the transaction, no block takes it, or the call
    /// fails, also inside of `sudo.sudo`.
    pub async fn submit(
        &self,
        signer: &Signer,
        call: RuntimeCall,
        amount: Balance,
    ) -> Result<Included, Error> {
        let is_additional = is_payment(&call);
        let call = self.encode(&call).await?;
        Box::pin(self.execute(&Order { signer, call, amount, is_additional })).await
    }

    /// Like [`Self::submit`], for a payment that simultaneous commands want only once between them.
    pub(crate) async fn submit_shared(
        &self,
        signer: &Signer,
        call: RuntimeCall,
        amount: Balance,
    ) -> Result<Included, Error> {
        let call = self.encode(&call).await?;
        Box::pin(self.execute(&Order { signer, call, amount, is_additional: false })).await
    }

    /// Like [`Self::submit`], for a call that needs no signature.
    ///
    /// # Errors
    /// If the node refuses the transaction, or the call fails.
    pub async fn submit_unsigned(&self, call: RuntimeCall) -> Result<Included, Error> {
        let best = self.rpc.best_header().await?;
        let search = Search::new(Transaction::bare(self.encode(&call).await?), best.number);
        self.send(&search).await?;
        self.follow(search).await?.included()
    }

    /// Checks that the node and the chain take a transaction without a signature as long as that of `decoy`.
    /// The chain must refuse `decoy` itself. The real call would not do: a pool bans what it has refused.
    ///
    /// # Errors
    /// If the transaction is too long for a block, or does not reach the node's pool.
    pub async fn check_length(&self, decoy: &RuntimeCall) -> Result<(), Error> {
        let bytes = Transaction::bare(self.encode(decoy).await?).bytes;
        let len = size(bytes.len() as u64);
        let limits: BlockLength = <Runtime as frame_system::Config>::BlockLength::get();
        let limit = u64::from(*limits.max.get(decoy.get_dispatch_info().class));
        if bytes.len() as u64 > limit {
            let limit = size(limit);
            return Err(Error::Argument(format!(
                "the call has {len}, and a block takes at most {limit}; nothing was signed"
            )));
        }

        match self.rpc.request::<Hash>("author_submitExtrinsic", rpc_params![Bytes(bytes)]).await {
            Err(ClientError::Call(refusal)) if POOL_REFUSALS.contains(&refusal.code()) => Ok(()),
            Ok(_) => Ok(()),
            Err(_) => Err(Error::Argument(format!(
                "the node at {} takes no call of {len}, so nothing was signed: an HTTPS address passes on only small calls, and a node's own port those within its --rpc-max-request-size. Run the command on the node's host, or through a tunnel",
                self.rpc.url()
            ))),
        }
    }

    async fn execute(&self, order: &Order<'_>) -> Result<Included, Error> {
        let began = self.rpc.best_header().await?.number;
        let mut least = 0;
        for _ in 0..MAX_NONCES {
            let guard = self.take_turn(order.signer, least).await?;
            if let Some(earlier) = self.earlier(order, least, began).await? {
                drop(guard);
                print_remark(
                    "an earlier command has sent the same call: waiting for that one, and sending nothing",
                );
                return self.follow(earlier).await?.included();
            }

            self.require_current()?;
            let account = order.signer.account();
            let fee = self.fee(account, &order.call, guard.nonce).await?;
            self.check_balance(account, order.amount, fee).await?;

            let search = self.sign_and_send(order, guard.nonce).await?;
            let rival = match self.follow(search).await? {
                Outcome::Included(included) => return Ok(included),
                Outcome::Displaced(rival) => rival,
            };
            self.check_rival(order.signer, guard.nonce, &rival).await?;

            least = guard.nonce.saturating_add(1);
            sleep(MAX_BACKOFF.mul_f64(rand::random())).await;
        }
        Err(CallError::Displaced.into())
    }

    /// The nonce that follows an account's transactions in blocks and in the pool, by the word of the node.
    pub(super) async fn next_nonce(&self, account: &AccountId) -> Result<Nonce, Error> {
        self.rpc.call("system_accountNextIndex", rpc_params![account.to_ss58check()]).await
    }

    /// Waits until the next nonce, which is at least `least`, is not that of another command, and locks it.
    async fn take_turn(&self, signer: &Signer, least: Nonce) -> Result<NonceGuard, Error> {
        let began = Instant::now();
        let mut has_remarked = false;
        while began.elapsed() < TURN_LIMIT {
            let nonce = self.next_nonce(signer.account()).await?.max(least);
            if let Some(guard) = NonceGuard::try_lock(signer, self.genesis, nonce) {
                return Ok(guard);
            }

            if !has_remarked && began.elapsed() >= TURN_NOTICE {
                print_remark("waiting for another command of this account on this machine");
                has_remarked = true;
            }
            sleep(ASK_EVERY).await;
        }
        Err(CallError::NoTurn.into())
    }

    /// Signs a call with one nonce, in as many eras as it takes, and submits it.
    async fn sign_and_send(&self, order: &Order<'_>, nonce: Nonce) -> Result<Search, Error> {
        let until = Instant::now() + RETRY_LIMIT;
        let mut search = self.sign(order, nonce).await?;
        loop {
            match self.send(&search).await {
                Ok(()) => return Ok(search),
                Err(error) if error.is_nonce_taken() => {
                    return Ok(search.refused(order.is_additional));
                }
                Err(error) if error.is_era_unknown() && Instant::now() < until => {}
                Err(error) => return Err(error.into()),
            }

            sleep(ASK_EVERY).await;
            let again = self.sign(order, nonce).await.map_err(|_| CallError::ConnectionLost)?;
            search.extend(again);
        }
    }

    async fn sign(&self, order: &Order<'_>, nonce: Nonce) -> Result<Search, Error> {
        let (terms, best) = self.new_terms(nonce).await?;
        Ok(Search::new(self.format.sign(order.signer, &order.call, &terms)?, best))
    }

    /// Fails unless another program with the signer's key has signed `rival` with this nonce.
    async fn check_rival(
        &self,
        signer: &Signer,
        nonce: Nonce,
        rival: &Rival,
    ) -> Result<(), CallError> {
        let terms = self.terms(nonce, rival.transaction.era, rival.number).await;
        let terms = terms.map_err(|_| CallError::ConnectionLost)?;

        let signature = self.format.verify(&rival.transaction, signer.account(), &terms);
        match signature {
            Some(signature) if !signer.has_made(&signature) => Ok(()),
            _ => Err(CallError::Unproven),
        }
    }

    /// A transaction of another command that does the work of this one, with a nonce of at least `least`. It is
    /// in the node's pool, or in a block after `began`.
    async fn earlier(
        &self,
        order: &Order<'_>,
        least: Nonce,
        began: BlockNumber,
    ) -> Result<Option<Search>, Error> {
        let account = order.signer.account();
        let is_same = |other: &Transaction| {
            other.call == order.call
                && other
                    .sender
                    .as_ref()
                    .is_some_and(|it| it.account == *account && it.nonce >= least)
        };
        let pending = self.pending(account).await?.into_iter().rfind(is_same);
        let best = self.rpc.best_header().await?.number;

        if let Some(transaction) = pending {
            let search = Search::new(transaction, best);
            if !order.is_additional || self.is_left_over(&search, best).await? {
                return Ok(Some(search));
            }
            print_remark(
                "another command is sending the same payment; this one is sent in addition",
            );
        }
        if order.is_additional {
            return Ok(None);
        }

        for parent in began.max(best.saturating_sub(LIFETIME))..best {
            let block = self.transactions(self.block_hash(parent + 1).await?).await?;
            let found = block.iter().filter_map(|bytes| self.format.decode(bytes)).find(is_same);
            if let Some(transaction) = found {
                return Ok(Some(Search::new(transaction, parent)));
            }
        }
        Ok(None)
    }

    /// Whether a transaction in the pool has waited so long that this command probably repeats its command.
    async fn is_left_over(&self, search: &Search, best: BlockNumber) -> Result<bool, Error> {
        let hash = self.block_hash(search.signed_at().min(best)).await?;
        let signed_at: Header = self.rpc.call("chain_getHeader", rpc_params![hash]).await?;
        Ok(self.halt.is_some() || newest::is_old(&signed_at, self.slot_ms))
    }
}

/// Whether a call pays again each time. Others have no further effect, or fail.
fn is_payment(call: &RuntimeCall) -> bool {
    matches!(
        call,
        RuntimeCall::Balances(_)
            | RuntimeCall::Utility(_)
            | RuntimeCall::Catalogue(pallet_catalogue::Call::renew { .. })
    )
}
