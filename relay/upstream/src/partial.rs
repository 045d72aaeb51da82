//! A partially fetched blob. Groups are inserted in any order; readers wait for the ones they need.
//!
//! The fill owns the blob and inserts verified groups. Each reader has a [`BlobReader`], of which
//! the blob knows only the range. A reader ends when it has all groups it needs, or when the fill
//! fails. Slow readers do not delay the fill: received groups stay in memory until the last reader
//! has left, in a reservation that all readers share (see [`BlobReader::reserve`]).
//!
//! The length is a claim of the source until the last group has arrived (see
//! [`GroupSpan::proves_total`](crate::wire::GroupSpan::proves_total)). Readers receive it with the
//! first group that was verified under it. If the length turns out to be wrong, they fail.

mod demand;
mod received;
mod stall;
#[cfg(test)]
mod tests;

pub use demand::Demand;
pub(crate) use received::ReceivedGroups;

use crate::{
    content::BlobId,
    error::FillError,
    memory::{MemoryBudget, Reservation},
    wire::{Group, Node, group_count},
};
use bytes::Bytes;
use demand::{Readers, Request};
use nsn_store::Blob;
use std::{
    sync::{Arc, Mutex, Weak, atomic::AtomicBool},
    time::Instant,
};
use tokio::sync::{OwnedSemaphorePermit, watch};

/// A blob that is being fetched.
pub struct PartialBlob {
    id: BlobId,
    /// Start of the measured fetch time: when a source had the blob and memory was available.
    since: Mutex<Instant>,
    state: watch::Sender<State>,
    /// A source has the blob, but there is no memory for it yet.
    waiting_for_memory: AtomicBool,
    readers: watch::Sender<Readers>,
    /// The readers' shared reservation, while a reader holds it.
    reservation: tokio::sync::Mutex<Weak<OwnedSemaphorePermit>>,
}

enum State {
    /// No source has reported a length.
    Unknown,
    Partial(ReceivedGroups),
    Whole(Arc<Blob>),
    Failed {
        error: FillError,
        /// The length that readers received before.
        len: Option<u32>,
        /// The groups of a preempted fetch, until it takes them for a later one.
        remnant: Option<ReceivedGroups>,
    },
}

/// Two sources claim different lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LengthConflict;

impl PartialBlob {
    /// A blob of which nothing has arrived.
    pub fn new(id: BlobId) -> Arc<Self> {
        Arc::new(Self {
            id,
            since: Mutex::new(Instant::now()),
            state: watch::Sender::new(State::Unknown),
            waiting_for_memory: AtomicBool::new(false),
            readers: watch::Sender::default(),
            reservation: tokio::sync::Mutex::default(),
        })
    }

    /// Its id.
    pub fn id(&self) -> BlobId {
        self.id
    }

    /// Records a source's claim that the blob has `len` bytes, from 1 byte to 16 MiB.
    ///
    /// # Errors
    /// If a different length was claimed before.
    pub fn claim_length(&self, len: u32) -> Result<(), LengthConflict> {
        let mut result = Ok(());
        self.state.send_if_modified(|state| match state {
            State::Unknown => {
                self.restart_clock();
                *state = State::Partial(ReceivedGroups::new(len));
                true
            }
            State::Partial(received) if received.len != len => {
                result = Err(LengthConflict);
                false
            }
            State::Partial(_) | State::Whole(_) | State::Failed { .. } => false,
        });
        result
    }

    /// Retracts the claimed length, unless a group was verified under it.
    pub(crate) fn retract_length(&self) {
        self.state.send_if_modified(|state| {
            let unproven =
                matches!(state, State::Partial(received) if received.received_count == 0);
            if unproven {
                *state = State::Unknown;
            }
            unproven
        });
    }

    /// Inserts a verified group and the nodes that arrived with it. Returns whether the group is
    /// new.
    pub fn insert_group(&self, group: Group, nodes: &[Node]) -> bool {
        self.state.send_if_modified(|state| match state {
            State::Partial(received) => received.insert(group, nodes),
            State::Unknown | State::Whole(_) | State::Failed { .. } => false,
        })
    }

