//! Tests of the client without a network: its requests to the swarm, and the result of each
//! directory request.

use super::*;
use crate::{
    fixtures::{connect, peer},
    simulated_chain::GENESIS,
};
use futures::task::noop_waker_ref;
use libp2p::{core::ConnectedPoint, multiaddr::Protocol};
use proptest::prelude::*;

const QUERY: Request = Request::Query(KadQuery::FindNode(Vec::new()));
const TIMEOUT: Duration = Duration::from_secs(3);

fn tcp(n: u8) -> Multiaddr {
    Multiaddr::from(std::net::Ipv4Addr::new(8, n, 8, 8)).with(Protocol::Tcp(1))
}

fn contact(n: u8) -> Contact {
    Contact { peer: peer(n), addresses: vec![tcp(n)] }
}

fn connection(n: u8) -> ConnectionId {
    ConnectionId::new_unchecked(usize::from(n) + 1_000_000)
}

fn client(max_dials: usize, max_questions: usize) -> Behaviour {
    let config = Config { max_dials, max_questions, ..Config::default() };
    let (policy, chain) = (AddressPolicy::Global, Protocols::new(&GENESIS));
    Behaviour::new(&config, policy, &chain, &DhtMetrics::unregistered())
}

fn established(client: &mut Behaviour, n: u8) {
    connect(client, n, connection(n), tcp(n));
}

fn closed(client: &mut Behaviour, n: u8) {
    let endpoint = ConnectedPoint::Listener { local_addr: tcp(0), send_back_addr: tcp(n) };
    client.on_swarm_event(FromSwarm::ConnectionClosed(ConnectionClosed {
        peer_id: peer(n),
        connection_id: connection(n),
        endpoint: &endpoint,
        cause: None,
        remaining_established: 0,
    }));
}

fn dial_failed(client: &mut Behaviour, n: u8, id: ConnectionId, error: &DialError) {
    let peer_id = Some(peer(n));
    let failure = DialFailure { peer_id, error, connection_id: id };
    client.on_swarm_event(FromSwarm::DialFailure(failure));
}

/// Everything the client requests from the swarm.
#[derive(Debug, Default)]
struct SwarmEvents {
    dials: Vec<(PeerId, ConnectionId)>,
    sent: Vec<(PeerId, ConnectionId, RequestId)>,
    ended: Vec<(RequestId, Result<Reply, RequestFailure>)>,
}

fn poll_events(client: &mut Behaviour) -> SwarmEvents {
    let mut events = SwarmEvents::default();
    let mut cx = Context::from_waker(noop_waker_ref());
    while let Poll::Ready(event) = client.poll(&mut cx) {
        match event {
            ToSwarm::Dial { opts } => {
                events.dials.push((opts.get_peer_id().unwrap(), opts.connection_id()));
            }
            ToSwarm::NotifyHandler { peer_id, handler: NotifyHandler::One(id), event } => {
                events.sent.push((peer_id, id, event.id));
            }
            ToSwarm::GenerateEvent(event) => events.ended.push((event.id, event.result)),
            other => panic!("{other:?}"),
        }
    }
    events
}

#[test]
fn failed_dial_starts_the_next() {
    let now = Instant::now();
    let mut client = client(2, 100);
    for n in 1..=5 {
        client.send(n.into(), contact(n), QUERY, now + TIMEOUT);
    }
    let first = poll_events(&mut client);
    assert_eq!(first.dials.iter().map(|d| d.0).collect::<Vec<_>>(), [peer(1), peer(2)]);
    dial_failed(&mut client, 1, first.dials[0].1, &DialError::Aborted);
    let next = poll_events(&mut client);
    assert_eq!(next.ended, [(1, Err(RequestFailure::Unreachable))]);
    assert_eq!(next.dials.iter().map(|d| d.0).collect::<Vec<_>>(), [peer(3)]);
    established(&mut client, 2);
    let next = poll_events(&mut client);
    assert_eq!(next.sent, [(peer(2), connection(2), 2)]);
    assert_eq!(next.dials.len(), 1);
    assert_eq!(client.in_flight(), 4);
}

