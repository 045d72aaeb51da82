//! The state of a channel that its task shares with viewers and followers.

use super::{HEAD_WAIT, StreamStatus, Window, archive::Archive};
use crate::{
    catalogue::Channel,
    error::Refusal,
    quota::{ClientId, Slot},
    store::Blob,
    sync::lock,
};
use nsn_base::clock::unix_ms;
use nsn_live::{audience::Audience, follower::Follower, hls::Description};
use quinn::Connection;
use std::{
    hash::Hash,
    sync::{Arc, Mutex},
    time::Instant,
};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

/// A channel that this node carries or waits for.
pub(super) struct SharedChannel {
    /// Receivers are woken when the window or the refusal changes.
    pub(super) state: watch::Sender<State>,
    /// The connection of the sender, on its super-node.
    pub(super) sender: watch::Sender<Option<Connection>>,
    pub(super) audience: Mutex<Audience>,
    pub(super) archive: Archive,
    /// Cancelled after `state.refusal` was set.
    pub(super) closed: CancellationToken,
}

pub(super) struct State {
    pub(super) channel: Arc<Channel>,
    pub(super) follower: Follower,
    /// Keeps the blobs of the window in memory. The first is the init segment.
    pub(super) blobs: Vec<Arc<Blob>>,
    /// Why this node no longer carries the channel.
    pub(super) refusal: Option<Refusal>,
}

impl State {
    pub(super) fn window(&self) -> Option<&Arc<Window>> {
        self.follower.window().filter(|_| self.refusal.is_none())
    }
}

impl SharedChannel {
    pub(super) fn new(channel: Arc<Channel>, bytes_per_second: u64) -> Self {
        let follower = Follower::new(bytes_per_second, Instant::now());
        Self {
            state: watch::Sender::new(State {
                channel,
                follower,
                blobs: Vec::new(),
                refusal: None,
            }),
            sender: watch::Sender::new(None),
            audience: Mutex::new(Audience::new(Instant::now())),
            archive: Archive::default(),
            closed: CancellationToken::new(),
        }
    }

    pub(super) fn channel(&self) -> Arc<Channel> {
        Arc::clone(&self.state.borrow().channel)
    }

    pub(super) fn window(&self) -> Option<Arc<Window>> {
        self.state.borrow().window().cloned()
    }

    pub(super) fn has_sender(&self) -> bool {
        self.sender.borrow().is_some()
    }

    pub(super) fn status(&self) -> Option<StreamStatus> {
        let window = self.window()?;
        let channel = self.channel();
        let viewers = lock(&self.audience).count();
        Some(StreamStatus::new(&window, &channel.address, &channel.name, viewers, unix_ms()))
    }

    /// The window as soon as its head is later than the time `after`; `None` after [`HEAD_WAIT`].
    pub(super) async fn window_after(&self, after: u64) -> Result<Option<Arc<Window>>, Refusal> {
        let has_answer = |state: &State| {
            state.refusal.is_some() || state.window().is_some_and(|window| window.head.time > after)
        };
        let mut states = self.state.subscribe();
        let Ok(Ok(state)) = timeout(HEAD_WAIT, states.wait_for(has_answer)).await else {
            return Ok(None);
        };
        state.refusal.map_or(Ok(state.window().cloned()), Err)
    }
}

/// A request for a channel, which is carried until this is dropped. By itself it does not count as a viewer.
pub struct Viewer {
    shared: Arc<SharedChannel>,
    client: ClientId,
    is_counted: bool,
    _slot: Slot,
}

impl Viewer {
    pub(super) fn new(shared: Arc<SharedChannel>, client: ClientId, slot: Slot) -> Self {
        lock(&shared.audience).begin_request();
        Self { shared, client, is_counted: false, _slot: slot }
    }

    /// Counts it as a viewer until it is dropped.
    pub fn count_while_open(&mut self) {
        if !std::mem::replace(&mut self.is_counted, true) {
            lock(&self.shared.audience).join();
        }
    }

    /// Counts its player as a viewer for some seconds. `player` distinguishes those at one address.
    pub fn count_poll(&self, player: impl Hash) {
        lock(&self.shared.audience).on_poll(self.client, player, Instant::now());
    }

    /// The tracks of the stream.
    pub fn description(&self) -> Description {
        let blobs = self.shared.state.borrow().blobs.clone();
        Description::read(blobs.iter().map(|blob| -> &[u8] { blob.bytes() }))
    }

    /// What this node holds of the stream; `None` without one.
    pub fn window(&self) -> Option<Arc<Window>> {
        self.shared.window()
    }

    /// The status of that stream.
    pub fn status(&self) -> Option<StreamStatus> {
        self.shared.status()
    }

    /// The window as soon as its head is later than the time `after`; `None` after [`HEAD_WAIT`].
    ///
    /// # Errors
    /// If this node no longer carries the channel.
    pub async fn window_after(&self, after: u64) -> Result<Option<Arc<Window>>, Refusal> {
        self.shared.window_after(after).await
    }
}

impl Drop for Viewer {
    fn drop(&mut self) {
        let mut audience = lock(&self.shared.audience);
        audience.end_request(Instant::now());
        if self.is_counted {
            audience.leave();
        }
    }
}
