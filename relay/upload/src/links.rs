//! The links of invitations: `/film/-/NAME`, and also `/film/ADDRESS/NAME` if the upload worker registers the film.

use std::collections::{BTreeMap, HashMap};

use nsn_relay::{BlobId, ContentId, UploadedFilms};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{Error, Invitation, Publication, PublicationState, Record, publication::ADOPTED, text};

/// Maximum lengths in bytes, as for the links on the chain.
const MAX_TITLE: usize = 400;
const MAX_DESCRIPTION: usize = 1_000;

/// An address that stays when its film or its texts are replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UploadLink")]
pub struct Link {
    /// The node's name for it.
    pub name: String,
    /// The ContentId of its present version as it was uploaded, 64 hexadecimal digits.
    #[schemars(with = "String")]
    pub content_id: ContentId,
    /// Empty for a private film.
    pub title: String,
    /// May be empty.
    pub description: String,
    /// When it last moved to another version, in milliseconds since 1970.
    pub replaced_ms: Option<u64>,
    /// Names and lengths of the poster and the subtitles that the node keeps for the upload worker.
    #[serde(default)]
    pub attachments: BTreeMap<String, u64>,
    /// Their hashes, by which the same bytes are known again. Those of version 0.3.0 have none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attachment_hashes: BTreeMap<String, String>,
    /// None unless the upload worker registers its film.
    #[serde(default)]
    pub publication: Option<Publication>,
}

impl Link {
    pub(crate) fn of_upload(record: &Record, content_id: ContentId) -> Self {
        let Record { link: name, title, description, account, .. } = record.clone();
        Self {
            name,
            content_id,
            title,
            description,
            replaced_ms: None,
            attachments: BTreeMap::new(),
            attachment_hashes: BTreeMap::new(),
            publication: account.map(|account| Publication::new(account, ADOPTED)),
        }
    }

    /// Whether its film is encrypted.
    pub fn is_private(&self) -> bool {
        self.title.is_empty()
    }

    /// The address of the worker's account, or `-` if only this node has the link.
    pub fn owner(&self) -> &str {
        self.publication.as_ref().map_or("-", |publication| &publication.account)
    }

    /// Address of its page, relative to the site.
    pub fn page(&self) -> String {
        let folder = if self.is_private() { "private" } else { "film" };
        format!("{folder}/{}/{}", self.owner(), self.name)
    }

    /// The film that viewers get: the finished one, and until then the original.
    pub fn played_id(&self) -> ContentId {
        self.publication.as_ref().and_then(|it| it.content_id).unwrap_or(self.content_id)
    }

    /// The films that the worker may have registered for it.
    pub fn finished_ids(&self) -> impl Iterator<Item = ContentId> {
        self.publication.iter().flat_map(|it| &it.films).map(|film| film.content_id)
    }

    /// Adds or replaces the poster or subtitles.
    pub(crate) fn attach(&mut self, name: &str, bytes: &[u8]) {
        self.attachments.insert(name.to_owned(), bytes.len() as u64);
        self.attachment_hashes.insert(name.to_owned(), BlobId::of(bytes).to_string());
    }

    /// Whether the worker has made its film of the bytes that `other` has, or is about to.
    pub(crate) fn is_made_like(&self, other: &Self) -> bool {
        self.publication.as_ref().is_some_and(|it| it.state != PublicationState::Failed)
            && self.content_id == other.content_id
            && self.attachments == other.attachments
            && self.attachment_hashes == other.attachment_hashes
    }

    /// Has the worker make its film anew.
    pub(crate) fn revise(&mut self, now_ms: u64) {
        if let Some(publication) = &mut self.publication {
            publication.revise(self.content_id, now_ms);
        }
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

        let publication = link.publication.map(|it| Publication { is_described: false, ..it });
        Ok(Link { title, description, publication, ..link })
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
    Linked(Box<Link>),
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
    /// What the shard service needs for its verdicts.
    pub(crate) films: watch::Sender<UploadedFilms>,
}

impl LinkIndex {
    pub(crate) fn replace(&mut self, before: &Invitation, after: &Invitation) {
        self.remove(before);
        self.insert(after);

        let has_same_films = before.retirements == after.retirements
            && before.finished_films().eq(after.finished_films());
        if !has_same_films {
            self.films.send_modify(|films| replace_films(films, before, after));
        }
    }

    fn insert(&mut self, invitation: &Invitation) {
        let names: HashMap<_, _> =
            invitation.links.iter().map(|it| (it.played_id(), &it.name)).collect();
        for id in own_films(invitation) {
            self.by_film.insert(id, names.get(&id).copied().cloned());
        }
        self.by_name.extend(invitation.links.iter().map(|link| (link.name.clone(), link.clone())));
    }

    fn remove(&mut self, invitation: &Invitation) {
        for id in own_films(invitation) {
            self.by_film.remove(&id);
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
        Some(link.map(Box::new).map_or(Listing::Replaced, Listing::Linked))
    }
}

fn replace_films(films: &mut UploadedFilms, before: &Invitation, after: &Invitation) {
    before.finished_films().for_each(|film| films.remove(film.content_id));
    for retirement in &before.retirements {
        films.withdrawn.remove(&retirement.content_id);
    }

    after.finished_films().for_each(|film| films.insert(film.content_id, film.original_id));
    films.withdrawn.extend(after.retirements.iter().map(|it| it.content_id));
}

/// The films that an invitation has brought, and those that the worker has made for it.
fn own_films(invitation: &Invitation) -> impl Iterator<Item = ContentId> {
    let originals =
        invitation.films.iter().filter(|film| film.is_first).map(|film| film.content_id);
    originals.chain(invitation.links.iter().flat_map(Link::finished_ids))
}
