//! Tells which stored blobs may be manifests, without reading them.

use crate::{ROUND_LEN, content::BlobId};
use std::collections::HashMap;

/// Those of `ids` that may be manifests, by their lengths. The full shards of a cache all have the
/// same few round lengths, so most of them need not be read.
pub(crate) fn possible_manifests(
    ids: Vec<BlobId>,
    len_of: impl Fn(BlobId) -> Option<u32>,
) -> Vec<BlobId> {
    let lens: Vec<_> = ids.into_iter().filter_map(|id| Some((id, len_of(id)?))).collect();
    let mut counts: HashMap<u32, u32> = HashMap::new();
    for (_, len) in &lens {
        *counts.entry(*len).or_default() += 1;
    }
    let is_shard = |len: u32| {
        len.is_multiple_of(ROUND_LEN) && counts.get(&len).is_some_and(|count| *count > 1)
    };
    lens.into_iter().filter(|(_, len)| !is_shard(*len)).map(|(id, _)| id).collect()
}
