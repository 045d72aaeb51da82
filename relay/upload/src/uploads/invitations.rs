//! Invitations and their films. A film stays in the origin as long as any invitation lists it.

use std::time::Duration;

use nsn_base::{clock::unix_ms, sync::lock};
use nsn_relay::ContentId;
use tokio::time::timeout;

use super::{State, Uploads};
use crate::{
    Error, Invitation, Link, LinkChange, Listing,
    invitation::{SavedInvitation, check_name},
    secret,
};

/// Maximum number of invitations. With 1,000 films of the longest texts each, they take 1 GB.
const MAX_INVITATIONS: usize = 256;

const DAY_MS: u64 = 24 * 3_600_000;

/// Time that the removal of a film waits while another one is stored.
const ORIGIN_WAIT: Duration = Duration::from_secs(10);

impl State {
    /// The names of the invitations that list a film.
    pub(super) fn holders(&self, id: ContentId) -> Vec<String> {
        let all = self.invitations.values().map(|saved| &saved.invitation);
        all.filter(|it| it.has_film(id)).map(|it| it.name.clone()).collect()
    }
}

impl Uploads {
    /// Creates an invitation for `room` bytes, and returns its token. One that has this name keeps its films, and
    /// its earlier token stops working.
    pub async fn invite(&self, name: &str, room: u64, days: u32) -> Result<String, Error> {
        check_name(name)?;
        if room == 0 {
            return Err(Error::Invalid("the quota is 0 bytes: choose a size such as 20GiB".into()));
        }
        if days == 0 {
            return Err(Error::Invalid(
                "the invitation would last 0 days: choose at least 1".into(),
            ));
        }

        let mut state = self.state().await?;
        let known = state.invitations.get(name).map(|saved| &saved.invitation);
        if known.is_none() && state.invitations.len() >= MAX_INVITATIONS {
            return Err(Error::Invalid(format!(
                "there are {MAX_INVITATIONS} invitations already: revoke one, and remove its films"
            )));
        }

        let token = secret::generate();
        let expires_ms = unix_ms() + u64::from(days) * DAY_MS;
        let invitation = Invitation {
            name: name.to_owned(),
            room,
            expires_ms,
            films: known.map(|it| it.films.clone()).unwrap_or_default(),
            links: known.map(|it| it.links.clone()).unwrap_or_default(),
        };
        let saved = SavedInvitation { token_hash: Some(secret::hash(&token)), invitation };

        self.spool.save_invitation(saved.clone()).await?;
        state.invitations.insert(name.to_owned(), saved);
        Ok(token)
    }

    /// At most `limit` invitations whose names follow `after`.
    pub async fn invitations(&self, after: &str, limit: usize) -> Result<Vec<Invitation>, Error> {
        let state = self.state().await?;
        let all = state.invitations.values().map(|saved| &saved.invitation);
        Ok(all.filter(|it| it.name.as_str() > after).take(limit).cloned().collect())
    }

    /// The invitation of a token.
    pub async fn invitation(&self, token: &str) -> Result<Invitation, Error> {
        self.state().await?.authorize(token, unix_ms()).cloned()
    }

    /// Ends an invitation and its uploads. It stays listed while it has films. Returns it with the films that it had.
    pub async fn revoke(&self, name: &str, removes_films: bool) -> Result<Invitation, Error> {
        let mut state = self.state().await?;
        self.change(&mut state, name, |saved| {
            saved.token_hash = None;
            saved.invitation.expires_ms = saved.invitation.expires_ms.min(unix_ms());
        })
        .await?;

        let own = state.uploads.extract_if(.., |_, it| it.record.borrow().owner == name);
        let own = own.map(|(_, upload)| upload).collect();
        drop(state);
        self.discard(own).await?;

        let saved = self.state().await?.invitations.get(name).cloned();
        let invitation = saved.ok_or(Error::NotFound("invitation"))?.invitation;
        if removes_films {
            let _origin = self.origin.lock().await;
            for film in &invitation.films {
                self.remove_listed(name, film.content_id).await?;
            }
        }

        let mut state = self.state().await?;
        if removes_films {
            self.change(&mut state, name, |saved| saved.invitation.links.clear()).await?;
        }
        let is_empty = |it: &Invitation| it.films.is_empty() && it.links.is_empty();
        if state
            .invitations
            .get(name)
            .is_some_and(|it| it.token_hash.is_none() && is_empty(&it.invitation))
        {
            self.spool.delete_invitation(name).await?;
            state.invitations.remove(name);
        }
        Ok(invitation)
    }

