//! The task of a channel: does what its [`Follower`] says, and ends when the channel is unwanted or withheld.
//!
//! [`Follower`]: nsn_live::follower::Follower

use super::{
    Event, Live, StreamStatus,
    channel::{SharedChannel, State},
    parents::{Parent, ParentError},
};
use crate::{
    content::manifest::ShardEntry, error::Refusal, sync::lock, transport::Windows, upstream::Link,
    wire::Code,
};
use futures::{StreamExt, TryStreamExt, stream};
use nsn_base::clock::unix_ms;
use nsn_live::{
    Now,
    follower::{LeaveReason, Received, Step},
    parents::Parents,
};
use quinn::{Connection, VarInt};
use std::{
    future::pending,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};
use tokio::time::{sleep, sleep_until};

/// Intervals at which the deny list and the chain are checked.
const DENY_INTERVAL: Duration = Duration::from_millis(250);
const CHAIN_INTERVAL: Duration = Duration::from_millis(500);

/// Parts that are requested at a time.
const PARALLEL: usize = 4;

pub(super) struct ChannelTask {
    pub(super) live: Arc<Live>,
    pub(super) shared: Arc<SharedChannel>,
}

impl ChannelTask {
    pub(super) async fn run(self) {
        let archive = &self.shared.archive;
        tokio::join!(self.supervise(), self.follow(), archive.run(&self.live, &self.shared));
        archive.discard_all().await;
    }

    /// Follows the sender if one is connected, and otherwise other nodes.
    async fn follow(&self) {
        let mut senders = self.shared.sender.subscribe();
        let mut parents = Parents::default();
        let is_relay = self.live.deps.connector.is_some() && self.live.config.channels > 0;

        while !self.shared.closed.is_cancelled() {
            let sender = senders.borrow_and_update().clone();
            // Not cancelled, since it writes to the origin. It ends when its connection is closed.
            if let Some(connection) = sender {
                self.follow_sender(&connection).await;
                let is_same = |other: &mut Connection| other.stable_id() == connection.stable_id();
                self.shared.sender.send_if_modified(|sender| sender.take_if(is_same).is_some());
                continue;
            }

            tokio::select! {
                () = self.follow_parents(&mut parents), if is_relay => {}
                _ = senders.changed() => {}
                () = self.shared.closed.cancelled() => {}
            }
        }
    }

    /// Follows one parent after the other. Never returns.
    async fn follow_parents(&self, parents: &mut Parents) {
        loop {
            let channel = self.shared.channel();
            let search = parents.search(self.live.deps.local_peer, &self.live.deps.super_nodes);
            if let Some(parent) = self.live.find_parent(search, &channel, self.after()).await {
                let source = parent.source.clone();
                let reason = self.follow_parent(parent).await;
                tracing::debug!(target: "nsn::shards", channel = channel.address, parent = %source.peer, %reason, "parent of a live stream left");

                parents.on_left(source, reason);
                if reason == LeaveReason::NoRoom {
                    self.close(self.live.full(Refusal::Channels));
                }
            }
            sleep(Parents::pause(self.shared.window().is_some())).await;
        }
    }

    /// Follows a parent until that fails. A link over the overlay is replaced as soon as QUIC works: one lost
    /// handshake leads there, and on a lossy line it carries too little for a stream.
    async fn follow_parent(&self, Parent { source, link, mut received }: Parent) -> LeaveReason {
        let quic = OnceLock::new();
        let dialling = async {
            if let (Link::Overlay(_), Some(connector)) = (&link, &self.live.deps.connector) {
                let _ = quic.set(connector.wait_for_quic(&source).await);
            }
            pending().await
        };

        self.update(|state| state.follower.on_parent(false));
        let following = async {
            loop {
                let link = quic.get().unwrap_or(&link);
                if let Err(reason) = self.take(link, received).await {
                    return reason;
                }
                received = match self.next_head(link).await {
                    Ok(next) => next,
                    Err(ParentError::Left(reason)) => return reason,
                    Err(ParentError::Exchange(_)) => return LeaveReason::Silent,
                };
            }
        };

        tokio::select! {
            reason = following => reason,
            never = dialling => never,
        }
    }

    /// Follows the sender until that fails, stores its parts, and closes the connection.
    async fn follow_sender(&self, connection: &Connection) {
        connection.set_receive_window(VarInt::from_u32(Windows::SHARDS.connection));
        let link = Link::Quic(connection.clone());
        let channel = self.shared.channel();
        let archive = &self.shared.archive;
        tracing::info!(target: "nsn::shards", channel = channel.address, "sender of a live stream connected");

        self.update(|state| state.follower.on_parent(true));
        let (code, reason) = loop {
            let received = match self.next_head(&link).await {
                Ok(received) => received,
                Err(error) => break (Code::Ok, error.to_string()),
            };
            if received.head.film.is_some() && !self.wait_for_index(connection).await {
                break (Code::Ok, "the node is loading its index".to_owned());
            }
            // The sender takes the next request as proof that the film of a head is stored.
            if let Err(error) =
                archive.fetch_film_of(&self.live, &channel, &link, &received.head).await
            {
                break (Code::Internal, error.to_string());
            }
            if let Err(reason) = self.take(&link, received).await {
                break (Code::Ok, reason.to_string());
            }
            if let Some(window) = self.shared.window() {
                archive.store_parts(&self.live, &window).await;
            }
        };

        tracing::info!(target: "nsn::shards", channel = channel.address, %reason, "sender of a live stream disconnected");
        connection.close(code.into(), reason.as_bytes());
    }

