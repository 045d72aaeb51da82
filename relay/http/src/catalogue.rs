//! What the HTTP front asks the rest of the node.

use futures::future::{BoxFuture, abortable};
use nsn_base::{fair_pool::FairPool, sync::lock};
use nsn_relay::{ContentId, store::PublishedContent};
use nsn_site::{Link, LinkName};
use serde::Serialize;
use std::{
    cmp::Reverse,
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// How long a list of contents is used, since making one takes long on a node with many.
const LIST_FOR: Duration = Duration::from_secs(1);

/// Maximum number of contents, and of registrations, in an answer.
const MAX_CONTENTS: usize = 1_000;
const MAX_REGISTRATIONS: u32 = 100;

/// Maximum concurrent searches for relays, each of which may ask other nodes.
const MAX_SEARCHES: usize = 8;

/// Maximum concurrent readers of the chain's older registrations.
const MAX_READERS: usize = 4;

/// The message for a client that is refused.
const BUSY: &str = "this node is busy; try again soon";

/// A content published on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListedContent {
    /// Its id, 64 hexadecimal digits.
    pub content_id: String,
    /// Name of the file it was published from.
    pub name: String,
    /// Media type.
    pub media_type: String,
    /// Length in bytes.
    pub total_len: u64,
    /// Time of publication, in milliseconds since 1970.
    pub published_ms: u64,
}

impl From<PublishedContent> for ListedContent {
    fn from(content: PublishedContent) -> Self {
        let PublishedContent { content_id, name, media_type, total_len, published_ms, .. } =
            content;
        Self { content_id: content_id.to_string(), name, media_type, total_len, published_ms }
    }
}

/// A content registered on the chain, which storage nodes keep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListedRegistration {
    /// Its number in the order of registration.
    pub number: u32,
    /// Its id, 64 hexadecimal digits.
    pub content_id: String,
    /// Title; empty for a part of another content, such as subtitles.
    pub title: String,
    /// Media type.
    pub media_type: String,
    /// Length in bytes.
    pub total_len: u64,
    /// Account of the publisher, in SS58.
    pub publisher: String,
    /// Whether this node serves it: the registration is active, the content is stored here or this node is a
    /// relay, and its verdict permits it.
    pub is_available: bool,
    /// Time of the registration, in milliseconds since 1970.
    pub registered_ms: u64,
    /// Estimated end of the paid time, in milliseconds since 1970.
    pub ends_ms: u64,
    /// What it is to its link.
    #[serde(skip)]
    pub version: Version,
}

/// What a content is to its link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// It has none.
    #[default]
    Unlinked,
    /// The link leads to it.
    Current(Arc<Link>),
    /// The link has moved on, so lists leave it out.
    Replaced,
}

/// Which listed registrations are wanted from the node's index, newest first.
///
/// Without words and a publisher it is the front page, which leaves out what no storage node has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// Words that all have to occur in a title, each [folded](crate::fold).
    pub words: Vec<String>,
    /// Only those of the account with this address.
    pub publisher: Option<String>,
    /// Where the list begins.
    pub start: Start,
    /// Maximum number.
    pub limit: usize,
}

/// The beginning of a list of registrations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The newest one.
    Newest,
    /// The one that follows the registration with this number.
    After(u32),
    /// The newest one at this time, in milliseconds since 1970.
    At(u64),
}

/// Which registrations are read from the chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Registrations {
    /// Newest first.
    Newest {
        /// Only those with a lower number.
        before: Option<u32>,
        /// Maximum number.
        limit: u32,
    },
    /// Those with these numbers, at most 1,000.
    Numbers(Vec<u32>),
    /// The latest one of each of these contents.
    Ids(Vec<ContentId>),
}

/// A relay of a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListedRelay {
    /// Its PeerId, base58.
    pub peer_id: String,
    /// Addresses of its HTTPS front, such as `https://203.0.113.7`; empty if it has none.
    pub urls: Vec<String>,
    /// Seeder component of its reputation, 0 to 1000.
    pub seeder_score: u16,
}

