use super::*;
use crate::{
    content::{ShardId, manifest::ShardEntry},
    prefetch::AccountId,
};
use proptest::prelude::*;
use std::{cell::RefCell, collections::BTreeSet};

const SECOND: Duration = Duration::from_secs(1);
const LEN: u32 = 1000;

/// A cache with a fixed capacity and fixed answers.
struct FakeCache {
    cached: RefCell<BTreeSet<BlobId>>,
    admits_to_disk: bool,
    fits_in_memory: bool,
    capacity: u64,
}

impl CacheView for FakeCache {
    fn holds(&self, id: BlobId) -> bool {
        self.cached.borrow().contains(&id)
    }
    fn would_admit_to_disk(&self, _: BlobId, _: u32) -> bool {
        self.admits_to_disk
    }
    fn fits_in_memory(&self, _: u32) -> bool {
        self.fits_in_memory
    }
    fn capacity(&self) -> u64 {
        self.capacity
    }
}

fn cache() -> FakeCache {
    FakeCache {
        cached: RefCell::default(),
        admits_to_disk: true,
        fits_in_memory: true,
        capacity: 1_000_000,
    }
}

/// A content of `shards` shards of [`LEN`] bytes.
fn film(n: u8, shards: u8) -> Manifest {
    let part = |at| ShardEntry { id: ShardId(shard(n, at)), len: LEN };
    Manifest::new("video/mp4", (0..shards).map(part).collect()).unwrap()
}

fn shard(n: u8, at: u8) -> BlobId {
    let mut id = [n; 32];
    id[0] = at;
    BlobId(id)
}

fn len_of(film: &Manifest) -> u32 {
    u32::try_from(film.encode().len()).unwrap()
}

fn announced(film: &Manifest, account: u8, score: u16) -> AnnouncedContent {
    AnnouncedContent {
        content: film.id(),
        total_len: film.total_len(),
        shards: u32::try_from(film.shards().len()).unwrap(),
        by: Some(Sponsor { account: AccountId([account; 32]), score }),
    }
}

fn config() -> Config {
    Config { ahead: 4, bytes_per_second: 0, ..Config::default() }
}

fn whole(len: u32, manifest: Option<Manifest>) -> FetchOutcome {
    FetchOutcome::Whole { len, manifest, started_fill: true }
}

/// Completes all prefetches that are due. Returns the blobs in order, and the refusals.
fn run(
    plan: &mut PrefetchPlanner,
    cache: &FakeCache,
    film: &Manifest,
    now: Instant,
) -> (Vec<BlobId>, Vec<PrefetchRefusal>) {
    let (mut fetched, mut refused) = (Vec::new(), Vec::new());
    loop {
        match plan.next(cache, 0, now) {
            NextAction::Fetch(item) => {
                let manifest = (item.kind != BlobKind::Shard).then(|| film.clone());
                let len = manifest.as_ref().map_or(LEN, len_of);
                cache.cached.borrow_mut().insert(item.id);
                fetched.push(item.id);
                refused.extend(plan.finish(item.id, whole(len, manifest), now).err());
            }
            NextAction::Refused(reason) => refused.push(reason),
            NextAction::At(_) | NextAction::Full | NextAction::Nothing => {
                return (fetched, refused);
            }
        }
    }
}

#[test]
fn announced_content_is_prefetched_up_to_the_limit() {
    let now = Instant::now();
    let config = Config { content_bytes: 2500, ..config() };
    let (mut plan, cache, film) = (PrefetchPlanner::new(config, now), cache(), film(1, 5));
    plan.announced(&announced(&film, 1, 500), &cache, now).unwrap();
    let (fetched, refused) = run(&mut plan, &cache, &film, now);
    assert_eq!(fetched, [film.id().into(), shard(1, 0), shard(1, 1)]);
    assert_eq!(refused, []);
    assert_eq!(plan.unread(), u64::from(2 * LEN + len_of(&film)));
    assert!(plan.is_idle());
}

