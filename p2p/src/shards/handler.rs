//! Opens and accepts the shard streams of one connection.

use super::{
    OpenError, StreamAcceptor, Substream, behaviour::OpenRequest, reason,
    stream_limit::StreamLimiter,
};
use crate::{PeerId, nat::OptionalProtocol};
use libp2p::{
    Stream, StreamProtocol,
    core::upgrade::ReadyUpgrade,
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, StreamUpgradeError, SubstreamProtocol,
        handler::ConnectionEvent,
    },
};
use prometheus_endpoint::{CounterVec, U64};
use std::{
    collections::VecDeque,
    convert::Infallible,
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::sync::mpsc::error::TrySendError;

/// State that all connections share.
#[derive(Clone)]
pub(super) struct SharedState {
    pub(super) protocol: StreamProtocol,
    pub(super) acceptor: StreamAcceptor,
    pub(super) inbound: StreamLimiter,
    pub(super) kept_for: Duration,
    pub(super) negotiation_timeout: Duration,
    pub(super) opened: CounterVec<U64>,
    pub(super) failed: CounterVec<U64>,
}

impl SharedState {
    pub(super) fn failed(&self, reason: &str) {
        self.failed.with_label_values(&[reason]).inc();
    }
}

/// Handler of one connection. Its queues are bounded by the limit of outbound streams.
pub(crate) struct Handler {
    shared: SharedState,
    peer: PeerId,
    relayed: bool,
    /// Streams that are not requested from the swarm yet.
    queue: VecDeque<OpenRequest>,
    /// Streams in negotiation. The next negotiated stream goes to the oldest request.
    opening: VecDeque<OpenRequest>,
    /// When the last stream was opened or accepted.
    last_stream_at: Option<Instant>,
}

impl Handler {
    pub(super) fn new(shared: SharedState, peer: PeerId, relayed: bool) -> Self {
        let (queue, opening) = (VecDeque::new(), VecDeque::new());
        Self { shared, peer, relayed, queue, opening, last_stream_at: None }
    }

    fn on_outbound_stream(&mut self, stream: Stream) {
        self.last_stream_at = Some(Instant::now());
        // If the caller has gone, the stream is closed.
        if let Some(OpenRequest { answer, permit, .. }) = self.opening.pop_front() {
            let substream =
                Substream { peer: self.peer, relayed: self.relayed, stream, _permit: permit };
            if answer.send(Ok(substream)).is_ok() {
                self.shared.opened.with_label_values(&["outbound"]).inc();
            }
        }
    }

    fn on_outbound_error(&mut self, error: &StreamUpgradeError<Infallible>) {
        let (reason, error) = match error {
            StreamUpgradeError::Timeout => (reason::TIMEOUT, OpenError::Timeout),
            StreamUpgradeError::NegotiationFailed => (reason::NOT_OFFERED, OpenError::NotOffered),
            StreamUpgradeError::Io(_) | StreamUpgradeError::Apply(_) => {
                (reason::BROKEN, OpenError::Broken)
            }
        };
        self.shared.failed(reason);
        if let Some(request) = self.opening.pop_front() {
            let _ = request.answer.send(Err(error));
        }
    }

    /// Accepts a stream that the peer has opened.
    fn on_inbound_stream(&mut self, stream: Stream) {
        let Some(permit) = self.shared.inbound.try_acquire(self.peer) else {
            return self.shared.failed(reason::LIMIT);
        };
        let Some(sender) = self.shared.acceptor.sender() else {
            return self.shared.failed(reason::NOT_OFFERED);
        };
        let substream =
            Substream { peer: self.peer, relayed: self.relayed, stream, _permit: permit };
        match sender.try_send(substream) {
            Ok(()) => {
                // Refused streams do not keep the connection open.
                self.last_stream_at = Some(Instant::now());
                self.shared.opened.with_label_values(&["inbound"]).inc();
            }
            Err(TrySendError::Full(_)) => self.shared.failed(reason::QUEUE),
            Err(TrySendError::Closed(_)) => self.shared.failed(reason::NOT_OFFERED),
        }
    }
}

type Event = ConnectionHandlerEvent<ReadyUpgrade<StreamProtocol>, (), Infallible>;

impl ConnectionHandler for Handler {
    type FromBehaviour = OpenRequest;
    type ToBehaviour = Infallible;
    type InboundProtocol = OptionalProtocol;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    /// The protocol is advertised only while a shard service accepts streams.
    fn listen_protocol(&self) -> SubstreamProtocol<OptionalProtocol> {
        let offered = self.shared.acceptor.sender().map(|_| self.shared.protocol.clone());
        SubstreamProtocol::new(OptionalProtocol(offered), ())
            .with_timeout(self.shared.negotiation_timeout)
    }

    /// Open streams keep the connection by themselves. The end of `kept_for` takes effect at the
    /// next ping, which polls the connection.
    fn connection_keep_alive(&self) -> bool {
        let is_recent = self.last_stream_at.is_some_and(|at| at.elapsed() < self.shared.kept_for);
        is_recent || !self.queue.is_empty() || !self.opening.is_empty()
    }

    fn on_behaviour_event(&mut self, request: OpenRequest) {
        self.queue.push_back(request);
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<Event> {
        while let Some(request) = self.queue.pop_front() {
            if request.answer.is_closed() {
                continue;
            }
            self.opening.push_back(request);
            let upgrade = ReadyUpgrade::new(self.shared.protocol.clone());
            let protocol =
                SubstreamProtocol::new(upgrade, ()).with_timeout(self.shared.negotiation_timeout);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        Poll::Pending
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, OptionalProtocol, ReadyUpgrade<StreamProtocol>>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(opened) => {
                self.on_inbound_stream(opened.protocol)
            }
            ConnectionEvent::FullyNegotiatedOutbound(opened) => {
                self.on_outbound_stream(opened.protocol)
            }
            ConnectionEvent::DialUpgradeError(failed) => self.on_outbound_error(&failed.error),
            // Failed negotiations of inbound streams need no handling here.
            _ => {}
        }
    }
}
