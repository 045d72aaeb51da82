//! The links of invitations, `/film/-/NAME`. Only this node knows them.

use std::collections::HashMap;

use nsn_relay::ContentId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Error, Invitation, Record, text};

/// Maximum lengths in bytes, as for the links on the chain.
const MAX_TITLE: usize = 400;
const MAX_DESCRIPTION: usize = 1_000;

/// An address that stays when its film or its texts are replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UploadLink")]
pub struct Link {
    /// The node's name for it.
    pub name: String,
    /// The ContentId of its present version, 64 hexadecimal digits.
    #[schemars(with = "String")]
    pub content_id: ContentId,
    /// Empty for a private film.
    pub title: String,
    /// May be empty.
    pub description: String,
    /// When it last moved to another version, in milliseconds since 1970.
    pub replaced_ms: Option<u64>,
}

impl Link {
    pub(crate) fn of_upload(record: &Record, content_id: ContentId) -> Self {
        let Record { link: name, title, description, .. } = record.clone();
        Self { name, content_id, title, description, replaced_ms: None }
    }

    pub(crate) fn is_private(&self) -> bool {
        self.title.is_empty()
    }

    /// Address of its page, relative to the site.
    pub fn page(&self) -> String {
        format!("{}/-/{}", if self.is_private() { "private" } else { "film" }, self.name)
    }
}

/// New texts of a link. One that is `None` stays.
#[derive(Clone, Debug, Default)]
pub struct LinkChange {
    /// The title.
    pub title: Option<String>,
    /// The description.
    pub description: Option<String>,
}

impl LinkChange {
    pub(crate) fn apply(self, link: Link) -> Result<Link, Error> {
        if link.is_private() {
            return Err(Error::Invalid(
                "cannot edit the title or description of a private film: upload a new version"
                    .into(),
            ));
        }

        let title = self.title.unwrap_or(link.title).trim().to_owned();
        let description = self.description.unwrap_or(link.description);
        Self::check_texts(&title, &description)?;
        Ok(Link { title, description, ..link })
    }

    pub(crate) fn check_texts(title: &str, description: &str) -> Result<(), Error> {
        text::check_line("title", title, MAX_TITLE).map_err(Error::Invalid)?;
        text::check_lines("description", description, MAX_DESCRIPTION).map_err(Error::Invalid)
    }
}

/// How lists show an uploaded film.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listing {
    /// Under its link.
    Linked(Link),
    /// Not at all, since its link has moved on.
    Replaced,
}

/// The links of all invitations.
#[derive(Default)]
pub(crate) struct LinkIndex {
    by_name: HashMap<String, Link>,
    /// The name of each film's link, in the invitation that has brought the film. Any viewer has its bytes, so a
    /// later upload must neither rename nor hide it.
    by_film: HashMap<ContentId, Option<String>>,
}

impl LinkIndex {
    pub(crate) fn insert(&mut self, invitation: &Invitation) {
        let names: HashMap<_, _> =
            invitation.links.iter().map(|it| (it.content_id, &it.name)).collect();
        for film in invitation.films.iter().filter(|film| film.is_first) {
            self.by_film.insert(film.content_id, names.get(&film.content_id).copied().cloned());
        }
        self.by_name.extend(invitation.links.iter().map(|link| (link.name.clone(), link.clone())));
    }

    pub(crate) fn remove(&mut self, invitation: &Invitation) {
        for film in invitation.films.iter().filter(|film| film.is_first) {
            self.by_film.remove(&film.content_id);
        }
        for link in &invitation.links {
            self.by_name.remove(&link.name);
        }
    }

    pub(crate) fn link(&self, name: &str) -> Option<Link> {
        self.by_name.get(name).cloned()
    }

    pub(crate) fn listing(&self, id: ContentId) -> Option<Listing> {
        let link = self.by_film.get(&id)?.as_ref().and_then(|name| self.link(name));
        Some(link.map_or(Listing::Replaced, Listing::Linked))
    }
}
