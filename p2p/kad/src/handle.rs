//! Handle for requests to the directory.

use super::{DhtMetrics, Key, SweepStatus};
use crate::{Closed, PeerId};
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;
use std::{collections::HashMap, sync::Arc};
use thiserror::Error;
use tokio::sync::{Mutex, mpsc, oneshot};

/// Commands of [`DhtHandle::provide_list`] that are pending at a time.
const LIST_COMMANDS: usize = 32;

/// Maximum number of keys that a node provides for applications.
pub const MAX_APPLICATION_KEYS: usize = 256;

/// How long a key is provided, and which limit applies to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProvideClass {
    /// Permanently. At most `dht.max_kept` (100,000) keys; further ones are refused.
    Kept,
    /// For as long as its data is cached. At most `dht.max_cached` (10,000) keys.
    Cached,
    /// For an application. At most [`MAX_APPLICATION_KEYS`].
    Application,
}

/// Progress of a key's announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnnounceStatus {
    /// Other peers store the record.
    Confirmed,
    /// Only this node answers for the key; no other peer stores the record yet. The announcement is
    /// retried until it succeeds.
    Pending,
}

/// Why a key cannot be provided or withdrawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProvideError {
    /// The class has its maximum number of keys.
    #[error("limit of {0} provided keys reached (dht.max_kept, dht.max_cached)")]
    Full(usize),
    /// Too many requests are pending.
    #[error("too many pending directory requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// Why the directory's status is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum StatusError {
    /// Too many requests are pending.
    #[error("too many pending directory requests")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// Why a provider lookup failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FindError {
    /// The lookup timed out without finding a provider.
    #[error("directory lookup timed out")]
    Timeout,
    /// Most of the queried peers did not respond, and the others know no provider.
    #[error("directory lookup failed: too few peers responded")]
    Unanswered,
    /// Too many lookups are pending.
    #[error("too many pending directory lookups")]
    Busy,
    /// The overlay is not running.
    #[error(transparent)]
    Closed(#[from] Closed),
}

/// Status of the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "DirectoryStatus")]
pub struct Status {
    /// `server` if this node serves Kademlia requests, `client` if it is not known to be reachable.
    pub mode: &'static str,
    /// Peers in the routing table.
    pub routing_table: usize,
    /// Keys this node provides.
    pub provided: usize,
    /// Provided keys that no other peer stores a record of yet.
    pub unannounced: usize,
    /// Progress of announcing the provided keys.
    pub sweep: SweepStatus,
    /// Records stored for other peers.
    pub records: usize,
    /// Lookups in flight.
    pub lookups: usize,
    /// Callers that wait for a lookup.
    pub waiting: usize,
}

/// A command of the handle to the driver.
pub enum Command {
    /// Provide a key.
    Provide {
        /// The key.
        key: Key,
        /// How long it is provided.
        class: ProvideClass,
        /// Gets the progress of the announcement.
        answer: oneshot::Sender<Result<AnnounceStatus, ProvideError>>,
    },
    /// Stop providing a key.
    StopProviding {
        /// The key.
        key: Key,
        /// Gets whether the key was provided.
        answer: oneshot::Sender<bool>,
    },
    /// Find providers of a key.
    Find {
        /// The key.
        key: Key,
        /// Maximum number of providers.
        limit: usize,
        /// Gets the providers.
        answer: oneshot::Sender<Result<Vec<PeerId>, FindError>>,
    },
    /// Return the status.
    Status {
        /// Gets the status.
        answer: oneshot::Sender<Status>,
    },
}

/// Handle for requests to the directory. Cheap to clone.
#[derive(Clone)]
pub struct DhtHandle {
    commands: mpsc::Sender<Command>,
    /// The keys that the last list has added.
    listed: Arc<Mutex<HashMap<Key, ProvideClass>>>,
    metrics: DhtMetrics,
}

/// Creates the handle and the receiver of its commands. `queue` is the number of commands that may
/// wait.
pub fn channel(queue: usize, metrics: &DhtMetrics) -> (DhtHandle, mpsc::Receiver<Command>) {
    let (commands, receiver) = mpsc::channel(queue);
    (DhtHandle { commands, listed: Arc::default(), metrics: metrics.clone() }, receiver)
}

