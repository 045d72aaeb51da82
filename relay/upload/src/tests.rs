//! Uploads into a real origin.

mod gateway;

use std::{
    fs,
    net::Ipv4Addr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{StreamExt as _, future::BoxFuture, stream};
use nsn_relay::{ContentId, FixedDirectory, NoReputation, Relay, content::publish::Published};
use tokio::{sync::oneshot, task::JoinHandle};
use tokio_util::task::AbortOnDropHandle;

use super::*;

struct TestNode(Relay);

impl SuperNode for TestNode {
    fn relay(&self) -> Option<Relay> {
        Some(self.0.clone())
    }

    fn keep_picture(&self, _: ContentId, _: Vec<u8>) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn announce(&self, _: Published) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn on_removed(&self, _: ContentId) {}
}

/// A running origin.
struct World {
    relay: Relay,
    config: Config,
    dir: tempfile::TempDir,
    _driver: AbortOnDropHandle<()>,
}

impl World {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = nsn_relay::Config::default();
        config.server.listen_addr = (Ipv4Addr::LOCALHOST, 0).into();
        let deps = nsn_relay::Deps {
            identity: libp2p::identity::Keypair::generate_ed25519(),
            standing: Arc::new(NoReputation),
            overlay: None,
            metrics: nsn_relay::Metrics::unregistered(),
            problems: Default::default(),
            origin_dir: Some(dir.path().join("shards")),
            cache_dir: None,
            directory: Arc::new(FixedDirectory(Default::default())),
            region: None,
            catalogue: None,
            uploads: None,
            misbehaviour: None,
        };

        let (relay, driver) = nsn_relay::build(config, deps).unwrap();
        let driver = tokio::spawn(async move { driver.run(Default::default()).await.unwrap() });
        relay.ready().await.unwrap();
        let config = Config {
            room: 1 << 30,
            accounts: vec![gateway::PUBLISHER.into()],
            ..Config::default()
        };
        Self { relay, config, dir, _driver: AbortOnDropHandle::new(driver) }
    }

    /// The uploads as a new process has them.
    fn start(&self) -> Arc<Uploads> {
        let node = Box::new(TestNode(self.relay.clone()));
        Uploads::new(
            self.config.clone(),
            Deps {
                dir: self.dir.path().join("uploads"),
                reserve: 0,
                node,
                catalogue: Box::new(gateway::TestCatalogue),
            },
        )
    }

    fn spooled(&self) -> usize {
        fs::read_dir(self.dir.path().join("uploads/spool")).unwrap().count()
    }
}

