//! The errors of the overlay, by what a caller can do about them.

use std::{fmt::Display, time::Duration};

use nsn_p2p::{connections::BanError, gossip::PublishError, peers::ConnectError};

/// Why a call of an [`OverlayHandle`](crate::OverlayHandle) has failed.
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

impl OverlayError {
    pub(crate) fn invalid(reason: impl Display) -> Self {
        Self::InvalidArgument(reason.to_string())
    }

    pub(crate) fn failed(reason: impl Display) -> Self {
        Self::Failed(reason.to_string())
    }
}

impl From<PublishError> for OverlayError {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::TooLarge { .. }
            | PublishError::InvalidPayload(_)
            | PublishError::NotBound { .. }
            | PublishError::NotValidator(_) => Self::invalid(error),
            PublishError::RateLimited { retry_after_ms, .. } => Self::RateLimited {
                message: error.to_string(),
                retry_after: Duration::from_millis(retry_after_ms),
            },
            PublishError::Closed(_) => Self::NotRunning,
            error => Self::failed(error),
        }
    }
}

impl From<ConnectError> for OverlayError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::NotAllowed(_) => Self::invalid(error),
            ConnectError::Closed(_) => Self::NotRunning,
            error => Self::failed(error),
        }
    }
}

impl From<BanError> for OverlayError {
    fn from(error: BanError) -> Self {
        match error {
            BanError::Reason | BanError::Duration | BanError::OwnKey => Self::invalid(error),
            BanError::Full | BanError::Busy | BanError::Closed(_) => Self::failed(error),
        }
    }
}