#[test]
fn announced_content_waits_for_its_provider_record() {
    let now = Instant::now();
    let delay = 5 * SECOND;
    // The delay does not count as time in the queue.
    let config = Config { announced_delay: delay, patience: SECOND, ..config() };
    let mut plan = PrefetchPlanner::new(config, now);
    let cache = cache();
    let film = film(1, 1);
    plan.announced(&announced(&film, 1, 500), &cache, now).unwrap();

    assert_eq!(run(&mut plan, &cache, &film, now + delay - SECOND), (vec![], vec![]));

    let fetched = vec![film.id().into(), shard(1, 0)];
    assert_eq!(run(&mut plan, &cache, &film, now + delay), (fetched, vec![]));
}

#[test]
fn busy_uplink_delays_announced_content_only() {
    let mut now = Instant::now();
    let config = Config { line_bytes_per_second: 1000, idle_below: 50, ..config() };
    let (mut plan, cache, film, read) =
        (PrefetchPlanner::new(config, now), cache(), film(1, 1), film(2, 2));
    plan.learn(read.id().into(), Some(&read));
    plan.announced(&announced(&film, 1, 500), &cache, now).unwrap();
    for second in 0..60 {
        now += SECOND;
        plan.record_sent(second * 600, now);
    }
    assert_eq!(run(&mut plan, &cache, &film, now), (vec![], vec![]));
    plan.read(shard(2, 0), &ReadAhead::default(), &cache, 0, now);
    assert_eq!(run(&mut plan, &cache, &film, now), (vec![shard(2, 1)], vec![]));
    for _ in 0..60 {
        now += SECOND;
        plan.record_sent(59 * 600, now);
    }
    assert_eq!(run(&mut plan, &cache, &film, now).0, [film.id().into(), shard(1, 0)]);
}

#[test]
fn ineligible_announcements_are_refused() {
    let now = Instant::now();
    let (mut plan, cache, film) = (PrefetchPlanner::new(config(), now), cache(), film(1, 2));
    let good = announced(&film, 1, 500);
    let mut announce = |announced: AnnouncedContent| plan.announced(&announced, &cache, now);
    assert_eq!(announce(AnnouncedContent { by: None, ..good }), Err(PrefetchRefusal::Unbound));
    assert_eq!(announce(announced(&film, 1, 499)), Err(PrefetchRefusal::Reputation));
    for shards in [0, u32::MAX] {
        let refused = announce(AnnouncedContent { shards, ..good });
        assert_eq!(refused, Err(PrefetchRefusal::ManifestMismatch));
    }
    assert_eq!(announce(good), Ok(()));
    assert_eq!(announce(announced(&film, 2, 900)), Err(PrefetchRefusal::Known));
    cache.cached.borrow_mut().insert(self::film(2, 1).id().into());
    assert_eq!(
        plan.announced(&announced(&self::film(2, 1), 1, 500), &cache, now),
        Err(PrefetchRefusal::Known)
    );
}

#[test]
fn account_budget_covers_all_its_contents() {
    let now = Instant::now();
    let manifest_len = u64::from(manifest::max_encoded_len(3).unwrap());
    let config = Config { account_bytes: 2 * manifest_len + 4500, ..config() };
    let (mut plan, cache) = (PrefetchPlanner::new(config, now), cache());
    let films = [film(1, 3), film(2, 3), film(3, 3)];
    let mut announce_and_run = |film: &Manifest, account| -> Result<_, PrefetchRefusal> {
        plan.announced(&announced(film, account, 500), &cache, now)?;
        Ok(run(&mut plan, &cache, film, now))
    };
    assert_eq!(announce_and_run(&films[0], 1).unwrap().0.len(), 4);
    let (fetched, refused) = announce_and_run(&films[1], 1).unwrap();
    assert_eq!((fetched.len(), refused), (2, vec![PrefetchRefusal::Account; 2]));
    assert_eq!(
        announce_and_run(&films[2], 1).unwrap().0,
        [films[2].id().into()],
        "no more than its manifest"
    );
    assert_eq!(announce_and_run(&film(4, 3), 2).unwrap().0.len(), 4, "another account has its own");
}

