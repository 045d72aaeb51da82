//! What the pages list and search: the contents that are registered on the chain or published here.
//!
//! The node's index finds the registrations. The state of each one and its link are read for each page that shows it.

use crate::catalogue::{
    Catalogue, ListedContent, ListedRegistration, Query, Registrations, Start, Version,
};
use nsn_relay::{
    ContentId,
    content::{PRIVATE_TYPE, media_type_of},
    live::channel_of,
};
use nsn_site::{Link, LinkName};
use std::{
    cmp::Reverse,
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{Mutex, Semaphore},
    task::spawn_blocking,
};
use unicode_normalization::{UnicodeNormalization, char::is_combining_mark};

/// Maximum concurrent readers of the chain for pages.
const MAX_READERS: usize = 4;

/// Maximum concurrent searches for words. Each may read all titles, so other pages must not wait for them.
const MAX_SEARCHES: usize = 1;

/// Maximum number of reads for a page. An index that lags behind may find only contents that have ended.
const MAX_READS: usize = 20;

/// Maximum number of words in a search. Further ones are ignored.
const MAX_WORDS: usize = 8;

/// A content as the pages show it.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: ContentId,
    /// Empty for a part of an older film.
    pub(crate) title: String,
    /// The title as it is searched.
    folded: String,
    pub(crate) media_type: String,
    /// Length in bytes.
    pub(crate) len: u64,
    /// Time of its registration or publication, in milliseconds since 1970.
    pub(crate) listed_ms: u64,
    /// Number of its registration, and the estimated end of the paid time.
    pub(crate) number: Option<u32>,
    pub(crate) ends_ms: Option<u64>,
    /// Address of the account that has registered it, or whose stream it was on this node.
    pub(crate) publisher: Option<String>,
    pub(crate) version: Version,
}

impl Entry {
    pub(crate) fn link(&self) -> Option<Arc<Link>> {
        if let Version::Current(link) = &self.version { Some(Arc::clone(link)) } else { None }
    }

    fn is_listed(&self) -> bool {
        !self.title.is_empty()
            && self.version != Version::Replaced
            && !self.media_type.starts_with(PRIVATE_TYPE)
    }

    fn matches(&self, query: &Query) -> bool {
        self.is_listed()
            && (query.publisher.is_none() || self.publisher == query.publisher)
            && query.words.iter().all(|word| self.folded.contains(word))
    }

    /// With the title of its link, if it has one.
    fn with_version(mut self, version: Version) -> Self {
        if let Version::Current(link) = &version {
            self.title.clone_from(&link.title);
            self.folded = fold(&link.title);
        }
        Self { version, ..self }
    }

    /// Whether it is the recording of a stream of its publisher.
    pub(crate) fn is_recording(&self) -> bool {
        channel_of(&self.media_type)
            .is_some_and(|address| self.publisher.as_deref() == Some(address))
    }

    fn new(id: &str, name: &str, media_type: String, len: u64, listed_ms: u64) -> Option<Self> {
        let essence = media_type.split(';').next().unwrap_or_default();
        let stem = name.rsplit_once('.').filter(|_| media_type_of(name) == essence);
        let stem = stem.filter(|(stem, _)| !stem.is_empty() && essence != media_type_of(""));
        let title = stem.map_or(name, |(stem, _)| stem).to_owned();
        let (id, folded) = (id.parse().ok()?, fold(name));
        Some(Self {
            id,
            title,
            folded,
            media_type,
            len,
            listed_ms,
            number: None,
            ends_ms: None,
            publisher: None,
            version: Version::Unlinked,
        })
    }

    fn of_content(it: ListedContent, catalogue: &dyn Catalogue) -> Option<Self> {
        let publisher = channel_of(&it.media_type).map(str::to_owned);
        // The name of a file has a division slash for the slash of a title.
        let name = it.name.replace('∕', "/");
        let entry = Self::new(&it.content_id, &name, it.media_type, it.total_len, it.published_ms)?;
        let version = catalogue.own_version(entry.id);
        Some(Self { publisher, ..entry.with_version(version) })
    }

    fn of_registration(it: ListedRegistration) -> Option<Self> {
        let entry =
            Self::new(&it.content_id, &it.title, it.media_type, it.total_len, it.registered_ms)?;
        Some(Self {
            number: Some(it.number),
            ends_ms: Some(it.ends_ms),
            publisher: Some(it.publisher),
            ..entry.with_version(it.version)
        })
    }

