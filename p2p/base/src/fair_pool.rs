//! A pool of permits that no source can keep from the others.
//!
//! One source may use the whole pool, since many clients can share an address. When the pool is full, the
//! source with the most permits loses its oldest one to the newcomer.

use crate::{address::SourcePrefix, sync::lock};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::{Arc, Mutex},
};

/// Ends the work of a permit that is preempted. It must not block.
type Abort = Box<dyn FnOnce() + Send>;

/// The pool. Clones share its permits, each of which takes up to 400 bytes.
#[derive(Clone)]
pub struct FairPool {
    capacity: usize,
    holders: Arc<Mutex<Holders>>,
}

/// A place in a [`FairPool`], until it is dropped or preempted.
pub struct Permit {
    id: PermitId,
    holders: Arc<Mutex<Holders>>,
}

#[derive(Clone, Copy)]
struct PermitId {
    source: SourcePrefix,
    /// Lower for older permits.
    number: u64,
}

#[derive(Default)]
struct Holders {
    /// The permits by their numbers. A source without any has no entry.
    sources: HashMap<SourcePrefix, BTreeMap<u64, Abort>>,
    total: usize,
    next_number: u64,
}

impl FairPool {
    /// An empty pool with this many permits.
    pub fn new(capacity: usize) -> Self {
        Self { capacity, holders: Arc::default() }
    }

    /// A permit for a connection that has not shown anything yet, so that a new one is worth more than an
    /// old one. It may preempt one of the same source. `abort` is called if it is preempted in turn.
    pub fn acquire(&self, addr: IpAddr, abort: impl FnOnce() + Send + 'static) -> Permit {
        self.insert(&mut lock(&self.holders), SourcePrefix::from_ip(addr), Box::new(abort))
    }

    /// A permit for work that should not be aborted in vain. `None` if the pool is full, and preempting would
    /// not share it more evenly.
    pub fn try_acquire(
        &self,
        addr: IpAddr,
        abort: impl FnOnce() + Send + 'static,
    ) -> Option<Permit> {
        let source = SourcePrefix::from_ip(addr);
        let mut holders = lock(&self.holders);
        let wanted = holders.sources.get(&source).map_or(0, BTreeMap::len) + 1;

        let is_granted = holders.total < self.capacity
            || holders.sources.values().any(|permits| permits.len() > wanted);
        is_granted.then(|| self.insert(&mut holders, source, Box::new(abort)))
    }

    fn insert(&self, holders: &mut Holders, source: SourcePrefix, abort: Abort) -> Permit {
        if holders.total >= self.capacity
            && let Some(abort_victim) = holders.victim().and_then(|id| holders.remove(id))
        {
            abort_victim();
        }

        let id = PermitId { source, number: holders.next_number };
        holders.next_number += 1;
        holders.total += 1;
        holders.sources.entry(source).or_default().insert(id.number, abort);
        Permit { id, holders: Arc::clone(&self.holders) }
    }
}

impl Holders {
    /// The oldest permit of the sources that have the most.
    fn victim(&self) -> Option<PermitId> {
        let (source, permits) = self
            .sources
            .iter()
            .max_by_key(|(_, permits)| (permits.len(), Reverse(permits.keys().next().copied())))?;
        Some(PermitId { source: *source, number: *permits.keys().next()? })
    }

    fn remove(&mut self, id: PermitId) -> Option<Abort> {
        let permits = self.sources.get_mut(&id.source)?;
        let abort = permits.remove(&id.number)?;
        if permits.is_empty() {
            self.sources.remove(&id.source);
        }

        self.total -= 1;
        Some(abort)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&self.holders).remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    fn host(number: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, number])
    }

    /// The positions in `hosts` of the permits that a pool of three preempts.
    fn preempted(hosts: &[u8]) -> Vec<usize> {
        let pool = FairPool::new(3);
        let (sender, aborted) = mpsc::channel();
        let mut permits = Vec::new();
        for (position, number) in hosts.iter().enumerate() {
            let sender = sender.clone();
            permits.push(pool.acquire(host(*number), move || sender.send(position).unwrap()));
        }

        drop(permits);
        let holders = lock(&pool.holders);
        assert!(holders.total == 0 && holders.sources.is_empty());
        aborted.try_iter().collect()
    }

    #[test]
    fn source_with_the_most_permits_loses_its_oldest() {
        assert_eq!(preempted(&[1, 2, 2, 2, 2, 3]), [1, 2, 3]);
    }

    #[test]
    fn oldest_permit_goes_among_equal_sources() {
        assert_eq!(preempted(&[1, 2, 3, 4, 5]), [0, 1]);
    }

    #[test]
    fn work_is_preempted_only_until_the_shares_are_even() {
        let pool = FairPool::new(5);
        let take_all = |number| -> Vec<Permit> {
            (0..10).filter_map(|_| pool.try_acquire(host(number), || ())).collect()
        };

        let granted = [1, 2, 1, 3].map(take_all);
        assert_eq!(granted.each_ref().map(Vec::len), [5, 2, 0, 1]);

        drop(granted);
        assert_eq!(take_all(4).len(), 5);
    }
}