#[test]
fn mismatching_manifest_is_charged_to_its_account() {
    let now = Instant::now();
    let (mut plan, truth) = (PrefetchPlanner::new(config(), now), film(1, 3));
    let cache = FakeCache { capacity: 1 << 40, ..cache() };
    let announcement = announced(&truth, 1, 500);
    let lies = [
        AnnouncedContent { total_len: 1, ..announcement },
        AnnouncedContent { shards: 2, ..announcement },
    ];
    for (n, lie) in (0..).zip(lies) {
        let lie = AnnouncedContent { content: ContentId(shard(9, n)), ..lie };
        plan.announced(&lie, &cache, now).unwrap();
        let NextAction::Fetch(item) = plan.next(&cache, 0, now) else { panic!() };
        let result = plan.finish(item.id, whole(16 << 20, Some(truth.clone())), now);
        assert_eq!(result, Err(PrefetchRefusal::ManifestMismatch));
        assert!(plan.is_idle());
    }
    // 32 MiB of 256 are used. A blob that is no manifest is charged as well.
    for n in 2..17 {
        let lie = AnnouncedContent { content: ContentId(shard(9, n)), ..announcement };
        if plan.announced(&lie, &cache, now) == Err(PrefetchRefusal::Account) {
            return assert_eq!(n, 16);
        }
        let NextAction::Fetch(item) = plan.next(&cache, 0, now) else { panic!() };
        assert_eq!(
            plan.finish(item.id, whole(16 << 20, None), now),
            Err(PrefetchRefusal::ManifestMismatch)
        );
        assert!(plan.read(item.id, &ReadAhead::default(), &cache, 0, now).used);
    }
    panic!("the budget was never used up");
}

#[test]
fn too_long_shard_is_charged_in_full() {
    let now = Instant::now();
    let film = film(1, 30);
    let (mut plan, cache) =
        (PrefetchPlanner::new(config(), now), FakeCache { capacity: 1 << 40, ..cache() });
    plan.announced(&announced(&film, 1, 500), &cache, now).unwrap();
    let NextAction::Fetch(item) = plan.next(&cache, 0, now) else { panic!() };
    plan.finish(item.id, whole(item.len, Some(film)), now).unwrap();
    let mut started = 0;
    // 16 MiB each, of 256 MiB per hour.
    while let NextAction::Fetch(item) = plan.next(&cache, 0, now) {
        started += 1;
        let result = plan.finish(item.id, FetchOutcome::TooLong { len: 16 << 20 }, now);
        assert_eq!(result, Err(PrefetchRefusal::ManifestMismatch));
    }
    assert_eq!(started, 16);
    assert_eq!(plan.next(&cache, 0, now), NextAction::Refused(PrefetchRefusal::Account));
}

#[test]
fn following_shards_are_prefetched_and_count_as_used() {
    let now = Instant::now();
    let (mut plan, cache, film) = (PrefetchPlanner::new(config(), now), cache(), film(1, 9));
    plan.learn(film.id().into(), Some(&film));
    assert_eq!(
        plan.read(shard(1, 2), &ReadAhead::default(), &cache, 0, now),
        ReadOutcome::default()
    );
    let ahead = [3, 4, 5, 6].map(|at| shard(1, at));
    assert_eq!(run(&mut plan, &cache, &film, now).0, ahead);
    // The next read uses the first of them and queues one more.
    assert_eq!(
        plan.read(shard(1, 3), &ReadAhead::default(), &cache, 0, now),
        ReadOutcome { used: true, refused: None }
    );
    assert_eq!(
        plan.read(shard(1, 3), &ReadAhead::default(), &cache, 0, now),
        ReadOutcome { used: false, refused: None }
    );
    assert_eq!(run(&mut plan, &cache, &film, now).0, [shard(1, 7)]);
    assert_eq!(plan.unread(), 4 * u64::from(LEN));
}

