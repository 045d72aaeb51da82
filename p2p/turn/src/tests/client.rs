//! The state machine of an allocation against simulated servers.

use super::{
    SECRET, at, secs,
    server::{Server, ServerBehaviour},
};
use crate::{
    AddressPolicy,
    client::Client,
    credentials::Credentials,
    event::{Allocation, AllocationEnd, AllocationRules, Event},
    metrics::DatagramDrop,
    outcome::{RequestKind, TurnMessageError, TurnOutcome},
    socket::Datagram,
};
use proptest::prelude::*;
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

fn rules() -> AllocationRules {
    AllocationRules {
        timeouts: [500, 1000, 2000, 4000].map(Duration::from_millis).to_vec(),
        lifetime: secs(600),
        keep_alive: Some(secs(20)),
        stream: false,
        max_peers: 4,
        idle: secs(300),
        policy: AddressPolicy::Global,
        v6: false,
    }
}

fn credentials() -> Option<Credentials> {
    Credentials::parse(SECRET).ok()
}

/// A client and its server, with a round trip of 10 ms.
struct Scene {
    client: Client,
    server: Server,
    now: Instant,
    began: Instant,
    /// Number of the client's next messages that are lost.
    lost: usize,
    sent: usize,
    events: Vec<Event>,
    in_flight: VecDeque<Vec<u8>>,
}

impl Scene {
    fn with(
        behaviour: ServerBehaviour,
        rules: AllocationRules,
        credentials: Option<Credentials>,
    ) -> Self {
        let now = Instant::now();
        Self {
            client: Client::new(rules, credentials, now),
            server: Server::new(behaviour),
            now,
            began: now,
            lost: 0,
            sent: 0,
            events: Vec::new(),
            in_flight: VecDeque::new(),
        }
    }

    fn new(behaviour: ServerBehaviour) -> Self {
        Self::with(behaviour, rules(), credentials())
    }

    /// A client with an allocation.
    fn open(behaviour: ServerBehaviour) -> Self {
        let mut scene = Self::new(behaviour);
        scene.run(secs(1));
        assert!(scene.client.allocation().is_some(), "{:?}", scene.events);
        scene.events.clear();
        scene
    }

    /// Runs for this time, or until the allocation has ended.
    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        loop {
            for bytes in self.client.poll(self.now) {
                self.sent += 1;
                match self.lost.checked_sub(1) {
                    Some(left) => self.lost = left,
                    None => self.in_flight.extend(self.server.respond(&bytes)),
                }
            }
            self.events.extend(self.client.events());
            if let Some(bytes) = self.in_flight.pop_front() {
                self.now += Duration::from_millis(10);
                self.client.on_bytes(&bytes, self.now);
                continue;
            }
            match self.client.wakes_at(self.now).filter(|at| *at <= until) {
                Some(at) => self.now = at.max(self.now),
                None => {
                    self.now = self.now.max(until);
                    return;
                }
            }
        }
    }

    fn permit(&mut self, peer: &str) -> bool {
        let ip = at(peer).ip();
        self.client.create_permission(ip, self.now);
        self.run(secs(8));
        self.events.contains(&Event::Permitted(ip, true))
    }

    fn send(&mut self, to: &str, payload: &[u8]) -> Result<(), DatagramDrop> {
        let bytes = self.client.send(at(to), payload, self.now)?;
        assert_eq!(self.server.respond(&bytes), None);
        Ok(())
    }

    fn end_outcome(&self) -> Option<TurnOutcome> {
        match self.client.end_reason()? {
            AllocationEnd::Ended(outcome) => Some(outcome),
            AllocationEnd::Redirect(_) => Some(TurnOutcome::Redirect),
        }
    }
}

