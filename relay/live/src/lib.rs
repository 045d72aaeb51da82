//! The decisions of live streams, without I/O: each type takes inputs and the time, and says what to do.
//!
//! ```text
//!  frames ─▶ Recorder ─ parts ─▶ Sender ◀─ heads, parts ─ Follower ─▶ Window ─▶ viewers, further followers
//!            nsn-node live                                each node
//! ```
//!
//! A node has a `Follower` for each quality, in a `Ladder`. `past` lists the parts that have left the windows.
//! `node/client/src/live` and `relay/src/live` drive them. `docs/design/live.md` has the reasons.

pub mod audience;
pub mod film;
pub mod follower;
pub mod health;
pub mod hls;
pub mod ladder;
pub mod parents;
pub mod past;
pub mod qualities;
pub mod recorder;
pub mod sender;
pub mod show;
mod signer;
pub mod status;
pub mod window;

use std::time::Instant;

/// A moment by both clocks: heads have the time of day, and timeouts must not depend on it.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The monotonic clock.
    pub instant: Instant,
    /// Milliseconds since 1970.
    pub unix_ms: u64,
}
