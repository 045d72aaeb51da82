//! Snapshot of the index on disk, for a faster start.
//!
//! The files in the folder determine what is cached: blobs without a file are dropped, and blobs
//! that are not in the snapshot have their metadata read. The snapshot saves time, and restores the
//! eviction order and the request counts. A damaged snapshot is ignored as a whole.

use super::{
    index::Index,
    policy::{AdmitReason, Entry},
};
use crate::{BlobFile, content::BlobId};
use bytes::Bytes;
use std::{
    collections::HashSet,
    time::{SystemTime, UNIX_EPOCH},
};

/// File name in the cache's folder.
pub(super) const FILE: &str = "index";

/// Maximum number of records that are written. Requests wait while the index is encoded: 0.2 s for this many.
const MAX_RECORDS: u32 = if cfg!(test) { 2000 } else { 1_000_000 };

const MAGIC: &[u8; 8] = b"nsnidx\x00\x02";
const HASH_LEN: usize = 32;
const ID_LEN: usize = 32;
/// Length of a record: id, length, time of caching, position in the eviction order, whether the
/// blob was used again, number of requests.
const RECORD: usize = ID_LEN + 4 + 4 + 4 + 1 + 1;

/// The records of a snapshot as written, ordered by id. Lookups use the raw records, so a start
/// does not decode a million of them, and the blobs of one subfolder are adjacent.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshot(Bytes);

/// A record of the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SnapshotEntry {
    pub(super) len: u32,
    pub(super) since: u32,
    /// Position in the eviction order.
    position: u32,
    hot: bool,
    frequency: u8,
}

impl Snapshot {
    /// The record of a blob, if there is one.
    pub(super) fn get(&self, id: &BlobId) -> Option<SnapshotEntry> {
        let (records, _) = self.0.as_chunks::<RECORD>();
        let at = records.binary_search_by(|record| id_of(record).cmp(&Some(&id.0))).ok()?;
        SnapshotEntry::decode(records.get(at)?)
    }

    /// The `count` blobs that would be evicted last, ordered by id.
    pub(super) fn most_valuable(
        &self,
        count: usize,
    ) -> impl Iterator<Item = (BlobId, SnapshotEntry)> {
        let (records, _) = self.0.as_chunks::<RECORD>();
        let last = records
            .iter()
            .filter_map(SnapshotEntry::decode)
            .map(|entry| entry.position)
            .max()
            .unwrap_or(0);
        let all = records
            .iter()
            .filter_map(|record| Some((BlobId(*id_of(record)?), SnapshotEntry::decode(record)?)));
        all.filter(move |(_, entry)| ((last - entry.position) as usize) < count)
    }
}

impl SnapshotEntry {
    fn decode(record: &[u8; RECORD]) -> Option<Self> {
        let (_, rest) = record.split_first_chunk::<ID_LEN>()?;
        let (len, rest) = rest.split_first_chunk::<4>()?;
        let (since, rest) = rest.split_first_chunk::<4>()?;
        let (position, rest) = rest.split_first_chunk::<4>()?;
        let [hot, frequency] = *rest else { return None };
        let [len, since, position] = [len, since, position].map(|bytes| u32::from_le_bytes(*bytes));
        Some(Self { len, since, position, hot: hot == 1, frequency })
    }
}

fn id_of(record: &[u8; RECORD]) -> Option<&[u8; ID_LEN]> {
    record.first_chunk()
}

/// Maximum size of a snapshot with this number of blobs: 46 MB for a million.
pub(super) fn max_len(entries: usize) -> u64 {
    let len = entries.saturating_mul(RECORD).saturating_add(MAGIC.len() + HASH_LEN);
    u64::try_from(len).unwrap_or(u64::MAX)
}