/// The node's knowledge of contents and relays.
pub trait Catalogue: Send + Sync + 'static {
    /// Whether the node knows all its stored contents. For a while after a start it knows only some.
    fn is_listed(&self) -> bool {
        true
    }

    /// Looks for a content on the disk, so that the other methods are right about it before [`Self::is_listed`].
    fn discover(&self, _: ContentId) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// All contents that were published on this node.
    fn contents(&self) -> Vec<ListedContent>;

    /// A content that this node has stored.
    fn content(&self, id: ContentId) -> Option<ListedContent>;

    /// The JPEG file that was published here as the picture of a film without a poster.
    fn picture(&self, _: ContentId) -> Option<PathBuf> {
        None
    }

    /// Whether the operator has published a content here, unlike one that is kept for the network.
    fn is_published(&self, id: ContentId) -> bool {
        self.content(id).is_some()
    }

    /// Reads registrations from the chain. The error is a message for the client.
    fn registrations(
        &self,
        which: Registrations,
    ) -> BoxFuture<'_, Result<Vec<ListedRegistration>, String>>;

    /// What a content that was uploaded here is to its link.
    fn own_version(&self, _: ContentId) -> Version {
        Version::Unlinked
    }

    /// Reads a link. The error is a message for the client.
    fn link(&self, _: LinkName) -> BoxFuture<'_, Result<Option<Link>, String>> {
        Box::pin(async { Ok(None) })
    }

    /// Whether a link is that of an upload at this node.
    fn is_own_link(&self, _: &LinkName) -> bool {
        false
    }

    /// The content that a link leads to by the chain alone; `None` if there is none, or the chain cannot be read.
    fn target_on_chain(&self, _: LinkName) -> BoxFuture<'_, Option<ContentId>> {
        Box::pin(async { None })
    }

    /// The numbers of the matching registrations that this node serves; none if its index cannot be read.
    fn search(&self, query: Query) -> BoxFuture<'_, Vec<u32>>;

    /// The best relays of a region, at most 20; of this node's region if none is named. The error
    /// is a message for the client.
    fn relays(&self, region: Option<String>) -> BoxFuture<'_, Result<Vec<ListedRelay>, String>>;
}

/// A catalogue with limits for what any client may ask.
pub(crate) struct CachedCatalogue {
    catalogue: Arc<dyn Catalogue>,
    contents: Mutex<Option<(Instant, Arc<[ListedContent]>)>>,
    /// The newest registrations. Locked while they are read, so that concurrent requests read once.
    newest: tokio::sync::Mutex<Option<(Instant, Arc<[ListedRegistration]>)>>,
    readers: Semaphore,
    searches: FairPool,
}

impl CachedCatalogue {
    pub(crate) fn new(catalogue: Arc<dyn Catalogue>) -> Self {
        Self {
            catalogue,
            contents: Mutex::default(),
            newest: tokio::sync::Mutex::default(),
            readers: Semaphore::new(MAX_READERS),
            searches: FairPool::new(MAX_SEARCHES),
        }
    }

    /// The newest contents that were published here, newest first. Those of the last second may be missing.
    pub(crate) fn contents(&self, now: Instant) -> Arc<[ListedContent]> {
        let is_published = |it: &ListedContent| {
            it.content_id.parse().is_ok_and(|id| self.catalogue.is_published(id))
        };

        let mut cached = lock(&self.contents);
        match &*cached {
            Some((made_at, contents))
                if now.duration_since(*made_at) < LIST_FOR && contents.iter().all(is_published) =>
            {
                Arc::clone(contents)
            }
            _ => {
                let mut contents = self.catalogue.contents();
                contents.sort_by_key(|content| Reverse(content.published_ms));
                let contents: Arc<[_]> = contents.into_iter().take(MAX_CONTENTS).collect();
                *cached = Some((now, Arc::clone(&contents)));
                contents
            }
        }
    }

    pub(crate) fn name_of(&self, id: ContentId) -> Option<String> {
        self.catalogue.content(id).map(|content| content.name)
    }

    /// A page of registrations, newest first; an empty one is the end. The newest ones may be a second old; a
    /// request for older ones is refused if too many are running.
    pub(crate) async fn registered(
        &self,
        before: Option<u32>,
        now: Instant,
    ) -> Result<Arc<[ListedRegistration]>, String> {
        let page = Registrations::Newest { before, limit: MAX_REGISTRATIONS };
        if before.is_some() {
            let _permit = self.readers.try_acquire().map_err(|_| BUSY)?;
            return Ok(self.catalogue.registrations(page).await?.into());
        }
        let mut newest = self.newest.lock().await;
        if let Some((read_at, contents)) = &*newest
            && now.saturating_duration_since(*read_at) < LIST_FOR
        {
            return Ok(Arc::clone(contents));
        }
        let contents: Arc<[_]> = self.catalogue.registrations(page).await?.into();
        *newest = Some((now, Arc::clone(&contents)));
        Ok(contents)
    }

    /// Like [`Catalogue::relays`], but refuses if too many searches are running and `client` has its share.
    pub(crate) async fn relays(
        &self,
        client: IpAddr,
        region: Option<String>,
    ) -> Result<Vec<ListedRelay>, String> {
        let (search, handle) = abortable(self.catalogue.relays(region));
        let _permit = self.searches.try_acquire(client, move || handle.abort()).ok_or(BUSY)?;
        search.await.map_err(|_| BUSY)?
    }
}

/// A catalogue for tests.
#[cfg(test)]
pub(crate) mod fixed {
    use super::*;

    pub(crate) struct Fixed {
        /// Oldest first.
        pub(crate) chain: Mutex<Vec<ListedRegistration>>,
        pub(crate) own: Mutex<Vec<ListedContent>>,
    }