    /// The groups that have arrived, while the blob is incomplete. Their bytes are not copied.
    pub(crate) fn remnant(&self) -> Option<ReceivedGroups> {
        let mut groups = None;
        self.state.send_if_modified(|state| {
            groups = match state {
                State::Partial(received) => Some(received.clone()),
                State::Failed { remnant, .. } => remnant.take(),
                State::Unknown | State::Whole(_) => None,
            };
            false
        });
        groups.filter(|groups| groups.missing(0).is_some())
    }

    /// Continues with the groups of an earlier fetch, if none has arrived yet and the same length is
    /// claimed. Returns whether it does.
    pub(crate) fn restore(&self, remnant: ReceivedGroups) -> bool {
        self.state.send_if_modified(|state| match state {
            State::Partial(received)
                if received.len == remnant.len && received.received_count == 0 =>
            {
                *received = remnant;
                true
            }
            _ => false,
        })
    }

    /// The claimed length.
    pub fn claimed_len(&self) -> Option<u32> {
        self.state.borrow().len()
    }

    /// Whether more data is expected.
    pub fn is_unfinished(&self) -> bool {
        matches!(&*self.state.borrow(), State::Unknown | State::Partial(_))
    }

    /// Completes when the fetch has failed.
    pub async fn failed(&self) {
        // Fails only if the sender is dropped, which `self` owns.
        let failed = |state: &State| matches!(state, State::Failed { .. });
        let _ = self.state.subscribe().wait_for(failed).await;
    }

    /// Number of received groups, and of all groups; `None` before a length is claimed.
    pub fn received_groups(&self) -> Option<(u32, u32)> {
        match &*self.state.borrow() {
            State::Partial(received) => Some((received.received_count, group_count(received.len))),
            State::Whole(whole) => Some((group_count(whole.len()), group_count(whole.len()))),
            State::Unknown | State::Failed { .. } => None,
        }
    }

    /// The first range of missing groups at or after `from`, as first and end (exclusive). If none
    /// is missing there, the search continues from the beginning. `None` if no group is missing or
    /// no length is claimed.
    pub fn missing(&self, from: u32) -> Option<(u32, u32)> {
        match &*self.state.borrow() {
            State::Partial(received) => received.missing(from).or_else(|| received.missing(0)),
            State::Unknown | State::Whole(_) | State::Failed { .. } => None,
        }
    }

    /// Joins the groups into a contiguous blob if all have arrived. Needs the blob's length a
    /// second time while it copies.
    pub fn assemble(&self) -> Option<Arc<Blob>> {
        let whole = match &*self.state.borrow() {
            State::Partial(received) => Arc::new(received.join(self.id)?),
            State::Whole(whole) => return Some(Arc::clone(whole)),
            State::Unknown | State::Failed { .. } => return None,
        };
        self.complete_with(Arc::clone(&whole));
        Some(whole)
    }

    /// Completes the blob with data from elsewhere than the inserted groups.
    pub fn complete_with(&self, whole: Arc<Blob>) {
        self.end(|_| State::Whole(whole));
    }

    /// Ends the fetch with an error. Has no effect on a complete blob.
    pub fn fail(&self, error: FillError) {
        self.end(|len| State::Failed { error, len, remnant: None });
    }

    fn end(&self, end: impl FnOnce(Option<u32>) -> State) {
        self.state.send_if_modified(|state| {
            let unfinished = matches!(state, State::Unknown | State::Partial(_));
            if unfinished {
                *state = end(state.len());
            }
            unfinished
        });
    }
}

impl State {
    fn len(&self) -> Option<u32> {
        match self {
            Self::Partial(received) => Some(received.len),
            Self::Whole(whole) => Some(whole.len()),
            Self::Failed { len, .. } => *len,
            Self::Unknown => None,
        }
    }
}