    /// Removes a film of the token's invitation, and its links.
    pub async fn remove_film(&self, token: &str, id: ContentId) -> Result<(), Error> {
        let invitation = self.invitation(token).await?;
        if !invitation.has_film(id) && invitation.links.iter().all(|link| link.content_id != id) {
            return Err(Error::NotFound("film among those of this invitation"));
        }

        let origin = timeout(ORIGIN_WAIT, self.origin.lock()).await;
        let _origin = origin.map_err(|_| Error::Busy("the node is storing a film"))?;
        self.remove_listed(&invitation.name, id).await?;

        let mut state = self.state().await?;
        self.change(&mut state, &invitation.name, |it| {
            it.invitation.links.retain(|link| link.content_id != id)
        })
        .await
    }

    /// Corrects the texts of a link of the token's invitation.
    pub async fn change_link(
        &self,
        token: &str,
        name: &str,
        change: LinkChange,
    ) -> Result<(), Error> {
        let mut state = self.state().await?;
        let invitation = state.authorize(token, unix_ms())?;
        let link = change.apply(invitation.link(name)?.clone())?;

        let owner = invitation.name.clone();
        self.change(&mut state, &owner, |it| it.invitation.set_link(link, unix_ms())).await
    }

    /// The link with this name, of any invitation.
    pub fn link(&self, name: &str) -> Option<Link> {
        lock(&self.links).link(name)
    }

    /// How lists show a film; `None` if no upload has brought it.
    pub fn listing(&self, id: ContentId) -> Option<Listing> {
        lock(&self.links).listing(id)
    }

    /// Takes a film from all invitations, since the operator has published it too or removed it.
    pub async fn release(&self, id: ContentId) -> Result<(), Error> {
        let mut state = self.state().await?;
        for name in state.holders(id) {
            self.unlist(&mut state, &name, id).await?;
        }
        Ok(())
    }

    /// Takes a film from an invitation, and from the origin if no other one lists it. The caller has locked the origin.
    async fn remove_listed(&self, name: &str, id: ContentId) -> Result<(), Error> {
        let holders = self.state().await?.holders(id);
        if holders == [name] {
            self.relay()?.remove_content(id).await.map_err(|error| error.source)?;
            self.node.on_removed(id);
        }
        self.unlist(&mut *self.state().await?, name, id).await
    }

    pub(super) async fn unlist(
        &self,
        state: &mut State,
        name: &str,
        id: ContentId,
    ) -> Result<(), Error> {
        self.change(state, name, |it| it.invitation.films.retain(|film| film.content_id != id))
            .await
    }

    /// Changes an invitation on the disk, and then in memory.
    pub(super) async fn change(
        &self,
        state: &mut State,
        name: &str,
        change: impl FnOnce(&mut SavedInvitation),
    ) -> Result<(), Error> {
        let saved = state.invitations.get_mut(name).ok_or(Error::NotFound("invitation"))?;
        let mut changed = saved.clone();
        change(&mut changed);

        self.spool.save_invitation(changed.clone()).await?;
        let mut links = lock(&self.links);
        links.remove(&saved.invitation);
        links.insert(&changed.invitation);
        *saved = changed;
        Ok(())
    }
}
