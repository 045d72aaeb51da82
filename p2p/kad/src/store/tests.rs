use super::{ProviderRank::*, *};
use crate::fixtures::{peer, tcp};
use proptest::prelude::*;

const TTL: Duration = Duration::from_secs(100);

fn limits() -> StoreLimits {
    StoreLimits { per_key: 3, per_provider: 4, providers: 5, total: 10, ..StoreLimits::default() }
}

fn store(now: Instant) -> Store {
    store_with(limits(), now)
}

fn store_with(limits: StoreLimits, now: Instant) -> Store {
    Store::new(peer(0), limits, AddressPolicy::Global, TTL, now)
}

/// Adds a record of key `n` without addresses.
fn add(
    store: &mut Store,
    n: u32,
    provider: u8,
    rank: ProviderRank,
    now: Instant,
) -> Result<(), RecordRefusal> {
    store.add(&key(n), &peer(provider), &[], rank, now)
}

fn key(n: u32) -> RecordKey {
    Key::test(n).record_key()
}

/// Asserts that the indexes are consistent and the limits hold.
fn check(store: &Store) {
    let mut records = 0;
    for (_, provider) in store.providers.iter() {
        assert!(provider.count() > 0, "providers without records must be removed");
        records += provider.count() as usize;
    }
    assert_eq!(records, store.len());
    store.records.check(&store.providers.iter().map(|(n, p)| (n, p.records)).collect());
    let limits = &store.limits;
    assert!(store.len() <= limits.total && store.providers.len() <= limits.providers);
    for id in store.records.ids() {
        let key = *store.records.get(id).unwrap().key();
        assert!(store.records.of_key(&key).count() <= limits.per_key);
    }
    let counts = store.providers.iter().map(|(_, p)| p.count() as usize);
    assert!(counts.max().unwrap_or_default() <= limits.per_provider);
}

fn providers(store: &Store, n: u32, now: Instant) -> Vec<PeerId> {
    store.providers_at(&Key::test(n), now).into_iter().map(|r| r.provider).collect()
}

#[test]
fn records_expire_after_their_lifetime() {
    let now = Instant::now();
    let mut store = store(now);
    add(&mut store, 1, 1, Unbound, now).unwrap();
    add(&mut store, 1, 2, Unbound, now + TTL / 2).unwrap();
    assert_eq!(providers(&store, 1, now), [peer(2), peer(1)], "the newest first");
    assert_eq!(providers(&store, 1, now + TTL), [peer(2)]);
    assert_eq!(store.expire(now + TTL, 100), 1);
    assert_eq!(store.len(), 1);
    add(&mut store, 1, 2, Unbound, now + TTL).unwrap();
    assert_eq!(store.expire(now + TTL + TTL / 2, 100), 0, "renewed");
    assert_eq!(store.expire(now + TTL + TTL, 100), 1);
    assert!(store.is_empty() && store.providers.len() == 0);
    check(&store);
}

#[test]
fn suspended_time_counts_towards_expiry() {
    let now = Instant::now();
    let mut store = store(now);
    add(&mut store, 1, 1, Unbound, now).unwrap();
    store.add_suspended_time(TTL / 2);
    assert_eq!(providers(&store, 1, now), [peer(1)]);
    add(&mut store, 1, 2, Unbound, now).unwrap();
    let record = &store.providers_at(&Key::test(1), now)[0];
    assert_eq!((record.provider, record.expires), (peer(2), Some(now + TTL)));
    assert_eq!(providers(&store, 1, now + TTL / 2), [peer(2)]);
    store.add_suspended_time(TTL);
    assert_eq!(store.expire(now, 100), 2);
    // A clock that was decades behind.
    store.add_suspended_time(Duration::MAX);
    add(&mut store, 1, 1, Unbound, now).unwrap();
    assert_eq!(store.expire(now, 100), 0);
    assert_eq!(providers(&store, 1, now), [peer(1)]);
}

