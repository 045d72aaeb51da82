//! Waits for the window of a stream that a request needs.

use crate::response::failure::Failure;
use http::{HeaderName, Request, header::USER_AGENT};
use nsn_relay::{
    Refusal,
    gateway::GatewayClient,
    live::{Viewer, Window},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// Time for which a player waits for a stream, which this node may have to find first.
const FIND_TIME: Duration = Duration::from_secs(8);

/// The id that Apple's players send with all requests of one playback.
const PLAYBACK_SESSION: HeaderName = HeaderName::from_static("x-playback-session-id");

/// A viewer of one quality of a channel, and the client that reads its parts.
pub(super) struct Watch {
    pub(super) viewer: Viewer,
    pub(super) gateway: GatewayClient,
    pub(super) quality: u8,
}

impl Watch {
    /// See [`Viewer::window_after`]. A drain ends the wait.
    pub(super) async fn after(&self, time: u64) -> Result<Option<Arc<Window>>, Refusal> {
        let waiting = self.viewer.window_after(self.quality, time);
        let window = self.gateway.draining().run_until_cancelled_owned(waiting).await;
        window.unwrap_or(Err(Refusal::ShuttingDown))
    }

    /// The answer to a request for which [`Self::after`] has failed.
    pub(super) fn wait_failure(&self, refusal: Refusal) -> Failure {
        match refusal {
            Refusal::NotFound if self.quality > 0 => Failure::NoQuality,
            _ => Failure::Refused(self.gateway.refuse(refusal)),
        }
    }

    /// The answer to a request for something of the past that has failed.
    pub(super) fn past_failure(&self, refusal: Refusal) -> Failure {
        match refusal {
            Refusal::NotFound => Failure::NoPast,
            _ => Failure::Refused(self.gateway.refuse(refusal)),
        }
    }

    /// Counts the player that has sent this request as a viewer.
    pub(super) fn count_poll<B>(&self, request: &Request<B>) {
        self.viewer
            .count_poll([USER_AGENT, PLAYBACK_SESSION].map(|name| request.headers().get(name)));
    }

    /// Like [`Self::find_of`], but the last window of a paused quality will do.
    pub(super) async fn find_held(
        &self,
        stream: u64,
        is_wanted: impl Fn(&Window) -> bool,
    ) -> Result<Arc<Window>, Failure> {
        let found = self.find_of(stream, &is_wanted).await;
        if !matches!(found, Err(Failure::NoQuality)) {
            return found;
        }

        let held = self.viewer.window(self.quality);
        held.filter(|window| window.head.stream == stream && is_wanted(window))
            .ok_or(Failure::NoQuality)
    }

    /// Like [`Self::find`], for one stream. It fails as soon as a later one has begun.
    pub(super) async fn find_of(
        &self,
        stream: u64,
        is_wanted: impl Fn(&Window) -> bool,
    ) -> Result<Arc<Window>, Failure> {
        let window = self
            .find(|it| it.head.stream > stream || (it.head.stream == stream && is_wanted(it)))
            .await?;
        if window.head.stream == stream { Ok(window) } else { Err(Failure::NotLive) }
    }

    /// The first window that `is_wanted` accepts.
    pub(super) async fn find(
        &self,
        is_wanted: impl Fn(&Window) -> bool,
    ) -> Result<Arc<Window>, Failure> {
        let began = Instant::now();
        let mut time = 0;
        while began.elapsed() < FIND_TIME {
            match self.after(time).await.map_err(|refusal| self.wait_failure(refusal))? {
                Some(window) if is_wanted(&window) => return Ok(window),
                window => time = window.map_or(time, |it| it.head.time),
            }
        }
        Err(Failure::NotLive)
    }
}
