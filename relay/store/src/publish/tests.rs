//! Tests of publishing through the origin.

use super::*;
use crate::{OriginStatus, Step, content::ProviderRecord, noise::noise, testing::World};
use proptest::prelude::*;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

impl World {
    /// Runs `change` at the n-th change of the disk from now on.
    fn at_change(&self, n: usize, change: impl Fn() -> io::Result<()> + Send + Sync + 'static) {
        let changes = AtomicUsize::new(0);
        self.files.set_faults(Some(Arc::new(move |step| {
            let is_due = step != Step::Read && changes.fetch_add(1, SeqCst) + 1 == n;
            if is_due { change() } else { Ok(()) }
        })));
    }

    /// All files of the origin, with their contents.
    fn stored(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        fn visit(folder: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    visit(&path, files);
                } else {
                    files.insert(path.clone(), fs::read(path).unwrap());
                }
            }
        }
        let mut files = BTreeMap::new();
        visit(self.files.root(), &mut files);
        files
    }
}

#[tokio::test]
async fn publish_stores_shards_manifest_and_metadata() {
    let mut world = World::new().await;
    let bytes: Vec<u8> = (0..3500u32).map(|n| n.to_le_bytes()[0]).collect();
    let (published, shards) = world.try_publish(world.file("film.mp4", &bytes)).await.unwrap();
    assert_eq!((published.total_len, published.shards), (3500, 4));
    assert_eq!(published.media_type, "video/mp4");
    let done = Progress { stage: Stage::Done, done: 3500, total: 3500 };
    assert_eq!(*world.progress.borrow(), done);

    assert_eq!(world.read(published.content_id).await, (shards.clone(), bytes.clone()));

    // Neither a repeated publication, under any name, nor a restart changes anything.
    let before = (world.origin.contents(), world.origin.status());
    assert_eq!(before.0[0].name, "film.mp4");
    for name in ["film.mp4", "copy"] {
        let (again, _) = world.try_publish(world.file(name, &bytes)).await.unwrap();
        assert_eq!(again, Published { known_as: Some("film.mp4".into()), ..published.clone() });
    }
    for _ in 0..2 {
        assert_eq!((world.origin.contents(), world.origin.status()), before);
        world.restart().await;
    }
    let mut records = vec![ProviderRecord::Content(published.content_id)];
    records.extend(shards.iter().copied().map(ProviderRecord::Shard));
    records[1..].sort_unstable();
    assert_eq!(world.origin.records(true, 100), records);
    assert_eq!(world.origin.records(false, 100), records[..1]);
}

#[tokio::test]
async fn unsuitable_file_is_refused_with_a_reason() {
    let world = World::new().await;
    let empty = world.try_publish(world.file("empty", b"")).await.unwrap_err();
    assert!(matches!(empty, PublishError::Empty(_)), "{empty}");
    let folder = PublishRequest::new(world.root.clone());
    assert!(matches!(world.try_publish(folder).await, Err(PublishError::NotAFile(_))));
    let absent = PublishRequest::new(world.root.join("absent"));
    assert!(matches!(world.try_publish(absent).await, Err(PublishError::Open { .. })));
    let target = world.file("target", b"secret");
    let link = world.root.join("link");
    std::os::unix::fs::symlink(&target.path, &link).unwrap();
    let link = PublishRequest::new(link);
    assert!(matches!(world.try_publish(link).await, Err(PublishError::NotAFile(_))));
    let request = PublishRequest { media_type: Some("no spaces please".into()), ..target };
    let error = world.try_publish(request).await.unwrap_err();
    assert!(matches!(error, PublishError::Manifest(ManifestError::MediaType)), "{error}");
    assert_eq!(world.origin.status(), OriginStatus::default());
}

#[tokio::test]
async fn damaged_shard_can_be_published_again() {
    let world = World::new().await;
    let request = world.file("a.bin", b"some bytes");
    let (_, shards) = world.try_publish(request.clone()).await.unwrap();
    let id = BlobId::from(shards[0]);
    fs::write(world.blob_path(id), b"some bytez").unwrap();
    assert_eq!(world.origin.read(id).await.unwrap(), None);
    assert_eq!(world.origin.status().blobs, 1);
    world.try_publish(request).await.unwrap();
    assert_eq!(&world.origin.read(id).await.unwrap().unwrap()[..], b"some bytes");
}

