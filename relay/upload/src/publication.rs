//! What the upload worker has made of a link, and what it still has to do. No I/O.
//!
//! The worker has no queue of its own. Its work follows from these records, which change with their invitation's
//! file.

use nsn_relay::ContentId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Link;

/// Time for which a replaced film stays registered, so that its viewers can watch it to its end.
const REPLACED_LIFETIME_MS: u64 = 6 * 3_600_000;

/// Maximum number of finished films of a link. The oldest one beyond that is retired at once.
const MAX_FILMS: usize = 8;

/// Maximum length of a message in bytes.
const MAX_MESSAGE: usize = 600;

/// The revision of a link that was uploaded without asking for a registration.
pub(crate) const ADOPTED: u64 = 0;

/// How the message about a film begins that was registered without its conversion. Stored records and the upload
/// page know such a film by these words, so they must not change.
pub const NOT_CONVERTED: &str =
    "The film could not be converted, so viewers get it as it was uploaded.";

/// The registration of a link's film by the upload worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UploadPublication")]
pub struct Publication {
    /// Address of the worker's account, under which the chain gets the link.
    pub account: String,
    /// Grows with each new version, poster or subtitles: the time of that change in milliseconds since 1970.
    pub revision: u64,
    /// What has become of this revision.
    pub state: PublicationState,
    /// The finished film that the link plays; none while it plays the original.
    #[schemars(with = "Option<String>")]
    pub content_id: Option<ContentId>,
    /// Number of storage nodes that had that film when it was finished.
    pub copies: u8,
    /// Sentences for the uploader; may be empty.
    pub message: String,
    /// Whether the link on the chain has the present title and description.
    pub is_described: bool,
    /// When the worker last finished a film, in milliseconds since 1970.
    pub finished_ms: u64,
    /// All films that the worker may have paid for, oldest first.
    pub films: Vec<FinishedFilm>,
}

/// What has become of a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "UploadPublicationState")]
pub enum PublicationState {
    /// The worker has not finished it yet.
    #[default]
    Waiting,
    /// Storage nodes have its film, and the link on the chain leads there.
    Done,
    /// It cannot be registered. The worker waits for the next revision.
    Failed,
}

/// A film that the worker has made of an upload. No other link has its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinishedFilm {
    /// Its ContentId.
    #[schemars(with = "String")]
    pub content_id: ContentId,
    /// The ContentId of the upload.
    #[schemars(with = "String")]
    pub original_id: ContentId,
}

/// A finished film that was removed or replaced, and that the worker has to retire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UploadRetirement")]
pub struct Retirement {
    /// Address of the account that has registered it.
    pub account: String,
    /// Name of its link, which leaves the chain if it still leads to this film.
    pub link: String,
    /// Whether the link itself was removed. It then leaves the chain with whichever film it has there.
    pub is_link_removed: bool,
    /// Its ContentId.
    #[schemars(with = "String")]
    pub content_id: ContentId,
}

/// A step of the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "UploadStage")]
pub enum Stage {
    /// It makes the film file.
    Converting,
    /// It waits for the chain.
    Registering,
    /// Storage nodes fetch the film.
    Copying,
}

/// What the worker reports about a revision of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "event")]
#[schemars(rename = "UploadReport")]
pub enum Report {
    /// It is at work.
    Progress {
        /// The step.
        stage: Stage,
        /// How much of the step is done.
        percent: u8,
    },
    /// It is about to pay for a film. Since the node saves this first, no registration is forgotten.
    Registering {
        /// The finished film.
        #[schemars(with = "String")]
        content_id: ContentId,
    },
    /// Storage nodes have that film, and the link on the chain leads there.
    Done {
        /// The finished film.
        #[schemars(with = "String")]
        content_id: ContentId,
        /// Number of its copies.
        copies: u8,
        /// Sentences for the uploader.
        message: String,
    },
    /// The link on the chain has this title and description.
    Described {
        /// The title.
        title: String,
        /// The description.
        description: String,
    },
    /// It will try again.
    Delayed {
        /// The reason, for the uploader.
        message: String,
    },
    /// It has given up.
    Failed {
        /// The reason, for the uploader.
        message: String,
    },
}