#[test]
fn early_reads_are_returned_once() {
    let now = Instant::now();
    let config = Config { ahead_bytes: 2 * u64::from(LEN), ..config() };
    let (mut plan, cache, film) = (PrefetchPlanner::new(config, now), cache(), film(1, 9));
    for early in [shard(1, 2), shard(2, 0)] {
        plan.read(early, &ReadAhead::default(), &cache, 0, now);
    }
    assert_eq!(plan.learn(film.id().into(), Some(&film)), [shard(1, 2)]);
    assert_eq!(plan.learn(film.id().into(), Some(&film)), []);
    plan.read(shard(1, 2), &ReadAhead::default(), &cache, 0, now);
    assert_eq!(
        run(&mut plan, &cache, &film, now).0,
        [shard(1, 3), shard(1, 4)],
        "limited by bytes"
    );
}

#[test]
fn prefetch_read_while_running_is_not_wasted() {
    let now = Instant::now();
    let (mut plan, cache, film) = (PrefetchPlanner::new(config(), now), cache(), film(1, 2));
    plan.learn(film.id().into(), Some(&film));
    plan.read(shard(1, 0), &ReadAhead::default(), &cache, 0, now);
    let NextAction::Fetch(item) = plan.next(&cache, 0, now) else { panic!() };
    assert!(!plan.was_read(item.id));
    assert!(
        plan.read(item.id, &ReadAhead::default(), &cache, 0, now).used && plan.was_read(item.id)
    );
    assert!(!plan.read(item.id, &ReadAhead::default(), &cache, 0, now).used);
    plan.finish(item.id, whole(LEN, None), now).unwrap();
    assert_eq!((plan.unread(), plan.expire_unread(&cache, now + 1_000_000 * SECOND)), (0, 0));
}

#[test]
fn blob_read_while_queued_is_no_prefetch() {
    let now = Instant::now();
    let (mut plan, cache, film) = (PrefetchPlanner::new(config(), now), cache(), film(1, 2));
    plan.learn(film.id().into(), Some(&film));
    plan.read(shard(1, 0), &ReadAhead::default(), &cache, 0, now);
    assert!(!plan.read(shard(1, 1), &ReadAhead::default(), &cache, 0, now).used);
    let NextAction::Fetch(item) = plan.next(&cache, 0, now) else { panic!() };
    assert!(item.id == shard(1, 1) && plan.was_read(item.id));
    plan.put_back(item.id);
    assert_eq!(
        plan.next(&cache, 0, now),
        NextAction::Fetch(PrefetchItem { charged: true, ..item })
    );
    plan.finish(item.id, whole(LEN, None), now).unwrap();
    assert_eq!(plan.unread(), 0);
}

#[test]
fn busy_service_delays_prefetches_until_they_expire() {
    let now = Instant::now();
    let (mut plan, cache, film) = (PrefetchPlanner::new(config(), now), cache(), film(1, 9));
    let announcement = announced(&film, 1, 500);
    plan.announced(&announcement, &cache, now).unwrap();
    assert_eq!(plan.next(&cache, 50, now), NextAction::Full);
    let late = now + Config::default().patience;
    assert_eq!(plan.next(&cache, 50, late - SECOND), NextAction::Full);
    assert_eq!(plan.next(&cache, 50, late), NextAction::Refused(PrefetchRefusal::Busy));
    assert_eq!(plan.next(&cache, 50, late), NextAction::Nothing);
    plan.announced(&announcement, &cache, late).expect("an expired announcement may be repeated");
    // Shards after a read are refused at once.
    plan.learn(film.id().into(), Some(&film));
    assert_eq!(
        plan.read(shard(1, 0), &ReadAhead::default(), &cache, 50, late).refused,
        Some(PrefetchRefusal::Busy)
    );
    assert_eq!(plan.shed(), 1);
    assert!(plan.is_idle());
    plan.announced(&announcement, &cache, late).unwrap();
}

