//! Crash tests of the origin: the process is killed at each step of publishing and removing that
//! changes the disk, and the origin is opened again.

use super::*;
use crate::{
    content::ContentId,
    killing::{Child, killed_at},
    noise::noise,
    testing::World,
};
use std::{fs, path::Path};

/// Files that are not the origin's.
const FOREIGN: [&str; 3] = ["ab/note.txt", "publishing/README", "contents/README"];

/// Bytes per shard: three groups.
const SHARD: u32 = 40_000;
/// Bytes per content: two full shards and a shorter one.
const FILM: usize = 90_000;
const FILMS: u64 = 3;

async fn open(folder: &Path) -> World {
    let mut world = World::open(folder, Config::default(), 0).await;
    world.publishing = publish::Config { shard_len: SHARD, parallel: 1, ..Default::default() };
    world
}

async fn publish(world: &World, film: u64) -> ContentId {
    world.publish(&format!("{film}.mp4"), &noise(FILM, film)).await.0
}

#[tokio::test]
async fn child() {
    let Some(mut child) = Child::here() else { return };
    let folder = child.folder.clone();
    for file in FOREIGN.map(|name| folder.join("shards").join(name)) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "mine").unwrap();
    }
    let world = open(&folder).await;
    child.begin();
    let mut published = Vec::new();
    for film in 0..FILMS {
        published.push(publish(&world, film).await);
        child.must_keep(published.iter());
    }
    let removed = published.remove(0);
    child.must_keep(published.iter());
    world.origin.remove_content(removed).await.unwrap().unwrap();
}

#[tokio::test]
async fn killed_at_any_step_keeps_only_complete_contents() {
    for step in 0.. {
        let folder = tempfile::tempdir().unwrap();
        let (required, ended) = killed_at::<ContentId>(step, "crash::child", folder.path());
        let world = open(folder.path()).await;
        let listed: Vec<_> =
            world.origin.contents().iter().map(|content| content.content_id).collect();
        assert!(required.iter().all(|id| listed.contains(id)), "step {step}");
        let mut films = Vec::new();
        for id in &listed {
            films.push(world.read(*id).await.1);
        }
        // A manifest and three shards each, and nothing of what was interrupted.
        assert_eq!(world.origin.status().blobs, 4 * listed.len(), "step {step}");
        let shards = folder.path().join("shards");
        assert_eq!(fs::read_dir(shards.join("publishing")).unwrap().count(), 1, "step {step}");
        for name in FOREIGN {
            assert_eq!(fs::read(shards.join(name)).unwrap(), b"mine", "step {step}");
        }
        // Publishing again completes whatever was interrupted.
        for film in 0..FILMS {
            let id = publish(&world, film).await;
            let bytes = noise(FILM, film);
            assert_eq!(world.read(id).await.1, bytes, "step {step}");
            let before = listed.iter().position(|listed| *listed == id);
            assert!(before.is_none_or(|at| films[at] == bytes), "step {step}");
        }
        assert_eq!(world.origin.contents().len() as u64, FILMS);
        if ended {
            assert_eq!((required.len() as u64, listed.len() as u64), (FILMS - 1, FILMS - 1));
            assert!(step > 60, "{step} steps");
            break;
        }
    }
}