#[test]
fn presence_query_reports_recent_records() {
    let now = Instant::now();
    let mut store = store(now);
    for (n, provider, after) in [(1, 1, TTL / 4), (2, 1, TTL / 2), (3, 2, TTL / 2), (4, 1, TTL / 2)]
    {
        add(&mut store, n, provider, Unbound, now + after).unwrap();
    }
    let present = |provider: u8, seconds: u64| {
        let (provider, within) = ([provider; 32], Duration::from_secs(seconds));
        let query = PresenceQuery { provider, within, keys: (0..=4).map(Key::test).collect() };
        store.answer_presence_query(&query, now + TTL * 3 / 4)
    };
    assert_eq!(present(1, 50), [0b10110]);
    assert_eq!(present(1, 49), [0b10100], "the first was received half a lifetime ago");
    assert_eq!(present(2, 50), [0b01000]);
    assert_eq!(present(3, 50), [0], "it has no records");
    let query = [&[1; 32][..], &[0, 0, 0, 100], Key::test(1).as_bytes()].concat();
    let record = store.get(&RecordKey::new(&query)).unwrap();
    assert_eq!((record.value.as_slice(), record.key.as_ref().len()), (&[1][..], 0));
}

#[test]
fn new_addresses_apply_to_all_records() {
    let now = Instant::now();
    let mut store = store(now);
    let at = |port| vec![tcp(port)];
    for n in 1..=2 {
        store.add(&key(n), &peer(1), &at(1), Unbound, now).unwrap();
    }
    store.update_addresses(&peer(1), &at(2));
    store.update_addresses(&peer(1), &[]);
    store.update_addresses(&peer(2), &at(2));
    for n in 1..=2 {
        let found = store.providers_at(&Key::test(n), now);
        assert_eq!((found.len(), &found[0].addresses), (1, &at(2)));
    }
    assert_eq!(store.addresses_of(&peer(1)), at(2));
    assert!(store.addresses_of(&peer(2)).is_empty(), "it has no records");
}

#[test]
fn expiry_is_limited_per_call() {
    let now = Instant::now();
    let mut store = store(now);
    for n in 0..4 {
        add(&mut store, n, 1, Unbound, now).unwrap();
    }
    assert_eq!(store.expire(now + TTL, 3), 3);
    assert_eq!(store.expire(now + TTL, 3), 1);
}

#[test]
fn each_limit_has_its_refusal_reason() {
    let now = Instant::now();
    let mut store = store(now);
    for n in 1..=3 {
        add(&mut store, 1, n, Unbound, now).unwrap();
    }
    assert_eq!(add(&mut store, 1, 4, Unbound, now), Err(RecordRefusal::PerKey));
    assert_eq!(add(&mut store, 1, 3, Unbound, now), Ok(()), "renewal is not refused");
    for n in 2..=4 {
        add(&mut store, n, 1, Unbound, now).unwrap();
    }
    assert_eq!(add(&mut store, 5, 1, Unbound, now), Err(RecordRefusal::PerProvider));
    for n in 4..=5 {
        add(&mut store, u32::from(n) + 20, n, Unbound, now).unwrap();
    }
    assert_eq!(add(&mut store, 30, 6, Unbound, now), Err(RecordRefusal::Providers));
    add(&mut store, 31, 5, Unbound, now).unwrap();
    add(&mut store, 32, 5, Unbound, now).unwrap();
    assert_eq!(store.len(), 10);
    assert_eq!(add(&mut store, 33, 5, Unbound, now), Err(RecordRefusal::Total));
    let short = RecordKey::new(&[1u8, 2, 3]);
    assert_eq!(store.add(&short, &peer(1), &[], Unbound, now), Err(RecordRefusal::KeySize));
    let multihash = libp2p::multihash::Multihash::wrap(0x12, &[1; 32]).unwrap();
    let rsa = PeerId::from_multihash(multihash).unwrap();
    assert_eq!(store.add(&key(1), &rsa, &[], Unbound, now), Err(RecordRefusal::ForeignProvider));
}

#[test]
fn flood_leaves_own_keys_intact() {
    let now = Instant::now();
    let mut store = store(now);
    store.provide(Key::test(1));
    for n in 0..200u8 {
        let _ = add(&mut store, u32::from(n) % 7, n.max(1), Unbound, now);
    }
    assert!(store.len() <= 10);
    assert_eq!(providers(&store, 1, now).first(), Some(&peer(0)));
    store.provide(Key::test(99));
    assert_eq!(providers(&store, 99, now), [peer(0)]);
    store.stop_providing(&Key::test(99));
    assert!(providers(&store, 99, now).is_empty());
}

