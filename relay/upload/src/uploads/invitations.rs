//! Invitations and their links.

use nsn_base::{clock::unix_ms, sync::lock};
use nsn_relay::ContentId;

use super::{State, Uploads};
use crate::{
    Error, Invitation, Link, LinkChange, Listing,
    invitation::{SavedInvitation, check_name},
    secret,
};

/// Maximum number of invitations. With 1,000 films of the longest texts each, they take 1 GB.
const MAX_INVITATIONS: usize = 256;

const DAY_MS: u64 = 24 * 3_600_000;

impl State {
    /// The names of the invitations that list a film.
    pub(super) fn holders(&self, id: ContentId) -> Vec<String> {
        self.names_where(|invitation| invitation.has_film(id))
    }
}

impl Uploads {
    /// Creates an invitation for `room` bytes, and returns its token. One that has this name keeps its films, and
    /// its earlier token stops working.
    pub async fn invite(&self, name: &str, room: u64, days: u32) -> Result<String, Error> {
        check_name(name)?;
        self.check_staying().await?;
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
            changes: 0,
            ..known.cloned().unwrap_or_default()
        };
        let saved = SavedInvitation { token_hash: Some(secret::hash(&token)), invitation };

        self.spool.save_invitation(saved.clone()).await?;
        state.invitations.insert(name.to_owned(), saved);
        Ok(token)
    }

    /// At most `limit` invitations whose names follow `after`.
    pub async fn invitations(&self, after: &str, limit: usize) -> Result<Vec<Invitation>, Error> {
        let state = self.state().await?;
        Ok(state.invitations().filter(|it| it.name.as_str() > after).take(limit).cloned().collect())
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
                self.remove_from(name, film.content_id).await?;
            }
        }

        let mut state = self.state().await?;
        // The worker's last confirmation deletes the invitation too.
        if removes_films && state.invitations.contains_key(name) {
            self.change(&mut state, name, |saved| saved.invitation.links.clear()).await?;
        }
        self.delete_if_ended(&mut state, name).await?;
        Ok(invitation)
    }

    /// Deletes a revoked invitation of which nothing is left.
    pub(super) async fn delete_if_ended(&self, state: &mut State, name: &str) -> Result<(), Error> {
        let saved = state.invitations.get(name);
        if saved.is_some_and(|it| it.token_hash.is_none() && it.invitation.is_empty()) {
            self.spool.delete_invitation(name).await?;
            state.invitations.remove(name);
        }
        Ok(())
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
        self.change(&mut state, &owner, |it| it.invitation.set_link(link)).await
    }

    /// The link with this name, of any invitation.
    pub fn link(&self, name: &str) -> Option<Link> {
        lock(&self.links).link(name)
    }

    /// How lists show a film; `None` if no upload has brought it.
    pub fn listing(&self, id: ContentId) -> Option<Listing> {
        lock(&self.links).listing(id)
    }

    /// Takes a film from all invitations, since the operator has published it too.
    pub async fn release(&self, id: ContentId) -> Result<(), Error> {
        let mut state = self.state().await?;
        for name in state.holders(id) {
            self.unlist(&mut state, &name, id).await?;
        }
        Ok(())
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
        changed.invitation.record_retirements(&saved.invitation);
        changed.invitation.count_changes(&saved.invitation);

        self.spool.save_invitation(changed.clone()).await?;
        let before = std::mem::replace(saved, changed).invitation;
        lock(&self.links).replace(&before, &saved.invitation);
        self.delete_dropped_attachments(&before).await
    }
}