    /// An entry that was published here, with the number and times of its registration. Any account can
    /// register any id, so title, link and type stay, and a registration of another length is ignored.
    fn with_registration(&self, registered: &Self) -> Self {
        if registered.len != self.len {
            return self.clone();
        }
        Self {
            title: self.title.clone(),
            folded: self.folded.clone(),
            version: self.version.clone(),
            media_type: self.media_type.clone(),
            publisher: self.publisher.clone().or_else(|| registered.publisher.clone()),
            ..*registered
        }
    }
}

/// A text in small letters without accents, however these are encoded.
pub fn fold(text: &str) -> String {
    text.nfkd().filter(|c| !is_combining_mark(*c)).flat_map(char::to_lowercase).collect()
}

/// Which entries a page shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// Words that all have to occur in a title; or an id.
    pub(crate) search: String,
    /// The last entry of the page before.
    pub(crate) after: Option<ContentId>,
    /// Begins with the first registration that has a lower number.
    pub(crate) before: Option<u32>,
    /// Only those of the account with this address.
    pub(crate) publisher: Option<String>,
}

impl Selection {
    fn query(&self, limit: usize) -> Query {
        Query {
            words: self.search.split_whitespace().take(MAX_WORDS).map(fold).collect(),
            publisher: self.publisher.clone(),
            start: self.before.map_or(Start::Newest, Start::After),
            limit,
        }
    }
}

/// The entries of a page, newest first.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) entries: Vec<Entry>,
    /// [`Selection::after`] of the next page, if there is one.
    pub(crate) next: Option<ContentId>,
}

/// The contents of this node's pages.
pub(crate) struct Library {
    catalogue: Arc<dyn Catalogue>,
    /// Locked while it is renewed, so that concurrent requests do that once.
    own: Mutex<Option<(Instant, Arc<OwnEntries>)>>,
    readers: Semaphore,
    searches: Arc<Semaphore>,
}

/// What was published here. It stays listed when its registration ends.
#[derive(Default)]
struct OwnEntries {
    newest_first: Vec<Arc<Entry>>,
    by_id: HashMap<ContentId, Arc<Entry>>,
    /// [`Catalogue::is_listed`] when they were read.
    is_complete: bool,
}

impl OwnEntries {
    fn read(catalogue: &dyn Catalogue) -> Self {
        let is_complete = catalogue.is_listed();
        let entries =
            catalogue.contents().into_iter().filter_map(|it| Entry::of_content(it, catalogue));
        let mut newest_first: Vec<_> = entries.map(Arc::new).collect();
        newest_first.sort_by_key(|entry| Reverse(entry.listed_ms));

        let by_id = newest_first.iter().map(|entry| (entry.id, Arc::clone(entry))).collect();
        Self { newest_first, by_id, is_complete }
    }

    /// A registration as it is listed beside these; `None` if it is not, or one of these stands for it.
    fn beside(&self, registered: Entry, query: &Query) -> Option<Entry> {
        let entry = match self.by_id.get(&registered.id) {
            Some(own) if own.matches(query) => return None,
            Some(own) => own.with_registration(&registered),
            None => registered,
        };
        entry.matches(query).then_some(entry)
    }
}

impl Library {
    pub(crate) fn new(catalogue: Arc<dyn Catalogue>) -> Arc<Self> {
        let readers = Semaphore::new(MAX_READERS);
        let searches = Arc::new(Semaphore::new(MAX_SEARCHES));
        Arc::new(Self { catalogue, own: Mutex::default(), readers, searches })
    }

    /// A content as it was published here, or else by its registration, or else as this node keeps it.
    pub(crate) async fn entry(&self, id: ContentId) -> Option<Entry> {
        self.catalogue.discover(id).await;
        let registered = self.available(Registrations::Ids(vec![id])).await.pop();
        let stored =
            self.catalogue.content(id).and_then(|it| Entry::of_content(it, &*self.catalogue));

        match (stored, registered.filter(|it| !it.title.is_empty())) {
            (Some(own), Some(registered)) if self.catalogue.is_published(id) => {
                Some(own.with_registration(&registered))
            }
            (own, None) if self.catalogue.is_published(id) => own,
            // Any account can name any channel in a media type.
            (kept, registered) => registered.or(kept.map(|it| Entry { publisher: None, ..it })),
        }
    }