#[test]
fn only_the_latest_allowed_addresses_are_stored() {
    let now = Instant::now();
    let mut store = store(now);
    let addrs = |list: &[&str]| list.iter().map(|a| a.parse().unwrap()).collect::<Vec<_>>();
    let stored = |store: &Store| store.providers_at(&Key::test(1), now)[0].addresses.clone();
    let sent = addrs(&[
        "/ip4/127.0.0.1/tcp/1",
        "/ip4/8.8.8.8/tcp/1",
        "/ip4/8.8.8.8/tcp/2",
        "/ip4/8.8.8.8/tcp/3",
    ]);
    store.add(&key(1), &peer(1), &sent, Unbound, now).unwrap();
    assert_eq!(stored(&store), addrs(&["/ip4/8.8.8.8/tcp/1", "/ip4/8.8.8.8/tcp/2"]));
    store.add(&key(2), &peer(1), &addrs(&["/ip4/9.9.9.9/tcp/1"]), Unbound, now).unwrap();
    assert_eq!(stored(&store), addrs(&["/ip4/9.9.9.9/tcp/1"]));
}

#[test]
fn response_for_a_full_key_fits_kad() {
    let now = Instant::now();
    let mut store = store_with(StoreLimits::default(), now);
    let long = |host: usize, port: u16| -> Multiaddr {
        format!("/dns/{}/tcp/{port}", "a".repeat(host)).parse().unwrap()
    };
    // Two bytes each for the protocol and the length of the name, three for TCP and its port.
    let (longest, too_long) = (MAX_ADDRESS_BYTES - 5, MAX_ADDRESS_BYTES - 4);
    let sent: Vec<_> =
        (1..9).flat_map(|port| [long(too_long, port), long(longest, port)]).collect();
    assert_eq!((sent[0].len(), sent[1].len()), (MAX_ADDRESS_BYTES + 1, MAX_ADDRESS_BYTES));
    for n in 1..=40 {
        let _ = store.add(&key(1), &peer(n), &sent, Unbound, now);
    }
    let records = store.providers_at(&Key::test(1), now);
    assert_eq!(records.len(), 20);
    for record in &records {
        assert_eq!(record.addresses, [long(longest, 1), long(longest, 2)]);
    }
    let framed = |bytes: usize| bytes + 3;
    let of_peer = |record: &ProviderRecord| {
        let addresses: usize = record.addresses.iter().map(|a| framed(a.len())).sum();
        framed(framed(record.provider.to_bytes().len()) + addresses + 2)
    };
    let bytes: usize = records.iter().map(of_peer).sum();
    assert!(bytes < 12 * 1024, "{bytes}");
}

#[test]
fn provider_can_read_back_its_record() {
    let now = Instant::now();
    let mut store = store(now);
    let key = Key::test(1);
    store.add(&key.record_key(), &peer(1), &[], Unbound, now).unwrap();
    let expiry = |n: u8| {
        let name = RecordKey::new(&key.presence_name(&[n; 32]));
        store.get(&name).map(|record| record.into_owned().expires)
    };
    assert_eq!(expiry(1), Some(Some(now + TTL)));
    assert_eq!(expiry(2), None);
    assert!(store.get(&key.record_key()).is_none(), "a key alone names no record");
}

