//! The errors of the overlay, by what a caller can do about them.

use std::{fmt::Display, time::Duration};

use nsn_p2p::{
    connections::BanError,
    dht::{FindError, ProvideError},
    gossip::PublishError,
    peers::ConnectError,
};

/// Why a call of an [`OverlayHandle`](crate::OverlayHandle) has failed. Its text is for people, and can change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The cause of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The overlay is starting, restarting or switched off.
    NotRunning,
    /// The same call would fail again.
    InvalidArgument,
    /// This node has used up its rate limit on the topic.
    RateLimited {
        /// Time after which the limit allows the call.
        retry_after: Duration,
    },
    /// No connected peer subscribes to the topic.
    NoPeers,
    /// Too many calls or messages wait. Try again in a second.
    Busy,
    /// The account of this node is graylisted, so peers would drop its messages.
    Graylisted,
    /// The peer, or too many peers of a lookup, did not answer.
    Unreachable,
    /// This node refuses the connection, for example because of a ban.
    Refused,
    /// This node has its maximum of keys or bans.
    Full,
    /// Another failure, such as a restart of the overlay during the call. The call may succeed later.
    Other,
    /// Peers would drop the message, since their clocks differ from this node's.
    Clock,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self { kind, message: message.to_string() }
    }

    pub(crate) fn not_running() -> Self {
        let message =
            "the overlay is not running: try again shortly, or start the node without --no-overlay";
        Self::new(ErrorKind::NotRunning, message)
    }

    pub(crate) fn invalid(reason: impl Display) -> Self {
        Self::new(ErrorKind::InvalidArgument, reason)
    }

    /// The cause, for programs.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    // The hidden functions take internal types. The released error of `nsn-service` converts from those.
    #[doc(hidden)]
    pub fn of_publish(error: PublishError) -> Self {
        let kind = match error {
            PublishError::TooLarge { .. }
            | PublishError::InvalidPayload(_)
            | PublishError::NotBound { .. }
            | PublishError::NotValidator(_) => ErrorKind::InvalidArgument,
            PublishError::RateLimited { retry_after_ms, .. } => {
                ErrorKind::RateLimited { retry_after: Duration::from_millis(retry_after_ms) }
            }
            PublishError::NoPeers(_) => ErrorKind::NoPeers,
            PublishError::QueuesFull(_) => ErrorKind::Busy,
            PublishError::Graylisted => ErrorKind::Graylisted,
            PublishError::Clock { .. } => ErrorKind::Clock,
            PublishError::Failed(_) => ErrorKind::Other,
            PublishError::Closed(_) => return Self::not_running(),
        };
        Self::new(kind, error)
    }

    #[doc(hidden)]
    pub fn of_connect(error: ConnectError) -> Self {
        let kind = match error {
            ConnectError::NotAllowed(_) => ErrorKind::InvalidArgument,
            ConnectError::Refused(_) => ErrorKind::Refused,
            ConnectError::Failed(_) => ErrorKind::Unreachable,
            ConnectError::Busy => ErrorKind::Busy,
            ConnectError::Closed(_) => return Self::not_running(),
        };
        Self::new(kind, error)
    }

    #[doc(hidden)]
    pub fn of_ban(error: BanError) -> Self {
        let kind = match error {
            BanError::Reason | BanError::Duration | BanError::OwnKey => ErrorKind::InvalidArgument,
            BanError::Full => ErrorKind::Full,
            BanError::Busy => ErrorKind::Busy,
            BanError::Closed(_) => ErrorKind::Other,
        };
        Self::new(kind, error)
    }

    pub(crate) fn of_provide(error: ProvideError) -> Self {
        let kind = match error {
            ProvideError::Full(_) => ErrorKind::Full,
            ProvideError::Busy => ErrorKind::Busy,
            ProvideError::Closed(_) => ErrorKind::Other,
        };
        Self::new(kind, error)
    }

    pub(crate) fn of_lookup(error: FindError) -> Self {
        let kind = match error {
            FindError::Timeout | FindError::Unanswered => ErrorKind::Unreachable,
            FindError::Busy => ErrorKind::Busy,
            FindError::Closed(_) => ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use nsn_p2p::gossip::Topic;

    use super::*;

    /// The released error has one variant for all of these.
    #[test]
    fn causes_of_a_failed_message_differ_by_kind() {
        let errors = [
            PublishError::NoPeers(Topic::Tasks),
            PublishError::QueuesFull(1),
            PublishError::Graylisted,
            PublishError::Clock { lead_secs: 20 },
        ];
        assert_eq!(
            errors.map(|error| Error::of_publish(error).kind()),
            [ErrorKind::NoPeers, ErrorKind::Busy, ErrorKind::Graylisted, ErrorKind::Clock]
        );
    }
}