#[tokio::test]
async fn file_that_changes_meanwhile_is_refused() {
    let world = World::new().await;
    let before = world.stored();
    let film = world.file("film.ts", &noise(20_000, 2));
    let (path, other) = (film.path.clone(), world.file("other", &noise(20_000, 3)).path);
    let append = {
        let path = path.clone();
        move || io::Write::write_all(&mut fs::File::options().append(true).open(&path)?, b"more")
    };
    let cut = {
        let path = path.clone();
        move || fs::File::options().write(true).open(&path)?.set_len(100)
    };
    let replace = move || {
        fs::copy(&other, other.with_extension("new"))
            .and_then(|_| fs::rename(other.with_extension("new"), &path))
    };
    let changes: [Box<dyn Fn() -> io::Result<()> + Send + Sync>; 3] =
        [Box::new(append), Box::new(cut), Box::new(replace)];
    for change in changes {
        world.file("film.ts", &noise(20_000, 2));
        world.at_change(5, change);
        let error = world.try_publish(film.clone()).await.unwrap_err();
        assert!(matches!(error, PublishError::Changed(_)), "{error}");
        assert_eq!(world.stored(), before);
    }
}

#[tokio::test]
async fn local_content_is_the_published_one() {
    let mut world = World::new().await;
    world.publishing = Config::default();
    let bytes = noise(2_500_000, 12);
    let request = world.file("film.mp4", &bytes);
    let path = request.path.clone();
    let (published, shards) = world.try_publish(request).await.unwrap();

    let progress = watch::Sender::new(Progress::START);
    let watched = progress.subscribe();
    let file = fs::File::open(&path).unwrap();
    let read = Arc::new(move |at, buffer: &mut [u8]| file.read_exact_at(buffer, at));
    let local = LocalContent::open(read, 2_500_000, "video/mp4", progress).await.unwrap();
    assert_eq!((local.id(), local.len()), (published.content_id, published.total_len));
    assert_eq!((watched.borrow().stage, watched.borrow().done), (Stage::Done, 2_500_000));
    let manifest = local.read(local.id().into()).await.unwrap();
    assert_eq!(Manifest::decode(&manifest).unwrap().id(), local.id());
    let mut joined = Vec::new();
    for shard in &shards {
        joined.extend(local.read((*shard).into()).await.unwrap());
    }
    assert!(joined == bytes);
    assert_eq!(local.sent(), 0, "reading is no progress");
    assert_eq!(local.read(BlobId([1; 32])).await, None);

    assert!(local.failure().is_none());
    fs::write(&path, b"another film").unwrap();
    assert_eq!(local.read(shards[1].into()).await, None);
    assert_eq!(local.failure().unwrap().kind(), io::ErrorKind::UnexpectedEof);
}

#[tokio::test]
async fn failed_or_cancelled_publication_leaves_nothing() {
    let world = World::new().await;
    // Both films begin with the same three shards.
    let (one, two) = (noise(5000, 4), [&noise(5000, 4)[..3000], &noise(5000, 5)].concat());
    world.publish("one", &one).await;
    let state = || (world.stored(), world.origin.status(), world.origin.records(true, usize::MAX));
    let before = state();
    for (n, fails) in (1..).flat_map(|n| [(n, true), (n, false)]) {
        let request = world.file("two", &two);
        let cancel = request.cancel.clone();
        world.at_change(n, move || {
            if fails {
                return Err(io::ErrorKind::StorageFull.into());
            }
            cancel.cancel();
            Ok(())
        });
        let result = world.try_publish(request).await;
        world.files.set_faults(None);
        match result {
            // All changes succeeded, except perhaps for the journal's removal.
            Ok(_) if fails => {
                assert!(n > 20, "{n} changes");
                break;
            }
            // Cancelled too late.
            Ok((published, _)) => {
                world.origin.remove_content(published.content_id).await.unwrap().unwrap();
            }
            Err(error) => assert_eq!(matches!(error, PublishError::Cancelled), !fails, "{error}"),
        }
        assert!(state() == before, "change {n}, fails: {fails}");
    }
    assert_eq!(world.origin.contents().len(), 2);
}

