//! Finds out what became of a submitted transaction: it is in a block, still may be, or never can be. Only the
//! blocks show that. The node's pool may drop a transaction that other nodes still have.

use std::time::{Duration, Instant};

use jsonrpsee::{core::ClientError, rpc_params, types::ErrorObjectOwned};
use nsn_runtime::{BlockNumber, Hash};
use pallet_multisig::Timepoint;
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
use crate::{Error, print_remark};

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
    /// The same call and nonce as this command has signed them before; at most 120.
    replaced: Vec<Transaction>,
    /// Whether the same call and nonce from another command count as this transaction.
    is_shared: bool,
    /// Whether the node's pool has taken it.
    is_pooled: bool,
    /// First block in question.
    first: BlockNumber,
    /// Last block in which it would be valid.
    last: BlockNumber,
    /// Numbers that grow while the chain goes on, and when they last did.
    progress: (BlockNumber, BlockNumber),
    since: Instant,
}

/// What has used the nonce of a transaction, by the word of the node.
pub(super) enum Outcome {
    Included(Included),
    Displaced(Rival),
}

/// Another transaction with the same account and nonce, in a finalised block.
pub(super) struct Rival {
    pub(super) transaction: Transaction,
    pub(super) number: BlockNumber,
}

impl Outcome {
    pub(super) fn included(self) -> Result<Included, Error> {
        match self {
            Self::Included(included) => Ok(included),
            Self::Displaced(_) => Err(CallError::Displaced.into()),
        }
    }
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
        Self {
            transaction,
            replaced: Vec::new(),
            is_shared: true,
            is_pooled: true,
            first,
            last,
            progress: (0, 0),
            since: Instant::now(),
        }
    }

    /// Adds a new signature of the same call and nonce. A block may still have an earlier one.
    pub(super) fn extend(&mut self, again: Self) {
        self.replaced.push(std::mem::replace(&mut self.transaction, again.transaction));
        self.first = self.first.min(again.first);
        self.last = self.last.max(again.last);
    }

    /// The search after the node has said that the nonce is taken, which means by a simultaneous command.
    /// `is_additional`: whether the call is wanted even if that command has the same one.
    pub(super) fn refused(self, is_additional: bool) -> Self {
        Self { is_shared: !is_additional, is_pooled: false, ..self }
    }

    /// Whether a transaction is the searched one, with one of its own signatures.
    fn contains(&self, other: &Transaction) -> bool {
        self.transaction == *other || self.replaced.contains(other)
    }

    /// The newest block when the transaction was signed, if a command of this program has signed it.
    pub(super) fn signed_at(&self) -> BlockNumber {
        self.first.saturating_add(CHECKPOINT_DEPTH - 1)
    }

    /// Finds the transaction among those of a block, or another one that has used its nonce. Returns its
    /// index, and whether it does this command's work.
    fn find(&self, format: &Format, extrinsics: &[Bytes]) -> Option<(usize, bool)> {
        let own = &self.transaction;
        extrinsics.iter().enumerate().find_map(|(index, bytes)| {
            let other = format.decode(bytes)?;
            let is_own = self.contains(&other) || (self.is_shared && other.call == own.call);
            (other.sender == own.sender && (is_own || own.sender.is_some()))
                .then_some((index, is_own))
        })
    }

    /// Judges the chain at the time `now`. Returns where the nonce was used and whether that is finalised, or
    /// why it was not; `None` while that is open.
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
            Some(place) if place.number <= view.finalized => Some(Ok((place, true))),
            None if self.last <= view.finalized => Some(Err(CallError::NotIncluded)),
            _ => (waited >= PATIENCE).then_some(Err(CallError::Open { last: self.last })),
        }
    }
}

impl Chain {
    /// Submits a transaction to the node's pool.
    pub(super) async fn send(&self, search: &Search) -> Result<(), CallError> {
        let params = rpc_params![Bytes(search.transaction.bytes.clone())];
        check_submission(self.rpc.request("author_submitExtrinsic", params).await)
    }

    /// Waits for the outcome of a submitted transaction.
    pub(super) async fn follow(&self, mut search: Search) -> Result<Outcome, Error> {
        let mut heard = Instant::now();
        loop {
            match self.look(&mut search).await {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {
                    // The same transaction takes effect once at most.
                    if !search.is_pooled {
                        search.is_pooled = self.send(&search).await.is_ok();
                    }
                    heard = Instant::now();
                }
                Err(error @ Error::Call(_)) => return Err(error),
                // A restarted node has an empty pool.
                Err(_) if heard.elapsed() < CONNECTION_LIMIT => search.is_pooled = false,
                Err(_) => return Err(CallError::ConnectionLost.into()),
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// The encoded transactions of a block.
    pub(super) async fn transactions(&self, hash: Hash) -> Result<Vec<Bytes>, Error> {
        let SignedBlock { block } = self.rpc.call("chain_getBlock", rpc_params![hash]).await?;
        Ok(block.extrinsics)
    }

    async fn look(&self, search: &mut Search) -> Result<Option<Outcome>, Error> {
        // Read first, so that the blocks up to this one do not change while they are searched.
        let finalized = self.rpc.finalized_header().await?.number;
        let best = self.rpc.best_header().await?.number;
        let mut place = None;
        let mut found = None;
        for number in search.first..=best.min(search.last) {
            let hash = self.block_hash(number).await?;
            let block = self.transactions(hash).await?;
            if let Some((index, is_own)) = search.find(&self.format, &block) {
                found = block.get(index).and_then(|bytes| self.format.decode(bytes));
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
        let (Place { number, hash, index, is_own }, is_finalized) = end?;
        match found {
            Some(transaction) if !is_own => {
                return Ok(Some(Outcome::Displaced(Rival { transaction, number })));
            }
            Some(transaction) if !search.contains(&transaction) => print_remark(
                "another command has sent the same call with the same nonce, so it is executed once for both",
            ),
            _ => {}
        }

        let params = rpc_params![Bytes(outcome::events_key()), hash];
        let events: Option<Bytes> = self.rpc.call("state_getStorage", params).await?;
        let events = events.map(|events| events.0).unwrap_or_default();
        // A signature is valid under one runtime only, so its metadata describes the events.
        let position = Timepoint { height: number, index: index.try_into().unwrap_or(u32::MAX) };
        let approval = outcome::check(&self.format.metadata, &events, position)?;
        Ok(Some(Outcome::Included(Included { block: hash, number, is_finalized, approval })))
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
    fn refused_payment_is_found_only_by_its_own_signatures() {
        let [first, second, foreign] = [(); 3].map(|()| signed(Alice, "pay", 7));
        let mut search = Search::new(first.clone(), 100);
        search.extend(Search::new(second.clone(), 101));
        let search = search.refused(true);

        for (transaction, is_own) in [(first, true), (second, true), (foreign, false)] {
            assert_eq!(search.find(&own(), &[Bytes(transaction.bytes)]), Some((0, is_own)));
        }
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
        assert!(matches!(judge(104, 120, Some((104, false)), 62), Some(Ok(true))));
        // The chain stands still, goes on, and passes the last block that may have it.
        assert!(judge(104, 120, None, 100).is_none() && judge(104, 120, None, 241).is_none());
        assert!(matches!(judge(104, 120, None, 242), Some(Err(CallError::Open { last: 158 }))));
        assert!(judge(104, 158, None, 300).is_none() && judge(157, 200, None, 320).is_none());
        assert!(matches!(judge(158, 200, None, 321), Some(Err(CallError::NotIncluded))));
    }
}
