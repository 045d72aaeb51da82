//! Connection handler of the AutoNAT v2 client. It sends requests on outbound connections and
//! accepts dial-backs on inbound ones.

use super::wire;
use crate::{Multiaddr, optional_protocol::OptionalProtocol};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use libp2p::{
    Stream, StreamProtocol,
    core::upgrade::ReadyUpgrade,
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol,
        handler::{ConnectionEvent, ProtocolsChange},
    },
};
use std::{
    collections::VecDeque,
    io,
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::timeout;

/// Maximum number of concurrent dial-backs per connection. A server opens one.
const MAX_DIAL_BACKS: usize = 2;

/// Command from the behaviour.
#[derive(Debug)]
pub enum HandlerCommand {
    /// Request a dial-back to this address with this nonce.
    RequestDialBack { addr: Multiaddr, nonce: u64 },
    /// The received nonce is valid.
    Accept { nonce: u64 },
}

/// Event for the behaviour.
#[derive(Debug)]
pub enum HandlerEvent {
    /// Whether the peer offers dial-backs.
    ServerSupport(bool),
    /// A dial-back with this nonce has arrived.
    DialBackReceived { nonce: u64 },
    /// The request has ended. `reached` is the server's result, or `None` if there is none.
    Ended { nonce: u64, reached: Option<bool> },
}

enum StreamResult {
    RequestEnded { nonce: u64, reached: Option<bool> },
    NonceRead(Option<(u64, Stream)>),
    Accepted,
}

/// The handler. Takes 300 bytes per pending request and dial-back, and 4 KiB while sending data.
pub struct Handler {
    /// Whether the peer opened the connection.
    inbound: bool,
    limit: Duration,
    requests: VecDeque<(Multiaddr, u64)>,
    /// Requests whose stream is being negotiated.
    negotiating: VecDeque<(Multiaddr, u64)>,
    exchanges: FuturesUnordered<BoxFuture<'static, StreamResult>>,
    pending_reads: usize,
    /// Dial-backs whose nonce the behaviour is checking.
    unverified: Vec<(u64, Stream)>,
    events: VecDeque<HandlerEvent>,
}

impl Handler {
    pub(super) fn new(inbound: bool, limit: Duration) -> Self {
        Self {
            inbound,
            limit,
            requests: VecDeque::new(),
            negotiating: VecDeque::new(),
            exchanges: FuturesUnordered::new(),
            pending_reads: 0,
            unverified: Vec::new(),
            events: VecDeque::new(),
        }
    }

    fn start_exchange(&mut self, exchange: impl Future<Output = StreamResult> + Send + 'static) {
        self.exchanges.push(exchange.boxed());
    }

    fn send_request(&mut self, mut stream: Stream) {
        let Some((addr, nonce)) = self.negotiating.pop_front() else { return };
        let limit = self.limit;
        self.start_exchange(async move {
            let response = timeout(limit, wire::request_dial_back(&mut stream, &addr, nonce)).await;
            StreamResult::RequestEnded { nonce, reached: response.ok().and_then(io::Result::ok) }
        });
    }

    fn read(&mut self, mut stream: Stream) {
        if self.pending_reads + self.unverified.len() >= MAX_DIAL_BACKS {
            return;
        }
        self.pending_reads += 1;
        let limit = self.limit;
        self.start_exchange(async move {
            let read = timeout(limit, wire::read_dial_back(&mut stream)).await;
            StreamResult::NonceRead(read.ok().and_then(io::Result::ok).map(|nonce| (nonce, stream)))
        });
    }

    fn accept(&mut self, nonce: u64) {
        let Some(index) = self.unverified.iter().position(|(known, _)| *known == nonce) else {
            return;
        };
        let (_, mut stream) = self.unverified.swap_remove(index);
        let limit = self.limit;
        self.start_exchange(async move {
            // If this fails, the server detects it by itself.
            let _ = timeout(limit, wire::accept_dial_back(&mut stream)).await;
            StreamResult::Accepted
        });
    }
}

type Event = ConnectionHandlerEvent<ReadyUpgrade<StreamProtocol>, (), HandlerEvent>;

impl ConnectionHandler for Handler {
    type FromBehaviour = HandlerCommand;
    type ToBehaviour = HandlerEvent;
    type InboundProtocol = OptionalProtocol;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<OptionalProtocol> {
        // A dial-back on an outbound connection would prove nothing.
        let accepted = self.inbound.then_some(wire::DIAL_BACK);
        SubstreamProtocol::new(OptionalProtocol(accepted), ())
    }

    fn connection_keep_alive(&self) -> bool {
        !self.requests.is_empty() || !self.negotiating.is_empty() || !self.exchanges.is_empty()
    }

    fn on_behaviour_event(&mut self, command: HandlerCommand) {
        match command {
            HandlerCommand::RequestDialBack { addr, nonce } => {
                self.requests.push_back((addr, nonce))
            }
            HandlerCommand::Accept { nonce } => self.accept(nonce),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(event));
            }
            if let Some(request) = self.requests.pop_front() {
                self.negotiating.push_back(request);
                let protocol = SubstreamProtocol::new(ReadyUpgrade::new(wire::DIAL_REQUEST), ())
                    .with_timeout(self.limit);
                return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
            }
            match self.exchanges.poll_next_unpin(cx) {
                Poll::Ready(Some(StreamResult::RequestEnded { nonce, reached })) => {
                    self.events.push_back(HandlerEvent::Ended { nonce, reached });
                }
                Poll::Ready(Some(StreamResult::NonceRead(read))) => {
                    self.pending_reads = self.pending_reads.saturating_sub(1);
                    if let Some((nonce, stream)) = read {
                        self.unverified.push((nonce, stream));
                        self.events.push_back(HandlerEvent::DialBackReceived { nonce });
                    }
                }
                Poll::Ready(Some(StreamResult::Accepted)) => {}
                Poll::Ready(None) | Poll::Pending => {
                    return Poll::Pending;
                }
            }
        }
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, OptionalProtocol, ReadyUpgrade<StreamProtocol>>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(opened) => self.read(opened.protocol),
            ConnectionEvent::FullyNegotiatedOutbound(opened) => self.send_request(opened.protocol),
            ConnectionEvent::DialUpgradeError(_) => {
                if let Some((_, nonce)) = self.negotiating.pop_front() {
                    self.events.push_back(HandlerEvent::Ended { nonce, reached: None });
                }
            }
            ConnectionEvent::RemoteProtocolsChange(ProtocolsChange::Added(mut protocols)) => {
                if !self.inbound && protocols.any(|protocol| *protocol == wire::DIAL_REQUEST) {
                    self.events.push_back(HandlerEvent::ServerSupport(true));
                }
            }
            ConnectionEvent::RemoteProtocolsChange(ProtocolsChange::Removed(mut protocols)) => {
                if !self.inbound && protocols.any(|protocol| *protocol == wire::DIAL_REQUEST) {
                    self.events.push_back(HandlerEvent::ServerSupport(false));
                }
            }
            _ => {}
        }
    }
}
