//! Tests of STUN rounds with simulated NATs and servers, and with real sockets.

use super::{
    message::testing::{refusal, request_id, success},
    round::{StunOutcome, StunRound, StunRules, Transmit},
    worker::Worker,
};
use crate::{
    AddressPolicy, AutoSwitch, MappingBehaviour, MappingConfig, MappingMetrics, NatType, Settings,
    StunConfig, human_duration::HumanDuration, metrics_builder::MetricsBuilder, probe,
};
use nsn_base::{coturn::Coturn, host::free_port};
use prometheus_endpoint::{CounterVec, U64};
use proptest::prelude::*;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};
use tokio::{net::UdpSocket, sync::mpsc};

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn rules() -> StunRules {
    let retransmit = [250, 500, 1000].map(Duration::from_millis).to_vec();
    StunRules { retransmit, policy: AddressPolicy::Global }
}

/// Behaviour of a simulated server.
#[derive(Clone, Copy, Debug)]
enum ServerBehaviour {
    Plain,
    /// Has this alternate address (RFC 5780).
    Full(SocketAddr),
    Silent,
    /// Responds with this error code.
    Refuses(u16),
    RespondsFrom(SocketAddr),
    WrongId,
    Reports(SocketAddr),
    Garbage,
    TooLong,
}

/// A simulated NAT with servers on the internet.
struct SimulatedNetwork {
    mapping: MappingBehaviour,
    servers: BTreeMap<SocketAddr, ServerBehaviour>,
    /// Public port by destination, according to the mapping behaviour.
    ports: BTreeMap<Option<SocketAddr>, u16>,
    /// Number of further requests that are lost.
    lost: usize,
}

const PUBLIC: [u8; 4] = [8, 8, 8, 8];

impl SimulatedNetwork {
    fn new(mapping: MappingBehaviour, servers: &[(SocketAddr, ServerBehaviour)]) -> Self {
        Self {
            mapping,
            servers: servers.iter().copied().collect(),
            ports: BTreeMap::new(),
            lost: 0,
        }
    }

    /// Returns the public address for a destination.
    fn public(&mut self, to: SocketAddr) -> SocketAddr {
        let key = (self.mapping != MappingBehaviour::Independent).then_some(to);
        let next = 1000 + u16::try_from(self.ports.len()).unwrap();
        SocketAddr::new(PUBLIC.into(), *self.ports.entry(key).or_insert(next))
    }

    /// Returns the response to a datagram, with its source address.
    fn respond(&mut self, Transmit { to, bytes }: &Transmit) -> Option<(SocketAddr, Vec<u8>)> {
        if self.lost > 0 {
            self.lost -= 1;
            return None;
        }
        let (id, mapped) = (request_id(bytes), self.public(*to));
        let (_, behaviour) = self.servers.iter().find(|(at, behaviour)| match behaviour {
            ServerBehaviour::Full(other) => {
                [at.ip(), other.ip()].contains(&to.ip()) && at.port() == to.port()
            }
            _ => *at == to,
        })?;
        Some(match *behaviour {
            ServerBehaviour::Silent => return None,
            ServerBehaviour::Plain => (*to, success(id, Some(mapped), None)),
            ServerBehaviour::Full(other) => (*to, success(id, Some(mapped), Some(other))),
            ServerBehaviour::Refuses(code) => (*to, refusal(id, code)),
            ServerBehaviour::RespondsFrom(source) => (source, success(id, Some(mapped), None)),
            ServerBehaviour::WrongId => (*to, success([7; 12], Some(mapped), None)),
            ServerBehaviour::Reports(addr) => (*to, success(id, Some(addr), None)),
            ServerBehaviour::Garbage => (*to, vec![0xff; 30]),
            ServerBehaviour::TooLong => (*to, vec![0; 5000]),
        })
    }
}

struct RoundOutcome {
    round: StunRound,
    took: Duration,
    outcomes: Vec<StunOutcome>,
    sent: usize,
}