#[test]
fn requests_to_one_peer_share_a_connection() {
    let now = Instant::now();
    let mut client = client(2, 100);
    for id in 1..=3 {
        client.send(id, contact(1), QUERY, now + TIMEOUT);
    }
    assert_eq!(poll_events(&mut client).dials.len(), 1);
    established(&mut client, 1);
    assert_eq!(poll_events(&mut client).sent.len(), 3);
    client.send(4, contact(1), QUERY, now + TIMEOUT);
    let next = poll_events(&mut client);
    assert_eq!((next.sent.len(), next.dials.len()), (1, 0));
}

#[test]
fn unsendable_requests_fail_at_once() {
    let now = Instant::now();
    let mut client = client(2, 1);
    let private =
        Contact { peer: peer(9), addresses: vec!["/ip4/10.0.0.1/tcp/1".parse().unwrap()] };
    client.send(1, private, QUERY, now + TIMEOUT);
    assert_eq!(poll_events(&mut client).ended, [(1, Err(RequestFailure::Unreachable))]);
    client.send(2, contact(1), QUERY, now + TIMEOUT);
    client.send(3, contact(2), QUERY, now + TIMEOUT);
    assert_eq!(poll_events(&mut client).ended, [(3, Err(RequestFailure::Busy))]);
    assert!(!client.has_room());
}

#[test]
fn request_without_a_connection_times_out() {
    let now = Instant::now();
    let mut client = client(1, 100);
    client.send(1, contact(1), QUERY, now + TIMEOUT);
    client.send(2, contact(2), QUERY, now + TIMEOUT * 2);
    assert_eq!(client.expires_at(), Some(now + TIMEOUT));
    let dials = poll_events(&mut client).dials;
    client.expire(now + TIMEOUT);
    assert_eq!(poll_events(&mut client).ended, [(1, Err(RequestFailure::Timeout))]);
    assert_eq!(client.expires_at(), Some(now + TIMEOUT * 2));
    // Its dial is still in progress and blocks the next one.
    assert!(poll_events(&mut client).dials.is_empty());
    dial_failed(&mut client, 1, dials[0].1, &DialError::Aborted);
    assert_eq!(poll_events(&mut client).dials.len(), 1);
}

#[test]
fn cancelled_request_is_not_dialled() {
    let now = Instant::now();
    let mut client = client(1, 100);
    client.send(1, contact(1), QUERY, now + TIMEOUT);
    assert!(client.cancel(1, &peer(1)));
    assert!(!client.cancel(1, &peer(1)));
    let none = poll_events(&mut client);
    assert!(none.dials.is_empty() && none.ended.is_empty());
    assert_eq!((client.in_flight(), client.expires_at()), (0, None));
    established(&mut client, 1);
    client.send(2, contact(1), QUERY, now + TIMEOUT);
    assert!(!client.cancel(2, &peer(1)), "it was sent");
}

#[test]
fn dial_by_another_behaviour_is_awaited() {
    let now = Instant::now();
    let dialled_elsewhere =
        DialError::DialPeerConditionFalse(PeerCondition::DisconnectedAndNotDialing);
    for succeeds in [true, false] {
        let mut client = client(1, 100);
        client.send(1, contact(1), QUERY, now + TIMEOUT);
        let (_, own_dial) = poll_events(&mut client).dials[0];
        dial_failed(&mut client, 1, own_dial, &dialled_elsewhere);
        assert!(poll_events(&mut client).ended.is_empty());
        if succeeds {
            established(&mut client, 1);
            assert_eq!(poll_events(&mut client).sent.len(), 1);
        } else {
            dial_failed(&mut client, 1, connection(77), &DialError::Aborted);
            assert_eq!(poll_events(&mut client).ended, [(1, Err(RequestFailure::Unreachable))]);
        }
        assert_eq!(client.dialling, 0);
    }
}