    /// Waits until the origin can store a film. Returns false if the connection or the channel is closed before.
    async fn wait_for_index(&self, sender: &Connection) -> bool {
        let Some(origin) = &self.live.deps.origin else { return true };
        tokio::select! {
            () = origin.indexed() => {}
            _ = sender.closed() => {}
            () = self.shared.closed.cancelled() => {}
        }
        origin.is_indexed()
    }

    fn after(&self) -> u64 {
        self.shared.state.borrow().follower.after()
    }

    async fn next_head(&self, link: &Link) -> Result<Received, ParentError> {
        let viewers = lock(&self.shared.audience).count();
        self.live.request_head(link, &self.shared.channel(), self.after(), Some(viewers)).await
    }

    /// Does the steps that follow from a head, until the next one is due.
    async fn take(&self, link: &Link, received: Received) -> Result<(), LeaveReason> {
        let has_room = self.shared.window().is_some() || self.live.has_room();
        let mut step =
            self.update(|state| state.follower.on_head(received, has_room, Instant::now()));
        loop {
            match step {
                Some(Step::Fetch { blobs, not_before }) => {
                    if let Some(time) = not_before {
                        sleep_until(time.into()).await;
                    }
                    step = self.fetch(link, blobs).await;
                }
                Some(Step::Leave(reason)) => return Err(reason),
                Some(Step::RequestHead) | None => return Ok(()),
            }
        }
    }

    async fn fetch(&self, link: &Link, entries: Vec<ShardEntry>) -> Option<Step> {
        let blobs =
            stream::iter(entries).map(|entry| self.live.hold(link, entry)).buffered(PARALLEL);
        let fetched: Result<Vec<_>, _> = blobs.try_collect().await;

        let now = Now { instant: Instant::now(), unix_ms: unix_ms() };
        self.update(|state| match fetched {
            Ok(blobs) => {
                state.blobs = blobs;
                let init_segment = state.blobs.first().map_or(&[][..], |blob| blob.bytes());
                state.follower.on_fetched(init_segment, now)
            }
            Err(error) => state.follower.on_fetch_failed(error.is_not_found(), now.instant),
        })
    }

    /// Changes the state, wakes viewers if the window is new, and reports events. `None` if the channel is closed.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        let before = self.shared.status();
        let mut result = None;
        self.shared.state.send_if_modified(|state| {
            let time = |state: &State| state.window().map(|window| window.head.time);
            let earlier = time(state);
            result = state.refusal.is_none().then(|| change(state));
            if earlier.is_some() && state.window().is_none() {
                state.blobs.clear();
            }
            time(state) != earlier || state.refusal.is_some()
        });

        let after = self.shared.status();
        let provided = |status: &StreamStatus| (status.stream, status.depth);
        if before.as_ref().map(provided) != after.as_ref().map(provided) {
            self.live.deps.published.notify_one();
        }
        for event in Event::between(before.as_ref(), after.as_ref()) {
            let _ = self.live.events.send(event);
        }
        result
    }

    /// Stops carrying the channel: its viewers and followers get the refusal.
    fn close(&self, refusal: Refusal) {
        lock(&self.live.channels).retain(|_, other| !Arc::ptr_eq(other, &self.shared));
        self.update(|state| state.refusal = Some(refusal));
        self.shared.closed.cancel();
        if let Some(sender) = &*self.shared.sender.borrow() {
            sender.close(refusal.code().into(), refusal.label().as_bytes());
        }
    }

    /// Closes the channel when it is denied, barred, deleted or unwanted.
    async fn supervise(&self) {
        let account = self.shared.channel().account;
        let on_chain = async {
            loop {
                sleep(CHAIN_INTERVAL).await;
                match self.live.read(account).await {
                    Ok(channel) => drop(self.update(|state| state.channel = channel)),
                    Err(Refusal::Internal) => {}
                    Err(refusal) => return refusal,
                }
            }
        };
        let here = async {
            while !self.live.deps.deny.has_account(&account) {
                self.update(|state| state.follower.expire(unix_ms()));
                if self.remove_if_unwanted(&account) {
                    return Refusal::NotFound;
                }
                sleep(DENY_INTERVAL).await;
            }
            Refusal::Denied
        };

        tokio::select! {
            refusal = on_chain => self.close(refusal),
            refusal = here => self.close(refusal),
            () = self.shared.closed.cancelled() => {}
        }
    }

    fn remove_if_unwanted(&self, account: &[u8; 32]) -> bool {
        // Viewers and senders join under this lock.
        let mut channels = lock(&self.live.channels);
        let window = self.shared.window();
        let is_own = self.shared.has_sender()
            || window.as_ref().is_some_and(|window| window.depth == 1)
            || !self.shared.archive.is_empty();

        let is_wanted = lock(&self.shared.audience).is_wanted(window.is_some(), Instant::now());
        !is_wanted && !is_own && channels.remove(account).is_some()
    }
}
