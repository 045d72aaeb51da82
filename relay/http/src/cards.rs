//! Collects what pages show of contents: their entries, their facts, and the channels of their publishers.

use crate::{
    catalogue::Catalogue,
    content::{ReadError, Reading},
    facts::{self, FactsCache},
    library::{Entry, Library, Selection},
};
use futures::{StreamExt, stream};
use lru::LruCache;
use nsn_base::sync::lock;
use nsn_relay::{ContentId, gateway::GatewayClient, wire::Priority};
use nsn_site::{Card, Facts, Link, Profile, Publisher};
use std::{
    collections::HashSet,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::Semaphore, time::timeout};

/// Number of entries in a list, and below a player. Rows of two, three and four are full.
const LIST_LEN: usize = 48;
pub(crate) const MORE_LEN: usize = 6;

/// Age of a list that is shown, and of that below a player.
const LIST_AGE: Duration = Duration::from_secs(1);
const MORE_AGE: Duration = Duration::from_secs(60);

/// Time that a list waits for lengths and languages that this node has to fetch.
const FACTS_WAIT: Duration = Duration::from_millis(150);

/// Time to find the facts of one content. A player is shown without them.
const FACTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of lists whose facts are being read, and of contents at a time for each.
const MAX_LISTS: usize = 2;
const MAX_CONTENTS: usize = 4;

/// Time after which no further facts are read for a list.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of publishers whose channel is kept, and the age at which it is read again.
const MAX_PROFILES: NonZeroUsize = NonZeroUsize::new(1000).unwrap();
const PROFILE_AGE: Duration = Duration::from_secs(60);

/// The source of [`Card`]s.
pub(crate) struct Cards {
    pub(crate) library: Arc<Library>,
    pub(crate) catalogue: Arc<dyn Catalogue>,
    facts: FactsCache,
    /// By the address of the account.
    profiles: Mutex<LruCache<String, CachedProfile>>,
    lists: Arc<Semaphore>,
}

struct CachedProfile {
    /// `None` for an account without a channel.
    profile: Option<Profile>,
    read_at: Instant,
}

/// A page of the list.
pub(crate) struct CardList {
    pub(crate) cards: Vec<Card>,
    /// [`Selection::after`] of the next page.
    pub(crate) next: Option<ContentId>,
}

impl Cards {
    pub(crate) fn new(catalogue: Arc<dyn Catalogue>) -> Arc<Self> {
        Arc::new(Self {
            library: Library::new(Arc::clone(&catalogue)),
            catalogue,
            facts: FactsCache::new(),
            profiles: Mutex::new(LruCache::sparse(MAX_PROFILES)),
            lists: Arc::new(Semaphore::new(MAX_LISTS)),
        })
    }

    /// The facts of a content that this node serves; `None` if they do not arrive in time.
    pub(crate) async fn facts(
        &self,
        gateway: &GatewayClient,
        id: ContentId,
    ) -> Result<Option<Arc<Facts>>, ReadError> {
        let reading = Reading { client: gateway.clone(), priority: Priority::Play, fill: true };
        timeout(FACTS_TIMEOUT, self.facts.find(&reading, id)).await.ok().transpose()
    }

    /// One content. It needs no entry: a relay serves what any super-node has published.
    pub(crate) async fn one(
        &self,
        gateway: &GatewayClient,
        id: ContentId,
    ) -> Result<Card, ReadError> {
        let entry = async {
            let entry = self.library.entry(id).await?;
            let _ = timeout(FACTS_WAIT, self.read_profile(gateway, &entry)).await;
            Some(entry)
        };
        let (facts, entry) = tokio::join!(self.facts(gateway, id), entry);

        let entry = entry.filter(|entry| matches_manifest(gateway, entry));
        Ok(self.card(id, entry.as_ref(), facts?))
    }

    /// One content with the facts that are cached. It reads no shard.
    pub(crate) async fn cached(&self, id: ContentId) -> Card {
        self.card(id, self.library.entry(id).await.as_ref(), self.facts.get(id))
    }

    /// A page of the list. What takes long is read for the next visitor.
    pub(crate) async fn list(
        self: &Arc<Self>,
        gateway: &GatewayClient,
        selection: &Selection,
    ) -> CardList {
        let listing = self.library.list(selection, LIST_LEN, LIST_AGE).await;
        if let Ok(permit) = Arc::clone(&self.lists).try_acquire_owned() {
            let reading = Arc::clone(self).read_missing(gateway.clone(), listing.entries.clone());
            let task = tokio::spawn(async move {
                let _ = timeout(LIST_TIMEOUT, reading).await;
                drop(permit);
            });
            let _ = timeout(FACTS_WAIT, task).await;
        }
        CardList { cards: self.known_cards(gateway, &listing.entries), next: listing.next }
    }

