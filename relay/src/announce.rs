//! Announces what this node stores: lists it at intervals, and hands the list to the directory,
//! which finds the difference.
//!
//! The list has the live channels, the contents whose manifests are in the origin, then the shards of published
//! contents, then the cached blobs that were used last. So a directory that is too small has the
//! contents, through which relays find the shards too.
//!
//! While an index loads, the list has what is known so far, and withdraws nothing that is stored.

use crate::{
    cache::Cache,
    content::{BlobId, ContentId, ProviderRecord, ShardId},
    directory::{Directory, ProvideClass},
    judge::Judge,
    live::Live,
    metrics::Metrics,
    store::Origin,
    stores::Stores,
};
use nsn_base::{
    Problems,
    token_bucket::{TokenBucket, TokenRate},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;

/// Kind of the problem that is reported while records do not fit.
const PROBLEM: &str = "directory_full";

/// Pause between two lists: a second, and for each blob 300 times as long as listing it takes.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_PER_BLOB: Duration = Duration::from_micros(300);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Cached blobs that enter the list each second, after it was filled once. Each costs 3 KB of uplink.
const CACHED_PER_SECOND: u32 = 10;

/// Settings of announcing blobs to the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Announces each shard of a published content, besides the content. Only relays that do not
    /// look up contents need that. Unless this key or `overlay.dht.max_kept` is set, shards are
    /// announced only up to 100,000 keys. Default: true.
    #[schemars(extend("operator" = true))]
    pub shards: bool,
    /// Number of records beyond which shards are left out without a warning. No setting: the node
    /// derives it.
    #[serde(skip)]
    pub shards_up_to: Option<usize>,
}

impl Default for Config {
    fn default() -> Self {
        Self { shards: true, shards_up_to: None }
    }
}

impl Config {
    /// The records for a directory with `max` free keys, and one more if that is too few. `list` is
    /// [`Origin::records`].
    fn records<T>(&self, max: usize, list: impl Fn(bool, usize) -> Vec<T>) -> Vec<T> {
        let Some(quota) = self.shards_up_to.filter(|_| self.shards) else {
            return list(self.shards, max.saturating_add(1));
        };

        let quota = quota.min(max);
        let contents = list(false, max.saturating_add(1));
        if contents.len() < quota { list(true, quota) } else { contents }
    }
}

/// Lists the stores for the directory.
pub(crate) struct Announcer {
    pub(crate) config: Config,
    pub(crate) directory: Arc<dyn Directory>,
    pub(crate) origin: Option<Arc<Origin>>,
    /// Also `None` if cached blobs are not announced.
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) live: Arc<Live>,
    /// What is not served, and therefore not announced.
    pub(crate) judge: Arc<Judge>,
    /// Signals a publication, which does not wait for the next list.
    pub(crate) published: Arc<Notify>,
    pub(crate) metrics: Metrics,
    pub(crate) problems: Problems,
}

impl Announcer {
    /// Runs until `stop`. Then withdraws all records if the service was `drained`, since the
    /// directory continues.
    pub(crate) async fn run(self, stop: CancellationToken, drained: CancellationToken) {
        stop.run_until_cancelled(self.announce()).await;
        self.problems.clear(PROBLEM);
        if drained.is_cancelled() {
            self.provide(Vec::new(), true).await;
        }
    }

    async fn announce(&self) {
        let mut cached = CachedBlobs::default();
        loop {
            let is_complete =
                Stores { origin: self.origin.as_deref(), cache: self.cache.as_deref() }
                    .is_indexed();
            let live = |id| (ProviderRecord::Shard(ShardId(id)), ProvideClass::Kept);
            let mut records: Vec<_> = self.live.provided().into_iter().map(live).collect();
            records.extend(self.origin_records(records.len()));
            if let Some(cache) = self.cache.as_ref().filter(|cache| cache.is_indexed()) {
                let max = self.directory.max_records(ProvideClass::Cached);
                let is_served = |id| {
                    let is_published =
                        self.origin.as_ref().is_some_and(|it| it.holds_shard(ShardId(id)));
                    cache.len_on_disk(id).is_some() && self.judge.is_offered(id) && !is_published
                };
                cached.update(cache.most_recent(max), is_served, max, Instant::now());
                // A relay cannot know whether a blob is a shard or a manifest.
                let record =
                    |id: &BlobId| (ProviderRecord::Shard(ShardId(*id)), ProvideClass::Cached);
                records.extend(cached.listed.iter().map(record));
            }
            let stored = self.origin.as_ref().map_or(0, |origin| origin.status().blobs);
            let blobs = u32::try_from(stored + cached.listed.len()).unwrap_or(u32::MAX);
            self.provide(records, is_complete).await;
            let pause = MAX_PAUSE.min(MIN_PAUSE + PAUSE_PER_BLOB * blobs);
            sleep(pause / 100).await;
            let _ = tokio::time::timeout(pause, self.published.notified()).await;
        }
    }