/// A reader of a partially fetched blob. It counts as a reader until dropped.
pub struct BlobReader {
    blob: Arc<PartialBlob>,
    began_whole: bool,
    /// `None` for a reader of this relay itself.
    request: Option<Request>,
}

impl BlobReader {
    /// Whether the blob was complete when this reader was created.
    pub fn began_whole(&self) -> bool {
        self.began_whole
    }

    /// The blob, if it is complete.
    pub fn whole(&self) -> Option<Arc<Blob>> {
        match &*self.blob.state.borrow() {
            State::Whole(whole) => Some(Arc::clone(whole)),
            _ => None,
        }
    }

    /// Waits for the complete blob.
    ///
    /// # Errors
    /// The reason if the fill failed.
    pub async fn wait_complete(&self) -> Result<Arc<Blob>, FillError> {
        self.wait(|state| match state {
            State::Whole(whole) => Some(Arc::clone(whole)),
            _ => None,
        })
        .await
    }

    /// Waits until `read` returns a value for the blob's state, or the fill has failed.
    async fn wait<T>(&self, read: impl Fn(&State) -> Option<T>) -> Result<T, FillError> {
        let mut state = self.blob.state.subscribe();
        loop {
            let result = match &*state.borrow_and_update() {
                State::Failed { error, .. } => Some(Err(*error)),
                state => read(state).map(Ok),
            };
            if let Some(result) = result {
                return result;
            }
            state.changed().await.map_err(|_| FillError::Stopped)?;
        }
    }

    /// Waits until more groups have arrived than a blob of `len` bytes has, and returns the length
    /// claimed then; `None` if the fetch ended before.
    pub async fn wait_longer_than(&self, len: u32) -> Option<u32> {
        let reached = self.wait(|state| match state {
            State::Partial(received) if received.received_count > group_count(len) => {
                Some(Some(received.len))
            }
            State::Whole(_) => Some(None),
            _ => None,
        });
        reached.await.ok()?
    }

    /// Waits for the first group, and returns the length under which it was verified.
    ///
    /// # Errors
    /// The reason if the fill failed.
    pub async fn wait_for_length(&self) -> Result<u32, FillError> {
        self.wait(|state| match state {
            State::Partial(received) if received.received_count == 0 => None,
            state => state.len(),
        })
        .await
    }

    /// Reserves memory for the blob. All readers share the reservation, since they read the same
    /// memory.
    pub async fn reserve(&self, memory: &MemoryBudget) -> Reservation {
        let mut shared = self.blob.reservation.lock().await;
        if let Some(reservation) = shared.upgrade() {
            return reservation;
        }
        let reservation = memory.reserve(self.claimed_len()).await;
        *shared = Arc::downgrade(&reservation);
        reservation
    }

    /// Claimed length in bytes, or 0 before there is one.
    pub fn claimed_len(&self) -> u32 {
        self.blob.claimed_len().unwrap_or(0)
    }

    /// Waits for the group `first`, and returns it with the available groups that follow, up to
    /// `end` (exclusive). Empty if the blob has no such group.
    ///
    /// # Errors
    /// The reason if the fill failed.
    pub async fn groups(&self, first: u32, end: u32) -> Result<Vec<Bytes>, FillError> {
        self.wait(|state| match state {
            State::Partial(received)
                if received.group(first).is_some() || first >= group_count(received.len) =>
            {
                Some((first..end).map_while(|index| received.group(index)).collect())
            }
            State::Whole(whole) => {
                Some((first..end).map_while(|index| whole.group(index)).collect())
            }
            _ => None,
        })
        .await
    }

    /// A node of the outboard by its pre-order index; `None` if there is none, or it has not arrived.
    ///
    /// # Errors
    /// The reason if the fill failed.
    pub fn node(&self, at: u32) -> Result<Option<Bytes>, FillError> {
        match &*self.blob.state.borrow() {
            State::Partial(received) => Ok(received.node(at)),
            State::Whole(whole) => Ok(whole.outboard().node(at)),
            State::Unknown => Ok(None),
            State::Failed { error, .. } => Err(*error),
        }
    }
}
