//! Collects the facts about a film, and gives its [verdict](crate::verdict).
//!
//! ```text
//! deny list, takedowns ──┐
//! removals, uploads ─────┼──> Facts ──> Verdict ──> requests, lists, counts, eviction
//! chain, super-nodes ─> notes
//! ```
//!
//! A verdict takes only lookups in memory. The first use of a film waits for the chain, and that of a film whose
//! registration is over for the super-nodes (`inquiry`). Afterwards `upkeep` keeps the notes current.

mod eviction;
mod inquiry;
mod notes;
mod sightings;
mod upkeep;

use crate::{
    cache::Cache,
    catalogue::Catalogue,
    content::{BlobId, ContentId},
    deny::{DenyList, Orders},
    removals::Removals,
    store::{
        Origin,
        films::{Film, Films},
    },
    upstream::Upstream,
    verdict::{Audience, Elsewhere, Facts, Stored, Verdict, decide},
};
use notes::{Note, Notes, Outcome, ShardOrders};
use nsn_shard::live::channel_of;
use sightings::Sightings;
use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};
use tokio::sync::Semaphore;

/// Maximum concurrent reads of the chain, and searches for a publisher.
const MAX_READS: usize = 4;
const MAX_SEARCHES: usize = 32;

/// Where the facts come from.
pub(crate) struct Sources {
    pub(crate) deny: DenyList,
    pub(crate) removals: Removals,
    pub(crate) origin: Option<Arc<Origin>>,
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) films: Arc<Films>,
    pub(crate) catalogue: Option<Arc<dyn Catalogue>>,
    /// Set when a relay has started.
    pub(crate) upstream: Arc<OnceLock<Arc<Upstream>>>,
}

/// Gives the verdicts of a node.
pub(crate) struct Judge {
    pub(crate) sources: Sources,
    notes: Notes,
    sightings: Sightings,
    reads: Semaphore,
    searches: Semaphore,
}

impl Judge {
    /// `file` keeps the super-nodes that were seen to publish films.
    pub(crate) fn new(sources: Sources, file: Option<PathBuf>) -> Arc<Self> {
        Arc::new(Self {
            sources,
            notes: Notes::new(),
            sightings: Sightings::new(file),
            reads: Semaphore::new(MAX_READS),
            searches: Semaphore::new(MAX_SEARCHES),
        })
    }

    /// Reads what earlier runs have saved.
    pub(crate) async fn load(&self) {
        self.sources.removals.load().await;
        self.sightings.load().await;
    }

    /// The verdict on a manifest or shard, by what is known now.
    pub(crate) fn verdict(&self, id: BlobId, audience: Audience) -> Verdict {
        decide(&self.facts(ContentId(id)), audience)
    }

    /// Whether other nodes may get a blob, and so be told of it.
    pub(crate) fn is_offered(&self, id: BlobId) -> bool {
        self.verdict(id, Audience::Nodes).is_served()
    }

    /// Whether other nodes may get all blobs of a film. An order against another film can reach its shards.
    pub(crate) fn is_offered_whole(&self, id: ContentId) -> bool {
        let facts = self.facts(id);
        let has_offered_shards = || {
            let film = self.sources.films.peek(id);
            film.is_some_and(|it| {
                it.manifest.shards().iter().all(|it| self.is_offered(it.id.into()))
            })
        };
        decide(&facts, Audience::Nodes).is_served()
            && (facts.of_shards.is_empty() || has_offered_shards())
    }

    /// Whether this node leaves the network.
    pub(crate) async fn is_leaving(&self) -> bool {
        match &self.sources.catalogue {
            Some(catalogue) => catalogue.is_leaving().await,
            None => false,
        }
    }

    /// Whether the operator has denied a content, so that a storage node does not keep it.
    pub(crate) fn denies(&self, id: ContentId) -> bool {
        self.verdict(id.into(), Audience::Nodes).is_denied()
    }

    /// Whether the live stream and the recordings of an account are refused.
    pub(crate) fn denies_channel(&self, account: &[u8; 32]) -> bool {
        self.sources.deny.rules().accounts().contains(account)
    }

    /// Whether a verdict can depend on what a manifest says.
    pub(crate) fn needs_manifests(&self) -> bool {
        self.sources.catalogue.is_some() || !self.sources.deny.rules().shards().is_empty()
    }

