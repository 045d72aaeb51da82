//! Waits until a node has the newest blocks of its chain. Before, it does not know today's balances and keys.

use std::time::Duration;

use codec::Decode as _;
use jsonrpsee::rpc_params;
use nsn_base::clock::unix_ms;
use nsn_runtime::{AccountId, BlockNumber, Header, Runtime};
use serde::Deserialize;
use sp_core::Bytes;
use tokio::time::{Instant, sleep};

use crate::{Error, progress::Bar, rpc::Rpc, slots::made_ms};

/// Number of slots since a new block. The chain may leave some slots empty.
const NEW: u64 = 10;

/// Number of slots since a block that can have no final successor yet.
const NEWEST: u64 = 1;

/// Time without a block after which the chain counts as standing still: five slots. A node that has just
/// started finds its peers within it.
const STILL: Duration = Duration::from_secs(15);

/// Time without newer blocks after which the node has all that it can get.
const PATIENCE: Duration = Duration::from_secs(30);

/// Interval between two requests.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(500);

/// The part of `system_health` that matters here.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Health {
    peers: usize,
    is_syncing: bool,
}

/// What is known about a node's blocks after some requests.
#[derive(Clone, Copy)]
struct Blocks {
    /// Number of the newest one.
    best: BlockNumber,
    /// Number of slots since then.
    age: u64,
    health: Health,
    /// Whether the node can make blocks without others.
    is_alone: bool,
    /// Whether there was a new one since the first request.
    has_grown: bool,
    /// Time since the last new one.
    still: Duration,
    /// Time since their age last fell. Each new block alone does not reduce it, if a clock is wrong.
    stuck: Duration,
}

/// Whether a node can get transactions into blocks.
#[derive(Debug, PartialEq)]
enum State {
    Ready,
    Unknown,
    /// It misses blocks that others have.
    Behind,
    /// It has no peer.
    Isolated,
    /// Its peers have no new blocks either.
    Still,
}

impl Blocks {
    fn state(&self) -> State {
        let Health { peers, is_syncing } = self.health;
        // Peers alone prove nothing, since a cut connection counts until it times out.
        let is_newest = self.age <= NEWEST && (peers > 0 || self.is_alone || self.has_grown);
        let has_caught_up = self.age <= NEW && self.has_grown && self.still >= ASK_EVERY;
        if is_newest || has_caught_up {
            return State::Ready;
        }
        // With few validators left, the next block may take longer than `STILL`.
        if self.age <= NEW && self.still < PATIENCE {
            return State::Unknown;
        }
        if !is_syncing && self.still >= STILL {
            return match (peers, self.best) {
                (_, 0) => State::Behind,
                (0, _) => State::Isolated,
                _ => State::Still,
            };
        }
        match self.stuck < PATIENCE {
            true => State::Unknown,
            false if is_syncing || self.best == 0 => State::Behind,
            false => State::Ready,
        }
    }
}

/// Waits until the node is current: its best block is recent, and the chain grows. Otherwise it returns the
/// reason: the node has no peer, or the whole chain stands still.
///
/// # Errors
/// If the node does not answer, or misses blocks that it cannot get.
pub(super) async fn wait(rpc: &Rpc, slot_ms: u64) -> Result<Option<String>, Error> {
    let mut bar = None;
    let (mut first, mut newest, mut grown) = (None, 0, Instant::now());
    let (mut least, mut younger) = (u64::MAX, Instant::now());
    let halt = loop {
        let header = rpc.best_header().await?;
        let health: Health = rpc.call("system_health", rpc_params![]).await?;
        let (best, age) = (header.number, age(&header, slot_ms, unix_ms()));
        if best != newest {
            (newest, grown) = (best, Instant::now());
        }
        if age < least {
            (least, younger) = (age, Instant::now());
        }
        let blocks = Blocks {
            best,
            age,
            health,
            is_alone: health.peers == 0 && count_validators(rpc).await? == 1,
            has_grown: best != *first.get_or_insert(best),
            still: grown.elapsed(),
            stuck: younger.elapsed(),
        };
        match blocks.state() {
            State::Ready => break None,
            State::Unknown => {}
            State::Behind => {
                return Err(Error::Argument(format!(
                    "the node does not get the chain's blocks; it has {best}: `nsn-node doctor` says why"
                )));
            }
            State::Isolated => break Some("the node has no peer".to_owned()),
            State::Still => break Some(format!("the chain stands still at block {best}")),
        }
        // An empty slot is no reason for a remark.
        if age > NEW || health.peers == 0 {
            let text = "waiting until the node has fetched the chain's blocks";
            let bar = bar.get_or_insert_with(|| Bar::new(text, false));
            bar.wait(&format!("{text}; it has {best}"));
        }
        sleep(ASK_EVERY).await;
    };
    if let Some(bar) = bar {
        bar.finish();
    }
    Ok(halt)
}

