//! Finds out what became of a submitted transaction: it is in a block, still may be, or never can be. Only the
//! blocks show that. The node's pool may drop a transaction that other nodes still have.

use std::time::{Duration, Instant};

use jsonrpsee::{core::ClientError, rpc_params, types::ErrorObjectOwned};
use nsn_runtime::{BlockNumber, Hash};
use serde::Deserialize;
use sp_core::Bytes;
use sp_runtime::generic::Era;
use tokio::time::sleep;

use super::{
    CHECKPOINT_DEPTH, CallError, Chain, Included,
    format::{Format, Transaction},
    newest::ASK_EVERY,
    outcome,
};
use crate::Error;

/// Time without progress after which the command ends, though the transaction may still get into a block.
const PATIENCE: Duration = Duration::from_mins(3);

/// Time to wait until the block with the transaction is finalised. Usually it takes two or three slots.
const FINALITY_LIMIT: Duration = Duration::from_secs(30);

/// Time without an answer after which the node counts as lost. A restart takes less.
const CONNECTION_LIMIT: Duration = Duration::from_secs(30);

/// JSON-RPC error code of `author_submitExtrinsic` for a transaction that the pool has already. The SDK's pool also
/// gives it for a new transaction, if a block arrives during the call.
const ALREADY_IMPORTED: i32 = 1013;

/// A transaction, and the blocks that may contain it.
pub(super) struct Search {
    transaction: Transaction,
    /// First block in question.
    first: BlockNumber,
    /// Last block in which it would be valid.
    last: BlockNumber,
    /// Numbers that grow while the chain goes on, and when they last did.
    progress: (BlockNumber, BlockNumber),
    since: Instant,
}

/// A transaction in a block.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Place {
    number: BlockNumber,
    hash: Hash,
    /// Number of the transaction in the block.
    index: usize,
    /// Whether it is the one that is searched, not another with its nonce.
    is_own: bool,
}

/// The chain as the node has it.
struct View {
    finalized: BlockNumber,
    best: BlockNumber,
    place: Option<Place>,
}

/// The part of `chain_getBlock` that matters here.
#[derive(Deserialize)]
struct SignedBlock {
    block: Block,
}

#[derive(Deserialize)]
struct Block {
    extrinsics: Vec<Bytes>,
}

impl Search {
    /// A transaction that is valid after the block `best`.
    pub(super) fn new(transaction: Transaction, best: BlockNumber) -> Self {
        let era = transaction.era;
        let next = u64::from(best) + 1;
        let block = |number: u64| BlockNumber::try_from(number).unwrap_or(BlockNumber::MAX);
        let (birth, last) = match era {
            Era::Immortal => (best.saturating_sub(CHECKPOINT_DEPTH), BlockNumber::MAX),
            Era::Mortal(..) => (block(era.birth(next)), block(era.death(next) - 1)),
        };
        let first = birth.saturating_add(1);
        Self { transaction, first, last, progress: (0, 0), since: Instant::now() }
    }

    /// The newest block when the transaction was signed, if a command of this program has signed it.
    pub(super) fn signed_at(&self) -> BlockNumber {
        self.first.saturating_add(CHECKPOINT_DEPTH - 1)
    }

    /// Finds the transaction among those of a block, or another one that has used its nonce. If that has
    /// the same call, an earlier command has sent it, so this one's work is done.
    fn find(&self, format: &Format, extrinsics: &[Bytes]) -> Option<(usize, bool)> {
        let own = &self.transaction;
        extrinsics.iter().enumerate().find_map(|(index, bytes)| {
            let other = format.decode(bytes)?;
            let is_own = other.call == own.call;
            (other.sender == own.sender && (is_own || own.sender.is_some()))
                .then_some((index, is_own))
        })
    }

