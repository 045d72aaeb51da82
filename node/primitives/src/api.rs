//! What a node and its commands agree on: answers of JSON-RPC methods, error codes, and limits.

pub use nsn_types::code;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    AccountId, Hash,
    catalogue::{Content, State},
};

/// Number of unfinalised blocks that is normal. Usually there are two or three.
pub const MAX_UNFINALIZED: u32 = 20;

/// Whether a validator makes blocks: its last one, `authored`, is at most two rounds of `validators` before `best`.
pub fn is_authoring(authored: u32, best: u32, validators: usize) -> bool {
    best.saturating_sub(authored) as usize <= 2 * validators
}

/// Maximum length of a specification that a node passes on, in bytes.
pub const MAX_SPECIFICATION: usize = 64 << 20;

/// The result of a publication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PublishResult {
    /// The ContentId, 64 hexadecimal digits; viewers request the content by it.
    pub content_id: String,
    /// Media type.
    pub media_type: String,
    /// Size in bytes.
    pub total_len: u64,
    /// Number of shards.
    pub shards: u32,
    /// Whether it was announced on the overlay. Without peers it is not, but the directory lists
    /// it.
    pub announced: bool,
    /// The name under which the same bytes were published before, which is kept.
    #[serde(default)]
    pub known_as: Option<String>,
    /// Whether the content is lost when the node stops, because its data directory is temporary.
    #[serde(default)]
    pub temporary: bool,
}

/// A content published on this super-node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredContent {
    /// The ContentId, 64 hexadecimal digits.
    pub content_id: String,
    /// Media type.
    pub media_type: String,
    /// Length in bytes.
    pub total_len: u64,
    /// Number of shards.
    pub shards: u32,
    /// Name of the file it was published from.
    pub name: String,
    /// Number of shards that are missing or damaged now.
    #[serde(default)]
    pub damaged_shards: u32,
    /// Time of publication, in milliseconds since the Unix epoch; 0 if it is not known.
    #[serde(default)]
    pub published_ms: u64,
}

/// A content that was removed from this super-node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RemovedContent {
    /// The ContentId, 64 hexadecimal digits.
    pub content_id: String,
    /// Name of the file it was published from.
    pub name: String,
    /// Number of removed shards. Shards that other contents use are kept.
    pub shards: u32,
    /// Size of the removed shards in bytes.
    pub bytes: u64,
}

/// An announcement of new content. It is not verified: whether the content is available, and what
/// it shows, is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AnnouncedContent {
    /// The ContentId, 64 hexadecimal digits.
    pub content_id: String,
    /// Size in bytes, as announced.
    pub total_len: u64,
    /// Number of shards, as announced.
    pub shards: u32,
    /// PeerId of the author, verified by the message's signature.
    pub by: String,
}

/// An address that stays when its film or its texts are replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FilmLink {
    /// `ADDRESS/NAME`, or `-/NAME` for an upload to this node.
    pub link: String,
    /// The ContentId of its present version, 64 hexadecimal digits.
    pub content_id: String,
    /// Title, in any words; empty if the film is private, denied or taken down.
    pub title: String,
    /// Description; empty in the same cases.
    pub description: String,
    /// When it last moved to another version, in milliseconds since 1970.
    pub replaced_ms: Option<u64>,
}

/// A content registered on the chain, as of the finalised block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegisteredContent {
    /// Number in the order of registration, from 0.
    pub number: u32,
    /// The ContentId, 64 hexadecimal digits.
    pub content_id: String,
    /// Title that its publisher gave it, in any words; empty if it is a part of another content.
    pub title: String,
    /// Media type.
    pub media_type: String,
    /// Length in bytes.
    pub total_len: u64,
    /// Number of storage nodes that have to keep it.
    pub copies: u8,
    /// Account of the publisher, in SS58.
    #[schemars(with = "String")]
    pub publisher: AccountId,
    /// Block of the registration.
    pub registered: u32,
    /// Block from which storage nodes may delete it, unless it is renewed before.
    pub ends: u32,
    /// Whether storage nodes keep it.
    pub state: RegistrationState,
}

impl From<Content<AccountId>> for RegisteredContent {
    fn from(content: Content<AccountId>) -> Self {
        Self {
            number: content.number,
            content_id: format!("{:x}", Hash::from(content.id)),
            title: String::from_utf8_lossy(&content.title).into(),
            media_type: String::from_utf8_lossy(&content.media_type).into(),
            total_len: content.bytes,
            copies: content.copies,
            publisher: content.publisher,
            registered: content.registered,
            ends: content.ends,
            state: match content.state {
                State::Active => RegistrationState::Active,
                State::Ended => RegistrationState::Ended,
                State::Retired => RegistrationState::Retired,
                State::TakenDown => RegistrationState::TakenDown,
            },
        }
    }
}

