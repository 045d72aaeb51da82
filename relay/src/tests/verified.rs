//! Verified bodies, valid and invalid.

use super::{
    scripted::{Range, Reply, Step},
    world::{Node, Role, ScriptedServer, TIMEOUTS, blob, config, noise, raw, shards_of},
};
use crate::{
    content::MAX_BLOB_LEN,
    transport,
    wire::{
        Code, Encoding, ExchangeError, ExchangeTimeouts, GROUP_LEN, Request, ServedFrom, get_blob,
        get_groups, group_count, send_request,
    },
};
use libp2p::identity::Keypair;
use nsn_shard::pool::{PoolConfig, dial};
use quinn::Connection;
use std::time::Duration;

const GROUP: u64 = GROUP_LEN as u64;

/// Lengths at the boundaries of chunks, groups and trees.
pub(super) const BOUNDARY_LENGTHS: [usize; 8] =
    [1, 1024, 16 * 1024 - 1, 16 * 1024, 16 * 1024 + 1, 100_000, 1 << 20, 16 << 20];

/// Settings with which every content is a single shard.
pub(super) fn one_shard() -> crate::Config {
    shards_of(MAX_BLOB_LEN)
}

async fn connect(server: &ScriptedServer) -> Connection {
    let identity = Keypair::generate_ed25519();
    let windows = transport::Windows::SHARDS;
    let idle = Duration::from_secs(30);
    let tls = transport::client_config(&identity, server.source.peer, windows, idle).unwrap();
    let endpoint = transport::client_endpoint(1 << 20).unwrap();
    dial(&endpoint, &tls, &server.source.addrs, &PoolConfig::default()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_and_groups_of_awkward_sizes_verify() {
    let origin = Node::start(Role::Origin, one_shard()).await;
    let connection = raw(&origin).await;
    for (seed, len) in (30..).zip(BOUNDARY_LENGTHS) {
        let bytes = noise(len, seed);
        let id = origin.publish_shard(&bytes).await;
        let total = u32::try_from(len).unwrap();

        let whole = get_groups(&connection, id, None, false, TIMEOUTS).await.unwrap();
        assert_eq!((whole.span().total(), whole.source()), (total, Some(ServedFrom::Disk)));
        assert!(whole.span().proves_total());
        assert!(whole.all().await.unwrap() == bytes, "{len}: the bytes differ");

        let last = group_count(total) - 1;
        for group in [0, last, last / 3, last / 2 + 1, last.saturating_sub(1)] {
            let group = group.min(last);
            let at = group * GROUP_LEN;
            let end = total.min(at + GROUP_LEN);
            // Any byte of a group selects the whole group.
            let range = Some((u64::from(end) - 1, u64::from(end)));
            let part = get_groups(&connection, id, range, false, TIMEOUTS).await.unwrap();
            assert_eq!(part.span().proves_total(), group == last);
            let (received, rest) = part.next().await.unwrap().unwrap();
            assert_eq!(received.index, group);
            assert!(received.bytes == bytes[at as usize..end as usize], "{len}: {group}");
            assert!(rest.next().await.unwrap().is_none());
        }
        // Raw bodies work too.
        let pending = get_blob(&connection, id, false, TIMEOUTS).await.unwrap();
        assert_eq!(pending.verified(TIMEOUTS.stall).await.unwrap(), bytes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn header_has_the_exact_length() {
    let origin = Node::start(Role::Origin, one_shard()).await;
    let id = origin.publish_shard(&noise(100_000, 40)).await;
    let connection = raw(&origin).await;
    let get = |range| Request::Get { id, range, encoding: Encoding::Verified, fill: false };
    // Two groups of seven: three nodes lie above them.
    let answer =
        send_request(&connection, &get(Some((GROUP - 1, GROUP + 1))), TIMEOUTS).await.unwrap();
    assert_eq!((answer.header().length, answer.header().total), (2 * GROUP + 3 * 64, 100_000));
    let body = answer.body(1 << 20, TIMEOUTS.stall, |_| {}).await.unwrap();
    assert_eq!(body.len() as u64, 2 * GROUP + 3 * 64);
    let answer = send_request(&connection, &get(None), TIMEOUTS).await.unwrap();
    assert_eq!(answer.header().length, 100_000 + 6 * 64);
    for range in [(5, 5), (6, 5), (0, 100_001), (100_000, 100_001), (0, u64::MAX)] {
        let error = send_request(&connection, &get(Some(range)), TIMEOUTS).await.unwrap_err();
        assert!(matches!(error, ExchangeError::Refused { code: Code::Range, .. }), "{error}");
    }
    assert_eq!(origin.refusals("range"), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn verified_request_fills_if_allowed() {
    let origin = Node::start(Role::Origin, one_shard()).await;
    let relay = Node::relay_of([origin.source()], config()).await;
    let bytes = noise(300_000, 41);
    let id = origin.publish_shard(&bytes).await;
    let connection = raw(&relay).await;
    let range = Some((200_000, 200_001));
    let error = get_groups(&connection, id, range, false, TIMEOUTS).await.err().unwrap();
    assert!(matches!(error, ExchangeError::Refused { code: Code::NotFound, .. }), "{error}");
    assert_eq!(relay.fetches(), 0);
    let groups = get_groups(&connection, id, range, true, TIMEOUTS).await.unwrap();
    let at = 200_000 / GROUP_LEN as usize * GROUP_LEN as usize;
    assert_eq!(groups.all().await.unwrap(), bytes[at..at + GROUP_LEN as usize]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_violation_is_detected_and_named() {
    type Violation = fn(&mut Reply, Range);
    type ErrorCheck = fn(&ExchangeError) -> bool;
    let violations: [(&str, Violation, ErrorCheck); 14] = [
        (
            "a byte of the data",
            |reply, _| *reply.body.last_mut().unwrap() ^= 1,
            |error| matches!(error, ExchangeError::WrongGroup { group: 2, .. }),
        ),
        (
            "a byte of the root's hashes",
            |reply, _| reply.body[0] ^= 1,
            |error| matches!(error, ExchangeError::WrongGroup { group: 2, .. }),
        ),
        (
            "a byte of a hash further down",
            |reply, _| reply.body[64 + 40] ^= 1,
            |error| matches!(error, ExchangeError::WrongGroup { group: 2, .. }),
        ),
        (
            "another group's data",
            |reply, _| reply.body.splice(0.., noise(reply.body.len(), 44)).for_each(drop),
            |error| matches!(error, ExchangeError::WrongGroup { group: 2, .. }),
        ),
        (
            "a shorter blob",
            |reply, range| reply.claim(3 * GROUP_LEN, range),
            |error| matches!(error, ExchangeError::WrongGroup { .. }),
        ),
        (
            "a longer blob",
            |reply, range| reply.claim(20 * GROUP_LEN, range),
            |error| matches!(error, ExchangeError::WrongGroup { .. }),
        ),
        (
            "a total that the length denies",
            |reply, _| reply.header.total = 100 * GROUP,
            |error| matches!(error, ExchangeError::Promise { .. }),
        ),
        (
            "a length that the total denies",
            |reply, _| reply.header.length = u64::MAX,
            |error| matches!(error, ExchangeError::Promise { length: u64::MAX, .. }),
        ),
        (
            "a blob above 16 MiB",
            |reply, _| reply.header.total = 16 * 1024 * 1024 + 1,
            |error| matches!(error, ExchangeError::Promise { .. }),
        ),
        (
            "an empty blob",
            |reply, _| reply.header.total = 0,
            |error| matches!(error, ExchangeError::Promise { .. }),
        ),
        (
            "too little",
            |reply, _| reply.body.truncate(1000),
            |error| matches!(error, ExchangeError::TooLittle { got: 1000, .. }),
        ),
        (
            "too much",
            |reply, _| reply.body.push(0),
            |error| matches!(error, ExchangeError::TooMuch(_)),
        ),
        (
            "nothing",
            |reply, _| reply.steps = vec![Step::Header, Step::Silence],
            |error| matches!(error, ExchangeError::Stalled(_)),
        ),
        (
            "a reset",
            |reply, _| {
                reply.steps = vec![Step::Header, Step::Bytes(20), Step::Reset(Code::Corrupt)]
            },
            |error| matches!(error, ExchangeError::Reset(Code::Corrupt)),
        ),
    ];
    let (id, bytes) = blob(7 * GROUP_LEN as usize - 5, 43);
    let range = Some((2 * GROUP, 2 * GROUP + 1));
    let timeouts = ExchangeTimeouts { stall: Duration::from_millis(500), ..TIMEOUTS };
    for (what, violate, is_expected) in violations {
        let server = ScriptedServer::of(&[(id, bytes.clone())], move |get, mut reply| {
            violate(&mut reply, get.range);
            reply
        });
        let connection = connect(&server).await;
        let error = match get_groups(&connection, id, range, false, timeouts).await {
            Ok(groups) => groups.all().await.unwrap_err(),
            Err(error) => error,
        };
        assert!(is_expected(&error), "{what}: {error:?}");
        // The violation is detected in a request for the whole blob too.
        match get_groups(&connection, id, None, false, timeouts).await {
            Ok(groups) => drop(groups.all().await.unwrap_err()),
            Err(error) => assert!(matches!(error, ExchangeError::Promise { .. }), "{what}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn withholding_service_denies_every_blob() {
    let node = Node::start_withholding(Role::Origin, one_shard()).await;
    let id = node.publish_shard(&noise(50_000, 45)).await;
    node.wait_for_record(id, true).await;
    let connection = raw(&node).await;
    let get = |encoding| Request::Get { id, range: None, encoding, fill: true };
    let requests = [get(Encoding::Raw), get(Encoding::Verified), Request::Has { ids: vec![id] }];
    for (count, request) in (1..).zip(requests) {
        let error = send_request(&connection, &request, TIMEOUTS).await.unwrap_err();
        assert!(matches!(error, ExchangeError::Refused { code: Code::NotFound, .. }), "{error}");
        assert_eq!(node.refusals("not_found"), count);
    }
    assert!(node.viewer().await.status().await.unwrap().origin);
    assert_eq!(node.relay.status().origin.unwrap().blobs, 2);
}