    /// Judges the chain at the time `now`. Returns the transaction's place and whether that is finalised, or
    /// why there is none; `None` while that is open.
    fn judge(&mut self, view: &View, now: Instant) -> Option<Result<(Place, bool), CallError>> {
        let progress = match view.place {
            Some(place) if place.is_own => (place.number, 0),
            _ => (view.best.min(self.last), view.finalized),
        };
        if progress != self.progress {
            (self.progress, self.since) = (progress, now);
        }
        let waited = now.saturating_duration_since(self.since);
        match view.place {
            Some(place) if place.is_own => {
                let is_finalized = place.number <= view.finalized;
                (is_finalized || waited >= FINALITY_LIMIT).then_some(Ok((place, is_finalized)))
            }
            Some(place) if place.number <= view.finalized => Some(Err(CallError::Displaced)),
            None if self.last <= view.finalized => Some(Err(CallError::NotIncluded)),
            _ => (waited >= PATIENCE).then_some(Err(CallError::Open { last: self.last })),
        }
    }
}

impl Chain {
    /// Submits a transaction, and waits for its outcome.
    pub(super) async fn execute(&self, search: Search) -> Result<Included, Error> {
        check_submission(self.send(&search).await)?;
        self.follow(search).await
    }

    async fn send(&self, search: &Search) -> Result<Hash, ClientError> {
        let params = rpc_params![Bytes(search.transaction.bytes.clone())];
        self.rpc.request("author_submitExtrinsic", params).await
    }

    /// Waits for the outcome of a submitted transaction.
    pub(super) async fn follow(&self, mut search: Search) -> Result<Included, Error> {
        let (mut heard, mut is_lost) = (Instant::now(), false);
        loop {
            match self.look(&mut search).await {
                Ok(Some(included)) => return Ok(included),
                Ok(None) => {
                    // A restarted node has an empty pool. The same transaction takes effect once at most.
                    if is_lost {
                        let _ = self.send(&search).await;
                    }
                    (heard, is_lost) = (Instant::now(), false);
                }
                Err(error @ Error::Call(_)) => return Err(error),
                Err(_) if heard.elapsed() < CONNECTION_LIMIT => is_lost = true,
                Err(_) => return Err(CallError::ConnectionLost.into()),
            }
            sleep(ASK_EVERY).await;
        }
    }

    async fn look(&self, search: &mut Search) -> Result<Option<Included>, Error> {
        // Read first, so that the blocks up to this one do not change while they are searched.
        let finalized = self.rpc.finalized_header().await?.number;
        let best = self.rpc.best_header().await?.number;
        let mut place = None;
        for number in search.first..=best.min(search.last) {
            let hash: Hash = self.rpc.call("chain_getBlockHash", rpc_params![number]).await?;
            let SignedBlock { block } = self.rpc.call("chain_getBlock", rpc_params![hash]).await?;
            if let Some((index, is_own)) = search.find(&self.format, &block.extrinsics) {
                place = Some(Place { number, hash, index, is_own });
                break;
            }
            if number <= finalized {
                search.first = number + 1;
            }
        }
        let Some(end) = search.judge(&View { finalized, best, place }, Instant::now()) else {
            return Ok(None);
        };
        let (Place { number, hash, index, .. }, is_finalized) = end?;
        let params = rpc_params![Bytes(outcome::events_key()), hash];
        let events: Option<Bytes> = self.rpc.call("state_getStorage", params).await?;
        let events = events.map(|events| events.0).unwrap_or_default();
        // A signature is valid under one runtime only, so its metadata describes the events.
        outcome::check(&self.format.metadata, &events, index)?;
        Ok(Some(Included { block: hash, number, is_finalized }))
    }
}

/// Checks by the answer to a submission that the transaction is in the node's pool.
fn check_submission(answer: Result<Hash, ClientError>) -> Result<(), CallError> {
    match answer {
        Ok(_) => Ok(()),
        Err(ClientError::Call(refusal)) if refusal.code() == ALREADY_IMPORTED => Ok(()),
        Err(ClientError::Call(refusal)) => Err(CallError::Refused(reason(&refusal))),
        Err(_) => Err(CallError::ConnectionLost),
    }
}

