//! Verdicts that wait until the chain and the super-nodes were asked.

use super::{
    Judge, Sources,
    notes::{Outcome, Reading, Registration, Search},
};
use crate::{
    content::{BlobId, ContentId},
    error::Refusal,
    verdict::{Audience, Elsewhere, Facts, Verdict, decide},
};
use libp2p::PeerId;
use std::time::{Duration, Instant};

/// Time after which a request for a film that is gone asks again.
const GONE_LASTS: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 3000 });

/// Time after which a registration is read again, while the node's index does not report changes.
const UNFOLLOWED_LASTS: Duration = Duration::from_secs(5);

/// Time after which a request has the film's super-node asked again. The request does not wait for that.
pub(super) const SIGHTING_LASTS: Duration =
    Duration::from_millis(if cfg!(test) { 20 } else { 30_000 });

/// Maximum time of a search for a publisher. A page waits 5 s for a manifest, and then shows a player.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 1000 } else { 4000 });

/// Maximum number of films that are looked at for one shard.
pub(super) const MAX_SHARING: usize = 16;

impl Judge {
    /// The verdict on a film, with all facts.
    ///
    /// # Errors
    /// If too many searches are running, or the origin's disk fails.
    pub(crate) async fn check_film(
        &self,
        id: ContentId,
        audience: Audience,
    ) -> Result<Verdict, Refusal> {
        let mut facts = self.facts(id);
        if self.needs_inquiry(id, &facts, audience) {
            Box::pin(self.inquire(id, audience)).await?;
            facts = self.facts(id);
            if !decide(&facts, audience).is_served() {
                self.notes.set_due(id);
            }
        }
        if self.protect_shards(id, &facts) {
            facts = self.facts(id);
        }

        if facts.elsewhere == Elsewhere::Published && !self.was_searched(id, SIGHTING_LASTS) {
            self.notes.set_due(id);
        }
        Ok(decide(&facts, audience))
    }

    /// Like [`Self::check_film`], for a blob that need not be a manifest.
    pub(crate) async fn check_blob(
        &self,
        id: BlobId,
        audience: Audience,
    ) -> Result<Verdict, Refusal> {
        let facts = self.facts(ContentId(id));
        if facts.of_films.account_since.is_some() || facts.of_films.is_barred {
            // A film that protects the shard may not have been requested since the order.
            for film in self.sources.films.with_shard(id, MAX_SHARING) {
                Box::pin(self.check_film(film.id, Audience::Nodes)).await?;
            }
        } else if facts.end().is_none() && facts.of_shards.is_empty() {
            return Ok(decide(&facts, audience));
        }
        Box::pin(self.check_film(ContentId(id), audience)).await
    }

    fn needs_inquiry(&self, id: ContentId, facts: &Facts, audience: Audience) -> bool {
        let is_unlisted = self.sources.origin.as_ref().is_some_and(|origin| !origin.is_listed());
        self.needs_reading(id, facts)
            || self.needs_search(id, facts, audience)
            || (is_unlisted && facts.end().is_some())
    }

    fn needs_reading(&self, id: ContentId, facts: &Facts) -> bool {
        if self.sources.catalogue.is_none() {
            return false;
        }
        let note = self.notes.get(id).unwrap_or_default();
        let Some(reading) = note.reading.filter(|_| note.is_read()) else {
            return true;
        };

        // The index reports a renewal later than its publisher sees it.
        let age = reading.made_at.elapsed();
        let is_followed = reading.is_followed && !self.sources.deny.rules().is_incomplete();
        (age >= GONE_LASTS && decide(facts, Audience::Viewers).is_gone())
            || (age >= UNFOLLOWED_LASTS && !is_followed)
    }

    /// Whether the verdict depends on a search, and there is no recent one.
    fn needs_search(&self, id: ContentId, facts: &Facts, audience: Audience) -> bool {
        let verdict_if = |elsewhere| decide(&Facts { elsewhere, ..*facts }, audience);
        match facts.elsewhere {
            _ if verdict_if(Elsewhere::Published) == verdict_if(Elsewhere::Nowhere) => false,
            Elsewhere::NotAsked => true,
            Elsewhere::Published => false,
            Elsewhere::Unknown | Elsewhere::Nowhere => !self.was_searched(id, GONE_LASTS),
        }
    }

