//! Tests against coturn, an independent TURN server, on loopback.

use super::{
    SECRET,
    running::{TIMEOUT, TestWorker, receive, send},
};
use crate::{
    AddressPolicy,
    client::Client,
    credentials::Credentials,
    event::{AllocationRules, Event},
    outcome::{RequestKind, TurnOutcome},
    worker::{AllocationState, TurnEvent},
};
use nsn_base::coturn::Coturn;
use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};
use tokio::{net::UdpSocket, time::timeout};

/// Sends until a datagram arrives, since UDP may lose some.
async fn send_until_received(socket: &UdpSocket, mut send: impl FnMut()) -> (Vec<u8>, SocketAddr) {
    let mut buffer = [0; 2000];
    let received = async {
        loop {
            send();
            let received = timeout(Duration::from_secs(1), socket.recv_from(&mut buffer));
            if let Ok(received) = received.await {
                return received.unwrap();
            }
        }
    };
    let (length, from) = timeout(TIMEOUT, received).await.expect("a datagram");
    (buffer[..length].to_vec(), from)
}

#[tokio::test]
async fn coturn_relays_data_over_udp_and_tcp() {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    for transport in ["udp", "tcp"] {
        let mut running = TestWorker::start(&[coturn.uri(transport)], SECRET, |_| {}).await;
        let (relayed, socket) = running.wait_for_allocation().await;
        let peer = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let at = peer.local_addr().unwrap();
        assert!(running.permit(&[at.ip()]).await);
        // First without a channel, in both directions.
        let (received, from) = send_until_received(&peer, || send(&socket, at, b"first")).await;
        assert_eq!((received, from), (b"first".to_vec(), relayed), "{transport}");
        peer.send_to(b"hello", relayed).await.unwrap();
        assert_eq!(receive(&socket).await, (at, b"hello".to_vec()));
        // Then with one: lengths that are padded over TCP, and the longest of QUIC.
        running.wait_for_state(|state| state.channels == 1).await;
        for length in [1, 2, 3, 4, 1200, 1452] {
            let payload = vec![7; length];
            let (received, _) = send_until_received(&peer, || send(&socket, at, &payload)).await;
            assert_eq!(received, payload, "{transport}");
            peer.send_to(&payload, relayed).await.unwrap();
            assert_eq!(receive(&socket).await, (at, payload));
        }
        assert_eq!(running.metrics.count(RequestKind::Bind, TurnOutcome::Done), 1);
        running.stop().await;
    }
}

#[tokio::test]
async fn coturn_drops_data_without_permission() {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    let mut running = TestWorker::start(&[coturn.uri("udp")], SECRET, |_| {}).await;
    let (relayed, socket) = running.wait_for_allocation().await;
    let stranger = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    let peer = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = peer.local_addr().unwrap();
    assert!(running.permit(&[at.ip()]).await);
    for _ in 0..3 {
        stranger.send_to(b"psst", relayed).await.unwrap();
    }
    peer.send_to(b"hello", relayed).await.unwrap();
    assert_eq!(receive(&socket).await, (at, b"hello".to_vec()), "the first to arrive");
    running.stop().await;
}