    /// At most `limit` entries. What was published here within `max_age` may be missing.
    pub(crate) async fn list(
        self: &Arc<Self>,
        selection: &Selection,
        limit: usize,
        max_age: Duration,
    ) -> Listing {
        if let Ok(id) = selection.search.trim().parse() {
            return Listing {
                entries: Vec::from_iter(self.entry(id).await.filter(Entry::is_listed)),
                next: None,
            };
        }
        // A task of its own, so that the work is not lost with a request that ends.
        let own = tokio::spawn(Arc::clone(self).own_entries(max_age)).await.unwrap_or_default();

        // One entry more shows whether there is another page.
        let mut query = selection.query(limit + 1);
        let mut entries = self.begin(selection, &own, &mut query).await;
        self.add_registered(&mut entries, &own, query).await;
        entries.sort_by_key(|entry| Reverse(entry.listed_ms));

        let has_more = entries.len() > limit;
        entries.truncate(limit);
        self.add_publishers(&mut entries).await;
        Listing { next: entries.last().filter(|_| has_more).map(|entry| entry.id), entries }
    }

    /// Moves the start of `query` behind the page before, and returns the own entries from there on.
    async fn begin(
        &self,
        selection: &Selection,
        own: &OwnEntries,
        query: &mut Query,
    ) -> Vec<Entry> {
        let mut rest: Vec<&Entry> =
            own.newest_first.iter().map(Arc::as_ref).filter(|it| it.matches(query)).collect();
        let last_own =
            rest.iter().copied().enumerate().find(|(_, it)| Some(it.id) == selection.after);

        if let Some((position, last)) = last_own {
            query.start = Start::At(last.listed_ms);
            rest.drain(..=position);
        } else {
            let last = match selection.after {
                Some(id) => Registrations::Ids(vec![id]),
                None => Registrations::Numbers(Vec::from_iter(selection.before)),
            };
            if let Some(last) = self.read(last).await.pop() {
                query.start = Start::After(last.number);
                rest.retain(|entry| entry.listed_ms < last.registered_ms);
            }
        }

        // `own` is cached, but a removed film has to leave the lists at once.
        let published = rest.into_iter().filter(|entry| self.catalogue.is_published(entry.id));
        published.take(query.limit).cloned().collect()
    }

    /// Adds registrations until no further one could be among the newest `query.limit` entries.
    async fn add_registered(&self, entries: &mut Vec<Entry>, own: &OwnEntries, mut query: Query) {
        for _ in 0..MAX_READS {
            let numbers = self.search(query.clone()).await;
            let last = numbers.last().copied().filter(|_| numbers.len() == query.limit);
            let found = self.available(Registrations::Numbers(numbers)).await;
            let reached_ms = found.last().map_or(u64::MAX, |entry| entry.listed_ms);
            entries.extend(found.into_iter().filter_map(|entry| own.beside(entry, &query)));

            let is_full =
                entries.iter().filter(|it| it.listed_ms >= reached_ms).count() >= query.limit;
            match last {
                Some(number) if !is_full => query.start = Start::After(number),
                _ => return,
            }
        }
    }

    async fn search(&self, query: Query) -> Vec<u32> {
        if query.words.is_empty() {
            let _permit = self.readers.acquire().await;
            return self.catalogue.search(query).await;
        }

        // The scan goes on if the client leaves, and so must its permit.
        let permit = Arc::clone(&self.searches).acquire_owned().await;
        let catalogue = Arc::clone(&self.catalogue);
        let task = tokio::spawn(async move {
            let _permit = permit;
            catalogue.search(query).await
        });
        task.await.unwrap_or_default()
    }

    /// Gives the own entries the publishers and times of their registrations.
    async fn add_publishers(&self, entries: &mut [Entry]) {
        let ids = entries.iter().filter(|it| it.number.is_none()).map(|it| it.id).collect();
        for registered in self.available(Registrations::Ids(ids)).await {
            if let Some(own) = entries.iter_mut().find(|it| it.id == registered.id) {
                *own = own.with_registration(&registered);
            }
        }
    }