    pub(super) fn was_searched(&self, id: ContentId, within: Duration) -> bool {
        self.notes.get(id).is_some_and(|note| note.was_searched_within(within, Instant::now()))
    }

    /// Asks for the facts that are missing or too old.
    pub(super) async fn inquire(&self, id: ContentId, audience: Audience) -> Result<(), Refusal> {
        let _turn = self.notes.take_turn(id).await;
        if self.needs_reading(id, &self.facts(id)) {
            self.read_registration(id).await;
        }
        if let Some(origin) =
            self.sources.origin.as_ref().filter(|_| self.facts(id).end().is_some())
        {
            origin.discover_content(id).await.map_err(|_| Refusal::Internal)?;
        }
        if self.needs_search(id, &self.facts(id), audience) {
            self.search(id).await?;
        }
        Ok(())
    }

    async fn read_registration(&self, id: ContentId) {
        let Sources { catalogue: Some(catalogue), deny, .. } = &self.sources else { return };
        let _permit = self.reads.acquire().await;
        let version = self.notes.get(id).unwrap_or_default().version;
        let is_incomplete = deny.rules().is_incomplete();
        let read = catalogue.content(id).await;

        let content = read.as_ref().ok().and_then(Option::as_ref);
        if let Some(content) = content {
            deny.change(|rules| rules.add_registration(content));
            if is_incomplete && !content.is_active() && catalogue.is_taken_down(id).await {
                deny.change(|rules| rules.add_unindexed(id));
            }
        }

        self.notes.update(id, |note| {
            let known = note.registration().filter(|_| read.is_err());
            note.reading = Some(Reading {
                version,
                made_at: Instant::now(),
                is_followed: read.is_ok() && !is_incomplete,
                registration: content.map(Registration::from).or(known),
            });
        });
    }

    /// Asks the super-nodes whether they publish a film. Fails if too many searches are running.
    pub(super) async fn search(&self, id: ContentId) -> Result<(), Refusal> {
        let Sources { upstream, removals, .. } = &self.sources;
        let upstream = upstream.get().ok_or(Refusal::Requests)?;
        let _permit = self.searches.try_acquire().map_err(|_| Refusal::Requests)?;
        let known = self.sightings.publisher(id, removals);
        let was_removed = removals.contains(id);
        let answers = upstream.find_publisher(id, known, SEARCH_TIMEOUT).await;

        if let Some(peer) = answers.publisher {
            self.sightings.insert(id, peer, was_removed && removals.is_from(&peer.to_string(), id));
        } else if known.is_none_or(|peer| answers.has_denied(peer)) {
            self.sightings.remove(id);
        }

        let outcome = if answers.publisher.is_some() {
            Outcome::Published
        } else if answers.silent_providers().any(|peer| !self.is_storage_node(peer)) {
            Outcome::Announced
        } else if answers.is_complete() {
            Outcome::Nowhere
        } else {
            Outcome::Unknown
        };
        self.notes
            .update(id, |note| note.search = Some(Search { made_at: Instant::now(), outcome }));
        Ok(())
    }

    fn is_storage_node(&self, peer: PeerId) -> bool {
        let view = self.sources.catalogue.as_ref().map(|catalogue| catalogue.watch());
        view.is_some_and(|view| view.borrow().peers.values().any(|it| *it == peer))
    }

    /// Tells the rules of a film whose shards are exempt: a spared one, or one that may be older than a denied account's.
    /// Returns whether it is such a film, and was not known.
    pub(super) fn protect_shards(&self, id: ContentId, facts: &Facts) -> bool {
        let Sources { deny, films, .. } = &self.sources;
        let earlier_number = facts.of_shards.account_since.and_then(|_| {
            let number = self.notes.get(id)?.registration()?.number;
            (!deny.rules().is_earlier(id, number)).then_some(number)
        });
        let is_spared = {
            let rules = deny.rules();
            rules.is_spared(id) && !rules.shards().contains_key(&id)
        };
        if earlier_number.is_none() && !is_spared {
            return false;
        }

        let Some(film) = films.peek(id) else { return false };
        deny.change(|rules| match earlier_number {
            Some(number) => rules.add_earlier(id, number, &film.manifest),
            None => rules.resolve(id, &film.manifest),
        });
        true
    }
}
