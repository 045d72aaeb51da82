//! What is saved of an upload beside its bytes.

use std::{collections::BTreeSet, time::Duration};

use nsn_media::language::is_tag;
use nsn_relay::{
    ContentId,
    content::{PRIVATE_TYPE, extension_of, media_type_of},
    store::MAX_NAME,
};
use serde::{Deserialize, Serialize};

use crate::{Error, LinkChange, Registration, secret};

/// Time without progress after which an upload is deleted. Its outcome is kept as long.
const LIFETIME_MS: u64 = 24 * 3_600_000;

/// Length of a shard in bytes. Less does not count as progress.
pub(crate) const SHARD_LEN: u64 = 1 << 20;

/// Maximum length of a content's name without its extension, in bytes. The link has the whole title.
const MAX_STEM: usize = MAX_NAME - 5;

/// Name of the attachment with the poster. Those with subtitles are `subtitles.LANGUAGE`.
pub const POSTER: &str = "poster.jpg";

/// What a client states at the beginning of an upload. Each text may be empty.
#[derive(Clone, Debug, Default)]
pub struct NewUpload {
    /// Length in bytes.
    pub len: u64,
    /// Name of the file.
    pub file_name: String,
    /// Its media type, which counts if the name has no known extension.
    pub file_type: String,
    /// Title; empty for that of the link, or else the name of the file.
    pub title: String,
    /// Description; empty for that of the link.
    pub description: String,
    /// Name of the link that moves to this film; empty for a new one.
    pub link: String,
    /// Whether location tags are blanked.
    pub removes_location: bool,
    /// Whether the bytes decide the media type, also if the name gives one.
    pub detects_type: bool,
    /// Whether the uploader agrees that the upload worker writes title and description to the chain.
    pub allows_registration: bool,
    /// A text that the client gets back unchanged.
    pub metadata: String,
}

/// The state of an upload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Length in bytes.
    pub len: u64,
    /// Bytes that are on the disk for certain.
    pub offset: u64,
    /// See [`NewUpload::metadata`].
    pub metadata: String,
    /// `None` while it is received or stored.
    pub outcome: Option<Outcome>,
    /// The content, if it is a registered one that goes to storage nodes.
    pub registered: Option<ContentId>,
    /// Number of storage nodes that have all of it.
    pub copies: usize,
    /// Name of its invitation, or address of its account, which is longer than any name.
    pub(crate) owner: String,
    /// Name of its link.
    pub(crate) link: String,
    pub(crate) title: String,
    pub(crate) description: String,
    pub(crate) media_type: String,
    pub(crate) removes_location: bool,
    #[serde(default)]
    pub(crate) detects_type: bool,
    /// Address of the account with which the upload worker registers it.
    #[serde(default)]
    pub(crate) account: Option<String>,
    /// Whether that worker converts it.
    #[serde(default)]
    pub(crate) is_converted: bool,
    /// Names of its poster and its subtitles.
    pub(crate) attachments: BTreeSet<String>,
    /// When it began, gained a shard or ended, in milliseconds since 1970.
    pub(crate) progress_ms: u64,
}

/// What became of a complete upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// `None` if it has failed.
    pub content_id: Option<ContentId>,
    /// Why it has failed, or what the publisher should know; may be empty.
    pub message: String,
    /// Address of its page, relative to the site.
    pub page: Option<String>,
}

impl Outcome {
    pub(crate) fn failed(error: &Error) -> Self {
        Self { content_id: None, message: error.to_string(), page: None }
    }
}

impl Record {
    pub(crate) fn new(invitation: &str, new: NewUpload, now_ms: u64) -> Result<Self, Error> {
        if new.len == 0 {
            return Err(Error::Invalid("the file is empty".into()));
        }

        // Only known types, so that a client cannot name a channel or a table in parameters.
        let named = extension_of(media_type_of(&new.file_name));
        let extension = named.or(extension_of(&new.file_type)).unwrap_or_default();

        let stem = new.file_name.rsplit_once('.').filter(|_| named.is_some()).map(|(stem, _)| stem);
        let titles = [&new.title, stem.unwrap_or(&new.file_name)].map(str::trim);
        let title = titles.into_iter().find(|it| !it.is_empty()).unwrap_or("Untitled");
        LinkChange::check_texts(title, &new.description)?;

        let record = Self {
            len: new.len,
            owner: invitation.to_owned(),
            link: if new.link.is_empty() { secret::link_name() } else { new.link },
            metadata: new.metadata,
            progress_ms: now_ms,
            ..Self::default()
        };
        if new.file_type == PRIVATE_TYPE {
            return Ok(Self { media_type: new.file_type, ..record });
        }

        Ok(Self {
            title: title.to_owned(),
            description: new.description,
            media_type: media_type_of(&format!(".{extension}")).to_owned(),
            removes_location: new.removes_location,
            detects_type: new.detects_type || extension.is_empty(),
            ..record
        })
    }

