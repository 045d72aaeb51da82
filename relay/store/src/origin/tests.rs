//! Tests of damaged, restored and removed contents, and of replicas.

use super::*;
use crate::{noise::noise, testing::World};
use std::{
    fs,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

#[tokio::test]
async fn damaged_content_is_named_until_repaired() {
    let mut world = World::new().await;
    let (id, shards) = world.publish("film.mp4", &noise(3000, 1)).await;
    world.publish("other.mp4", &noise(3000, 2)).await;
    let shard = BlobId::from(shards[1]);
    let good = fs::read(world.blob_path(shard)).unwrap();
    fs::write(world.blob_path(shard), noise(1000, 3)).unwrap();
    // Found by the check of the whole origin, and by the next start.
    for folder in 0..=u8::MAX {
        world.origin.check_folder(folder, u64::MAX).await;
    }
    assert_eq!(world.origin.len_of(shard), None);
    assert!(world.files.metrics().origin_checked_bytes_total.get() >= 6000);
    for _ in 0..2 {
        let damage = world.origin.damage().await;
        let expected = DamagedContent { id, name: "film.mp4".into(), missing: vec![shard] };
        assert_eq!(damage, [expected]);
        assert_eq!(world.origin.content(id).unwrap().damaged_shards, 1);
        world.restart().await;
    }
    world.origin.put(shard, good.clone().into()).await.unwrap();
    assert_eq!(world.origin.damage().await, []);
    assert!(world.origin.contents().iter().all(|content| content.damaged_shards == 0));
    assert_eq!(fs::read(world.blob_path(shard)).unwrap(), good);
}

#[tokio::test]
async fn content_without_manifest_returns_without_restart() {
    let mut world = World::new().await;
    let (id, _) = world.publish("film.mp4", &noise(3000, 4)).await;
    let manifest = fs::read(world.blob_path(id)).unwrap();
    fs::remove_file(world.blob_path(id)).unwrap();
    world.restart().await;
    assert_eq!(world.origin.content(id).unwrap().damaged_shards, 3);
    assert!(!world.origin.holds_content(id));
    assert_eq!(world.origin.damage().await[0].missing, [BlobId::from(id)]);
    fs::write(world.blob_path(id), manifest).unwrap();
    assert!(world.origin.recover(id.into()).await.is_some());
    assert_eq!(world.origin.damage().await, []);
    assert_eq!(world.origin.content(id).unwrap().damaged_shards, 0);
    assert!(world.origin.holds_content(id));
    let removed = world.origin.remove_content(id).await.unwrap().unwrap();
    assert_eq!(removed.shards, 3);
    assert_eq!(world.origin.status(), OriginStatus::default());
}

#[tokio::test]
async fn content_with_damaged_metadata_keeps_its_shards() {
    let mut world = World::new().await;
    let (id, shards) = world.publish("film.mp4", &noise(3000, 5)).await;
    fs::write(world.path("contents").join(id.to_string()), "").unwrap();
    // A journal that names all of its blobs, as after a crash right before the end of publishing.
    let blobs: Vec<u8> = shards.iter().flat_map(|shard| shard.0.0).chain(id.0.0).collect();
    let journal = world.path("publishing/0123456789abcdef");
    let manifest = fs::read(world.blob_path(id)).unwrap();
    for has_manifest in [false, true] {
        match has_manifest {
            true => fs::write(world.blob_path(id), &manifest).unwrap(),
            false => fs::remove_file(world.blob_path(id)).unwrap(),
        }
        fs::write(&journal, &blobs).unwrap();
        world.restart().await;
        assert_eq!(journal.exists(), !has_manifest);
        assert_eq!(world.origin.status().blobs, 3 + usize::from(has_manifest));
    }
    let content = world.origin.content(id).unwrap();
    assert_eq!((content.name.as_str(), content.total_len, content.shards), ("unnamed", 3000, 3));
    // Publishing the file again gives it its name back.
    world.publish("film.mp4", &noise(3000, 5)).await;
    assert_eq!(world.origin.content(id).unwrap().name, "film.mp4");
}

#[tokio::test]
async fn removing_a_content_keeps_shared_shards() {
    let world = World::new().await;
    let (one, _) = world.publish("one", &noise(3000, 6)).await;
    let (two, shards) = world.publish("two", &[noise(3000, 6), noise(500, 7)].concat()).await;
    let removed = world.origin.remove_content(one).await.unwrap().unwrap();
    assert_eq!((removed.name.as_str(), removed.shards), ("one", 0));
    for shard in shards {
        assert!(world.origin.read(shard.into()).await.unwrap().is_some());
    }
    let removed = world.origin.remove_content(two).await.unwrap().unwrap();
    assert_eq!(removed.shards, 4);
    assert!(removed.bytes > 3500);
    assert_eq!(world.origin.status(), OriginStatus::default());
}

/// A content of three shards, the last one twice.
fn film() -> (Manifest, Vec<(ShardEntry, Bytes)>) {
    let shard = |seed| {
        let bytes = Bytes::from(noise(1000, seed));
        (ShardEntry { id: ShardId(BlobId::of(&bytes)), len: 1000 }, bytes)
    };
    let shards: Vec<_> = [8, 9, 10].map(shard).into();
    let entries = shards.iter().map(|(part, _)| *part).chain([shards[2].0]).collect();
    (Manifest::new("video/mp4", entries).unwrap(), shards)
}

/// Fetches a replica of `film`, at most `limit` of its missing shards.
async fn fetch(origin: &Arc<Origin>, limit: usize) -> Result<bool, OriginError> {
    let (manifest, shards) = film();
    let fetch = origin.begin_replica(7, "Film".into(), manifest).await?;
    for part in fetch.missing().to_vec().into_iter().take(limit) {
        let (_, bytes) = shards.iter().find(|(other, _)| *other == part).unwrap();
        fetch.put(&Batch::of(part.id.into(), bytes.clone())).await?;
    }
    Ok(fetch.finish().await?)
}

#[tokio::test]
async fn interrupted_replica_continues_after_restart() {
    let mut world = World::new().await;
    let (manifest, _) = film();
    let id = manifest.id();
    let replicas = [Replica { id, number: 7, names_chain: true }];
    assert!(!fetch(&world.origin, 2).await.unwrap());
    for _ in 0..2 {
        assert_eq!(world.origin.replicas(), replicas);
        // The last of the four shards is the third one again, so three quarters of 254.
        assert_eq!(world.origin.stored_share(id), 190);
        assert_eq!((world.origin.damage().await, world.origin.contents()), (vec![], vec![]));
        assert!(!world.origin.holds_content(id) && world.origin.content(id).is_none());
        world.restart().await;
    }
    let rest = world.origin.begin_replica(7, String::new(), manifest).await.unwrap();
    assert_eq!(rest.missing().len(), 1);
    drop(rest);
    assert!(fetch(&world.origin, 9).await.unwrap());
    for _ in 0..2 {
        assert_eq!(world.origin.replicas(), replicas);
        assert_eq!((world.origin.stored_share(id), world.origin.contents()), (255, vec![]));
        assert_eq!(world.origin.content(id).unwrap().name, "Film");
        world.restart().await;
    }
    // The content was registered again.
    world.origin.renumber_replica(id, 9).await.unwrap();
    world.restart().await;
    assert_eq!(world.origin.replicas(), [Replica { id, number: 9, names_chain: true }]);
    let removed = world.origin.remove_replica(id).await.unwrap().unwrap();
    assert_eq!(removed.shards, 3);
    assert_eq!((world.origin.status(), world.origin.stored_share(id)), Default::default());
    world.restart().await;
    assert_eq!(world.origin.replicas(), []);
}

#[tokio::test]
async fn fetches_of_one_replica_share_their_room() {
    // Room for the three shards and the manifest.
    let world = World::with(crate::Config { origin_blobs: 4, ..crate::Config::default() }).await;
    let begin = || world.origin.begin_replica(7, "Film".into(), film().0);
    let promised_blobs = || lock(&world.origin.state).promised.blobs;

    let (first, second) = tokio::join!(begin(), begin());
    let second = second.unwrap();
    drop(first.unwrap());
    assert_eq!(promised_blobs(), 3);

    drop(second);
    assert_eq!(promised_blobs(), 0);
    assert!(fetch(&world.origin, 9).await.unwrap());
}

#[tokio::test]
async fn published_content_is_no_replica() {
    let mut world = World::new().await;
    let (id, _) = world.publish("mine.mp4", &noise(3000, 11)).await;
    let manifest = world.origin.manifest(id).await.unwrap();
    let known = world.origin.begin_replica(3, "Film".into(), manifest.clone()).await.unwrap();
    assert_eq!(known.missing(), []);
    assert!(known.finish().await.unwrap());
    assert_eq!(world.origin.replicas(), []);
    // The other way round: it was fetched for the network first.
    world.origin.remove_content(id).await.unwrap().unwrap();
    drop(world.origin.begin_replica(3, "Film".into(), manifest).await.unwrap());
    assert_eq!(world.origin.replicas().len(), 1);
    world.publish("mine.mp4", &noise(3000, 11)).await;
    for _ in 0..2 {
        assert_eq!(world.origin.replicas(), []);
        assert_eq!(world.origin.remove_replica(id).await.unwrap(), None);
        assert_eq!(world.origin.contents()[0].name, "mine.mp4");
        assert_eq!(world.origin.stored_share(id), 255);
        world.restart().await;
    }
}

#[tokio::test]
async fn failed_replica_leaves_no_published_content() {
    for step in 0.. {
        let mut world = World::new().await;
        let changes = AtomicUsize::new(0);
        let is_reached = Arc::new(AtomicUsize::new(0));
        let reached = Arc::clone(&is_reached);
        world.origin.files.set_faults(Some(Arc::new(move |kind| {
            if kind != crate::Step::Read && changes.fetch_add(1, SeqCst) >= step {
                reached.store(1, SeqCst);
                return Err(io::Error::other("the disk is gone"));
            }
            Ok(())
        })));
        let fetched = fetch(&world.origin, 9).await;
        world.restart().await;
        assert_eq!(world.origin.contents(), [], "step {step}");
        assert!(fetch(&world.origin, 9).await.unwrap(), "step {step}");
        world.origin.remove_replica(film().0.id()).await.unwrap().unwrap();
        assert_eq!(world.origin.status(), OriginStatus::default(), "step {step}");
        if is_reached.load(SeqCst) == 0 {
            assert!(fetched.unwrap() && step > 20, "{step} steps");
            break;
        }
    }
}

#[tokio::test]
async fn replica_belongs_to_one_chain() {
    let mut world = World::new().await;
    let id = film().0.id();
    assert!(fetch(&world.origin, 9).await.unwrap());
    world.restart_on(1).await;
    assert_eq!((world.origin.replicas(), world.origin.replica_id(7)), (vec![], None));
    assert_eq!(world.origin.replicas_of_others(9)[0].name, "Film");
    assert_eq!(world.origin.remove_replica(id).await.unwrap(), None);
    // Nor does it change if this chain needs it too.
    world.origin.renumber_replica(id, 9).await.unwrap();
    assert!(fetch(&world.origin, 9).await.unwrap());
    world.restart_on(0).await;
    let replica = Replica { id, number: 7, names_chain: true };
    assert_eq!(world.origin.replicas(), [replica]);
    // An older program did not name the chain.
    let mark = world.path("replicas").join(id.to_string());
    fs::write(&mark, &fs::read(&mark).unwrap()[..6]).unwrap();
    world.restart_on(1).await;
    let unnamed = Replica { names_chain: false, ..replica };
    assert_eq!(world.origin.replicas(), [unnamed]);
    let other = ContentId(BlobId([1; 32]));
    assert!(unnamed.is_of_chain(Some(id)) && !unnamed.is_of_chain(None));
    assert!(replica.is_of_chain(None) && !replica.is_of_chain(Some(other)));
    world.origin.assign_replica(id, true).await.unwrap();
    world.restart_on(1).await;
    assert_eq!(world.origin.replicas(), [replica]);
    assert!(world.origin.remove_replica(id).await.unwrap().is_some());
}

#[tokio::test]
async fn origin_serves_before_it_is_indexed_and_stores_nothing() {
    let mut world = World::new().await;
    let bytes = noise(3000, 20);
    let (id, shards) = world.publish("mine.mp4", &bytes).await;
    fetch(&world.origin, 2).await.unwrap();
    let status = world.origin.status();
    world.restart_unindexed(0).await;
    let origin = &world.origin;

    let partial = film().0.id();
    let absent = ContentId(BlobId([1; 32]));
    for content in [id, partial, absent] {
        origin.discover_content(content).await.unwrap();
    }
    assert_eq!([id, partial, absent].map(|it| origin.stored_share(it)), [255, 1, 0]);
    assert_eq!(origin.content(id).unwrap().damaged_shards, 0);

    assert!(origin.manifest(id).await.is_some());
    for shard in shards {
        origin.discover(shard.into()).await.unwrap();
    }
    assert_eq!(world.read(id).await.1, bytes);

    let mut publishing = Box::pin(world.publish("new", b"new"));
    let waited = tokio::time::timeout(std::time::Duration::from_millis(200), &mut publishing).await;
    assert!(waited.is_err());

    origin.load_index().await.unwrap();
    assert_eq!(origin.status(), status);
    publishing.await;
    assert_eq!(origin.remove_content(id).await.unwrap().unwrap().shards, 3);
    assert_eq!(origin.contents()[0].name, "new");
}

#[tokio::test]
async fn replica_that_rests_before_the_index_is_complete_hides_no_shared_shard() {
    let mut world = World::new().await;
    fetch(&world.origin, 9).await.unwrap();
    let (manifest, shards) = film();
    world.publish("beginning", &shards[0].1).await;
    world.restart_unindexed(0).await;

    let blobs = [manifest.id().into(), shards[0].0.id.into(), shards[1].0.id.into()];
    assert!(world.origin.rest_replica(manifest.id()).await);
    assert_eq!(blobs.map(|id| world.origin.is_resting(id)), [true, false, false]);
    assert_eq!(world.origin.stored_share(manifest.id()), 255);

    world.origin.load_index().await.unwrap();
    assert_eq!(blobs.map(|id| world.origin.is_resting(id)), [true, false, true]);
    assert_eq!(world.origin.damage().await, []);
}
