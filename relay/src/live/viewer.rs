//! What a request over HTTP reads of a channel.

use super::{
    HEAD_WAIT, Live, MAX_FURTHER_QUALITIES, Past, StreamStatus, Window,
    channel::{SharedChannel, State},
};
use crate::{
    error::Refusal,
    quota::{ClientId, Slot},
    sync::lock,
};
use nsn_live::{hls::Description, ladder::Availability};
use std::{hash::Hash, sync::Arc, time::Instant};
use tokio::time::timeout;

/// A request for a channel, which is carried until this is dropped. By itself it does not count as a viewer.
pub struct Viewer {
    live: Arc<Live>,
    shared: Arc<SharedChannel>,
    client: ClientId,
    is_counted: bool,
    _slot: Slot,
}

impl Viewer {
    pub(super) fn new(
        live: Arc<Live>,
        shared: Arc<SharedChannel>,
        client: ClientId,
        slot: Slot,
    ) -> Self {
        lock(&shared.audience).begin_request();
        Self { live, shared, client, is_counted: false, _slot: slot }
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

    /// The tracks of a quality.
    pub fn description(&self, quality: u8) -> Description {
        let blobs = self.shared.state.borrow().blobs.get(usize::from(quality)).cloned();
        Description::read(blobs.iter().flatten().map(|blob| -> &[u8] { blob.bytes() }))
    }

    /// What this node holds of a quality, also if that has paused; `None` without a stream.
    pub fn window(&self, quality: u8) -> Option<Arc<Window>> {
        self.shared.window_of(quality)
    }

    /// The status of the stream.
    pub fn status(&self) -> Option<StreamStatus> {
        self.shared.status()
    }

    /// The parts of the stream that have left the windows.
    pub fn past(&self) -> Past {
        Past { live: Arc::clone(&self.live), shared: Arc::clone(&self.shared) }
    }

    /// The numbers of the first quality, and of the further ones with a picture that are available.
    pub fn video_qualities(&self) -> Vec<u8> {
        let further = self.shared.state.borrow().ladder.qualities().into_iter();
        let usable = further.filter(|quality| quality.is_available && quality.height > 0);
        [0].into_iter().chain(usable.map(|quality| quality.number)).collect()
    }

    /// Waits until each quality has arrived or is overdue, for at most [`HEAD_WAIT`].
    pub async fn wait_for_qualities(&self) {
        let is_settled = |state: &State| {
            (0..=MAX_FURTHER_QUALITIES)
                .all(|quality| state.ladder.availability(quality) != Availability::Expected)
        };
        let _ = timeout(HEAD_WAIT, self.shared.find(|state| is_settled(state).then_some(()))).await;
    }

    /// The window of a quality as soon as its head is later than the time `after`; `None` after [`HEAD_WAIT`].
    ///
    /// # Errors
    /// If this node no longer carries the channel, and [`Refusal::NotFound`] if the quality is unavailable.
    pub async fn window_after(
        &self,
        quality: u8,
        after: u64,
    ) -> Result<Option<Arc<Window>>, Refusal> {
        let found = self.shared.find(|state| match state.ladder.availability(quality) {
            Availability::Unavailable => Some(Err(Refusal::NotFound)),
            _ => state.window_after(quality, after).map(Ok),
        });
        timeout(HEAD_WAIT, found).await.ok().map(Result::flatten).transpose()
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
