//! Publishes a file of the inbox: stores it, provides it in the directory and announces it.
//!
//! The shard service limits the running and the waiting publications, so the list of jobs here is
//! as short.

pub(crate) mod announcer;

use std::{
    collections::{HashMap, hash_map::Entry},
    fs, io,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::BoxFuture;
use nsn_base::sync::lock;
use nsn_primitives::{
    api::PublishResult,
    inbox::{self, Inbox},
};
use nsn_relay::{
    ContentId, Progress, Relay,
    content::publish::{PublishError, PublishRequest, Published},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::publish::announcer::Announcer;
use nsn_overlay::extension::ServiceSlot;

/// Interval at which the inbox is searched for files of killed commands.
const CLEAN_EVERY: Duration = Duration::from_secs(60);

/// Why a file was not published.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The shard service is off or restarting.
    #[error(
        "the origin is not running: start the node with --super-node (if it was, the shard service is restarting; see the log)"
    )]
    NotRunning,
    /// The node is being unbound.
    #[error(
        "this node is leaving its network, and takes no new films: publish on another one, or run `nsn-node relay stay` on this one"
    )]
    Leaving,
    /// The same file is being published.
    #[error("{0:?} is being published already")]
    Running(String),
    /// The file cannot be published.
    #[error(transparent)]
    Inbox(#[from] inbox::Error),
    /// The file could not be stored.
    #[error("publishing {name:?} failed: {source}")]
    Store {
        /// Name of the file.
        name: String,
        /// The cause.
        source: PublishError,
    },
    /// The publication was aborted because the node is shutting down.
    #[error("the node is shutting down; publish the file again when it is back")]
    Stopped,
}

/// Publishes files of the inbox.
#[derive(Clone)]
pub(crate) struct Publisher {
    inbox: Inbox,
    /// Folder with the pictures of films that have no poster.
    pictures: PathBuf,
    relay: ServiceSlot<Relay>,
    announcer: Announcer,
    runtime: tokio::runtime::Handle,
    is_temporary: bool,
    jobs: Jobs,
}

impl Publisher {
    /// Creates a publisher whose work runs on `runtime`, that of the off-chain services.
    /// `is_temporary`: whether the node's data is deleted when it stops.
    pub(crate) fn new(
        inbox: Inbox,
        pictures: PathBuf,
        relay: ServiceSlot<Relay>,
        announcer: Announcer,
        runtime: tokio::runtime::Handle,
        is_temporary: bool,
    ) -> Self {
        Self { inbox, pictures, relay, announcer, runtime, is_temporary, jobs: Jobs::default() }
    }

    /// The folder that files are published from.
    pub(crate) fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Removes what killed commands leave in the inbox, now and every minute until `stop`.
    pub(crate) async fn clean_inbox(self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let publisher = self.clone();
            // Deleting a large file takes seconds. The panic hook has reported a panic.
            let _ = tokio::task::spawn_blocking(move || {
                let is_published = |name: &str| lock(&publisher.jobs.0).contains_key(name);
                publisher.inbox.remove_leftovers(is_published);
            })
            .await;
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(CLEAN_EVERY) => {}
            }
        }
    }

    /// Progress of the publication of `name`, if it is running or waiting.
    pub(crate) fn progress(&self, name: &str) -> Option<Progress> {
        lock(&self.jobs.0).get(name).map(|job| *job.progress.borrow())
    }

    /// Publishes the file `name` of the inbox. The publication continues on the services' threads
    /// if the caller drops this future.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub(crate) async fn publish(
        &self,
        name: &str,
        media_type: Option<String>,
    ) -> Result<PublishResult, Error> {
        let relay = self.relay.current().ok_or(Error::NotRunning)?;
        if relay.is_leaving().await {
            return Err(Error::Leaving);
        }
        let path = self.inbox.find(name)?;
        let (sender, progress) = watch::channel(Progress::START);
        let job = self.jobs.add(name, progress)?;
        let request =
            PublishRequest { media_type, cancel: job.cancel.clone(), ..PublishRequest::new(path) };
        let (announcer, is_temporary) = (self.announcer.clone(), self.is_temporary);
        let name = name.to_owned();
        let task = self.runtime.spawn(async move {
            let published = relay.publish(request, sender).await;
            job.ended.send_replace(Some(matches!(published, Err(PublishError::Cancelled))));
            let published =
                published.map_err(|source| Error::Store { name: name.clone(), source })?;
            let (id, total_len, shards) =
                (published.content_id, published.total_len, published.shards);
            let announced = announcer.announce_new(id, total_len, shards).await;
            tracing::info!(
                target: "nsn::services",
                file = ?name,
                content = %published.content_id,
                bytes = published.total_len,
                shards = published.shards,
                "content published"
            );
            Ok(PublishResult {
                content_id: published.content_id.to_string(),
                media_type: published.media_type,
                total_len: published.total_len,
                shards: published.shards,
                announced,
                known_as: published.known_as,
                temporary: is_temporary,
            })
        });
        task.await.unwrap_or(Err(Error::Stopped))
    }

    /// Cancels the publication of `name` and waits until its file is no longer read. Returns false
    /// if nothing of this name was being published, or if it was complete before it could be
    /// cancelled.
    pub(crate) async fn cancel(&self, name: &str) -> bool {
        let Some((cancel, mut ended)) =
            lock(&self.jobs.0).get(name).map(|job| (job.cancel.clone(), job.ended.clone()))
        else {
            return false;
        };
        cancel.cancel();
        match ended.wait_for(Option::is_some).await {
            Ok(cancelled) => *cancelled == Some(true),
            // The publication was aborted.
            Err(_) => true,
        }
    }

    /// The file with the picture of a content, which need not exist.
    pub(crate) fn picture(&self, content: ContentId) -> PathBuf {
        self.pictures.join(format!("{content}.jpg"))
    }

    /// Stores the picture that this node's pages show for a content without a poster.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) async fn set_picture(&self, content: ContentId, jpeg: &[u8]) -> io::Result<()> {
        tokio::fs::create_dir_all(&self.pictures).await?;
        tokio::fs::write(self.picture(content), jpeg).await
    }

    /// Stops announcing a content that was deleted, and deletes its picture.
    pub(crate) fn forget(&self, content: ContentId) {
        // Most contents have none.
        let _ = fs::remove_file(self.picture(content));
        self.announcer.forget(content);
    }
}