#[test]
fn reads_precede_announcements_at_a_common_rate() {
    let now = Instant::now();
    let config = Config { bytes_per_second: 1000, parallel: 9, ..config() };
    let (mut plan, cache, film) = (PrefetchPlanner::new(config, now), cache(), film(1, 3));
    plan.announced(&announced(&self::film(2, 1), 1, 500), &cache, now).unwrap();
    plan.learn(film.id().into(), Some(&film));
    plan.read(shard(1, 1), &ReadAhead::default(), &cache, 0, now);
    let NextAction::Fetch(first) = plan.next(&cache, 0, now) else { panic!() };
    assert_eq!((first.id, first.trigger), (shard(1, 2), PrefetchTrigger::Ahead));
    assert_eq!(plan.next(&cache, 0, now), NextAction::At(now + SECOND));
    let NextAction::Fetch(second) = plan.next(&cache, 0, now + SECOND) else { panic!() };
    assert!(matches!(second.trigger, PrefetchTrigger::Announced(_)));
}

#[test]
fn unread_prefetches_are_limited_to_their_share() {
    let now = Instant::now();
    let (mut plan, film) = (PrefetchPlanner::new(config(), now), film(1, 9));
    let cache = FakeCache { capacity: 25_000, ..cache() };
    plan.learn(film.id().into(), Some(&film));
    plan.read(shard(1, 0), &ReadAhead::default(), &cache, 0, now);
    let (fetched, refused) = run(&mut plan, &cache, &film, now);
    assert_eq!(
        (fetched.len(), refused),
        (2, vec![PrefetchRefusal::Share; 2]),
        "2,500 bytes of 25,000"
    );
    // Expired prefetches free their share.
    let later = now + Config::default().judge_after;
    assert_eq!(plan.expire_unread(&cache, later), 2);
    plan.read(shard(1, 4), &ReadAhead::default(), &cache, 0, later);
    assert_eq!(run(&mut plan, &cache, &film, later).0.len(), 2);
}

#[test]
fn share_of_0_disables_prefetching() {
    let now = Instant::now();
    let (mut plan, cache, film) =
        (PrefetchPlanner::new(Config { cache_percent: 0, ..config() }, now), cache(), film(1, 3));
    plan.announced(&announced(&film, 1, 1000), &cache, now).unwrap();
    assert_eq!(run(&mut plan, &cache, &film, now), (vec![], vec![PrefetchRefusal::Share]));
}

#[test]
fn memory_alone_suffices_for_following_shards() {
    let now = Instant::now();
    let film = film(1, 2);
    for (fits_in_memory, expected) in [(true, vec![]), (false, vec![PrefetchRefusal::Admission])] {
        let mut plan = PrefetchPlanner::new(config(), now);
        let cache = FakeCache { admits_to_disk: false, fits_in_memory, ..cache() };
        plan.announced(&announced(&film, 1, 500), &cache, now).unwrap();
        assert_eq!(run(&mut plan, &cache, &film, now), (vec![], vec![PrefetchRefusal::Admission]));
        plan.learn(film.id().into(), Some(&film));
        plan.read(shard(1, 0), &ReadAhead::default(), &cache, 0, now);
        assert_eq!(run(&mut plan, &cache, &film, now).1, expected);
    }
}

#[test]
fn postponed_fetch_is_retried_and_charged_once() {
    let now = Instant::now();
    let len = u64::from(manifest::max_encoded_len(1).unwrap());
    let config = Config { account_bytes: len + u64::from(LEN), ..config() };
    let (mut plan, cache, film) = (PrefetchPlanner::new(config, now), cache(), film(1, 1));
    plan.announced(&announced(&film, 1, 500), &cache, now).unwrap();
    let NextAction::Fetch(first) = plan.next(&cache, 0, now) else { panic!() };
    plan.finish(first.id, whole(100, Some(film.clone())), now).unwrap();
    for _ in 0..5 {
        let NextAction::Fetch(item) = plan.next(&cache, 0, now) else { panic!() };
        assert_eq!(item.id, shard(1, 0));
        plan.put_back(item.id);
    }
    assert_eq!(run(&mut plan, &cache, &film, now), (vec![shard(1, 0)], vec![]));
}

