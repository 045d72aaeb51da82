//! Reads the files of the deny list, and finds the shards of denied contents.

use super::{
    DenyList, DenyStatus, LocalManifests,
    file::{Entries, ListFile},
    rules::Rules,
};
use crate::{
    cache::Cache,
    content::{ContentId, Manifest},
    fill::{Fills, PrefetchResult},
    overlay::Overlay,
    store::{Origin, films::Films},
    stores::Stores,
};
use futures::{StreamExt, stream};
use std::{
    collections::HashSet,
    future::pending,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Interval at which the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 10_000 });

/// Longest pause until manifests that were not found are searched again. It begins with
/// [`CHECK_INTERVAL`] and doubles, since a node that has just started finds nothing yet.
const MAX_SEARCH_PAUSE: Duration = Duration::from_secs(600);

/// Maximum time to fetch a manifest, and number of manifests that are fetched at a time: an account
/// may have registered thousands of contents.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
const PARALLEL: usize = 4;

/// Manifests that are searched before new entries of the files get their turn.
const BATCH: usize = 16;

/// Kind of the problem for a file that cannot be used, or has invalid lines.
const PROBLEM: &str = "deny_list";

/// Keeps the deny list up to date.
pub(crate) struct DenyRunner {
    pub(crate) list: DenyList,
    pub(crate) origin: Option<Arc<Origin>>,
    /// The relay's cache and fills.
    pub(crate) relay: Option<(Arc<Cache>, Fills)>,
    pub(crate) films: Arc<Films>,
    pub(crate) overlay: Option<Arc<dyn Overlay>>,
}

impl DenyList {
    /// Opens the files of the deny list: the node's `own` one, and another one from the settings. Copies of both
    /// are beside the own one. Puts the list into effect, and returns whether there is a file.
    pub(crate) async fn open(
        &self,
        own: Option<PathBuf>,
        other: Option<PathBuf>,
        local: LocalManifests<'_>,
    ) -> bool {
        let copy = |name| own.as_ref().map(|own| own.with_file_name(name));
        let paths = [(own.clone(), copy("denied.last")), (other, copy("deny_list.last"))];
        let open = |(path, copy): (Option<PathBuf>, _)| {
            Some(ListFile::new(path?, copy, |address| self.account(address)))
        };

        let mut files = self.0.files.lock().await;
        *files = paths.into_iter().filter_map(open).collect();
        self.load(&mut files);
        self.apply(&files, local).await;
        !files.is_empty()
    }

    /// Puts the changes of the files into effect.
    pub(super) async fn reload(&self, local: LocalManifests<'_>) {
        let mut files = self.0.files.lock().await;
        if self.load(&mut files) {
            self.apply(&files, local).await;
        }
    }

    /// Reads the files that have changed, and returns whether there were any.
    fn load(&self, files: &mut [ListFile]) -> bool {
        let mut has_changed = false;
        for file in &mut *files {
            has_changed |= file.load(|address| self.account(address));
        }
        let faults: Vec<_> = files.iter().filter_map(|file| file.fault.as_deref()).collect();
        match faults.is_empty() {
            true => self.0.problems.clear(PROBLEM),
            false => self.0.problems.report(
                PROBLEM,
                faults.join("; "),
                "correct the file; its valid lines are in effect, or those of its last usable version",
            ),
        }
        has_changed
    }

    /// Denies what any of the files denies. The manifests of new entries are saved first, since a storage node deletes
    /// a denied content at once.
    async fn apply(&self, files: &[ListFile], local: LocalManifests<'_>) {
        let mut entries = Entries::default();
        for file in files {
            entries.contents.extend(&file.entries.contents);
            entries.accounts.extend(&file.entries.accounts);
        }

        for &id in &entries.contents {
            let is_new = !self.rules().against(id).is_denied;
            if is_new {
                self.save_local(id, local).await;
            }
        }
        self.change(|rules| rules.set_entries(entries));
        let DenyStatus { contents, accounts, .. } = self.status();
        tracing::info!(target: "nsn::shards", contents, accounts, "deny list read");
    }

    /// Denies the shards of the contents whose manifests are stored here. The start waits for this, which costs a seek
    /// or two for each denied content while the indexes load.
    pub(crate) async fn load_stored(&self, stores: Stores<'_>) {
        for id in self.unresolved() {
            let manifest = match self.saved_manifest(id).await {
                Some(manifest) => Some(manifest),
                None => stores.manifest_unless_slow(id).await,
            };
            if let Some(manifest) = manifest {
                self.change(|rules| rules.resolve(id, &manifest));
            }
        }
    }
}

