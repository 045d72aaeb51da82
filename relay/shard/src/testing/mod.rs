//! Data and streams for the tests of this crate and of those above it.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "for tests")]

pub mod groups;
pub mod line;
pub mod noise;
pub mod pipe;
