//! Owns the lock of a store's folder: checks the disk, has the index loaded once it works, and reports its faults.

use crate::{
    BlobStore, FolderLock, OpenStoreError,
    blob_dir::BlobDir,
    disk::{Access, Fault, is_shortage},
    sync::lock,
};
use nsn_base::{Problems, clock::tick};
use std::{
    convert::Infallible,
    future::pending,
    io,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// The unit in which operations age, and the shortest pause between two checks.
const TICK: Duration = Duration::from_secs(1);

/// Further pause between two checks, unless an operation fails.
const CHECK_PAUSE: Duration = Duration::from_secs(4);

/// Pause after an index could not be loaded.
const LOAD_PAUSE: Duration = Duration::from_secs(30);

/// How a store reports a fault of its disk.
pub(crate) struct Report {
    pub(crate) kind: &'static str,
    /// What does not work.
    pub(crate) effect: String,
}

/// Watches the disk of a store.
pub(crate) struct DiskWatch<'a> {
    files: &'a BlobStore,
    problems: &'a Problems,
    /// Returns `None` for a fault that the store reports itself.
    describe: fn(&Path, &Fault) -> Option<Report>,
    state: Mutex<WatchState>,
    /// Signals that the index can be loaded.
    opened: Notify,
}

#[derive(Default)]
struct WatchState {
    /// `None` while the disk has failed, so that it can be unmounted.
    folder_lock: Option<FolderLock>,
    load_fault: Option<Fault>,
    /// Kind of the problem that was reported.
    reported: Option<&'static str>,
}

impl<'a> DiskWatch<'a> {
    pub(crate) fn new(
        files: &'a BlobStore,
        problems: &'a Problems,
        describe: fn(&Path, &Fault) -> Option<Report>,
    ) -> Self {
        files.set_indexing(true);
        Self { files, problems, describe, state: Mutex::default(), opened: Notify::new() }
    }

    /// Returns only if the first check finds the folder in use, or unreadable although the store `is_required`.
    pub(crate) async fn run<F>(
        self,
        is_required: bool,
        load_index: impl Fn() -> F,
    ) -> OpenStoreError
    where
        F: Future<Output = Result<(), OpenStoreError>>,
    {
        tokio::select! {
            error = self.check_periodically(is_required) => error,
            never = self.load(load_index) => match never {},
            never = self.tick() => match never {},
        }
    }

    async fn tick(&self) -> Infallible {
        loop {
            tick(TICK).await;
            self.files.health().tick();
            self.report();
        }
    }

    async fn load<F>(&self, load_index: impl Fn() -> F) -> Infallible
    where
        F: Future<Output = Result<(), OpenStoreError>>,
    {
        self.opened.notified().await;
        while let Err(error) = load_index().await {
            lock(&self.state).load_fault = Some(Fault::Unwritable(cause(&error)));
            sleep(LOAD_PAUSE).await;
        }

        lock(&self.state).load_fault = None;
        pending().await
    }

    async fn check_periodically(&self, is_required: bool) -> OpenStoreError {
        let health = self.files.health();
        let mut is_first = true;
        let mut is_thorough = false;
        loop {
            let checked = self.check(is_thorough).await;
            let is_inconclusive = checked.as_ref().is_err_and(CheckError::is_shortage);
            let fault = checked.as_ref().err().map(CheckError::fault);
            let is_unusable = is_required && matches!(fault, Some(Fault::Unreadable(_)));
            match checked {
                Err(CheckError::Lock(error @ OpenStoreError::InUse { .. })) if is_first => {
                    return error;
                }
                Err(CheckError::Read(error)) if is_first && is_unusable => {
                    return self.files.unusable(error);
                }
                _ => is_first = false,
            }

            let has_failed = fault.as_ref().is_some_and(Fault::prevents_writes);
            if !is_inconclusive {
                self.apply(fault).await;
            }

            sleep(TICK).await;
            is_thorough =
                timeout(CHECK_PAUSE, health.suspected.notified()).await.is_ok() || has_failed;
        }
    }