#[test]
fn allocation_authenticates_after_the_challenge() {
    for sha256 in [false, true] {
        let mut scene = Scene::new(ServerBehaviour { sha256, ..ServerBehaviour::default() });
        scene.run(secs(1));
        assert_eq!(scene.server.requests_by_method[&3], 2, "the first without authentication");
        let opened = scene.events.iter().find_map(|event| match event {
            Event::Opened(Allocation { relayed, mapped, ends }) => Some((*relayed, *mapped, *ends)),
            _ => None,
        });
        let ends = scene.began + secs(600) + Duration::from_millis(20);
        assert_eq!(opened, Some((at("9.9.9.9:5000"), Some(at("8.8.8.8:1000")), ends)));
        assert!(
            scene.events.contains(&Event::RequestEnded(RequestKind::Allocate, TurnOutcome::Done))
        );
    }
    let behaviour = ServerBehaviour { requires_auth: false, ..ServerBehaviour::default() };
    let mut scene = Scene::with(behaviour, rules(), None);
    scene.run(secs(1));
    assert!(scene.client.allocation().is_some(), "an open server needs no credentials");
}

#[test]
fn lost_requests_are_retransmitted_until_the_timeout() {
    let mut scene = Scene::new(ServerBehaviour::default());
    scene.lost = 2;
    scene.run(secs(2));
    assert!(scene.client.allocation().is_some());
    assert_eq!(scene.sent, 4, "the first request three times, the second once");
    let mut scene = Scene::new(ServerBehaviour::default());
    scene.lost = 100;
    scene.run(secs(60));
    assert_eq!(scene.end_outcome(), Some(TurnOutcome::Timeout));
    assert_eq!((scene.sent, scene.client.wakes_at(scene.now)), (4, None));
}

#[test]
fn data_needs_a_permission_and_gets_a_channel() {
    let mut scene = Scene::open(ServerBehaviour::default());
    assert_eq!(scene.send("7.7.7.7:1", b"early"), Err(DatagramDrop::NotPermitted));
    assert!(scene.permit("7.7.7.7:1"));
    scene.send("7.7.7.7:1", b"first").unwrap();
    scene.run(secs(1));
    assert_eq!(scene.server.channels.len(), 1);
    let bytes = scene.client.send(at("7.7.7.7:1"), b"second", scene.now).unwrap();
    assert_eq!(bytes.len(), 4 + 6, "on a channel");
    scene.server.respond(&bytes);
    scene.send("7.7.7.7:2", b"another port").unwrap();
    let expected: [(_, &[u8]); 3] =
        [("7.7.7.7:1", b"first"), ("7.7.7.7:1", b"second"), ("7.7.7.7:2", b"another port")];
    let expected = expected.map(|(peer, data)| (at(peer), data.to_vec()));
    assert_eq!(scene.server.relayed, expected);
    let long = vec![0; 3000];
    assert_eq!(scene.send("7.7.7.7:1", &long), Err(DatagramDrop::TooLong));
}

#[test]
fn data_is_accepted_from_permitted_addresses_only() {
    let mut scene = Scene::open(ServerBehaviour::default());
    let from = |text, payload: &[u8]| Some(Datagram { peer: at(text), payload: payload.to_vec() });
    let receive = |scene: &mut Scene, bytes: &[u8]| scene.client.on_bytes(bytes, scene.now);
    let data = Server::data(at("7.7.7.7:1"), b"hello");
    assert_eq!(receive(&mut scene, &data), None, "no permission");
    assert!(scene.permit("7.7.7.7:1"));
    assert_eq!(receive(&mut scene, &data), from("7.7.7.7:1", b"hello"));
    assert_eq!(receive(&mut scene, b"\x40\x00\x00\x02hi"), None, "not bound yet");
    scene.run(secs(1));
    assert_eq!(receive(&mut scene, b"\x40\x00\x00\x02hi"), from("7.7.7.7:1", b"hi"));
    assert_eq!(receive(&mut scene, b"\x40\x09\x00\x02hi"), None, "an unbound channel");
    scene.run(secs(1));
    let dropped =
        scene.events.iter().filter(|e| **e == Event::Dropped(TurnMessageError::Unexpected));
    assert_eq!(dropped.count(), 3);
}

#[test]
fn data_is_sent_without_channels_if_refused() {
    let mut scene =
        Scene::open(ServerBehaviour { refuses_channels: true, ..ServerBehaviour::default() });
    assert!(scene.permit("7.7.7.7:1"));
    for _ in 0..5 {
        scene.send("7.7.7.7:1", b"data").unwrap();
        scene.run(secs(1));
    }
    assert_eq!(scene.server.relayed.len(), 5);
    assert_eq!(scene.server.requests_by_method[&9], 1, "the channel is not requested again");
}

