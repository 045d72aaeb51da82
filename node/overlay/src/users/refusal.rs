//! Why a node does not publish a user's message.

use std::time::Duration;

use super::message::MAX_BODY;

/// The cause of a refusal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the payload is no user's message: make it with `@nsn/types/gossip`")]
    Malformed,
    #[error(
        "a user's message has at most {MAX_BODY} bytes: publish more as content, and send its id"
    )]
    TooLarge,
    #[error(
        "this node does not take this prefix on this topic: its operator can add it to overlay.gossip.user_prefixes"
    )]
    NotAllowed,
    #[error(
        "the permission has expired, or holds for more than a day: check the device's clock, and sign a new one"
    )]
    Expired,
    #[error("the time of the message differs from this node's clock: sign it again")]
    WrongTime { now_ms: u64 },
    #[error("a signature is wrong, or is for another chain or topic")]
    WrongSignature,
    #[error("the account does not exist on the finalised chain: transfer some money to it")]
    UnknownAccount,
    #[error("the account is graylisted")]
    Graylisted,
    #[error("this account has used up its share: try again in {} ms", millis(*.0))]
    AccountLimit(Duration),
    #[error("this IP address has used up its share: try again in {} ms", millis(*.0))]
    AddressLimit(Duration),
    #[error("this node has used up its rate limit for users: try again in {} ms", millis(*.0))]
    NodeLimit(Duration),
    /// The same message is being published by another call, which can still fail.
    #[error("this message is being sent: try again in a second")]
    Pending,
    #[error("this node cannot send now: {0}")]
    Unavailable(String),
}

/// Time after which a caller tries again if the end of the cause is unknown.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

impl Refusal {
    /// Its name for programs and metrics.
    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::TooLarge => "too_large",
            Self::NotAllowed => "not_allowed",
            Self::Expired => "expired",
            Self::WrongTime { .. } => "wrong_time",
            Self::WrongSignature => "wrong_signature",
            Self::UnknownAccount => "unknown_account",
            Self::Graylisted => "graylisted",
            Self::AccountLimit(_) => "account_limit",
            Self::AddressLimit(_) => "address_limit",
            Self::NodeLimit(_) => "node_limit",
            Self::Pending => "pending",
            Self::Unavailable(_) => "unavailable",
        }
    }

    /// The time after which the same message can pass; `None` if it cannot.
    pub(crate) fn retry_after_ms(&self) -> Option<u64> {
        match self {
            Self::AccountLimit(wait) | Self::AddressLimit(wait) | Self::NodeLimit(wait) => {
                Some(millis(*wait))
            }
            Self::Pending | Self::Unavailable(_) => Some(millis(RETRY_PAUSE)),
            _ => None,
        }
    }
}
