//! Dials one address for the swarm: resolves its name, refuses what must not be dialled, and runs the
//! attempts when it is their turn.
//!
//! Only IP addresses reach the transports below. Those of a name are checked, limited and counted like
//! addresses that were given.

use super::{Connection, DialFilter, ResolvedAddrs};
use crate::{
    Multiaddr,
    address::{has_name, is_circuit, peer_of},
    dial_error::{AttemptSkipped, is_own_refusal},
    nat::{Attempt, SharedPaths},
};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use libp2p::{
    Transport,
    core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent},
};
use nsn_base::{
    failed_dials::{DialFault, DialTarget, FailedDials},
    resolver::Resolver,
    sync::lock,
};
use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Instant,
};

type Dial = BoxFuture<'static, io::Result<Connection>>;

/// The outermost transport. Clones share everything, so that a dial can go on after a lookup.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) inner: Arc<Mutex<Boxed<Connection>>>,
    pub(super) filter: Arc<DialFilter>,
    pub(super) paths: SharedPaths,
    pub(super) resolved: ResolvedAddrs,
    pub(super) failures: FailedDials,
}

/// An address without a name, and where it comes from.
struct Destination {
    addr: Multiaddr,
    opts: DialOpts,
    /// Whether it is that of a configured bootnode, or one that its name has led to.
    is_bootnode: bool,
    /// Where its failure is recorded; `None` if the dial names no peer.
    target: Option<DialTarget>,
}

impl Dialer {
    /// Prepares the dial of an IP address, which starts when the future is polled and its turn has come.
    fn dial_ip(
        &self,
        to: Destination,
        register: impl FnOnce(&Multiaddr) -> Result<Attempt, AttemptSkipped>,
    ) -> Result<Dial, TransportError<io::Error>> {
        let Destination { addr, opts, is_bootnode, target } = to;
        if let Err(fault) = self.filter.check(&addr, is_bootnode) {
            self.record(target, fault);
            return Err(match fault {
                DialFault::NotAllowed => TransportError::MultiaddrNotSupported(addr),
                _ => TransportError::Other(skipped()),
            });
        }
        let attempt = register(&addr).map_err(|_| TransportError::Other(skipped()))?;

        let dialer = self.clone();
        let dial = async move {
            let expected = peer_of(&addr);
            let result = attempt.run(dialer.connect(addr, opts, is_bootnode)).await;
            match &result {
                Ok((peer, _)) if expected != Some(*peer) => {
                    dialer.record(target, DialFault::WrongPeer)
                }
                Ok(_) => {}
                Err(error) => dialer.record(target, error.into()),
            }
            result
        };
        Ok(dial.boxed())
    }

    /// Opens a connection. An attempt that never gets here takes no socket and no dial budget.
    async fn connect(
        &self,
        addr: Multiaddr,
        opts: DialOpts,
        is_bootnode: bool,
    ) -> io::Result<Connection> {
        self.filter.admit(&addr, is_bootnode)?;
        let dial = lock(&self.inner).dial(addr, opts).map_err(into_io_error)?;
        dial.await
    }

    /// Dials all addresses of a name, and returns the first connection to the expected peer. `name_attempt`
    /// keeps their place in the dial during the lookup.
    async fn dial_name(self, name: Destination, name_attempt: Attempt) -> io::Result<Connection> {
        let resolver =
            if name.is_bootnode { Resolver::for_settings() } else { Resolver::for_peers() };
        let addrs = resolver.multiaddrs(&name.addr).await;
        if let Some(target) = &name.target {
            self.failures.record_resolution(target, &addrs, Instant::now());
        }

        let mut dials = FuturesUnordered::new();
        for addr in addrs? {
            let target = name.target.as_ref().map(|target| target.resolved_to(&addr));
            let to = Destination { addr: addr.clone(), target, ..name };
            if let Ok(dial) = self.dial_ip(to, |addr| name_attempt.at_resolved(addr)) {
                dials.push(dial.map(|result| (addr, result)));
            }
        }
        drop(name_attempt);

        // The swarm reports a connection to another peer as an error, which says more than the others.
        let mut outcome = Err(skipped());
        while let Some((addr, result)) = dials.next().await {
            match result {
                Ok((peer, muxer))
                    if peer_of(&name.addr).is_none_or(|expected| expected == peer) =>
                {
                    self.resolved.insert(peer, name.addr, addr);
                    return Ok((peer, muxer));
                }
                Ok(_) => outcome = result,
                Err(_) if outcome.as_ref().is_err_and(is_own_refusal) => outcome = result,
                Err(_) => {}
            }
        }
        outcome
    }

    fn record(&self, target: Option<DialTarget>, fault: DialFault) {
        if let Some(target) = target {
            self.failures.record(target, fault, Instant::now());
        }
    }
}

impl Transport for Dialer {
    type Output = Connection;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<Connection> as Transport>::ListenerUpgrade;
    type Dial = Dial;

    fn listen_on(
        &mut self,
        id: ListenerId,
        addr: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        lock(&self.inner).listen_on(id, addr)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        lock(&self.inner).remove_listener(id)
    }

    fn dial(&mut self, addr: Multiaddr, opts: DialOpts) -> Result<Dial, TransportError<io::Error>> {
        let register = |addr: &Multiaddr| Attempt::new(&self.paths, addr);
        let not_registered = |_| TransportError::Other(skipped());
        // The relay's address comes here in a dial of its own.
        if is_circuit(&addr) {
            let dial = lock(&self.inner).dial(addr.clone(), opts)?;
            return Ok(register(&addr).map_err(not_registered)?.run(dial).boxed());
        }

        let is_bootnode = self.filter.is_bootnode(&addr);
        let target = peer_of(&addr).map(|peer| DialTarget::new(peer, &addr));
        let to = Destination { addr, opts, is_bootnode, target };
        if !has_name(&to.addr) {
            return self.dial_ip(to, register);
        }
        if self.filter.check(&to.addr, is_bootnode).is_err() {
            return Err(TransportError::MultiaddrNotSupported(to.addr));
        }
        let attempt = register(&to.addr).map_err(not_registered)?;
        Ok(self.clone().dial_name(to, attempt).boxed())
    }

    fn poll(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut *lock(&self.inner)).poll(cx)
    }
}

fn skipped() -> io::Error {
    io::Error::other(AttemptSkipped)
}

fn into_io_error(error: TransportError<io::Error>) -> io::Error {
    match error {
        TransportError::Other(error) => error,
        TransportError::MultiaddrNotSupported(_) => skipped(),
    }
}