#[test]
fn everything_is_renewed_while_used() {
    let mut scene =
        Scene::open(ServerBehaviour { nonce_lifetime: 5, ..ServerBehaviour::default() });
    assert!(scene.permit("7.7.7.7:1"));
    scene.send("7.7.7.7:1", b"x").unwrap();
    scene.run(secs(1));
    for _ in 0..60 {
        scene.send("7.7.7.7:1", b"x").unwrap();
        scene.run(secs(60));
    }
    assert_eq!((scene.end_outcome(), scene.server.relayed.len()), (None, 61));
    // In an hour: a refresh every 5 min, a permission every 4 min, a channel every 9 min, and
    // repetitions with a new nonce after every fifth request.
    for (method, min, max) in [(4, 12, 18), (8, 8, 20), (9, 6, 12)] {
        let requests = scene.server.requests_by_method[&method];
        assert!((min..=max).contains(&requests), "method {method}: {requests}");
    }
    assert!(scene.client.allocation().is_some_and(|a| a.ends > scene.now));
}

#[test]
fn keep_alives_are_sent_over_udp_only() {
    let mut scene = Scene::open(ServerBehaviour::default());
    let before = scene.sent;
    scene.run(secs(290));
    assert!((13..=15).contains(&(scene.sent - before)), "{}", scene.sent - before);
    let tcp_rules =
        AllocationRules { keep_alive: None, timeouts: vec![secs(8)], stream: true, ..rules() };
    let mut scene = Scene::with(ServerBehaviour::default(), tcp_rules, credentials());
    scene.run(secs(290));
    assert_eq!(scene.sent, 2);
}

#[test]
fn failed_allocation_reports_its_reason() {
    let plain = ServerBehaviour::default;
    let refuses = |code| ServerBehaviour { refuses: Some(code), ..plain() };
    let assigns = |relayed| ServerBehaviour { relayed: at(relayed), ..plain() };
    let redirects = ServerBehaviour { redirects_to: Some(at("9.9.9.1:1")), ..plain() };
    for (behaviour, secret, expected) in [
        (refuses(486), SECRET, TurnOutcome::Quota),
        (refuses(508), SECRET, TurnOutcome::Quota),
        (refuses(403), SECRET, TurnOutcome::Forbidden),
        (refuses(437), SECRET, TurnOutcome::Mismatch),
        (refuses(440), SECRET, TurnOutcome::Unsupported),
        (refuses(500), SECRET, TurnOutcome::Refused),
        (plain(), "", TurnOutcome::Credentials),
        (plain(), "user\nwrong", TurnOutcome::Unauthorized),
        (plain(), "other\npass", TurnOutcome::Unauthorized),
        (ServerBehaviour { lifetime: 59, ..plain() }, SECRET, TurnOutcome::Impossible),
        (assigns("10.0.0.1:1"), SECRET, TurnOutcome::Impossible),
        (assigns("9.9.9.9:0"), SECRET, TurnOutcome::Impossible),
        (assigns("[2606::1]:1"), SECRET, TurnOutcome::Impossible),
        (redirects, SECRET, TurnOutcome::Redirect),
        (ServerBehaviour { forges_integrity: true, ..plain() }, SECRET, TurnOutcome::Timeout),
    ] {
        let mut scene = Scene::with(behaviour.clone(), rules(), Credentials::parse(secret).ok());
        scene.run(secs(60));
        assert_eq!(scene.end_outcome(), Some(expected), "{behaviour:?}");
        assert!(
            scene.events.contains(&Event::RequestEnded(RequestKind::Allocate, expected)),
            "{behaviour:?}"
        );
        assert!(scene.now - scene.began <= secs(61));
        assert!(!scene.server.allocated || behaviour.forges_integrity, "given back: {behaviour:?}");
    }
}

#[test]
fn unanswered_refresh_is_repeated() {
    let mut scene = Scene::open(ServerBehaviour::default());
    scene.run(secs(295));
    // All transmissions of the first request.
    scene.lost = 5;
    scene.run(secs(60));
    assert_eq!(scene.end_outcome(), None);
    let ends = scene.client.allocation().unwrap().ends;
    assert!(ends > scene.began + secs(900), "{:?}", ends - scene.began);
}

