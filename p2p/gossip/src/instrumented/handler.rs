//! The wrapper's handler of one connection.

use crate::{
    inner::{InboundProtocol, InnerEvent, InnerHandler},
    verify_once::{VerifiedFrames, VerifyOnce},
};
use asynchronous_codec::FramedRead;
use futures::{StreamExt, future::Either, stream::BoxStream};
use libp2p::swarm::{
    ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol,
    handler::{ConnectionEvent, FullyNegotiatedInbound, FullyNegotiatedOutbound},
};
use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep};

type OutboundProtocol = <InnerHandler as ConnectionHandler>::OutboundProtocol;
type InboundInfo = <InnerHandler as ConnectionHandler>::InboundOpenInfo;
type OutboundInfo = <InnerHandler as ConnectionHandler>::OutboundOpenInfo;

/// Number of streams in one direction after which gossipsub's handler is disabled.
const MAX_STREAMS: u32 = 5;

/// Intervals at which gossipsub's handler is polled: before its first outbound stream, and
/// afterwards, since that stream may have failed. The handler opens a stream when it is polled with
/// a message queued, but queueing does not wake it, so without this a connection that replaces
/// another one would carry no messages. A hundred fully connected nodes in one process poll 4,000
/// times a second.
const HANDLER_POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(5)];

/// A stream failure on a connection.
#[derive(Clone, Copy, Debug)]
pub enum StreamFailure {
    /// The peer has opened a further stream.
    Reopened,
    /// gossipsub's handler has been disabled.
    Disabled,
}

/// Events of a connection's handler: gossipsub's own, or a stream failure.
type Report = Either<InnerEvent, StreamFailure>;

/// A command to a connection's handler.
#[derive(Debug)]
pub enum HandlerCommand {
    /// One of gossipsub.
    Inner(<InnerHandler as ConnectionHandler>::FromBehaviour),
    /// Whether the connection stays open outside the meshes too.
    KeepAlive(bool),
}

/// gossipsub's handler of one connection, with stream counts. It reads the inbound stream in gossipsub's
/// place, see [`VerifyOnce`].
pub struct Handler {
    inner: InnerHandler,
    verified: VerifiedFrames,
    /// The events of the inbound stream; `None` for a frame that cannot be decoded.
    incoming: Option<BoxStream<'static, Option<InnerEvent>>>,
    is_kept: bool,
    inbound: u32,
    outbound: u32,
    /// At most one for each stream that is opened before the handler is disabled.
    failures: VecDeque<StreamFailure>,
    /// Wakes the handler at its poll intervals.
    poll_timer: Pin<Box<Sleep>>,
}

impl Handler {
    pub(super) fn new(inner: InnerHandler, verified: VerifiedFrames) -> Self {
        let poll_timer = Box::pin(sleep(HANDLER_POLL_INTERVALS[0]));
        Self {
            inner,
            verified,
            incoming: None,
            is_kept: false,
            inbound: 0,
            outbound: 0,
            failures: VecDeque::new(),
            poll_timer,
        }
    }

    fn is_disabled(&self) -> bool {
        matches!(self.inner, InnerHandler::Disabled(_)) || self.inbound >= MAX_STREAMS
    }

    /// The next event of the inbound stream. The stream is dropped at its end, and after an error.
    fn poll_incoming(&mut self, cx: &mut Context<'_>) -> Poll<InnerEvent> {
        let Some(incoming) = &mut self.incoming else { return Poll::Pending };
        let Some(event) = ready!(incoming.poll_next_unpin(cx)).flatten() else {
            self.incoming = None;
            return Poll::Pending;
        };
        Poll::Ready(event)
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = HandlerCommand;
    type ToBehaviour = Report;
    type InboundProtocol = InboundProtocol;
    type OutboundProtocol = OutboundProtocol;
    type InboundOpenInfo = InboundInfo;
    type OutboundOpenInfo = OutboundInfo;

    fn listen_protocol(&self) -> SubstreamProtocol<InboundProtocol, InboundInfo> {
        self.inner.listen_protocol()
    }

    fn connection_keep_alive(&self) -> bool {
        self.is_kept || self.inner.connection_keep_alive()
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<OutboundProtocol, OutboundInfo, Report>> {
        if let Some(failure) = self.failures.pop_front() {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(Either::Right(failure)));
        }
        while !self.is_disabled() && self.poll_timer.as_mut().poll(cx).is_ready() {
            let [first, later] = HANDLER_POLL_INTERVALS;
            let next = if self.outbound == 0 { first } else { later };
            self.poll_timer.as_mut().reset(Instant::now() + next);
        }
        if let Poll::Ready(event) = self.inner.poll(cx) {
            return Poll::Ready(event.map_custom(Either::Left));
        }
        self.poll_incoming(cx).map(Either::Left).map(ConnectionHandlerEvent::NotifyBehaviour)
    }

    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Option<Report>> {
        self.inner.poll_close(cx).map(|event| event.map(Either::Left))
    }

    fn on_behaviour_event(&mut self, command: HandlerCommand) {
        match command {
            HandlerCommand::Inner(event) => self.inner.on_behaviour_event(event),
            HandlerCommand::KeepAlive(is_kept) => self.is_kept = is_kept,
        }
    }

    fn on_connection_event(
        &mut self,
        mut event: ConnectionEvent<
            '_,
            InboundProtocol,
            OutboundProtocol,
            InboundInfo,
            OutboundInfo,
        >,
    ) {
        // gossipsub's streams stay open as long as the connection, so they must not keep it alive.
        // Mesh membership does, through the inner handler.
        match &mut event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: Either::Left((stream, _)),
                ..
            })
            | ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound {
                protocol: (stream, _),
                ..
            }) => stream.ignore_for_keep_alive(),
            _ => {}
        }
        let was_disabled = self.is_disabled();
        if event.is_inbound() {
            self.inbound += 1;
            if self.inbound > 1 && !was_disabled {
                self.failures.push_back(StreamFailure::Reopened);
            }
        }
        self.outbound += u32::from(event.is_outbound());
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: Either::Left((stream, kind)),
                ..
            }) => {
                let parts = stream.into_parts();
                let decoder = VerifyOnce { decoder: parts.codec, verified: self.verified.clone() };
                let frames = FramedRead::new(parts.io, decoder).map(Result::ok);
                // gossipsub takes a peer into a mesh only if it knows its version.
                let version = futures::stream::iter([Some(InnerEvent::PeerKind(kind))]);
                self.incoming = Some(version.chain(frames).boxed());
            }
            event => self.inner.on_connection_event(event),
        }
        if self.is_disabled() {
            self.incoming = None;
        }
        // The handler is also disabled, correctly, if the peer does not support the protocol; that
        // happens at the first stream.
        let limit_reached = self.inbound >= MAX_STREAMS || self.outbound >= MAX_STREAMS;
        if self.is_disabled() && !was_disabled && limit_reached {
            self.failures.push_back(StreamFailure::Disabled);
        }
    }
}