/// Runs a round to its end. Responses arrive after 10 ms.
fn run(network: &mut SimulatedNetwork, servers: &[SocketAddr], discover: bool) -> RoundOutcome {
    let began = Instant::now();
    let mut now = began;
    let mut round = StunRound::new(rules(), servers, discover, now);
    let (mut outcomes, mut sent) = (Vec::new(), 0);
    let mut in_flight: VecDeque<(Instant, SocketAddr, Vec<u8>)> = VecDeque::new();
    loop {
        for send in round.poll(now) {
            sent += 1;
            if let Some((from, bytes)) = network.respond(&send) {
                in_flight.push_back((now + Duration::from_millis(10), from, bytes));
            }
        }
        outcomes.extend(round.outcomes());
        let Some(wakes_at) = round.wakes_at() else { break };
        match in_flight.pop_front() {
            Some((arrives, from, bytes)) if arrives <= wakes_at => {
                now = arrives;
                round.on_datagram(from, &bytes, now);
            }
            Some(later) => {
                in_flight.push_front(later);
                now = wakes_at;
            }
            None => now = wakes_at,
        }
    }
    RoundOutcome { round, took: now - began, outcomes, sent }
}

#[test]
fn lost_request_is_retransmitted() {
    let servers = [at("9.9.9.1:3478"), at("9.9.9.2:3478"), at("9.9.9.3:3478")];
    let plain = servers.map(|server| (server, ServerBehaviour::Plain));
    let mut network = SimulatedNetwork::new(MappingBehaviour::Independent, &plain);
    network.lost = 1;
    let result = run(&mut network, &servers, false);
    assert_eq!((result.sent, result.took), (4, Duration::from_millis(260)));
    let report = result.round.report();
    assert!(report.results.iter().all(|server| server.result == Ok(at("8.8.8.8:1000"))));
    assert_eq!(report.mapping, Some(MappingBehaviour::Independent), "two servers agree");
    assert_eq!(result.outcomes, [StunOutcome::Answered; 3]);
}

#[test]
fn unresponsive_servers_time_out() {
    let mut network = SimulatedNetwork::new(MappingBehaviour::Independent, &[]);
    let result = run(&mut network, &[at("9.9.9.1:1"), at("9.9.9.2:1")], true);
    assert_eq!((result.sent, result.took), (6, Duration::from_millis(1750)));
    assert_eq!(result.outcomes, [StunOutcome::Timeout; 2]);
    assert_eq!(result.round.report().mapping, None);
}

#[test]
fn one_rfc5780_server_detects_the_mapping() {
    let server = at("9.9.9.1:3478");
    for mapping in [MappingBehaviour::Independent, MappingBehaviour::Dependent] {
        let full = (server, ServerBehaviour::Full(at("7.7.7.7:3479")));
        let mut network = SimulatedNetwork::new(mapping, &[full]);
        let result = run(&mut network, &[server], true);
        assert_eq!(result.round.report().mapping, Some(mapping));
        assert_eq!((result.sent, result.took), (2, Duration::from_millis(20)));
        assert_eq!(run(&mut network, &[server], false).sent, 1, "without discovery");
    }
}

#[test]
fn two_plain_servers_detect_a_symmetric_nat() {
    let servers = [at("9.9.9.1:3478"), at("9.9.9.2:3478")];
    let plain = servers.map(|server| (server, ServerBehaviour::Plain));
    let mut network = SimulatedNetwork::new(MappingBehaviour::Dependent, &plain);
    let report = run(&mut network, &servers, true).round.report();
    assert_eq!(report.mapping, Some(MappingBehaviour::Dependent));
}

#[test]
fn unsuitable_alternate_address_prevents_discovery() {
    let servers = [at("9.9.9.1:3478"), at("6.6.6.6:3478")];
    // Addresses of another configured server, not allowed, or not different.
    for other in ["6.6.6.6:3479", "192.168.1.1:3479", "9.9.9.1:3479", "7.7.7.7:3478", "7.7.7.7:0"] {
        let both =
            [(servers[0], ServerBehaviour::Full(at(other))), (servers[1], ServerBehaviour::Plain)];
        let mut network = SimulatedNetwork::new(MappingBehaviour::Independent, &both);
        assert_eq!(run(&mut network, &servers, true).sent, 2, "{other}");
    }
}