fn film(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

fn body(bytes: &[u8]) -> Body {
    let chunks: Vec<_> = bytes.chunks(10_000).map(|it| Ok(Bytes::copy_from_slice(it))).collect();
    Body { client: Ipv4Addr::LOCALHOST.into(), len: None, chunks: stream::iter(chunks).boxed() }
}

async fn invite(uploads: &Uploads, name: &str) -> String {
    uploads.invite(name, 1 << 29, 1).await.unwrap()
}

async fn create(uploads: &Uploads, token: &str, len: usize) -> String {
    uploads.create(token, NewUpload { len: len as u64, ..NewUpload::default() }).await.unwrap()
}

async fn outcome(uploads: &Uploads, key: &str) -> Result<ContentId, Error> {
    tokio::select! {
        ended = uploads.run() => Err(ended.unwrap_err()),
        outcome = uploads.outcome(key) => Ok(outcome?.content_id.unwrap()),
    }
}

async fn upload(uploads: &Uploads, token: &str, film: &[u8]) -> ContentId {
    let key = create(uploads, token, film.len()).await;
    uploads.append(&key, 0, body(film)).await.unwrap();
    outcome(uploads, &key).await.unwrap()
}

/// Starts a request whose client vanishes after 100 bytes. Returns when these are read, or it is refused.
async fn vanish(uploads: &Arc<Uploads>, key: &str, host: u8) -> JoinHandle<Result<Record, Error>> {
    let (read, was_read) = oneshot::channel();
    let silence = stream::once(async move {
        read.send(()).unwrap();
        std::future::pending().await
    });
    let chunks = body(&film(100)).chunks.chain(silence).boxed();
    let body = Body { client: [203, 0, 113, host].into(), len: None, chunks };

    let uploads = Arc::clone(uploads);
    let key = key.to_owned();
    let request = tokio::spawn(async move { uploads.append(&key, 0, body).await });
    let _ = was_read.await;
    request
}

#[tokio::test]
async fn kill_at_each_operation_loses_no_acknowledged_byte() {
    let world = World::new().await;
    let film = film(200_000);
    let first = world.start();
    let token = invite(&first, "anna").await;
    let expected = upload(&first, &token, &film).await;

    for operations in 0.. {
        let killed = world.start();
        killed.remove_film(&token, expected).await.unwrap();
        let key = create(&killed, &token, film.len()).await;
        killed.spool.operations_left.store(operations, Relaxed);

        let mut acknowledged = 0;
        for half in film.chunks(100_000) {
            let Ok(record) = killed.append(&key, acknowledged, body(half)).await else { break };
            acknowledged = record.offset;
        }
        let has_ended = acknowledged == 200_000 && outcome(&killed, &key).await.is_ok();

        let restarted = world.start();
        let offset = restarted.resume(&key).await.unwrap().offset;
        assert!(offset >= acknowledged, "after {operations} operations");
        restarted.append(&key, offset, body(&film[offset.try_into().unwrap()..])).await.unwrap();
        assert_eq!(outcome(&restarted, &key).await, Ok(expected));
        assert_eq!(restarted.invitation(&token).await.unwrap().used(), 200_000);
        assert!(world.relay.is_published(expected));

        restarted.delete(&key).await.unwrap();
        assert_eq!(world.spooled(), 0);
        if has_ended {
            return assert!(operations > 10);
        }
    }
}

#[tokio::test]
async fn vanished_client_is_superseded_or_times_out() {
    let world = World::new().await;
    let uploads = world.start();
    let token = invite(&uploads, "anna").await;

    let key = create(&uploads, &token, 1_000).await;
    let request = vanish(&uploads, &key, 1).await;
    assert_eq!(uploads.resume(&key).await.unwrap().offset, 100);
    assert_eq!(request.await.unwrap(), Err(Error::Superseded));
    assert_eq!(uploads.append(&key, 0, body(b"x")).await, Err(Error::Offset(100)));
    assert_eq!(uploads.append(&key, 100, body(&film(901))).await, Err(Error::TooLarge(900)));

    let key = create(&uploads, &token, 1_000).await;
    assert_eq!(vanish(&uploads, &key, 1).await.await.unwrap(), Err(Error::Interrupted));
    assert_eq!(uploads.record(&key).await.unwrap().offset, 100);
}

#[tokio::test]
async fn silent_body_lasts_while_its_address_sends_another() {
    let world = World::new().await;
    let uploads = world.start();
    let token = invite(&uploads, "anna").await;
    let sending = create(&uploads, &token, 1 << 28).await;
    let keys = [create(&uploads, &token, 1_000).await, create(&uploads, &token, 1_000).await];

    let chunks = stream::repeat(Bytes::from(film(64 << 10))).then(|piece| async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok(piece)
    });
    let steady = Body { client: [203, 0, 113, 1].into(), len: None, chunks: chunks.boxed() };
    let meanwhile = async {
        let same_address = vanish(&uploads, &keys[0], 1).await;
        let other_address = vanish(&uploads, &keys[1], 2).await;
        assert_eq!(other_address.await.unwrap(), Err(Error::Interrupted));
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!same_address.is_finished());

        uploads.resume(&sending).await.unwrap();
        let ended = tokio::time::timeout(Duration::from_secs(20), same_address).await.unwrap();
        assert_eq!(ended.unwrap(), Err(Error::Interrupted));
    };
    assert_eq!(
        tokio::join!(uploads.append(&sending, 0, steady), meanwhile).0,
        Err(Error::Superseded)
    );
}

