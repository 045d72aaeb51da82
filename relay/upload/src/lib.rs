//! Resumable uploads: to a super-node by invitation, and through a gateway to storage nodes. `nsn-http` has the
//! protocols.
//!
//! ```text
//!  token ───────── admission ──▶ receive ─────────▶ spool ── store ────▶ origin, with a link
//!  registration ── admission ──▶ verified shards ─▶ spool ── deliver ──▶ storage nodes
//! ```
//!
//! | module | content |
//! | --- | --- |
//! | `invitation`, `record`, `worker` | what is saved of an invitation, of an upload and of the upload worker |
//! | `links` | the links of invitations, as the pages read them |
//! | `publication` | what the upload worker has made of a link, and still has to do; pure |
//! | `admission` | whether an upload may begin, and which ones expire; pure |
//! | `spool` | the files |
//! | `uploads` | the state in memory, and the operations on it |
//! | `prepare` | location tags, subtitles, and what the publisher has to know |
//! | [`text`] | checks of names, titles and descriptions |
//!
//! Each change is on the disk before it is answered. `docs/design/uploads.md` has the reasons.

mod admission;
mod config;
mod error;
mod invitation;
mod links;
mod prepare;
mod publication;
mod record;
mod secret;
mod spool;
#[cfg(test)]
mod tests;
pub mod text;
mod uploads;
mod worker;

pub use config::Config;
pub use error::Error;
pub use invitation::{Invitation, UploadedFilm};
pub use links::{Link, LinkChange, Listing};
pub use publication::{
    FinishedFilm, NOT_CONVERTED, Publication, PublicationState, Report, Retirement, Stage,
};
pub use record::{NewUpload, Outcome, POSTER, Record, language_of};
pub use uploads::{Body, Catalogue, Deps, Registration, SuperNode, Tasks, Uploads};
pub use worker::{Activity, Worker, WorkerStatus};