    /// Those of a page of the list that play.
    pub(crate) async fn films(
        self: &Arc<Self>,
        gateway: &GatewayClient,
        selection: &Selection,
    ) -> Vec<Card> {
        self.list(gateway, selection).await.cards.into_iter().filter(Card::plays).collect()
    }

    /// Some of the newest films, for the list below a player.
    pub(crate) async fn newest(&self, gateway: &GatewayClient) -> Vec<Card> {
        let listing = self.library.list(&Selection::default(), 3 * MORE_LEN, MORE_AGE).await;
        let cards = self.known_cards(gateway, &listing.entries).into_iter();
        cards.filter(Card::plays).collect()
    }

    /// Reads the facts and channels of films, unless they are known.
    async fn read_missing(self: Arc<Self>, gateway: GatewayClient, mut entries: Vec<Entry>) {
        entries.retain(|entry| facts::kind_of(&entry.media_type).plays());
        let reading = Reading { client: gateway, priority: Priority::Prefetch, fill: true };
        let read = async |entry: Entry| {
            self.read_profile(&reading.client, &entry).await;
            if self.facts.get(entry.id).is_none() {
                let _ = timeout(FACTS_TIMEOUT, self.facts.find(&reading, entry.id)).await;
            }
        };
        stream::iter(entries).for_each_concurrent(MAX_CONTENTS, read).await;
    }

    /// Reads the channel of a publisher, unless that was done lately.
    async fn read_profile(&self, gateway: &GatewayClient, entry: &Entry) {
        let Some(address) = &entry.publisher else { return };
        if lock(&self.profiles).get(address).is_some_and(|it| it.read_at.elapsed() < PROFILE_AGE) {
            return;
        }

        let channel = gateway.live().channel(address).await.ok();
        let profile = channel.map(|it| Profile { name: it.name.clone(), picture: it.picture });
        lock(&self.profiles)
            .put(address.clone(), CachedProfile { profile, read_at: Instant::now() });
    }

    /// Entries with the facts that are known, without what is not served or is a part of one of them.
    fn known_cards(&self, gateway: &GatewayClient, entries: &[Entry]) -> Vec<Card> {
        let service = gateway.service();
        let served = entries.iter().filter(|entry| service.verdict(entry.id).is_served());
        let served = served.filter(|entry| matches_manifest(gateway, entry));
        let mut cards: Vec<_> =
            served.map(|it| self.card(it.id, Some(it), self.facts.get(it.id))).collect();

        let parts: HashSet<_> = cards.iter().flat_map(|card| &card.facts.parts).copied().collect();
        cards.retain(|card| !parts.contains(&card.id));
        cards
    }

    fn card(&self, id: ContentId, entry: Option<&Entry>, facts: Option<Arc<Facts>>) -> Card {
        let assumed = || match entry {
            Some(entry) => facts::of_file(id, &entry.media_type, entry.len),
            None => facts::of_file(id, "video/mp4", 0),
        };
        Card {
            id,
            title: entry.map(|entry| entry.title.clone()).unwrap_or_default(),
            link: entry.and_then(Entry::link),
            listed_ms: entry.map(|entry| entry.listed_ms),
            ends_ms: entry.and_then(|entry| entry.ends_ms),
            publisher: entry.and_then(|entry| self.publisher(entry)),
            is_own: self.catalogue.is_published(id),
            has_picture: self.catalogue.picture(id).is_some(),
            facts: facts.unwrap_or_else(|| assumed().into()),
        }
    }

    fn publisher(&self, entry: &Entry) -> Option<Publisher> {
        let address = entry.publisher.clone()?;
        let profile = lock(&self.profiles).get(&address).and_then(|cached| cached.profile.clone());
        Some(Publisher { address, has_streamed: entry.is_recording(), profile })
    }
}

/// The card of a link's content, with the link's title and description.
pub(crate) fn with_link(mut card: Card, link: Link) -> Card {
    // These are the words of the link's owner, whichever account has the content by now.
    let owner = (!link.name.is_local()).then(|| link.name.owner.clone());
    if card.publisher.as_ref().map(|it| &it.address) != owner.as_ref() {
        card.publisher =
            owner.map(|address| Publisher { address, has_streamed: false, profile: None });
    }
    Card { title: link.title.clone(), link: Some(link.into()), ..card }
}

/// Whether an entry has the length of its content, or that is unknown. A registration of one byte costs
/// next to nothing, and must not give a title to another publisher's film.
fn matches_manifest(gateway: &GatewayClient, entry: &Entry) -> bool {
    gateway.films().get(entry.id).is_none_or(|film| film.manifest.total_len() == entry.len)
}