#[test]
fn closed_connection_fails_its_requests() {
    let now = Instant::now();
    let mut client = client(1, 100);
    established(&mut client, 1);
    client.send(1, contact(1), QUERY, now + TIMEOUT);
    client.send(2, contact(1), QUERY, now + TIMEOUT);
    poll_events(&mut client);
    let reply = Reply::Query(KadResponse::default());
    let done = FinishedRequest { id: 1, result: Ok(reply.clone()) };
    client.on_connection_handler_event(peer(1), connection(1), done);
    let mut cx = Context::from_waker(noop_waker_ref());
    match client.poll(&mut cx) {
        Poll::Ready(ToSwarm::GenerateEvent(event)) => {
            let group = IpGroup::from_ip(std::net::Ipv4Addr::new(8, 1, 0, 0).into());
            assert_eq!((event.result, event.reached), (Ok(reply), Some(group)));
        }
        other => panic!("{other:?}"),
    }
    closed(&mut client, 1);
    assert_eq!(poll_events(&mut client).ended, [(2, Err(RequestFailure::Broken))]);
    assert!(!client.is_connected(&peer(1)));
    assert_eq!(client.in_flight(), 0);
}

#[test]
fn records_carry_only_storable_addresses() {
    let mut client = client(1, 1);
    let long = format!("/dns/{}/tcp/1", "a".repeat(200)).parse::<Multiaddr>().unwrap();
    for address in [long, tcp(1), tcp(2), tcp(3)] {
        client.on_swarm_event(FromSwarm::ExternalAddrConfirmed(
            libp2p::swarm::behaviour::ExternalAddrConfirmed { addr: &address },
        ));
    }
    let advertised = client.advertised_addresses();
    assert_eq!(advertised.len(), MAX_ADDRESSES);
    assert!(advertised.iter().all(|address| address.len() <= MAX_ADDRESS_BYTES));
}

#[test]
fn direct_addresses_rank_before_circuits() {
    let address = |text: &str| text.parse::<Multiaddr>().unwrap();
    let through = |n: u8, transport: &str| {
        let relay = address(&format!("/ip4/8.8.8.{n}/{transport}/p2p/{}", peer(n)));
        relay.with(Protocol::P2pCircuit)
    };
    let (udp, tcp) = ("udp/1/quic-v1", "tcp/1");
    let circuits = [through(7, tcp), through(7, udp), through(8, tcp), through(8, udp)];
    let own = [address("/ip4/9.9.9.9/tcp/1"), address("/ip4/9.9.9.8/tcp/1")];
    let quic = address("/ip4/9.9.9.9/udp/1/quic-v1");
    let all: Vec<Multiaddr> = circuits.iter().chain(&own).chain([&quic]).cloned().collect();
    let ranked: Vec<_> = rank_addresses(all.iter()).into_iter().cloned().collect();
    let [first, second, third, fourth] = circuits;
    let [near, far] = own;
    assert_eq!(ranked, [quic, near, far, first, third, second, fourth]);
}

#[test]
fn first_addresses_cover_both_ip_versions() {
    let hosts = ["/ip6/2606:4700::1", "/ip6/2606:4700::2", "/ip4/9.9.9.9"];
    let all: Vec<Multiaddr> = hosts
        .iter()
        .flat_map(|host| ["tcp/1", "udp/1/quic-v1"].map(|kind| format!("{host}/{kind}")))
        .map(|text| text.parse().unwrap())
        .collect();
    let ranked: Vec<String> =
        rank_addresses(all.iter()).into_iter().take(3).map(Multiaddr::to_string).collect();
    let expected = ["/ip4/9.9.9.9/udp/1/quic-v1", "/ip6/2606:4700::1/tcp/1", "/ip4/9.9.9.9/tcp/1"];
    assert_eq!(ranked, expected);
}

#[test]
fn circuits_stand_in_for_a_missing_ip_version() {
    let relay = PeerId::random();
    let circuit = |host: &str| format!("{host}/udp/1/quic-v1/p2p/{relay}/p2p-circuit");
    let (by_v4, by_v6) = (circuit("/ip4/8.8.8.8"), circuit("/ip6/2606:4700::8"));
    let first_two = |all: &[&str]| -> Vec<String> {
        let all: Vec<Multiaddr> = all.iter().map(|text| text.parse().unwrap()).collect();
        rank_addresses(all.iter()).into_iter().take(2).map(Multiaddr::to_string).collect()
    };
    let (quic, tcp) = ("/ip6/2606:4700::1/udp/1/quic-v1", "/ip6/2606:4700::1/tcp/1");
    assert_eq!(first_two(&[quic, tcp, &by_v6, &by_v4]), [&by_v4, tcp]);
    assert_eq!(first_two(&[&by_v6, &by_v4]), [by_v4, by_v6]);
    let (lan, bridge) = ("/ip4/192.168.1.2/udp/1/quic-v1", "/ip4/172.17.0.1/udp/1/quic-v1");
    let loopback = ["/ip4/127.0.0.1/udp/1/quic-v1", "/ip6/::1/tcp/1"];
    assert_eq!(first_two(&[loopback[0], loopback[1], lan, bridge]), [lan, bridge]);
}

