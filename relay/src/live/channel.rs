//! The state of a channel that its task shares with viewers and followers.

use super::{
    HEAD_WAIT, StreamStatus, Window, archive::Archive, parents::ParentError, past::PastState,
};
use crate::{catalogue::Channel, error::Refusal, store::Blob, sync::lock, upstream::Link};
use futures::future::OptionFuture;
use nsn_base::clock::unix_ms;
use nsn_live::{
    audience::Audience,
    ladder::{Ladder, MAX_QUALITIES},
};
use quinn::Connection;
use std::{
    sync::{Arc, Mutex},
    time::Instant,
};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// A channel that this node carries or waits for.
pub(super) struct SharedChannel {
    /// Receivers are woken when a window, the availability of a quality or the refusal changes.
    pub(super) state: watch::Sender<State>,
    /// The connection of the sender, on its super-node.
    pub(super) sender: watch::Sender<Option<Connection>>,
    /// The link to the node or the sender that it follows.
    pub(super) parent: watch::Sender<Option<Link>>,
    /// Notified when that has sent wrong bytes.
    pub(super) parent_fault: Notify,
    pub(super) past: PastState,
    pub(super) audience: Mutex<Audience>,
    pub(super) archive: Archive,
    /// Cancelled after `state.refusal` was set.
    pub(super) closed: CancellationToken,
}

pub(super) struct State {
    pub(super) channel: Arc<Channel>,
    pub(super) ladder: Ladder,
    /// Keeps the blobs of each window in memory. The first is the init segment.
    pub(super) blobs: [Vec<Arc<Blob>>; MAX_QUALITIES],
    /// Why this node no longer carries the channel.
    pub(super) refusal: Option<Refusal>,
}

impl State {
    pub(super) fn window(&self, quality: u8) -> Option<&Arc<Window>> {
        self.ladder.window(quality).filter(|_| self.refusal.is_none())
    }

    pub(super) fn window_after(&self, quality: u8, after: u64) -> Option<Arc<Window>> {
        self.window(quality).filter(|window| window.head.time > after).cloned()
    }
}

impl SharedChannel {
    pub(super) fn new(channel: Arc<Channel>, bytes_per_second: u64) -> Self {
        let ladder = Ladder::new(bytes_per_second, Instant::now());
        Self {
            state: watch::Sender::new(State {
                channel,
                ladder,
                blobs: Default::default(),
                refusal: None,
            }),
            sender: watch::Sender::new(None),
            parent: watch::Sender::new(None),
            parent_fault: Notify::new(),
            past: PastState::default(),
            audience: Mutex::new(Audience::new(Instant::now())),
            archive: Archive::default(),
            closed: CancellationToken::new(),
        }
    }

    pub(super) fn channel(&self) -> Arc<Channel> {
        Arc::clone(&self.state.borrow().channel)
    }

    /// The window of the first quality.
    pub(super) fn window(&self) -> Option<Arc<Window>> {
        self.window_of(0)
    }

    pub(super) fn window_of(&self, quality: u8) -> Option<Arc<Window>> {
        self.state.borrow().window(quality).cloned()
    }

    pub(super) fn has_sender(&self) -> bool {
        self.sender.borrow().is_some()
    }

    /// Whether a stream is being sent to this super-node, or its film is still to be stored.
    pub(super) fn is_unfinished(&self) -> bool {
        self.has_sender() || !self.archive.is_empty()
    }

    pub(super) fn status(&self) -> Option<StreamStatus> {
        let window = self.window()?;
        let channel = self.channel();
        let viewers = lock(&self.audience).count();
        let qualities = self.state.borrow().ladder.qualities();
        let status =
            StreamStatus::new(&window, &channel.address, &channel.name, viewers, unix_ms());
        Some(StreamStatus { qualities, ..status })
    }

    /// The window of a quality as soon as its head is later than the time `after`; `None` after [`HEAD_WAIT`].
    pub(super) async fn window_after(
        &self,
        quality: u8,
        after: u64,
    ) -> Result<Option<Arc<Window>>, Refusal> {
        let found = self.find(|state| state.window_after(quality, after));
        timeout(HEAD_WAIT, found).await.ok().transpose()
    }

    /// Waits until `select` finds something in the state. Fails when the channel is closed.
    pub(super) async fn find<T>(&self, select: impl Fn(&State) -> Option<T>) -> Result<T, Refusal> {
        let outcome = |state: &State| state.refusal.map(Err).or_else(|| select(state).map(Ok));
        let mut states = self.state.subscribe();
        loop {
            let found = outcome(&states.borrow_and_update());
            if let Some(result) = found {
                return result;
            }
            states.changed().await.map_err(|_| Refusal::ShuttingDown)?;
        }
    }

    /// Lets a relay leave its parent if this error shows wrong bytes.
    pub(super) fn on_parent_error(&self, error: &ParentError) {
        if error.is_corrupt() {
            self.parent_fault.notify_waiters();
        }
    }

    /// Runs `work` with the link to the parent. Waits for a parent, and begins again if that changes.
    pub(super) async fn with_parent<F: Future>(&self, work: impl Fn(Link) -> F) -> F::Output {
        let mut parents = self.parent.subscribe();
        loop {
            let link = parents.borrow_and_update().clone();
            let working = OptionFuture::from(link.map(&work).map(Box::pin));
            tokio::select! {
                biased;
                _ = parents.changed() => {}
                Some(output) = working => return output,
            }
        }
    }
}
