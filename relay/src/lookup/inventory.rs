//! The answers to questions about what the origin has.

use super::Lookup;
use crate::{
    catalogue::{Catalogue, RegisteredContent},
    content::ContentId,
    error::Refusal,
    verifier::Departure,
    wire::{MAX_STORED, StoredFilm, StoredPage, Verification, WHOLE},
};

impl Lookup {
    /// The answer to [`Kept`](crate::wire::Request::Kept).
    pub(crate) async fn kept(&self, ids: &[ContentId]) -> Result<Vec<u8>, Refusal> {
        self.discover_contents(ids).await?;
        let share = |id| if self.judge.is_offered_whole(id) { self.stored_share(id) } else { 0 };
        Ok(ids.iter().copied().map(share).collect())
    }

    /// The answer to [`Verify`](crate::wire::Request::Verify).
    pub(crate) async fn verify(
        &self,
        leaving: [u8; 32],
        ids: &[ContentId],
    ) -> Result<Vec<Verification>, Refusal> {
        let leaves = match &self.judge.sources.catalogue {
            Some(catalogue) => catalogue.leaves(leaving).await,
            None => None,
        };
        let departure = leaves.map(|leaves| Departure { key: leaving, leaves });

        let verification = |(id, share): (&ContentId, u8)| match &self.verifier {
            Some(verifier) if share == WHOLE => verifier.ask(departure, *id),
            _ => Verification::Missing,
        };
        Ok(ids.iter().zip(self.kept(ids).await?).map(verification).collect())
    }

    /// The answer to [`Published`](crate::wire::Request::Published).
    pub(crate) async fn published(&self, ids: &[ContentId]) -> Result<Vec<bool>, Refusal> {
        self.discover_contents(ids).await?;
        // Relays would evict a film that its publisher denies.
        if self.origin.as_ref().is_some_and(|origin| !origin.is_present()) {
            return Err(Refusal::Internal);
        }

        Ok(ids.iter().map(|id| self.is_published(*id)).collect())
    }

    /// The answer to [`Stored`](crate::wire::Request::Stored).
    pub(crate) async fn stored_after(
        &self,
        after: Option<ContentId>,
    ) -> Result<StoredPage, Refusal> {
        // The names of files are not public otherwise.
        let catalogue = self.judge.sources.catalogue.as_ref().ok_or(Refusal::NotAssigned)?;
        if !catalogue.is_leaving().await {
            return Err(Refusal::NotAssigned);
        }
        // Before the list, so that a film that is stored meanwhile is in one of both.
        let unfinished =
            self.intake.count().await.ok_or(Refusal::Requests)? + self.live.unfinished();
        let unfinished = Some(u32::try_from(unfinished).unwrap_or(u32::MAX));
        let Some(origin) = &self.origin else {
            return Ok(StoredPage { unfinished, ..StoredPage::default() });
        };
        // The films of a disk that is missing since the start are in no list.
        let is_complete = origin.lacks_earlier_contents() == Some(false);
        if !is_complete || !origin.knows_all_contents() || !origin.is_present() {
            return Err(Refusal::Requests);
        }

        let ids = origin.ids_after(after, MAX_STORED);
        let next = ids.get(MAX_STORED - 1).copied();
        let mut page = StoredPage { films: Vec::new(), next, unfinished };
        for content in ids.into_iter().filter_map(|id| origin.content(id)) {
            let mut id = content.content_id;
            let is_published = origin.is_published(id);
            if is_published {
                id = self.registered_form(&**catalogue, id).await.unwrap_or(id);
            }
            page.films.push(StoredFilm { id, is_published, name: content.name });
        }
        Ok(page)
    }

    /// The newest active film that the worker has made of an upload. Viewers get that, so it stands for its original.
    async fn registered_form(&self, catalogue: &dyn Catalogue, id: ContentId) -> Option<ContentId> {
        let forms: Vec<_> = self.judge.sources.deny.uploads().borrow().other_forms(id).collect();
        let mut active = Vec::new();
        for form in forms {
            active.extend(catalogue.content(form).await.ok()?.filter(RegisteredContent::is_active));
        }
        active.into_iter().max_by_key(|it| it.number).map(|it| it.id)
    }
}
