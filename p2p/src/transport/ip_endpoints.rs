//! Gives each connection that was dialled by name the IP address at which the peer has answered.
//!
//! libp2p labels a connection with the address that it passed to the transport. But limits by network,
//! peer scores and the observation of this node's own address all need the peer's IP address.

use super::negotiation::{Handler, LazyProtocols};
use crate::{Multiaddr, PeerId, address::has_name};
use libp2p::{
    core::{ConnectedPoint, Endpoint, transport::PortUse},
    swarm::{
        ConnectionClosed, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler,
        THandlerInEvent, THandlerOutEvent, ToSwarm, behaviour::ConnectionEstablished,
    },
};
use lru::LruCache;
use nsn_base::sync::lock;
use std::{
    collections::HashMap,
    num::NonZeroUsize,
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex},
    task::{Context, Poll},
};

/// Maximum number of names whose last address is kept; up to 600 bytes each. An entry is needed only
/// from the end of a handshake to the swarm's next event.
const MAX_NAMES: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// The address at which each peer has last answered a dial of a name. Clones share them.
#[derive(Clone)]
pub(crate) struct ResolvedAddrs(Arc<Mutex<LruCache<(PeerId, Multiaddr), Multiaddr>>>);

impl Default for ResolvedAddrs {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(LruCache::sparse(MAX_NAMES))))
    }
}

impl ResolvedAddrs {
    pub(super) fn insert(&self, peer: PeerId, name: Multiaddr, addr: Multiaddr) {
        lock(&self.0).push((peer, name), addr);
    }

    fn get(&self, peer: PeerId, name: &Multiaddr) -> Option<Multiaddr> {
        has_name(name).then(|| lock(&self.0).get(&(peer, name.clone())).cloned())?
    }
}

/// A behaviour that sees IP addresses in place of the names of its connections. As the outermost one, it also
/// gives each connection its [negotiation](super::negotiation).
pub(crate) struct IpEndpoints<B> {
    inner: B,
    resolved: ResolvedAddrs,
    lazy: LazyProtocols,
    /// Of the open connections that were dialled by name.
    endpoints: HashMap<ConnectionId, ConnectedPoint>,
}

impl<B> IpEndpoints<B> {
    pub(crate) fn new(inner: B, resolved: ResolvedAddrs, lazy: LazyProtocols) -> Self {
        Self { inner, resolved, lazy, endpoints: HashMap::new() }
    }

    /// The endpoint of an open connection with its IP address. `reported` is that of the swarm's event.
    pub(crate) fn endpoint(&self, id: ConnectionId, reported: ConnectedPoint) -> ConnectedPoint {
        self.endpoints.get(&id).cloned().unwrap_or(reported)
    }
}

impl<B> Deref for IpEndpoints<B> {
    type Target = B;

    fn deref(&self) -> &B {
        &self.inner
    }
}

impl<B> DerefMut for IpEndpoints<B> {
    fn deref_mut(&mut self) -> &mut B {
        &mut self.inner
    }
}

impl<B: NetworkBehaviour> NetworkBehaviour for IpEndpoints<B> {
    type ConnectionHandler = Handler<B::ConnectionHandler>;
    type ToSwarm = B::ToSwarm;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.inner.handle_pending_inbound_connection(id, local, remote)
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let inner = self.inner.handle_established_inbound_connection(id, peer, local, remote)?;
        Ok(Handler { inner, lazy: Arc::clone(&self.lazy) })
    }

    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        self.inner.handle_pending_outbound_connection(id, peer, addresses, role)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        addr: &Multiaddr,
        role_override: Endpoint,
        port_use: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let resolved = self.resolved.get(peer, addr);
        let addr = resolved.as_ref().unwrap_or(addr);
        let inner = self.inner.handle_established_outbound_connection(
            id,
            peer,
            addr,
            role_override,
            port_use,
        )?;

        if let Some(address) = resolved {
            self.endpoints.insert(id, ConnectedPoint::Dialer { address, role_override, port_use });
        }
        Ok(Handler { inner, lazy: Arc::clone(&self.lazy) })
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(opened) => {
                let endpoint = self.endpoints.get(&opened.connection_id).unwrap_or(opened.endpoint);
                let opened = ConnectionEstablished { endpoint, ..opened };
                self.inner.on_swarm_event(FromSwarm::ConnectionEstablished(opened));
            }
            FromSwarm::ConnectionClosed(closed) => {
                let resolved = self.endpoints.remove(&closed.connection_id);
                let endpoint = resolved.as_ref().unwrap_or(closed.endpoint);
                let closed = ConnectionClosed { endpoint, ..closed };
                self.inner.on_swarm_event(FromSwarm::ConnectionClosed(closed));
            }
            event => self.inner.on_swarm_event(event),
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        self.inner.on_connection_handler_event(peer, id, event);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<B::ToSwarm, THandlerInEvent<Self>>> {
        self.inner.poll(cx)
    }
}
