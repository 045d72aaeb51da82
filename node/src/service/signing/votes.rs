//! Chooses the block of each GRANDPA prevote, and repeats a vote that the [`VoteRecord`] has.
//!
//! This is a [`SelectChain`], not a voting rule: a rule can only choose an ancestor of a block that was
//! selected before it ran, whereas a repeated vote may be for a block that is not imported yet.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, Once, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use jsonrpsee::core::async_trait;
use nsn_base::sync::lock;
use nsn_runtime::{BlockNumber, Hash, Header, opaque::Block};
use sc_consensus_grandpa::{
    SharedAuthoritySet, SharedVoterState, VotingRule as _, VotingRulesBuilder,
};
use sp_blockchain::HeaderBackend as _;
use sp_consensus::{Error, SelectChain};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    Gate, INTERVAL,
    vote_record::{FILE_NAME, PastVote, Round, VoteRecord},
};
use crate::client::{self, Client};

/// Time in which peers bring a voter to their round, or send a block. After it, they count as having lost
/// these too, as when all nodes have deleted their databases.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// GRANDPA's view of the longest chain. Clones share it.
#[derive(Clone)]
pub(crate) struct VoteSelector {
    client: Arc<Client>,
    longest: client::SelectChain,
    /// Set later, since GRANDPA needs the selector before the voter's parts exist.
    guard: Arc<OnceLock<VoteGuard>>,
}

impl VoteSelector {
    pub(crate) fn new(client: Arc<Client>, longest: client::SelectChain) -> Self {
        Self { client, longest, guard: Arc::default() }
    }

    /// Makes all further votes pass a guard, whose record is in the folder `keystore`.
    pub(in crate::service) fn protect(&self, voter: Voter, keystore: Option<&Path>) {
        let genesis = self.client.info().genesis_hash;
        self.guard.get_or_init(|| VoteGuard::open(voter, keystore, genesis));
    }

    /// The target of a new vote, by the SDK's default rules.
    async fn new_target(&self, base: Hash) -> Hash {
        let restricted = async {
            let head = self.longest.finality_target(base, None).await.ok()?;
            let head = self.client.header(head).ok()??;
            let base = self.client.header(base).ok()??;

            // After `import-blocks`, the last round is older than the finalised block. GRANDPA ignores
            // a vote below that block, and its round would wait for ever.
            let finalized = self.client.header(self.client.info().finalized_hash).ok()??;
            let base = if finalized.number > base.number { finalized } else { base };

            let rules = VotingRulesBuilder::<Block, Client>::default().build();
            let restricted = rules.restrict_vote(self.client.clone(), &base, &head, &head).await;
            Some(restricted.map_or_else(|| head.hash(), |(hash, _)| hash))
        };
        restricted.await.unwrap_or(base)
    }
}

#[async_trait]
impl SelectChain<Block> for VoteSelector {
    async fn leaves(&self) -> Result<Vec<Hash>, Error> {
        self.longest.leaves().await
    }

    async fn best_chain(&self) -> Result<Header, Error> {
        self.longest.best_chain().await
    }

    async fn finality_target(&self, base: Hash, max: Option<BlockNumber>) -> Result<Hash, Error> {
        // Only the block import names a maximum, when it looks for missing justifications.
        if max.is_some() {
            return self.longest.finality_target(base, max).await;
        }
        let Some(guard) = self.guard.get() else { return Ok(self.new_target(base).await) };

        let Some(round) = guard.wait_for_turn(&self.client).await else {
            // An error would make GRANDPA vote for `base`. It drops this future with its round.
            return std::future::pending().await;
        };
        let target = self.new_target(base).await;
        Ok(guard.record(round, target))
    }
}

