//! The streams of the pull protocol. It moves frames, and knows nothing of their meaning.
//!
//! A node writes to two streams of its own, one for data and one for all else, and reads those that the peer opens.
//! They are opened with the first frame, so a connection for a lookup has none.

use super::frame::Frame;
use crate::{Multiaddr, PeerId, Protocols};
use futures::{
    AsyncWriteExt, FutureExt, StreamExt,
    channel::mpsc,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesUnordered, SelectAll},
};
use libp2p::{
    Stream, StreamProtocol,
    core::{Endpoint, transport::PortUse, upgrade::ReadyUpgrade},
    swarm::{
        ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
        NetworkBehaviour, NotifyHandler, SubstreamProtocol, ToSwarm, handler::ConnectionEvent,
    },
};
use std::{
    collections::{HashMap, VecDeque},
    io,
    task::{Context, Poll},
    time::{Duration, Instant},
};

/// Frames that wait for the stream for data, and for the other. Pieces take 2 MiB at most; messages are shared with
/// the log.
const DATA_QUEUE: usize = 2 * super::window::MAX_REQUESTS;
const CONTROL_QUEUE: usize = 2048;

/// Maximum number of streams that a peer may have open on a connection. Each buffers one frame.
const MAX_INBOUND: usize = 4;

/// Bytes up to which waiting frames are written together.
const BATCH_BYTES: usize = 8 << 10;

/// Time for which a request or its answer keeps a connection open. It ends at the next ping, which polls the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// What has happened on a connection.
#[derive(Debug)]
pub(crate) enum Report {
    Frame(Frame),
    /// A frame that this node cannot decode.
    Unknown,
    /// Frames may have been lost, in either direction.
    Broken,
}

/// An event of a connection's handler.
#[derive(Debug)]
pub struct HandlerEvent(Report);

/// An event of the behaviour.
#[derive(Debug)]
pub struct PullEvent {
    pub(crate) peer: PeerId,
    pub(crate) report: Report,
}

/// The frames for one stream.
#[derive(Debug)]
pub struct Queue(mpsc::Receiver<Frame>);

struct Senders {
    control: mpsc::Sender<Frame>,
    data: mpsc::Sender<Frame>,
}

#[derive(Default)]
struct Peer {
    /// Oldest first.
    connections: Vec<ConnectionId>,
    senders: Option<Senders>,
}

/// The behaviour of the pull protocol.
pub struct PullBehaviour {
    protocol: StreamProtocol,
    peers: HashMap<PeerId, Peer>,
    /// The swarm takes all of them before it delivers another event.
    events: VecDeque<ToSwarm<PullEvent, Queue>>,
}

impl PullBehaviour {
    /// Creates the behaviour for a chain.
    pub fn new(protocols: &Protocols) -> Self {
        Self { protocol: protocols.pull(), peers: HashMap::new(), events: VecDeque::new() }
    }

    /// Queues a frame. Returns false if the peer is not connected, or its queue is full.
    pub(crate) fn send(&mut self, peer_id: PeerId, frame: Frame) -> bool {
        let Some(peer) = self.peers.get_mut(&peer_id) else { return false };
        // An older connection may be one to a process that has ended.
        let Some(&newest) = peer.connections.last() else { return false };

        peer.senders.take_if(|it| it.control.is_closed() || it.data.is_closed());
        let senders = peer.senders.get_or_insert_with(|| {
            let [control, data] = [CONTROL_QUEUE, DATA_QUEUE].map(|capacity| {
                let (sender, frames) = mpsc::channel(capacity);
                let handler = NotifyHandler::One(newest);
                self.events.push_back(ToSwarm::NotifyHandler {
                    peer_id,
                    handler,
                    event: Queue(frames),
                });
                sender
            });
            Senders { control, data }
        });
        let sender = if frame.is_data() { &mut senders.data } else { &mut senders.control };
        sender.try_send(frame).is_ok()
    }

    fn report(&mut self, peer: PeerId, report: Report) {
        self.events.push_back(ToSwarm::GenerateEvent(PullEvent { peer, report }));
    }
}

