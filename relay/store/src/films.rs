//! The index of films: which content a shard belongs to, and where in it.
//!
//! Requests name shards, but sources, prefetching, the access log and HTTP ranges need their contents. The
//! index has the manifests that were used last, and reads others from the stores.

use crate::{
    Origin,
    cache::{Cache, MAX_SCANNED},
    content::{BlobId, ContentId, MAX_BLOB_LEN, Manifest, manifest::ShardEntry},
    manifest_scan::possible_manifests,
    sync::lock,
};
use futures::{Stream, StreamExt, stream};
use lru::LruCache;
use std::{
    collections::BTreeMap,
    future::ready,
    num::NonZeroUsize,
    ops::Range,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::sync::OnceCell;

/// Maximum number of shards in the index of a small node: 640 GiB of films in shards of 1 MiB, which take about 80 MB.
const MAX_SHARDS: usize = 655_360;

/// Maximum number of shards in the index of a large node, for each connection that it admits: a film of 1 GiB for every
/// sixth one, which takes 20 KB for each.
const SHARDS_PER_CONNECTION: usize = 160;

/// Number of shards that take as much memory as a film without its shards.
const FILM_COST: usize = 4;

/// Blobs known not to be manifests: 16,384 of about 100 bytes, 1.6 MB.
const MAX_OTHERS: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();

/// Concurrent reads of manifests from the cache.
const CACHE_READS: usize = 4;

/// A content in the index.
#[derive(Debug)]
pub struct Film {
    /// Its id.
    pub id: ContentId,
    /// Its manifest.
    pub manifest: Manifest,
    /// Position of the byte after each shard.
    ends: Vec<u64>,
    /// Number of films that were learned before it.
    serial: u64,
    /// Whether the origin has served it at any time.
    was_in_origin: AtomicBool,
}

impl Film {
    /// The shards that a range of the content touches, each with the range within it.
    pub fn parts(&self, range: Range<u64>) -> impl Iterator<Item = (BlobId, Range<u64>)> {
        let first = self.ends.partition_point(|end| *end <= range.start);
        self.manifest.shards().iter().zip(&self.ends).skip(first).map_while(move |(part, end)| {
            let start = end - u64::from(part.len);
            let within =
                range.start.saturating_sub(start)..range.end.min(*end).saturating_sub(start);
            (!within.is_empty()).then(|| (part.id.into(), within))
        })
    }

    /// The shards from a position of [`Films::find`] on.
    pub fn shards_from(&self, position: usize) -> &[ShardEntry] {
        self.manifest.shards().get(position..).unwrap_or_default()
    }
}

/// The index of a node.
pub struct Films {
    index: Mutex<Index>,
    origin: Option<Arc<Origin>>,
    cache: Option<Arc<Cache>>,
    /// Set when the manifests in the cache were learned.
    scanned: OnceCell<()>,
    /// The same, while the cache loads its index.
    scanned_early: OnceCell<()>,
}

struct Index {
    films: LruCache<ContentId, Arc<Film>>,
    /// By shard and serial number of its film: the film, and the position after the shard's first use in it.
    shards: BTreeMap<(BlobId, u64), (Arc<Film>, usize)>,
    others: LruCache<BlobId, ()>,
    /// Shards of all films, with [`FILM_COST`] for each.
    cost: usize,
    max_cost: usize,
    learned: u64,
}

impl Index {
    /// Removes the shards of a film that has left `films`.
    fn release(&mut self, film: &Film) {
        self.cost -= film.ends.len() + FILM_COST;
        for part in film.manifest.shards() {
            self.shards.remove(&(part.id.into(), film.serial));
        }
    }
}

impl Films {
    /// An empty index that reads manifests from these stores.
    pub fn new(origin: Option<Arc<Origin>>, cache: Option<Arc<Cache>>) -> Self {
        let (films, others) = (LruCache::unbounded(), LruCache::sparse(MAX_OTHERS));
        let index = Index {
            films,
            shards: BTreeMap::new(),
            others,
            cost: 0,
            max_cost: MAX_SHARDS,
            learned: 0,
        };
        Self {
            index: Mutex::new(index),
            origin,
            cache,
            scanned: OnceCell::new(),
            scanned_early: OnceCell::new(),
        }
    }

    /// The same index, large enough for the films that are watched over this many connections.
    #[must_use]
    pub fn for_connections(self, connections: u32) -> Self {
        lock(&self.index).max_cost =
            MAX_SHARDS.max(SHARDS_PER_CONNECTION.saturating_mul(connections as usize));
        self
    }

    /// Adds a content, and drops the least recently used ones if necessary.
    pub fn learn(&self, manifest: &Manifest) -> Arc<Film> {
        let id = manifest.id();
        let was_in_origin = self.is_in_origin(id).into();
        let mut index = lock(&self.index);
        if let Some(known) = index.films.get(&id) {
            return Arc::clone(known);
        }
        index.cost += manifest.shards().len() + FILM_COST;
        while index.cost > index.max_cost
            && let Some((_, old)) = index.films.pop_lru()
        {
            index.release(&old);
        }
        let ends = manifest.spans().map(|span| span.offset + u64::from(span.part.len)).collect();
        let film = Arc::new(Film {
            id,
            manifest: manifest.clone(),
            ends,
            serial: index.learned,
            was_in_origin,
        });
        for (next, part) in (1..).zip(manifest.shards()) {
            index.shards.entry((part.id.into(), film.serial)).or_insert((Arc::clone(&film), next));
        }
        index.learned += 1;
        index.films.put(id, Arc::clone(&film));
        film
    }

    /// Records that a blob is not a manifest.
    pub fn learn_other(&self, id: BlobId) {
        lock(&self.index).others.put(id, ());
    }

    /// A content, if it is in the index.
    pub fn get(&self, id: ContentId) -> Option<Arc<Film>> {
        lock(&self.index).films.get(&id).cloned()
    }

    /// Like [`Self::get`], but does not count as a use.
    pub fn peek(&self, id: ContentId) -> Option<Arc<Film>> {
        lock(&self.index).films.peek(&id).cloned()
    }

    /// At most `limit` contents with a shard, in the order in which they were learned.
    pub fn with_shard(&self, id: BlobId, limit: usize) -> Vec<Arc<Film>> {
        let index = lock(&self.index);
        let uses = index.shards.range((id, 0)..=(id, u64::MAX));
        uses.take(limit).map(|(_, (film, _))| Arc::clone(film)).collect()
    }

    /// Like [`Self::get`], but forgets a content that has left the origin. A response would otherwise begin with
    /// the shards that it shares with another content, and then break off.
    pub fn get_unless_removed(&self, id: ContentId) -> Option<Arc<Film>> {
        let film = self.get(id)?;
        if self.is_in_origin(id) {
            film.was_in_origin.store(true, Relaxed);
        } else if film.was_in_origin.load(Relaxed) {
            self.forget(id);
            return None;
        }
        Some(film)
    }

    /// Removes a content, so that its manifest is looked up again.
    pub fn forget(&self, id: ContentId) {
        let mut index = lock(&self.index);
        if let Some(film) = index.films.pop(&id) {
            index.release(&film);
        }
    }

    fn is_in_origin(&self, id: ContentId) -> bool {
        self.origin
            .as_ref()
            .is_some_and(|it| it.len_of(id.into()).is_some() && !it.is_resting(id.into()))
    }

    /// The content that a manifest or shard belongs to, and the position of the shard that follows it. Of
    /// several contents with a shard, it is the one that was learned last.
    pub fn find(&self, id: BlobId) -> Option<(Arc<Film>, usize)> {
        let mut index = lock(&self.index);
        if let Some(film) = index.films.get(&ContentId(id)) {
            return Some((Arc::clone(film), 0));
        }
        let found = index.shards.range((id, 0)..=(id, u64::MAX)).next_back()?.1.clone();
        index.films.promote(&found.0.id);
        Some(found)
    }

    /// The contents that were used last.
    pub fn most_recent(&self, limit: usize) -> Vec<ContentId> {
        lock(&self.index).films.iter().take(limit).map(|(id, _)| *id).collect()
    }

    /// Whether the kind of a blob is known: shard, manifest, or neither.
    pub fn knows(&self, id: BlobId) -> bool {
        self.find(id).is_some() || lock(&self.index).others.get(&id).is_some()
    }

    /// The content that a stored blob belongs to. One of an unknown kind is read, since it may be a manifest.
    pub async fn content_of_stored(&self, id: BlobId) -> Option<ContentId> {
        if !self.knows(id) {
            let manifest = match self.origin.as_ref().filter(|it| it.holds_content(ContentId(id))) {
                Some(origin) => Some(origin.manifest(ContentId(id)).await?),
                None => self.cache.as_ref()?.manifest(id, MAX_BLOB_LEN).await?,
            };
            manifest.map_or_else(|| self.learn_other(id), |manifest| drop(self.learn(&manifest)));
        }
        self.find(id).map(|(film, _)| film.id)
    }

    /// Learns the manifests in the cache: viewers that continue after a restart request none. Does so once while the
    /// cache loads its index, for those that its snapshot names, and once afterwards.
    pub async fn scan_cache(&self) {
        let Some(cache) = &self.cache else { return };
        let scanned = if cache.is_indexed() { &self.scanned } else { &self.scanned_early };
        scanned.get_or_init(|| self.learn_some(cached_manifests(cache))).await;
    }

    /// Learns the manifests of published contents.
    pub async fn scan_origin(&self) {
        let Some(origin) = &self.origin else { return };
        let contents = stream::iter(origin.contents_after(None, MAX_SCANNED));
        self.learn_some(contents.filter_map(|content| origin.manifest(content.content_id))).await;
    }

    /// Learns manifests up to half of [`MAX_SHARDS`].
    async fn learn_some(&self, manifests: impl Stream<Item = Manifest>) {
        let mut manifests = pin!(manifests);
        while lock(&self.index).cost < MAX_SHARDS / 2 {
            let Some(manifest) = manifests.next().await else { return };
            self.learn(&manifest);
        }
    }
}

/// The manifests in a cache.
fn cached_manifests(cache: &Cache) -> impl Stream<Item = Manifest> {
    let candidates = possible_manifests(cache.most_recent(MAX_SCANNED), |id| cache.len_of(id));
    stream::iter(candidates)
        .map(|id| cache.manifest(id, MAX_BLOB_LEN))
        .buffer_unordered(CACHE_READS)
        .filter_map(|manifest| ready(manifest.flatten()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::ShardId;
    use proptest::{collection::vec, prelude::*};

    /// A manifest whose shards have these numbers as ids and as lengths.
    fn manifest(shards: &[u8]) -> Manifest {
        let part = |n: &u8| ShardEntry { id: ShardId(BlobId([*n; 32])), len: (*n).into() };
        Manifest::new("video/mp4", shards.iter().map(part).collect()).unwrap()
    }

    #[test]
    fn full_shards_are_not_read() {
        let lens = [1 << 20, 1 << 20, 40_000, 3_616, 3_616, 8192];
        let ids: Vec<_> = (0..6).map(|n| BlobId([n; 32])).collect();
        let len_of = |id: BlobId| lens.get(usize::from(id.0[0])).copied();
        assert_eq!(possible_manifests(ids.clone(), len_of), ids[2..]);
    }

    #[test]
    fn used_film_stays_with_its_shared_shards() {
        let films = Films::new(None, None);
        lock(&films.index).max_cost = 2 * (3 + FILM_COST);
        let [one, two] = [[1, 2, 1], [2, 3, 4]].map(|shards| films.learn(&manifest(&shards)).id);
        let find = |n| films.find(BlobId([n; 32])).map(|(film, next)| (film.id, next));
        assert_eq!([find(2), find(1)], [Some((two, 1)), Some((one, 1))]);
        films.learn(&manifest(&[5]));
        assert_eq!([find(2), find(3)], [Some((one, 2)), None]);
        films.learn_other(BlobId([9; 32]));
        assert!(
            films.knows(BlobId([9; 32])) && films.knows(one.into()) && !films.knows(two.into())
        );
    }

    proptest! {
        #[test]
        fn index_is_bounded_and_names_right_positions(all in vec(vec(1u8..30, 1..12), 0..40), max in 16usize..60) {
            let films = Films::new(None, None);
            lock(&films.index).max_cost = max;
            for shards in all {
                films.learn(&manifest(&shards));
                for id in shards.iter().map(|n| BlobId([*n; 32])) {
                    let (film, next) = films.find(id).unwrap();
                    prop_assert_eq!(BlobId::from(film.shards_from(next - 1)[0].id), id);
                }
                let index = lock(&films.index);
                prop_assert!(index.shards.len() + FILM_COST * index.films.len() <= max);
            }
        }

        #[test]
        fn parts_cover_a_range_exactly(shards in vec(1u8..50, 1..20), start in 0usize..300, len in 0usize..200) {
            let film = Films::new(None, None).learn(&manifest(&shards));
            // Each byte as its shard and the position in it.
            let all = shards.iter().flat_map(|n| (0..u64::from(*n)).map(|byte| (*n, byte)));
            let found = film.parts(start as u64..(start + len) as u64).flat_map(|(id, range)| range.map(move |byte| (id.0[0], byte)));
            prop_assert!(found.eq(all.skip(start).take(len)));
        }
    }
}
