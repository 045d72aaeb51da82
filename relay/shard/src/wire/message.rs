//! Requests and response headers.

// The derive for an enum casts each variant's index, which is written out and below 256.
#![allow(clippy::cast_possible_truncation)]

use super::{Code, Cost};
use crate::{
    content::{BlobId, ContentId, manifest::ShardEntry},
    live::Position,
};
use codec::{Decode, Encode};
use serde::Serialize;

/// Maximum number of ids in one [`Request::Has`] or [`Request::Kept`]; as many as fit a frame.
pub const MAX_HAS: usize = 120;

/// A request of a viewer or relay.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Request {
    /// Requests a blob or a part of it as the body.
    #[codec(index = 0)]
    Get {
        /// Id of the blob.
        id: BlobId,
        /// Requested bytes, as the first and one past the last; `None` for all. Must lie within the
        /// blob, whatever the encoding.
        range: Option<(u64, u64)>,
        /// Encoding of the body.
        encoding: Encoding,
        /// Whether a relay without the blob should fetch it. Relays send `false` to each other, so
        /// that requests cannot loop.
        fill: bool,
    },
    /// Asks which of these blobs the service holds. The body has one byte per id, 0 or 1. At most
    /// [`MAX_HAS`] ids.
    #[codec(index = 1)]
    Has {
        /// Ids of the blobs.
        ids: Vec<BlobId>,
    },
    /// Requests the service's status. The body is a SCALE [`ServiceStatus`].
    #[codec(index = 2)]
    Status,
    /// Like `Get`, with a priority. The header of the response contains the cost.
    #[codec(index = 3)]
    GetAs {
        /// Priority of the request.
        priority: Priority,
        /// Id of the blob.
        id: BlobId,
        /// As in `Get`.
        range: Option<(u64, u64)>,
        /// As in `Get`.
        encoding: Encoding,
        /// As in `Get`.
        fill: bool,
    },
    /// Asks how much of these contents the service stores permanently. The body has one byte per id:
    /// 0 for nothing, 1 to 254 for a part in steps of 1/254, 255 if all of it is stored and synced.
    /// At most [`MAX_HAS`] ids.
    #[codec(index = 4)]
    Kept {
        /// Ids of the contents.
        contents: Vec<ContentId>,
    },
    /// Offers a content to a storage node. If it accepts, it requests the manifest and the shards
    /// over streams that it opens on the same QUIC connection. The response has no body.
    #[codec(index = 5)]
    Offer {
        /// Id of the content.
        content: ContentId,
    },
    /// Requests the next [head](crate::live::Head) of a live stream. The body is the number of steps from the
    /// sender to the service in one byte, and the signed head. It is empty if none comes within 3 s.
    #[codec(index = 6)]
    Follow {
        /// Account of the channel.
        channel: [u8; 32],
        /// Time of the newest head that the client has; 0 if it has none.
        after: u64,
        /// Number of viewers at and below the client. `None` asks for a place among the followers without
        /// taking it.
        viewers: Option<u32>,
    },
    /// Offers a live stream to a super-node, from a client whose identity is the channel's live key. The node
    /// sends `Follow` and `Get` over the same QUIC connection. The body is its time in milliseconds since 1970 and
    /// the bytes per second that it takes, as two `u64`.
    #[codec(index = 7)]
    Live {
        /// Account of the channel.
        channel: [u8; 32],
    },
    /// Asks a super-node to fetch the film of an ended stream, beside a running one. It follows `Live` on the
    /// same connection, and is repeated. The body is a SCALE [`FilmStatus`](crate::live::FilmStatus).
    #[codec(index = 8)]
    Film {
        /// Account of the channel.
        channel: [u8; 32],
        /// Id of the stream.
        stream: u64,
        /// Id of its film.
        content: ContentId,
        /// Title of its show.
        title: Option<String>,
    },
    /// Asks which of these registrations the service has ever known to have a whole copy, which tells a loss
    /// from a content that never came. The body has one byte per number: 1 if so, else 0. At most [`MAX_HAS`].
    #[codec(index = 9)]
    WasWhole {
        /// Numbers of the registrations on the chain.
        numbers: Vec<u32>,
    },
    /// Requests the manifest of a content that root has taken down, in order to refuse its shards too. The body
    /// is the manifest.
    #[codec(index = 10)]
    Barred {
        /// Id of the content.
        content: ContentId,
    },
    /// Asks which of these contents are published at the service, unlike those that it caches or keeps as a
    /// storage node. The body has one byte per id, 0 or 1. At most [`MAX_HAS`] ids.
    #[codec(index = 11)]
    Published {
        /// Ids of the contents.
        contents: Vec<ContentId>,
    },
    /// Like `Film`, for a film file whose shards the super-node joins from the parts that it has stored.
    #[codec(index = 12)]
    FilmFile {
        /// As in `Film`.
        channel: [u8; 32],
        /// As in `Film`.
        stream: u64,
        /// As in `Film`.
        content: ContentId,
        /// Id of a manifest of the same bytes, in which each part is a shard. The sender serves only these pieces.
        pieces: ContentId,
        /// As in `Film`.
        title: Option<String>,
    },
    /// Like `Follow`, for a further quality. It needs no place among the followers.
    #[codec(index = 13)]
    FollowQuality {
        /// As in `Follow`.
        channel: [u8; 32],
        /// Number of the quality, from 1.
        quality: u8,
        /// As in `Follow`.
        after: u64,
    },
    /// Requests heads that list the stored parts of a running stream. The body is a SCALE list of
    /// [`PastHead`](crate::live::PastHead). A relay asks its parent for them.
    #[codec(index = 14)]
    PastHeads {
        /// Account of the channel.
        channel: [u8; 32],
        /// Id of the stream.
        stream: u64,
        /// Number of the quality.
        quality: u8,
        /// Where the list begins.
        from: Position,
    },
    /// Requests a blob of a further quality or of the past as the body. It is sent behind the responses to `Get`,
    /// so that a slow line carries the first quality.
    #[codec(index = 15)]
    Part {
        /// Account of the channel.
        channel: [u8; 32],
        /// Its id and length.
        part: ShardEntry,
        /// Whether it is of the past. It is then sent last, and a relay that lacks it asks its parent.
        is_past: bool,
    },
    /// Asks a node that is leaving which contents it has stored whole. The body is a SCALE
    /// [`StoredPage`](super::StoredPage).
    #[codec(index = 16)]
    Stored {
        /// `next` of the page before.
        after: Option<ContentId>,
    },
    /// Asks a node to verify its copies on the disk, because another node leaves. The body has one
    /// [`Verification`](super::Verification) per id. At most [`MAX_HAS`] ids.
    #[codec(index = 17)]
    Verify {
        /// Overlay key of the leaving node.
        leaving: [u8; 32],
        /// Ids of the contents.
        contents: Vec<ContentId>,
    },
}

