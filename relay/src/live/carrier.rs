//! The task of a channel: follows its sender or a parent, and ends when the channel is unwanted or withheld.

use super::{
    Event, Head, Live, STREAM_TIMEOUT, Window,
    channel::Carried,
    parents::{Parent, ParentError, Parents, Received},
    window::starts,
};
use crate::{
    catalogue::Channel,
    content::{ContentId, Manifest, manifest::ShardEntry},
    error::Refusal,
    store::{Blob, Recording},
    sync::lock,
    transport::Windows,
    upstream::Link,
    wire::{Code, ExchangeTimeouts, get_blob},
};
use chrono::{DateTime, Local};
use futures::{StreamExt, TryStreamExt, stream};
use nsn_base::clock::unix_ms;
use quinn::{Connection, VarInt};
use std::{
    error::Error,
    future::pending,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until};

/// Intervals at which the deny list and the chain are checked.
const DENY_INTERVAL: Duration = Duration::from_millis(250);
const CHAIN_INTERVAL: Duration = Duration::from_millis(500);

/// Pause between two searches for a parent.
const SEARCH_PAUSE: Duration = Duration::from_millis(500);

/// Parts that are requested at a time.
const PARALLEL: usize = 4;

/// Time for which a stream may save up its rate, and the bytes that a head counts as at least.
const BURST: Duration = Duration::from_secs(60);
const MIN_HEAD_COST: u64 = 64 * 1024;

/// Time of fetching after which the first head of a stream is too old to begin with, and how often a newer
/// one is taken instead. Players keep the delay with which they begin.
const FRESH: Duration = Duration::from_millis(500);
const MAX_CATCH_UPS: u8 = 3;

pub(super) struct Carrier {
    live: Arc<Live>,
    carried: Arc<Carried>,
    parents: Parents,
    /// Time of the latest head.
    after: u64,
    /// When the bytes that were fetched are paid for by the permitted rate.
    paid_at: Instant,
    /// On the super-node: the stream whose parts are being stored, and the number of the next one.
    recording: Option<(u64, u32, Recording)>,
}

impl Carrier {
    pub(super) fn new(live: Arc<Live>, carried: Arc<Carried>) -> Self {
        let paid_at = Instant::now().checked_sub(BURST).unwrap_or_else(Instant::now);
        Self { live, carried, parents: Parents::default(), after: 0, paid_at, recording: None }
    }

    pub(super) async fn run(mut self) {
        let (live, carried) = (Arc::clone(&self.live), Arc::clone(&self.carried));
        tokio::join!(supervise(&live, &carried), self.carry());
        if let Some((.., recording)) = self.recording {
            recording.discard().await;
        }
    }

    fn channel(&self) -> Arc<Channel> {
        Arc::clone(&self.carried.state.borrow().channel)
    }

    async fn carry(&mut self) {
        let (carried, mut senders) = (Arc::clone(&self.carried), self.carried.sender.subscribe());
        let may_follow = self.live.deps.connector.is_some() && self.live.config.channels > 0;
        while !carried.closed.is_cancelled() {
            let sender = senders.borrow_and_update().clone();
            // Not cancelled, since it writes to the origin. It ends when its connection is closed.
            if let Some(connection) = sender {
                self.follow_sender(&connection).await;
                let is_same = |it: &mut Connection| it.stable_id() == connection.stable_id();
                carried.sender.send_if_modified(|sender| sender.take_if(is_same).is_some());
                continue;
            }
            tokio::select! {
                () = self.follow_parents(), if may_follow => {}
                _ = senders.changed() => {}
                () = carried.closed.cancelled() => {}
            }
        }
    }

    /// Follows one parent after the other. Never returns.
    async fn follow_parents(&mut self) {
        let live = Arc::clone(&self.live);
        loop {
            let channel = self.channel();
            if let Some(parent) = self.parents.search(&live, &channel, self.after).await {
                let error = self.follow_parent(parent).await;
                tracing::debug!(target: "nsn::shards", channel = channel.address, %error, "parent of a live stream left");
            }
            sleep(if self.carried.window().is_some() {
                SEARCH_PAUSE / 2
            } else {
                SEARCH_PAUSE * 2
            })
            .await;
        }
    }

    /// Follows a parent until that fails. A link over the overlay is replaced as soon as QUIC works: one lost
    /// handshake leads there, and on a lossy line it carries too little for a stream.
    async fn follow_parent(
        &mut self,
        Parent { source, link, mut received }: Parent,
    ) -> ParentError {
        let live = Arc::clone(&self.live);
        let quic = OnceLock::new();
        let dialling = async {
            if let (Link::Overlay(_), Some(connector)) = (&link, &live.deps.connector) {
                let _ = quic.set(connector.wait_for_quic(&source).await);
            }
            pending().await
        };

        let following = async {
            loop {
                let link = quic.get().unwrap_or(&link);
                if let Err(error) = self.take(link, received).await {
                    self.parents.penalise();
                    return error;
                }
                match self.next_head(link).await {
                    Ok(next) => received = next,
                    Err(error) => return error,
                }
            }
        };
        tokio::select! {
            error = following => error,
            never = dialling => never,
        }
    }

