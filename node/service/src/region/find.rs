//! Finds the relays of a region.
//!
//! A search looks up the providers of the region's key in the directory. Those that are bound to an
//! account and not graylisted are asked for their service record, the best scores first. Relays
//! whose record names this region and an address are ranked. The record is requested anew in each
//! search, so relays that are draining or gone are not found.

use std::{
    cmp::Reverse,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures::{StreamExt, stream};
use libp2p::{Multiaddr, PeerId};
use lru::LruCache;
use nsn_base::sync::lock;
use nsn_chain_view::ChainView;
use nsn_p2p::{
    AddressPolicy, Overlay, OverlayKey,
    dht::{self, Key},
    identity::key_of,
    peers::{PeerView, Region, ServiceRecord},
};
use pallet_reputation_runtime_api::Scores;
use tokio::sync::Semaphore;

use crate::{directory::https_addr, directory::record_within};
use nsn_overlay::extension::ServiceSlot;

/// Maximum number of relays whose service record is requested in one search, and at a time.
const MAX_ASKED: usize = 32;
const PARALLEL: usize = 16;

/// Timeout for the service record of one relay, including the time to dial it.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which a search result is cached, and an empty one.
const KEEP_FOUND: Duration = Duration::from_secs(10);
const KEEP_NOTHING: Duration = Duration::from_secs(2);

/// Maximum number of regions with a cached result. With 32 relays of up to 2.2 KiB each (eight
/// addresses of 256 bytes), that is at most 4.5 MB.
const MAX_KEPT: NonZeroUsize = NonZeroUsize::new(64).unwrap();

/// Maximum number of concurrent searches; further ones are refused.
const MAX_SEARCHES: usize = 16;

/// Round-trip time assumed for relays that are not connected.
const ASSUMED_RTT: Duration = Duration::from_millis(100);

/// A relay of the requested region. At the finalised block it is bound to an account that is not
/// graylisted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundRelay {
    /// Its PeerId.
    pub(crate) peer: PeerId,
    /// Its overlay key.
    pub(crate) key: OverlayKey,
    /// Seeder component of its account's reputation, 0 to 1000.
    pub(crate) seeder_score: u16,
    /// Addresses of its shard service, from its service record; at least one.
    pub(crate) shard_addrs: Vec<Multiaddr>,
    /// Addresses of its HTTPS front, from the same record, such as `https://films.example`.
    pub(crate) urls: Vec<String>,
    /// Its load from the service record, from 0 (idle) to 255 (full).
    pub(crate) load: u8,
    /// Round-trip time from this node; `None` if not connected.
    pub(crate) rtt: Option<Duration>,
}

/// Why a search for relays failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FindError {
    /// The overlay is off or restarting.
    #[error("the overlay is not running")]
    Down,
    /// Too many searches are running.
    #[error("too many relay searches in progress: try again in a second")]
    Busy,
    /// The directory lookup failed.
    #[error("directory lookup failed: {0}")]
    Directory(#[from] dht::FindError),
}

/// Finds relays by region. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Finder(Arc<Inner>);

struct Inner {
    overlay: ServiceSlot<Overlay>,
    chain: ChainView,
    policy: AddressPolicy,
    cache: Mutex<LruCache<Region, CachedSearch>>,
    searches: Semaphore,
}

/// Cached result of a search.
struct CachedSearch {
    until: Instant,
    /// Until when a refresh by another caller is expected to complete.
    refreshing_until: Option<Instant>,
    relays: Arc<[FoundRelay]>,
}

impl Finder {
    /// Creates a finder on `overlay`.
    pub(crate) fn new(
        overlay: ServiceSlot<Overlay>,
        chain: ChainView,
        policy: AddressPolicy,
    ) -> Self {
        Self(Arc::new(Inner {
            cache: Mutex::new(LruCache::sparse(MAX_KEPT)),
            searches: Semaphore::new(MAX_SEARCHES),
            overlay,
            chain,
            policy,
        }))
    }

    /// The relays of a region, best first; empty if there are none.
    ///
    /// # Errors
    /// See [`FindError`].
    pub(crate) async fn find(&self, region: &Region) -> Result<Arc<[FoundRelay]>, FindError> {
        if let Some(relays) = self.0.cached(region, Instant::now()) {
            return Ok(relays);
        }
        let overlay = self.0.overlay.current().ok_or(FindError::Down)?;
        let _permit = self.0.searches.try_acquire().map_err(|_| FindError::Busy)?;
        let relays = self.0.search(&overlay, region).await?;
        self.0.cache_result(region, relays.clone(), Instant::now());
        Ok(relays)
    }
}

