//! What the overview says about registered contents: their copies, and the end of their rent.

// Needed by the code that the codec derives for enums.
#![allow(clippy::cast_possible_truncation)]

use codec::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Number of weeks before the end of the rent from which there is a warning.
pub const WARNING_WEEKS: u32 = 8;

/// Registered contents that lack copies, by the answers of their storage nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingCopies {
    /// Their number: those in the states `lacking` and `lost`.
    pub count: u32,
    /// At most 20 of them, those with the fewest copies first.
    pub worst: Vec<Copies>,
    /// Whether there may be more, since the node has not yet read the catalogue or asked each storage node.
    #[serde(default)]
    pub is_incomplete: bool,
    /// Number of those among them that are lost.
    #[serde(default)]
    pub lost: u32,
    /// Number of further contents that are arriving.
    #[serde(default)]
    pub arriving: u32,
    /// Number of further contents that were never delivered.
    #[serde(default)]
    pub undelivered: u32,
    /// Number of further contents whose copies are unknown.
    #[serde(default)]
    pub unknown: u32,
    /// When the last complete count began, in milliseconds since 1970; `None` before the first one has ended.
    #[serde(default)]
    pub counted_ms: Option<u64>,
}

/// The copies of a registered content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ContentCopies")]
pub struct Copies {
    /// The ContentId, 64 hexadecimal digits.
    pub content_id: String,
    /// Title that its publisher gave it, in any words.
    pub title: String,
    /// Number of the working storage nodes that say that they have all of it.
    pub available: u8,
    /// Number of copies that are paid for.
    pub paid: u8,
    /// What follows from that.
    #[serde(default)]
    pub state: CopyState,
}

/// Whether a registered content has its copies.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Encode, Decode,
)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// It had a whole copy, and all its storage nodes say that they have none.
    Lost,
    /// It has too few copies. It had a whole one, or a storage node that may have one is down.
    Lacking,
    /// It is new, or its first copies are growing.
    Arriving,
    /// A storage node has not answered yet.
    #[default]
    Unknown,
    /// No storage node is known to have ever had all of it.
    Undelivered,
    /// It has all copies that are paid for.
    Complete,
}

/// Registered contents whose rent ends soon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndingRent {
    /// Their number.
    pub count: u32,
    /// At most 20 of them, those that end first.
    pub first: Vec<EndingFilm>,
}

/// A registered content whose rent ends soon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndingFilm {
    /// The ContentId, 64 hexadecimal digits.
    pub content_id: String,
    /// Title that its publisher gave it, in any words.
    pub title: String,
    /// Account of the publisher, in SS58.
    pub publisher: String,
    /// Estimated end of the paid time, in milliseconds since 1970.
    pub ends_ms: u64,
}