    /// Follows the sender until that fails, stores its parts and at the end its film, and closes the connection.
    async fn follow_sender(&mut self, connection: &Connection) {
        connection.set_receive_window(VarInt::from_u32(Windows::SHARDS.connection));
        let (link, channel) = (Link::Quic(connection.clone()), self.channel());
        tracing::info!(target: "nsn::shards", channel = channel.address, "sender of a live stream connected");
        // An earlier sender may have had another clock.
        self.after = 0;
        let (code, error): (_, Box<dyn Error + Send + Sync>) = loop {
            let received = match self.next_head(&link).await {
                Ok(received) => Received { depth: 1, ..received },
                Err(error) => break (Code::Ok, error.into()),
            };
            // The sender takes the next request as proof that the film is stored.
            if let Some(film) = received.head.film
                && let Err(error) = self.store_film(&link, &received.head, film).await
            {
                break (Code::Internal, error);
            }
            if let Err(error) = self.take(&link, received).await {
                break (Code::Ok, error.into());
            }
            self.store_parts().await;
        };
        tracing::info!(target: "nsn::shards", channel = channel.address, reason = %error, "sender of a live stream disconnected");
        connection.close(code.into(), error.to_string().as_bytes());
    }

    async fn next_head(&self, link: &Link) -> Result<Received, ParentError> {
        let viewers = lock(&self.carried.audience).count();
        self.live.request_head(link, &self.channel(), self.after, Some(viewers)).await
    }

    /// Fetches the new parts of a head, and makes it the window.
    async fn take(&mut self, link: &Link, mut received: Received) -> Result<(), ParentError> {
        let (known, mut catch_ups) = (self.carried.window(), 0);
        let carried =
            || self.live.streams().iter().filter(|it| it.depth > 1 && !it.is_ended).count();
        if known.is_none() && received.depth > 1 && carried() >= self.live.config.channels {
            close(&self.live, &self.carried, self.live.full(Refusal::Channels));
            return Err(ParentError::Silent);
        }
        let mut began = Instant::now();
        let (mut start, mut blobs) = self.fetch(link, known.as_deref(), &received).await?;
        while known.is_none()
            && began.elapsed() > FRESH
            && catch_ups < MAX_CATCH_UPS
            && !received.head.is_ended
        {
            self.after = received.head.time;
            received = Received { depth: received.depth, ..self.next_head(link).await? };
            (began, catch_ups) = (Instant::now(), catch_ups + 1);
            (start, blobs) = self.fetch(link, None, &received).await?;
        }
        let Received { head, signed, depth } = received;
        let delay = Duration::from_millis(unix_ms().saturating_sub(head.time));
        self.after = head.time;
        publish(
            &self.live,
            &self.carried,
            Some(Window { head, signed, start, depth, delay, _blobs: blobs }),
        );
        Ok(())
    }

    /// The number of the first part that is held of a head, and its blobs.
    async fn fetch(
        &mut self,
        link: &Link,
        known: Option<&Window>,
        Received { head, depth, .. }: &Received,
    ) -> Result<(u32, Vec<Arc<Blob>>), ParentError> {
        let (live, mut result) = (&*self.live, Err(ParentError::Silent));
        for start in starts(known, head, *depth == 1) {
            sleep_until(self.paid_at).await;
            let entries: Vec<ShardEntry> = head.blobs_from(start).collect();
            let missing = entries.iter().filter(|it| live.blob(it.id.into()).is_none());
            let cost = missing.map(|it| u64::from(it.len)).sum::<u64>().max(MIN_HEAD_COST);
            let earliest = Instant::now().checked_sub(BURST).unwrap_or(self.paid_at);
            self.paid_at = self.paid_at.max(earliest)
                + Duration::from_millis(cost * 1000 / live.config.bytes_per_second);
            let blobs =
                stream::iter(entries).map(|entry| live.hold(link, entry)).buffered(PARALLEL);
            result = blobs.try_collect().await.map(|blobs| (start, blobs));
            if !result.as_ref().is_err_and(ParentError::is_not_found) {
                break;
            }
        }
        result
    }

    /// Stores the new parts of the window. What fails here is fetched again for the film.
    async fn store_parts(&mut self) {
        let (Some(origin), Some(window)) = (&self.live.deps.origin, self.carried.window()) else {
            return;
        };
        let Window { head, start, .. } = &*window;
        let is_over = |(stream, ..): &mut (u64, u32, Recording)| {
            *stream != head.stream || head.film.is_some()
        };
        if let Some((.., recording)) = self.recording.take_if(is_over) {
            recording.discard().await;
        }
        if head.film.is_some() {
            return;
        }
        let (_, next, recording) =
            self.recording.get_or_insert_with(|| (head.stream, 0, Recording::new(origin)));
        let first = std::mem::replace(next, head.end()).max(*start);
        let new: Vec<_> = head
            .parts_from(first)
            .filter_map(|(_, it)| self.live.blob(it.shard.id.into()))
            .collect();
        for blob in new {
            if let Err(error) = recording.add(blob.id(), blob.bytes().clone()).await {
                return tracing::debug!(target: "nsn::shards", %error, "cannot store a part of a live stream");
            }
        }
    }