/// Encodes the index. Of one that is too large, it has the blobs that were used again and would be evicted last; the
/// next start orders the others by the times of their files. `shift`: seconds to add to the entries' times, because the
/// clock was set since.
pub(super) fn encode(index: &Index, shift: i64) -> Vec<u8> {
    let count = u32::try_from(index.len()).unwrap_or(u32::MAX);
    let entries = index.entries().rev().take_while(|(_, _, hot, _)| *hot || count <= MAX_RECORDS);
    let positions = (0..count.min(MAX_RECORDS)).rev();

    let mut bytes = Vec::with_capacity(MAGIC.len() + positions.len() * RECORD + HASH_LEN);
    bytes.extend_from_slice(MAGIC);
    for (position, (id, entry, hot, frequency)) in positions.zip(entries) {
        bytes.extend_from_slice(&id.0);
        let since = u32::try_from(i64::from(entry.since).saturating_add(shift).max(0));
        for number in [entry.len, since.unwrap_or(u32::MAX), position] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&[u8::from(hot), frequency]);
    }
    bytes
}

/// Completes the encoded records: sorts them by id and appends a hash. Separate from [`encode`],
/// since it does not need the index.
pub(super) fn seal(mut bytes: Vec<u8>) -> Vec<u8> {
    if let Some((_, records)) = bytes.split_at_mut_checked(MAGIC.len()) {
        // Each record begins with its id.
        records.as_chunks_mut::<RECORD>().0.sort_unstable();
    }
    let hash = blake3::hash(&bytes);
    bytes.extend_from_slice(hash.as_bytes());
    bytes
}

/// Decodes a snapshot; `None` if it is damaged or of another format.
pub(super) fn decode(bytes: Vec<u8>) -> Option<Snapshot> {
    let bytes = Bytes::from(bytes);
    let (sealed, hash) = bytes.split_at_checked(bytes.len().checked_sub(HASH_LEN)?)?;
    if blake3::hash(sealed) != blake3::Hash::from_bytes(hash.try_into().ok()?) {
        return None;
    }
    let (records, rest) = sealed.strip_prefix(MAGIC)?.as_chunks::<RECORD>();
    let ordered = records.is_sorted_by(|one, next| id_of(one) < id_of(next));
    (ordered && rest.is_empty()).then(|| Snapshot(bytes.slice_ref(records.as_flattened())))
}

/// An entry to restore at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestoredEntry {
    pub(super) id: BlobId,
    pub(super) entry: Entry,
    /// Whether it was used again after it was cached.
    pub(super) hot: bool,
    /// Number of requests.
    pub(super) frequency: u8,
}

/// Sorts the files found at startup into eviction order: blobs used once, then blobs that are not
/// in the snapshot, because they were cached later, by their last use, then blobs that were used
/// again, and finally pinned ones.
pub(super) fn order(
    files: Vec<BlobFile>,
    snapshot: &Snapshot,
    pins: &HashSet<BlobId>,
) -> Vec<RestoredEntry> {
    // The keys are sorted separately, since the blobs' records are four times as long.
    let mut order = Vec::with_capacity(files.len());
    let mut blobs = Vec::with_capacity(files.len());
    for BlobFile { id, len, used } in files {
        let entry = |since| Entry { len, since, why: AdmitReason::Found };
        let (class, position, blob) = match snapshot.get(&id) {
            Some(SnapshotEntry { since, position, hot, frequency, .. }) => {
                let blob = RestoredEntry { id, entry: entry(since), hot, frequency };
                (if hot { 2 } else { 0 }, u64::from(position), blob)
            }
            None => {
                let used = used.unwrap_or(UNIX_EPOCH);
                let blob =
                    RestoredEntry { id, entry: entry(seconds(used)), hot: false, frequency: 0 };
                (1u8, millis(used), blob)
            }
        };
        order.push((if pins.contains(&id) { 3 } else { class }, position, blobs.len()));
        blobs.push(blob);
    }
    order.sort_unstable();
    order.into_iter().filter_map(|(_, _, at)| blobs.get(at).copied()).collect()
}

fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a time to seconds since 1970, as used by the entries. Valid until 2106.
pub(super) fn seconds(time: SystemTime) -> u32 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u32::try_from(since.as_secs()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::{Bounds, PolicyKind};
    use proptest::prelude::*;
    use std::time::Duration;

    fn id(n: u8) -> BlobId {
        BlobId([n; 32])
    }

    fn index() -> Index {
        let bounds = Bounds { capacity: 1000, entries: 100, pinned: 100, ttl: 0 };
        let mut index = Index::new(bounds, PolicyKind::Frequency, 1);
        for n in 0..6 {
            index.record_request(id(n));
            index.reserve(id(n), 10, 77).unwrap();
            index.commit(id(n), 10, 77, false);
        }
        index.touch(id(0), 78);
        index
    }

    #[test]
    fn snapshot_restores_order_use_and_age() {
        let snapshot = decode(seal(encode(&index(), 0))).unwrap();
        let found = [0, 2, 3, 4, 5].map(|n| BlobFile { id: id(n), len: 10, used: None });
        let order = order(found.into(), &snapshot, &HashSet::new());
        assert_eq!(order.iter().map(|entry| entry.id).collect::<Vec<_>>(), [2, 3, 4, 5, 0].map(id));
        assert!(snapshot.most_valuable(2).map(|(id, _)| id).eq([0, 5].map(id)));
        let last = order.last().unwrap();
        assert_eq!((last.hot, last.frequency, last.entry.since), (true, 2, 77));
    }

    #[test]
    fn newer_blobs_are_ordered_by_last_use() {
        let snapshot = decode(seal(encode(&index(), 0))).unwrap();
        let at = |seconds| Some(UNIX_EPOCH + Duration::from_secs(seconds));
        let found = vec![
            BlobFile { id: id(8), len: 5, used: at(200) },
            BlobFile { id: id(0), len: 10, used: None },
            BlobFile { id: id(9), len: 5, used: at(100) },
            BlobFile { id: id(1), len: 10, used: None },
        ];
        let ids =
            |order: Vec<RestoredEntry>| order.into_iter().map(|entry| entry.id).collect::<Vec<_>>();
        let by_use = order(found.clone(), &snapshot, &HashSet::new());
        assert_eq!(by_use[1].entry.since, 100);
        assert_eq!(ids(by_use), [1, 9, 8, 0].map(id));
        let pins = [id(9), id(7)].into();
        assert_eq!(ids(order(found, &snapshot, &pins)), [1, 8, 0, 9].map(id));
    }

    #[test]
    fn snapshot_follows_a_corrected_clock() {
        for (shift, since) in [(1000, 1077), (-70, 7), (-100, 0)] {
            let snapshot = decode(seal(encode(&index(), shift))).unwrap();
            assert_eq!(snapshot.get(&id(1)).unwrap().since, since);
        }
    }

    #[test]
    fn snapshot_of_a_large_index_has_only_blobs_that_were_used_again() {
        let mut index = index();
        for n in 0..MAX_RECORDS {
            index.insert_found(BlobId::of(&n.to_le_bytes()), 10, 77);
        }

        let snapshot = decode(seal(encode(&index, 0))).unwrap();
        assert_eq!(snapshot.0.len(), RECORD);
        assert!(snapshot.get(&id(0)).unwrap().hot);
    }

    #[test]
    fn snapshot_has_the_maximum_length() {
        assert_eq!(u64::try_from(seal(encode(&index(), 0)).len()).unwrap(), max_len(6));
    }

    proptest! {
        #[test]
        fn damaged_snapshot_is_rejected(at: prop::sample::Index, bit in 0u8..8, truncate: bool) {
            let mut bytes = seal(encode(&index(), 0));
            let at = at.index(bytes.len());
            if truncate { bytes.truncate(at) } else { bytes[at] ^= 1 << bit }
            prop_assert!(decode(bytes).is_none());
        }

        #[test]
        fn garbage_is_rejected(bytes: Vec<u8>, sealed: bool) {
            let bytes = if sealed { seal(bytes) } else { bytes };
            prop_assert!(decode(bytes).is_none());
        }
    }
}
