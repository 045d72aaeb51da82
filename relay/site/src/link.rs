//! A link: an address that stays when its film or its texts are replaced.

use nsn_shard::content::ContentId;
use std::fmt;

/// Maximum length of each part of a [`LinkName`]; that of an address.
const MAX_PART: usize = 50;

/// Number of hexadecimal digits in the name of an upload's link.
const UPLOAD_NAME_LEN: usize = 16;

/// What follows `/film/` in the address of a link: `OWNER/NAME`.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub struct LinkName {
    /// Address of an account, or [`Self::LOCAL`].
    pub owner: String,
    /// The name under that owner.
    pub name: String,
}

impl LinkName {
    /// The owner of the links of uploads, which only their node and its partners know.
    pub const LOCAL: &str = "-";

    /// Reads `OWNER/NAME`; `None` if it cannot be a link.
    pub fn parse(text: &str) -> Option<Self> {
        let is_part = |part: &str| {
            (1..=MAX_PART).contains(&part.len())
                && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let (owner, name) = text.trim_end_matches('/').split_once('/')?;
        (is_part(owner) && is_part(name)).then(|| Self { owner: owner.into(), name: name.into() })
    }

    /// Whether its name has the form that uploads get, whatever its owner.
    pub fn may_be_upload(&self) -> bool {
        self.name.len() == UPLOAD_NAME_LEN && self.name.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// Whether its owner is [`Self::LOCAL`].
    pub fn is_local(&self) -> bool {
        self.owner == Self::LOCAL
    }
}

impl fmt::Display for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.name)
    }
}

/// A link as it is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Its owner and name.
    pub name: LinkName,
    /// The present version.
    pub content_id: ContentId,
    /// Empty for a private film.
    pub title: String,
    /// Lines of text; may be empty.
    pub description: String,
    /// When it last moved to another version, in milliseconds since 1970.
    pub replaced_ms: Option<u64>,
}