#[test]
fn bound_provider_evicts_an_unbound_one() {
    let now = Instant::now();
    let mut store = store(now);
    for n in 1..=3 {
        add(&mut store, 1, n, Unbound, now).unwrap();
    }
    add(&mut store, 1, 4, Bound, now).unwrap();
    assert_eq!(providers(&store, 1, now).len(), 3);
    assert!(!providers(&store, 1, now).contains(&peer(1)), "the oldest of the unbound");
    // The limit is five providers.
    for n in 5..=6 {
        add(&mut store, n.into(), n, Bound, now).unwrap();
    }
    assert_eq!(add(&mut store, 9, 7, Unbound, now), Err(RecordRefusal::Providers));
    add(&mut store, 9, 8, Bound, now).unwrap();
    assert_eq!(store.providers.len(), 5);
    for n in 20..40 {
        let _ = add(&mut store, n, 4, Bound, now);
        let _ = add(&mut store, n, 5, Bound, now);
    }
    assert_eq!(store.len(), 10);
    let removed = store.take_removed();
    assert_eq!((removed.for_key, removed.for_provider), (1, 1));
    assert!(providers(&store, 6, now) == [peer(6)], "the smallest bound provider keeps its record");
    check(&store);
}

#[test]
fn full_store_evicts_from_the_largest_provider() {
    let now = Instant::now();
    let mut store = store_with(StoreLimits { per_provider: 100, ..limits() }, now);
    for n in 0..10 {
        add(&mut store, n, 1, Unbound, now).unwrap();
    }
    assert_eq!(add(&mut store, 99, 1, Unbound, now), Err(RecordRefusal::Total));
    let results = (100..200).map(|n| add(&mut store, n, 2, Unbound, now));
    let refused = results.filter(|result| *result == Err(RecordRefusal::Total)).count();
    assert_eq!(refused, 95, "both providers have five records");
    for n in 200..300 {
        let _ = add(&mut store, n, 3, Bound, now);
    }
    let record_count = |store: &Store, n| {
        store.providers.number(&[n; 32]).and_then(|n| store.providers.get(n)).map(|p| p.count())
    };
    assert_eq!(
        (record_count(&store, 1), record_count(&store, 2), record_count(&store, 3)),
        (None, None, Some(10))
    );
    assert_eq!(store.take_removed().for_total, 5 + 10, "a provider does not evict its own records");
    check(&store);
}

#[test]
fn graylisted_records_are_hidden_and_removed() {
    let now = Instant::now();
    let mut store = store(now);
    for n in 0..4 {
        add(&mut store, n, 1, Bound, now).unwrap();
    }
    add(&mut store, 0, 2, Unbound, now).unwrap();
    store.on_reputation(|key| if *key == [1; 32] { Graylisted } else { Unbound });
    assert_eq!(providers(&store, 0, now), [peer(2)]);
    let again = add(&mut store, 5, 1, Graylisted, now);
    assert_eq!(again, Err(RecordRefusal::Graylisted));
    assert_eq!((store.expire(now, 3), store.expire(now, 3), store.len()), (3, 1, 1));
    assert_eq!(store.take_removed().graylisted, 4);
}

#[test]
fn rate_limit_applies_before_validation() {
    let now = Instant::now();
    let limits = StoreLimits { burst: 2, rate: 1, ..limits() };
    let mut store = store_with(limits, now);
    let short = RecordKey::new(&[1u8]);
    let add = |store: &mut Store, now| store.add(&short, &peer(1), &[], Unbound, now);
    assert_eq!(add(&mut store, now), Err(RecordRefusal::KeySize));
    assert_eq!(add(&mut store, now), Err(RecordRefusal::KeySize));
    assert_eq!(add(&mut store, now), Err(RecordRefusal::Rate));
    assert_eq!(add(&mut store, now + Duration::from_secs(1)), Err(RecordRefusal::KeySize));
}

#[test]
fn record_takes_less_than_150_bytes() {
    let now = Instant::now();
    let limits = StoreLimits { bound_burst: 1_000_000, ..StoreLimits::default() };
    let mut store = store_with(limits, now);
    for n in 0..450_000u32 {
        let mut name = [0; 32];
        name[..4].copy_from_slice(&n.to_le_bytes());
        let provider = peer(u8::try_from(n / 100_000 + 1).unwrap());
        store.add(&RecordKey::new(&name), &provider, &[], Bound, now).unwrap();
    }
    let each = store.records.heap() / store.len();
    assert!(each < 150, "{each}");
}

fn saved_state(records: &[(u32, u8, u64)]) -> PersistedState {
    let record = |(n, p, expires_ms): &(u32, u8, u64)| PersistedRecord {
        key: Key::test(*n),
        provider: [*p; 32],
        expires_ms: *expires_ms,
    };
    PersistedState { records: records.iter().map(record).collect(), ..PersistedState::default() }
}