impl DhtHandle {
    /// Provides a key until [`Self::stop_providing`], or changes its class. This node answers for it
    /// at once, and announces it to other peers. Returns whether it is announced already.
    ///
    /// # Errors
    /// [`ProvideError::Full`] at the limit of the class, `Busy` if too many requests are pending.
    pub async fn provide(
        &self,
        key: Key,
        class: ProvideClass,
    ) -> Result<AnnounceStatus, ProvideError> {
        let (answer, receiver) = oneshot::channel();
        self.send(Command::Provide { key, class, answer }, ProvideError::Busy)?;
        receiver.await.map_err(|_| Closed)?
    }

    /// Stops providing a key: this node no longer answers for it or reprovides it. Records on other
    /// peers remain until they expire. Returns whether the key was provided.
    pub async fn stop_providing(&self, key: Key) -> Result<bool, ProvideError> {
        let (answer, receiver) = oneshot::channel();
        self.send(Command::StopProviding { key, answer }, ProvideError::Busy)?;
        Ok(receiver.await.map_err(|_| Closed)?)
    }

    /// Provides the keys of `list` in its order, and stops providing the others of the previous list.
    /// The difference is found in the caller's task, so a long list does not stall the overlay.
    ///
    /// # Errors
    /// The first of [`Self::provide`]. The next call continues there.
    pub async fn provide_list(
        &self,
        mut list: Vec<(Key, ProvideClass)>,
    ) -> Result<(), ProvideError> {
        let mut listed = self.listed.lock().await;
        let wanted: HashMap<Key, ProvideClass> = list.iter().copied().collect();
        let unwanted = listed.iter().filter(|(key, class)| wanted.get(key) != Some(class));
        let unwanted: Vec<Key> = unwanted.map(|(key, _)| *key).collect();
        for keys in unwanted.chunks(LIST_COMMANDS) {
            let results = join_all(keys.iter().map(|key| self.stop_providing(*key))).await;
            let stopped = keys.iter().zip(&results).filter(|(_, result)| result.is_ok());
            stopped.for_each(|(key, _)| _ = listed.remove(key));
            results.into_iter().try_for_each(|result| result.map(drop))?;
        }
        list.retain(|(key, _)| !listed.contains_key(key));
        for keys in list.chunks(LIST_COMMANDS) {
            // Before the commands are sent, since they take effect even if this call is cancelled.
            listed.extend(keys.iter().copied());
            let results =
                join_all(keys.iter().map(|(key, class)| self.provide(*key, *class))).await;
            let failed = keys.iter().zip(&results).filter(|(_, result)| result.is_err());
            failed.for_each(|((key, _), _)| _ = listed.remove(key));
            results.into_iter().try_for_each(|result| result.map(drop))?;
        }
        Ok(())
    }

    /// Finds up to `limit` providers (at least 1, at most `dht.max_providers`), including this node
    /// if it is one. Returns as soon as enough are known, and an empty list if the lookup ended
    /// without any. Recent results come from the cache, for `dht.cache_found` or, if empty, for
    /// `dht.cache_nothing`.
    ///
    /// # Errors
    /// [`FindError::Timeout`] and [`FindError::Unanswered`] if no provider was found but unqueried
    /// peers may know some; `Busy` if `dht.max_waiting` callers wait.
    pub async fn find_providers(&self, key: Key, limit: usize) -> Result<Vec<PeerId>, FindError> {
        let (answer, receiver) = oneshot::channel();
        self.send(Command::Find { key, limit, answer }, FindError::Busy)?;
        receiver.await.map_err(|_| Closed)?
    }

    /// Status of the directory.
    pub async fn status(&self) -> Result<Status, StatusError> {
        let (answer, receiver) = oneshot::channel();
        self.send(Command::Status { answer }, StatusError::Busy)?;
        Ok(receiver.await.map_err(|_| Closed)?)
    }

    fn send<E: From<Closed>>(&self, command: Command, busy: E) -> Result<(), E> {
        self.commands.try_send(command).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                self.metrics.commands_refused.with_label_values(&["dht"]).inc();
                busy
            }
            mpsc::error::TrySendError::Closed(_) => Closed.into(),
        })
    }
}
