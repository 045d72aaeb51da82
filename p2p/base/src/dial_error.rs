//! Classification of dial errors: whether a failure concerns the peer, and its kind.

use crate::{error_chain::causes, relay_error::RelayError, resolver::ResolveError};
use libp2p::{
    TransportError,
    swarm::{ConnectionError, DialError},
};
use std::{
    error::Error,
    io::{self, ErrorKind},
};
use thiserror::Error;

/// Why a dial failed, if the failure concerns the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The connection was refused.
    Refused,
    /// The peer did not answer in time.
    Timeout,
    /// There is no route to the address.
    Unreachable,
    /// A peer with another PeerId answered.
    WrongPeer,
    /// The peer closed the connection right after it was established.
    HungUp,
    /// Any other failure before the connection was encrypted.
    Transport,
}

impl FailureKind {
    /// The metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::WrongPeer => "wrong_peer",
            Self::HungUp => "hung_up",
            Self::Transport => "transport",
        }
    }
}

/// The address is not dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("address skipped: no route, attempt limit reached or strategy disabled")]
pub struct AttemptSkipped;

/// The limit of dials to this IP address is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("dial limit reached: IP address dialled too often within a minute (peers.dials_per_ip)")]
pub struct DialBudgetExceeded;

impl DialBudgetExceeded {
    /// The metric label.
    pub const LABEL: &str = "ip_budget";
}

/// The operator has banned the IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the address is banned")]
pub struct AddressBanned;

/// Classifies a failed dial. `None` if the failure says nothing about the peer.
pub fn classify_dial_error(error: &DialError) -> Option<FailureKind> {
    match error {
        DialError::WrongPeerId { .. } => Some(FailureKind::WrongPeer),
        DialError::Transport(errors) => {
            let causes = errors.iter().map(|(_, error)| classify_transport_error(error));
            // The last address that was really dialled decides.
            causes.flatten().last()
        }
        // No address was dialled.
        DialError::LocalPeerId { .. }
        | DialError::NoAddresses
        | DialError::DialPeerConditionFalse(_)
        | DialError::Aborted
        | DialError::Denied { .. } => None,
    }
}

/// Whether a connection ended by a timeout, possibly because the peer's address has changed.
pub fn is_timeout(cause: &ConnectionError) -> bool {
    matches!(cause, ConnectionError::IO(error) if kind_of(error) == ErrorKind::TimedOut)
}

/// Classifies a transport error. `None` if this node refused to dial.
fn classify_transport_error(error: &TransportError<io::Error>) -> Option<FailureKind> {
    let TransportError::Other(error) = error else {
        // Not supported by the transport, or not allowed by the address policy.
        return None;
    };
    if is_own_refusal(error) {
        return None;
    }
    Some(match kind_of(error) {
        ErrorKind::ConnectionRefused => FailureKind::Refused,
        ErrorKind::TimedOut => FailureKind::Timeout,
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => FailureKind::Unreachable,
        _ => FailureKind::Transport,
    })
}

/// Whether this node did not dial the address: for lack of a route or of a name server, or because of a
/// limit, its strategies or a ban.
pub fn is_own_refusal(error: &io::Error) -> bool {
    causes(error).any(|cause| {
        cause.is::<DialBudgetExceeded>()
            || cause.is::<AttemptSkipped>()
            || cause.is::<AddressBanned>()
            || cause.downcast_ref().is_some_and(|it: &ResolveError| *it != ResolveError::NotFound)
    })
}

/// Classifies a transport error: refused, timed out, unreachable, not permitted or not supported;
/// [`ErrorKind::Other`] for the rest.
pub fn kind_of(error: &io::Error) -> ErrorKind {
    causes(error).find_map(typed_kind).unwrap_or_else(|| kind_of_text(&error.to_string()))
}

