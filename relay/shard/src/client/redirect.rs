//! Redirects: chooses the relay to try while the current one is busy. No I/O.

use super::{Address, ViewError};
use crate::wire::{Code, ExchangeError, decode_close_reason};
use libp2p::{Multiaddr, PeerId};
use quinn::ConnectionError;
use std::{
    collections::HashSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// Relays considered per response; further ones are ignored.
const MAX_REDIRECTS: usize = 8;

/// The relay to try after a refusal or a close: the first one named that was not asked yet.
pub(super) fn redirect_target(
    error: &ViewError,
    from: SocketAddr,
    asked: &HashSet<PeerId>,
) -> Option<Address> {
    let others = named_relays(error)?;
    let mut addresses = others.iter().take(MAX_REDIRECTS).filter_map(|bytes| {
        let addr = Multiaddr::try_from(bytes.clone()).ok()?;
        Address::try_from(&addr).ok()
    });
    addresses.find(|other| {
        !asked.contains(&other.peer) && is_redirect_allowed(from.ip(), other.socket.ip())
    })
}

/// For how long a service is busy, if it said so.
pub(super) fn busy_for(error: &ViewError) -> Option<Duration> {
    match error {
        ViewError::Exchange(ExchangeError::Refused { code: Code::Busy, busy: Some(busy) }) => {
            Some(Duration::from_millis(busy.retry_after_ms.into()))
        }
        _ => None,
    }
}

/// The relays that a response names.
fn named_relays(error: &ViewError) -> Option<Vec<Vec<u8>>> {
    let ViewError::Exchange(error) = error else { return None };
    match error {
        ExchangeError::Refused { busy: Some(busy), .. } => Some(busy.others.clone()),
        ExchangeError::Connection(ConnectionError::ApplicationClosed(close))
            if close.error_code == Code::ShuttingDown.into() =>
        {
            Some(decode_close_reason(&close.reason))
        }
        _ => None,
    }
}

/// Whether a relay at `from` may redirect a viewer to `to`. A relay with a public address may not
/// redirect it to a private one, which would be in the viewer's own network.
fn is_redirect_allowed(from: IpAddr, to: IpAddr) -> bool {
    !is_local(to) || is_local(from)
}

fn is_local(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            // 100.64.0.0/10 is shared address space, behind a carrier's NAT (RFC 6598).
            let is_shared = matches!(ip.octets(), [100, 64..=127, _, _]);
            ip.is_loopback()
                || ip.is_private()
                || ip.is_link_local()
                || ip.is_unspecified()
                || is_shared
        }
        IpAddr::V6(ip) => {
            ip.is_loopback()
                || ip.is_unique_local()
                || ip.is_unicast_link_local()
                || ip.is_unspecified()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Busy, encode_close_reason};
    use proptest::prelude::*;
    use quinn::ApplicationClose;

    fn at(ip: &str) -> Address {
        Address { socket: SocketAddr::new(ip.parse().unwrap(), 9003), peer: PeerId::random() }
    }

    fn busy(others: &[Address]) -> ViewError {
        let bytes = |other: &Address| other.to_string().parse::<Multiaddr>().unwrap().to_vec();
        let others = others.iter().map(bytes).collect();
        refused(Busy { retry_after_ms: 1500, others })
    }

    fn refused(busy: Busy) -> ViewError {
        ExchangeError::Refused { code: Code::Busy, busy: Some(busy) }.into()
    }

    #[test]
    fn service_that_shuts_down_is_not_busy() {
        let busy = Some(Busy { retry_after_ms: 0, others: Vec::new() });
        let error = ExchangeError::Refused { code: Code::ShuttingDown, busy }.into();
        assert_eq!(busy_for(&error), None, "it would be tried again at once");
    }

    #[test]
    fn redirects_to_the_first_relay_not_asked() {
        let others = [at("1.2.3.4"), at("2001:db8::7")];
        let from = at("5.6.7.8").socket;
        let mut asked = HashSet::new();
        let error = busy(&others);
        assert_eq!(busy_for(&error), Some(Duration::from_millis(1500)));
        assert_eq!(redirect_target(&error, from, &asked), Some(others[0]));
        asked.insert(others[0].peer);
        assert_eq!(redirect_target(&error, from, &asked), Some(others[1]));
        asked.insert(others[1].peer);
        assert_eq!(redirect_target(&error, from, &asked), None);
    }

    #[test]
    fn close_at_shutdown_names_other_relays() {
        let other = at("1.2.3.4");
        let reason =
            encode_close_reason(&[other.to_string().parse::<Multiaddr>().unwrap().to_vec()]);
        let closed = |code: Code| {
            let close = ApplicationClose { error_code: code.into(), reason: reason.clone().into() };
            ExchangeError::from(ConnectionError::ApplicationClosed(close)).into()
        };
        let from = at("5.6.7.8").socket;
        let none = HashSet::new();
        assert_eq!(redirect_target(&closed(Code::ShuttingDown), from, &none), Some(other));
        assert_eq!(redirect_target(&closed(Code::Limited), from, &none), None);
    }

    #[test]
    fn public_relay_cannot_redirect_to_private_addresses() {
        let none = HashSet::new();
        let locals = [
            "127.0.0.1",
            "10.1.2.3",
            "192.168.1.1",
            "169.254.0.1",
            "100.64.0.1",
            "100.127.255.254",
            "::1",
            "fd00::1",
        ];
        for local in locals {
            let error = busy(&[at(local)]);
            assert_eq!(redirect_target(&error, at("5.6.7.8").socket, &none), None, "{local}");
            assert!(redirect_target(&error, at("127.0.0.1").socket, &none).is_some(), "{local}");
        }
        assert!(
            redirect_target(&busy(&[at("100.128.0.1")]), at("5.6.7.8").socket, &none).is_some()
        );
    }

    #[test]
    fn other_errors_do_not_redirect() {
        let none = HashSet::new();
        let error = ExchangeError::Reset(Code::Busy).into();
        assert_eq!(redirect_target(&error, at("5.6.7.8").socket, &none), None);
    }

    proptest! {
        #[test]
        fn garbage_addresses_are_ignored(
            others in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..60), 0..20),
        ) {
            let error = refused(Busy { retry_after_ms: 1, others });
            let _ = redirect_target(&error, at("127.0.0.1").socket, &HashSet::new());
        }
    }
}