    /// Checks the disk, and locks the folder. Only a thorough check wakes a disk that has spun down.
    async fn check(&self, is_thorough: bool) -> Result<(), CheckError> {
        let read = self.beside_queue(Access::Read, move |folder| folder.check_reads(is_thorough));
        read.await.flatten().map_err(CheckError::Read)?;

        if lock(&self.state).folder_lock.is_none() {
            let locked = self.beside_queue(Access::Write, BlobDir::adopt).await;
            let locked = locked.map_err(CheckError::Write)?.map_err(CheckError::Lock)?;
            lock(&self.state).folder_lock = Some(locked);
        }

        let written =
            self.beside_queue(Access::Write, move |folder| folder.check_writes(is_thorough));
        written.await.flatten().map_err(CheckError::Write)
    }

    async fn apply(&self, fault: Option<Fault>) {
        let has_failed = fault.as_ref().is_some_and(Fault::prevents_writes);
        self.files.health().update(|condition| condition.checked = fault);
        self.report();

        if self.files.folder().is_identified() {
            self.opened.notify_one();
        }
        if has_failed {
            self.files.close_files();
            let folder_lock = lock(&self.state).folder_lock.take();
            let _ = self.beside_queue(Access::Write, move |_| drop(folder_lock)).await;
        }
    }

    /// Runs an operation also while others are refused.
    async fn beside_queue<T: Send + 'static>(
        &self,
        access: Access,
        work: impl FnOnce(&BlobDir) -> T + Send + 'static,
    ) -> io::Result<T> {
        let folder = Arc::clone(self.files.folder());
        Ok(spawn_blocking(self.files.health().track(access, move || work(&folder))).await?)
    }

    fn report(&self) {
        let mut state = lock(&self.state);
        let fault = self.files.health().fault().or_else(|| state.load_fault.clone());
        let report = fault.as_ref().and_then(|fault| (self.describe)(self.files.root(), fault));

        let kind = report.as_ref().map(|report| report.kind);
        if let Some(solved) = state.reported.filter(|reported| Some(*reported) != kind) {
            self.problems.clear(solved);
        }
        state.reported = kind;

        if let Some((Report { kind, effect }, fault)) = report.zip(fault) {
            self.problems.report(kind, format!("{effect}: {fault}"), self.cure(&fault));
        }
    }

    fn cure(&self, fault: &Fault) -> String {
        match fault {
            Fault::Missing => format!(
                "mount the disk; the node then uses it without a restart. To do without that disk, create the \
                 folder and delete {}",
                self.files.folder().mount_marker().display()
            ),
            Fault::Replaced => "wait until the shard service has started anew".to_owned(),
            Fault::Full(_) => "free some space".to_owned(),
            _ => "check the folder's permissions and the disk (`dmesg`); the node uses it again as soon as it works"
                .to_owned(),
        }
    }
}

impl Drop for DiskWatch<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        if let Some(kind) = state.reported {
            self.problems.clear(kind);
        }
        // Otherwise it is released right here, so that the next service finds the folder free.
        if self.files.health().is_waited_for() {
            self.files.folder().closer.close(state.folder_lock.take());
        }
    }
}

/// The step at which a check has failed.
enum CheckError {
    Read(io::Error),
    Lock(OpenStoreError),
    Write(io::Error),
}

impl CheckError {
    fn is_shortage(&self) -> bool {
        match self {
            Self::Read(source)
            | Self::Write(source)
            | Self::Lock(OpenStoreError::Unusable { source, .. }) => is_shortage(source),
            Self::Lock(_) => false,
        }
    }

    fn fault(&self) -> Fault {
        match self {
            Self::Read(error) => {
                Fault::of(error).cloned().unwrap_or_else(|| Fault::Unreadable(error.to_string()))
            }
            Self::Lock(error) => Fault::Unwritable(cause(error)),
            Self::Write(error) => match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                    Fault::Full(error.to_string())
                }
                _ => Fault::Unwritable(error.to_string()),
            },
        }
    }
}

/// An error without the advice that a report gives itself.
fn cause(error: &OpenStoreError) -> String {
    match error {
        OpenStoreError::Unusable { source, .. } => source.to_string(),
        other => other.to_string(),
    }
}
