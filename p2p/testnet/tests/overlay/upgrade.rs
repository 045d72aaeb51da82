//! Details of libp2p's behaviour on which the overlay relies, and which no documentation promises.
//!
//! If one of these tests fails after an upgrade of libp2p, its message names the file to change.
//! The test of kad's own queries needs private types and is in `dht/server.rs`. To be checked by
//! hand: if libp2p can bound the receive window of Yamux, `transport/yamux.rs` can go.

use crate::{
    hidden::{Hidden, PeerEvent},
    lookups::key,
    nat::{DIAL_REQUEST, DIALLED, dial_request, status},
    nodes::{identity, poll_until, start, stop_all},
    promises::offer,
    raw::Raw,
};
use futures::{StreamExt, future::join};
use libp2p::{
    Swarm, Transport,
    core::{
        Endpoint,
        muxing::StreamMuxerBox,
        transport::{DialOpts, ListenerId, PortUse, TransportError, TransportEvent},
    },
    gossipsub::{self, IdentTopic, MessageAuthenticity, PeerScoreParams, PeerScoreThresholds},
    kad::{self, store::MemoryStore},
    multiaddr::Protocol,
    swarm::{
        self, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, SwarmEvent, THandler,
        THandlerInEvent, THandlerOutEvent, ToSwarm,
    },
};
use nsn_p2p::{Multiaddr, PeerId, Protocols, nat::ReservationMode, peers::ServiceError};
use nsn_testnet::{
    self as testnet,
    stock::{keypair, listen, protocol, run_until, swarm},
    wire::{GET_VALUE, contains_bytes, field, framed, kad_message, record},
};
use std::{
    future::Pending,
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Timeout of each step, in case libp2p no longer completes it.
const LIMIT: Duration = Duration::from_secs(10);

/// Duration for which an event must not happen.
const QUIET: Duration = Duration::from_secs(1);

const TOPIC: &str = "/nsn/tasks/1.0.0";

type Kad = kad::Behaviour<MemoryStore>;
type Gossipsub = Swarm<gossipsub::Behaviour>;

/// Runs a swarm until the wanted event.
async fn until<B: NetworkBehaviour>(
    swarm: &mut Swarm<B>,
    wanted: fn(&SwarmEvent<B::ToSwarm>) -> bool,
) {
    let event = async { while !wanted(&swarm.select_next_some().await) {} };
    timeout(LIMIT, event).await.unwrap();
}

// Kademlia.

/// A Kademlia server with libp2p's own record store.
pub(crate) fn kad_server(local: PeerId) -> Kad {
    let config = kad::Config::new(protocol("kad/1"));
    let mut kad = Kad::with_config(local, MemoryStore::new(local), config);
    kad.set_mode(Some(kad::Mode::Server));
    kad
}

#[tokio::test]
async fn kad_stores_a_batch_before_it_answers() {
    let node = start(1, vec![], |_| {});
    let mut peer = Raw::connect(2, node.address().await.unwrap()).await;
    let mut messages: Vec<_> =
        (0..400).map(|n| record(key(n).as_bytes(), peer.peer_id, &[])).collect();
    // Asks whether the node stores the last record, as `dht/client/exchange.rs` does.
    let provider = identity(2).key();
    let name = [*key(399).as_bytes(), provider].concat();
    messages.push(kad_message(GET_VALUE, &[field(2, &name)]));
    let answer = timeout(LIMIT, peer.ask(messages.concat())).await.unwrap_or_default();
    assert!(
        contains_bytes(&answer, &name),
        "kad no longer reads 400 records from one stream and stores them before it answers: change \
         how p2p/kad/src/client/exchange.rs sends and confirms a batch",
    );
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn kad_omits_asker_and_providers_without_address() {
    let keypair = keypair(1);
    let mut server = swarm(&keypair, kad_server(keypair.public().to_peer_id()));
    let address = listen(&mut server, "/memory/0").await;
    let answers = async {
        let mut provider = Raw::connect(2, address.clone()).await;
        let mut other = Raw::connect(3, address).await;
        let id = provider.peer_id;
        let with_address = record(&[1; 32], id, &["/memory/7".parse().unwrap()]);
        let records = [with_address, record(&[2; 32], id, &[])];
        let answers = [
            provider.send_records(&records, &[1; 32]).await,
            other.send_records(&[], &[1; 32]).await,
            other.send_records(&[], &[2; 32]).await,
        ];
        answers.map(|answer| contains_bytes(&answer, &id.to_bytes()))
    };
    let [to_itself, to_other, without_address] =
        timeout(LIMIT, run_until(&mut server, answers)).await.unwrap();
    assert!(to_other, "kad returns a provider with an address to another peer");
    assert!(
        !to_itself,
        "kad now returns the requesting peer as a provider: a node can read back its own records \
         by GET_PROVIDERS, and `Key::presence_name` in p2p/kad/src/key.rs can go",
    );
    assert!(
        !without_address,
        "kad now returns providers without an address: the substitute address in \
         `Store::providers`, p2p/kad/src/store/mod.rs, can go",
    );
}

// gossipsub.

/// A gossipsub peer on the control channel. It has no mesh, so that only the test causes traffic.
/// Its peer score is the negative square of the number of broken promises, and does not decay.
fn gossipsub_peer(secret: u8) -> Gossipsub {
    let keypair = keypair(secret);
    let config = gossipsub::ConfigBuilder::default()
        .protocol_id_prefix(Protocols::new(&testnet::GENESIS).control())
        .max_transmit_size(1 << 20)
        .heartbeat_initial_delay(Duration::from_millis(100))
        .heartbeat_interval(Duration::from_millis(100))
        .iwant_followup_time(Duration::from_millis(300))
        .mesh_outbound_min(0)
        .mesh_n_low(0)
        .mesh_n(0)
        .mesh_n_high(0)
        .build()
        .unwrap();
    let author = MessageAuthenticity::Signed(keypair.clone());
    let mut behaviour: gossipsub::Behaviour = gossipsub::Behaviour::new(author, config).unwrap();
    let scoring = PeerScoreParams {
        behaviour_penalty_weight: -1.0,
        decay_interval: Duration::from_secs(3600),
        ..PeerScoreParams::default()
    };
    behaviour.with_peer_score(scoring, PeerScoreThresholds::default()).unwrap();
    behaviour.subscribe(&IdentTopic::new(TOPIC)).unwrap();
    swarm(&keypair, behaviour)
}

fn is_subscription(event: &SwarmEvent<gossipsub::Event>) -> bool {
    matches!(event, SwarmEvent::Behaviour(gossipsub::Event::Subscribed { .. }))
}

fn is_message(event: &SwarmEvent<gossipsub::Event>) -> bool {
    matches!(event, SwarmEvent::Behaviour(gossipsub::Event::Message { .. }))
}

#[tokio::test]
async fn fifth_gossip_stream_disables_the_handler() {
    let (mut node, mut peer) = (gossipsub_peer(1), Raw::start(&keypair(2)).await);
    node.dial(peer.addr.clone()).unwrap();
    let local = *node.local_peer_id();
    let streams = async {
        for topic in b'a'..=b'f' {
            let subscription = [vec![0x08, 1], field(2, &[topic])].concat();
            peer.request(local, framed(&field(1, &subscription))).await;
        }
    };
    timeout(LIMIT, run_until(&mut node, streams)).await.unwrap();
    let subscriptions: usize = node.behaviour().all_peers().map(|(_, topics)| topics.len()).sum();
    assert_eq!(
        subscriptions, 4,
        "gossipsub no longer disables itself at the fifth stream, but reads this many of six: \
         adapt `MAX_STREAMS` in p2p/gossip/src/instrumented.rs",
    );
}

/// A peer, and another one before and after a restart, with a connection from each run. Only the
/// first run has received a subscription.
async fn peer_and_its_restarted_peer() -> [Gossipsub; 3] {
    let [mut node, mut first, mut second] = [1, 2, 2].map(gossipsub_peer);
    let address = listen(&mut node, "/memory/0").await;
    first.dial(address.clone()).unwrap();
    join(until(&mut node, is_subscription), until(&mut first, is_subscription)).await;
    second.dial(address).unwrap();
    run_until(&mut second, until(&mut node, is_subscription)).await;
    [node, first, second]
}

#[tokio::test]
async fn second_connection_gets_no_subscriptions() {
    let [mut node, mut first, mut second] = peer_and_its_restarted_peer().await;
    // Both connections take messages from the same queue.
    let to_first = run_until(&mut second, until(&mut first, is_subscription));
    let to_first = timeout(QUIET, run_until(&mut node, to_first)).await.is_ok();
    let to_second = second.behaviour().all_peers().any(|(_, topics)| !topics.is_empty());
    assert!(
        !to_first && !to_second,
        "gossipsub now sends its subscriptions on each connection (rust-libp2p#5097), and opens a \
         stream for them: the first of `HANDLER_POLL_INTERVALS` in \
         p2p/gossip/src/instrumented.rs can go",
    );
}

#[tokio::test]
async fn gossipsub_sleeps_without_an_outbound_stream() {
    let [mut node, first, mut second] = peer_and_its_restarted_peer().await;
    drop(first);
    until(&mut node, |event| matches!(event, SwarmEvent::ConnectionClosed { .. })).await;
    // Any later activity on the connection would wake the handler.
    run_until(&mut node, run_until(&mut second, sleep(Duration::from_millis(200)))).await;
    node.behaviour_mut().publish(IdentTopic::new(TOPIC), vec![1]).unwrap();
    let message = run_until(&mut node, until(&mut second, is_message));
    assert!(
        timeout(QUIET, message).await.is_err(),
        "gossipsub now opens a stream as soon as it has a message: `HANDLER_POLL_INTERVALS` in \
         p2p/gossip/src/instrumented.rs can go",
    );
    // The message was queued: it arrives once the peer sends anything.
    second.behaviour_mut().subscribe(&IdentTopic::new("another")).unwrap();
    run_until(&mut node, until(&mut second, is_message)).await;
}

fn score(node: &Gossipsub, peer: &Raw) -> f64 {
    node.behaviour().peer_score(&peer.peer_id).unwrap()
}

/// A gossipsub peer that has requested three messages, which the other peer had offered and did not
/// send.
async fn peer_with_broken_promises() -> (Gossipsub, Raw) {
    let (mut node, peer) = (gossipsub_peer(1), Raw::start(&keypair(2)).await);
    node.dial(peer.addr.clone()).unwrap();
    peer.write(*node.local_peer_id(), offer(0..3)).await;
    let penalty = async {
        while score(&node, &peer) == 0.0 {
            run_until(&mut node, sleep(Duration::from_millis(20))).await;
        }
    };
    // Without a penalty, the caller's assertion fails.
    let _ = timeout(LIMIT, penalty).await;
    (node, peer)
}

#[tokio::test]
async fn each_broken_promise_counts() {
    let (node, peer) = peer_with_broken_promises().await;
    assert_eq!(
        score(&node, &peer),
        -9.0,
        "gossipsub no longer counts each broken promise: adapt `behaviour_penalty_threshold` and \
         its weight in p2p/gossip/src/params.rs",
    );
}

#[tokio::test]
async fn disconnect_with_positive_score_erases_penalties() {
    let (mut node, peer) = peer_with_broken_promises().await;
    assert!(score(&node, &peer) < 0.0, "see `each_broken_promise_counts`");
    assert!(node.behaviour_mut().set_application_score(&peer.peer_id, 1e30));
    node.disconnect_peer_id(peer.peer_id).unwrap();
    until(&mut node, |event| matches!(event, SwarmEvent::ConnectionClosed { .. })).await;
    node.dial(peer.addr.clone()).unwrap();
    until(&mut node, |event| matches!(event, SwarmEvent::ConnectionEstablished { .. })).await;
    assert_eq!(
        score(&node, &peer),
        0.0,
        "gossipsub now keeps the score of a peer that disconnects with a positive one: \
         `FORGET_SCORE` in p2p/gossip/src/instrumented.rs has no effect, and faults count twice",
    );
}

// Swarm and connections.

/// Waits until these behaviours, which are wrapped in `PollOnWake`, have completed an exchange.
async fn exchange<T>(behaviours: &str, result: impl Future<Output = T>) -> T {
    let result = timeout(LIMIT, result).await;
    assert!(
        result.is_ok(),
        "{behaviours}: no exchange within {LIMIT:?}. If its handler relies on polls without a \
         wake, remove `PollOnWake` from this behaviour in p2p/src/behaviour.rs",
    );
    result.unwrap()
}

/// Covers all handlers of libp2p: `turn_rendezvous` has the same one as `services`. Those of
/// `autonat_client` and `dcutr` belong to this crate.
#[tokio::test]
async fn handlers_need_no_polls_without_a_wake() {
    let server = start(1, vec![], |_| {});
    let (address, peer) = (server.address().await.unwrap(), server.peer_id());
    let client = start(2, vec![address.clone()], |config| {
        config.nat.relay.client.enabled = ReservationMode::Always;
        config.nat.relay.client.retry = Duration::from_millis(200);
    });
    let (peers, shards) = (&client.overlay.peers, &client.overlay.shards);
    let identified = client.wait_for("the server", |c| c.routing_table == 1);
    exchange("identify", identified).await.unwrap();
    let subscribed = client.wait_for("its subscriptions", |c| c.fewest_listeners == 1);
    exchange("gossip_control, gossip_bulk", subscribed).await.unwrap();
    let pinged =
        async || peers.connected_peers().await.unwrap().iter().any(|it| it.ping_ms.is_some());
    exchange("ping", poll_until(10, pinged)).await;
    let providers = client.overlay.dht.find_providers(key(1), 1);
    assert_eq!(exchange("kad, kad_client", providers).await, Ok(vec![]));
    let services = exchange("services", peers.service_record(peer)).await;
    assert_eq!(services, Err(ServiceError::NotOffered));
    let _streams = server.overlay.shards.accept_streams();
    exchange("shards", shards.open(peer)).await.unwrap();
    let reserved = status(&client, "a reservation", |status| !status.reservations.is_empty());
    exchange("relay_server, relay_client", reserved).await;
    let dial_back = async {
        let mut peer = Raw::connect_with(DIAL_REQUEST, 3, address).await;
        peer.ask(dial_request(&"/memory/987654321987".parse().unwrap())).await
    };
    assert!(contains_bytes(&exchange("autonat_server", dial_back).await, &DIALLED));
    stop_all([client, server]).await;
}

/// A call by the swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    /// To the behaviour: a dial begins.
    BeginDial,
    /// To the transport: it dials an address.
    Dial,
    /// To the behaviour: an event of a connection.
    ConnectionEvent,
    /// To the behaviour: a poll, which returned no event.
    IdlePoll,
}

type Calls = Arc<Mutex<Vec<Call>>>;

/// A Kademlia server that records the swarm's calls.
struct RecordingBehaviour {
    kad: Kad,
    calls: Calls,
}

impl RecordingBehaviour {
    fn new(local: PeerId) -> (Self, Calls) {
        let calls = Calls::default();
        (Self { kad: kad_server(local), calls: calls.clone() }, calls)
    }

    fn record(&self, call: Call) {
        self.calls.lock().unwrap().push(call);
    }
}

impl NetworkBehaviour for RecordingBehaviour {
    type ConnectionHandler = THandler<Kad>;
    type ToSwarm = kad::Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.kad.handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: Option<PeerId>,
        _: &[Multiaddr],
        _: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        self.record(Call::BeginDial);
        Ok(Vec::new())
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.kad.handle_established_outbound_connection(id, peer, address, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        self.kad.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        self.record(Call::ConnectionEvent);
        self.kad.on_connection_handler_event(peer, id, event);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<kad::Event, THandlerInEvent<Self>>> {
        let polled = self.kad.poll(cx);
        if polled.is_pending() {
            self.record(Call::IdlePoll);
        }
        polled
    }
}

#[tokio::test]
async fn behaviour_is_drained_before_each_connection_event() {
    let keypair = keypair(1);
    let (behaviour, calls) = RecordingBehaviour::new(keypair.public().to_peer_id());
    let mut server = swarm(&keypair, behaviour);
    let address = listen(&mut server, "/memory/0").await;
    let records = async {
        let mut peer = Raw::connect(2, address).await;
        peer.provide((0..400).map(|n| *key(n).as_bytes())).await;
    };
    timeout(LIMIT, run_until(&mut server, records)).await.unwrap();
    let calls = calls.lock().unwrap();
    assert!(calls.iter().filter(|call| **call == Call::ConnectionEvent).count() > 400);
    assert!(
        !calls.windows(2).any(|pair| pair == [Call::ConnectionEvent; 2]),
        "the swarm no longer takes all events of a behaviour before it delivers the next one of a \
         connection: bound `reports` in p2p/gossip/src/instrumented.rs and `outputs` in \
         p2p/nat/src/relay/server.rs",
    );
}

/// A transport whose dials never complete.
struct RecordingTransport(Calls);

impl Transport for RecordingTransport {
    type Output = (PeerId, StreamMuxerBox);
    type Error = io::Error;
    type ListenerUpgrade = Pending<io::Result<(PeerId, StreamMuxerBox)>>;
    type Dial = Pending<io::Result<(PeerId, StreamMuxerBox)>>;

    fn listen_on(
        &mut self,
        _: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        Err(TransportError::MultiaddrNotSupported(address))
    }

    fn remove_listener(&mut self, _: ListenerId) -> bool {
        false
    }

    fn dial(&mut self, _: Multiaddr, _: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        self.0.lock().unwrap().push(Call::Dial);
        Ok(std::future::pending())
    }

    fn poll(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Poll::Pending
    }
}

#[tokio::test]
async fn dial_reaches_the_transport_at_once() {
    let local = keypair(1).public().to_peer_id();
    let (behaviour, calls) = RecordingBehaviour::new(local);
    let transport = RecordingTransport(calls.clone()).boxed();
    let settings = swarm::Config::with_tokio_executor();
    let mut swarm = Swarm::new(transport, behaviour, local, settings);
    for port in 1..=2 {
        swarm.dial(Multiaddr::empty().with(Protocol::Memory(port))).unwrap();
    }
    assert_eq!(
        *calls.lock().unwrap(),
        [Call::BeginDial, Call::Dial, Call::BeginDial, Call::Dial],
        "the swarm no longer passes a dial to the transport right after it has asked the \
         behaviours: assign addresses to dials in another way in \
         p2p/nat/src/strategies/behaviour.rs",
    );
}

#[tokio::test]
async fn gossip_stream_is_recognised_by_its_negotiation() {
    let node = start(1, vec![], |config| config.gossip.control_max_payload = 1024);
    let mut peer = gossipsub_peer(2);
    peer.dial(node.address().await.unwrap()).unwrap();
    until(&mut peer, is_subscription).await;
    // Only the transport counts a message above the node's limit.
    peer.behaviour_mut().publish(IdentTopic::new(TOPIC), vec![0; 1 << 19]).unwrap();
    let oversized = "nsn_p2p_gossipsub_messages_refused_total{reason=\"oversized\",topic=\"none\"}";
    let counted = run_until(&mut peer, node.wait_for_metric(oversized, 1.0));
    assert!(
        timeout(LIMIT, counted).await.is_ok(),
        "the transport no longer recognises gossip streams: adapt `Incoming::on_negotiated` in \
         p2p/src/transport/receive_budget.rs",
    );
    node.stop().await.unwrap().unwrap();
}

#[tokio::test]
async fn circuit_is_recognised_by_its_negotiation() {
    let relay = start(1, vec![], |_| {});
    let address = relay.address().await.unwrap();
    let (mut provider, mut client) = (Hidden::start(2), Hidden::start(3));
    provider.reserve(&address).await;
    client.dial(provider.through(&address)).await;
    client.until(PeerEvent::Connected { peer: provider.peer_id, relayed: true }).await;
    let counted = relay.wait_for_metric("nsn_p2p_nat_relay_bytes_total", 1.0);
    assert!(
        timeout(LIMIT, counted).await.is_ok(),
        "the transport no longer recognises circuits: adapt `STOP_PROTOCOL` or `MAX_PREFIX` in \
         p2p/src/transport/counted.rs",
    );
    relay.stop().await.unwrap().unwrap();
}
