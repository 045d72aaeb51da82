//! What the auditor knows about subjects without a request: the contents they announced, the
//! manifests of these, and the addresses of their shard services.
//!
//! The cache survives restarts of the service, and most of it restarts of the node
//! ([`persistence`]). That matters for graylisted peers: the overlay disconnects them, so nothing
//! new is learned about them. With the stored data they can still be audited, and recover their
//! reputation.
//!
//! | data | bound | worst case |
//! |---|---|---|
//! | contents announced by bound peers | [`BOUND`] announcers, [`BOUND_CONTENTS`] each | 2.6 MB |
//! | contents announced by other peers | [`UNBOUND`] announcers, [`UNBOUND_CONTENTS`] each | 50 KB |
//! | addresses of subjects | [`MAX_ENDPOINTS`] of about 200 bytes | 0.8 MB |
//! | a registered content for each relay | [`MAX_ENDPOINTS`] of about 100 bytes | 0.4 MB |
//! | manifests | `audit.manifest_bytes` | 10 MiB |
//!
//! Each announcer has its own quota, so that many announcements evict only those of the same peer.
//! Bound peers, which paid a deposit, are kept separately from the others.

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
    num::NonZeroUsize,
    sync::Arc,
};

use lru::LruCache;
use nsn_p2p::OverlayKey;
use nsn_relay::{BlobId, ContentId, Manifest};
use rand::{Rng, RngExt as _, seq::IndexedRandom as _};

use super::{
    persistence,
    plan::{Basis, Blob, Claim},
};

/// Maximum number of bound announcers.
const BOUND: NonZeroUsize = NonZeroUsize::new(4_096).unwrap();
/// Maximum number of contents per bound announcer.
const BOUND_CONTENTS: usize = 16;
/// Maximum number of unbound announcers. Their contents are only looked up in the directory, to
/// find subjects that provide them.
const UNBOUND: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// Maximum number of contents per unbound announcer.
const UNBOUND_CONTENTS: usize = 4;
/// Maximum number of subjects with a stored address.
const MAX_ENDPOINTS: NonZeroUsize = NonZeroUsize::new(4_096).unwrap();
/// Maximum number of addresses per subject.
pub(super) const MAX_ADDRS: usize = 4;

/// Approximate memory of a manifest without its shards, in bytes.
const MANIFEST_OVERHEAD: usize = 256;
/// Memory per shard of a manifest, in bytes.
const SHARD_BYTES: usize = 36;

/// Addresses of a subject's shard service, from its signed service record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShardEndpoint {
    /// The addresses, at most [`MAX_ADDRS`].
    pub(super) addrs: Vec<SocketAddr>,
    /// Whether the subject is a super-node, which keeps content permanently.
    pub(super) super_node: bool,
    /// When the record expires, in milliseconds since the Unix epoch.
    pub(super) expires_ms: u64,
}

impl ShardEndpoint {
    /// Whether the subject can be probed there at `now_ms`. A relay's address is valid until its
    /// record expires. A super-node has to be reachable permanently, so its last known address
    /// stays valid.
    pub(super) fn is_usable(&self, now_ms: u64) -> bool {
        !self.addrs.is_empty() && (self.super_node || self.is_current(now_ms))
    }

    /// Whether the record has not expired at `now_ms`.
    pub(super) fn is_current(&self, now_ms: u64) -> bool {
        now_ms < self.expires_ms
    }
}

/// A manifest and its encoded length.
#[derive(Clone, Debug)]
pub(super) struct KnownManifest {
    pub(super) manifest: Arc<Manifest>,
    pub(super) len: u32,
}

impl KnownManifest {
    /// `None` if the manifest is longer than any blob.
    pub(super) fn new(manifest: Manifest) -> Option<Self> {
        let len = u32::try_from(manifest.encode().len()).ok()?;
        Some(Self { manifest: Arc::new(manifest), len })
    }
}

/// The cache. See the module documentation for its limits.
pub(super) struct AuditCache {
    bound: LruCache<OverlayKey, AnnouncedContents>,
    unbound: LruCache<OverlayKey, AnnouncedContents>,
    endpoints: LruCache<OverlayKey, ShardEndpoint>,
    /// The registered content by which each relay was last found. In a large catalogue, the draw
    /// alone would seldom find it again.
    relayed: LruCache<OverlayKey, ContentId>,
    manifests: LruCache<ContentId, KnownManifest>,
    /// Memory of `manifests`, in bytes.
    used: usize,
    /// Limit for `used`, in bytes.
    budget: usize,
}

