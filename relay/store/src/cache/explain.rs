//! Explains why a blob is cached or not.

use super::{AbsenceReason, AdmitReason, Cache};
use crate::{content::BlobId, sync::lock};
use schemars::JsonSchema;
use serde::Serialize;

/// A place where a blob is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Tier {
    /// The cache's memory tier.
    Memory,
    /// The cache's disk tier.
    Disk,
    /// The origin, which stores published content permanently.
    Origin,
}

/// What this node knows of a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "BlobExplanation")]
pub struct Explanation {
    /// Where it is stored; empty if it is not.
    pub tiers: Vec<Tier>,
    /// Length in bytes, if it is stored.
    pub len: Option<u32>,
    /// Whether it is pinned.
    pub pinned: bool,
    /// Why it was admitted to disk.
    pub why: Option<AdmitReason>,
    /// When it was cached, in seconds since 1970.
    pub since: Option<u32>,
    /// Estimated recent number of requests; 255 stands for this and more.
    pub frequency: u8,
    /// Why and when it was last evicted or not admitted, in seconds since 1970, if that is among
    /// the last 1,024 such events.
    pub last: Option<(AbsenceReason, u32)>,
}

impl Cache {
    /// Explains the state of a blob, cached or not.
    pub fn explain(&self, id: BlobId) -> Explanation {
        let in_memory = lock(&self.memory).len_of(id);
        let index = lock(&self.index);
        let view = index.peek(id);
        let memory = in_memory.map(|_| Tier::Memory);
        let disk = view.map(|_| Tier::Disk);
        Explanation {
            tiers: memory.into_iter().chain(disk).collect(),
            len: view.map(|view| view.entry.len).or(in_memory),
            pinned: view.is_some_and(|view| view.pinned),
            why: view.map(|view| view.entry.why),
            since: view.map(|view| view.entry.since),
            frequency: index.frequency(id),
            last: index.last(id),
        }
    }
}
