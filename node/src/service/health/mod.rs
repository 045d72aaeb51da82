//! Reports the problems that this node has with its chain, such as missing session keys or finality
//! that stands still.
//!
//! ```text
//! client, keystore, sync ── observe, twin ──> Input ── judge (pure) ──> Problems ──> log, RPC, doctor
//! ```

mod judge;
mod metrics;
mod observe;
mod twin;

use std::time::{Duration, Instant};

use futures::StreamExt as _;
use sc_client_api::BlockchainEvents as _;
use sp_blockchain::HeaderBackend as _;
use sp_consensus::SyncOracle as _;
use tokio::time::MissedTickBehavior;

use self::{judge::Input, twin::TwinDetector};
use super::{first_sync, voters::SilentValidators};
use crate::client::ChainHandles;

pub(super) use metrics::Metrics;
pub(super) use observe::Observer;
pub(super) use twin::own_slot;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(6);

/// Reports problems as long as the node runs. `has_votes`: whether the node follows GRANDPA's votes.
pub(super) async fn watch(
    observer: Observer,
    chain: ChainHandles,
    has_votes: bool,
    silent: tokio::sync::watch::Receiver<SilentValidators>,
    metrics: Metrics,
) {
    let ChainHandles { sync, slot, problems, .. } = chain;
    let detector = observer.keystore.clone().map(|keystore| TwinDetector::new(keystore, slot));
    let mut blocks = observer.client.import_notification_stream();
    let mut timer = tokio::time::interval(INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut state = judge::State::new(slot.as_duration(), Instant::now());
    let mut twin_block = None;
    loop {
        tokio::select! {
            Some(block) = blocks.next() => {
                let detector = detector.as_ref();
                if detector.is_some_and(|d| d.is_from_twin(block.origin, &block.header)) {
                    twin_block = Some(block.header.number);
                }
                continue;
            }
            _ = timer.tick() => {}
        }
        let status = sync.status().await.ok();
        let info = observer.client.info();
        let input = Input {
            best: info.best_number,
            finalized: has_votes.then_some(info.finalized_number),
            peers: sync.num_connected_peers(),
            is_syncing: sync.is_major_syncing(),
            warp_bytes: status.as_ref().and_then(first_sync::warp_bytes).unwrap_or(0),
            twin_block: twin_block.take(),
            silent: silent.borrow().clone().unwrap_or_default(),
            ..observer.standing()
        };
        metrics.update(&input);
        let current = judge::judge(&mut state, &input, Instant::now());
        for kind in judge::KINDS {
            if !current.iter().any(|problem| problem.kind == kind) {
                problems.clear(kind);
            }
        }
        for problem in current {
            problems.report(problem.kind, problem.message, problem.cure);
        }
    }
}