/// Contents announced by one overlay key, newest last.
#[derive(Default)]
struct AnnouncedContents(VecDeque<ContentId>);

impl AnnouncedContents {
    fn record(&mut self, content: ContentId, max: usize) {
        self.0.retain(|known| *known != content);
        while self.0.len() >= max {
            self.0.pop_front();
        }
        self.0.push_back(content);
    }
}

impl AuditCache {
    /// Creates an empty cache with `budget` bytes for manifests.
    pub(super) fn new(budget: usize) -> Self {
        Self {
            bound: LruCache::sparse(BOUND),
            unbound: LruCache::sparse(UNBOUND),
            endpoints: LruCache::sparse(MAX_ENDPOINTS),
            relayed: LruCache::sparse(MAX_ENDPOINTS),
            manifests: LruCache::unbounded(),
            used: 0,
            budget,
        }
    }

    /// Records that `author` announced `content`. `bound`: whether the author's key is bound to an
    /// account.
    pub(super) fn record_announcement(
        &mut self,
        author: OverlayKey,
        content: ContentId,
        bound: bool,
    ) {
        if bound {
            // The key may have been bound since its last announcement.
            let earlier = self.unbound.pop(&author);
            let announcer = self.bound.get_or_insert_mut(author, || earlier.unwrap_or_default());
            announcer.record(content, BOUND_CONTENTS);
        } else {
            self.unbound
                .get_or_insert_mut(author, AnnouncedContents::default)
                .record(content, UNBOUND_CONTENTS);
        }
    }

    /// Forgets an announcement that its author has refused to serve, until it is repeated. A super-node that has
    /// removed a film or lost its disk could otherwise never pass an audit again.
    pub(super) fn forget_announcement(&mut self, author: &OverlayKey, content: ContentId) {
        for announcer in
            [self.bound.peek_mut(author), self.unbound.peek_mut(author)].into_iter().flatten()
        {
            announcer.0.retain(|known| *known != content);
        }
    }

    /// The data to save for a restart: contents announced by bound peers, and addresses of
    /// subjects. Least recently used first.
    pub(super) fn to_records(&self) -> Vec<persistence::PeerRecord> {
        let announced = self.bound.iter().rev().map(|(key, announcer)| persistence::PeerRecord {
            key: *key,
            contents: announcer.0.iter().copied().collect(),
            endpoint: self.endpoints.peek(key).cloned(),
        });
        let silent = self.endpoints.iter().rev().filter(|(key, _)| !self.bound.contains(*key));
        let silent = silent.map(|(key, endpoint)| persistence::PeerRecord {
            key: *key,
            contents: Vec::new(),
            endpoint: Some(endpoint.clone()),
        });
        silent.chain(announced).collect()
    }

    /// Restores the result of [`Self::to_records`], within all limits.
    pub(super) fn restore(&mut self, records: impl IntoIterator<Item = persistence::PeerRecord>) {
        for persistence::PeerRecord { key, contents, endpoint } in records {
            for content in contents {
                self.record_announcement(key, content, true);
            }
            if let Some(mut endpoint) = endpoint {
                endpoint.addrs.truncate(MAX_ADDRS);
                self.set_endpoint(key, Some(endpoint));
            }
        }
    }

    /// Contents that `key` announced in signed messages.
    pub(super) fn claims(&self, key: &OverlayKey) -> Vec<Claim> {
        let announced = [self.bound.peek(key), self.unbound.peek(key)].into_iter().flatten();
        announced
            .flat_map(|announcer| &announcer.0)
            .map(|content| Claim { blob: Blob::Content(*content), basis: Basis::Announced })
            .collect()
    }