/// Why the node refuses a transaction. The message has only the kind of the reason, if there is more.
fn reason(refusal: &ErrorObjectOwned) -> String {
    let details = refusal.data().and_then(|data| serde_json::from_str(data.get()).ok());
    details.unwrap_or_else(|| refusal.message().to_owned())
}

#[cfg(test)]
mod tests {
    use sp_keyring::Sr25519Keyring::{self, Alice, Bob};

    use super::*;
    use crate::tx::format::tests::{self as format, own};

    /// A transaction that was signed at block 100.
    fn signed(account: Sr25519Keyring, remark: &str, nonce: u32) -> Transaction {
        format::signed(&own(), account, remark, nonce).unwrap()
    }

    #[test]
    fn transaction_in_the_pool_is_not_refused() {
        let check = |code, message: &str, details: &str| {
            let error = ErrorObjectOwned::owned(code, message, Some(details));
            check_submission(Err(ClientError::Call(error)))
        };

        assert!(check(1013, "Transaction Already Imported", "Any { .. }").is_ok());
        let invalid = check(1010, "Invalid Transaction", "Transaction is outdated");
        assert!(matches!(invalid, Err(CallError::Refused(reason)) if reason.contains("outdated")));
    }

    #[test]
    fn nonce_decides_which_transaction_took_effect() {
        let search = Search::new(signed(Alice, "pay", 7), 100);
        let find = |others: &[Transaction]| {
            search.find(
                &own(),
                &others.iter().map(|other| Bytes(other.bytes.clone())).collect::<Vec<_>>(),
            )
        };
        let others = [signed(Bob, "pay", 7), signed(Alice, "pay", 6)];
        assert_eq!(find(&others), None);
        assert_eq!(find(&[others[0].clone(), signed(Alice, "pay", 7)]), Some((1, true)));
        assert_eq!(find(&[signed(Alice, "other", 7)]), Some((0, false)));
    }

    #[test]
    fn only_final_blocks_end_the_search() {
        let mut search = Search::new(signed(Alice, "pay", 7), 100);
        assert_eq!((search.first, search.last, search.signed_at()), (96, 158, 100));
        let now = Instant::now();
        let mut judge = |finalized, best, place: Option<(BlockNumber, bool)>, seconds| {
            let place = place.map(|(number, is_own)| {
                let (hash, index) = (Hash::zero(), 2);
                Place { number, hash, index, is_own }
            });
            let end =
                search.judge(&View { finalized, best, place }, now + Duration::from_secs(seconds));
            end.map(|end| end.map(|(_, is_finalized)| is_finalized))
        };
        assert!(judge(98, 101, None, 0).is_none());
        // In a block, which is replaced, and in another one.
        assert!(judge(98, 102, Some((102, true)), 10).is_none());
        assert!(judge(98, 102, None, 20).is_none());
        assert!(judge(98, 103, Some((103, true)), 30).is_none());
        assert!(matches!(judge(98, 120, Some((103, true)), 60), Some(Ok(false))));
        assert!(matches!(judge(103, 120, Some((103, true)), 60), Some(Ok(true))));
        // Another transaction has its nonce.
        assert!(judge(103, 120, Some((104, false)), 61).is_none());
        assert!(matches!(judge(104, 120, Some((104, false)), 62), Some(Err(CallError::Displaced))));
        // The chain stands still, goes on, and passes the last block that may have it.
        assert!(judge(104, 120, None, 100).is_none() && judge(104, 120, None, 241).is_none());
        assert!(matches!(judge(104, 120, None, 242), Some(Err(CallError::Open { last: 158 }))));
        assert!(judge(104, 158, None, 300).is_none() && judge(157, 200, None, 320).is_none());
        assert!(matches!(judge(158, 200, None, 321), Some(Err(CallError::NotIncluded))));
    }
}
