//! The configurations of the codecs of live streams.

pub(crate) mod aac;
pub(crate) mod h264;