impl Inner {
    async fn search(
        &self,
        overlay: &Overlay,
        region: &Region,
    ) -> Result<Arc<[FoundRelay]>, dht::FindError> {
        let providers = overlay.dht.find_providers(Key::region(region), usize::MAX).await?;
        let scores = |key: &OverlayKey| self.chain.scores(key);
        let selected = candidates(providers, scores, MAX_ASKED);
        let mut found: Vec<FoundRelay> = stream::iter(selected)
            .map(|candidate| self.request_record(overlay, region, candidate))
            .buffer_unordered(PARALLEL)
            .filter_map(std::future::ready)
            .collect()
            .await;
        // Done after the requests, since these open connections. It is only used for ranking, so an
        // error is ignored.
        let connected = overlay.peers.connected_peers().await.unwrap_or_default();
        for relay in &mut found {
            relay.rtt = rtt(&connected, &relay.peer);
        }
        Ok(ranked(found).into())
    }

    async fn request_record(
        &self,
        overlay: &Overlay,
        region: &Region,
        (peer, key, seeder_score): Candidate,
    ) -> Option<FoundRelay> {
        let request = overlay.peers.fresh_service_record(peer);
        let record = record_within(RECORD_TIMEOUT, peer, request).await?;
        let shard_addrs = serves(&record, region, self.policy)?;
        let https = record.https_addrs.iter().filter(|addr| self.policy.allows(addr));
        Some(FoundRelay {
            peer,
            key,
            seeder_score,
            shard_addrs,
            urls: https.filter_map(https_addr::url).collect(),
            load: record.load,
            rtt: None,
        })
    }

    fn cached(&self, region: &Region, now: Instant) -> Option<Arc<[FoundRelay]>> {
        let mut cache = lock(&self.cache);
        let entry = cache.get_mut(region)?;
        if now < entry.until {
            return Some(entry.relays.clone());
        }
        // While another caller refreshes the result, return the old one.
        if now < entry.until + KEEP_FOUND && entry.refreshing_until.is_some_and(|until| now < until)
        {
            return Some(entry.relays.clone());
        }
        entry.refreshing_until = Some(now + RECORD_TIMEOUT);
        None
    }

    fn cache_result(&self, region: &Region, relays: Arc<[FoundRelay]>, now: Instant) {
        let age = if relays.is_empty() { KEEP_NOTHING } else { KEEP_FOUND };
        let mut cache = lock(&self.cache);
        cache
            .put(region.clone(), CachedSearch { until: now + age, refreshing_until: None, relays });
    }
}

/// PeerId, overlay key and seeder score of a possible relay.
type Candidate = (PeerId, OverlayKey, u16);

/// Selects the peers whose service record is requested, best scores first. Unbound peers are
/// dropped: overlay keys are free, so otherwise one operator could fill a region with them.
fn candidates(
    providers: Vec<PeerId>,
    scores: impl Fn(&OverlayKey) -> Option<Scores>,
    limit: usize,
) -> Vec<Candidate> {
    let mut candidates: Vec<Candidate> = providers
        .into_iter()
        .filter_map(|peer| {
            let key = key_of(&peer)?;
            let scores = scores(&key).filter(|scores| !scores.graylisted())?;
            Some((peer, key, scores.seeder))
        })
        .collect();
    candidates.sort_unstable_by_key(|(peer, _, score)| (Reverse(*score), *peer));
    candidates.dedup();
    candidates.truncate(limit);
    candidates
}

/// Addresses at which the record's owner serves as a relay of `region`. `None` if it does not, or
/// if the address policy allows none of them.
fn serves(
    record: &ServiceRecord,
    region: &Region,
    policy: AddressPolicy,
) -> Option<Vec<Multiaddr>> {
    if !record.roles.relay || record.region.as_ref() != Some(region) {
        return None;
    }
    let addrs: Vec<Multiaddr> =
        record.shard_addrs.iter().filter(|addr| policy.allows(addr)).cloned().collect();
    (!addrs.is_empty()).then_some(addrs)
}

fn rtt(connected: &[PeerView], peer: &PeerId) -> Option<Duration> {
    let id = peer.to_string();
    let ping_ms = connected.iter().find(|view| view.peer_id == id)?.ping_ms?;
    Duration::try_from_secs_f64(ping_ms / 1000.0).ok()
}