#[tokio::test]
async fn film_that_cannot_fit_is_refused_at_once() {
    let config = crate::Config { origin_blobs: 8, origin_contents: 1, ..Default::default() };
    let world = World::with(config).await;
    let before = world.stored();
    let error = world.try_publish(world.file("long", &noise(8000, 6))).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("needs 9 blobs, but only 8 of 8 are left"), "{text}");
    assert_eq!(world.stored(), before);
    let film = world.file("film", &noise(7000, 7));
    world.try_publish(film.clone()).await.unwrap();
    // It is stored already, so it needs no room.
    world.try_publish(film).await.unwrap();
    let error = world.try_publish(world.file("other", b"x")).await.unwrap_err();
    assert!(error.to_string().contains("origin_blobs"), "{error}");

    let config = crate::Config { reserve: u64::MAX / 2, ..Default::default() };
    let world = World::with(config).await;
    let error = world.try_publish(world.file("film", b"x")).await.unwrap_err().to_string();
    assert!(error.contains("shards.store.reserve") && error.contains("needs 1 MiB"), "{error}");
}

#[tokio::test]
async fn leftovers_of_old_versions_make_room() {
    let config = crate::Config { origin_blobs: 5, ..Default::default() };
    let world = World::with(config).await;
    for seed in 0..3 {
        let bytes = noise(1000, seed);
        world.origin.put(BlobId::of(&bytes), bytes.into()).await.unwrap();
    }
    world.publish("short", &noise(1000, 8)).await;
    assert_eq!(world.origin.status().blobs, 5);
    // Deleting them would not suffice, so they stay.
    world.try_publish(world.file("long", &noise(4000, 9))).await.unwrap_err();
    assert_eq!(world.origin.status().blobs, 5);
    world.publish("fits", &noise(2000, 9)).await;
    assert_eq!(world.origin.status().blobs, 5);
}

/// Something that a publisher does with one of four films.
#[derive(Clone, Copy, Debug)]
enum Action {
    Publish(u64),
    /// The publication is cancelled at this change of the disk.
    Cancel(u64, usize),
    Remove(u64),
    Restart,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        (0..4u64).prop_map(Action::Publish),
        (0..4u64, 1..40usize).prop_map(|(film, change)| Action::Cancel(film, change)),
        (0..4u64).prop_map(Action::Remove),
        Just(Action::Restart),
    ]
}

/// Films of three shards, each of which shares one with the next film.
fn film(n: u64) -> Vec<u8> {
    [noise(1000, n), noise(1000, n + 1), noise(500, 100 + n)].concat()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn only_blobs_of_listed_contents_are_stored(actions in prop::collection::vec(action(), 1..12)) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let mut world = World::new().await;
            let mut listed = BTreeMap::new();
            for action in actions {
                match action {
                    Action::Publish(n) => {
                        listed.insert(n, world.publish(&n.to_string(), &film(n)).await.0);
                    }
                    Action::Cancel(n, change) => {
                        let request = world.file(&n.to_string(), &film(n));
                        let cancel = request.cancel.clone();
                        world.at_change(change, move || { cancel.cancel(); Ok(()) });
                        if let Ok((published, _)) = world.try_publish(request).await {
                            listed.insert(n, published.content_id);
                        }
                        world.files.set_faults(None);
                    }
                    Action::Remove(n) => {
                        if let Some(id) = listed.remove(&n) {
                            prop_assert!(world.origin.remove_content(id).await.unwrap().is_some());
                            prop_assert!(world.origin.remove_content(id).await.unwrap().is_none());
                        }
                    }
                    Action::Restart => world.restart().await,
                }
                let mut expected = BTreeSet::new();
                for (n, id) in &listed {
                    let (shards, bytes) = world.read(*id).await;
                    expected.extend(shards.into_iter().map(BlobId::from).chain([(*id).into()]));
                    prop_assert_eq!(bytes, film(*n));
                }
                prop_assert_eq!(world.origin.contents().len(), listed.len());
                prop_assert_eq!(world.origin.status().blobs, expected.len());
                let files = world.stored().len();
                // Also a metadata file for each content, and the lock.
                prop_assert_eq!(files, expected.len() + listed.len() + 1);
            }
            Ok(())
        })?;
    }
}
