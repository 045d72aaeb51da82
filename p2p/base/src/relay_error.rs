//! Errors of circuits and relay reservations.

use crate::error_chain::causes;
use libp2p::relay::{
    client::transport,
    outbound::hop::{ConnectError, ReserveError},
};
use std::io;
use thiserror::Error;

/// Why a circuit or a relay reservation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RelayError {
    /// A limit of the relay is reached.
    #[error("relay resource limit exceeded")]
    Full,
    /// The peer has no reservation at the relay.
    #[error("relay has no reservation for the peer")]
    NoReservation,
    /// The relay denied the request, or does not support it.
    #[error("relay denied the request")]
    Refused,
    /// Any other failure.
    #[error("relay request failed")]
    Failed,
    /// The relay or the peer did not answer in time.
    #[error("relay request timed out")]
    Timeout,
    /// The address is not a valid circuit address.
    #[error("invalid relay address")]
    Address,
}

impl RelayError {
    /// The metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Full => "relay_full",
            Self::NoReservation => "relay_without_peer",
            Self::Refused => "relay_refused",
            Self::Failed => "relay_failed",
            Self::Timeout => "timeout",
            Self::Address => "not_allowed",
        }
    }

    /// Finds this error among the causes of a transport error.
    pub fn find(error: &io::Error) -> Option<Self> {
        causes(error).find_map(|cause| cause.downcast_ref::<Self>().copied())
    }
}

/// Error type of the circuit transport. Its `source` is the [`RelayError`].
///
/// The layers above the transport wrap errors in `Either`, whose `source` skips the error directly
/// inside it. Without this type, [`RelayError::find`] would not reach the [`RelayError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct CircuitError(#[source] RelayError);

impl From<transport::Error> for CircuitError {
    fn from(error: transport::Error) -> Self {
        Self(error.into())
    }
}

impl From<transport::Error> for RelayError {
    fn from(error: transport::Error) -> Self {
        use transport::Error;
        match error {
            Error::Connect(error) => match error {
                ConnectError::ResourceLimitExceeded => Self::Full,
                ConnectError::NoReservation => Self::NoReservation,
                ConnectError::PermissionDenied | ConnectError::Unsupported => Self::Refused,
                ConnectError::Io(error) => Self::from_io(&error),
                ConnectError::ConnectionFailed | ConnectError::Protocol(_) => Self::Failed,
            },
            Error::Reservation(error) => match error {
                ReserveError::ResourceLimitExceeded => Self::Full,
                ReserveError::Refused | ReserveError::Unsupported => Self::Refused,
                ReserveError::Io(error) => Self::from_io(&error),
                ReserveError::Protocol(_) => Self::Failed,
            },
            Error::SendingMessageToBehaviour(_) | Error::ResponseFromBehaviourCanceled(_) => {
                Self::Failed
            }
            Error::MissingRelayPeerId
            | Error::MissingRelayAddr
            | Error::MissingDstPeerId
            | Error::InvalidHash
            | Error::MultipleCircuitRelayProtocolsUnsupported
            | Error::MalformedMultiaddr => Self::Address,
        }
    }
}

impl RelayError {
    fn from_io(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::TimedOut { Self::Timeout } else { Self::Failed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use libp2p::swarm::derive_prelude::Either;

    /// Wraps an error as the circuit transport, its upgrades and `or_transport` do.
    fn wrap(error: CircuitError) -> io::Error {
        let upgraded: Either<CircuitError, io::Error> = Either::Left(error);
        let either: Either<io::Error, io::Error> = Either::Left(io::Error::other(upgraded));
        io::Error::other(io::Error::other(either))
    }

    #[test]
    fn wrapped_errors_are_found() {
        for error in [RelayError::Full, RelayError::NoReservation, RelayError::Timeout] {
            assert_eq!(RelayError::find(&wrap(CircuitError(error))), Some(error));
        }
        assert_eq!(RelayError::find(&io::ErrorKind::ConnectionRefused.into()), None);
    }
}