    pub(crate) fn of_registration(id: ContentId, registration: &Registration, now_ms: u64) -> Self {
        let owner = registration.publisher.clone();
        Self {
            len: registration.len,
            registered: Some(id),
            owner,
            progress_ms: now_ms,
            ..Self::default()
        }
    }

    pub(crate) fn is_private(&self) -> bool {
        self.media_type == PRIVATE_TYPE
    }

    /// Whether all bytes have arrived.
    pub fn is_complete(&self) -> bool {
        self.offset == self.len
    }

    pub(crate) fn is_storing(&self) -> bool {
        self.is_complete() && self.outcome.is_none()
    }

    /// When it is deleted unless it goes on, in milliseconds since 1970.
    pub fn expires_ms(&self) -> u64 {
        self.progress_ms.saturating_add(LIFETIME_MS)
    }

    pub(crate) fn idle_time(&self, now_ms: u64) -> Duration {
        Duration::from_millis(now_ms.saturating_sub(self.progress_ms))
    }

    pub(crate) fn advance(&mut self, offset: u64, now_ms: u64) {
        if offset / SHARD_LEN > self.offset / SHARD_LEN {
            self.progress_ms = now_ms;
        }
        self.offset = offset;
    }

    /// Bytes of the disk that it still needs: the rest, the copy in the origin, and with subtitles the film file.
    pub(crate) fn disk_needed(&self) -> u64 {
        if self.registered.is_some() {
            return self.len.saturating_sub(self.offset);
        }

        self.len.saturating_mul(2 + u64::from(self.has_subtitles())).saturating_sub(self.offset)
    }

    pub(crate) fn has_subtitles(&self) -> bool {
        self.attachments.iter().any(|name| language_of(name).is_some())
    }

    /// The name of its content, if that has this type.
    pub(crate) fn name(&self, media_type: &str) -> String {
        let extension = extension_of(media_type).map(|it| format!(".{it}"));
        let mut stem =
            if self.is_private() { "private".into() } else { without_slashes(&self.title) };
        stem.truncate(stem.floor_char_boundary(MAX_STEM));
        stem + &extension.unwrap_or_default()
    }
}

/// The language of an attachment with subtitles.
pub fn language_of(attachment: &str) -> Option<&str> {
    attachment.strip_prefix("subtitles.").filter(|tag| is_tag(tag))
}

/// A title as the name of a file. The pages turn the division slash back.
fn without_slashes(title: &str) -> String {
    title.replace('/', "∕")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(file_name: &str, file_type: &str, title: &str) -> Result<String, Error> {
        let [file_name, file_type, title] = [file_name, file_type, title].map(String::from);
        let new = NewUpload { len: 1, file_name, file_type, title, ..NewUpload::default() };
        Record::new("a", new, 0).map(|record| record.name(&record.media_type))
    }

    #[test]
    fn name_has_title_and_extension() {
        assert_eq!(name("a.b.MP4", "text/html", "").unwrap(), "a.b.mp4");
        assert_eq!(name("blob", "video/webm;channel=5F", " 1/2 ").unwrap(), "1∕2.webm");
        assert_eq!(name("", "", "").unwrap(), "Untitled");
        name("a.mp4", "", "two\nlines").unwrap_err();
    }

    proptest! {
        #[test]
        fn names_fit_the_origin(file in "\\PC{0,90}(\\.webm)?", title in "(\\PC|/){0,120}") {
            if let Ok(name) = name(&file, "", &title) {
                prop_assert!(name.len() <= MAX_NAME && !name.contains('/'));
            }
        }
    }
}
