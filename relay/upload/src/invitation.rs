//! An invitation: the permission to keep films on this node.

use std::collections::HashSet;

use nsn_relay::{ContentId, content::PRIVATE_TYPE};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Error, FinishedFilm, Link, NewUpload, Publication, Retirement, text};

/// Maximum length of an invitation's name.
const MAX_NAME: usize = 32;

/// Maximum number of films, and of links, of an invitation.
const MAX_FILMS: usize = 1_000;

/// Number of paid films that an invitation may replace or remove, beyond one for each that it still has. Rent is not
/// refunded, and the quota does not count what is gone.
pub(crate) const MAX_CHANGES: usize = 20;

/// An invitation to upload films.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UploadInvitation")]
pub struct Invitation {
    /// The operator's name for it.
    pub name: String,
    /// Maximum length of all its films, in bytes.
    pub room: u64,
    /// When its token stops working, in milliseconds since 1970. The films stay.
    pub expires_ms: u64,
    /// What was uploaded with it, oldest first.
    pub films: Vec<UploadedFilm>,
    /// Its links, oldest first. A film without one is an earlier version.
    pub links: Vec<Link>,
    /// Its finished films that the upload worker has yet to retire.
    #[serde(default)]
    pub retirements: Vec<Retirement>,
    /// Number of films that the upload worker has paid for, and that were replaced or removed since the operator last
    /// renewed the invitation. At 20 more than it has paid links, the worker gets no further film.
    #[serde(default)]
    pub changes: usize,
}

/// A film that the holder of an invitation may remove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UploadedFilm {
    /// The ContentId, 64 hexadecimal digits.
    #[schemars(with = "String")]
    pub content_id: ContentId,
    /// Its first title; empty for a private film.
    pub title: String,
    /// Length in bytes.
    pub total_len: u64,
    /// Whether the node did not have it before.
    pub is_first: bool,
}

/// The file of an invitation.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedInvitation {
    /// `None` once it is revoked.
    pub(crate) token_hash: Option<String>,
    #[serde(flatten)]
    pub(crate) invitation: Invitation,
}

impl Invitation {
    /// Length of its films and of their kept attachments, in bytes.
    pub fn used(&self) -> u64 {
        let attachments = self.links.iter().flat_map(|link| link.attachments.values());
        self.films.iter().map(|film| &film.total_len).chain(attachments).sum()
    }

    /// Bytes that are left for further films.
    pub fn free(&self) -> u64 {
        if self.films.len().max(self.links.len()) < MAX_FILMS {
            self.room.saturating_sub(self.used())
        } else {
            0
        }
    }

    pub(crate) fn link(&self, name: &str) -> Result<&Link, Error> {
        let link = self.links.iter().find(|link| link.name == name);
        link.ok_or(Error::NotFound("link among those of this invitation"))
    }

    /// Adds a link, or replaces the one of its name.
    pub(crate) fn set_link(&mut self, link: Link) {
        match self.links.iter_mut().find(|it| it.name == link.name) {
            Some(known) => *known = link,
            None => self.links.push(link),
        }
    }

    /// Whether the worker may pay for one more film.
    pub(crate) fn allows_change(&self) -> bool {
        let paid_links = self.links.iter().filter(|link| link.finished_ids().next().is_some());
        self.changes < MAX_CHANGES + paid_links.count()
    }

    /// Sets the link of an upload. One that the worker registers stays registered. The same bytes begin no revision,
    /// unless the link's finished film `has_ended`.
    pub(crate) fn set_version(&mut self, mut link: Link, has_ended: bool, now_ms: u64) {
        let mut is_repeated = false;
        if let Ok(known) = self.link(&link.name) {
            is_repeated = known.is_made_like(&link) && !has_ended;
            let is_same_film = known.content_id == link.content_id;
            link.replaced_ms = if is_same_film { known.replaced_ms } else { Some(now_ms) };
            link.publication = known.publication.clone().or(link.publication);
        }

        // The link may have been removed while this version was under way.
        for retirement in self.retirements.iter_mut().filter(|it| it.link == link.name) {
            retirement.is_link_removed = false;
        }

        if let Some(publication) = &mut link.publication {
            publication.is_described = false;
            if !is_repeated {
                publication.revise(link.content_id, now_ms);
            }
            if !is_repeated && !self.allows_change() {
                publication.fail(Error::TooManyChanges.to_string());
            }
        }
        self.set_link(link);
    }

    pub(crate) fn publications_mut(&mut self) -> impl Iterator<Item = &mut Publication> {
        self.links.iter_mut().filter_map(|link| link.publication.as_mut())
    }

    /// The upload that has this id, or of which the worker has made the film with this id.
    pub(crate) fn original_of(&self, id: ContentId) -> Option<ContentId> {
        if self.has_film(id) || self.links.iter().any(|link| link.content_id == id) {
            return Some(id);
        }

        self.finished_films()
            .find(|it| it.content_id == id || it.original_id == id)
            .map(|it| it.original_id)
    }

    pub(crate) fn finished_films(&self) -> impl Iterator<Item = FinishedFilm> {
        self.links.iter().flat_map(|it| &it.publication).flat_map(|it| &it.films).copied()
    }

    /// Removes an upload, its links, and what the worker has made of it.
    pub(crate) fn remove_film(&mut self, id: ContentId) {
        self.films.retain(|film| film.content_id != id);
        self.links.retain(|link| link.content_id != id);
        self.publications_mut().for_each(|it| it.films.retain(|film| film.original_id != id));
    }

    /// Notes each finished film that a change has dropped. Nothing else makes the worker retire a film.
    pub(crate) fn record_retirements(&mut self, before: &Self) {
        let kept: HashSet<_> = self.links.iter().flat_map(Link::finished_ids).collect();
        let mut retirements = Vec::new();
        for link in &before.links {
            let dropped = link.finished_ids().filter(|id| !kept.contains(id));
            retirements.extend(dropped.map(|content_id| Retirement {
                is_link_removed: self.link(&link.name).is_err(),
                account: link.owner().to_owned(),
                link: link.name.clone(),
                content_id,
            }));
        }
        self.retirements.extend(retirements);
    }

    /// Counts the paid films that a change has replaced or removed.
    pub(crate) fn count_changes(&mut self, before: &Self) {
        let newest = |link: &Link| link.finished_ids().last();
        let kept: HashSet<_> = self.links.iter().filter_map(newest).collect();
        self.changes +=
            before.links.iter().filter_map(newest).filter(|id| !kept.contains(id)).count();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.films.is_empty() && self.links.is_empty() && self.retirements.is_empty()
    }

    /// Gives the upload of a new version the texts of its link, where it has none.
    pub(crate) fn complete(&self, new: NewUpload) -> Result<NewUpload, Error> {
        if new.link.is_empty() {
            return Ok(new);
        }
        let link = self.link(&new.link)?;
        if link.is_private() != (new.file_type == PRIVATE_TYPE) {
            return Err(Error::Invalid(
                "the versions of a link are all private, or all public".into(),
            ));
        }

        let or = |text: String, known: &String| if text.is_empty() { known.clone() } else { text };
        Ok(NewUpload {
            title: or(new.title, &link.title),
            description: or(new.description, &link.description),
            ..new
        })
    }

    pub(crate) fn has_film(&self, id: ContentId) -> bool {
        self.films.iter().any(|film| film.content_id == id)
    }
}

/// Checks the name of an invitation, which is also that of its file.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    text::check_name(name, MAX_NAME).map_err(Error::Invalid)
}