#[test]
fn invalid_responses_are_counted_by_reason() {
    let server = at("9.9.9.1:3478");
    for (behaviour, expected, times) in [
        (ServerBehaviour::Silent, StunOutcome::Timeout, 1),
        (ServerBehaviour::Refuses(420), StunOutcome::Refused, 1),
        (ServerBehaviour::Refuses(300), StunOutcome::Redirect, 1),
        (ServerBehaviour::RespondsFrom(at("9.9.9.1:3479")), StunOutcome::WrongAddress, 3),
        (ServerBehaviour::WrongId, StunOutcome::WrongTransaction, 3),
        (ServerBehaviour::Garbage, StunOutcome::Malformed, 3),
        (ServerBehaviour::TooLong, StunOutcome::Oversized, 3),
        (ServerBehaviour::Reports(at("192.168.1.1:5")), StunOutcome::Impossible, 1),
        (ServerBehaviour::Reports(at("0.0.0.0:5")), StunOutcome::Impossible, 1),
        (ServerBehaviour::Reports(at("1.1.1.1:0")), StunOutcome::Impossible, 1),
    ] {
        let mut network =
            SimulatedNetwork::new(MappingBehaviour::Independent, &[(server, behaviour)]);
        let result = run(&mut network, &[server], true);
        let counted = result.outcomes.iter().filter(|outcome| **outcome == expected).count();
        assert_eq!(counted, times, "{behaviour:?}: {:?}", result.outcomes);
        assert!(result.took <= Duration::from_millis(1760), "{behaviour:?}");
        let report = result.round.report();
        assert!(report.results.iter().all(|server| server.result.is_err()), "{behaviour:?}");
        // A response from an unexpected port says nothing about the server's own one.
        let is_silent =
            matches!(behaviour, ServerBehaviour::Silent | ServerBehaviour::RespondsFrom(_));
        assert_eq!(report.has_response, !is_silent, "{behaviour:?}");
    }
}

proptest! {
    /// For any server behaviour, the round ends, the number of datagrams is bounded, and each
    /// server has a result.
    #[test]
    fn every_round_ends(
        behaviours in proptest::collection::vec((0..10u8, 1..9u8), 1..8),
        lost in 0..20usize,
        datagrams in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..4),
    ) {
        let mut network = SimulatedNetwork::new(MappingBehaviour::Dependent, &[]);
        network.lost = lost;
        let mut servers = Vec::new();
        for ((behaviour, other), n) in behaviours.iter().zip(1..) {
            let server = at(&format!("9.9.{n}.1:3478"));
            let other_at = at(&format!("9.9.{other}.1:3478"));
            servers.push(server);
            network.servers.insert(server, match behaviour {
                0 => ServerBehaviour::Plain,
                1 => ServerBehaviour::Full(at(&format!("9.7.{other}.1:3479"))),
                2 => ServerBehaviour::Silent,
                3 => ServerBehaviour::Refuses(420),
                4 => ServerBehaviour::Refuses(300),
                5 => ServerBehaviour::RespondsFrom(other_at),
                6 => ServerBehaviour::WrongId,
                7 => ServerBehaviour::Reports(other_at),
                8 => ServerBehaviour::Garbage,
                _ => ServerBehaviour::TooLong,
            });
        }
        let mut round = StunRound::new(rules(), &servers, true, Instant::now());
        for bytes in &datagrams {
            round.on_datagram(servers[0], bytes, Instant::now());
        }
        let result = run(&mut network, &servers, true);
        // Each server and one alternate address, with three transmissions.
        prop_assert!(result.sent <= (servers.len() + 1) * 3);
        prop_assert!(result.took <= Duration::from_millis(1760 * 2));
        prop_assert_eq!(result.round.report().results.len(), servers.len());
    }
}

