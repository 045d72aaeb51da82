//! Per-client quotas of response memory.
//!
//! Slow readers hold memory for long at no cost to themselves. Therefore, above 50 % use, one
//! client may hold 1/16 of the budget, or 1/4 if bound to an account; one buffer is always allowed.
//! Readers of the same blob in memory share its buffer, which counts once for each client.
//!
//! Many slow clients together can still use up the budget. When memory runs out, the largest holder
//! loses its oldest buffer that no reader has joined for 5 s, or 5 s per MiB if that is longer. All
//! readers of that buffer end.

use super::{Amounts, ClientId, Holding, QUOTA_DIVISOR, select_victim};
use crate::{content::BlobId, sync::lock, upstream::MemoryBudget};
use std::{
    collections::{BTreeMap, HashMap},
    pin::pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Divisor of the budget for the quota of a client that is bound to an account.
const BOUND_QUOTA_DIVISOR: u32 = 4;

/// Minimum time per MiB, and in total, before a buffer can be preempted. In this time a viewer that
/// reads at twice the video's rate has read a shard of 1 MiB.
const MIN_HOLD_PER_MIB: Duration = Duration::from_secs(5);

/// Time after which a buffer of this size can be preempted.
fn min_hold(kib: u32) -> Duration {
    MIN_HOLD_PER_MIB.max(MIN_HOLD_PER_MIB.saturating_mul(kib) / 1024)
}

/// Minimum interval between two preemptions, since one may serve several waiting clients.
const MIN_PREEMPTION_INTERVAL: Duration = Duration::from_secs(1);

/// Memory quotas per client. Clones share them.
#[derive(Clone)]
pub(crate) struct MemoryQuotas(Arc<Inner>);

struct Inner {
    memory: MemoryBudget,
    /// Use of the memory, in percent, above which the quotas apply.
    scarce_above: u64,
    table: Mutex<Table>,
    released: Notify,
}

/// Limited by `server.max_requests`: about 6 MB at its default of 8,192.
#[derive(Default)]
struct Table {
    /// KiB that each client holds.
    held: Amounts,
    /// The buffers by number, the oldest first.
    buffers: BTreeMap<u64, Buffer>,
    /// Number of the buffer that new readers of a blob join.
    shared: HashMap<BlobId, u64>,
    buffer_count: u64,
    /// Time of the last preemption.
    last_preemption: Option<Instant>,
}

/// Memory that at least one response reads from.
struct Buffer {
    kib: u32,
    /// The blob, if its readers share the buffer.
    blob: Option<BlobId>,
    /// Number of readers by client.
    readers: HashMap<ClientId, u32>,
    /// When the latest reader joined.
    joined_at: Instant,
    preempted: CancellationToken,
}

/// Memory that counts against a client's quota until dropped.
pub(crate) struct QuotaGuard {
    quotas: MemoryQuotas,
    client: ClientId,
    buffer: u64,
    preempted: CancellationToken,
}

impl MemoryQuotas {
    pub(crate) fn new(memory: MemoryBudget) -> Self {
        Self::above(memory, 50)
    }

    /// Quotas that apply while more than `scarce_above` percent of the memory are in use.
    pub(crate) fn above(memory: MemoryBudget, scarce_above: u64) -> Self {
        Self(Arc::new(Inner {
            memory,
            scarce_above,
            table: Mutex::default(),
            released: Notify::new(),
        }))
    }

    /// Waits until `client` may hold `len` bytes. `shared_blob` is the blob if its memory is shared
    /// with other readers. Keep the guard as long as the reservation.
    pub(crate) async fn acquire(
        &self,
        client: ClientId,
        shared_blob: Option<BlobId>,
        len: u32,
    ) -> QuotaGuard {
        let kib = self.0.memory.kib_of(len);
        loop {
            let mut released = pin!(self.0.released.notified());
            // Registers before the check, so that no release in between is missed.
            released.as_mut().enable();
            if let Some(guard) = self.try_acquire(client, shared_blob, kib) {
                return guard;
            }
            released.await;
        }
    }

    fn try_acquire(&self, client: ClientId, blob: Option<BlobId>, kib: u32) -> Option<QuotaGuard> {
        let is_scarce = self.0.memory.used_percent() > self.0.scarce_above;
        let divisor = if client.is_bound() { BOUND_QUOTA_DIVISOR } else { QUOTA_DIVISOR };
        let max_kib = self.0.memory.kib_of(u32::MAX) / divisor;
        let mut table = lock(&self.0.table);
        let Table { held, buffers, shared, buffer_count, .. } = &mut *table;
        let existing = blob.and_then(|blob| shared.get(&blob).copied());
        let is_reader = existing
            .and_then(|id| buffers.get(&id))
            .is_some_and(|buffer| buffer.readers.contains_key(&client));
        let held_kib = held.of(&client);
        let is_over = held_kib > 0 && held_kib.saturating_add(kib) > max_kib;
        if is_scarce && is_over && !is_reader {
            return None;
        }
        let id = existing.unwrap_or_else(|| {
            *buffer_count += 1;
            *buffer_count
        });
        if let Some(blob) = blob {
            shared.insert(blob, id);
        }
        let now = Instant::now();
        let buffer = buffers.entry(id).or_insert_with(|| Buffer {
            kib,
            blob,
            readers: HashMap::new(),
            joined_at: now,
            preempted: CancellationToken::new(),
        });
        buffer.joined_at = now;
        let readers = buffer.readers.entry(client).or_default();
        *readers += 1;
        if *readers == 1 {
            held.add(client, buffer.kib);
        }
        let preempted = buffer.preempted.clone();
        Some(QuotaGuard { quotas: self.clone(), client, buffer: id, preempted })
    }

    /// Called when there is no memory for `client`, although its quota permits it. `waiting` is the
    /// guard of the memory that it waits for.
    pub(crate) fn preempt_for(&self, client: ClientId, waiting: Option<&QuotaGuard>) {
        let now = Instant::now();
        let mut table = lock(&self.0.table);
        let Table { buffers, shared, last_preemption, .. } = &mut *table;
        let is_recent = |at| now.saturating_duration_since(at) < MIN_PREEMPTION_INTERVAL;
        if last_preemption.is_some_and(is_recent) {
            return;
        }
        let can_preempt = |buffer: &Buffer| {
            let idle = now.saturating_duration_since(buffer.joined_at);
            // A preempted buffer is about to be released.
            idle >= min_hold(buffer.kib) && !buffer.preempted.is_cancelled()
        };
        // Under load each refused viewer calls this, mostly in vain.
        if !buffers.values().any(can_preempt) {
            return;
        }
        let mut holdings = Vec::new();
        for (id, buffer) in &*buffers {
            let margin = can_preempt(buffer).then_some(1);
            for client in buffer.readers.keys() {
                // Scales clients with a larger quota down for the comparison.
                let scale = if client.is_bound() { QUOTA_DIVISOR / BOUND_QUOTA_DIVISOR } else { 1 };
                let amount = buffer.kib / scale;
                holdings.push(Holding { client: *client, amount, margin, item: *id });
            }
        }
        if let Some(QuotaGuard { client, buffer, .. }) = waiting {
            holdings.retain(|holding| (holding.client, holding.item) != (*client, *buffer));
        }
        if let Some(buffer) = select_victim(holdings, client).and_then(|id| buffers.get(&id)) {
            // The memory is released when the last reader has ended. New ones get another buffer.
            buffer.preempted.cancel();
            if let Some(blob) = buffer.blob {
                shared.remove(&blob);
            }
            *last_preemption = Some(now);
        }
    }
}

impl Table {
    /// Removes a reader of `client` from a buffer.
    fn release(&mut self, client: ClientId, id: u64) {
        let Some(buffer) = self.buffers.get_mut(&id) else { return };
        let Some(readers) = buffer.readers.get_mut(&client) else { return };
        *readers -= 1;
        if *readers > 0 {
            return;
        }
        buffer.readers.remove(&client);
        self.held.subtract(client, buffer.kib);
        if buffer.readers.is_empty() {
            if let Some(blob) = buffer.blob
                && self.shared.get(&blob) == Some(&id)
            {
                self.shared.remove(&blob);
            }
            self.buffers.remove(&id);
        }
    }
}

impl QuotaGuard {
    /// Completes when the memory is preempted.
    pub(crate) fn preempted(&self) -> impl Future<Output = ()> + use<> {
        self.preempted.clone().cancelled_owned()
    }
}

impl Drop for QuotaGuard {
    fn drop(&mut self) {
        lock(&self.quotas.0.table).release(self.client, self.buffer);
        self.quotas.0.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use libp2p::PeerId;
    use proptest::prelude::*;
    use std::collections::HashSet;

    const KIB: u32 = 1024;

    fn id(n: u8) -> BlobId {
        BlobId([n; 32])
    }

    fn at(host: u8) -> ClientId {
        ClientId::at([10, 0, 0, host].into())
    }

    fn quotas() -> (MemoryBudget, MemoryQuotas) {
        let memory = MemoryBudget::new(1024 * 1024);
        (memory.clone(), MemoryQuotas::new(memory))
    }

    #[tokio::test]
    async fn lower_threshold_keeps_one_client_from_both_halves() {
        let memory = MemoryBudget::new(1024 * 1024);
        let quotas = MemoryQuotas::above(memory.clone(), 25);
        let take = |host| quotas.acquire(at(host), None, 512 * KIB).now_or_never();

        let _half = (take(1).unwrap(), memory.reserve(512 * KIB).await);
        assert!(take(1).is_none() && take(2).is_some());
    }

    #[tokio::test]
    async fn client_quota_applies_above_half_use() {
        let (memory, quotas) = quotas();
        let take = |host, n, kib| quotas.acquire(at(host), Some(id(n)), kib * KIB).now_or_never();
        // Quotas apply above 50 % use.
        let half = (take(1, 1, 512).unwrap(), memory.reserve(512 * KIB).await);
        let more = (take(1, 2, 64).unwrap(), memory.reserve(64 * KIB).await);
        assert!(take(1, 3, 16).is_none());
        let others = [take(2, 4, 32).unwrap(), take(2, 5, 32).unwrap()];
        assert!(take(2, 3, 16).is_none(), "the quota is 1/16");
        assert!(take(2, 4, 32).is_some(), "a second reader shares the copy");
        let of_a_file = quotas.acquire(at(2), None, 32 * KIB);
        assert!(of_a_file.now_or_never().is_none(), "data from a file is not shared");
        let bound = quotas.acquire(ClientId::Bound(PeerId::random()), None, 256 * KIB);
        assert!(bound.now_or_never().is_some());
        assert!(take(3, 1, 512).is_some(), "one blob is always allowed");
        let waiting = quotas.acquire(at(2), Some(id(3)), 16 * KIB);
        tokio::select! {
            biased;
            _ = waiting => {}
            () = async { drop(others); std::future::pending().await } => {}
        }
        drop((half, more));
        let table = lock(&quotas.0.table);
        assert!(table.held.0.is_empty() && table.buffers.is_empty() && table.shared.is_empty());
    }

    #[tokio::test]
    async fn largest_holder_is_preempted_first() {
        let (_, quotas) = quotas();
        let take =
            |client, n, kib| quotas.acquire(client, Some(id(n)), kib * KIB).now_or_never().unwrap();
        let relay = ClientId::Bound(PeerId::random());
        let age = |by| {
            let mut table = lock(&quotas.0.table);
            table.last_preemption = None;
            table.buffers.values_mut().for_each(|buffer| buffer.joined_at -= by);
        };
        let old =
            [take(at(1), 2, 100), take(at(1), 1, 100), take(at(1), 1, 100), take(relay, 3, 700)];
        let ended = |guards: &[QuotaGuard]| -> Vec<bool> {
            guards.iter().map(|guard| guard.preempted().now_or_never().is_some()).collect()
        };
        quotas.preempt_for(at(3), None);
        assert_eq!(ended(&old), [false; 4], "no buffer is old enough");
        age(MIN_HOLD_PER_MIB);
        // Another client has started to read the first blob since.
        let new = [take(at(2), 2, 100)];
        quotas.preempt_for(at(3), None);
        quotas.preempt_for(at(3), None);
        assert_eq!(ended(&old), [false, true, true, false], "all readers of one blob");
        age(MIN_PREEMPTION_INTERVAL);
        let own = take(at(3), 4, 300);
        quotas.preempt_for(at(3), None);
        assert_eq!(ended(&old), [false, true, true, false], "no client holds more");
        drop(own);
        age(MIN_HOLD_PER_MIB);
        quotas.preempt_for(at(3), None);
        assert_eq!((ended(&old), ended(&new)), (vec![true, true, true, false], vec![true]));
    }

    #[tokio::test]
    async fn preemption_time_grows_with_the_blob() {
        let quotas = MemoryQuotas::new(MemoryBudget::new(64 * 1024 * 1024));
        let guard = quotas.acquire(at(1), None, 16 * 1024 * 1024).now_or_never().unwrap();
        let preempted_after = |by| {
            let mut table = lock(&quotas.0.table);
            table.buffers.values_mut().for_each(|buffer| buffer.joined_at -= by);
            drop(table);
            quotas.preempt_for(at(2), None);
            guard.preempted().now_or_never().is_some()
        };
        assert!(!preempted_after(15 * MIN_HOLD_PER_MIB));
        assert!(preempted_after(MIN_HOLD_PER_MIB));
    }

    /// Compares the table with the guards that exist. Quotas must have applied to all of them.
    fn assert_accounted(quotas: &MemoryQuotas, guards: &[QuotaGuard]) {
        let table = lock(&quotas.0.table);
        let read: HashSet<_> = guards.iter().map(|guard| (guard.client, guard.buffer)).collect();
        let mut held = Amounts::default();
        read.iter().for_each(|(client, id)| held.add(*client, table.buffers[id].kib));
        assert_eq!(table.held.0, held.0);
        for (client, kib) in &held.0 {
            let buffers = read.iter().filter(|(reader, _)| reader == client).count();
            assert!(*kib <= 64 || buffers == 1, "a sixteenth, or one buffer");
        }
        let readers = table.buffers.values().flat_map(|buffer| buffer.readers.values());
        assert_eq!(usize::try_from(readers.sum::<u32>()).unwrap(), guards.len());
        assert!(table.buffers.values().all(|buffer| !buffer.readers.is_empty()));
        let joinable = table.buffers.iter().filter(|(_, buffer)| !buffer.preempted.is_cancelled());
        let joinable = joinable.filter_map(|(id, buffer)| Some((buffer.blob?, *id)));
        assert_eq!(table.shared, joinable.collect::<HashMap<_, _>>());
    }

    proptest! {
        #[test]
        fn table_accounts_for_exactly_what_guards_hold(
            steps in prop::collection::vec((0u8..6, 0u8..4, 0u8..4), 0..60),
        ) {
            let (memory, quotas) = quotas();
            // Quotas apply above 50 % use.
            let used = memory.reserve(600 * KIB).now_or_never().unwrap();
            let mut guards: Vec<QuotaGuard> = Vec::new();
            for (step, host, n) in steps {
                match step {
                    0..=2 => {
                        // The first is read from a file.
                        let blob = (n > 0).then(|| id(n));
                        let len = (20 + 30 * u32::from(n)) * KIB;
                        guards.extend(quotas.acquire(at(host), blob, len).now_or_never());
                    }
                    3..=4 if !guards.is_empty() => {
                        drop(guards.swap_remove(usize::from(4 * host + n) % guards.len()));
                    }
                    _ => {
                        let mut table = lock(&quotas.0.table);
                        table.last_preemption = None;
                        let buffers = table.buffers.values_mut();
                        buffers.for_each(|buffer| buffer.joined_at -= MIN_HOLD_PER_MIB);
                        drop(table);
                        quotas.preempt_for(at(host), None);
                    }
                }
                assert_accounted(&quotas, &guards);
            }
            drop((guards, used));
            assert_accounted(&quotas, &[]);
        }
    }
}