fn typed_kind(error: &(dyn Error + 'static)) -> Option<ErrorKind> {
    if let Some(refusal) = error.downcast_ref::<RelayError>() {
        let timeout = *refusal == RelayError::Timeout;
        return Some(if timeout { ErrorKind::TimedOut } else { ErrorKind::Other });
    }
    if error.is::<DialBudgetExceeded>() || error.is::<AddressBanned>() {
        return Some(ErrorKind::PermissionDenied);
    }
    let kind = error.downcast_ref::<io::Error>()?.kind();
    let known = matches!(
        kind,
        ErrorKind::ConnectionRefused
            | ErrorKind::TimedOut
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::PermissionDenied
            | ErrorKind::Unsupported
    );
    known.then_some(kind)
}

/// Classifies errors of TCP and QUIC connections by their text, as no type is left of them.
///
/// libp2p-core 0.44 returns them in an `Either` whose `source` skips them, and which cannot be
/// downcast because its type contains the private `UpgradeError`. The texts are those of the
/// operating system ("Connection refused", "No route to host", "Address family not supported by
/// protocol"), of libp2p-core 0.44 ("Timeout has been reached"), and of quinn-proto 0.11
/// ("timed out", "the server refused to accept a new connection").
fn kind_of_text(text: &str) -> ErrorKind {
    let text = text.to_lowercase();
    let contains = |words: &[&str]| words.iter().any(|word| text.contains(word));
    if contains(&["refused"]) {
        ErrorKind::ConnectionRefused
    } else if contains(&["timed out", "timeout"]) {
        ErrorKind::TimedOut
    } else if contains(&["unreachable", "no route"]) {
        ErrorKind::HostUnreachable
    } else if contains(&["not supported"]) {
        ErrorKind::Unsupported
    } else {
        ErrorKind::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Multiaddr;
    use libp2p::swarm::{ConnectionDenied, derive_prelude::Either};
    use nix::errno::Errno;
    use std::convert::Infallible;

    fn of(error: impl Into<Box<dyn Error + Send + Sync>>) -> DialError {
        // Nested as in a boxed transport.
        let wrapped = io::Error::other(io::Error::other(error));
        DialError::Transport(vec![("/memory/1".parse().unwrap(), TransportError::Other(wrapped))])
    }

    #[test]
    fn nested_errors_are_classified() {
        let os = |errno: Errno| of(io::Error::from(errno));
        assert_eq!(classify_dial_error(&os(Errno::ECONNREFUSED)), Some(FailureKind::Refused));
        assert_eq!(classify_dial_error(&os(Errno::ETIMEDOUT)), Some(FailureKind::Timeout));
        assert_eq!(classify_dial_error(&os(Errno::EHOSTUNREACH)), Some(FailureKind::Unreachable));
        assert_eq!(classify_dial_error(&os(Errno::ENETUNREACH)), Some(FailureKind::Unreachable));
        assert_eq!(classify_dial_error(&os(Errno::ECONNRESET)), Some(FailureKind::Transport));
        assert_eq!(
            classify_dial_error(&of(quinn::ConnectionError::TimedOut)),
            Some(FailureKind::Timeout)
        );
        assert_eq!(classify_dial_error(&of(RelayError::Timeout)), Some(FailureKind::Timeout));
        assert_eq!(classify_dial_error(&of(RelayError::Refused)), Some(FailureKind::Transport));
        assert_eq!(classify_dial_error(&of("anything")), Some(FailureKind::Transport));
    }

    #[test]
    fn errors_that_either_hides_are_classified() {
        // As TCP returns them behind QUIC and two upgrades.
        let hidden = |error: io::Error| -> Either<Infallible, Either<io::Error, Infallible>> {
            Either::Right(Either::Left(error))
        };
        let refused = io::Error::from(Errno::ECONNREFUSED);
        assert_eq!(classify_dial_error(&of(hidden(refused))), Some(FailureKind::Refused));
        // Behind the transport for circuits.
        let either: Either<io::Error, io::Error> =
            Either::Right(io::Error::other(DialBudgetExceeded));
        assert_eq!(classify_dial_error(&of(either)), None);
    }

    #[test]
    fn own_refusals_are_no_failures_of_the_peer() {
        assert_eq!(classify_dial_error(&of(DialBudgetExceeded)), None);
        assert_eq!(classify_dial_error(&of(AddressBanned)), None);
        assert_eq!(classify_dial_error(&of(ResolveError::NoAnswer)), None);
        assert_eq!(classify_dial_error(&of(ResolveError::NotFound)), Some(FailureKind::Transport));
        assert_eq!(kind_of(&io::Error::other(AddressBanned)), ErrorKind::PermissionDenied);
        assert_eq!(classify_dial_error(&DialError::NoAddresses), None);
        assert_eq!(classify_dial_error(&DialError::Aborted), None);
        assert_eq!(
            classify_dial_error(&DialError::Denied { cause: ConnectionDenied::new("refused") }),
            None
        );
        let addr: Multiaddr = "/ip4/10.0.0.1/tcp/1".parse().unwrap();
        let unsupported = TransportError::MultiaddrNotSupported(addr.clone());
        assert_eq!(
            classify_dial_error(&DialError::Transport(vec![(addr.clone(), unsupported)])),
            None
        );
        // Only the first of two addresses was dialled.
        let DialError::Transport(mut errors) = of(io::Error::from(ErrorKind::TimedOut)) else {
            panic!()
        };
        errors.push((addr, TransportError::Other(io::Error::other(DialBudgetExceeded))));
        assert_eq!(classify_dial_error(&DialError::Transport(errors)), Some(FailureKind::Timeout));
    }
}
