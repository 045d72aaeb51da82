//! An invitation: the permission to keep films on this node.

use nsn_relay::{ContentId, content::PRIVATE_TYPE};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Error, Link, NewUpload, text};

/// Maximum length of an invitation's name.
const MAX_NAME: usize = 32;

/// Maximum number of films, and of links, of an invitation.
const MAX_FILMS: usize = 1_000;

/// An invitation to upload films.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// Length of its films in bytes.
    pub fn used(&self) -> u64 {
        self.films.iter().map(|film| film.total_len).sum()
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
    pub(crate) fn set_link(&mut self, link: Link, now_ms: u64) {
        let Some(known) = self.links.iter_mut().find(|it| it.name == link.name) else {
            return self.links.push(link);
        };
        let replaced_ms =
            if known.content_id == link.content_id { known.replaced_ms } else { Some(now_ms) };
        *known = Link { replaced_ms, ..link };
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