/// Sorts relays by score in steps of 100, then by load in quarters, then by round-trip time.
/// Without the steps, a single point of score would outweigh any distance.
fn ranked(mut found: Vec<FoundRelay>) -> Vec<FoundRelay> {
    found.sort_by_key(|relay| {
        let rtt = relay.rtt.unwrap_or(ASSUMED_RTT);
        (Reverse(relay.seeder_score / 100), relay.load / 64, rtt, relay.peer)
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use nsn_p2p::{
        Identity,
        peers::{Roles, Validity},
    };

    fn identity(n: u8) -> Identity {
        Identity::from_secret([n; 32]).unwrap()
    }

    fn region(name: &str) -> Region {
        name.parse().unwrap()
    }

    fn found(n: u8, seeder_score: u16, load: u8, rtt_ms: Option<u64>) -> FoundRelay {
        FoundRelay {
            peer: identity(n).peer_id(),
            key: identity(n).key(),
            seeder_score,
            shard_addrs: vec!["/ip4/127.0.0.1/udp/1/quic-v1".parse().unwrap()],
            urls: Vec::new(),
            load,
            rtt: rtt_ms.map(Duration::from_millis),
        }
    }

    #[test]
    fn candidates_are_bound_and_sorted_by_score() {
        let scores = |key: &OverlayKey| {
            let seeder = [(1, 500), (2, 900), (3, 100)]
                .into_iter()
                .find(|(n, _)| identity(*n).key() == *key)?
                .1;
            Some(Scores { seeder, ..Scores::default() })
        };
        let providers = [1, 2, 3, 4, 1].map(|n| identity(n).peer_id());
        let select = |limit| {
            let selected = candidates(providers.to_vec(), scores, limit);
            selected.into_iter().map(|(peer, ..)| peer).collect::<Vec<_>>()
        };
        assert_eq!(select(9), [providers[1], providers[0]], "3 is graylisted, 4 unbound");
        assert_eq!(select(1), [providers[1]]);
    }

    #[test]
    fn service_record_decides_role_and_region() {
        let record = ServiceRecord {
            key: identity(1).key(),
            sequence: 1,
            validity: Validity { issued_ms: 0, expires_ms: 1 },
            roles: Roles { super_node: false, relay: true },
            region: Some(region("eu")),
            shard_addrs: ["/ip4/8.8.8.8/udp/9003/quic-v1", "/ip4/10.0.0.1/udp/9003/quic-v1"]
                .map(|addr| addr.parse().unwrap())
                .to_vec(),
            https_addrs: vec![],
            certificate_hashes: vec![],
            load: 0,
        };
        let eu = region("eu");
        let public = serves(&record, &eu, AddressPolicy::Global).unwrap();
        assert_eq!(public, record.shard_addrs[..1]);
        assert_eq!(serves(&record, &eu, AddressPolicy::Any).unwrap(), record.shard_addrs);
        assert_eq!(serves(&record, &region("us"), AddressPolicy::Any), None);
        let super_node = Roles { super_node: true, relay: false };
        for other in [
            ServiceRecord { region: None, ..record.clone() },
            ServiceRecord { roles: super_node, ..record.clone() },
            ServiceRecord { shard_addrs: vec![], ..record.clone() },
        ] {
            assert_eq!(serves(&other, &eu, AddressPolicy::Any), None, "{other:?}");
        }
    }

    #[test]
    fn ranks_by_score_then_load_then_distance() {
        let best = found(1, 790, 255, Some(300));
        let idle = found(2, 510, 10, Some(90));
        let idle_unknown = found(3, 520, 0, None);
        let idle_far = found(4, 599, 60, Some(150));
        let busy = found(5, 550, 200, Some(1));
        let low = found(6, 300, 0, Some(1));
        let order = [best, idle, idle_unknown, idle_far, busy, low];
        let mut shuffled = order.to_vec();
        shuffled.reverse();
        assert_eq!(ranked(shuffled), order);
    }

    #[tokio::test]
    async fn search_results_are_cached_and_empty_ones_briefly() {
        use crate::chain::test_view::view_of;
        let chain = view_of(identity(1).key(), Scores::default(), Scores::default());
        let finder = Finder::new(ServiceSlot::empty(), chain, AddressPolicy::Any);
        let now = Instant::now();
        let ms = Duration::from_millis(1);
        let relays: Arc<[FoundRelay]> = vec![found(1, 500, 0, None)].into();
        let [eu, us, asia] = ["eu", "us", "asia"].map(region);
        finder.0.cache_result(&eu, relays.clone(), now);
        finder.0.cache_result(&us, Arc::default(), now);
        assert_eq!(finder.0.cached(&eu, now + KEEP_FOUND - ms), Some(relays.clone()));
        assert_eq!(finder.0.cached(&eu, now + KEEP_FOUND), None);
        assert_eq!(finder.0.cached(&us, now + KEEP_NOTHING - ms), Some(Arc::default()));
        assert_eq!(finder.0.cached(&us, now + KEEP_NOTHING), None);
        for n in 2..MAX_KEPT.get() {
            finder.0.cache_result(&region(&format!("other-{n}")), relays.clone(), now);
        }
        finder.0.cache_result(&asia, relays.clone(), now);
        assert_eq!(finder.0.cached(&eu, now), None, "the least recently used one is evicted");
        assert_eq!(finder.find(&asia).await.unwrap(), relays, "without a search");
        assert!(matches!(finder.find(&eu).await, Err(FindError::Down)));
    }
}
