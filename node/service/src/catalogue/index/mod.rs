//! The index of the catalogue: one file that finds registrations by title, publisher and end, and keeps the
//! takedowns and the count of copies over a restart.
//!
//! ```text
//! events ── which rows ──┐                    ┌──> pages, JSON-RPC, overview
//! state ─── their values ┴─> Indexer ──> file ┼──> deny list, storage node
//! storage nodes ── copies ──> census ─────┘
//! ```
//!
//! | module | content |
//! |---|---|
//! | `store` | the file, as ordered keys and values |
//! | `row` | a registration, and the keys that lead to it |
//! | `changes` | what new blocks have changed |
//! | `indexer` | moves the rows to the settled block |
//! | `takedowns` | moves the takedowns to the irreversible block |
//! | `queries`, `listing`, `relay`, `draws` | what the other services ask |

mod changes;
mod draws;
mod indexer;
mod listing;
mod queries;
mod relay;
mod row;
mod store;
mod takedowns;
#[cfg(test)]
mod tests;

use std::{path::PathBuf, sync::Arc, time::Duration};

use futures::StreamExt as _;
use nsn_base::Problems;
use nsn_relay::{RegisteredContent, Takedowns};
use tokio::{
    sync::{Semaphore, broadcast, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use self::{indexer::Indexer, store::Store};
pub(crate) use self::{
    row::{Answer, CopyCount, Row},
    store::{Error, Table, View, Writer},
};
use crate::chain::{Client, settled};
use nsn_overlay::extension::BoxError;

/// Maximum number of notifications merged into one step. They carry no data.
const WAKEUPS: usize = 1_024;

/// Interval of steps while no block arrives, and the pause after a failure.
const INTERVAL: Duration = Duration::from_secs(2);

/// Time for which a reader waits until the index has the settled block.
const CATCH_UP_WAIT: Duration = Duration::from_millis(300);

/// Batches of changes that a slow subscriber may be behind.
const CHANGES: usize = 16;

/// Maximum concurrent readers on threads of their own.
const MAX_READERS: usize = 8;

/// Kind of the problem that is reported while the file cannot be used.
const PROBLEM: &str = "catalogue_index";

/// Handle to the index. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Index(Arc<Shared>);

struct Shared {
    client: Arc<Client>,
    store: Store,
    readers: Arc<Semaphore>,
    status: watch::Sender<Status>,
    takedowns: watch::Sender<Arc<Takedowns>>,
    changes: broadcast::Sender<Arc<[RegisteredContent]>>,
}

/// How far the index has come.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Status {
    pub(crate) block: u32,
    hash: Option<nsn_primitives::Hash>,
    /// Number of the first registration after that block.
    pub(crate) next_number: u32,
    /// Whether all rows are those of that block, and the node has the chain's newest blocks.
    pub(crate) is_complete: bool,
}

impl Index {
    pub(super) fn new(file: PathBuf, client: Arc<Client>) -> Self {
        Self(Arc::new(Shared {
            store: Store::new(file, client.headers().info().genesis_hash),
            client,
            readers: Arc::new(Semaphore::new(MAX_READERS)),
            status: watch::Sender::default(),
            takedowns: watch::Sender::new(Arc::new(Takedowns {
                is_incomplete: true,
                ..Takedowns::default()
            })),
            changes: broadcast::Sender::new(CHANGES),
        }))
    }

    pub(crate) fn status(&self) -> Status {
        *self.0.status.borrow()
    }

    /// Waits briefly for the settled block, so that a client finds what it has just registered.
    pub(crate) async fn catch_up(&self) -> Status {
        let block = settled(&self.0.client).number;
        let mut status = self.0.status.subscribe();
        drop(
            timeout(CATCH_UP_WAIT, status.wait_for(|it| !it.is_complete || it.block >= block))
                .await,
        );
        self.status()
    }

    /// Reads one consistent state. Blocks the thread.
    pub(crate) fn read_now<T>(
        &self,
        read: impl FnOnce(View<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.0.store.read(read)
    }

    /// Like [`Self::read_now`], on a thread that may block.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(View<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let index = self.clone();
        let permit = Arc::clone(&self.0.readers).acquire_owned().await;
        let task = spawn_blocking(move || {
            let _permit = permit;
            index.read_now(read)
        });
        task.await.map_err(|_| Error::Closed)?
    }

    /// Makes all of some changes or none, on a thread that may block.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        write: impl FnOnce(&mut Writer<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let index = self.clone();
        spawn_blocking(move || index.0.store.write(write)).await.map_err(|_| Error::Closed)?
    }

    /// Opens the file and publishes its takedowns. [`Self::run`] repeats a failure, and reports it. Blocks the thread.
    pub(crate) fn open_saved(&self) {
        let _ = Indexer::open(self.clone());
    }

    /// Follows the chain until `shutdown`.
    pub(crate) async fn run(
        self,
        problems: Problems,
        shutdown: CancellationToken,
    ) -> Result<(), BoxError> {
        let mut wakeups = self.0.client.chain.wakeups().ready_chunks(WAKEUPS);
        let mut indexer = None;
        while !shutdown.is_cancelled() {
            let index = self.clone();
            let step = spawn_blocking(move || (index.step(&mut indexer), indexer));
            let outcome;
            (outcome, indexer) = step.await?;

            match &outcome {
                Ok(_) => problems.clear(PROBLEM),
                // There is no state during a warp sync, and a damaged file is replaced in the next step.
                Err(error @ (Error::Chain(_) | Error::Damaged(_))) => {
                    tracing::debug!(target: "nsn::services", %error, "cannot advance the index of the catalogue");
                }
                Err(error) => problems.report(
                    PROBLEM,
                    format!("lists of films and the count of their copies are outdated: {error}"),
                    "free some space, and check the permissions of catalogue.redb in the base path",
                ),
            }
            if !matches!(outcome, Ok(true)) {
                tokio::select! {
                    () = shutdown.cancelled() => {}
                    Some(_) = wakeups.next(), if outcome.is_ok() => {}
                    () = sleep(INTERVAL) => {}
                }
            }
        }
        Ok(())
    }

    /// Takes one step of bounded size, and returns whether more is to do. Blocks the thread.
    fn step(&self, indexer: &mut Option<Indexer>) -> Result<bool, Error> {
        let usable = indexer.take().filter(|_| self.0.store.is_open());
        let opened = usable.map_or_else(|| Indexer::open(self.clone()), Ok);
        let outcome = opened.and_then(|opened| indexer.insert(opened).step());
        if outcome.is_err() {
            self.set_status(Status { is_complete: false, ..self.status() });
        }
        outcome
    }

    fn set_status(&self, status: Status) {
        self.0.takedowns.send_if_modified(|takedowns| {
            let has_changed = takedowns.is_incomplete == status.is_complete;
            if has_changed {
                Arc::make_mut(takedowns).is_incomplete = !status.is_complete;
            }
            has_changed
        });
        self.0.status.send_replace(status);
    }
}
