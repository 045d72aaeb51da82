//! Tests of the resolver with simulated name servers. The NAT lab has real ones.

use super::{
    cache::{FRESH_FOR, STALE_FOR},
    *,
};
use crate::identity::peer_id_of;
use proptest::prelude::*;
use std::{cell::Cell, future::ready};

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn addr(text: &str) -> Multiaddr {
    text.parse().unwrap()
}

fn query(name: &str) -> Query {
    Query { name: name.into(), family: None }
}

fn limits() -> Limits {
    Limits { running: 2, rate: TokenRate::per_second(1, 4) }
}

/// The answer of the cache itself; `None` if the caller has to wait.
fn cached(cache: &mut Cache, name: &str, now: Instant) -> Option<Answer> {
    match cache.plan(&query(name), now) {
        Plan::Answer(answer) => Some(answer),
        Plan::Wait { .. } | Plan::LookUp { .. } => None,
    }
}

fn look_up(cache: &mut Cache, name: &str, answer: Answer, now: Instant) -> Answer {
    let Plan::LookUp { finished, .. } = cache.plan(&query(name), now) else { panic!("no lookup") };
    cache.finish(query(name), answer, now);
    finished.borrow().clone().unwrap()
}

#[test]
fn changed_addresses_are_followed() {
    let mut cache = Cache::new(limits());
    let now = Instant::now();
    look_up(&mut cache, "a", Ok(vec![ip("1.1.1.1")]), now).unwrap();
    assert_eq!(cached(&mut cache, "a", now + FRESH_FOR / 2), Some(Ok(vec![ip("1.1.1.1")])));

    let moved = Ok(vec![ip("2.2.2.2")]);
    assert_eq!(look_up(&mut cache, "a", moved.clone(), now + FRESH_FOR), moved);
    let deleted = Err(ResolveError::NotFound);
    assert_eq!(look_up(&mut cache, "a", deleted.clone(), now + FRESH_FOR * 2), deleted);
}

#[test]
fn last_addresses_outlast_silent_name_servers_for_a_day() {
    let mut cache = Cache::new(limits());
    let now = Instant::now();
    let known = Ok(vec![ip("1.1.1.1")]);
    let silence = Err(ResolveError::NoAnswer);

    look_up(&mut cache, "a", known.clone(), now).unwrap();
    assert_eq!(look_up(&mut cache, "a", silence.clone(), now + STALE_FOR / 2), known);
    assert_eq!(look_up(&mut cache, "a", silence.clone(), now + STALE_FOR), silence);
}

#[test]
fn lookups_are_shared_and_limited() {
    let mut cache = Cache::new(limits());
    let now = Instant::now();
    let busy = Some(Err(ResolveError::Busy));
    assert!(matches!(cache.plan(&query("a"), now), Plan::LookUp { .. }));
    assert!(matches!(cache.plan(&query("a"), now), Plan::Wait { .. }));
    assert!(matches!(cache.plan(&query("b"), now), Plan::LookUp { .. }));
    assert_eq!(cached(&mut cache, "c", now), busy, "two are running");

    cache.finish(query("a"), Err(ResolveError::NotFound), now);
    for name in ["c", "d"] {
        look_up(&mut cache, name, Err(ResolveError::NotFound), now).unwrap_err();
    }
    assert_eq!(cached(&mut cache, "e", now), busy, "four were started in this second");
    assert_eq!(cached(&mut cache, "e", now + Duration::from_secs(1)), None);
}

#[tokio::test]
async fn slow_name_delays_no_other() {
    let resolver = Resolver::new(limits(), |query| {
        if query.name == "slow" {
            thread::sleep(Duration::from_secs(60));
        }
        Ok(vec![ip("1.1.1.1")])
    });
    tokio::select! {
        biased;
        _ = resolver.sockets("slow", 1) => panic!("the slow name came first"),
        found = resolver.sockets("quick", 1) => assert_eq!(found.unwrap()[0].to_string(), "1.1.1.1:1"),
    }
}

#[tokio::test]
async fn system_resolves_localhost_in_the_wanted_family() {
    let resolver = Resolver::for_settings();
    let found = resolver.multiaddrs(&addr("/dns4/LocalHost/udp/9/quic-v1")).await;
    assert_eq!(found, Ok(vec![addr("/ip4/127.0.0.1/udp/9/quic-v1")]));

    assert_eq!(resolver.sockets("[::1]", 9).await.unwrap()[0].to_string(), "[::1]:9");
    for invalid in ["", "a\0b", &"a".repeat(1000)] {
        assert_eq!(resolver.sockets(invalid, 9).await, Err(ResolveError::NotFound));
    }
}

#[tokio::test]
async fn dnsaddr_lists_the_addresses_of_its_peer() {
    let [peer, other] = [1, 2].map(|n| peer_id_of(&[n; 32]).unwrap());
    let lookups = Cell::new(0);
    let records = |name: String| {
        lookups.set(lookups.get() + 1);
        ready(match name.as_str() {
            "_dnsaddr.all" => Ok(vec![
                format!("dnsaddr=/ip4/1.1.1.1/tcp/1/p2p/{other}"),
                format!("dnsaddr=/dnsaddr/one/p2p/{peer}"),
                "v=spf1".into(),
                "dnsaddr=/nonsense".into(),
            ]),
            "_dnsaddr.one" => Ok(vec![format!("dnsaddr=/dns/one/tcp/1/p2p/{peer}")]),
            "_dnsaddr.loop" => Ok(vec![format!("dnsaddr=/dnsaddr/loop/p2p/{peer}"); 100]),
            _ => Err(ResolveError::NoAnswer),
        })
    };
    let expand = async |name: &str| {
        dnsaddr::expand(&addr(&format!("/dnsaddr/{name}/p2p/{peer}")), records).await
    };

    assert_eq!(expand("all").await, Ok(vec![addr(&format!("/dns/one/tcp/1/p2p/{peer}"))]));
    assert_eq!(expand("silent").await, Err(ResolveError::NoAnswer));
    lookups.set(0);
    assert_eq!(expand("loop").await, Err(ResolveError::NotFound));
    assert_eq!(lookups.get(), 8);
}

proptest! {
    #[test]
    fn both_families_come_early_and_once(ips in proptest::collection::vec(any::<IpAddr>(), 1..60)) {
        let ordered = alternate_families([ips.clone(), ips.clone()].concat());
        let families = |ips: &[IpAddr]| Family::ALL.map(|it| ips.iter().any(|ip| Family::of(*ip) == it));

        prop_assert_eq!(ordered[0], ips[0]);
        prop_assert_eq!(families(&ordered[..ordered.len().min(2)]), families(&ips));
        prop_assert!(ordered.len() <= MAX_ADDRESSES.min(ips.len()));
    }
}
