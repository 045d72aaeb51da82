//! The system's resolver.

use super::{Answer, Query, ResolveError};
use crate::uplink::Family;
use dns_lookup::{AddrInfoHints, LookupErrorKind, getaddrinfo};

/// Calls `getaddrinfo`, which blocks the thread. The standard library has that call too, but can neither
/// ask for one family nor tell an unknown name from a silent name server.
pub(super) fn look_up(query: &Query) -> Answer {
    let address = match query.family {
        None => libc::AF_UNSPEC,
        Some(Family::V4) => libc::AF_INET,
        Some(Family::V6) => libc::AF_INET6,
    };
    let hints = AddrInfoHints { address, socktype: libc::SOCK_STREAM, ..AddrInfoHints::default() };

    let found =
        getaddrinfo(Some(&query.name), None, Some(hints)).map_err(|error| match error.kind() {
            LookupErrorKind::Again
            | LookupErrorKind::Fail
            | LookupErrorKind::Memory
            | LookupErrorKind::System => ResolveError::NoAnswer,
            _ => ResolveError::NotFound,
        })?;
    let ips: Vec<_> = found.flatten().map(|info| info.sockaddr.ip().to_canonical()).collect();
    if ips.is_empty() { Err(ResolveError::NotFound) } else { Ok(ips) }
}