/// Number of validators of the present session.
async fn count_validators(rpc: &Rpc) -> Result<usize, Error> {
    let key = Bytes(pallet_session::Validators::<Runtime>::hashed_key().to_vec());
    let validators: Option<Bytes> = rpc.call("state_getStorage", rpc_params![key]).await?;
    let bytes = validators.map(|bytes| bytes.0).unwrap_or_default();
    Ok(Vec::<AccountId>::decode(&mut bytes.as_slice()).map_or(0, |all| all.len()))
}

/// Whether a block is as old as only that of a chain that stands still.
pub(super) fn is_old(block: &Header, slot_ms: u64) -> bool {
    age(block, slot_ms, unix_ms()) > NEW
}

/// Number of slots since that of a block. The first block of a chain has none.
fn age(block: &Header, slot_ms: u64, now_ms: u64) -> u64 {
    now_ms.saturating_sub(made_ms(block, slot_ms).unwrap_or_default()) / slot_ms
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use jsonrpsee::{RpcModule, types::ErrorObjectOwned};
    use sp_runtime::Digest;

    use super::*;
    use crate::{fake_node::FakeNode, slots::tests::block};

    const SLOT_MS: u64 = 3_000;

    #[test]
    fn age_follows_from_the_slot() {
        let now = 1_000 * SLOT_MS;
        let ages = [999, 1_000, 1_001].map(|slot| age(&block(1, slot * SLOT_MS), SLOT_MS, now));
        assert_eq!(ages, [1, 0, 0]);
        let first = Header { digest: Digest::default(), ..block(0, 0) };
        assert_eq!(age(&first, SLOT_MS, now), 1_000);
    }

    #[test]
    fn transactions_need_a_chain_that_goes_on() {
        let seconds = Duration::from_secs;
        let good = Blocks {
            best: 100,
            age: 1,
            health: Health { peers: 2, is_syncing: false },
            is_alone: false,
            has_grown: false,
            still: seconds(0),
            stuck: seconds(0),
        };
        let isolated = Blocks { health: Health { peers: 0, is_syncing: false }, ..good };
        let syncing = Health { peers: 2, is_syncing: true };
        for (blocks, state) in [
            (good, State::Ready),
            (Blocks { is_alone: true, ..isolated }, State::Ready),
            (Blocks { has_grown: true, ..isolated }, State::Ready),
            (isolated, State::Unknown),
            (Blocks { still: seconds(15), age: 11, ..isolated }, State::Isolated),
            // A cut that the node has not noticed, or some empty slots.
            (Blocks { age: 4, ..good }, State::Unknown),
            // It is fetching blocks; then it has all, and a clock is some seconds off.
            (Blocks { age: 4, has_grown: true, ..good }, State::Unknown),
            (Blocks { age: 4, has_grown: true, still: seconds(1), ..good }, State::Ready),
            // One of seven validators runs, as in a rescue.
            (Blocks { still: seconds(18), age: 6, ..isolated }, State::Unknown),
            // The clock of this machine is far behind.
            (Blocks { still: seconds(30), age: 0, ..isolated }, State::Isolated),
            (Blocks { still: seconds(15), age: 11, ..good }, State::Still),
            (Blocks { still: seconds(15), age: 11, best: 0, ..good }, State::Behind),
            (Blocks { still: seconds(15), age: 11, health: syncing, ..good }, State::Unknown),
            (Blocks { stuck: seconds(30), age: 11, health: syncing, ..good }, State::Behind),
            // A clock is wrong.
            (Blocks { stuck: seconds(30), age: 11, ..good }, State::Ready),
        ] {
            assert_eq!(blocks.state(), state);
        }
    }

    #[tokio::test]
    async fn waits_while_blocks_are_old() {
        let mut module = RpcModule::new(AtomicU32::new(0));
        let answer = module.register_method("chain_getHeader", |_, asked, _| {
            let number = asked.fetch_add(1, Ordering::Relaxed);
            let made_ms = if number < 2 { 0 } else { unix_ms() };
            Ok::<_, ErrorObjectOwned>(block(number, made_ms))
        });
        answer.unwrap();
        let health = serde_json::json!({ "peers": 1, "isSyncing": true, "shouldHavePeers": true });
        module.register_method("system_health", move |_, _, _| health.clone()).unwrap();
        let node = FakeNode::start(module.remove_context()).await;
        assert_eq!(wait(&node.rpc(), SLOT_MS).await.unwrap(), None);
        let next = node.rpc().best_header().await.unwrap();
        assert_eq!(next.number, 3, "asked until the third block, which is new");
    }
}
