//! Runs publications: a few at a time, while others wait for their turn.

use crate::{
    content::{
        Progress,
        publish::{self, PublishError, Published},
    },
    store::{DiskExecutor, Origin},
};
use futures::future::BoxFuture;
use std::sync::{Arc, OnceLock};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

/// Maximum number of publications that wait, of less than 1 KiB each.
const MAX_WAITING: usize = 1024;

/// Accepts publications. Clones share the queue.
#[derive(Clone)]
pub(crate) struct PublishQueue {
    jobs: mpsc::Sender<PublishJob>,
    slots: Arc<Semaphore>,
}

/// Counts the uploads that have begun and are not stored yet; `None` if that is unknown.
pub type UploadCounter = Box<dyn Fn() -> BoxFuture<'static, Option<usize>> + Send + Sync>;

/// The files on their way into the origin, which a leaving node has to wait for.
pub(crate) struct Intake {
    publishes: PublishQueue,
    pub(crate) uploads: OnceLock<UploadCounter>,
}

impl Intake {
    pub(crate) fn new(publishes: PublishQueue) -> Self {
        Self { publishes, uploads: OnceLock::new() }
    }

    /// The number of unfinished uploads and publications; `None` if that is unknown.
    pub(crate) async fn count(&self) -> Option<usize> {
        let uploads = match self.uploads.get() {
            Some(count) => count().await?,
            None => 0,
        };
        let PublishQueue { jobs, slots } = &self.publishes;
        Some(uploads + jobs.max_capacity().saturating_sub(slots.available_permits()))
    }
}

/// A request to publish a file.
pub(crate) struct PublishJob {
    request: publish::PublishRequest,
    progress: watch::Sender<Progress>,
    reply: oneshot::Sender<Result<Published, PublishError>>,
    _slot: OwnedSemaphorePermit,
}

/// A queue for `parallel` running publications and those that wait.
pub(crate) fn queue(parallel: usize) -> (PublishQueue, mpsc::Receiver<PublishJob>) {
    let slots = parallel.saturating_add(MAX_WAITING).min(Semaphore::MAX_PERMITS);
    let (jobs, receiver) = mpsc::channel(slots);
    (PublishQueue { jobs, slots: Arc::new(Semaphore::new(slots)) }, receiver)
}

impl PublishQueue {
    /// Publishes a file when it is its turn. Continues if the caller is cancelled.
    pub(crate) async fn publish(
        &self,
        request: publish::PublishRequest,
        progress: watch::Sender<Progress>,
    ) -> Result<Published, PublishError> {
        let slot = Arc::clone(&self.slots).try_acquire_owned().map_err(|_| PublishError::Busy)?;
        let (reply, answer) = oneshot::channel();
        let job = PublishJob { request, progress, reply, _slot: slot };
        // Each job in the channel has a slot, so it is never full.
        self.jobs.try_send(job).map_err(|_| PublishError::Stopped)?;
        answer.await.unwrap_or(Err(PublishError::Stopped))
    }
}

/// Publishes files, up to `publishes` at a time.
#[derive(Clone)]
pub(crate) struct Publisher {
    pub(crate) origin: Arc<Origin>,
    pub(crate) disk: DiskExecutor,
    /// Signals a publication to the announcer.
    pub(crate) published: Arc<Notify>,
    pub(crate) config: publish::Config,
}

impl Publisher {
    /// Runs until `stop`. Publishing in progress is then aborted; the next start removes what it has
    /// stored, and the caller has to repeat it.
    pub(crate) async fn run(self, mut queue: mpsc::Receiver<PublishJob>, stop: CancellationToken) {
        let turns = Arc::new(Semaphore::new(self.config.publishes));
        let mut running = JoinSet::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(job) = queue.recv() => {
                    running.spawn(self.clone().publish(job, Arc::clone(&turns)));
                }
                // The panic hook reports a panic, and the caller receives an error.
                Some(_) = running.join_next(), if !running.is_empty() => {}
            }
        }
        running.shutdown().await;
    }

    async fn publish(self, job: PublishJob, turns: Arc<Semaphore>) {
        let PublishJob { request, progress, reply, _slot } = job;
        let cancel = request.cancel.clone();
        let turn = async {
            self.origin.indexed().await;
            turns.acquire().await
        };
        let result = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(PublishError::Cancelled),
            turn = turn => turn.map_err(|_| PublishError::Stopped),
        };
        let result = match result {
            Ok(_turn) => self.store(request, &progress).await,
            Err(error) => Err(error),
        };
        // The content is published even if the caller has gone.
        let _ = reply.send(result);
    }

    async fn store(
        &self,
        request: publish::PublishRequest,
        progress: &watch::Sender<Progress>,
    ) -> Result<Published, PublishError> {
        let (published, _) =
            publish::publish(request, &self.config, &self.origin, &self.disk, progress).await?;
        tracing::debug!(
            target: "nsn::shards", content = %published.content_id, bytes = published.total_len,
            "content stored"
        );
        self.published.notify_one();
        Ok(published)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Metrics,
        store::{self, BlobStore},
    };
    use std::fs;

    #[tokio::test]
    async fn waiting_publication_can_be_cancelled() {
        let root = tempfile::tempdir().unwrap();
        let metrics = Metrics::unregistered();
        let disk = DiskExecutor::new(4, metrics.store.clone());
        let store = store::Config::default();
        let files = BlobStore::new(root.path().join("shards"), &store, disk.clone());
        let origin = Arc::new(Origin::new(files, &store));
        let _lock = origin.lock().await.unwrap();
        origin.load_index().await.unwrap();
        let config = publish::Config { publishes: 1, ..publish::Config::default() };
        let publisher =
            Publisher { origin: Arc::clone(&origin), disk, published: Arc::default(), config };
        let (queue, jobs) = queue(1);
        let stop = CancellationToken::new();
        let requests: Vec<_> = (0..20)
            .map(|n| {
                let path = root.path().join(n.to_string());
                fs::write(&path, n.to_string()).unwrap();
                publish::PublishRequest::new(path)
            })
            .collect();
        requests[7].cancel.cancel();
        let progress = || watch::Sender::new(Progress::START);
        let published: Vec<_> =
            requests.into_iter().map(|request| queue.publish(request, progress())).collect();
        let published = futures::future::join_all(published);
        let (published, ()) = tokio::join!(
            async {
                let published = published.await;
                stop.cancel();
                published
            },
            publisher.run(jobs, stop.clone()),
        );
        for (n, published) in published.into_iter().enumerate() {
            assert_eq!(n == 7, matches!(published, Err(PublishError::Cancelled)), "{published:?}");
        }
        assert_eq!(origin.contents().len(), 19);
        let request = publish::PublishRequest::new(root.path().join("0"));
        let stopped = queue.publish(request, progress()).await;
        assert!(matches!(stopped, Err(PublishError::Stopped)));
    }
}
