//! What the tasks of the command share, and what super-nodes request: the heads and the recordings.

use std::{collections::BTreeMap, io, sync::Mutex, time::Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use nsn_base::{clock::unix_ms, sync::lock};
use nsn_live::{
    Now,
    sender::{HEARTBEAT, Sender},
};
use nsn_relay::{BlobId, offer::Answers, wire::Request};
use tokio::{sync::watch, task::spawn_blocking, time::timeout};

use super::{key::LiveKey, part_log::Location, recording::Recording};

pub(super) struct Outbox {
    pub(super) key: LiveKey,
    pub(super) sender: watch::Sender<Sender>,
    /// The running stream and those that wait for their films, by id.
    pub(super) recordings: Mutex<BTreeMap<u64, Recording>>,
}

impl Outbox {
    pub(super) fn new(key: LiveKey) -> Self {
        let sender = watch::Sender::new(Sender::new(key.pair.clone()));
        Self { key, sender, recordings: Mutex::default() }
    }

    pub(super) async fn wait_for(&self, holds: impl FnMut(&Sender) -> bool) {
        drop(self.sender.subscribe().wait_for(holds).await);
    }

    pub(super) fn locate(&self, id: BlobId) -> io::Result<Location> {
        let found = lock(&self.recordings).values().find_map(|recording| recording.locate(id));
        found.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Bytes that wait in memory for a full disk.
    pub(super) fn unwritten_len(&self) -> u64 {
        lock(&self.recordings).values().map(Recording::unwritten_len).sum()
    }

    async fn next_head(&self, after: u64, viewers: u32) -> Bytes {
        self.sender.send_modify(|sender| sender.on_follow(after, viewers, Instant::now()));
        self.sign_when(Sender::has_news, Sender::follow_answer).await
    }

    async fn next_quality_head(&self, quality: u8, after: u64) -> Bytes {
        self.sender.send_modify(|sender| sender.on_follow_quality(quality, after));
        let has_news = |sender: &Sender| sender.has_quality_news(quality);
        self.sign_when(has_news, |sender, now| sender.quality_answer(quality, now)).await
    }

    /// Signs a head as soon as there is a new one, or else as a heartbeat.
    async fn sign_when(
        &self,
        has_news: impl FnMut(&Sender) -> bool,
        sign: impl FnOnce(&mut Sender, Now) -> Bytes,
    ) -> Bytes {
        let _ = timeout(HEARTBEAT, self.wait_for(has_news)).await;

        let mut answer = Bytes::new();
        let now = Now { instant: Instant::now(), unix_ms: unix_ms() };
        self.sender.send_modify(|sender| answer = sign(sender, now));
        answer
    }

    async fn blob(&self, id: BlobId) -> Option<Bytes> {
        let location = self.locate(id).ok()?;
        spawn_blocking(move || location.read()).await.ok()?.ok()
    }
}

impl Answers for Outbox {
    fn answer(&self, request: Request) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            match request {
                Request::Follow { after, viewers, .. } => {
                    Some(self.next_head(after, viewers.unwrap_or(0)).await)
                }
                Request::FollowQuality { quality, after, .. } => {
                    Some(self.next_quality_head(quality, after).await)
                }
                Request::Get { id, .. } => self.blob(id).await,
                Request::Part { part, .. } => self.blob(part.id.into()).await,
                _ => None,
            }
        })
    }
}