    /// Reads what was published here, unless that was done within `max_age`.
    async fn own_entries(self: Arc<Self>, max_age: Duration) -> Arc<OwnEntries> {
        let mut cached = self.own.lock().await;
        cached.take_if(|(_, own)| !own.is_complete && self.catalogue.is_listed());
        if let Some((_, own)) = cached.as_ref().filter(|(made_at, _)| made_at.elapsed() < max_age) {
            return Arc::clone(own);
        }

        let catalogue = Arc::clone(&self.catalogue);
        let own = Arc::new(
            spawn_blocking(move || OwnEntries::read(&*catalogue)).await.unwrap_or_default(),
        );
        *cached = Some((Instant::now(), Arc::clone(&own)));
        own
    }

    /// Those of some registrations that this node serves.
    async fn available(&self, which: Registrations) -> Vec<Entry> {
        let found = self.read(which).await.into_iter();
        found.filter(|it| it.is_available).filter_map(Entry::of_registration).collect()
    }

    /// Reads a link. The error is a message for the client.
    pub(crate) async fn link(&self, name: &LinkName) -> Result<Option<Link>, String> {
        let _permit = self.readers.acquire().await;
        self.catalogue.link(name.clone()).await
    }

    /// See [`Catalogue::target_on_chain`].
    pub(crate) async fn target_on_chain(&self, name: &LinkName) -> Option<ContentId> {
        let _permit = self.readers.acquire().await;
        self.catalogue.target_on_chain(name.clone()).await
    }

    /// Registrations; none without the chain, so that the pages still have the contents of this node.
    async fn read(&self, which: Registrations) -> Vec<ListedRegistration> {
        if which == Registrations::Numbers(Vec::new()) || which == Registrations::Ids(Vec::new()) {
            return Vec::new();
        }
        let _permit = self.readers.acquire().await;
        self.catalogue.registrations(which).await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::fixed::{Fixed, id, own, registered};

    async fn titles(
        library: &Arc<Library>,
        selection: &Selection,
        limit: usize,
    ) -> (Vec<String>, Option<ContentId>) {
        let Listing { entries, next } = library.list(selection, limit, Duration::ZERO).await;
        (entries.into_iter().map(|entry| entry.title).collect(), next)
    }

    #[tokio::test]
    async fn each_film_is_listed_once_and_pages_are_full() {
        let mut chain: Vec<_> = (0..300).map(|number| registered(number, "")).collect();
        chain.extend((300..350).map(|number| registered(number, "ended")));
        chain.iter_mut().skip(300).for_each(|it| it.is_available = false);
        chain[7] = registered(7, "old");
        chain.push(registered(350, "new"));
        let own = vec![
            own(350, "copy.mp4"),
            own(400, "private.mp4"),
            own(320, "kept.mp4"),
            own(9, "part.vtt"),
        ];
        let library = Library::new(Fixed::new(chain, own));
        let (first, next) = titles(&library, &Selection::default(), 3).await;
        assert_eq!(first, ["private", "copy", "kept"]);
        let second = Selection { after: next, ..Selection::default() };
        assert_eq!(
            titles(&library, &second, 3).await,
            (vec!["part.vtt".into(), "old".into()], None)
        );
        let before = Selection { before: Some(300), ..Selection::default() };
        assert_eq!(titles(&library, &before, 3).await.0, ["part.vtt", "old"]);
        assert_eq!(library.entry(id(350)).await.unwrap().ends_ms, Some(1000));
        assert_eq!(library.entry(id(320)).await.unwrap().ends_ms, None);
    }

    #[tokio::test]
    async fn search_covers_all_and_follows_the_chain() {
        let mut chain: Vec<_> = (0..100).map(|number| registered(number, "another film")).collect();
        chain[3] = registered(3, "Mu\u{308}ller at the LAKE");
        let catalogue = Fixed::new(chain, Vec::new());
        let library = Library::new(catalogue.clone());
        let found = async |search: &str| {
            titles(&library, &Selection { search: search.into(), ..Selection::default() }, 9)
                .await
                .0
                .len()
        };
        for search in ["lake müller", " muller ", &id(3).to_string()] {
            assert_eq!(found(search).await, 1, "{search}");
        }
        assert_eq!((found("lake river").await, found("film").await), (0, 9));
        catalogue.chain.lock().unwrap()[3].is_available = false;
        assert_eq!(found("lake").await, 0);
        catalogue.chain.lock().unwrap().push(registered(100, "Lakeside"));
        assert_eq!(found("lake").await, 1);
    }
}
