//! Live streams from the encoder to the last relay, in simulated time.

#![cfg(test)]

mod films;
mod ladder;
mod past;
mod playlists;
mod shows;
mod tree;
mod world;