impl DenyRunner {
    /// Runs until `stop`. To search manifests that no node has takes hours if there are thousands. So
    /// meanwhile the files are read, and new entries whose manifests are stored here have their effect
    /// at once.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let missing = Notify::new();
        let reading = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                let local = LocalManifests { stores: self.stores(), films: &self.films };
                self.list.reload(local).await;
            }
        };
        let resolving = async {
            let mut changes = self.list.changes();
            let mut uploads = self.list.uploads().clone();
            let mut known = HashSet::new();
            loop {
                self.list.change(|rules| rules.prune(&uploads.borrow()));
                let mut unresolved = self.list.unresolved();
                let tried = std::mem::replace(&mut known, unresolved.iter().copied().collect());
                unresolved.retain(|id| !tried.contains(id));

                for id in unresolved {
                    match self.stored_manifest(id).await {
                        Some(manifest) => {
                            self.list.resolve(id, &manifest).await;
                            known.remove(&id);
                        }
                        None => missing.notify_one(),
                    }
                }
                tokio::select! {
                    _ = changes.changed() => {}
                    Ok(()) = uploads.changed() => self.list.change(Rules::on_uploads_changed),
                }
            }
        };
        let searching = async {
            let mut pause = CHECK_INTERVAL;
            loop {
                pause = match timeout(pause, missing.notified()).await {
                    Ok(()) => CHECK_INTERVAL,
                    Err(_) => pause.saturating_mul(2).min(MAX_SEARCH_PAUSE),
                };
                self.search_missing().await;
            }
        };
        let following = async {
            match &self.list.0.catalogue {
                Some(chain) => {
                    let publishers =
                        self.list.follow_publishers(chain.index(), &self.list.0.problems);
                    tokio::join!(publishers, self.list.follow_takedowns(&**chain));
                }
                None => pending().await,
            }
        };
        tokio::select! {
            () = reading => {}
            () = resolving => {}
            () = searching => {}
            () = following => {}
            () = stop.cancelled() => {}
        }
    }

    /// Denies the shards of the contents whose manifests were not stored here, as far as another node has them.
    async fn search_missing(&self) {
        let mut searched = HashSet::new();
        loop {
            let mut next = self.list.unresolved();
            next.retain(|id| !searched.contains(id));
            next.truncate(BATCH);
            if next.is_empty() {
                return;
            }
            searched.extend(next.iter().copied());
            stream::iter(next).for_each_concurrent(PARALLEL, |id| self.search(id)).await;
        }
    }

    async fn search(&self, id: ContentId) {
        match self.manifest(id).await {
            Some(manifest) => self.list.resolve(id, &manifest).await,
            None => self.list.change(|rules| rules.count_failed_search(id)),
        }
    }

    fn stores(&self) -> Stores<'_> {
        let cache = self.relay.as_ref().map(|(cache, _)| &**cache);
        Stores { origin: self.origin.as_deref(), cache }
    }

    async fn stored_manifest(&self, id: ContentId) -> Option<Manifest> {
        if let Some(manifest) = self.list.saved_manifest(id).await {
            return Some(manifest);
        }
        match self.stores().manifest(id).await {
            Some(manifest) => Some(manifest),
            None => self.list.barred_manifest(id).await,
        }
    }

    /// The manifest of a content: from this node's stores, or from another node.
    async fn manifest(&self, id: ContentId) -> Option<Manifest> {
        if let Some(manifest) = self.stored_manifest(id).await {
            return Some(manifest);
        }
        if let Some(overlay) = &self.overlay
            && let Some(manifest) = self.list.fetch_barred(overlay, id).await
        {
            return Some(manifest);
        }
        let (_, fills) = self.relay.as_ref()?;
        let reader = match fills.prefetch(id.into(), Instant::now()) {
            PrefetchResult::Started(reader) | PrefetchResult::Joined(reader) => reader,
            PrefetchResult::LimitReached | PrefetchResult::Absent => return None,
        };
        let whole = timeout(FETCH_TIMEOUT, reader.wait_complete()).await.ok()?.ok()?;
        Manifest::decode(whole.bytes()).ok()
    }
}
