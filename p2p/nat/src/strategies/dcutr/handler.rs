//! Connection handler of DCUtR: initiates an exchange on request, and responds to the peer's.

use super::{ObservedAddrs, wire};
use crate::{Multiaddr, optional_protocol::OptionalProtocol};
use futures::{FutureExt, future::BoxFuture};
use libp2p::{
    StreamProtocol,
    core::upgrade::ReadyUpgrade,
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol, handler::ConnectionEvent,
    },
};
use std::{
    io,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::timeout;

/// Command to initiate a hole punch.
#[derive(Debug)]
pub struct StartSync;

/// Result of an exchange: the addresses to dial now, or an error.
#[derive(Debug)]
pub struct SyncResult {
    /// Whether this side initiated.
    pub(super) is_initiator: bool,
    pub(super) result: io::Result<Vec<Multiaddr>>,
}

type Exchange = BoxFuture<'static, io::Result<Vec<Multiaddr>>>;

/// Runs at most one exchange per direction; a new one replaces the previous. 1 KB each.
pub struct Handler {
    /// Whether the connection goes through a relay. DCUtR is offered only there.
    relayed: bool,
    observed_addrs: ObservedAddrs,
    /// Timeout of an exchange.
    limit: Duration,
    start_requested: bool,
    outbound: Option<Exchange>,
    inbound: Option<Exchange>,
}

impl Handler {
    pub(super) fn new(relayed: bool, observed_addrs: ObservedAddrs, limit: Duration) -> Self {
        Self {
            relayed,
            observed_addrs,
            limit,
            start_requested: false,
            outbound: None,
            inbound: None,
        }
    }
}

async fn with_timeout(
    limit: Duration,
    exchange: impl Future<Output = io::Result<Vec<Multiaddr>>>,
) -> io::Result<Vec<Multiaddr>> {
    timeout(limit, exchange).await.map_err(io::Error::from).flatten()
}

impl ConnectionHandler for Handler {
    type FromBehaviour = StartSync;
    type ToBehaviour = SyncResult;
    type InboundProtocol = OptionalProtocol;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<OptionalProtocol> {
        SubstreamProtocol::new(OptionalProtocol(self.relayed.then_some(wire::PROTOCOL)), ())
    }

    fn on_behaviour_event(&mut self, _: StartSync) {
        self.start_requested = true;
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<ReadyUpgrade<StreamProtocol>, (), SyncResult>> {
        if std::mem::take(&mut self.start_requested) {
            let protocol = SubstreamProtocol::new(ReadyUpgrade::new(wire::PROTOCOL), ())
                .with_timeout(self.limit);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        for (is_initiator, exchange) in [(true, &mut self.outbound), (false, &mut self.inbound)] {
            if let Some(Poll::Ready(result)) =
                exchange.as_mut().map(|exchange| exchange.poll_unpin(cx))
            {
                *exchange = None;
                let event = SyncResult { is_initiator, result };
                return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(event));
            }
        }
        Poll::Pending
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, OptionalProtocol, ReadyUpgrade<StreamProtocol>>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(mut opened) => {
                let addrs = self.observed_addrs.list();
                let exchange = async move { wire::respond(&mut opened.protocol, &addrs).await };
                self.inbound = Some(with_timeout(self.limit, exchange).boxed());
            }
            ConnectionEvent::FullyNegotiatedOutbound(mut opened) => {
                let addrs = self.observed_addrs.list();
                let exchange = async move { wire::initiate(&mut opened.protocol, &addrs).await };
                self.outbound = Some(with_timeout(self.limit, exchange).boxed());
            }
            ConnectionEvent::DialUpgradeError(failed) => {
                let error = io::Error::other(failed.error.to_string());
                self.outbound = Some(std::future::ready(Err(error)).boxed());
            }
            _ => {}
        }
    }
}
