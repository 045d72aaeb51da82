//! Pins of films beside those of single blobs. `verdicts` tests them with orders, purges and restarts.

use super::world::{Node, Role, config, noise, until};
use crate::{BlobId, Config, Manifest, cache::PinError};
use std::path::Path;

const SHARD_LEN: usize = 64 * 1024;

/// Two versions of a film at a super-node, which share their first shard.
async fn origin() -> (Node, [Manifest; 2]) {
    let origin = Node::start(Role::Origin, config()).await;
    let version = |seed| [noise(SHARD_LEN, 1), noise(SHARD_LEN, seed)].concat();
    let films = [origin.publish(&version(2)).await, origin.publish(&version(3)).await];
    (origin, films)
}

fn blobs(film: &Manifest) -> Vec<BlobId> {
    film.shards().iter().map(|shard| shard.id.into()).chain([film.id().into()]).collect()
}

/// A relay in `folder` that has cached these films.
async fn relay_with(origin: &Node, folder: &Path, films: &[Manifest], config: Config) -> Node {
    let node = Node::start_at(folder, Role::Relay, config).await;
    node.directory.add_everywhere(origin.source());
    let viewer = node.viewer().await;
    for blob in films.iter().flat_map(blobs) {
        viewer.fetch(blob).await.unwrap();
        until(|| node.file("relay", blob).exists()).await;
    }
    until(|| node.status().cache.entries >= 5).await;
    node
}

fn pinned(node: &Node, film: &Manifest) -> Vec<bool> {
    let cache = node.relay.shared.cache.as_ref().unwrap();
    blobs(film).into_iter().map(|blob| cache.is_pinned(blob)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn films_that_were_pinned_blob_by_blob_become_one_pin_each() {
    let (origin, films) = origin().await;
    let dir = tempfile::tempdir().unwrap();
    let node = relay_with(&origin, dir.path(), &films, config()).await;
    for blob in films.iter().flat_map(blobs) {
        node.relay.pin(blob).await.unwrap();
    }
    node.stop().await.unwrap();

    let node = relay_with(&origin, dir.path(), &[], config()).await;
    assert!(node.relay.purge(films[0].id().into()).await.unwrap());
    assert_eq!(pinned(&node, &films[0]), [true, false, false]);
    assert_eq!(pinned(&node, &films[1]), [true; 3]);
    assert!(node.relay.unpin_film(films[1].id()).await);
    assert_eq!(node.status().cache.pinned_bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn pins_of_single_blobs_keep_their_meaning() {
    let (origin, films) = origin().await;
    let dir = tempfile::tempdir().unwrap();
    let node = relay_with(&origin, dir.path(), &films, config()).await;
    let [shared, own, manifest] = blobs(&films[0])[..] else { panic!() };

    node.relay.pin(own).await.unwrap();
    assert_eq!(node.relay.pin_film(films[0].id()).await, Ok(Vec::new()));
    assert!(node.relay.unpin_film(films[0].id()).await);
    assert_eq!(pinned(&node, &films[0]), [false, true, false]);

    // As the command of 0.4.0 unpins a film.
    node.relay.pin_film(films[0].id()).await.unwrap();
    for blob in [shared, own, manifest] {
        assert!(node.relay.unpin(blob).await);
    }
    node.stop().await.unwrap();
    assert_eq!(relay_with(&origin, dir.path(), &[], config()).await.status().cache.pinned_bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn film_beyond_the_limit_gets_no_pin() {
    let (origin, films) = origin().await;
    let dir = tempfile::tempdir().unwrap();
    let mut settings = config();
    settings.cache.max_pins = 4;
    let node = relay_with(&origin, dir.path(), &films, settings).await;

    node.relay.pin_film(films[0].id()).await.unwrap();
    assert_eq!(node.relay.pin_film(films[1].id()).await, Err(PinError::Full));
    assert_eq!(pinned(&node, &films[1]), [true, false, false]);
}
