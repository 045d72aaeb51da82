//! Keeps the [`Condition`] of a disk, and lets callers stop waiting for it.

use super::condition::{Access, Condition, Fault, Operation};
use crate::sync::lock;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};
use tokio::sync::{Notify, watch};

/// Whether a store's disk works. It changes only while the store is [watched](crate::Origin::watch_disk).
pub struct DiskHealth {
    /// By a number that is unique among them.
    running: Mutex<BTreeMap<u64, Operation>>,
    parallel: usize,
    condition: watch::Sender<Condition>,
    /// Signals a failed operation, after which the disk is checked.
    pub(crate) suspected: Notify,
}

/// Counts an operation as running until dropped.
struct OperationGuard {
    health: Arc<DiskHealth>,
    number: u64,
}

impl Drop for OperationGuard {
    fn drop(&mut self) {
        lock(&self.health.running).remove(&self.number);
    }
}

impl DiskHealth {
    pub(super) fn new(parallel: usize) -> Self {
        Self {
            running: Mutex::default(),
            parallel,
            condition: watch::Sender::default(),
            suspected: Notify::new(),
        }
    }

    /// Whether reads take seconds, or are refused.
    pub fn is_slow(&self) -> bool {
        self.condition.borrow().is_slow()
    }

    /// Waits until [`Self::is_slow`].
    pub async fn slow(&self) {
        self.find(|condition| condition.is_slow().then_some(())).await;
    }

    /// Waits for `work`, which must be safe to cancel. `None` as soon as the disk is slow.
    pub async fn unless_slow<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.slow() => None,
        }
    }

    /// Whether reads are tried.
    pub fn is_readable(&self) -> bool {
        self.condition.borrow().is_readable()
    }

    /// Whether the folder is not the one that was indexed. Only a new store can use it.
    pub fn is_replaced(&self) -> bool {
        self.fault() == Some(Fault::Replaced)
    }

    /// Sets that the service stops. A disk that lets it wait for some seconds then fails all operations for good.
    pub fn set_stopping(&self) {
        self.update(|condition| condition.is_stopping = true);
    }

    pub(crate) fn fault(&self) -> Option<Fault> {
        self.condition.borrow().fault()
    }

    /// Whether an operation has been running for a second or longer.
    pub(crate) fn is_waited_for(&self) -> bool {
        self.condition.borrow().waited_seconds() > 0
    }

    /// Has the disk checked soon, unless the error is explained.
    pub(crate) fn suspect(&self, error: &io::Error) {
        let is_known = self.fault().is_some_and(|fault| fault.prevents_writes());
        if !is_known && error.kind() != io::ErrorKind::StorageFull {
            self.suspected.notify_one();
        }
    }

    /// Waits for `work`, unless the disk has or gets a fault that `is_fatal` selects.
    pub(crate) async fn unless_failed<T>(
        &self,
        is_fatal: fn(&Fault) -> bool,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        tokio::select! {
            biased;
            fault = self.find(|condition| condition.fault().filter(is_fatal)) => Err(fault.into()),
            done = work => done,
        }
    }

    /// Wraps blocking `work`, so that it counts while it runs.
    pub(crate) fn track<T, F: FnOnce() -> T>(
        self: &Arc<Self>,
        access: Access,
        work: F,
    ) -> impl FnOnce() -> T + use<T, F> {
        let health = Arc::clone(self);
        move || {
            let _guard = health.begin(access);
            work()
        }
    }

    fn begin(self: Arc<Self>, access: Access) -> OperationGuard {
        let mut running = lock(&self.running);
        let number = running.last_key_value().map_or(0, |(last, _)| last + 1);
        running.insert(number, Operation { access, seconds: 0 });
        drop(running);

        OperationGuard { health: self, number }
    }

    /// Lets a second pass.
    pub(crate) fn tick(&self) {
        let mut running = lock(&self.running);
        let operations: Vec<_> = running.values().copied().collect();
        running.values_mut().for_each(|it| it.seconds = it.seconds.saturating_add(1));
        drop(running);

        self.update(|condition| condition.observe(&operations, self.parallel));
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Condition)) {
        self.condition.send_if_modified(|condition| {
            let before = condition.clone();
            change(condition);
            *condition != before
        });
    }

    async fn find<T>(&self, select: impl Fn(&Condition) -> Option<T>) -> T {
        let mut changes = self.condition.subscribe();
        loop {
            if let Some(found) = select(&changes.borrow_and_update()) {
                return found;
            }
            // It cannot fail, since `self` has the sender.
            let _ = changes.changed().await;
        }
    }
}
