//! Tests of the whole service over loopback QUIC.

mod access_log;
mod bad_input;
mod busy;
pub(crate) mod chain;
mod denied;
pub(crate) mod directory;
mod disks;
mod edge;
mod eviction;
mod fetching;
mod flow;
mod fuzz;
mod gateway;
mod keeping;
mod lifecycle;
mod lines;
pub(crate) mod mesh;
mod moved;
mod other_chains;
mod overlay;
mod pins;
mod prefetching;
mod probing;
mod recordings;
mod regions;
mod removals;
mod scripted;
mod storage;
mod traffic;
mod upstreams;
mod verdicts;
mod verified;
pub(crate) mod world;

pub(crate) use nsn_shard::testing::{groups, noise, pipe};