    fn facts(&self, id: ContentId) -> Facts {
        let Sources { deny, removals, films, cache, .. } = &self.sources;
        let note = self.notes.get(id).unwrap_or_default();
        let registration = note.registration();
        let film = films.peek(id);
        let mut facts = Facts {
            of_shards: self.against_shards(film.as_deref(), &note),
            is_channel_denied: self.is_channel_denied(id, film.as_deref()),
            is_relay: cache.is_some(),
            stored: self.stored(id),
            is_removed: removals.contains(id),
            state: registration.map(|it| it.state),
            is_playlist: registration.is_some_and(|it| it.is_playlist),
            ..Facts::default()
        };
        if facts.end().is_some() {
            facts.elsewhere = self.elsewhere(id, &note, facts.is_removed);
        }

        let rules = deny.rules();
        let uploads = deny.uploads().borrow();
        facts.own = rules.against(id);
        facts.of_upload = rules.against_upload(id, &uploads);
        facts.of_films = rules.against_shard(id.into(), &uploads);
        facts.is_withdrawn = uploads.withdrawn.contains(&id);

        // A denied account could otherwise stop any film by listing its manifest as a shard.
        if registration.is_some() || film.is_some() || facts.stored != Stored::No {
            facts.of_films.account_since = None;
        }
        facts
    }

    fn stored(&self, id: ContentId) -> Stored {
        match &self.sources.origin {
            Some(origin) if origin.is_published(id) => Stored::Published,
            Some(origin) if origin.stored_share(id) == 0 => Stored::No,
            Some(origin) if origin.is_resting(id.into()) => Stored::Resting,
            Some(_) => Stored::Kept,
            None => Stored::No,
        }
    }

    /// The orders against the shards of a film. They are looked up once after each change of the rules.
    fn against_shards(&self, film: Option<&Film>, note: &Note) -> Orders {
        let deny = &self.sources.deny;
        let rules = deny.rules();
        let revision = rules.revision();
        if let Some(known) = note.shards.filter(|it| it.revision == revision) {
            return known.orders;
        }
        let Some(film) = film.filter(|_| !rules.shards().is_empty()) else {
            return Orders::default();
        };

        let orders = rules.against_shards(film.id, &film.manifest, &deny.uploads().borrow());
        self.notes.update(film.id, |note| note.shards = Some(ShardOrders { revision, orders }));
        orders
    }

    /// Whether a blob is the recording of a denied channel, or a shard that only such a recording has. Any manifest
    /// can name any channel, so that must not reach another film.
    fn is_channel_denied(&self, id: ContentId, film: Option<&Film>) -> bool {
        let Sources { deny, origin, films, .. } = &self.sources;
        if deny.rules().accounts().is_empty() {
            return false;
        }

        let is_denied = |media_type: &str| {
            let account = channel_of(media_type).and_then(|address| deny.account(address));
            account.is_some_and(|account| self.denies_channel(&account))
        };
        if let Some(film) = film {
            return is_denied(film.manifest.media_type());
        }
        if let Some(content) = origin.as_ref().and_then(|origin| origin.content(id)) {
            return is_denied(&content.media_type);
        }

        let is_in_origin = |blob| origin.as_ref().is_some_and(|it| it.len_of(blob).is_some());
        match films.with_shard(id.into(), 2).as_slice() {
            [only] if is_in_origin(only.id.into()) || !is_in_origin(id.into()) => {
                is_denied(only.manifest.media_type())
            }
            _ => false,
        }
    }

    fn elsewhere(&self, id: ContentId, note: &Note, is_removed: bool) -> Elsewhere {
        if self.sightings.publisher(id, &self.sources.removals).is_some() {
            return Elsewhere::Published;
        }

        match note.search.map(|search| search.outcome) {
            // The super-node that was found has removed the film since.
            None | Some(Outcome::Published) => Elsewhere::NotAsked,
            // A provider record outlasts a removal.
            Some(Outcome::Announced) if !is_removed => Elsewhere::Published,
            Some(Outcome::Announced | Outcome::Unknown) => Elsewhere::Unknown,
            Some(Outcome::Nowhere) => Elsewhere::Nowhere,
        }
    }
}
