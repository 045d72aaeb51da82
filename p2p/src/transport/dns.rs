//! Resolves the DNS names in addresses, with the system's present configuration.
//!
//! libp2p's transport reads `/etc/resolv.conf` once. A machine may boot before its network, and a VPN
//! brings name servers of its own, so here that transport is built again from time to time.

use super::{Connection, DialFilter};
use crate::{Multiaddr, dial_error::AttemptSkipped};
use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use libp2p::{
    Transport,
    core::transport::{DialOpts, ListenerId, TransportError, TransportEvent},
    dns,
    multiaddr::Protocol,
};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant},
};

/// Time for which a resolver is used. Building one reads `/etc/hosts` too.
const RESOLVER_LIFETIME: Duration = Duration::from_secs(5);

type Upgrade = <DialFilter as Transport>::ListenerUpgrade;

/// A transport that resolves names, and passes all else on.
pub(super) struct Dns {
    filter: DialFilter,
    /// The resolvers for peers and for bootnodes, with the time at which they were built.
    resolvers: [Option<(dns::tokio::Transport<DialFilter>, Instant)>; 2],
    has_warned: bool,
}

impl Dns {
    pub(super) fn new(filter: DialFilter) -> Self {
        Self { filter, resolvers: [None, None], has_warned: false }
    }

    fn resolver(&mut self, is_exempt: bool) -> Option<&mut dns::tokio::Transport<DialFilter>> {
        let [of_peers, of_bootnodes] = &mut self.resolvers;
        let resolver = if is_exempt { of_bootnodes } else { of_peers };
        resolver.take_if(|(_, built)| built.elapsed() >= RESOLVER_LIFETIME);
        if resolver.is_none() {
            let filter = DialFilter { is_exempt: Some(is_exempt), ..self.filter.clone() };
            match dns::tokio::Transport::system(filter) {
                Ok(built) => (*resolver, self.has_warned) = (Some((built, Instant::now())), false),
                Err(error) if !std::mem::replace(&mut self.has_warned, true) => {
                    tracing::warn!(target: "nsn::overlay", %error, "cannot read the system's DNS configuration: addresses with names are skipped until it is there");
                }
                Err(_) => {}
            }
        }
        resolver.as_mut().map(|(resolver, _)| resolver)
    }
}

impl Transport for Dns {
    type Output = Connection;
    type Error = io::Error;
    type ListenerUpgrade = Upgrade;
    type Dial = BoxFuture<'static, io::Result<Connection>>;

    fn listen_on(
        &mut self,
        id: ListenerId,
        addr: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.filter.listen_on(id, addr)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.filter.remove_listener(id)
    }

    fn dial(
        &mut self,
        addr: Multiaddr,
        opts: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        let is_name = |part| {
            matches!(
                part,
                Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_) | Protocol::Dnsaddr(_)
            )
        };
        if !addr.iter().any(is_name) {
            self.filter.check_route(&addr)?;
            let mut filter = self.filter.clone();
            // Deferred, so that an attempt that never starts takes no socket and no dial budget.
            return Ok(async move {
                match filter.dial(addr, opts) {
                    Ok(dial) => dial.await,
                    Err(TransportError::Other(error)) => Err(error),
                    Err(TransportError::MultiaddrNotSupported(_)) => Err(skipped()),
                }
            }
            .boxed());
        }
        let is_exempt = self.filter.is_bootnode(&addr);
        let resolver = self.resolver(is_exempt).ok_or_else(|| TransportError::Other(skipped()))?;
        let dial = resolver.dial(addr, opts).map_err(|error| error.map(io::Error::other))?;
        Ok(dial.map_err(last_error).boxed())
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Upgrade, io::Error>> {
        Pin::new(&mut self.filter).poll(cx)
    }
}

fn skipped() -> io::Error {
    io::Error::other(AttemptSkipped)
}

/// The error of the last address of a name. If no name server has answered, that says nothing about
/// the peer, and starts no dial backoff.
fn last_error(error: dns::Error<io::Error>) -> io::Error {
    match error {
        dns::Error::Dial(mut errors) => errors.pop().map_or_else(skipped, last_error),
        dns::Error::Transport(error) => error,
        dns::Error::ResolveError(error) if !error.is_no_records_found() => {
            tracing::debug!(target: "nsn::overlay", %error, "no answer from the name servers");
            skipped()
        }
        error => io::Error::other(error),
    }
}
