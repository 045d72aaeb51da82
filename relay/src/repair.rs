//! Keeps the origin's contents complete: checks them periodically, and repairs what is damaged.
//!
//! A missing, damaged or unreadable blob is taken from its file, if that is intact again, from this node's
//! cache, or from another node that has it. Until then its content is reported as damaged.

use crate::{
    cache::Cache,
    content::{BlobId, ContentId},
    store::{DamagedContent, Metrics, Origin, films::Films},
    upstream::{Demand, PartialBlob, Upstream},
};
use bytes::Bytes;
use nsn_base::Problems;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Kind of the problem that is reported while contents are damaged.
const PROBLEM: &str = "content_damaged";

/// Interval at which the files of missing blobs are looked for, in case the operator restores them.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// Pause after other nodes did not have the missing blobs of a content. It doubles each time, up to an hour.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);

/// Number of a content's blobs in succession that no node delivers before its pause begins.
const MAX_FAILURES: usize = 4;

/// Minimum time for losses to accumulate before they are handled together.
const SETTLE: Duration = Duration::from_millis(100);

/// The contents with the most damage that are named in the problem.
const MAX_NAMED: usize = 3;

/// Checks and repairs the origin. One task, which holds one blob at a time.
pub(crate) struct Repairer {
    pub(crate) origin: Arc<Origin>,
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) films: Arc<Films>,
    pub(crate) problems: Problems,
    pub(crate) metrics: Metrics,
    /// Bytes per second; 0 disables the check.
    pub(crate) check_rate: u64,
    pub(crate) check_every: Duration,
}

/// Where a blob was repaired from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repaired {
    /// Its file, or the cache.
    Locally,
    /// Another node.
    Fetched,
}

/// When other nodes are asked for the blobs of a damaged content. Each has its own, so that one beyond repair
/// delays no other.
struct Retry {
    at: Instant,
    pause: Duration,
    /// Blobs that were asked for in vain. The next attempt begins after them.
    failures: usize,
}