    /// `used` records of their class are taken already.
    fn origin_records(&self, used: usize) -> Vec<(ProviderRecord, ProvideClass)> {
        let Some(origin) = &self.origin else { return Vec::new() };
        let max = self.directory.max_records(ProvideClass::Kept).saturating_sub(used);
        let mut records = self.config.records(max, |shards, limit| origin.records(shards, limit));
        match records.len() > max {
            true => self.problems.report(
                PROBLEM,
                format!(
                    "the directory announces at most {max} of this node's contents and shards; \
                     relays find the other shards through their contents only"
                ),
                "remove or raise overlay.dht.max_kept, or set shards.announce.shards to false",
            ),
            false => self.problems.clear(PROBLEM),
        }
        records.truncate(max);
        records.retain(
            |(ProviderRecord::Content(ContentId(id)) | ProviderRecord::Shard(ShardId(id)))| {
                self.judge.is_offered(*id)
            },
        );
        records.into_iter().map(|record| (record, ProvideClass::Kept)).collect()
    }

    /// Hands the directory a list. After a failure the next list makes up for it.
    async fn provide(&self, records: Vec<(ProviderRecord, ProvideClass)>, is_complete: bool) {
        let operation = if records.is_empty() { "stop_providing" } else { "provide" };
        let providing = match is_complete {
            true => self.directory.provide(records),
            false => self.directory.provide_partial(records),
        };
        if let Err(error) = providing.await {
            self.metrics.upstream.directory_failures_total.with_label_values(&[operation]).inc();
            tracing::debug!(target: "nsn::shards", %error, "cannot announce stored blobs");
        }
    }
}

/// The cached blobs in the list. A cache may hold a million, and use them in any order, so they
/// change at a limited rate.
#[derive(Default)]
struct CachedBlobs {
    listed: Vec<BlobId>,
    additions: TokenBucket,
}

impl CachedBlobs {
    /// Lists at most `max` blobs: the `recent` ones, as far as the rate allows, then those listed
    /// before.
    fn update(
        &mut self,
        recent: Vec<BlobId>,
        is_served: impl Fn(BlobId) -> bool,
        max: usize,
        now: Instant,
    ) {
        let rate = TokenRate::per_second(CACHED_PER_SECOND, u32::try_from(max).unwrap_or(u32::MAX));
        let before = std::mem::take(&mut self.listed);
        let (known, mut seen) = (before.iter().collect::<HashSet<_>>(), HashSet::new());
        let served = recent.iter().chain(&before).filter(|id| seen.insert(*id) && is_served(**id));
        let allowed = served.filter(|id| known.contains(id) || self.additions.try_take(rate, now));
        self.listed = allowed.copied().take(max).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_contents_exceed_the_quota_of_shards() {
        let listed = |shards_up_to, contents: usize| {
            let list = |has_shards, limit: usize| {
                vec![(); limit.min(if has_shards { 100 * contents } else { contents })]
            };
            Config { shards: true, shards_up_to }.records(50, list).len()
        };
        assert_eq!([1, 30, 60].map(|contents| listed(Some(10), contents)), [10, 30, 51]);
        assert_eq!(listed(Some(60), 1), 50);
        assert_eq!(listed(None, 1), 51);
    }

    #[test]
    fn cached_blobs_change_at_a_limited_rate() {
        let ids = |range: std::ops::Range<u8>| range.map(|n| BlobId([n; 32])).collect::<Vec<_>>();
        let (mut cached, now) = (CachedBlobs::default(), Instant::now());
        cached.update(ids(0..50), |_| true, 50, now);
        assert_eq!(cached.listed, ids(0..50));
        let later = now + Duration::from_secs(1);
        cached.update(ids(100..150), |id| id != BlobId([0; 32]), 50, later);
        assert_eq!(cached.listed, [ids(100..110), ids(1..41)].concat());
    }
}
