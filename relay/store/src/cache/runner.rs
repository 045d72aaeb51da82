//! Background maintenance of the cache.

use super::{Cache, Config, memory::MemoryEntry};
use crate::{check_schedule::CheckSchedule, content::BlobId, sync::lock};
use std::sync::Arc;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Scrubs the cache, adjusts its capacity, saves snapshots, and promotes blobs from memory to disk.
/// A single task that holds one blob at a time, 16 MiB at most.
pub struct Runner {
    cache: Arc<Cache>,
    config: Config,
}

impl Runner {
    /// The maintenance of `cache`.
    pub fn new(cache: Arc<Cache>, config: &Config) -> Self {
        Self { cache, config: config.clone() }
    }

    /// Runs from when the index is complete until `stop`, and then saves a last snapshot.
    pub async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.cache.indexed()).await;
        if !self.cache.is_indexed() {
            return;
        }

        let promotions = lock(&self.cache.promotion_queue).take();
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.scrub() => {}
            () = self.resize() => {}
            () = self.snapshots() => {}
            () = self.promote(promotions) => {}
        }
        self.cache.save().await;
    }

    async fn scrub(&self) {
        if self.config.scrub_rate == 0 {
            return std::future::pending().await;
        }

        let mut schedule = CheckSchedule::load(&self.cache.files, self.config.scrub_every).await;
        loop {
            self.cache.scrub(schedule.next_folder().await, self.config.scrub_rate).await;
            if schedule.finish_folder().await {
                self.cache.metrics.scrub_passes_total.inc();
            }
        }
    }

    async fn resize(&self) {
        let mut resized = self.cache.resized.subscribe();
        self.cache.evict_surplus().await;
        loop {
            let _ = timeout(self.config.resize_every, resized.changed()).await;
            self.cache.resize_to_free_space().await;
        }
    }

    async fn snapshots(&self) {
        loop {
            sleep(self.config.snapshot_every).await;
            self.cache.save().await;
        }
    }

    /// Writes blobs to disk that were requested repeatedly while only the memory tier had them.
    async fn promote(&self, queue: Option<mpsc::Receiver<BlobId>>) {
        let Some(mut queue) = queue else { return std::future::pending().await };
        // Never ends, since the cache owns the sender.
        while let Some(id) = queue.recv().await {
            let write = self.cache.writes.begin(id);
            // Written by a fill since.
            if self.cache.len_on_disk(id).is_some() {
                continue;
            }
            // Skipped if the blob was purged or evicted since. On disk it keeps its original age.
            let in_memory = lock(&self.cache.memory).peek(id).cloned();
            let Some(MemoryEntry { whole, since }) = in_memory else { continue };
            // Refusals and failures of the disk are counted or reported there.
            let _ = self.cache.write(&whole, &write, since).await;
        }
    }
}
