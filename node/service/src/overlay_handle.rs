//! The overlay's handle in its released form, whose error has one variant for most causes.

use std::time::Duration;

use nsn_overlay::{ErrorKind, KeyProvider, PublishOptions, ReadOptions, Subscription};
use nsn_p2p::{
    connections::{Ban, BanError},
    gossip::{PublishError, Topic},
    peers::ConnectError,
};
use pallet_reputation_runtime_api::Scores;

/// Why a call of an [`OverlayHandle`] has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OverlayError {
    /// The overlay is starting, restarting or switched off.
    #[error(
        "the overlay is not running: try again shortly, or start the node without --no-overlay"
    )]
    NotRunning,
    /// The same call would fail again.
    #[error("{0}")]
    InvalidArgument(String),
    /// This node has used up its rate limit on the topic.
    #[error("{message}")]
    RateLimited {
        /// The error in words.
        message: String,
        /// Time after which the limit allows the call.
        retry_after: Duration,
    },
    /// The call may succeed later.
    #[error("{0}")]
    Failed(String),
}

impl From<nsn_overlay::Error> for OverlayError {
    fn from(error: nsn_overlay::Error) -> Self {
        let message = error.to_string();
        match error.kind() {
            ErrorKind::NotRunning => Self::NotRunning,
            ErrorKind::InvalidArgument => Self::InvalidArgument(message),
            ErrorKind::RateLimited { retry_after } => Self::RateLimited { message, retry_after },
            _ => Self::Failed(message),
        }
    }
}

impl From<PublishError> for OverlayError {
    fn from(error: PublishError) -> Self {
        nsn_overlay::Error::of_publish(error).into()
    }
}

impl From<ConnectError> for OverlayError {
    fn from(error: ConnectError) -> Self {
        nsn_overlay::Error::of_connect(error).into()
    }
}

impl From<BanError> for OverlayError {
    fn from(error: BanError) -> Self {
        nsn_overlay::Error::of_ban(error).into()
    }
}

/// Gossip, directory and reputation for a service in the node's process. Cheap to clone.
///
/// To tell the causes of [`OverlayError::Failed`] apart, convert it into an [`nsn_overlay::OverlayHandle`].
#[derive(Clone)]
pub struct OverlayHandle {
    pub(crate) inner: nsn_overlay::OverlayHandle,
}

impl From<OverlayHandle> for nsn_overlay::OverlayHandle {
    fn from(handle: OverlayHandle) -> Self {
        handle.inner
    }
}

#[allow(clippy::missing_errors_doc, reason = "each method refers to the one that it calls")]
impl OverlayHandle {
    /// See [`nsn_overlay::OverlayHandle::ready`], also for the errors.
    pub async fn ready(&self) -> Result<(), OverlayError> {
        Ok(self.inner.ready().await?)
    }

    /// See [`nsn_overlay::OverlayHandle::publish`], also for the errors.
    pub async fn publish(
        &self,
        topic: Topic,
        payload: Vec<u8>,
        options: PublishOptions,
    ) -> Result<(), OverlayError> {
        Ok(self.inner.publish(topic, payload, options).await?)
    }

    /// See [`nsn_overlay::OverlayHandle::subscribe`], also for the errors.
    pub fn subscribe(
        &self,
        topic: Topic,
        options: &ReadOptions,
    ) -> Result<Subscription, OverlayError> {
        Ok(self.inner.subscribe(topic, options)?)
    }

    /// See [`nsn_overlay::OverlayHandle::provide`], also for the errors.
    pub async fn provide(&self, key: &str) -> Result<bool, OverlayError> {
        Ok(self.inner.provide(key).await?)
    }

    /// See [`nsn_overlay::OverlayHandle::stop_providing`], also for the errors.
    pub async fn stop_providing(&self, key: &str) -> Result<bool, OverlayError> {
        Ok(self.inner.stop_providing(key).await?)
    }

    /// See [`nsn_overlay::OverlayHandle::find_providers`], also for the errors.
    pub async fn find_providers(&self, key: &str) -> Result<Vec<KeyProvider>, OverlayError> {
        Ok(self.inner.find_providers(key).await?)
    }

    /// See [`nsn_overlay::OverlayHandle::connect`], also for the errors.
    pub async fn connect(&self, address: &str) -> Result<String, OverlayError> {
        Ok(self.inner.connect(address).await?)
    }

    /// See [`nsn_overlay::OverlayHandle::ban`], also for the errors.
    pub async fn ban(
        &self,
        target: &str,
        duration: Option<Duration>,
        reason: &str,
    ) -> Result<Ban, OverlayError> {
        Ok(self.inner.ban(target, duration, reason).await?)
    }

    /// See [`nsn_overlay::OverlayHandle::reputation`], also for the errors.
    pub fn reputation(&self, peer: &str) -> Result<Option<Scores>, OverlayError> {
        Ok(self.inner.reputation(peer)?)
    }
}