// With real sockets.

/// Starts a server on loopback that runs until the end of the test. `responder` maps a request to
/// its responses.
async fn server(
    responder: impl Fn(&[u8], SocketAddr) -> Vec<Vec<u8>> + Send + Sync + 'static,
) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 2048];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            for response in responder(&buffer[..length], from) {
                let _ = socket.send_to(&response, from).await;
            }
        }
    });
    address
}

fn respond(request: &[u8], from: SocketAddr) -> Vec<Vec<u8>> {
    vec![success(request_id(request), Some(from), None)]
}

/// A worker with these retransmission timeouts in milliseconds, and its counters.
fn worker(servers: Vec<String>, waits: &[u64]) -> (Worker, CounterVec<U64>) {
    let retransmit = waits.iter().map(|ms| HumanDuration(Duration::from_millis(*ms))).collect();
    let config = StunConfig { servers, retransmit, ..StunConfig::default() };
    let outcomes = MappingMetrics::make(&MetricsBuilder(None)).unwrap().stun_answers;
    (Worker::new(&config, AddressPolicy::Any, outcomes.clone()), outcomes)
}

fn count(outcomes: &CounterVec<U64>, outcome: StunOutcome) -> u64 {
    outcomes.with_label_values(&[outcome.label()]).get()
}

/// Number of open sockets of this process, of any protocol. `/proc/net/udp` would name the
/// protocol, but it skips lines while other processes close their sockets.
fn open_sockets() -> usize {
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
    descriptors
        .filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok())
        .filter(|target| target.to_string_lossy().starts_with("socket:"))
        .count()
}

#[tokio::test]
async fn socket_is_reused_until_the_next_discovery() {
    let servers = [server(respond).await, server(respond).await];
    let before = open_sockets();
    let (mut worker, _) = worker(servers.map(|at| at.to_string()).to_vec(), &[500]);
    let first = worker.round(true).await;
    let addrs: BTreeSet<_> =
        first.report.results.iter().map(|server| server.result.unwrap()).collect();
    assert_eq!(addrs.len(), 1, "both servers are queried from one socket");
    assert_eq!(open_sockets(), before + 1);
    let again = worker.round(false).await;
    assert_eq!(again.report.results[0].result, first.report.results[0].result, "the same socket");
    let anew = worker.round(true).await;
    assert_ne!(anew.report.results[0].result, first.report.results[0].result, "a new socket");
    assert_eq!(open_sockets(), before + 1, "it replaces the first one");
    drop(worker);
    assert_eq!(open_sockets(), before);
}

#[tokio::test]
async fn invalid_responses_close_the_socket() {
    let other_socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let from_other_socket = server(move |bytes, from| {
        other_socket.send_to(&respond(bytes, from)[0], from).unwrap();
        vec![]
    })
    .await;
    let redirector = server(|bytes, _| vec![refusal(request_id(bytes), 300)]).await;
    let truncated = server(|bytes, from| vec![respond(bytes, from)[0][..25].to_vec()]).await;
    let oversized = server(|_, _| vec![vec![0; 9000]]).await;
    let wrong_id = server(|_, from| vec![success([1; 12], Some(from), None)]).await;
    let flood = server(|_, _| vec![vec![0xff; 100]; 200]).await;
    let servers = [from_other_socket, redirector, truncated, oversized, wrong_id, flood];
    let before = open_sockets();
    let (mut worker, outcomes) = worker(servers.map(|at| at.to_string()).to_vec(), &[300]);
    let round = worker.round(true).await;
    assert!(round.report.results.iter().all(|server| server.result.is_err()));
    for (outcome, min) in [
        (StunOutcome::WrongAddress, 1),
        (StunOutcome::Redirect, 1),
        (StunOutcome::Malformed, 1),
        (StunOutcome::Oversized, 1),
        (StunOutcome::WrongTransaction, 1),
        (StunOutcome::Timeout, 5),
    ] {
        assert!(count(&outcomes, outcome) >= min, "{outcome:?}: {}", count(&outcomes, outcome));
    }
    assert_eq!(open_sockets(), before, "a socket without valid responses is closed");
    drop(worker);
    assert_eq!(open_sockets(), before);
}