#[tokio::test]
async fn uploads_share_the_rate() {
    let mut world = World::new().await;
    world.config.bytes_per_second = 2 << 20;
    let uploads = world.start();
    let token = invite(&uploads, "anna").await;
    let keys = [create(&uploads, &token, 1 << 20).await, create(&uploads, &token, 1 << 20).await];

    let began = Instant::now();
    let send = async |key: &String| uploads.append(key, 0, body(&film(1 << 20))).await.unwrap();
    futures::future::join_all(keys.iter().map(send)).await;
    assert!(began.elapsed() > Duration::from_millis(850));
}

#[tokio::test]
async fn holder_removes_no_film_of_others() {
    let world = World::new().await;
    let uploads = world.start();
    let anna = invite(&uploads, "anna").await;
    let ben = invite(&uploads, "ben").await;
    let film = film(1_000);

    let id = upload(&uploads, &anna, &film).await;
    assert!(matches!(uploads.remove_film(&ben, id).await, Err(Error::NotFound(_))));
    upload(&uploads, &ben, &film).await;
    uploads.remove_film(&ben, id).await.unwrap();
    assert!(world.relay.is_published(id));

    // The operator publishes it too.
    uploads.release(id).await.unwrap();
    upload(&uploads, &ben, &film).await;
    for token in [&anna, &ben] {
        uploads.remove_film(token, id).await.unwrap();
    }
    assert!(world.relay.is_published(id));
}

#[tokio::test]
async fn revocation_ends_uploads_and_can_remove_films() {
    let world = World::new().await;
    let uploads = world.start();
    let token = invite(&uploads, "anna").await;
    let id = upload(&uploads, &token, &film(1_000)).await;
    let request = vanish(&uploads, &create(&uploads, &token, 1_000).await, 1).await;

    uploads.revoke("anna", false).await.unwrap();
    assert_eq!(request.await.unwrap(), Err(Error::Superseded));
    assert_eq!(world.spooled(), 0);
    assert_eq!(world.start().invitation(&token).await, Err(Error::Unauthorized));
    assert!(world.relay.is_published(id));

    uploads.revoke("anna", true).await.unwrap();
    assert!(!world.relay.is_published(id));
    assert_eq!(world.start().invitations("", 10).await, Ok(Vec::new()));
}

#[tokio::test]
async fn only_its_holder_corrects_and_moves_a_link() {
    let world = World::new().await;
    let uploads = world.start();
    let anna = invite(&uploads, "anna").await;
    let ben = invite(&uploads, "ben").await;
    let first = upload(&uploads, &anna, &film(1_000)).await;
    let name = uploads.invitation(&anna).await.unwrap().links.remove(0).name;

    let change = LinkChange { title: Some("я".repeat(200)), description: Some("a\nb".into()) };
    uploads.change_link(&ben, &name, change.clone()).await.unwrap_err();
    uploads.change_link(&anna, &name, change.clone()).await.unwrap();
    upload(&uploads, &ben, &film(1_000)).await;
    assert_eq!(uploads.listing(first), uploads.link(&name).map(Box::new).map(Listing::Linked));

    let version = NewUpload { len: 2_000, link: name.clone(), ..NewUpload::default() };
    uploads.create(&ben, version.clone()).await.unwrap_err();
    let key = uploads.create(&anna, version).await.unwrap();
    assert_eq!(uploads.link(&name).unwrap().content_id, first, "until the new one is stored");
    uploads.append(&key, 0, body(&film(2_000))).await.unwrap();
    let second = outcome(&uploads, &key).await.unwrap();

    let restarted = world.start();
    restarted.invitation(&anna).await.unwrap();
    let link = restarted.link(&name).unwrap();
    assert_eq!((link.content_id, Some(link.title)), (second, change.title));
    assert!(link.replaced_ms.is_some());
    assert_eq!(restarted.listing(first), Some(Listing::Replaced));

    restarted.remove_film(&anna, second).await.unwrap();
    assert_eq!(restarted.link(&name), None);
}
