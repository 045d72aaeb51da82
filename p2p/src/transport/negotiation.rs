//! Lets the streams of chosen protocols carry their request without waiting for the peer's confirmation.
//!
//! That saves a round trip (`V1Lazy` of multistream-select), but a refusal then shows only as a failed read. Relay,
//! ping, gossipsub and shards would take a peer that lacks their protocol for a broken one. libp2p has only one
//! switch for the whole swarm, and is lazy for the last protocol that a stream proposes. So each other stream gets
//! [`LAST`] as a further proposal. It is never sent: a stream that gets that far has been refused, and is dropped.

use futures::{
    FutureExt, TryFutureExt,
    future::{self, BoxFuture},
};
use libp2p::{
    Stream, StreamProtocol,
    core::upgrade::{OutboundUpgrade, UpgradeInfo},
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, StreamUpgradeError, SubstreamProtocol,
        handler::{
            ConnectionEvent, DialUpgradeError, FullyNegotiatedOutbound, OutboundUpgradeSend,
        },
    },
};
use std::{
    sync::Arc,
    task::{Context, Poll},
};

/// The name of the further proposal.
const LAST: &str = "/refused";

/// The protocols whose streams do not wait.
pub(crate) type LazyProtocols = Arc<[StreamProtocol]>;

/// A protocol that a stream proposes; `None` is [`LAST`].
#[derive(Clone)]
pub(crate) struct Proposal<T>(Option<T>);

impl<T: AsRef<str>> AsRef<str> for Proposal<T> {
    fn as_ref(&self) -> &str {
        self.0.as_ref().map_or(LAST, T::as_ref)
    }
}

/// The upgrade of an outbound stream.
pub(crate) struct Upgrade<U> {
    inner: U,
    lazy: LazyProtocols,
}

impl<U: OutboundUpgradeSend> UpgradeInfo for Upgrade<U> {
    type Info = Proposal<U::Info>;
    type InfoIter = Vec<Self::Info>;

    fn protocol_info(&self) -> Self::InfoIter {
        let mut proposals: Vec<_> = self.inner.protocol_info().map(Some).map(Proposal).collect();
        let is_lazy = |last: &Self::Info| self.lazy.iter().any(|it| it.as_ref() == last.as_ref());
        if !proposals.last().is_some_and(is_lazy) {
            proposals.push(Proposal(None));
        }
        proposals
    }
}

impl<U: OutboundUpgradeSend> OutboundUpgrade<Stream> for Upgrade<U> {
    type Output = U::Output;
    type Error = StreamUpgradeError<U::Error>;
    type Future = BoxFuture<'static, Result<Self::Output, Self::Error>>;

    fn upgrade_outbound(self, stream: Stream, Proposal(info): Self::Info) -> Self::Future {
        match info {
            Some(info) => {
                self.inner.upgrade_outbound(stream, info).map_err(StreamUpgradeError::Apply).boxed()
            }
            None => future::lazy(|_| Err(StreamUpgradeError::NegotiationFailed)).boxed(),
        }
    }
}

/// The handler of a whole connection, with this kind of negotiation.
pub(crate) struct Handler<H> {
    pub(super) inner: H,
    pub(super) lazy: LazyProtocols,
}

impl<H: ConnectionHandler> ConnectionHandler for Handler<H> {
    type FromBehaviour = H::FromBehaviour;
    type ToBehaviour = H::ToBehaviour;
    type InboundProtocol = H::InboundProtocol;
    type OutboundProtocol = Upgrade<H::OutboundProtocol>;
    type InboundOpenInfo = H::InboundOpenInfo;
    type OutboundOpenInfo = H::OutboundOpenInfo;

    fn listen_protocol(&self) -> SubstreamProtocol<H::InboundProtocol, H::InboundOpenInfo> {
        self.inner.listen_protocol()
    }

    fn connection_keep_alive(&self) -> bool {
        self.inner.connection_keep_alive()
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Self::OutboundProtocol, H::OutboundOpenInfo, H::ToBehaviour>>
    {
        let wrap = |inner| Upgrade { inner, lazy: Arc::clone(&self.lazy) };
        self.inner.poll(cx).map(|event| event.map_protocol(wrap))
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Option<H::ToBehaviour>> {
        self.inner.poll_close(cx)
    }

    fn on_behaviour_event(&mut self, event: H::FromBehaviour) {
        self.inner.on_behaviour_event(event);
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<
            '_,
            H::InboundProtocol,
            Self::OutboundProtocol,
            H::InboundOpenInfo,
            H::OutboundOpenInfo,
        >,
    ) {
        use ConnectionEvent as Event;

        self.inner.on_connection_event(match event {
            Event::FullyNegotiatedOutbound(FullyNegotiatedOutbound { protocol, info }) => {
                Event::FullyNegotiatedOutbound(FullyNegotiatedOutbound { protocol, info })
            }
            Event::DialUpgradeError(DialUpgradeError { info, error }) => {
                Event::DialUpgradeError(DialUpgradeError { info, error: flatten(error) })
            }
            Event::FullyNegotiatedInbound(opened) => Event::FullyNegotiatedInbound(opened),
            Event::ListenUpgradeError(error) => Event::ListenUpgradeError(error),
            Event::AddressChange(change) => Event::AddressChange(change),
            Event::LocalProtocolsChange(change) => Event::LocalProtocolsChange(change),
            Event::RemoteProtocolsChange(change) => Event::RemoteProtocolsChange(change),
            _ => return,
        });
    }
}

fn flatten<E>(error: StreamUpgradeError<StreamUpgradeError<E>>) -> StreamUpgradeError<E> {
    match error {
        StreamUpgradeError::Apply(inner) => inner,
        StreamUpgradeError::Timeout => StreamUpgradeError::Timeout,
        StreamUpgradeError::NegotiationFailed => StreamUpgradeError::NegotiationFailed,
        StreamUpgradeError::Io(error) => StreamUpgradeError::Io(error),
    }
}
