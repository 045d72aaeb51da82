//! A peer that is reachable only through circuit relays: standard libp2p with its relay client.

use crate::nodes::TIMEOUT;
use futures::StreamExt;
use libp2p::{
    Swarm, Transport,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed, MemoryTransport},
        upgrade::Version,
    },
    dcutr, identify,
    identity::Keypair,
    multiaddr::Protocol,
    noise, quic, relay,
    request_response::{self, ProtocolSupport},
    swarm::{self, NetworkBehaviour, SwarmEvent, behaviour::toggle::Toggle, dial_opts::DialOpts},
    yamux,
};
use nsn_p2p::{Multiaddr, PeerId, Protocols, dht::Key};
use nsn_testnet::{
    self as testnet,
    stock::{keypair, protocol, streams},
    wire::{self, Bytes},
};
use std::time::Duration;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::task::AbortOnDropHandle;

/// Events of the peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PeerEvent {
    /// A relay has granted a reservation.
    Reserved(PeerId),
    /// The relay at this address has refused one.
    Refused,
    /// A connection was established.
    Connected { peer: PeerId, relayed: bool },
    /// A dial has failed.
    Failed,
    /// A peer has reported an observed address.
    Candidate,
    /// A node has read a provider record.
    RecordRead,
    /// A connection was closed.
    Closed { peer: PeerId, relayed: bool },
}

/// Commands for the peer.
enum PeerCommand {
    Dial(DialOpts),
    Listen(Multiaddr),
    Send(PeerId, Vec<u8>),
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    relay: relay::client::Behaviour,
    identify: identify::Behaviour,
    /// Implements the Kademlia wire format itself, because libp2p's Kademlia would dial all peers
    /// it learns of.
    records: request_response::Behaviour<Bytes>,
    punch: Toggle<dcutr::Behaviour>,
}

/// The peer; it runs until dropped.
pub(crate) struct Hidden {
    pub(crate) peer_id: PeerId,
    commands: mpsc::Sender<PeerCommand>,
    events: mpsc::Receiver<PeerEvent>,
    _task: AbortOnDropHandle<()>,
}

impl Hidden {
    /// Uses the in-process transport, without a listener.
    pub(crate) fn start(secret: u8) -> Self {
        let keypair = keypair(secret);
        let memory = MemoryTransport::new()
            .upgrade(Version::V1)
            .authenticate(noise::Config::new(&keypair).unwrap())
            .multiplex(yamux::Config::default())
            .boxed();
        Self::with(&keypair, memory, false)
    }