impl NetworkBehaviour for PullBehaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = PullEvent;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(Handler::new(self.protocol.clone()))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(Handler::new(self.protocol.clone()))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(opened) => {
                self.peers
                    .entry(opened.peer_id)
                    .or_default()
                    .connections
                    .push(opened.connection_id);
            }
            FromSwarm::ConnectionClosed(closed) if closed.remaining_established == 0 => {
                self.peers.remove(&closed.peer_id);
            }
            FromSwarm::ConnectionClosed(closed) => {
                if let Some(peer) = self.peers.get_mut(&closed.peer_id) {
                    peer.connections.retain(|id| *id != closed.connection_id);
                }
                self.report(closed.peer_id, Report::Broken);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, _: ConnectionId, event: HandlerEvent) {
        self.report(peer, event.0);
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<PullEvent, Queue>> {
        self.events.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}

async fn write(mut stream: Stream, Queue(mut frames): Queue) -> io::Result<()> {
    while let Some(first) = frames.next().await {
        let mut batch = Vec::new();
        first.write_to(&mut batch);
        while batch.len() < BATCH_BYTES
            && let Ok(frame) = frames.try_recv()
        {
            frame.write_to(&mut batch);
        }
        stream.write_all(&batch).await?;
        stream.flush().await?;
    }
    stream.close().await
}

fn read(stream: Stream) -> BoxStream<'static, Report> {
    let next = |stream: Option<Stream>| async {
        let mut stream = stream?;
        match Frame::read_from(&mut stream).await {
            Ok(frame) => Some((frame.map_or(Report::Unknown, Report::Frame), Some(stream))),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(_) => Some((Report::Broken, None)),
        }
    };
    stream::unfold(Some(stream), next).boxed()
}

/// The streams of one connection.
pub struct Handler {
    protocol: StreamProtocol,
    /// Queues whose stream is not requested from the swarm yet.
    unopened: Vec<Queue>,
    writers: FuturesUnordered<BoxFuture<'static, io::Result<()>>>,
    readers: SelectAll<BoxStream<'static, Report>>,
    has_failed: bool,
    last_transfer_at: Option<Instant>,
}

impl Handler {
    fn new(protocol: StreamProtocol) -> Self {
        Self {
            protocol,
            unopened: Vec::new(),
            writers: FuturesUnordered::new(),
            readers: SelectAll::new(),
            has_failed: false,
            last_transfer_at: None,
        }
    }
}

type Upgrade = ReadyUpgrade<StreamProtocol>;

impl ConnectionHandler for Handler {
    type FromBehaviour = Queue;
    type ToBehaviour = HandlerEvent;
    type InboundProtocol = Upgrade;
    type OutboundProtocol = Upgrade;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Queue;

    fn listen_protocol(&self) -> SubstreamProtocol<Upgrade> {
        SubstreamProtocol::new(ReadyUpgrade::new(self.protocol.clone()), ())
    }

    fn connection_keep_alive(&self) -> bool {
        self.last_transfer_at.is_some_and(|at| at.elapsed() < KEEP_ALIVE)
    }

    fn on_behaviour_event(&mut self, queue: Queue) {
        self.unopened.push(queue);
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Upgrade, Queue, HandlerEvent>> {
        if let Some(queue) = self.unopened.pop() {
            let protocol = SubstreamProtocol::new(ReadyUpgrade::new(self.protocol.clone()), queue);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }

        while let Poll::Ready(Some(result)) = self.writers.poll_next_unpin(cx) {
            self.has_failed |= result.is_err();
        }
        if std::mem::take(&mut self.has_failed) {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(HandlerEvent(
                Report::Broken,
            )));
        }

        let Poll::Ready(Some(report)) = self.readers.poll_next_unpin(cx) else {
            return Poll::Pending;
        };
        if matches!(report, Report::Frame(Frame::Request(_) | Frame::Piece { .. })) {
            self.last_transfer_at = Some(Instant::now());
        }
        Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(HandlerEvent(report)))
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, Upgrade, Upgrade, (), Queue>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(mut opened)
                if self.readers.len() < MAX_INBOUND =>
            {
                opened.protocol.ignore_for_keep_alive();
                self.readers.push(read(opened.protocol));
            }
            ConnectionEvent::FullyNegotiatedOutbound(mut opened) => {
                opened.protocol.ignore_for_keep_alive();
                self.writers.push(write(opened.protocol, opened.info).boxed());
            }
            ConnectionEvent::DialUpgradeError(_) => self.has_failed = true,
            _ => {}
        }
    }
}
