//! The readers of a partially fetched blob, and which of its bytes they wait for.

use super::{BlobReader, PartialBlob, State};
use crate::wire::GROUP_LEN;
use std::{collections::BTreeMap, sync::Arc};

/// Urgency of a request for a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// A client's prefetch.
    Prefetch,
    /// A viewer waits for the blob.
    Viewer,
}

/// What a client has asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    demand: Demand,
    /// The first byte and one past the last, which may lie beyond the blob.
    range: (u64, u64),
}

#[derive(Default)]
pub(super) struct Readers {
    /// One per waiting request, so limited by `server.max_requests`.
    count: usize,
    /// Number of viewers by their range.
    viewers: BTreeMap<(u64, u64), usize>,
    /// The most urgent request so far; `None` while only this relay prefetches the blob.
    highest_demand: Option<Demand>,
    /// Whether a request has ended after all of its range had arrived.
    has_served: bool,
}

impl PartialBlob {
    /// Creates a reader for this relay itself.
    pub fn new_reader(self: &Arc<Self>) -> BlobReader {
        self.add_reader(None)
    }

    /// Creates the reader of a request for `range`; `None` is the whole blob.
    pub fn request(self: &Arc<Self>, demand: Demand, range: Option<(u64, u64)>) -> BlobReader {
        self.add_reader(Some(Request { demand, range: range.unwrap_or((0, u64::MAX)) }))
    }

    fn add_reader(self: &Arc<Self>, request: Option<Request>) -> BlobReader {
        self.readers.send_modify(|readers| {
            readers.count += 1;
            readers.highest_demand = readers.highest_demand.max(request.map(|it| it.demand));
            if let Some(Request { demand: Demand::Viewer, range }) = request {
                *readers.viewers.entry(range).or_default() += 1;
            }
        });

        let began_whole = matches!(&*self.state.borrow(), State::Whole(_));
        BlobReader { blob: Arc::clone(self), began_whole, request }
    }

    /// Whether the blob was not requested yet.
    pub fn is_unrequested(&self) -> bool {
        self.readers.borrow().highest_demand.is_none()
    }

    /// Whether a request has got its whole range. Otherwise all that have ended were cancelled.
    pub fn has_served(&self) -> bool {
        self.readers.borrow().has_served
    }

    /// Whether a viewer reads the blob, even if its range has arrived.
    pub(crate) fn has_viewers(&self) -> bool {
        !self.readers.borrow().viewers.is_empty()
    }

    /// The first range of a viewer of which bytes are missing.
    pub(crate) fn awaited_range(&self) -> Option<(u64, u64)> {
        self.first_awaited(&self.readers.borrow())
    }

    /// Whether no viewer waits for missing bytes.
    pub(crate) fn is_prefetch_only(&self) -> bool {
        self.awaited_range().is_none()
    }

    /// Completes when a viewer waits for missing bytes.
    pub(crate) async fn wait_for_demand(&self) {
        self.wait_for_readers(|readers| self.first_awaited(readers).is_some()).await;
    }

    /// Number of readers.
    pub fn reader_count(&self) -> usize {
        self.readers.borrow().count
    }

    /// Completes when there are no readers.
    pub async fn wait_for_no_readers(&self) {
        self.wait_for_readers(|readers| readers.count == 0).await;
    }

    /// Completes when there is a reader.
    pub async fn wait_for_reader(&self) {
        self.wait_for_readers(|readers| readers.count > 0).await;
    }

    async fn wait_for_readers(&self, condition: impl FnMut(&Readers) -> bool) {
        // Fails only if the sender is dropped, which `self` owns.
        let _ = self.readers.subscribe().wait_for(condition).await;
    }

    fn first_awaited(&self, readers: &Readers) -> Option<(u64, u64)> {
        readers.viewers.keys().copied().find(|range| !self.has_range(*range))
    }

    fn has_range(&self, (first, end): (u64, u64)) -> bool {
        let group_len = u64::from(GROUP_LEN);
        match &*self.state.borrow() {
            State::Partial(received) => {
                let missing =
                    received.missing(u32::try_from(first / group_len).unwrap_or(u32::MAX));
                missing.is_none_or(|(group, _)| u64::from(group) * group_len >= end)
            }
            State::Whole(_) => true,
            State::Unknown | State::Failed { .. } => false,
        }
    }
}

impl Clone for BlobReader {
    fn clone(&self) -> Self {
        self.blob.add_reader(self.request)
    }
}

impl Drop for BlobReader {
    fn drop(&mut self) {
        let is_served = self.request.is_some_and(|request| self.blob.has_range(request.range));

        self.blob.readers.send_modify(|readers| {
            readers.count = readers.count.saturating_sub(1);
            readers.has_served |= is_served;
            if let Some(Request { demand: Demand::Viewer, range }) = self.request
                && let Some(viewers @ 2..) = readers.viewers.remove(&range)
            {
                readers.viewers.insert(range, viewers - 1);
            }
        });
    }
}