const NOW_MS: u64 = 1_000_000_000;

#[test]
fn restored_records_keep_their_expiry() {
    let now = Instant::now();
    let mut store = store(now);
    let address: Multiaddr = "/ip4/8.8.8.8/tcp/1".parse().unwrap();
    let private: Multiaddr = "/ip4/10.0.0.1/tcp/1".parse().unwrap();
    let mut state = saved_state(&[(1, 1, NOW_MS + 50_000), (1, 2, NOW_MS + 20_000)]);
    state.providers = vec![([1; 32], vec![private, address.clone()])];
    let saved = state.records.clone();
    store.restore(&mut state, |_| Unbound, now, NOW_MS);
    assert_eq!(store.to_persisted(now, NOW_MS).records, [saved[1], saved[0]]);
    let later = now + Duration::from_secs(20);
    let live = store.providers_at(&Key::test(1), later);
    assert_eq!(live.len(), 1);
    assert_eq!((live[0].provider, &live[0].addresses), (peer(1), &vec![address]));
    assert_eq!(store.expire(later, 10), 1);
    check(&store);
}

#[test]
fn clock_set_back_does_not_extend_lifetimes() {
    let now = Instant::now();
    let mut store = store(now);
    let mut state =
        saved_state(&[(1, 1, u64::MAX), (2, 1, NOW_MS + 101_000), (3, 1, NOW_MS + 100_000)]);
    store.restore(&mut state, |_| Unbound, now, NOW_MS);
    let written = store.to_persisted(now, NOW_MS).records;
    assert!(written.iter().all(|record| record.expires_ms == NOW_MS + 100_000));
    assert_eq!(store.expire(now + TTL, 10), 3);
}

#[test]
fn restored_records_must_meet_current_limits() {
    let now = Instant::now();
    let mut store = store(now);
    let rows: Vec<_> = (0..8).map(|n| (n, if n < 6 { 1 } else { 2 }, NOW_MS + 50_000)).collect();
    let mut state = saved_state(
        &[&rows[..], &[(8, 2, NOW_MS), (9, 0, NOW_MS + 50_000), (9, 3, NOW_MS + 50_000)]].concat(),
    );
    let rank = |key: &OverlayKey| {
        if *key == [3; 32] { Graylisted } else { Bound }
    };
    store.restore(&mut state, rank, now, NOW_MS);
    // The limit is four records of the first provider; one record has expired, one is this node's
    // own, one is of a graylisted provider.
    assert_eq!(store.len(), 6);
}

proptest! {
    /// For any sequence of additions and removals: the limits hold, the indexes are consistent, no
    /// bound provider loses a record to an unbound one, and the written records match the stored
    /// ones.
    #[test]
    fn limits_and_indexes_hold(
        ops in proptest::collection::vec((0u8..8, 0u32..8, 0u16..60, 0u8..7, any::<bool>()), 0..300),
    ) {
        let mut now = Instant::now();
        let mut store = store(now);
        for (p, k, wait, what, bound) in ops {
            now += Duration::from_secs(wait.into());
            let of_bound = |store: &Store| -> u32 {
                let bound = store.providers.iter().filter(|(_, p)| p.rank() == Bound);
                bound.map(|(_, p)| p.count()).sum()
            };
            let before = of_bound(&store);
            // Some peers above 3 are bound.
            let rank = if bound && p > 3 { Bound } else { Unbound };
            match what {
                0 => { store.expire(now, 3); }
                1 => store.remove_provider(&key(k), &peer(p)),
                _ => {
                    let known = store.providers.number(&[p.max(1); 32]).is_some();
                    let _ = add(&mut store, k, p.max(1), rank, now);
                    if rank == Unbound && !known {
                        prop_assert!(of_bound(&store) >= before);
                    }
                }
            }
            check(&store);
        }
        store.expire(now, usize::MAX);
        prop_assert_eq!(store.to_persisted(now, NOW_MS).records.len(), store.len());
    }
}