#[derive(Clone, Debug)]
enum Op {
    Announce { film: u8, account: u8 },
    Read { film: u8, at: u8 },
    Next { utilisation: u64 },
    Done { whole: bool },
    PutBack,
    Shed,
    Pass(u64),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        (0u8..6, 0u8..3).prop_map(|(film, account)| Op::Announce { film, account }),
        (0u8..6, 0u8..8).prop_map(|(film, at)| Op::Read { film, at }),
        (0u64..100).prop_map(|utilisation| Op::Next { utilisation }),
        any::<bool>().prop_map(|whole| Op::Done { whole }),
        Just(Op::PutBack),
        Just(Op::Shed),
        (0u64..2000).prop_map(Op::Pass),
    ]
}

proptest! {
    #[test]
    fn planner_stays_within_its_bounds(ops in prop::collection::vec(op(), 0..200)) {
        let mut now = Instant::now();
        let config = Config { queue: 6, parallel: 2, shards: 20, table: 8, ..config() };
        let cache = FakeCache { capacity: 60_000, ..cache() };
        let mut plan = PrefetchPlanner::new(config, now);
        let mut running: Vec<PrefetchItem> = Vec::new();
        for op in ops {
            match op {
                Op::Announce { film: n, account } => {
                    let _ = plan.announced(&announced(&film(n, 8), account, 600), &cache, now);
                }
                Op::Read { film: n, at } => {
                    plan.learn(film(n, 8).id().into(), Some(&film(n, 8)));
                    plan.read(shard(n, at), &ReadAhead::default(), &cache, 0, now);
                }
                Op::Next { utilisation } => match plan.next(&cache, utilisation, now) {
                    NextAction::Fetch(item) => {
                        prop_assert!(utilisation < 50);
                        prop_assert!(running.iter().all(|other| other.id != item.id), "twice");
                        running.push(item);
                    }
                    NextAction::Full => prop_assert!(utilisation >= 50),
                    NextAction::Refused(_) | NextAction::At(_) | NextAction::Nothing => {}
                },
                Op::Done { whole: succeeded } => if let Some(item) = running.pop() {
                    let manifest = (0..6).map(|n| film(n, 8)).find(|film| item.id == film.id().into());
                    let len = manifest.as_ref().map_or(LEN, len_of);
                    let outcome = if succeeded { whole(len, manifest) } else { FetchOutcome::Nothing };
                    let _ = plan.finish(item.id, outcome, now);
                },
                Op::PutBack => if let Some(item) = running.pop() {
                    plan.put_back(item.id);
                },
                Op::Shed => {
                    plan.shed();
                    prop_assert!(plan.queued.is_empty());
                }
                Op::Pass(secs) => {
                    now += Duration::from_secs(secs);
                    plan.expire_unread(&cache, now);
                }
            }
            // A postponed blob returns to a queue that may have filled up meanwhile.
            prop_assert!(plan.ahead.len() <= 8 && plan.announced.len() <= 8);
            prop_assert_eq!(plan.queued.len(), plan.ahead.len() + plan.announced.len());
            prop_assert_eq!(plan.running.len(), running.len());
            prop_assert!(plan.running.len() <= 2);
            prop_assert!(plan.unread() <= 6000, "the share");
        }
    }
}

#[test]
fn prefetches_end_with_their_last_viewer() {
    let now = Instant::now();
    let mut plan = PrefetchPlanner::new(config(), now);
    let cache = cache();
    let film = film(1, 9);
    plan.learn(film.id().into(), Some(&film));

    let viewers = [CancellationToken::new(), CancellationToken::new()];
    for left in &viewers {
        plan.read(shard(1, 0), &ReadAhead { shards: 2, left: Some(left.clone()) }, &cache, 0, now);
    }
    assert_eq!(plan.queued.len(), 2);
    assert!(matches!(plan.next(&cache, 0, now), NextAction::Fetch(_)));

    viewers[0].cancel();
    assert_eq!(plan.take_abandoned(), []);
    viewers[1].cancel();
    assert_eq!(plan.take_abandoned(), [shard(1, 1)]);
    assert_eq!(plan.next(&cache, 0, now), NextAction::Nothing);
}