impl Repairer {
    /// Runs until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        for outcome in ["restored", "fetched", "failed"] {
            self.metrics.origin_repairs_total.with_label_values(&[outcome]);
        }
        let work = async {
            self.origin.indexed().await;
            tokio::join!(self.check(), self.maintain())
        };
        stop.run_until_cancelled(Box::pin(work)).await;

        // What is wrong now may be repaired while the service does not run.
        self.problems.clear(PROBLEM);
    }

    async fn check(&self) {
        if self.check_rate > 0 {
            self.origin.check_periodically(self.check_rate, self.check_every).await;
        }
    }

    async fn maintain(&self) {
        let mut reported = BTreeSet::new();
        self.report(&self.origin.damage().await, &mut reported);
        if let Err(error) = self.origin.restore_quarantined().await {
            tracing::warn!(target: "nsn::shards", %error, "cannot check the quarantine folder");
        }
        let mut retries = BTreeMap::new();
        loop {
            let began = Instant::now();
            let damaged = self.origin.damage().await;
            let took = began.elapsed();
            self.report(&damaged, &mut reported);
            retries.retain(|id, _| reported.contains(id));
            // Without a change, the manifests of all contents need not be read again.
            while damaged.iter().all(|content| self.origin.content(content.id).is_some()) {
                for content in &damaged {
                    let first = Retry { at: Instant::now(), pause: FIRST_PAUSE, failures: 0 };
                    self.repair(content, retries.entry(content.id).or_insert(first)).await;
                }
                if timeout(LOOK_EVERY, self.origin.damage_changed()).await.is_ok() {
                    break;
                }
            }
            self.check_repaired(&damaged).await;

            // Looking for the damaged contents takes a fifth of the time at most.
            sleep(SETTLE.max(took * 4)).await;
        }
    }

    /// Verifies repaired contents before they count as whole again, since a viewer finds only the first damaged shard.
    async fn check_repaired(&self, damaged: &[DamagedContent]) {
        if self.check_rate == 0 {
            return;
        }

        for content in damaged {
            if content.missing.iter().all(|id| self.origin.len_of(*id).is_some()) {
                self.origin.check_content(content.id).await;
            }
        }
    }

    /// Repairs what it can of a content. Asks other nodes only after its pause.
    async fn repair(&self, content: &DamagedContent, retry: &mut Retry) {
        let is_due = Instant::now() >= retry.at;
        let (mut failures, before) = (0, retry.failures);
        let missing = content.missing.len();
        for id in content.missing.iter().cycle().skip(before % missing.max(1)).take(missing) {
            let fetch = is_due && failures < MAX_FAILURES;
            let Some(repaired) = self.repair_blob(content.id, *id, fetch).await else {
                if fetch {
                    (failures, retry.failures) = (failures + 1, retry.failures + 1);
                    self.count("failed");
                }
                continue;
            };
            if repaired == Repaired::Fetched {
                failures = 0;
            }
            self.count(if repaired == Repaired::Fetched { "fetched" } else { "restored" });
            tracing::info!(
                target: "nsn::shards", blob = %id, content = %content.id, name = ?content.name,
                "damaged blob of a content repaired"
            );
        }
        if retry.failures > before {
            retry.at = Instant::now() + retry.pause;
            retry.pause = (retry.pause * 2).min(LONGEST_PAUSE);
        }
    }

    async fn repair_blob(&self, content: ContentId, id: BlobId, fetch: bool) -> Option<Repaired> {
        // Another content may have needed it too.
        if self.origin.len_of(id).is_some() || self.origin.recover(id).await.is_some() {
            return Some(Repaired::Locally);
        }
        let cached = match &self.cache {
            Some(cache) if cache.len_of(id).is_some() => cache.whole(id).await,
            _ => None,
        };
        let (bytes, repaired) = match cached {
            Some(blob) => (blob.bytes().clone(), Repaired::Locally),
            None if fetch => (self.fetch(content, id).await?, Repaired::Fetched),
            None => return None,
        };
        match self.origin.put(id, bytes).await {
            Ok(()) => Some(repaired),
            Err(error) => {
                tracing::debug!(
                    target: "nsn::shards", blob = %id, %error,
                    "cannot store a repaired blob"
                );
                None
            }
        }
    }

    /// Fetches a blob from the holders of its content, as a relay does for a viewer.
    async fn fetch(&self, content: ContentId, id: BlobId) -> Option<Bytes> {
        if self.films.get(content).is_none()
            && let Some(manifest) = self.origin.manifest(content).await
        {
            self.films.learn(&manifest);
        }
        let partial = PartialBlob::new(id);
        let _urgent = partial.request(Demand::Viewer, None);
        let (blob, _) = self.upstream.fetch(&partial, None).await.ok()?;
        Some(blob.bytes().clone())
    }

    fn count(&self, outcome: &str) {
        self.metrics.origin_repairs_total.with_label_values(&[outcome]).inc();
    }

    /// Reports the damaged contents, and logs those that were not damaged before.
    fn report(&self, damaged: &[DamagedContent], reported: &mut BTreeSet<ContentId>) {
        let missing: usize = damaged.iter().map(|content| content.missing.len()).sum();
        self.metrics.origin_damaged_blobs.set(u64::try_from(missing).unwrap_or(u64::MAX));
        for content in damaged.iter().filter(|content| !reported.contains(&content.id)) {
            tracing::warn!(
                target: "nsn::shards", content = %content.id, name = ?content.name,
                missing = content.missing.len(),
                "content is damaged: looking for the missing blobs on other nodes"
            );
        }
        *reported = damaged.iter().map(|content| content.id).collect();
        match describe(damaged) {
            Some(message) => self.problems.report(
                PROBLEM,
                message,
                "the node repairs them from other nodes that have them; \
                 if this lasts, publish the files again, and check the disk and the permissions of its files",
            ),
            None => self.problems.clear(PROBLEM),
        }
    }
}

/// Names the damaged contents; `None` if there are none.
fn describe(damaged: &[DamagedContent]) -> Option<String> {
    if damaged.is_empty() {
        return None;
    }
    let mut most: Vec<_> = damaged.iter().collect();
    most.sort_by_key(|content| std::cmp::Reverse(content.missing.len()));
    let named = most.iter().take(MAX_NAMED).map(|DamagedContent { id, name, missing }| {
        let missing = match missing.as_slice() {
            [only] if *only == BlobId::from(*id) => "its manifest".to_owned(),
            [_] => "1 shard".to_owned(),
            more => format!("{} shards", more.len()),
        };
        // Quoted, so that control characters of a name have no effect.
        format!("{name:?} ({id}) lacks {missing}")
    });
    let mut text =
        format!("published content is damaged: {}", named.collect::<Vec<_>>().join(", "));
    if let Some(others @ 1..) = damaged.len().checked_sub(MAX_NAMED) {
        text.push_str(&format!(", and {others} others"));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_names_the_worst_contents() {
        let content = |n: u8, missing: u8| DamagedContent {
            id: ContentId(BlobId([n; 32])),
            name: format!("film\n{n}"),
            missing: (0..missing).map(|part| BlobId([100 + part; 32])).collect(),
        };
        assert_eq!(describe(&[]), None);
        let text = describe(&[content(1, 1), content(2, 9), content(3, 2), content(4, 2)]).unwrap();
        let first = text.find(r#""film\n2" (0202"#).unwrap();
        assert!(first < text.find(r#""film\n3""#).unwrap() && !text.contains('\n'), "{text}");
        assert!(text.contains("lacks 9 shards") && text.ends_with(", and 1 others"), "{text}");
        let manifest = DamagedContent { missing: vec![BlobId([1; 32])], ..content(1, 0) };
        assert!(describe(&[manifest]).unwrap().ends_with("lacks its manifest"));
    }
}