    /// Uses QUIC on loopback, with hole punching.
    pub(crate) fn punching(secret: u8) -> Self {
        let keypair = keypair(secret);
        let quic = quic::tokio::Transport::new(quic::Config::new(&keypair))
            .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)))
            .boxed();
        Self::with(&keypair, quic, true)
    }

    fn with(
        keypair: &Keypair,
        inner: Boxed<(PeerId, StreamMuxerBox)>,
        with_punching: bool,
    ) -> Self {
        let peer_id = keypair.public().to_peer_id();
        let (circuits, relay) = relay::client::new(peer_id);
        let transport = circuits
            .upgrade(Version::V1)
            .authenticate(noise::Config::new(keypair).unwrap())
            .multiplex(yamux::Config::default())
            .map(|(peer, muxer), _| (peer, StreamMuxerBox::new(muxer)))
            .or_transport(inner)
            .map(|either, _| either.into_inner())
            .boxed();
        let chain = Protocols::new(&testnet::GENESIS).chain().to_owned();
        let records = streams(Bytes::Whole, protocol("kad/1"), ProtocolSupport::Outbound, TIMEOUT);
        // Like a node behind a NAT, it advertises observed addresses.
        let identify =
            identify::Config::new(chain, keypair.public()).with_hide_listen_addrs(with_punching);
        let behaviour = Behaviour {
            relay,
            identify: identify::Behaviour::new(identify),
            records,
            punch: with_punching.then(|| dcutr::Behaviour::new(peer_id)).into(),
        };
        let settings = swarm::Config::with_tokio_executor()
            .with_idle_connection_timeout(Duration::from_secs(300));
        let mut swarm = Swarm::new(transport, behaviour, peer_id, settings);
        let (commands, mut command_receiver) = mpsc::channel(16);
        let (event_sender, events) = mpsc::channel(1024);
        let task = tokio::spawn(async move {
            loop {
                let event = tokio::select! {
                    event = swarm.select_next_some() => event,
                    Some(command) = command_receiver.recv() => {
                        run_command(&mut swarm, command);
                        continue;
                    }
                };
                if let Some(event) = peer_event(event) {
                    let _ = event_sender.send(event).await;
                }
            }
        });
        Self { peer_id, commands, events, _task: AbortOnDropHandle::new(task) }
    }

    /// The next event.
    pub(crate) async fn next(&mut self) -> PeerEvent {
        timeout(TIMEOUT, self.events.recv()).await.unwrap().unwrap()
    }

    /// Waits for this event.
    pub(crate) async fn until(&mut self, wanted: PeerEvent) {
        while self.next().await != wanted {}
    }

    async fn send_command(&self, command: PeerCommand) {
        self.commands.send(command).await.unwrap();
    }

    pub(crate) async fn listen(&self, at: Multiaddr) {
        self.send_command(PeerCommand::Listen(at)).await;
    }

    pub(crate) async fn dial(&self, at: Multiaddr) {
        self.send_command(PeerCommand::Dial(DialOpts::unknown_peer_id().address(at).build())).await;
    }

    /// Stores a provider record on a connected node: this peer provides `key`, at the addresses
    /// `addrs`.
    pub(crate) async fn provide(&mut self, key: Key, node: PeerId, addrs: &[Multiaddr]) {
        let record = wire::record(key.as_bytes(), self.peer_id, addrs);
        // The response to this request confirms that the record was read.
        let question = wire::providers_request(key.as_bytes());
        self.send_command(PeerCommand::Send(node, [record, question].concat())).await;
        self.until(PeerEvent::RecordRead).await;
    }

    /// Sends a directory request to a connected peer.
    pub(crate) async fn send_request(&self, to: PeerId, bytes: Vec<u8>) {
        self.send_command(PeerCommand::Send(to, bytes)).await;
    }

    /// Makes a reservation at a relay.
    pub(crate) async fn reserve(&mut self, relay: &Multiaddr) {
        self.listen(relay.clone().with(Protocol::P2pCircuit)).await;
        let Some(Protocol::P2p(peer)) = relay.iter().last() else { return };
        self.until(PeerEvent::Reserved(peer)).await;
    }

    /// The peer's circuit address at a relay.
    pub(crate) fn through(&self, relay: &Multiaddr) -> Multiaddr {
        relay.clone().with(Protocol::P2pCircuit).with(Protocol::P2p(self.peer_id))
    }
}

fn run_command(swarm: &mut Swarm<Behaviour>, command: PeerCommand) {
    match command {
        PeerCommand::Dial(opts) => swarm.dial(opts).unwrap(),
        PeerCommand::Listen(at) => {
            swarm.listen_on(at).unwrap();
        }
        PeerCommand::Send(to, bytes) => {
            swarm.behaviour_mut().records.send_request(&to, bytes);
        }
    }
}

fn peer_event(event: SwarmEvent<BehaviourEvent>) -> Option<PeerEvent> {
    Some(match event {
        SwarmEvent::Behaviour(BehaviourEvent::Relay(
            relay::client::Event::ReservationReqAccepted { relay_peer_id, .. },
        )) => PeerEvent::Reserved(relay_peer_id),
        SwarmEvent::Behaviour(BehaviourEvent::Records(request_response::Event::Message {
            ..
        })) => PeerEvent::RecordRead,
        SwarmEvent::ListenerClosed { .. } => PeerEvent::Refused,
        SwarmEvent::ConnectionEstablished { peer_id, endpoint, .. } => {
            PeerEvent::Connected { peer: peer_id, relayed: endpoint.is_relayed() }
        }
        SwarmEvent::ConnectionClosed { peer_id, endpoint, .. } => {
            PeerEvent::Closed { peer: peer_id, relayed: endpoint.is_relayed() }
        }
        SwarmEvent::OutgoingConnectionError { .. } => PeerEvent::Failed,
        SwarmEvent::NewExternalAddrCandidate { .. } => PeerEvent::Candidate,
        _ => return None,
    })
}