#[test]
fn unanswered_renewal_keeps_the_permission() {
    let mut scene = Scene::open(ServerBehaviour::default());
    assert!(scene.permit("7.7.7.7:1"));
    for _ in 0..23 {
        scene.send("7.7.7.7:1", b"x").unwrap();
        scene.run(secs(10));
    }
    // A keep-alive, and all transmissions of the first request.
    scene.lost = 5;
    scene.run(secs(25));
    scene.send("7.7.7.7:1", b"still permitted").unwrap();
    assert_eq!(scene.server.requests_by_method[&8], 2, "the first, and the repeated renewal");
    scene.lost = 1000;
    for _ in 0..30 {
        let _ = scene.send("7.7.7.7:1", b"x");
        scene.run(secs(10));
    }
    assert_eq!(scene.send("7.7.7.7:1", b"expired"), Err(DatagramDrop::NotPermitted));
}

#[test]
fn permanently_stale_nonce_ends_the_allocation() {
    let mut scene = Scene::new(ServerBehaviour { nonce_lifetime: 1, ..ServerBehaviour::default() });
    scene.run(secs(60));
    assert_eq!(scene.end_outcome(), Some(TurnOutcome::StaleNonce));
    assert_eq!(
        scene.server.requests_by_method[&3], 5,
        "without authentication, with it, and three repetitions"
    );
}

#[test]
fn refused_permission_does_not_end_the_allocation() {
    let forbidden = vec![at("7.7.7.7:1").ip()];
    let mut scene = Scene::open(ServerBehaviour { forbidden, ..ServerBehaviour::default() });
    assert!(!scene.permit("7.7.7.7:1"));
    assert!(scene.events.contains(&Event::Permitted(at("7.7.7.7:1").ip(), false)));
    assert!(scene.permit("7.7.7.8:1"));
    assert!(!scene.permit("10.0.0.1:1"), "not allowed by the policy");
    assert!(!scene.permit("[2606::1]:1"), "the relayed address is of IPv4");
    assert_eq!(scene.end_outcome(), None);
}

#[test]
fn allocation_lost_at_the_server_ends() {
    let mut scene = Scene::open(ServerBehaviour::default());
    scene.server.allocated = false;
    scene.client.create_permission(at("7.7.7.7:1").ip(), scene.now);
    scene.run(secs(1));
    assert_eq!(scene.end_outcome(), Some(TurnOutcome::Mismatch));
    let mut scene = Scene::open(ServerBehaviour::default());
    scene.lost = 1000;
    scene.run(secs(590));
    assert_eq!(scene.end_outcome(), None, "it lasts until its lifetime ends");
    scene.run(secs(20));
    assert_eq!(scene.end_outcome(), Some(TurnOutcome::Expired));
}

#[test]
fn release_ends_with_or_without_a_response() {
    let mut scene = Scene::open(ServerBehaviour::default());
    scene.client.close(scene.now);
    scene.run(secs(1));
    assert_eq!((scene.end_outcome(), scene.server.allocated), (Some(TurnOutcome::Released), false));
    let mut scene = Scene::open(ServerBehaviour::default());
    scene.lost = 1000;
    scene.client.close(scene.now);
    scene.run(secs(60));
    assert_eq!(scene.end_outcome(), Some(TurnOutcome::Released), "no response");
    let mut scene =
        Scene::open(ServerBehaviour { nonce_lifetime: 3, ..ServerBehaviour::default() });
    assert!(scene.permit("7.7.7.7:1"));
    scene.client.close(scene.now);
    scene.run(secs(1));
    assert!(!scene.server.allocated, "repeated with a new nonce");
}