    pub(crate) fn id(number: u32) -> ContentId {
        format!("{number:064}").parse().unwrap()
    }

    pub(crate) fn own(number: u32, name: &str) -> ListedContent {
        let (content_id, name, media_type) =
            (id(number).to_string(), name.into(), "video/mp4".into());
        ListedContent { content_id, name, media_type, total_len: 1, published_ms: number.into() }
    }

    pub(crate) fn registered(number: u32, title: &str) -> ListedRegistration {
        let ListedContent { content_id, name: title, media_type, total_len, published_ms } =
            own(number, title);
        let (publisher, registered_ms) = (String::new(), published_ms);
        ListedRegistration {
            number,
            content_id,
            title,
            media_type,
            total_len,
            publisher,
            is_available: true,
            registered_ms,
            ends_ms: 1000,
            version: Version::Unlinked,
        }
    }

    impl Fixed {
        pub(crate) fn new(chain: Vec<ListedRegistration>, own: Vec<ListedContent>) -> Arc<Self> {
            Arc::new(Self { chain: chain.into(), own: own.into() })
        }
    }

    impl Catalogue for Fixed {
        fn contents(&self) -> Vec<ListedContent> {
            self.own.lock().unwrap().clone()
        }

        fn content(&self, id: ContentId) -> Option<ListedContent> {
            self.contents().into_iter().find(|it| it.content_id == id.to_string())
        }

        /// Like an index that lags behind, it also finds what has ended.
        fn search(&self, query: Query) -> BoxFuture<'_, Vec<u32>> {
            let has_begun = |it: &&ListedRegistration| match query.start {
                Start::Newest => true,
                Start::After(number) => it.number < number,
                Start::At(ms) => it.registered_ms <= ms,
            };
            let chain = self.chain.lock().unwrap();
            let found = chain.iter().rev().filter(has_begun).filter(|it| {
                !it.title.is_empty()
                    && query.words.iter().all(|word| crate::fold(&it.title).contains(word))
            });
            Box::pin(futures::future::ready(found.take(query.limit).map(|it| it.number).collect()))
        }

        /// Never answers for older pages.
        fn registrations(
            &self,
            which: Registrations,
        ) -> BoxFuture<'_, Result<Vec<ListedRegistration>, String>> {
            let chain = self.chain.lock().unwrap();
            let found: Vec<_> = match which {
                Registrations::Newest { before: Some(_), .. } => {
                    return Box::pin(futures::future::pending());
                }
                Registrations::Newest { limit, .. } => {
                    chain.iter().rev().take(limit as usize).collect()
                }
                Registrations::Numbers(numbers) => {
                    numbers.iter().map(|it| &chain[*it as usize]).collect()
                }
                Registrations::Ids(ids) => {
                    chain.iter().filter(|it| ids.contains(&id(it.number))).collect()
                }
            };
            Box::pin(futures::future::ready(Ok(found.into_iter().cloned().collect())))
        }

        fn relays(&self, _: Option<String>) -> BoxFuture<'_, Result<Vec<ListedRelay>, String>> {
            Box::pin(futures::future::pending())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        fixed::{Fixed, own, registered},
        *,
    };

    #[tokio::test]
    async fn lists_are_made_once_a_second() {
        let (fixed, now) = (Fixed::new(Vec::new(), Vec::new()), Instant::now());
        let catalogue = CachedCatalogue::new(fixed.clone());
        for (number, after, newest) in
            [(0, Duration::ZERO, 0), (1, LIST_FOR / 2, 0), (2, LIST_FOR, 2)]
        {
            fixed.own.lock().unwrap().push(own(number, ""));
            fixed.chain.lock().unwrap().push(registered(number, ""));
            assert_eq!(catalogue.contents(now + after)[0].published_ms, u64::from(newest));
            assert_eq!(catalogue.registered(None, now + after).await.unwrap()[0].number, newest);
        }
        let mut running: Vec<_> =
            (0..MAX_READERS).map(|_| Box::pin(catalogue.registered(Some(1), now))).collect();
        for reader in &mut running {
            assert!(futures::poll!(reader).is_pending());
        }
        assert!(catalogue.registered(Some(1), now).await.unwrap_err().contains("busy"));
    }

    #[tokio::test]
    async fn searches_for_relays_are_limited_and_shared() {
        let [first, second] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let catalogue = CachedCatalogue::new(Fixed::new(Vec::new(), Vec::new()));
        let mut running: Vec<_> =
            (0..MAX_SEARCHES).map(|_| Box::pin(catalogue.relays(first, None))).collect();
        for search in &mut running {
            assert!(futures::poll!(search).is_pending());
        }
        assert!(catalogue.relays(first, None).await.unwrap_err().contains("busy"));

        assert!(futures::poll!(Box::pin(catalogue.relays(second, None))).is_pending());
        assert!(running.remove(0).await.unwrap_err().contains("busy"));
    }
}