impl Publication {
    pub(crate) fn new(account: String, revision: u64) -> Self {
        Self { account, revision, ..Self::default() }
    }

    /// Whether the link on the chain says all that this record does.
    pub fn is_settled(&self) -> bool {
        self.state == PublicationState::Done && self.is_described
    }

    /// Begins a new revision. The finished film goes on playing if it was made of this original.
    pub(crate) fn revise(&mut self, original_id: ContentId, now_ms: u64) {
        self.revision = now_ms.max(self.revision + 1);
        self.state = PublicationState::Waiting;
        self.is_described = false;
        self.message.clear();

        let is_made_of_it =
            |id: &ContentId| self.films.contains(&FinishedFilm { content_id: *id, original_id });
        self.content_id = self.content_id.filter(is_made_of_it);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.state == PublicationState::Failed || self.message.starts_with(NOT_CONVERTED)
    }

    /// Has the worker do this revision again. The revision is part of a film's id, so the same result costs nothing.
    pub(crate) fn retry(&mut self) {
        self.state = PublicationState::Waiting;
        self.message.clear();
    }

    pub(crate) fn fail(&mut self, message: String) {
        self.state = PublicationState::Failed;
        self.set_message(message);
    }

    /// Whether the worker may have paid for a film of this original that is not finished yet.
    pub(crate) fn is_begun(&self, original_id: ContentId) -> bool {
        self.films.last().is_some_and(|it| {
            it.original_id == original_id && Some(it.content_id) != self.content_id
        })
    }

    pub(crate) fn has_expired_films(&self, now_ms: u64) -> bool {
        self.state == PublicationState::Done
            && self.films.len() > 1
            && now_ms >= self.finished_ms + REPLACED_LIFETIME_MS
    }

    pub(crate) fn drop_expired_films(&mut self, now_ms: u64) {
        if self.has_expired_films(now_ms) {
            self.films.retain(|film| Some(film.content_id) == self.content_id);
        }
    }

    fn add_film(&mut self, film: FinishedFilm) {
        if !self.films.contains(&film) {
            self.films.push(film);
        }

        let oldest = self.films.iter().position(|it| Some(it.content_id) != self.content_id);
        if let Some(oldest) = oldest.filter(|_| self.films.len() > MAX_FILMS) {
            self.films.remove(oldest);
        }
    }

    fn set_message(&mut self, mut message: String) {
        message.retain(|c| !c.is_control());
        message.truncate(message.floor_char_boundary(MAX_MESSAGE));
        self.message = message;
    }
}

impl Report {
    /// The link after this report; `None` if it has another revision by now.
    pub(crate) fn apply(self, mut link: Link, revision: u64, now_ms: u64) -> Option<Link> {
        let original_id = link.content_id;
        let publication = link.publication.as_mut().filter(|it| it.revision == revision)?;

        match self {
            Self::Progress { .. } => {}
            Self::Registering { content_id } => {
                publication.add_film(FinishedFilm { content_id, original_id });
                publication.message.clear();
            }
            Self::Done { content_id, copies, message } => {
                publication.add_film(FinishedFilm { content_id, original_id });
                publication.state = PublicationState::Done;
                publication.content_id = Some(content_id);
                publication.copies = copies;
                publication.finished_ms = now_ms;
                publication.set_message(message);
            }
            Self::Described { title, description } => {
                publication.is_described = title == link.title && description == link.description;
            }
            // The answer to `Done` may have been lost.
            Self::Delayed { .. } if publication.state == PublicationState::Done => {}
            Self::Delayed { message } => publication.set_message(message),
            Self::Failed { message } => publication.fail(message),
        }
        Some(link)
    }
}

#[cfg(test)]
mod tests;