#[derive(Clone, Debug)]
enum Step {
    Send(u8),
    Cancel(u64),
    Establish(u8),
    Close(u8),
    FailDial(usize, bool),
    Answer(usize),
    Wait(u16),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1u8..8).prop_map(Step::Send),
        1 => (1u64..100).prop_map(Step::Cancel),
        1 => (1u8..8).prop_map(Step::Establish),
        1 => (1u8..8).prop_map(Step::Close),
        2 => (any::<usize>(), any::<bool>()).prop_map(|(n, is_own)| Step::FailDial(n, is_own)),
        2 => any::<usize>().prop_map(Step::Answer),
        1 => any::<u16>().prop_map(Step::Wait),
    ]
}

proptest! {
    /// Every request ends exactly once, and the limits of requests and dials hold, whatever the
    /// network does.
    #[test]
    fn every_request_ends_once(steps in proptest::collection::vec(step(), 1..200)) {
        let mut now = Instant::now();
        let mut client = client(2, 6);
        let mut last = 0;
        let mut open: HashMap<RequestId, PeerId> = HashMap::new();
        let mut dials: Vec<(PeerId, ConnectionId)> = Vec::new();
        let mut sent: Vec<(PeerId, ConnectionId, RequestId)> = Vec::new();
        let mut connected: Vec<u8> = Vec::new();
        for step in steps {
            match step {
                Step::Send(n) => {
                    last += 1;
                    open.insert(last, peer(n));
                    client.send(last, contact(n), QUERY, now + TIMEOUT);
                }
                Step::Cancel(id) => {
                    if open.get(&id).is_some_and(|peer| client.cancel(id, peer)) {
                        open.remove(&id);
                    }
                }
                Step::Establish(n) => if !connected.contains(&n) {
                    connected.push(n);
                    dials.retain(|(dialled, _)| *dialled != peer(n));
                    established(&mut client, n);
                },
                Step::Close(n) => if connected.contains(&n) {
                    connected.retain(|other| *other != n);
                    sent.retain(|(to, ..)| *to != peer(n));
                    closed(&mut client, n);
                },
                Step::FailDial(at, is_own) => if !dials.is_empty() {
                    let (to, id) = dials.remove(at % dials.len());
                    let n = (1..8).find(|n| peer(*n) == to).unwrap();
                    let error = if is_own {
                        DialError::Aborted
                    } else {
                        DialError::DialPeerConditionFalse(PeerCondition::NotDialing)
                    };
                    dial_failed(&mut client, n, id, &error);
                    if !is_own {
                        dial_failed(&mut client, n, connection(99), &DialError::Aborted);
                    }
                },
                Step::Answer(at) => if !sent.is_empty() {
                    let (from, on, id) = sent.remove(at % sent.len());
                    let done = FinishedRequest { id, result: Ok(Reply::AddProviders(Receipt::Stored)) };
                    client.on_connection_handler_event(from, on, done);
                },
                Step::Wait(ms) => {
                    now += Duration::from_millis(ms.into());
                    client.expire(now);
                }
            }
            let events = poll_events(&mut client);
            for (id, _) in &events.ended {
                prop_assert!(open.remove(id).is_some(), "it had ended already");
            }
            dials.extend(events.dials);
            sent.extend(events.sent);
            prop_assert!(dials.len() <= 2 && client.dialling == dials.len());
            prop_assert!(client.in_flight() <= 6);
            prop_assert_eq!(client.in_flight(), open.len());
            prop_assert!(client.waiting.iter().all(|(deadline, ..)| *deadline > now));
        }
        for n in connected {
            closed(&mut client, n);
        }
        client.expire(now + TIMEOUT);
        for (id, _) in poll_events(&mut client).ended {
            prop_assert!(open.remove(&id).is_some());
        }
        prop_assert!(open.is_empty(), "some never end: {:?}", open);
    }
}
