//! Tests of a folder of blobs: reading by group, damage, and failing disks.

use super::*;
use crate::{
    content::BlobId,
    testing::{World, blob_path, sample, set_modified},
    wire::{GROUP_LEN, group_count},
};
use bytes::Bytes;
use std::{
    collections::HashMap,
    fs, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

/// Length of a blob that has an outboard file, and is verified group by group.
const LONG: usize = blob_dir::MAX_SHORT_LEN as usize + 1;

/// Reads the groups `first..end`, in as many reads as that takes.
async fn read_groups(stored: &Arc<OpenBlob>, first: u32, end: u32) -> Vec<u8> {
    let (mut read, mut next) = (Vec::new(), first);
    while next < end {
        let groups = stored.groups(next, end).await.unwrap();
        next += group_count(u32::try_from(groups.len()).unwrap());
        read.extend_from_slice(&groups);
    }
    read
}

impl World {
    /// Writes a pseudo-random blob. Returns its id, bytes and length.
    pub(crate) async fn put(&self, len: usize, seed: u64) -> (BlobId, Bytes, u32) {
        let blob = sample(len, seed);
        self.files.put(blob.id(), blob.bytes().clone()).await.unwrap();
        (blob.id(), blob.bytes().clone(), blob.len())
    }

    fn outboard_path(&self, id: BlobId) -> PathBuf {
        blob_path(&self.path("outboards"), id)
    }

    fn corrupt(&self) -> u64 {
        self.files.metrics().corrupt_blobs_total.with_label_values(&["origin"]).get()
    }

    fn failed(&self) -> [u64; 2] {
        [
            &self.files.metrics().disk_read_failures_total,
            &self.files.metrics().disk_write_failures_total,
        ]
        .map(|failures| failures.with_label_values(&["origin"]).get())
    }
}

#[tokio::test]
async fn one_read_returns_at_most_64_groups() {
    let world = World::new().await;
    let (id, bytes, len) = world.put(70 * 16 * 1024 + 5, 1).await;
    let stored = world.files.open_blob(id, len).await.unwrap();
    assert_eq!((stored.id(), stored.len(), stored.outboard().root()), (id, len, id));
    for (first, end, expected_end) in
        [(0, 1, 1), (3, 7, 7), (0, 71, 64), (69, 71, 71), (70, 99, 71)]
    {
        let read = stored.groups(first, end).await.unwrap();
        let from = usize::try_from(first * GROUP_LEN).unwrap();
        let to = usize::try_from(expected_end * GROUP_LEN).unwrap().min(bytes.len());
        // From the page cache come 8 groups at a time.
        let cached = (from + 8 * 16 * 1024).min(to);
        assert!([cached, to].contains(&(from + read.len())), "{first}..{end}: {}", read.len());
        assert_eq!(read, bytes.slice(from..from + read.len()), "{first}..{end}");
    }
    assert!(read_groups(&stored, 1, 71).await == bytes[16 * 1024..]);
    for (first, end) in [(71, 72), (5, 5), (6, 5), (u32::MAX, u32::MAX)] {
        assert!(matches!(stored.groups(first, end).await, Err(ReadError::Io(_))));
    }
}

#[tokio::test]
async fn reads_from_the_page_cache_need_no_disk_thread() {
    let world = World::new().await;
    let (id, bytes, len) = world.put(1 << 20, 13).await;
    let stored = world.files.open_blob(id, len).await.unwrap();
    let disk_reads = || world.files.metrics().disk_wait_seconds.get_sample_count();
    let before = disk_reads();
    assert!(read_groups(&stored, 0, 64).await == bytes);
    // Not every file system supports such reads.
    let is_supported = page_cache::has_beginning(&fs::File::open(world.blob_path(id)).unwrap());
    assert_eq!(disk_reads() - before, u64::from(!is_supported));
}

#[tokio::test]
async fn damage_in_a_read_group_quarantines_the_file() {
    let world = World::new().await;
    // A single group is read by a disk thread, eight are read from the page cache.
    for (corrupt, (first, end)) in (0..).zip([(30, 31), (23, 31), (30, 64)]) {
        let (id, bytes, len) = world.put(LONG, 50 + corrupt).await;
        let stored = world.files.open_blob(id, len).await.unwrap();
        let mut damaged = bytes.to_vec();
        damaged[500_000] ^= 1;
        fs::write(world.blob_path(id), &damaged).unwrap();
        // Byte 500,000 is in group 30.
        assert!(read_groups(&stored, 0, 16).await == bytes[..16 * 16384]);
        assert!(read_groups(&stored, 31, 64).await == bytes[31 * 16384..1 << 20]);
        assert_eq!(world.corrupt(), corrupt);
        let error = stored.groups(first, end).await.unwrap_err();
        assert!(matches!(error, ReadError::Corrupt(Damage::Hash)), "{error}");
        assert_eq!(world.corrupt(), corrupt + 1);
        let reopened = world.files.open_blob(id, len).await;
        assert!(matches!(reopened, Err(ReadError::Missing)));
        assert!(world.path("quarantine").join(id.to_string()).exists());
        assert!(!world.outboard_path(id).exists());
    }
}

#[tokio::test]
async fn changed_file_is_verified_again() {
    let world = World::new().await;
    let (id, bytes, len) = world.put(1 << 20, 60).await;
    let stored = world.files.open_blob(id, len).await.unwrap();
    // The second time, the groups from the page cache count as verified.
    for _ in 0..2 {
        assert!(read_groups(&stored, 0, 64).await == bytes);
    }
    let mut damaged = bytes.to_vec();
    damaged[500_000] ^= 1;
    fs::write(world.blob_path(id), &damaged).unwrap();
    set_modified(&world.blob_path(id), SystemTime::now() + Duration::from_secs(1));
    let error = world.files.open_blob(id, len).await.unwrap_err();
    assert!(matches!(error, ReadError::Corrupt(Damage::Hash)), "{error}");
}

#[tokio::test]
async fn origin_keeps_every_damaged_file() {
    let world = World::new().await;
    // More files than `store.quarantine`, which limits the cache. The last blob is damaged twice.
    for (seed, files) in (20..38).chain([37]).zip(1..) {
        let (id, _, len) = world.put(20_000, seed).await;
        fs::write(world.blob_path(id), vec![0; 20_000]).unwrap();
        let read = world.files.read(id, len).await;
        assert!(matches!(read, Err(ReadError::Corrupt(Damage::Hash))));
        assert_eq!(fs::read_dir(world.path("quarantine")).unwrap().count(), files);
    }
    assert_eq!(world.corrupt(), 19);
}

#[tokio::test]
async fn wrong_read_of_an_intact_file_is_repeated() {
    let world = World::new().await;
    let (id, bytes, len) = world.put(100_000, 40).await;
    let stored = world.files.open_blob(id, len).await.unwrap();
    let file = world.blob_path(id);
    // Writes wrong bytes to the file, and the right ones just before the given read from now on.
    let wrong_until = |last: usize| {
        fs::write(&file, vec![0; 100_000]).unwrap();
        let (file, bytes, reads) = (file.clone(), bytes.clone(), AtomicUsize::new(0));
        world.files.set_faults(Some(Arc::new(move |step| {
            if step == Step::Read && reads.fetch_add(1, Ordering::Relaxed) + 1 == last {
                fs::write(&file, &bytes)?;
            }
            Ok(())
        })));
    };
    wrong_until(2);
    assert_eq!(stored.groups(2, 4).await.unwrap(), bytes.slice(2 * 16384..4 * 16384));
    // Opening the file counts as the first read.
    wrong_until(3);
    assert_eq!(world.files.read(id, len).await.unwrap(), bytes);
    assert_eq!(world.corrupt(), 0);
    assert!(file.exists() && !world.path("quarantine").exists());
}

#[tokio::test]
async fn origin_takes_intact_files_back() {
    let mut world = World::new().await;
    let blob = sample(100_000, 41);
    let (id, bytes, len) = (blob.id(), blob.bytes().clone(), blob.len());
    let file = world.blob_path(id);
    let quarantined = world.path("quarantine").join(id.to_string());
    world.origin.put(id, bytes.clone()).await.unwrap();
    fs::write(&file, "cut").unwrap();
    assert_eq!(world.origin.read(id).await.unwrap(), None);
    assert!(quarantined.exists());
    assert_eq!(world.origin.recover(id).await, None);
    // Restored by the operator while the origin runs.
    fs::write(&file, &bytes).unwrap();
    assert_eq!(world.origin.recover(id).await, Some(len));
    assert_eq!(world.origin.read(id).await.unwrap(), Some(bytes.clone()));

    // Intact, but in the quarantine at startup.
    fs::rename(&file, &quarantined).unwrap();
    world.restart().await;
    assert_eq!(
        world.origin.read(id).await.unwrap(),
        None,
        "the quarantine does not delay the start"
    );
    world.origin.restore_quarantined().await.unwrap();
    assert_eq!(world.origin.read(id).await.unwrap(), Some(bytes));
    assert!(file.exists() && !quarantined.exists());
}

#[tokio::test]
async fn truncating_an_open_file_is_detected() {
    let world = World::new().await;
    let (id, _, len) = world.put(100_000, 3).await;
    let stored = world.files.open_blob(id, len).await.unwrap();
    fs::File::options().write(true).open(world.blob_path(id)).unwrap().set_len(50_000).unwrap();
    assert!(stored.groups(0, 3).await.is_ok());
    assert!(matches!(stored.groups(3, 7).await, Err(ReadError::Corrupt(_))));
    assert_eq!(world.corrupt(), 1);
}

#[tokio::test]
async fn rewritten_file_is_not_quarantined() {
    let world = World::new().await;
    let (id, bytes, len) = world.put(LONG, 4).await;
    let old = world.files.open_blob(id, len).await.unwrap();
    fs::write(world.blob_path(id), vec![0; LONG]).unwrap();
    world.files.put(id, bytes.clone()).await.unwrap();
    assert!(old.groups(0, 7).await.is_err(), "this one is still the damaged one");
    assert_eq!(world.files.read(id, len).await.unwrap(), bytes);
    let new = world.files.open_blob(id, len).await.unwrap();
    assert_eq!(new.whole().await.unwrap(), bytes);
}

#[tokio::test]
async fn file_that_another_reader_has_quarantined_is_not_reused() {
    let world = World::with(Config { open_files: 1, ..Config::default() }).await;
    let (id, _, len) = world.put(LONG, 4).await;
    let (other, _, _) = world.put(LONG, 5).await;
    fs::write(world.blob_path(id), vec![0; LONG]).unwrap();

    // Each reader gets a descriptor of its own, as when both open the blob at the same time.
    let first = world.files.open_blob(id, len).await.unwrap();
    world.files.open_blob(other, len).await.unwrap();
    let second = world.files.open_blob(id, len).await.unwrap();
    assert!(!Arc::ptr_eq(&first, &second));

    assert!(matches!(first.groups(0, 7).await, Err(ReadError::Corrupt(_))));
    assert!(matches!(world.files.open_blob(id, len).await, Err(ReadError::Missing)));
}

#[tokio::test]
async fn open_blob_survives_deletion() {
    let world = World::new().await;
    let (id, bytes, len) = world.put(LONG, 5).await;
    let stored = world.files.open_blob(id, len).await.unwrap();
    world.files.remove(id).await.unwrap();
    assert_eq!(stored.whole().await.unwrap(), bytes);
    assert!(matches!(world.files.open_blob(id, len).await, Err(ReadError::Missing)));
    assert!(!world.outboard_path(id).exists());
}

#[tokio::test]
async fn damaged_outboard_is_computed_again() {
    let mut world = World::new().await;
    let (id, bytes, len) = world.put(LONG, 6).await;
    // Older versions wrote no outboards.
    fs::remove_file(world.outboard_path(id)).unwrap();
    for damage in [None, Some(vec![1; 128 * 64]), Some(Vec::new()), Some(vec![1; 129 * 64])] {
        if let Some(damaged) = damage {
            fs::write(world.outboard_path(id), damaged).unwrap();
        }
        world.restart().await;
        let stored = world.files.open_blob(id, len).await.unwrap();
        assert_eq!(stored.whole().await.unwrap(), bytes);
        assert_eq!(&fs::read(world.outboard_path(id)).unwrap(), stored.outboard().nodes());
        assert_eq!(world.corrupt(), 0);
    }
}

#[tokio::test]
async fn damaged_blob_without_outboard_is_never_opened() {
    let world = World::new().await;
    for len in [10, 100_000, LONG] {
        let (id, _, len) = world.put(len, 7).await;
        fs::write(world.blob_path(id), vec![0; len as usize]).unwrap();
        // A short blob has none.
        let _ = fs::remove_file(world.outboard_path(id));
        let error = world.files.open_blob(id, len).await.unwrap_err();
        assert!(matches!(error, ReadError::Corrupt(Damage::Hash)), "{error}");
        assert!(!world.blob_path(id).exists());
    }
    assert_eq!(world.corrupt(), 3);
}

#[tokio::test]
async fn recently_read_blobs_stay_open() {
    let world = World::with(Config { open_files: 2, ..Config::default() }).await;
    let mut opened = Vec::new();
    for seed in 0..3 {
        let (id, _, len) = world.put(20_000, seed).await;
        opened.push((id, world.files.open_blob(id, len).await.unwrap()));
    }
    let mut same = Vec::new();
    for (id, before) in opened.iter().rev() {
        let again = world.files.open_blob(*id, 20_000).await.unwrap();
        same.push(Arc::ptr_eq(before, &again));
    }
    assert_eq!(same, [true, true, false]);
}

#[tokio::test]
async fn failing_disk_is_counted_and_leaves_no_files() {
    let world = World::new().await;
    let blob = sample(100_000, 8);
    let (id, bytes, len) = (blob.id(), blob.bytes().clone(), blob.len());
    for step in [Step::MakeFolder, Step::Write, Step::Sync, Step::Rename, Step::SyncFolder] {
        let failed = world.failed()[1];
        world.files.set_faults(Some(Arc::new(move |at| match at == step {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        })));
        let error = world.files.put(id, bytes.clone()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{step:?}");
        assert_eq!(world.failed()[1], failed + 1, "{step:?}");
        assert_eq!(fs::read_dir(world.path("tmp")).unwrap().count(), 0, "{step:?}");
    }
    world.files.set_faults(None);
    world.files.put(id, bytes.clone()).await.unwrap();
    let stored = world.files.open_blob(id, len).await.unwrap();
    world.files.set_faults(Some(Arc::new(|at| match at {
        Step::Read => Err(io::Error::other("on purpose")),
        _ => Ok(()),
    })));
    assert!(matches!(stored.groups(0, 1).await, Err(ReadError::Io(_))));
    assert!(matches!(world.files.read(id, len).await, Err(ReadError::Io(_))));
    assert_eq!((world.failed()[0], world.corrupt()), (2, 0));
    world.files.set_faults(None);
    assert_eq!(stored.groups(0, 7).await.unwrap(), bytes);
}

#[tokio::test]
async fn reserved_disk_space_stays_free() {
    let world = World::with(Config { reserve: u64::MAX / 2, ..Config::default() }).await;
    let blob = sample(1000, 12);
    let id = blob.id();
    let error = world.files.put(id, blob.bytes().clone()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert!(error.to_string().contains("shards.store.reserve"), "{error}");
    assert_eq!(world.failed(), [0, 1]);
    assert!(!world.blob_path(id).exists());
}

#[tokio::test]
async fn scan_skips_metadata_of_known_blobs() {
    let world = World::new().await;
    let (known, ..) = world.put(1000, 9).await;
    let (unknown, _, other_len) = world.put(2000, 10).await;
    let gone = sample(3000, 11).id();
    let lens = HashMap::from([(known, 77), (gone, 3000)]);
    let mut found = world.files.list(Arc::new(move |id| lens.get(id).copied())).await;
    found.sort_by_key(|file| file.used.is_some());
    let found: Vec<_> = found.iter().map(|file| (file.id, file.len, file.used.is_some())).collect();
    // The length 77 is taken from the caller; reading detects that it is wrong.
    assert_eq!(found, [(known, 77, false), (unknown, other_len, true)]);
    let read = world.files.read(known, 77).await;
    assert!(matches!(read, Err(ReadError::Corrupt(Damage::Length { expected: 77, found: 1000 }))));
}

#[tokio::test]
async fn batch_is_synced_before_any_blob_has_its_name() {
    let world = World::new().await;
    let steps = Arc::new(std::sync::Mutex::new(Vec::new()));
    let recorded = Arc::clone(&steps);
    world.files.set_faults(Some(Arc::new(move |step| {
        recorded.lock().unwrap().push(step);
        Ok(())
    })));

    let blobs = (0..5).map(|seed| sample(100_000, seed));
    let blobs = blobs.map(|blob| batch::NewBlob { id: blob.id(), bytes: blob.bytes().clone() });
    world.files.put_all(blobs.collect()).await.unwrap();

    let mut steps = steps.lock().unwrap();
    steps.retain(|step| *step != Step::MakeFolder);
    steps.dedup();
    assert_eq!(*steps, [Step::Write, Step::Sync, Step::Rename, Step::SyncFolder]);
    assert!(!world.path("outboards").exists());
}
