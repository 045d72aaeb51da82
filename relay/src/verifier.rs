//! Verifies the films of which this node becomes the last holder, because another node leaves.
//!
//! The index may count a film as whole whose files are gone, and the periodic check of a large store takes weeks. A
//! request only queues a film and reports its state. Results are kept in memory, so a restart begins anew.

use crate::{
    content::{BlobId, ContentId},
    store::Origin,
    sync::lock,
    wire::Verification,
};
use lru::LruCache;
use std::{
    collections::{HashMap, VecDeque},
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::sleep};

/// Maximum bytes that are read in a second: 1.4 TB a day.
const RATE: u32 = 16 << 20;

/// Number of departures that are remembered. Each has cost its account a deposit for a week.
const MAX_DEPARTURES: NonZeroUsize = NonZeroUsize::new(256).unwrap();

/// Time for which a result holds for a node that the chain does not show as leaving. Any client can name one.
const UNPROVEN_LASTS: Duration = Duration::from_hours(24);

/// One unbinding of a node, as the chain has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Departure {
    pub(crate) key: [u8; 32],
    /// The block from which its deposit can be withdrawn.
    pub(crate) leaves: u32,
}

#[derive(Clone, Copy)]
enum Check {
    /// It is queued or running.
    Due,
    /// All blobs were intact in the check that began then.
    Passed(Instant),
}

/// What was verified, and what is to be. It has at most one entry for each film of the origin.
struct Ledger {
    /// When each was first named.
    departures: LruCache<Departure, Instant>,
    checks: HashMap<ContentId, Check>,
    queue: VecDeque<ContentId>,
}

impl Ledger {
    fn new() -> Self {
        let departures = LruCache::new(MAX_DEPARTURES);
        Self { departures, checks: HashMap::new(), queue: VecDeque::new() }
    }

    /// The state of a film that is stored whole. Queues it unless it was verified for this departure.
    fn ask(&mut self, departure: Option<Departure>, id: ContentId, now: Instant) -> Verification {
        let since = departure.map(|it| *self.departures.get_or_insert(it, || now));
        let holds = |began| since.map_or(now - began < UNPROVEN_LASTS, |since| began >= since);
        match self.checks.get(&id) {
            Some(Check::Passed(began)) if holds(*began) => return Verification::Passed,
            Some(Check::Due) => {}
            _ => {
                self.checks.insert(id, Check::Due);
                self.queue.push_back(id);
            }
        }
        Verification::Pending
    }
}

/// The checks of an origin.
pub(crate) struct Verifier {
    origin: Arc<Origin>,
    ledger: Mutex<Ledger>,
    queued: Notify,
}

impl Verifier {
    pub(crate) fn new(origin: Arc<Origin>) -> Self {
        Self { origin, ledger: Mutex::new(Ledger::new()), queued: Notify::new() }
    }

    /// The state of a film that is stored whole, for a departure that the chain shows or for an unproven one.
    pub(crate) fn ask(&self, departure: Option<Departure>, id: ContentId) -> Verification {
        let verification = lock(&self.ledger).ask(departure, id, Instant::now());
        self.queued.notify_one();
        verification
    }

    /// Verifies one queued film after the other. Never returns.
    pub(crate) async fn run(&self) {
        self.origin.indexed().await;
        loop {
            let Some(id) = lock(&self.ledger).queue.pop_front() else {
                self.queued.notified().await;
                continue;
            };

            let began = Instant::now();
            let is_intact = self.verify(id).await;
            let checks = &mut lock(&self.ledger).checks;
            match is_intact {
                true => checks.insert(id, Check::Passed(began)),
                false => checks.remove(&id),
            };
        }
    }

    /// Reads all blobs of a film. The origin repairs those that are lost, from the leaving node too.
    async fn verify(&self, id: ContentId) -> bool {
        let Some(manifest) = self.origin.manifest(id).await else { return false };
        let shards = manifest.shards().iter().map(|shard| BlobId::from(shard.id));

        let mut is_intact = true;
        for blob in shards.chain([id.into()]) {
            let Some(len) = self.origin.len_of(blob).filter(|_| self.origin.is_present()) else {
                return false;
            };
            is_intact &= self.origin.is_intact(blob).await;
            sleep(Duration::from_secs(len.into()) / RATE).await;
        }
        is_intact
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Verification::{Passed, Pending};

    #[test]
    fn film_is_verified_once_for_each_departure() {
        let id = ContentId(BlobId([1; 32]));
        let [first, second] = [1, 2].map(|leaves| Some(Departure { key: [0; 32], leaves }));
        let began = Instant::now();
        let after = |seconds| began + Duration::from_secs(seconds);
        let mut ledger = Ledger::new();

        assert_eq!([0, 1].map(|time| ledger.ask(first, id, after(time))), [Pending; 2]);
        assert_eq!(ledger.queue.drain(..).count(), 1);
        ledger.checks.insert(id, Check::Passed(after(2)));
        assert_eq!(ledger.ask(first, id, after(200_000)), Passed);
        assert_eq!(ledger.ask(None, id, after(80_000)), Passed);
        assert!(ledger.queue.is_empty());

        assert_eq!(ledger.ask(second, id, after(80_001)), Pending);
        assert_eq!(ledger.queue.len(), 1);
    }
}
