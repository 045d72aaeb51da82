//! A peer that implements a protocol itself: it sends any bytes, and gives any response.

use futures::StreamExt;
use libp2p::{
    StreamProtocol, Swarm,
    gossipsub::{self, IdentTopic, MessageAuthenticity},
    identify,
    identity::Keypair,
    relay::{HOP_PROTOCOL_NAME, STOP_PROTOCOL_NAME},
    request_response::{self, Event, Message, ProtocolSupport},
    swarm::{NetworkBehaviour, SwarmEvent, behaviour::toggle::Toggle},
};
use nsn_p2p::{Multiaddr, PeerId, Protocols, gossip::Envelope};
use nsn_testnet::{
    self as testnet,
    stock::{keypair, listen, protocol, streams, swarm},
    wire::{Bytes, providers_request, publication, record},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// A gossip message under construction, with the fields of gossipsub's protobuf `Message`.
#[derive(Clone)]
pub(crate) struct Forged {
    pub(crate) author: PeerId,
    pub(crate) topic: &'static str,
    /// Bytes of the sequence number; a valid one has eight.
    pub(crate) number: Vec<u8>,
    pub(crate) data: Vec<u8>,
}

impl Forged {
    /// A valid message with this sequence number.
    pub(crate) fn new(
        author: &Keypair,
        topic: &'static str,
        number: u64,
        envelope: &Envelope,
    ) -> Self {
        let chain = Protocols::new(&testnet::GENESIS);
        let data = envelope.sign(&chain, topic, author).unwrap();
        Self {
            author: author.public().to_peer_id(),
            topic,
            number: number.to_be_bytes().to_vec(),
            data,
        }
    }

    /// An RPC that contains the message.
    pub(crate) fn rpc(&self) -> Vec<u8> {
        publication(&self.author.to_bytes(), &self.data, &self.number, self.topic)
    }
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    identify: Toggle<identify::Behaviour>,
    gossip: Toggle<gossipsub::Behaviour>,
    streams: request_response::Behaviour<Bytes>,
}

impl Behaviour {
    /// Supports only this protocol. `timeout` is that of a stream, in seconds.
    fn new(codec: Bytes, name: StreamProtocol, support: ProtocolSupport, timeout: u64) -> Self {
        let streams = streams(codec, name, support, Duration::from_secs(timeout));
        Self { identify: None.into(), gossip: None.into(), streams }
    }
}

enum Command {
    Write(PeerId, Vec<u8>),
    Publish(&'static str, Vec<u8>),
}

/// The peer; it runs until dropped.
pub(crate) struct Raw {
    pub(crate) peer_id: PeerId,
    pub(crate) addr: Multiaddr,
    /// The node that it has dialled.
    node: Option<PeerId>,
    commands: mpsc::Sender<Command>,
    responses: mpsc::UnboundedReceiver<Vec<u8>>,
    request_count: Arc<AtomicUsize>,
    _task: AbortOnDropHandle<()>,
}

impl Raw {
    /// A peer whose gossip the test writes. Inbound gossip is not answered.
    pub(crate) async fn start(keypair: &Keypair) -> Self {
        Self::start_at(keypair, "/memory/0").await
    }

    /// Like [`Self::start`]; it listens on this address.
    pub(crate) async fn start_at(keypair: &Keypair, at: &str) -> Self {
        let behaviour =
            Behaviour::new(Bytes::Whole, protocol("control/1.1.0"), ProtocolSupport::Full, 300);
        Self::spawn(swarm(keypair, behaviour), at, |_| Some(Vec::new())).await
    }

    /// A peer with libp2p's gossipsub, which answers each service record request with `record`.
    pub(crate) async fn stranger(secret: u8, record: Vec<u8>) -> Self {
        let config = gossipsub::ConfigBuilder::default()
            .protocol_id_prefix(Protocols::new(&testnet::GENESIS).control())
            .max_transmit_size(1 << 20)
            .flood_publish(true)
            .build()
            .unwrap();
        let author = MessageAuthenticity::Signed(keypair(secret));
        let mut gossip = gossipsub::Behaviour::new(author, config).unwrap();
        for topic in ["/nsn/tasks/1.0.0", "/nsn/bft/1.0.0"] {
            gossip.subscribe(&IdentTopic::new(topic)).unwrap();
        }
        let mut behaviour =
            Behaviour::new(Bytes::Whole, protocol("services/1"), ProtocolSupport::Full, 10);
        behaviour.gossip = Some(gossip).into();
        let swarm = swarm(&keypair(secret), behaviour);
        Self::spawn(swarm, "/memory/0", move |_| Some(record.clone())).await
    }

    /// A directory server that answers each request with the result of `respond`; `None` sends no
    /// response.
    pub(crate) async fn server(
        secret: u8,
        respond: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + 'static,
    ) -> Self {
        Self::serve(secret, Bytes::Framed, protocol("kad/1"), respond).await
    }

    /// A peer that accepts streams of this protocol and never responds. A request ends when the
    /// sender closes its side, which a client that waits for a response does not do.
    pub(crate) async fn silent(secret: u8, name: StreamProtocol) -> Self {
        Self::serve(secret, Bytes::Whole, name, |_| Some(Vec::new())).await
    }

    async fn serve(
        secret: u8,
        codec: Bytes,
        name: StreamProtocol,
        respond: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + 'static,
    ) -> Self {
        let chain = Protocols::new(&testnet::GENESIS).chain().to_owned();
        let identify = identify::Config::new(chain, keypair(secret).public());
        let mut behaviour = Behaviour::new(codec, name, ProtocolSupport::Inbound, 60);
        behaviour.identify = Some(identify::Behaviour::new(identify)).into();
        Self::spawn(swarm(&keypair(secret), behaviour), "/memory/0", respond).await
    }

    /// A directory client of the node at this address.
    pub(crate) async fn connect(secret: u8, node: Multiaddr) -> Self {
        Self::connect_with(protocol("kad/1"), secret, node).await
    }

    /// Like [`Self::connect`], with another protocol than the directory's.
    pub(crate) async fn connect_with(name: StreamProtocol, secret: u8, node: Multiaddr) -> Self {
        let behaviour = Behaviour::new(Bytes::Whole, name, ProtocolSupport::Outbound, 30);
        Self::dial(swarm(&keypair(secret), behaviour), node, |_| None).await
    }

    /// A peer with a reservation at a relay. It sends `response` to the relay whenever another peer
    /// requests a circuit to it.
    pub(crate) async fn refusing(secret: u8, relay: &Multiaddr, response: &'static [u8]) -> Self {
        let protocols = [
            (HOP_PROTOCOL_NAME, ProtocolSupport::Outbound),
            (STOP_PROTOCOL_NAME, ProtocolSupport::Inbound),
        ];
        let streams =
            request_response::Behaviour::with_codec(Bytes::Framed, protocols, Default::default());
        let behaviour = Behaviour { identify: None.into(), gossip: None.into(), streams };
        let swarm = swarm(&keypair(secret), behaviour);
        let mut peer = Self::dial(swarm, relay.clone(), move |_| Some(response.to_vec())).await;
        // A message of two bytes with type RESERVE.
        peer.ask(vec![2, 0x08, 0]).await;
        peer
    }

    async fn dial(
        mut swarm: Swarm<Behaviour>,
        node: Multiaddr,
        respond: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + 'static,
    ) -> Self {
        swarm.dial(node).unwrap();
        let dialled = loop {
            match swarm.select_next_some().await {
                SwarmEvent::ConnectionEstablished { .. } => break Ok(()),
                SwarmEvent::OutgoingConnectionError { error, .. } => break Err(error),
                _ => {}
            }
        };
        dialled.unwrap();
        Self::spawn(swarm, "/memory/0", respond).await
    }

    async fn spawn(
        mut swarm: Swarm<Behaviour>,
        at: &str,
        respond: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + 'static,
    ) -> Self {
        let (peer_id, node) = (*swarm.local_peer_id(), swarm.connected_peers().next().copied());
        let addr = listen(&mut swarm, at).await;
        let (commands, mut inbox) = mpsc::channel(8);
        let (outbox, responses) = mpsc::unbounded_channel();
        let request_count = Arc::new(AtomicUsize::new(0));
        let counter = request_count.clone();
        let _task = AbortOnDropHandle::new(tokio::spawn(async move {
            // The dialling side may know of the connection earlier than this side.
            let mut was_connected = node.is_some();
            // Requests without a response; their streams stay open.
            let mut unanswered = Vec::new();
            loop {
                let event = tokio::select! {
                    event = swarm.select_next_some() => event,
                    Some(command) = inbox.recv(), if was_connected => {
                        run_command(swarm.behaviour_mut(), command);
                        continue;
                    }
                };
                was_connected |= matches!(event, SwarmEvent::ConnectionEstablished { .. });
                let SwarmEvent::Behaviour(BehaviourEvent::Streams(event)) = event else { continue };
                match event {
                    Event::Message {
                        message: Message::Request { request, channel, .. }, ..
                    } => {
                        counter.fetch_add(1, Ordering::Relaxed);
                        match respond(&request) {
                            Some(bytes) => {
                                _ = swarm.behaviour_mut().streams.send_response(channel, bytes)
                            }
                            None => unanswered.push(channel),
                        }
                    }
                    Event::Message { message: Message::Response { response, .. }, .. } => {
                        _ = outbox.send(response)
                    }
                    Event::OutboundFailure { .. } => _ = outbox.send(Vec::new()),
                    _ => {}
                }
            }
        }));
        Self { peer_id, addr, node, commands, responses, request_count, _task }
    }

    /// Opens a stream to the peer and writes the bytes.
    pub(crate) async fn write(&self, peer: PeerId, bytes: Vec<u8>) {
        self.commands.send(Command::Write(peer, bytes)).await.unwrap();
    }

    /// Like [`Self::write`]; waits until the peer has ended the stream. Returns the response, which
    /// is empty if the stream breaks.
    pub(crate) async fn request(&mut self, peer: PeerId, bytes: Vec<u8>) -> Vec<u8> {
        self.write(peer, bytes).await;
        self.responses.recv().await.unwrap()
    }

    /// Like [`Self::request`], to the node that it has dialled.
    pub(crate) async fn ask(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        self.request(self.node.unwrap(), bytes).await
    }

    /// Sends all messages on one stream, followed by a request for `key`. Its response, which is
    /// returned, confirms that all messages were read.
    pub(crate) async fn send_records(&mut self, messages: &[Vec<u8>], key: &[u8]) -> Vec<u8> {
        let answer = self.ask([messages.concat(), providers_request(key)].concat()).await;
        assert!(!answer.is_empty(), "the stream broke");
        answer
    }

    /// Stores records for these keys with this peer as provider, and with an address, because
    /// libp2p's Kademlia returns no provider without one.
    pub(crate) async fn provide(&mut self, keys: impl IntoIterator<Item = [u8; 32]>) {
        let (own, at) = (self.peer_id, ["/memory/7".parse().unwrap()]);
        let records: Vec<_> = keys.into_iter().map(|key| record(&key, own, &at)).collect();
        for batch in records.chunks(100) {
            self.send_records(batch, &[0; 32]).await;
        }
    }

    /// Lets a stranger publish raw bytes, with gossipsub's own signature, which is not checked.
    pub(crate) async fn publish(&self, topic: &'static str, data: Vec<u8>) {
        self.commands.send(Command::Publish(topic, data)).await.unwrap();
    }

    /// Number of requests received.
    pub(crate) fn request_count(&self) -> usize {
        self.request_count.load(Ordering::Relaxed)
    }
}

fn run_command(behaviour: &mut Behaviour, command: Command) {
    match command {
        Command::Write(peer, bytes) => _ = behaviour.streams.send_request(&peer, bytes),
        Command::Publish(topic, data) => {
            behaviour.gossip.as_mut().unwrap().publish(IdentTopic::new(topic), data).unwrap();
        }
    }
}