    /// Publishes the film of a stream, from the stored parts and from what the sender still has to send.
    async fn store_film(
        &self,
        link: &Link,
        head: &Head,
        film: ContentId,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (live, channel) = (&*self.live, self.channel());
        let Some(origin) = live.deps.origin.as_ref().filter(|it| !it.holds_content(film)) else {
            return Ok(());
        };
        let timeouts =
            ExchangeTimeouts { header: Duration::from_secs(10), stall: Duration::from_secs(10) };
        let manifest =
            get_blob(link, film.into(), false, timeouts).await?.verified(timeouts.stall).await?;
        let manifest = Manifest::decode(&manifest)?;
        // Pages list a film under the channel that its type names.
        if ![true, false].iter().any(|has_pictures| {
            manifest.media_type() == super::film_type(*has_pictures, &channel.address)
        }) {
            return Err("the film has another media type than that of a stream".into());
        }
        let began = DateTime::from_timestamp_millis(head.stream.try_into().unwrap_or(0))
            .unwrap_or_default();
        let name =
            format!("{} {}", channel.name, began.with_timezone(&Local).format("%Y-%m-%d %H.%M"));
        let fetch = |entry| async move {
            live.request_blob(link, entry).await.map_err(std::io::Error::other)
        };
        Recording::publish(origin, &manifest, name, fetch).await?;
        tracing::info!(target: "nsn::shards", channel = channel.address, content = %film, "film of a live stream stored");
        live.deps.published.notify_one();
        Ok(())
    }
}

/// Replaces the window, and reports what that changes.
fn publish(live: &Live, carried: &Carried, window: Option<Window>) {
    let before = carried.status();
    carried.state.send_modify(|state| {
        state.window = window.filter(|_| state.refusal.is_none()).map(Arc::new)
    });
    let now = carried.status();
    let same =
        before.as_ref().zip(now.as_ref()).filter(|(before, now)| before.stream == now.stream);
    let mut events = Vec::new();
    if same.is_none_or(|(before, now)| before.depth != now.depth) {
        live.deps.published.notify_one();
    }
    match same {
        Some((before, now)) => {
            events.extend((now.is_ended && !before.is_ended).then(|| Event::Ended(now.clone())))
        }
        None => {
            events.extend(before.clone().filter(|it| !it.is_ended).map(Event::Ended));
            events.extend(now.clone().filter(|it| !it.is_ended).map(Event::Started));
        }
    }
    let known_film = before.and_then(|it| it.film);
    events.extend(now.filter(|it| it.film.is_some() && it.film != known_film).map(Event::Film));
    events.into_iter().for_each(|event| drop(live.events.send(event)));
}

/// Stops carrying a channel: its viewers and followers get the refusal.
fn close(live: &Live, carried: &Carried, refusal: Refusal) {
    lock(&live.channels).retain(|_, other| !std::ptr::eq(&raw const **other, carried));
    carried.state.send_modify(|state| state.refusal = state.refusal.or(Some(refusal)));
    publish(live, carried, None);
    carried.closed.cancel();
    if let Some(sender) = &*carried.sender.borrow() {
        sender.close(refusal.code().into(), refusal.label().as_bytes());
    }
}

/// Closes a channel when it is denied, barred, deleted or unwanted, and forgets a stream whose heads have ceased.
async fn supervise(live: &Live, carried: &Carried) {
    let account = carried.state.borrow().channel.account;
    let on_chain = async {
        loop {
            sleep(CHAIN_INTERVAL).await;
            match live.read(account).await {
                Ok(channel) => drop(carried.state.send_if_modified(|state| {
                    state.channel = channel;
                    false
                })),
                Err(Refusal::Internal) => {}
                Err(refusal) => return refusal,
            }
        }
    };
    let here = async {
        while !live.deps.deny.has_account(&account) {
            let window = carried.window();
            if window.as_ref().is_some_and(|it| {
                Duration::from_millis(unix_ms().saturating_sub(it.head.time)) > STREAM_TIMEOUT
            }) {
                publish(live, carried, None);
            }
            {
                // Under the lock with which viewers and senders join.
                let mut channels = lock(&live.channels);
                let is_own = carried.sender.borrow().is_some()
                    || window.as_ref().is_some_and(|it| it.depth == 1);
                if !lock(&carried.audience).is_wanted(window.is_some(), Instant::now().into_std())
                    && !is_own
                {
                    channels.remove(&account);
                    return Refusal::NotFound;
                }
            }
            sleep(DENY_INTERVAL).await;
        }
        Refusal::Denied
    };
    tokio::select! {
        refusal = on_chain => close(live, carried, refusal),
        refusal = here => close(live, carried, refusal),
        () = carried.closed.cancelled() => {}
    }
}
