//! `nsn-shard/1`: the protocol between clients and a shard service.
//!
//! It runs over QUIC with ALPN [`ALPN`], or over substreams of the overlay if the service's own
//! port is unreachable ([`PathKind`]; `stream::substream` describes the differences). Each request
//! has its own bidirectional stream: the client sends one [`Request`] frame and finishes its side;
//! the server sends one [`Response`] frame, then exactly as many bytes of body as announced, then
//! finishes its side. A body that cannot be completed ends with a stream reset that carries a
//! [`Code`], never with a clean finish. Closed connections carry a [`Code`] too.
//!
//! A frame is a big-endian `u16` length, 1 to [`MAX_FRAME`], and that many bytes of SCALE with
//! nothing after them. SCALE's indices are part of the protocol and are written out.
//!
//! # Extensions
//!
//! A header may grow at its end, but only for clients that support it: the response to
//! [`Request::GetAs`] has a [`Cost`] after the rest of the header, the response to `Get` does not.
//! At shutdown a service closes its connections with [`Code::ShuttingDown`] and, as the reason, a
//! [`Busy`] that names other relays ([`encode_close_reason`]). A service that cannot take another
//! connection does the same with [`Code::Busy`] ([`encode_busy_close_reason`]).
//!
//! # The body of a blob
//!
//! | [`Encoding`] | body | verified |
//! | --- | --- | --- |
//! | `Raw` | the bytes of the range | by the client, once it has the whole blob |
//! | `Verified` | the 16 KiB groups that hold the range, with the tree's hashes between them | group by group, as they arrive |
//!
//! In both, `length` is the exact number of bytes of the body, and `total` the length of the blob;
//! neither is repeated in the body. A range that is empty or not inside the blob gets
//! [`Code::Range`], with `total`.
//!
//! A `Verified` body is bao's combined encoding with chunk groups of log 4, in pre-order and
//! without bao's length prefix. With `first` and `end` as the range widened to whole groups, it is
//! what `bao_tree::io::sync::encode_ranges` writes for the chunks `16 * first .. 16 * end` (without
//! an end if the blob's last group is among them) of a tree of `total` bytes:
//!
//! ```text
//! body(node)  = left hash (32 bytes), right hash (32 bytes), body(left), body(right)
//! body(group) = its bytes
//! ```
//!
//! It begins at the root. A child without a requested group is left out; its hash is still in its
//! parent. The root of a blob of one group is that group. A single group costs its bytes and 64 for
//! each level above it: 6 levels in a blob of 1 MiB, 10 in one of 16 MiB. Only the blob's last
//! group proves the total (see [`GroupSpan::proves_total`]).

mod activity;
mod close_reason;
mod code;
mod cost;
mod exchange;
mod frame;
mod groups;
mod inventory;
mod message;
mod stream;
mod verified;
mod walk;

pub use activity::Activity;
pub(crate) use close_reason::describe_loss;
pub use close_reason::{
    MAX_ALTERNATIVES, decode_close_reason, encode_busy_close_reason, encode_close_reason,
};
pub use code::{Code, UnknownCode};
pub use cost::{Cost, TimeSpent};
pub use exchange::{
    Answer, ExchangeError, ExchangeTimeouts, PendingBlob, RequestTransport, get_blob, send_request,
};
pub use frame::{
    FrameError, MAX_FRAME, ReadExact, ReadFrameError, decode_frame, encode_frame, read_frame,
};
pub use groups::{Groups, get_groups, get_groups_with_priority};
pub use inventory::{
    MAX_STORED, StoredFilm, StoredPage, Verification, WHOLE, is_published, kept, published, stored,
    verify, was_whole,
};
pub use message::{
    Busy, Encoding, MAX_HAS, Priority, Request, Response, ServedFrom, ServiceStatus,
};
pub use stream::{
    PathKind, PeerGone, RequestReceiver, ResponseReader, ResponseSender, StreamEnd, StreamError,
    priority_in_order, split_incoming,
};
pub use verified::{
    GROUP_LEN, Group, GroupSpan, Node, Outboard, encode, group_count, node_count, nodes_len,
};
pub use walk::{Piece, Walk};

/// ALPN protocol name that both sides must offer.
pub const ALPN: &[u8] = b"nsn-shard/1";