#[tokio::test]
async fn repeated_failing_rounds_leak_no_sockets() {
    // The port is closed, which the kernel reports.
    let closed_port = {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.local_addr().unwrap()
    };

    let (garbage, silent) =
        (server(|_, _| vec![vec![0xff; 40]]).await, server(|_, _| vec![]).await);
    let servers = [closed_port, garbage, silent].map(|at| at.to_string()).to_vec();
    let before = open_sockets();
    let (mut worker, _) = worker(servers, &[2]);
    for round in 0..200 {
        worker.round(round % 3 == 0).await;
        assert!(open_sockets() <= before + 1);
    }
    drop(worker);
    assert_eq!(open_sockets(), before);
}

#[tokio::test]
async fn round_ends_when_its_channels_close() {
    let before = open_sockets();
    let addr = server(|_, _| vec![]).await.to_string();
    let ((requests, request_receiver), (result_sender, results)) =
        (mpsc::channel(1), mpsc::channel(1));
    let task = tokio::spawn(worker(vec![addr], &[10_000]).0.run(request_receiver, result_sender));
    requests.send(true).await.unwrap();
    let began = Instant::now();
    drop((requests, results));
    task.await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(5));
    assert_eq!(open_sockets(), before + 1, "only the server's socket remains");
}

#[tokio::test]
async fn unresolved_name_is_reported() {
    let addr = server(respond).await;
    let servers = vec!["nobody.invalid:3478".to_owned(), addr.to_string()];
    let (mut worker, outcomes) = worker(servers, &[500]);
    let round = worker.round(true).await;
    assert_eq!(round.addrs, [None, Some(addr)]);
    assert_eq!(count(&outcomes, StunOutcome::Unresolved), 1);
    assert!(round.report.results[0].result.is_ok());
}

/// Uses coturn, which supports all of RFC 5780 if it has two addresses. There is no NAT on
/// loopback, so the mapping is endpoint-independent.
#[tokio::test]
async fn coturn_reveals_the_mapping() {
    let args = ["-L", "127.0.0.2", "--alt-listening-port", &free_port().to_string()];
    let Some(coturn) = Coturn::start(&args).await.unwrap() else { return };
    let (mut worker, _) = worker(vec![format!("127.0.0.1:{}", coturn.port)], &[100, 200]);
    let began = Instant::now();
    // The server needs a moment to start.
    let report = loop {
        let report = worker.round(true).await.report;
        if report.mapping.is_some() {
            break report;
        }
        assert!(began.elapsed() < Duration::from_secs(20), "{report:?}");
    };
    assert_eq!(report.results[0].result.unwrap().ip(), at("127.0.0.1:1").ip());
    assert_eq!(report.mapping, Some(MappingBehaviour::Independent));
}

#[tokio::test]
async fn probe_reports_each_server() {
    let good = server(respond).await;
    let silent = server(|_, _| vec![]).await;
    let stun = StunConfig {
        servers: vec![silent.to_string(), good.to_string(), "none.invalid:1".to_owned()],
        retransmit: vec![HumanDuration(Duration::from_millis(50))],
        ..StunConfig::default()
    };
    let mapping = MappingConfig { enabled: AutoSwitch::Off, ..MappingConfig::default() };
    let settings = Settings { stun: &stun, mapping: &mapping, policy: AddressPolicy::Any };
    let probe = probe(settings).await.unwrap();
    let last: Vec<_> = probe.stun.iter().map(|server| server.last.unwrap()).collect();
    assert_eq!(last, [StunOutcome::Timeout, StunOutcome::Answered, StunOutcome::Unresolved]);
    assert_eq!(probe.stun[1].mapped.unwrap().ip(), good.ip());
    assert_eq!(probe.nat, NatType::None, "the reflexive address is local");
    assert_eq!(probe.routers, []);
}