/// Priority of a request among those of one viewer. An overloaded service refuses lower priorities
/// first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    /// Not needed yet.
    #[codec(index = 0)]
    Prefetch,
    /// Played next.
    #[codec(index = 1)]
    Play,
    /// The user jumped to this position, and playback waits for it.
    #[codec(index = 2)]
    Seek,
}

/// Encoding of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Encoding {
    /// Only the bytes; the client can verify them once it has the whole blob.
    #[codec(index = 0)]
    Raw,
    /// Groups of 16 KiB with the hashes between them, so that each group can be verified as it
    /// arrives. A range is widened to whole groups.
    #[codec(index = 1)]
    Verified,
}

/// Where the service read a blob from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ServedFrom {
    /// Its memory.
    #[codec(index = 0)]
    Memory,
    /// Its disk.
    #[codec(index = 1)]
    Disk,
    /// Another node, for this request.
    #[codec(index = 2)]
    Upstream,
}

/// Header of a response.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Response {
    /// Result of the request. Only [`Code::Ok`] has a body.
    pub code: Code,
    /// Length of the body in bytes, including the hashes in it.
    pub length: u64,
    /// Length of the whole blob; 0 if not applicable or unknown.
    pub total: u64,
    /// Where the blob was read from; `None` if there is no blob.
    pub source: Option<ServedFrom>,
    /// Only with [`Code::Busy`] and [`Code::ShuttingDown`].
    pub busy: Option<Busy>,
    /// Only in responses to [`Request::GetAs`] that have a body.
    pub cost: Cost,
}

/// When and where to retry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Busy {
    /// Time to wait before the next request to this service, in milliseconds; 0 if there should be
    /// none.
    pub retry_after_ms: u32,
    /// Other relays to try meanwhile, as binary multiaddresses; often empty.
    pub others: Vec<Vec<u8>>,
}

/// Status of the service, available to every client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ServiceStatus {
    /// Whether it permanently keeps published content.
    pub origin: bool,
    /// Whether it fetches and caches missing blobs.
    pub relay: bool,
    /// Current number of connections.
    pub viewers: u32,
    /// Maximum number of connections.
    pub max_viewers: u32,
}

impl Response {
    /// Header of a response with a body.
    pub fn ok(length: u64, total: u64, source: Option<ServedFrom>) -> Self {
        Self { code: Code::Ok, length, total, source, busy: None, cost: Cost::UNKNOWN }
    }

    /// Header of a response without a body.
    pub fn refusal(code: Code) -> Self {
        Self { code, length: 0, total: 0, source: None, busy: None, cost: Cost::UNKNOWN }
    }
}