#[tokio::test]
async fn coturn_releases_the_allocation() {
    // With a quota of one allocation per user, a second one shows whether the first is released.
    let Some(coturn) = Coturn::start(&["--user-quota", "1"]).await.unwrap() else { return };
    let mut running = TestWorker::start(&[coturn.uri("udp")], SECRET, |_| {}).await;
    let (relayed, _socket) = running.wait_for_allocation().await;
    let mut second = TestWorker::start(&[coturn.uri("udp")], SECRET, |_| {}).await;
    second.wait_for_state(|state| state.last == Some(TurnOutcome::Quota)).await;
    running.stop().await;
    second.stop().await;
    // After a refusal a worker leaves the server alone for a minute, and coturn corrects its count a
    // moment after it has released an allocation. So new workers try until one succeeds.
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let mut next = TestWorker::start(&[coturn.uri("udp")], SECRET, |_| {}).await;
        let is_settled = |state: &AllocationState| {
            state.allocation.is_some() || state.last == Some(TurnOutcome::Quota)
        };
        if let Some(again) = next.wait_for_state(is_settled).await.allocation {
            assert_ne!(again.relayed, relayed);
            return next.stop().await;
        }
        next.stop().await;
        assert!(Instant::now() < deadline, "the allocation was not released");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// A client against coturn with a simulated clock, which advances only while nothing arrives and
/// where a test says so.
struct SimulatedClient {
    socket: UdpSocket,
    server: SocketAddr,
    client: Client,
    now: Instant,
    completed: Vec<RequestKind>,
}

/// Time before a request is repeated. coturn accepts TCP connections before it reads its UDP
/// socket, and earlier datagrams are lost.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);

impl SimulatedClient {
    async fn start(coturn: &Coturn) -> Self {
        let rules = AllocationRules {
            timeouts: vec![RETRANSMIT_AFTER; 50],
            lifetime: Duration::from_secs(600),
            keep_alive: None,
            stream: false,
            max_peers: 4,
            idle: Duration::from_secs(3600),
            policy: AddressPolicy::Any,
            v6: false,
        };
        let now = Instant::now();
        Self {
            socket: UdpSocket::bind("127.0.0.1:0").await.unwrap(),
            server: SocketAddr::from(([127, 0, 0, 1], coturn.port)),
            client: Client::new(rules, Credentials::parse(SECRET).ok(), now),
            now,
            completed: Vec::new(),
        }
    }

    /// Runs until this many requests of a type have succeeded since the start.
    async fn wait_for_success(&mut self, kind: RequestKind, times: usize) {
        let mut buffer = [0; 2048];
        while self.completed.iter().filter(|known| **known == kind).count() < times {
            assert_eq!(self.client.end_reason(), None, "{kind:?}");
            for bytes in self.client.poll(self.now) {
                self.socket.send_to(&bytes, self.server).await.unwrap();
            }
            let Ok(received) = timeout(RETRANSMIT_AFTER, self.socket.recv_from(&mut buffer)).await
            else {
                self.now += RETRANSMIT_AFTER;
                continue;
            };
            let (length, from) = received.unwrap();
            assert_eq!(from, self.server);
            assert_eq!(self.client.on_bytes(&buffer[..length], self.now), None);
            self.completed.extend(self.client.events().into_iter().filter_map(
                |event| match event {
                    Event::RequestEnded(kind, TurnOutcome::Done) => Some(kind),
                    _ => None,
                },
            ));
        }
    }
}

#[tokio::test]
async fn coturn_renews_allocation_permission_and_channel() {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    let mut machine = SimulatedClient::start(&coturn).await;
    machine.wait_for_success(RequestKind::Allocate, 1).await;
    let peer = SocketAddr::from(([127, 0, 0, 1], 9));
    machine.client.create_permission(peer.ip(), machine.now);
    machine.wait_for_success(RequestKind::Permit, 1).await;
    machine.client.send(peer, b"data", machine.now).unwrap();
    machine.wait_for_success(RequestKind::Bind, 1).await;
    let ends = machine.client.allocation().unwrap().ends;
    for (after, kind, times) in
        [(250, RequestKind::Permit, 2), (60, RequestKind::Refresh, 1), (240, RequestKind::Bind, 2)]
    {
        machine.now += Duration::from_secs(after);
        machine.wait_for_success(kind, times).await;
    }
    assert!(machine.client.allocation().unwrap().ends > ends + Duration::from_secs(200));
    assert_eq!(machine.client.counts(machine.now), (1, 1));
    machine.client.close(machine.now);
    machine.wait_for_success(RequestKind::Refresh, 2).await;
}

#[tokio::test]
async fn coturn_refuses_a_wrong_password() {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    for transport in ["udp", "tcp"] {
        let wrong = "user\nwrong\n";
        let mut running = TestWorker::start(&[coturn.uri(transport)], wrong, |_| {}).await;
        running.wait_for_state(|state| state.last == Some(TurnOutcome::Unauthorized)).await;
        running.stop().await;
    }
}

#[tokio::test]
async fn coturn_exit_is_detected_over_tcp() {
    let Some(coturn) = Coturn::start(&[]).await.unwrap() else { return };
    let mut running = TestWorker::start(&[coturn.uri("tcp")], SECRET, |_| {}).await;
    let (relayed, _socket) = running.wait_for_allocation().await;
    drop(coturn);
    assert_eq!(running.next().await, TurnEvent::Lost { relayed });
    running.stop().await;
}
