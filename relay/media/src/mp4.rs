//! Reads and writes MP4 files (ISO/IEC 14496-12).

pub(crate) mod boxes;
mod edits;
pub(crate) mod faststart;
pub(crate) mod fragment;
pub(crate) mod index;
pub(crate) mod input;
pub(crate) mod location;
pub(crate) mod movie;
mod quicktime;
pub(crate) mod sample_entry;
pub(crate) mod write;