impl nsn_upload::SuperNode for Publisher {
    fn relay(&self) -> Option<Relay> {
        self.relay.current()
    }

    fn keep_picture(&self, id: ContentId, jpeg: Vec<u8>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.set_picture(id, &jpeg).await {
                tracing::warn!(target: "nsn::upload", %error, "cannot save the picture of a film");
            }
        })
    }

    fn announce(&self, film: Published) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.announcer.announce_new(film.content_id, film.total_len, film.shards).await;
        })
    }

    fn on_removed(&self, id: ContentId) {
        self.forget(id);
    }
}

/// A running or waiting publication.
struct Job {
    progress: watch::Receiver<Progress>,
    cancel: CancellationToken,
    /// Whether the publication was cancelled; `None` until it ends.
    ended: watch::Receiver<Option<bool>>,
}

/// The publications by the name of their file.
#[derive(Clone, Default)]
struct Jobs(Arc<Mutex<HashMap<String, Job>>>);

impl Jobs {
    /// Adds a publication, until the guard is dropped.
    fn add(&self, name: &str, progress: watch::Receiver<Progress>) -> Result<JobGuard, Error> {
        let (cancel, ended) = (CancellationToken::new(), watch::Sender::new(None));
        match lock(&self.0).entry(name.to_owned()) {
            Entry::Occupied(_) => return Err(Error::Running(name.to_owned())),
            Entry::Vacant(entry) => {
                entry.insert(Job { progress, cancel: cancel.clone(), ended: ended.subscribe() })
            }
        };
        Ok(JobGuard { jobs: self.clone(), name: name.to_owned(), cancel, ended })
    }
}

/// Removes a publication from the list when it is dropped.
struct JobGuard {
    jobs: Jobs,
    name: String,
    cancel: CancellationToken,
    ended: watch::Sender<Option<bool>>,
}

impl Drop for JobGuard {
    fn drop(&mut self) {
        lock(&self.jobs.0).remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use prometheus_endpoint::Registry;

    use super::{announcer::Metrics, *};

    fn publisher() -> Publisher {
        let metrics = Metrics::register(&Registry::new()).unwrap();
        let announcer = Announcer::new(
            ServiceSlot::empty(),
            metrics,
            nsn_p2p::PeerId::random(),
            crate::directory::announcements::Announcements::default(),
        );
        let runtime = tokio::runtime::Handle::current();
        Publisher::new(
            Inbox::at("inbox".into()),
            "pictures".into(),
            ServiceSlot::empty(),
            announcer,
            runtime,
            false,
        )
    }

    #[tokio::test]
    async fn name_is_published_once_at_a_time() {
        let publisher = publisher();
        let (_sender, progress) = watch::channel(Progress::START);
        let job = publisher.jobs.add("a", progress.clone()).unwrap();
        assert!(matches!(publisher.jobs.add("a", progress.clone()), Err(Error::Running(_))));
        assert_eq!(publisher.progress("a"), Some(Progress::START));
        drop(job);
        assert_eq!(publisher.progress("a"), None);
        assert!(publisher.jobs.add("a", progress).is_ok());
    }

    #[tokio::test]
    async fn cancelling_waits_for_the_end() {
        let publisher = publisher();
        assert!(!publisher.cancel("a").await, "nothing to cancel");
        let (_sender, progress) = watch::channel(Progress::START);
        for (end, cancelled) in [(Some(true), true), (Some(false), false), (None, true)] {
            let job = publisher.jobs.add("a", progress.clone()).unwrap();
            let mut cancelling = Box::pin(publisher.cancel("a"));
            assert_eq!(cancelling.as_mut().now_or_never(), None, "still reading the file");
            tokio::time::timeout(Duration::from_secs(60), job.cancel.cancelled()).await.unwrap();
            if end.is_some() {
                job.ended.send_replace(end);
            }
            drop(job);
            assert_eq!(cancelling.await, cancelled);
        }
    }
}