    /// Picks up to `count` random blobs for directory lookups: contents, and shards of those with a
    /// known manifest. Each announcer has the same probability, no matter how much it announces.
    pub(super) fn pick(&self, count: usize, rng: &mut impl Rng) -> Vec<Blob> {
        let announcers: Vec<&AnnouncedContents> =
            self.bound.iter().chain(self.unbound.iter()).map(|(_, announcer)| announcer).collect();
        let mut picked = Vec::new();
        for _ in 0..count {
            let Some(announcer) = announcers.choose(rng) else { break };
            let Some(content) = announcer.0.get(rng.random_range(0..announcer.0.len().max(1)))
            else {
                continue;
            };
            let shard = match self.manifests.peek(content) {
                Some(known) if rng.random() => known.manifest.shards().choose(rng),
                _ => None,
            };
            let blob = shard.map_or(Blob::Content(*content), |entry| Blob::Shard {
                id: entry.id,
                len: entry.len,
            });
            if !picked.contains(&blob) {
                picked.push(blob);
            }
        }
        picked
    }

    /// Records that a relay was audited for a registered content.
    pub(super) fn record_relayed(&mut self, relay: OverlayKey, content: ContentId) {
        self.relayed.put(relay, content);
    }

    /// Takes up to `count` of these contents, those that have waited longest. One returns if its relay is
    /// audited for it again.
    pub(super) fn take_relayed(&mut self, count: usize) -> BTreeSet<ContentId> {
        let mut contents = BTreeSet::new();
        while contents.len() < count
            && let Some((_, content)) = self.relayed.pop_lru()
        {
            contents.insert(content);
        }
        contents
    }

    /// The manifest of `content`, if known.
    pub(super) fn manifest(&mut self, content: ContentId) -> Option<KnownManifest> {
        self.manifests.get(&content).cloned()
    }

    /// Stores a manifest and evicts the least recently used ones if needed. One that takes more
    /// than a quarter of the budget is not stored.
    pub(super) fn store_manifest(&mut self, content: ContentId, known: KnownManifest) {
        let cost = cost(&known);
        if cost > self.budget / 4 {
            return;
        }
        if let Some(old) = self.manifests.put(content, known) {
            self.used = self.used.saturating_sub(self::cost(&old));
        }
        self.used += cost;
        while self.used > self.budget
            && let Some((_, old)) = self.manifests.pop_lru()
        {
            self.used = self.used.saturating_sub(self::cost(&old));
        }
    }

    /// The last known addresses of `key`.
    pub(super) fn endpoint(&mut self, key: &OverlayKey) -> Option<ShardEndpoint> {
        self.endpoints.get(key).cloned()
    }

    /// Stores the addresses of `key`; `None` removes them, for a peer that serves nothing.
    pub(super) fn set_endpoint(&mut self, key: OverlayKey, endpoint: Option<ShardEndpoint>) {
        match endpoint {
            Some(endpoint) => self.endpoints.put(key, endpoint),
            None => self.endpoints.pop(&key),
        };
    }
}

fn cost(known: &KnownManifest) -> usize {
    known.manifest.shards().len().saturating_mul(SHARD_BYTES).saturating_add(MANIFEST_OVERHEAD)
}

/// The blob that a probe requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// Hash of the blob.
    pub(super) id: BlobId,
    /// Its length, if known from a manifest.
    pub(super) len: Option<u32>,
}

