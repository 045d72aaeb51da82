//! Several clients of one registered content. `relay/web/test/publish` has real storage nodes.

use futures::{SinkExt as _, channel::mpsc};
use nsn_relay::{BlobId, Manifest, ShardId, content::manifest::ShardEntry, offer::Recipient};

use super::*;

pub(super) const PUBLISHER: &str = "5Publisher";

const MIB: usize = 1 << 20;
const LEN: usize = 3 * MIB + 5;

/// A chain on which every id is registered with [`LEN`] bytes, and which has no storage nodes.
pub(super) struct TestCatalogue;

impl Catalogue for TestCatalogue {
    fn registration(&self, _: ContentId) -> BoxFuture<'_, Result<Registration, Error>> {
        Box::pin(async {
            Ok(Registration { publisher: PUBLISHER.into(), len: LEN as u64, copies: 2 })
        })
    }

    fn is_taken_down(&self, _: ContentId) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    fn storage_nodes(&self, _: ContentId) -> BoxFuture<'_, Vec<Recipient>> {
        Box::pin(async { Vec::new() })
    }

    fn normalize(&self, address: &str) -> Option<String> {
        Some(address.into())
    }
}

fn manifest(film: &[u8], shard_len: usize) -> Manifest {
    let entry = |shard: &[u8]| ShardEntry {
        id: ShardId(BlobId::of(shard)),
        len: shard.len().try_into().unwrap(),
    };
    Manifest::new("video/mp4", film.chunks(shard_len).map(entry).collect()).unwrap()
}

async fn join(uploads: &Uploads, manifest: &Manifest) -> Result<String, Error> {
    uploads.create_registered(manifest.id(), body(&manifest.encode())).await.map(Option::unwrap)
}

#[tokio::test]
async fn manifest_gives_no_power_over_the_upload_of_another() {
    let world = World::new().await;
    let uploads = world.start();
    let film = film(LEN);
    let key = join(&uploads, &manifest(&film, MIB)).await.unwrap();
    let stranger = join(&uploads, &manifest(&film, MIB)).await.unwrap();
    let offset = uploads.append(&key, 0, body(&film[..MIB + 9])).await.unwrap().offset;
    assert_eq!(offset, MIB as u64);

    let (mut line, chunks) = mpsc::channel(0);
    let request = uploads.append(&key, offset, Body { chunks: chunks.boxed(), ..body(&[]) });
    let meanwhile = async {
        line.send(Ok(film[MIB..2 * MIB].to_vec().into())).await.unwrap();
        uploads.resume(&stranger).await.unwrap();
        for at in [0, offset] {
            assert_eq!(
                uploads.append(&stranger, at, body(&vec![0; MIB])).await,
                Err(Error::WrongShard(at))
            );
        }
        uploads.attach(&stranger, "poster.jpg", body(&[0xff, 0xd8])).await.unwrap_err();
        uploads.delete(&stranger).await.unwrap();
        line.send(Ok(film[2 * MIB..].to_vec().into())).await.unwrap();
        line.close_channel();
    };
    assert!(tokio::join!(request, meanwhile).0.unwrap().is_complete());

    let folder = uploads.spool.folder(key.split_once('-').unwrap().0);
    assert!(fs::read(folder.join("data")).unwrap() == film);
}

#[tokio::test]
async fn verified_shards_outlast_a_wrong_one_and_a_restart() {
    let world = World::new().await;
    let uploads = world.start();
    let mut film = film(LEN);
    let manifest = manifest(&film, MIB);
    let key = join(&uploads, &manifest).await.unwrap();

    let request = vanish(&uploads, &key, 1).await;
    film[2 * MIB] ^= 1;
    assert_eq!(uploads.append(&key, 0, body(&film)).await, Err(Error::WrongShard(2 << 20)));
    assert_eq!(request.await.unwrap(), Err(Error::Superseded));

    let restarted = world.start();
    let key = join(&restarted, &manifest).await.unwrap();
    assert_eq!(
        restarted.append(&key, 3 << 20, body(&film[3 * MIB..])).await,
        Err(Error::Offset(2 << 20))
    );
}

#[tokio::test]
async fn fifth_upload_of_an_account_is_refused() {
    let world = World::new().await;
    let uploads = world.start();

    for byte in 0..4 {
        join(&uploads, &manifest(&vec![byte; LEN], MIB)).await.unwrap();
    }
    assert!(matches!(join(&uploads, &manifest(&film(LEN), MIB)).await, Err(Error::Busy(_))));
}

#[tokio::test]
async fn refused_manifests_leave_nothing() {
    let mut world = World::new().await;
    let uploads = world.start();
    let right = manifest(&film(LEN), MIB);

    for wrong in [manifest(&film(LEN - 1), MIB), manifest(&film(LEN), 2 * MIB)] {
        assert!(matches!(join(&uploads, &wrong).await, Err(Error::Invalid(_))));
        uploads.create_registered(right.id(), body(&wrong.encode())).await.unwrap_err();
    }
    assert!(matches!(join(&uploads, &manifest(&film(LEN), 9_000)).await, Err(Error::TooLarge(_))));

    world.config.accounts = vec!["5Other".into()];
    assert_eq!(join(&world.start(), &right).await, Err(Error::Forbidden));
    assert_eq!(world.spooled(), 0);
}