/// The parts of a running voter.
pub(in crate::service) struct Voter {
    /// Delays each vote until the validator may sign. The voter itself must run before: it answers
    /// peers, and a round in which it has no key would wait for its vote for ever.
    pub(in crate::service) gate: Gate,
    /// Weak, since the state owns the selector. A cycle would keep the database open at shutdown.
    pub(in crate::service) state: Weak<SharedVoterState>,
    pub(in crate::service) authorities: SharedAuthoritySet<Hash, BlockNumber>,
}

impl Voter {
    /// The voter's current round; `None` if the node stops.
    async fn round(&self) -> Option<Round> {
        // The voter holds the lock of its state while it polls this future.
        let state = self.state.upgrade()?;
        let state = spawn_blocking(move || state.voter_state()).await.ok()??;
        Some(Round { set_id: self.authorities.set_id(), number: state.best_round.0 })
    }
}

/// Keeps a voter from contradicting its recorded votes.
struct VoteGuard {
    voter: Voter,
    /// `None` for a keystore in memory.
    file: Option<PathBuf>,
    record: Mutex<VoteRecord>,
    /// Whether a wait for a catch-up message has timed out.
    has_timed_out: AtomicBool,
    /// Logs the first failed write.
    warning: Once,
}

impl VoteGuard {
    fn open(voter: Voter, keystore: Option<&Path>, genesis: Hash) -> Self {
        let file = keystore.map(|folder| folder.join(FILE_NAME));
        let mut record = VoteRecord::new(genesis);
        if let Some(file) = &file {
            match VoteRecord::load(file, genesis) {
                Ok(loaded) => record = loaded,
                Err(error) => tracing::warn!(
                    target: "nsn::services", path = %file.display(), %error,
                    "cannot read this validator's last votes, so only its database keeps it from voting twice"
                ),
            }
        }
        Self {
            voter,
            file,
            record: Mutex::new(record),
            has_timed_out: AtomicBool::new(false),
            warning: Once::new(),
        }
    }

    /// Waits until the validator may vote in the current round, and returns that. `None` if the voter
    /// has left the round meanwhile.
    async fn wait_for_turn(&self, client: &Client) -> Option<Round> {
        let round = self.voter.round().await?;
        self.voter.gate.clone().opened().await;

        let past_vote = lock(&self.record).past_vote(round);
        match past_vote {
            PastVote::For(target) => self.wait_for_block(client, target).await,
            PastVote::Unknown if !self.has_timed_out.load(Ordering::Relaxed) => {
                sleep(CATCH_UP_TIMEOUT).await;
            }
            PastVote::Unknown | PastVote::None => {}
        }
        if self.voter.round().await? != round {
            return None;
        }

        if past_vote == PastVote::Unknown && !self.has_timed_out.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                target: "nsn::services", round = round.number,
                "no peer has reached the round of this validator's last vote, so it votes in an earlier one"
            );
        }
        Some(round)
    }

    /// Waits until the target of a recorded vote is imported. If no peer has it, the chain was started
    /// again from its first block, and the record is void.
    async fn wait_for_block(&self, client: &Client, target: Hash) {
        let imported = async {
            while !matches!(client.header(target), Ok(Some(_))) {
                sleep(INTERVAL).await;
            }
        };
        if timeout(CATCH_UP_TIMEOUT, imported).await.is_err() {
            tracing::warn!(
                target: "nsn::services", block = %target,
                "no peer has the block of this validator's last vote, so it votes for another one"
            );
            lock(&self.record).clear();
        }
    }

    /// Records a vote before it is signed. Returns its target, or that of an earlier vote in the round.
    fn record(&self, round: Round, target: Hash) -> Hash {
        let mut record = lock(&self.record);
        let target = record.insert(round, target);
        let Some(file) = &self.file else { return target };

        // Finality must not depend on the file: a keystore may be mounted read-only.
        if let Err(error) = record.save(file) {
            self.warning.call_once(|| {
                tracing::warn!(
                    target: "nsn::services", path = %file.display(), %error,
                    "cannot record this validator's votes: make the keystore writable, or never start it without its database"
                );
            });
        }
        target
    }
}