/// Selects the blob to request for a claim. An announced or assigned content has to be there as a
/// whole, so the choice is uniform among the manifest and all shards. A provider found in the
/// directory is asked only for the blob that it provides, or for any shard of a registered content.
pub(super) fn target(claim: &Claim, known: Option<&KnownManifest>, random: u64) -> Target {
    match (claim.blob, known) {
        (Blob::Shard { id, len }, _) => Target { id: id.into(), len: Some(len) },
        (Blob::Content(content), Some(known)) => {
            let shards = known.manifest.shards();
            // 0 is the manifest.
            let choices = u64::try_from(shards.len()).unwrap_or(u64::MAX).saturating_add(1);
            let choice = if claim.basis == Basis::Listed { 0 } else { random % choices };
            let shard = usize::try_from(choice).ok().and_then(|n| n.checked_sub(1));
            shard.and_then(|n| shards.get(n)).map_or(
                Target { id: content.into(), len: Some(known.len) },
                |entry| Target { id: entry.id.into(), len: Some(entry.len) },
            )
        }
        (Blob::Registered(content), Some(known)) => {
            let shards = known.manifest.shards();
            let choice = usize::try_from(random).unwrap_or(0).checked_rem(shards.len());
            choice.and_then(|n| shards.get(n)).map_or(
                Target { id: content.into(), len: Some(known.len) },
                |entry| Target { id: entry.id.into(), len: Some(entry.len) },
            )
        }
        (Blob::Content(content) | Blob::Registered(content), None) => {
            Target { id: content.into(), len: None }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use nsn_relay::{ShardId, content::manifest::ShardEntry};
    use proptest::prelude::*;
    use rand::{SeedableRng as _, rngs::StdRng};

    use super::*;

    fn content(n: u32) -> ContentId {
        let mut id = [0; 32];
        id[..4].copy_from_slice(&n.to_le_bytes());
        ContentId(BlobId(id))
    }

    fn key(n: u32) -> OverlayKey {
        content(n).0.0
    }

    fn known(shards: u8) -> KnownManifest {
        let entries =
            (0..shards).map(|n| ShardEntry { id: ShardId(BlobId([n; 32])), len: 1 + u32::from(n) });
        KnownManifest::new(Manifest::new("video/mp4", entries.collect()).unwrap()).unwrap()
    }

    fn contents_of(cache: &AuditCache, key: &OverlayKey) -> Vec<ContentId> {
        let claims = cache.claims(key).into_iter();
        claims
            .map(|claim| {
                assert_eq!(claim.basis, Basis::Announced);
                let Blob::Content(content) = claim.blob else { panic!("{claim:?}") };
                content
            })
            .collect()
    }

    #[test]
    fn announcer_evicts_only_its_own_contents() {
        let mut cache = AuditCache::new(0);
        cache.record_announcement(key(1), content(1), true);
        for n in 0..10_000 {
            cache.record_announcement(key(2), content(n), true);
        }
        assert_eq!(contents_of(&cache, &key(1)), [content(1)]);
        let newest: Vec<_> = (10_000 - 16..10_000).map(content).collect();
        assert_eq!(contents_of(&cache, &key(2)), newest);
        // Unbound announcers never evict bound ones.
        for n in 0..10_000 {
            cache.record_announcement(key(100 + n), content(n), false);
        }
        assert_eq!(cache.unbound.len(), UNBOUND.get());
        assert_eq!(contents_of(&cache, &key(1)), [content(1)]);
    }

    #[test]
    fn refused_announcement_is_forgotten_until_repeated() {
        let mut cache = AuditCache::new(0);
        for n in [1, 2] {
            cache.record_announcement(key(1), content(n), true);
        }
        cache.forget_announcement(&key(1), content(1));
        assert_eq!(
            cache.claims(&key(1)),
            [Claim { blob: Blob::Content(content(2)), basis: Basis::Announced }]
        );

        cache.record_announcement(key(1), content(1), true);
        assert_eq!(cache.claims(&key(1)).len(), 2);
    }

    #[test]
    fn repeated_announcement_counts_once_as_newest() {
        let mut cache = AuditCache::new(0);
        for n in [1, 2, 1] {
            cache.record_announcement(key(1), content(n), false);
        }
        assert_eq!(contents_of(&cache, &key(1)), [content(2), content(1)]);
        // Bound since: the earlier announcements are kept.
        cache.record_announcement(key(1), content(3), true);
        assert_eq!(contents_of(&cache, &key(1)), [content(2), content(1), content(3)]);
        assert!(cache.unbound.is_empty());
    }

    #[test]
    fn picks_distinct_blobs_of_announced_contents() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut cache = AuditCache::new(1 << 20);
        assert_eq!(cache.pick(8, &mut rng), []);
        cache.record_announcement(key(1), content(1), true);
        cache.record_announcement(key(2), content(2), false);
        cache.store_manifest(content(1), known(3));
        let picked = cache.pick(1_000, &mut rng);
        let distinct: HashSet<_> = picked.iter().copied().collect();
        assert_eq!(distinct.len(), picked.len());
        assert_eq!(picked.len(), 2 + 3, "two contents, and the shards of one");
    }

    #[test]
    fn relay_addresses_expire_and_super_node_addresses_stay() {
        let endpoint = |super_node| ShardEndpoint {
            addrs: vec!["127.0.0.1:1".parse().unwrap()],
            super_node,
            expires_ms: 100,
        };
        assert!(endpoint(true).is_usable(99) && endpoint(true).is_usable(100));
        assert!(endpoint(false).is_usable(99) && !endpoint(false).is_usable(100));
        assert!(!ShardEndpoint { addrs: vec![], ..endpoint(true) }.is_usable(99));
    }

    #[test]
    fn endpoint_is_stored_and_removed() {
        let mut cache = AuditCache::new(0);
        let endpoint = ShardEndpoint { addrs: vec![], super_node: true, expires_ms: 1 };
        cache.set_endpoint(key(1), Some(endpoint.clone()));
        assert_eq!(cache.endpoint(&key(1)), Some(endpoint));
        cache.set_endpoint(key(1), None);
        assert_eq!(cache.endpoint(&key(1)), None);
    }

    #[test]
    fn cache_survives_a_restart() {
        let mut cache = AuditCache::new(0);
        let endpoint = |port| ShardEndpoint {
            addrs: vec![SocketAddr::from(([127, 0, 0, 1], port))],
            super_node: true,
            expires_ms: 7,
        };
        for n in [3, 1, 2] {
            cache.record_announcement(key(n), content(n), true);
            cache.record_announcement(key(n), content(n + 10), true);
        }
        cache.record_announcement(key(8), content(8), false);
        cache.set_endpoint(key(1), Some(endpoint(1)));
        cache.set_endpoint(key(9), Some(endpoint(9)));
        let mut restored = AuditCache::new(0);
        restored.restore(cache.to_records());
        assert_eq!(contents_of(&restored, &key(3)), [content(3), content(13)]);
        assert_eq!(contents_of(&restored, &key(8)), [], "unbound announcers are not saved");
        assert_eq!(restored.endpoint(&key(9)), Some(endpoint(9)));
        assert_eq!(restored.to_records().len(), 4);
        let order =
            |cache: &AuditCache| cache.bound.iter().map(|(key, _)| *key).collect::<Vec<_>>();
        assert_eq!(order(&restored), order(&cache), "the eviction order is kept");
    }

    #[test]
    fn announcers_are_probed_for_all_announced_blobs() {
        let known = known(4);
        let claim = |basis| Claim { blob: Blob::Content(content(9)), basis };
        for basis in [Basis::Announced, Basis::Assigned] {
            let probed: HashSet<_> =
                (0..100).map(|random| target(&claim(basis), Some(&known), random).id).collect();
            assert_eq!(probed.len(), 5, "manifest and four shards");
        }
        for random in 0..100 {
            let expected = Target { id: content(9).into(), len: Some(known.len) };
            assert_eq!(target(&claim(Basis::Listed), Some(&known), random), expected);
            let expected = Target { id: content(9).into(), len: None };
            assert_eq!(target(&claim(Basis::Assigned), None, random), expected);
        }
        let blob = Blob::Shard { id: ShardId(BlobId([1; 32])), len: 7 };
        let shard = Claim { blob, basis: Basis::Listed };
        assert_eq!(target(&shard, None, 3), Target { id: BlobId([1; 32]), len: Some(7) });
    }

    proptest! {
        #[test]
        fn manifests_stay_within_their_budget(
            manifests in prop::collection::vec((0..20_u32, 1..60_u8), 0..100),
            budget in 0..20_000_usize,
        ) {
            let mut cache = AuditCache::new(budget);
            for (id, shards) in manifests {
                let known = known(shards);
                let fits = cost(&known) <= budget / 4;
                cache.store_manifest(content(id), known);
                let used: usize = cache.manifests.iter().map(|(_, known)| cost(known)).sum();
                prop_assert_eq!(cache.used, used);
                prop_assert!(used <= budget);
                prop_assert!(!fits || cache.manifest(content(id)).is_some(), "the newest stays");
            }
        }
    }

    #[test]
    fn relayed_contents_take_turns() {
        let film = |n| ContentId(BlobId([n; 32]));
        let mut cache = AuditCache::new(0);
        for (relay, content) in [(1, 7), (2, 7), (3, 8), (4, 9)] {
            cache.record_relayed([relay; 32], film(content));
        }

        assert_eq!(cache.take_relayed(2), [film(7), film(8)].into());
        cache.record_relayed([3; 32], film(8));
        assert_eq!(cache.take_relayed(1), [film(9)].into());
        assert_eq!(cache.take_relayed(5), [film(8)].into());
    }
}
