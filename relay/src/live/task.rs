//! The task of a channel: does what its [`Ladder`] says, and ends when the channel is unwanted or withheld.
//!
//! [`Ladder`]: nsn_live::ladder::Ladder

use super::{
    Event, Live, MAX_FURTHER_QUALITIES, Past, StreamStatus,
    channel::{SharedChannel, State},
    parents::{BlobKind, HeadQuery, Parent, ParentError},
};
use crate::{
    content::{ContentId, manifest::ShardEntry},
    error::Refusal,
    sync::lock,
    transport::Windows,
    upstream::Link,
    verdict::Audience,
    wire::Code,
};
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use nsn_base::clock::unix_ms;
use nsn_live::{
    Now,
    follower::{LeaveReason, Received, Step},
    ladder::Availability,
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

/// Parts that are requested at a time of the first quality, and of a further one. Together they fit into the 16
/// streams that a sender allows, so the first quality never waits for one.
const PARALLEL: usize = 4;
const FURTHER_PARALLEL: usize = 3;

/// Pause after a failure of a further quality.
const QUALITY_RETRY: Duration = Duration::from_millis(250);

/// Pause between two searches for a parent with qualities and rewinding.
const UPGRADE_INTERVAL: Duration = Duration::from_secs(10);

/// What the viewers of a quality wait on.
#[derive(PartialEq, Eq)]
struct Revision {
    head_time: Option<u64>,
    availability: Availability,
}

impl Revision {
    fn of_all(state: &State) -> Vec<Self> {
        let revisions = (0..=MAX_FURTHER_QUALITIES).map(|quality| Self {
            head_time: state.window(quality).map(|window| window.head.time),
            availability: state.ladder.availability(quality),
        });
        revisions.collect()
    }
}

fn now() -> Now {
    Now { instant: Instant::now(), unix_ms: unix_ms() }
}

pub(super) struct ChannelTask {
    pub(super) live: Arc<Live>,
    pub(super) shared: Arc<SharedChannel>,
}

impl ChannelTask {
    pub(super) async fn run(self) {
        let archive = &self.shared.archive;
        let past = Past { live: Arc::clone(&self.live), shared: Arc::clone(&self.shared) };
        let qualities = (1..=MAX_FURTHER_QUALITIES).map(|quality| self.follow_quality(quality));
        tokio::join!(
            self.supervise(),
            self.follow(),
            join_all(qualities),
            archive.run(&self.live, &self.shared),
            past.run(),
        );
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
            let mut next = self.search(parents, None).await;
            while let Some(parent) = next.take() {
                let source = parent.source.clone();
                let link = parent.link.clone();
                let reason = tokio::select! {
                    reason = Box::pin(self.follow_parent(parent)) => reason,
                    newer = Box::pin(self.find_upgrade(parents, &link)) => {
                        next = Some(newer);
                        continue;
                    }
                };
                tracing::debug!(target: "nsn::shards", channel = self.shared.channel().address, parent = %source.peer, %reason, "parent of a live stream left");

                // While the sender is away, a silent parent still has the past.
                if reason != LeaveReason::Silent {
                    self.shared.parent.send_replace(None);
                }
                parents.on_left(source, reason);
                if reason == LeaveReason::NoRoom {
                    self.close(self.live.full(Refusal::Channels));
                }
            }
            sleep(Parents::pause(self.shared.window().is_some())).await;
        }
    }

    async fn search(&self, parents: &mut Parents, upgrade_depth: Option<u8>) -> Option<Parent> {
        let mut search = parents.search(self.live.deps.local_peer, &self.live.deps.super_nodes);
        search.upgrade_depth = upgrade_depth;
        self.live.find_parent(search, &self.shared.channel(), self.after(0)).await
    }

    /// Finds a parent with qualities and rewinding. Never returns if the one at `link` has them.
    async fn find_upgrade(&self, parents: &mut Parents, link: &Link) -> Parent {
        let useful_depth = |state: &State| {
            state
                .window(0)
                .filter(|window| Parents::is_upgrade_useful(window))
                .map(|window| window.depth)
        };
        while let Ok(depth) = self.shared.find(useful_depth).await
            && self.live.is_outdated(link, &self.shared.channel()).await
        {
            if let Some(parent) = self.search(parents, Some(depth)).await {
                return parent;
            }
            sleep(UPGRADE_INTERVAL).await;
        }
        pending().await
    }

    /// Follows a parent until that fails. A link over the overlay is replaced as soon as QUIC works: one lost
    /// handshake leads there, and on a lossy line it carries too little for a stream.
    async fn follow_parent(&self, Parent { source, link, mut received }: Parent) -> LeaveReason {
        let quic = OnceLock::new();
        let dialling = async {
            if let (Link::Overlay(_), Some(connector)) = (&link, &self.live.deps.connector) {
                let link = connector.wait_for_quic(&source).await;
                self.shared.parent.send_replace(Some(link.clone()));
                let _ = quic.set(link);
            }
            pending().await
        };

        self.update(|state| state.ladder.on_parent(false));
        self.shared.parent.send_replace(Some(link.clone()));
        let following = async {
            loop {
                let link = quic.get().unwrap_or(&link);
                // During the search for an upgrade, the earlier parent may have sent newer heads.
                if received.head.time > self.after(0)
                    && let Err(reason) = self.take(link, 0, received).await
                {
                    return reason;
                }
                received = match self.next_head(link, 0).await {
                    Ok(next) => next,
                    Err(ParentError::Left(reason)) => return reason,
                    Err(ParentError::Exchange(_)) => return LeaveReason::Silent,
                };
            }
        };

        tokio::select! {
            reason = following => reason,
            () = self.shared.parent_fault.notified() => LeaveReason::Undelivered,
            never = dialling => never,
        }
    }

    /// Follows a further quality at the parent of the first one, whenever the show lists it.
    async fn follow_quality(&self, quality: u8) {
        let closed = &self.shared.closed;
        while self.shared.find(|state| state.ladder.is_listed(quality).then_some(())).await.is_ok()
        {
            let advancing = self.shared.with_parent(|link| self.advance_quality(link, quality));
            closed.run_until_cancelled(advancing).await;

            // Not cancelled, since it writes to the origin.
            if let Some(window) = self.shared.window_of(quality).filter(|window| window.depth == 1)
            {
                self.shared.archive.store_parts(&self.live, quality, &window).await;
            }
        }
    }

    /// Takes the next head of a further quality, or pauses after a failure.
    async fn advance_quality(&self, link: Link, quality: u8) {
        let is_taken = match self.next_head(&link, quality).await {
            Ok(received) => self.take(&link, quality, received).await.is_ok(),
            // Only another parent can help.
            Err(error) if error.is_unknown_request() => pending().await,
            Err(_) => false,
        };

        if !is_taken {
            sleep(QUALITY_RETRY).await;
        }
    }

    /// Follows the sender until that fails, stores its parts, and closes the connection.
    async fn follow_sender(&self, connection: &Connection) {
        connection.set_receive_window(VarInt::from_u32(Windows::SHARDS.connection));
        let link = Link::Quic(connection.clone());
        let channel = self.shared.channel();
        let archive = &self.shared.archive;
        tracing::info!(target: "nsn::shards", channel = channel.address, "sender of a live stream connected");

        self.update(|state| state.ladder.on_parent(true));
        self.shared.parent.send_replace(Some(link.clone()));
        let (code, reason) = loop {
            let received = match self.next_head(&link, 0).await {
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
            if let Err(reason) = self.take(&link, 0, received).await {
                break (Code::Ok, reason.to_string());
            }
            if let Some(window) = self.shared.window() {
                archive.store_parts(&self.live, 0, &window).await;
            }
        };

        tracing::info!(target: "nsn::shards", channel = channel.address, %reason, "sender of a live stream disconnected");
        self.shared.parent.send_replace(None);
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

    fn after(&self, quality: u8) -> u64 {
        self.shared.state.borrow().ladder.after(quality)
    }

    async fn next_head(&self, link: &Link, quality: u8) -> Result<Received, ParentError> {
        let viewers = Some(lock(&self.shared.audience).count());
        let query = HeadQuery { quality, after: self.after(quality), viewers };
        self.live.request_head(link, &self.shared.channel(), query).await
    }

    /// Does the steps that follow from a head, until the next one is due.
    async fn take(&self, link: &Link, quality: u8, received: Received) -> Result<(), LeaveReason> {
        // Before a viewer can see the head. The stream has the bytes of its film.
        if let Err(refusal) = self.check_film(received.head.film).await {
            self.close(refusal);
            return Err(LeaveReason::Silent);
        }

        let has_room = self.shared.window().is_some() || self.live.has_room();
        let mut step =
            self.update(|state| state.ladder.on_head(quality, received, has_room, Instant::now()));
        loop {
            match step {
                Some(Step::Fetch { blobs, not_before }) => {
                    if let Some(time) = not_before {
                        sleep_until(time.into()).await;
                    }
                    step = self.fetch(link, quality, blobs).await;
                }
                Some(Step::Leave(reason)) => return Err(reason),
                Some(Step::RequestHead) | None => return Ok(()),
            }
        }
    }

    /// Fails if the film of an ended stream is forbidden or gone.
    async fn check_film(&self, film: Option<ContentId>) -> Result<(), Refusal> {
        let Some(film) = film else { return Ok(()) };
        let judge = &self.live.deps.judge;
        let checked = Box::pin(judge.check_film(film, Audience::Viewers)).await;
        checked.unwrap_or_else(|_| judge.verdict(film.into(), Audience::Viewers)).admit()
    }

    async fn fetch(&self, link: &Link, quality: u8, entries: Vec<ShardEntry>) -> Option<Step> {
        let kind = match quality {
            0 => BlobKind::Ordinary,
            _ => BlobKind::Quality(self.shared.channel().account),
        };
        for entry in &entries {
            self.live.owners.insert(entry.id.into(), self.shared.channel());
        }

        let parallel = if quality == 0 { PARALLEL } else { FURTHER_PARALLEL };
        let holding = stream::iter(entries).map(|entry| self.live.hold(link, entry, kind));
        let blobs: Vec<_> = match holding.buffered(parallel).try_collect().await {
            Ok(blobs) => blobs,
            Err(error) => {
                self.shared.on_parent_error(&error);
                let is_not_found = error.is_not_found();
                return self.update(|state| {
                    state.ladder.on_fetch_failed(quality, is_not_found, Instant::now())
                });
            }
        };

        self.shared.find(|state| (!state.ladder.is_ahead(quality)).then_some(())).await.ok()?;
        self.update(|state| {
            let init_segment = blobs.first().map_or(&[][..], |blob| blob.bytes());
            let step = state.ladder.on_fetched(quality, init_segment, now());
            if let Some(held) = state.blobs.get_mut(usize::from(quality)) {
                *held = blobs;
            }
            step
        })
    }

    /// Changes the state, wakes viewers if that concerns them, and reports events. `None` if the channel is closed.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        let before = self.shared.status();
        let mut result = None;
        self.shared.state.send_if_modified(|state| {
            let earlier = Revision::of_all(state);
            result = state.refusal.is_none().then(|| change(state));
            let later = Revision::of_all(state);

            for ((blobs, earlier), later) in state.blobs.iter_mut().zip(&earlier).zip(&later) {
                if earlier.head_time.is_some() && later.head_time.is_none() {
                    blobs.clear();
                }
            }
            later != earlier || state.refusal.is_some()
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

    /// Closes the channel when it or the film of its stream is refused, or when it is deleted or unwanted.
    async fn supervise(&self) {
        let account = self.shared.channel().account;
        let on_chain = async {
            loop {
                sleep(CHAIN_INTERVAL).await;
                let film = self.shared.window().and_then(|window| window.head.film);
                if let Err(refusal) = self.check_film(film).await {
                    return refusal;
                }
                match self.live.read(account).await {
                    Ok(channel) => drop(self.update(|state| state.channel = channel)),
                    Err(Refusal::Internal) => {}
                    Err(refusal) => return refusal,
                }
            }
        };
        let here = async {
            while !self.live.deps.judge.denies_channel(&account) {
                self.update(|state| state.ladder.on_tick(now()));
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