/// A page of the contents that an account has registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PublisherPage {
    /// The contents, those that end first at the beginning.
    pub contents: Vec<CountedContent>,
    /// The value of `after` for the next page; null on the last one.
    pub next: Option<String>,
    /// Number of the first registration that is too new to be listed.
    pub next_number: u32,
    /// Whether older ones may be missing or outdated too, since the node is still reading the catalogue.
    pub is_incomplete: bool,
}

/// A registered content with its copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CountedContent {
    /// The registration.
    #[serde(flatten)]
    pub registration: RegisteredContent,
    /// Number of the working storage nodes that say that they have all of it.
    pub available: u8,
    /// What follows from that. The copies of a content that is not active are unknown.
    pub copy_state: nsn_overview::CopyState,
    /// Whether a storage node is known to have had all of it at some time.
    #[serde(default)]
    pub was_whole: bool,
}

/// The films of a leaving node of which no node that stays has a whole copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HandoverPage {
    /// Those among the next 480 of its films.
    pub films: Vec<HandoverFilm>,
    /// `after` of the next page, even if this one has no film; null at the end.
    pub next: Option<String>,
    /// Uploads, publications and streams that the leaving node has begun and not stored yet. Null if it is older than
    /// 0.5.0, and so goes on taking films.
    #[serde(default)]
    pub unfinished: Option<u32>,
    /// Films of this page that count as safe though their last copy is unverified, since its node is older than 0.5.0.
    #[serde(default)]
    pub unverified: u32,
}

/// A film that would be lost with a leaving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HandoverFilm {
    /// The ContentId, 64 hexadecimal digits.
    pub content_id: String,
    /// Its title, or the name of its file.
    pub title: String,
    /// Whether it has an active registration, so that storage nodes fetch it.
    pub is_registered: bool,
    /// Whether one node that stays has a copy, which it has not finished verifying.
    #[serde(default)]
    pub is_being_verified: bool,
}

/// State of a registered content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RegistrationState {
    /// Storage nodes keep it.
    Active,
    /// The paid time is over.
    Ended,
    /// Its publisher took it back.
    Retired,
    /// Governance took it down. It cannot be registered again.
    TakenDown,
}

/// A storage node of a content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StorageNode {
    /// The overlay PeerId, base58.
    pub peer_id: String,
    /// Account that it is bound to, in SS58.
    #[schemars(with = "String")]
    pub account: AccountId,
    /// Room that it has registered, in units of 64 GiB.
    pub units: u32,
    /// Whether it has to keep the content; otherwise it would be the next one to do so.
    pub responsible: bool,
    /// Whether it has retired, and may still have a copy.
    #[serde(default)]
    pub leaving: bool,
    /// Addresses of its shard service, each with `/p2p/PEER_ID`; empty if it cannot be reached now.
    pub addresses: Vec<String>,
}

/// A relay of a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Relay {
    /// The overlay PeerId, base58.
    pub peer_id: String,
    /// Account that it is bound to, in SS58; null if the chain's state cannot be read now.
    #[schemars(with = "Option<String>")]
    pub account: Option<AccountId>,
    /// Seeder component of the account's reputation, 0 to 1000.
    pub seeder_score: u16,
    /// Its region, from its signed service record.
    pub region: String,
    /// Addresses of its shard service, from the same record, each with `/p2p/`.
    pub shard_addrs: Vec<String>,
    /// Addresses of its HTTPS front, from the same record, such as `https://films.example`.
    #[serde(default)]
    pub urls: Vec<String>,
    /// Load from the same record, 0 (idle) to 255 (full).
    pub load: u8,
}

/// A piece of the chain's specification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpecificationPiece {
    /// BLAKE2b-256 hash of the whole specification, 64 hexadecimal digits.
    pub hash: String,
    /// At most 256 KiB of its text; empty at the end.
    pub text: String,
    /// Address of the HTTPS front at which other machines get it; `None` if the node announces none.
    pub url: Option<String>,
    /// In the first piece: advertised overlay addresses of this node, and of up to seven bound nodes that it is
    /// connected to. A new node joins through them if the specification's boot nodes are gone.
    #[serde(default)]
    pub overlay_bootnodes: Vec<String>,
}

/// The secret of a new invitation to upload films. The node does not keep it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UploadToken {
    /// The value for `Authorization: Bearer`.
    pub token: String,
    /// The page for uploads, with the token in its fragment.
    pub link: String,
}
