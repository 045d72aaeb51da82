//! Removes uploaded films. A film stays in the origin as long as any invitation lists it.

use std::time::Duration;

use nsn_base::clock::unix_ms;
use nsn_relay::ContentId;
use tokio::time::{sleep, timeout};

use super::{State, Uploads};
use crate::{Error, FinishedFilm, Invitation, Record};

/// Time that the removal of a film waits while another one is stored.
const ORIGIN_WAIT: Duration = Duration::from_secs(10);

/// Interval at which the finished films are checked for takedowns.
const TAKEDOWN_INTERVAL: Duration = Duration::from_secs(10);

impl Uploads {
    /// Removes a film of the token's invitation, and its links. Returns a sentence if viewers can still get it.
    pub async fn remove_film(
        &self,
        token: &str,
        id: ContentId,
    ) -> Result<Option<&'static str>, Error> {
        let invitation = self.invitation(token).await?;
        let id = invitation
            .original_of(id)
            .ok_or(Error::NotFound("film among those of this invitation"))?;

        let origin = timeout(ORIGIN_WAIT, self.origin.lock()).await;
        let origin = origin.map_err(|_| Error::Busy("the node is storing a film"))?;
        self.remove_from(&invitation.name, id).await?;
        drop(origin);

        self.removal_notice(&invitation.name, id).await
    }

    /// The upload that has this id, or of which the worker has made the film with this id.
    pub async fn original_of(&self, id: ContentId) -> Result<Option<ContentId>, Error> {
        Ok(self.state().await?.invitations().find_map(|it| it.original_of(id)))
    }

    /// Removes a film from each invitation that has it, for the operator. Only one has a finished film.
    pub async fn remove_everywhere(&self, id: ContentId) -> Result<(), Error> {
        let Some(original_id) = self.original_of(id).await? else { return Ok(()) };

        let _origin = self.origin.lock().await;
        let names = self.state().await?.names_where(|it| it.original_of(id).is_some());
        for name in names {
            self.remove_from(&name, original_id).await?;
        }
        Ok(())
    }

    /// Takes a film from an invitation, and from the origin if no other one lists it. The caller has locked the origin.
    pub(super) async fn remove_from(&self, name: &str, id: ContentId) -> Result<(), Error> {
        self.delete_unless_shared(name, id).await?;

        let mut state = self.state().await?;
        self.change(&mut state, name, |it| it.invitation.remove_film(id)).await?;
        self.pass_listing_on(&mut state, id).await?;

        // A client that resumes would take its earlier upload for a success.
        let has_brought_it = |record: &Record| {
            record.owner == name
                && record.outcome.as_ref().is_some_and(|it| it.content_id == Some(id))
        };
        let ended = state.uploads.extract_if(.., |_, it| has_brought_it(&it.record.borrow()));
        let ended = ended.map(|(_, upload)| upload).collect();
        drop(state);
        self.discard(ended).await
    }

    /// Deletes a film from the origin if only this invitation lists it. The caller has locked the origin.
    async fn delete_unless_shared(&self, name: &str, id: ContentId) -> Result<(), Error> {
        let holders = self.state().await?.holders(id);
        if holders == [name] {
            self.relay()?.remove_content(id).await.map_err(|error| error.source)?;
            self.node.on_removed(id);
        }
        Ok(())
    }

    /// Deletes the originals of the finished films that root takes down. Their verdict refuses them and their links
    /// already. Runs until the disk fails.
    pub(super) async fn follow_takedowns(&self) -> Result<(), Error> {
        loop {
            sleep(TAKEDOWN_INTERVAL).await;
            let names =
                self.state().await?.names_where(|it| self.forbidden_films(it).next().is_some());

            for name in names {
                match self.remove_taken_down(&name).await {
                    // The invitation has just ended, or the shard service restarts.
                    Ok(()) | Err(Error::NotFound(_) | Error::Busy(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }

    async fn remove_taken_down(&self, name: &str) -> Result<(), Error> {
        let saved = self.state().await?.invitations.get(name).cloned();
        let invitation = saved.ok_or(Error::NotFound("invitation"))?.invitation;

        for film in Vec::from_iter(self.forbidden_films(&invitation)) {
            // The operator's own denial can be undone, so it deletes nothing.
            if self.catalogue.is_taken_down(film.content_id).await {
                let _origin = self.origin.lock().await;
                self.delete_unless_shared(name, film.original_id).await?;
                self.unlist(&mut *self.state().await?, name, film.original_id).await?;
            }
        }
        Ok(())
    }

    /// The finished films of an invitation that this node must not serve, and whose originals it still has.
    fn forbidden_films(&self, invitation: &Invitation) -> impl Iterator<Item = FinishedFilm> {
        invitation.finished_films().filter(|it| {
            self.check_not_denied(it.content_id) == Err(Error::Denied)
                && invitation.has_film(it.original_id)
        })
    }

    /// Lists a film under the link of another invitation that has it, once its first uploader has removed it.
    async fn pass_listing_on(&self, state: &mut State, id: ContentId) -> Result<(), Error> {
        let heir = state.holders(id).pop().filter(|_| self.listing(id).is_none());
        let Some(heir) = heir else { return Ok(()) };

        self.change(state, &heir, |saved| {
            let films = saved.invitation.films.iter_mut();
            films.filter(|film| film.content_id == id).for_each(|film| film.is_first = true);
        })
        .await
    }

    async fn removal_notice(
        &self,
        name: &str,
        id: ContentId,
    ) -> Result<Option<&'static str>, Error> {
        let is_stored = match self.relay() {
            Ok(relay) => {
                relay.discover(id.into()).await.is_ok() && relay.content_info(id).is_some()
            }
            Err(_) => false,
        };
        if is_stored || self.catalogue.registration(id).await.is_ok() {
            return Ok(Some(
                "Your link is removed, but the film stays online, since somebody else has published the same file.",
            ));
        }

        let state = self.state().await?;
        let running =
            state.worker_status(unix_ms()).filter(|it| it.is_running).map(|it| it.account);
        let saved = state.invitations.get(name);
        let mut retirements = saved.iter().flat_map(|it| &it.invitation.retirements);
        Ok(retirements.any(|it| running.as_ref() != Some(&it.account)).then_some(
            "Other nodes go on serving the film until this node's operator starts the upload worker again.",
        ))
    }
}