#[test]
fn responses_must_match_a_request_and_be_authentic() {
    let mut scene = Scene::open(ServerBehaviour::default());
    scene.client.create_permission(at("7.7.7.7:1").ip(), scene.now);
    let request = scene.client.poll(scene.now).pop().unwrap();
    let response = scene.server.respond(&request).unwrap();
    type Change = fn(&mut Vec<u8>);
    let without_integrity: Change = |bytes| {
        bytes.truncate(20);
        bytes[3] = 0;
    };
    let changes: [(Change, _); 6] = [
        // The transaction id.
        (|bytes| bytes[8] ^= 1, TurnMessageError::WrongTransaction),
        // The method: success of another request.
        (|bytes| bytes[1] ^= 1, TurnMessageError::WrongTransaction),
        // The integrity value.
        (|bytes| *bytes.last_mut().unwrap() ^= 1, TurnMessageError::Unauthentic),
        (without_integrity, TurnMessageError::Unauthentic),
        (|bytes| bytes.truncate(30), TurnMessageError::Malformed),
        (|bytes| bytes.resize(5000, 0), TurnMessageError::Oversized),
    ];
    for (change, error) in changes {
        let mut bytes = response.clone();
        change(&mut bytes);
        assert_eq!(scene.client.on_bytes(&bytes, scene.now), None);
        assert_eq!(scene.client.events(), [Event::Dropped(error)]);
    }
    scene.client.on_bytes(&response, scene.now);
    assert!(scene.client.events().contains(&Event::Permitted(at("7.7.7.7:1").ip(), true)));
    scene.client.on_bytes(&response, scene.now);
    assert_eq!(
        scene.client.events(),
        [Event::Dropped(TurnMessageError::WrongTransaction)],
        "the second time"
    );
}

proptest! {
    /// In every phase.
    #[test]
    fn arbitrary_messages_change_nothing(
        open: bool,
        messages in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..1600), 1..20),
    ) {
        let mut scene = Scene::new(ServerBehaviour::default());
        if open {
            scene.run(secs(1));
        }
        let before = scene.client.allocation();
        for bytes in messages {
            let delivered = scene.client.on_bytes(&bytes, scene.now);
            prop_assert_eq!(delivered, None);
        }
        prop_assert_eq!(scene.client.allocation(), before);
        prop_assert_eq!(scene.client.end_reason(), None);
    }

    /// With a valid header, the bytes get further into the decoder.
    #[test]
    fn arbitrary_attributes_never_panic(
        kind in prop_oneof![Just([1, 3]), Just([1, 0x13]), Just([0, 0x17]), Just([1, 8]), Just([1, 0x19])],
        bytes in proptest::collection::vec(any::<u8>(), 0..300),
    ) {
        let mut scene = Scene::open(ServerBehaviour::default());
        let mut message = kind.to_vec();
        message.extend_from_slice(&u16::try_from(bytes.len()).unwrap().to_be_bytes());
        message.extend_from_slice(&[0x21, 0x12, 0xa4, 0x42]);
        message.extend_from_slice(&[3; 12]);
        message.extend_from_slice(&bytes);
        prop_assert_eq!(scene.client.on_bytes(&message, scene.now), None);
    }

    /// A challenge contains the values with the most complex parsers.
    #[test]
    fn modified_challenge_never_panics(changes in proptest::collection::vec((0..120usize, any::<u8>()), 1..6)) {
        let mut scene = Scene::new(ServerBehaviour { sha256: true, ..ServerBehaviour::default() });
        let request = scene.client.poll(scene.now).pop().unwrap();
        let mut response = scene.server.respond(&request).unwrap();
        for (at, to) in changes {
            if let Some(byte) = response.get_mut(at) {
                *byte = to;
            }
        }
        scene.client.on_bytes(&response, scene.now);
        scene.run(secs(60));
        prop_assert!(scene.sent <= 12, "{}", scene.sent);
    }

    /// With any losses, the allocation succeeds or fails within the timeouts of two requests.
    #[test]
    fn allocation_succeeds_or_fails_in_time(
        lost in 0..12usize,
        nonce_lifetime in 0..4usize,
        sha256: bool,
    ) {
        let mut scene = Scene::new(ServerBehaviour { nonce_lifetime, sha256, ..ServerBehaviour::default() });
        scene.lost = lost;
        scene.run(secs(31));
        prop_assert!(scene.client.allocation().is_some() || scene.end_outcome().is_some());
        prop_assert!(scene.sent <= 4 * 5 + 2);
    }
}
