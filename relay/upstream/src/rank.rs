//! Statistics per source, and the order in which sources are asked. No I/O. These observations stay
//! on this node and are never reported to the chain.

use super::{
    Config, Source,
    breaker::{Breaker, BreakerConfig, BreakerState, SourceFault, ejected},
    latency::{LatencyDefaults, LatencyEstimate, LatencyStats},
    throughput::{SourceRate, Throughput},
};
use crate::content::BlobId;
use libp2p::PeerId;
use lru::LruCache;
use std::{
    cmp::Ordering,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Blob length in groups for which sources are compared, and that is assumed while a blob's length
/// is unknown: 1 MiB, the default shard.
pub(super) const USUAL_GROUPS: u32 = 64;

/// Ratio of expected times from which on two sources are no longer treated as equal.
pub(super) const SIMILAR_COST_RATIO: f64 = 1.25;

/// One in this many fetches may start with a source other than the best, to measure it again.
const EXPLORE_ONE_IN: u32 = 32;

/// Minimum time between two such attempts at a source as fast as the best. It grows in proportion
/// for slower sources.
const EXPLORE_INTERVAL: Duration = Duration::from_secs(60);

/// A possible source of a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) source: Source,
    /// Whether the source itself or the directory says that it has the blob. Otherwise it is asked
    /// speculatively.
    pub(super) confirmed: bool,
}

/// A candidate with its expected latency.
#[derive(Clone, Debug)]
pub(super) struct Ranked {
    pub(super) candidate: Candidate,
    pub(super) forecast: LatencyEstimate,
    /// Its breaker is open; it is listed because too few others are left.
    pub(super) open: bool,
}

/// Statistics of one source.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    measured: LatencyStats,
    throughput: Throughput,
    breaker: Breaker,
    /// Number of running attempts.
    running: u32,
    /// When the last attempt began.
    last_attempt: Option<Instant>,
    /// Races lost to other sources since it last delivered. Its own time is unknown in these cases,
    /// only that it was longer.
    lost_races: u32,
    /// When it last delivered.
    last_delivery: Option<Instant>,
    /// End of the time for which it asked not to be sent requests.
    busy_until: Option<Instant>,
}

/// Statistics of the most recently used sources.
pub(super) struct SourceStats {
    assumed: LatencyDefaults,
    breaker: BreakerConfig,
    /// How long a delivery counts as recent.
    remember: Duration,
    /// Bounded; 512 KiB for the default of 1,024 entries of about 500 bytes. An evicted source
    /// counts as unknown.
    entries: LruCache<PeerId, Entry>,
    /// Fetches since the last attempt to explore another source.
    fetches_without_exploration: u32,
}

/// Coarse ranking that takes precedence over cost. Lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RankTier {
    /// Set if the breaker is open but the source is kept because too few others are left.
    open: Option<Instant>,
    /// The last attempt failed, or the source is busy until a later time.
    failing: bool,
    /// Not bound to an account.
    unbound: bool,
}

/// Sort key of a source. Lower is better.
#[derive(Clone, Copy, Debug, PartialEq)]
struct RankKey {
    tier: RankTier,
    /// Expected cost, in microseconds for a source with full reputation and no load.
    cost: f64,
    /// Hash of blob and source that orders similar sources. A blob is always requested from the
    /// same one, which then has it cached, and blobs are spread over all of them.
    spread: [u8; 8],
}

impl SourceStats {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            assumed: LatencyDefaults::of(config),
            breaker: config.breaker.clone(),
            remember: config.health.remember,
            entries: LruCache::sparse(NonZeroUsize::new(config.book).unwrap_or(NonZeroUsize::MIN)),
            fetches_without_exploration: 0,
        }
    }

    /// Ranks the sources of a blob: working ones before failing ones, bound to an account before
    /// unbound, then by the expected time, weighted by reputation, load and whether the source is
    /// known to have the blob. Sources with an open breaker are left out, within the limits of
    /// [`ejected`].
    pub(super) fn rank(&self, id: BlobId, candidates: Vec<Candidate>, now: Instant) -> Vec<Ranked> {
        // A source of unknown speed must not get all requests before it has answered the first.
        let pace_of =
            |candidate: &Candidate| self.entries.peek(&candidate.source.peer)?.throughput.pace(now);
        let slowest = candidates.iter().filter_map(pace_of).max();

        let mut ranked: Vec<_> = candidates
            .into_iter()
            .map(|candidate| {
                let entry = self.entries.peek(&candidate.source.peer).copied().unwrap_or_default();
                let forecast = entry
                    .measured
                    .forecast(&self.assumed, now)
                    .with_pace(pace_of(&candidate))
                    .beside(entry.running, pace_of(&candidate).or(slowest));
                let key = self.rank_key(id, &candidate, &entry, &forecast, now);
                let open = key.tier.open.is_some();
                (key, Ranked { candidate, forecast, open })
            })
            .collect();
        let peer = |ranked: &Ranked| ranked.candidate.source.peer;
        ranked.sort_by(|(a, ra), (b, rb)| peer(ra).cmp(&peer(rb)).then(a.by_cost(b)));
        ranked.dedup_by(|(_, a), (_, b)| peer(a) == peer(b));
        let open: Vec<_> = ranked.iter().map(|(key, _)| key.tier.open).collect();
        let mut out = ejected(&open).into_iter();
        ranked.retain(|_| !out.next().unwrap_or(false));
        ranked.sort_by(|(a, _), (b, _)| a.by_cost(b));
        let mut best: Option<RankKey> = None;
        let mut ranked: Vec<_> = ranked
            .into_iter()
            .map(|(key, ranked)| {
                let best = best.get_or_insert(key);
                if best.tier != key.tier {
                    *best = key;
                }
                ((key.tier, steps(key.cost / best.cost), key.spread), ranked)
            })
            .collect();
        ranked.sort_by_key(|(order, _)| *order);
        ranked.into_iter().map(|(_, ranked)| ranked).collect()
    }

    /// Index of the [ranked](Self::rank) source that a fetch asks first. Usually this is the best
    /// one; occasionally it is one that was not asked recently, to measure it again. Otherwise
    /// unknown sources, which are assumed to be slower than most are, and sources that were slow
    /// once would never be chosen. Viewers hardly notice, since the best source is asked too if the
    /// explored one is late.
    pub(super) fn select_first(&mut self, ranked: &[Ranked], now: Instant) -> usize {
        let Some(best) = ranked.first() else { return 0 };
        self.fetches_without_exploration = self.fetches_without_exploration.saturating_add(1);
        if self.fetches_without_exploration < EXPLORE_ONE_IN || best.open {
            return 0;
        }
        let is_due = |ranked: &Ranked| {
            let Ranked { candidate: Candidate { source, confirmed }, forecast, open } = ranked;
            let entry = self.entries.peek(&source.peer).copied().unwrap_or_default();
            let slower =
                forecast.micros(USUAL_GROUPS) / best.forecast.micros(USUAL_GROUPS).max(1.0);
            let wait = EXPLORE_INTERVAL.mul_f64(slower.clamp(1.0, 1000.0));
            let bound_like_best =
                source.seeder_score.is_some() || best.candidate.source.seeder_score.is_none();
            *confirmed
                && !open
                && bound_like_best
                && !self.is_failing(&entry, now)
                && entry
                    .last_attempt
                    .is_none_or(|last_attempt| now.saturating_duration_since(last_attempt) >= wait)
        };
        let due = ranked.iter().skip(1).position(is_due);
        due.map_or(0, |index| {
            self.fetches_without_exploration = 0;
            index + 1
        })
    }

    /// Records the start of an attempt.
    pub(super) fn attempt_started(&mut self, peer: PeerId, now: Instant) {
        let entry = self.entry(peer);
        entry.running = entry.running.saturating_add(1);
        entry.last_attempt = Some(now);
    }

    /// What a source has delivered over all attempts.
    pub(super) fn throughput(&mut self, peer: PeerId) -> &mut Throughput {
        &mut self.entry(peer).throughput
    }

    /// The rates of the sources that have delivered lately.
    pub(super) fn rates(&self, now: Instant) -> Vec<SourceRate> {
        self.entries.iter().filter_map(|(peer, entry)| entry.throughput.view(peer, now)).collect()
    }

    /// Records the end of an attempt, successful or not.
    pub(super) fn attempt_ended(&mut self, peer: PeerId) {
        let entry = self.entry(peer);
        entry.running = entry.running.saturating_sub(1);
    }

    /// Records the time to a source's first group, or the time it was awaited in vain.
    pub(super) fn first(&mut self, peer: PeerId, took: Duration, now: Instant) {
        let assumed = self.assumed;
        self.entry(peer).measured.first(took, now, &assumed);
    }

    /// Records the response time of a health check, the minimum time to a first group.
    pub(super) fn record_answer(&mut self, peer: PeerId, took: Duration, now: Instant) {
        let assumed = self.assumed;
        let entry = self.entry(peer);
        entry.breaker.record_answer(now);
        if !entry.measured.is_known() {
            entry.measured.first(took, now, &assumed);
        }
    }

    /// Records the average time per group.
    pub(super) fn pace(&mut self, peer: PeerId, took: Duration, now: Instant) {
        let assumed = self.assumed;
        self.entry(peer).measured.group(took, now, &assumed);
    }

    /// Records that a source delivered what was requested.
    pub(super) fn record_success(&mut self, peer: PeerId, now: Instant) {
        let entry = self.entry(peer);
        entry.breaker.record_success(now);
        entry.lost_races = 0;
        entry.last_delivery = Some(now);
    }

    /// Records that a source is busy until `until`, or until the time it stated before if that is
    /// later.
    pub(super) fn busy(&mut self, peer: PeerId, until: Instant) {
        let entry = self.entry(peer);
        entry.busy_until = entry.busy_until.max(Some(until));
    }

    /// Whether a source has delivered recently.
    pub(super) fn delivered_lately(&self, peer: &PeerId, now: Instant) -> bool {
        let last_delivery = self.entries.peek(peer).and_then(|entry| entry.last_delivery);
        last_delivery.is_some_and(|at| now.saturating_duration_since(at) < self.remember)
    }

    /// Records that another source was faster.
    pub(super) fn record_lost_race(&mut self, peer: PeerId) {
        let entry = self.entry(peer);
        entry.lost_races = entry.lost_races.saturating_add(1);
    }

    /// Records a failure.
    pub(super) fn record_failure(&mut self, peer: PeerId, fault: SourceFault, now: Instant) {
        let Self { breaker, entries, .. } = self;
        entries.get_or_insert_mut(peer, Entry::default).breaker.record_failure(fault, now, breaker);
    }

    /// Number of breakers per state, by metric label.
    pub(super) fn breakers(&self, now: Instant) -> [(&'static str, u64); 3] {
        let mut counts = ["closed", "half_open", "open"].map(|label| (label, 0));
        for (_, entry) in &self.entries {
            let state = entry.breaker.state(now).label();
            for (_, count) in counts.iter_mut().filter(|(label, _)| *label == state) {
                *count += 1;
            }
        }
        counts
    }

    fn rank_key(
        &self,
        id: BlobId,
        candidate: &Candidate,
        entry: &Entry,
        forecast: &LatencyEstimate,
        now: Instant,
    ) -> RankKey {
        let Candidate { source, confirmed } = candidate;
        let state = entry.breaker.state(now);
        // A source without reputation counts as taking twice as long as one with the full score.
        let score = source.seeder_score.unwrap_or(0).min(1000);
        let reputation = 2.0 - f64::from(score) / 1000.0;
        let load = 1.0 + f64::from(source.load.unwrap_or(0)) / 255.0;
        let lost_races = f64::from(1u32 << entry.lost_races.min(5));
        // A speculative request that fails costs a round trip.
        let guess = if *confirmed { 1.0 } else { 2.0 };
        let cost = forecast.micros(USUAL_GROUPS) * reputation * load * lost_races * guess;
        let mut spread = blake3::Hasher::new();
        spread.update(&id.0).update(&source.peer.to_bytes());
        let [a, b, c, d, e, f, g, h, ..] = *spread.finalize().as_bytes();
        let open = match state {
            BreakerState::Open(until) => Some(until),
            BreakerState::Closed | BreakerState::HalfOpen => None,
        };
        let failing = self.is_failing(entry, now);
        let tier = RankTier { open, failing, unbound: source.seeder_score.is_none() };
        RankKey { tier, cost: cost.max(1.0), spread: [a, b, c, d, e, f, g, h] }
    }

    /// Whether the last attempt failed, or the source is busy until a later time.
    fn is_failing(&self, entry: &Entry, now: Instant) -> bool {
        entry.breaker.state(now) == BreakerState::HalfOpen
            || entry.breaker.is_failing(now, &self.breaker)
            || entry.busy_until.is_some_and(|until| now < until)
    }

    fn entry(&mut self, peer: PeerId) -> &mut Entry {
        self.entries.get_or_insert_mut(peer, Entry::default)
    }
}

impl RankKey {
    /// Compares by tier, then by cost.
    fn by_cost(&self, other: &Self) -> Ordering {
        self.tier.cmp(&other.tier).then(self.cost.total_cmp(&other.cost))
    }
}

/// Number of [`SIMILAR_COST_RATIO`] steps between a cost and the best one, given their `ratio`.
#[allow(clippy::cast_possible_truncation)] // A logarithm is far below the limit.
fn steps(ratio: f64) -> i64 {
    (ratio.max(1.0).ln() / SIMILAR_COST_RATIO.ln()).floor() as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MS: Duration = Duration::from_millis(1);
    const ID: BlobId = BlobId([7; 32]);

    fn peers<const N: usize>() -> [PeerId; N] {
        std::array::from_fn(|_| PeerId::random())
    }

    fn confirmed(peer: PeerId, seeder_score: Option<u16>) -> Candidate {
        let source = Source { peer, addrs: vec![], seeder_score, load: None };
        Candidate { source, confirmed: true }
    }

    fn order(stats: &SourceStats, candidates: Vec<Candidate>, now: Instant) -> Vec<PeerId> {
        let ranked = stats.rank(ID, candidates, now);
        ranked.into_iter().map(|ranked| ranked.candidate.source.peer).collect()
    }

    fn delivers(
        stats: &mut SourceStats,
        peer: PeerId,
        first: Duration,
        group: Duration,
        now: Instant,
    ) {
        stats.first(peer, first, now);
        stats.pace(peer, group, now);
        stats.record_success(peer, now);
    }

    #[test]
    fn fastest_source_first_and_unknown_ones_between() {
        let [slow, quick, stranger] = peers();
        let mut stats = SourceStats::new(&Config::default());
        let now = Instant::now();
        delivers(&mut stats, slow, 800 * MS, 20 * MS, now);
        delivers(&mut stats, quick, 40 * MS, MS, now);
        let all = || [slow, stranger, quick].map(|peer| confirmed(peer, Some(500))).to_vec();
        assert_eq!(order(&stats, all(), now), [quick, stranger, slow]);
        // The measurements expire later, but the order never reverses.
        let later = now + Duration::from_secs(1200);
        assert_eq!(order(&stats, all(), later).last(), Some(&slow));
    }

    #[test]
    fn rank_weighs_reputation_load_and_speculation() {
        let [good, poor, busy, guess, unbound] = peers();
        let mut stats = SourceStats::new(&Config::default());
        let now = Instant::now();
        delivers(&mut stats, unbound, MS, MS, now);
        let mut candidates = vec![
            confirmed(unbound, None),
            confirmed(poor, Some(200)),
            confirmed(good, Some(1000)),
            confirmed(busy, Some(1000)),
            confirmed(guess, Some(1000)),
        ];
        candidates[3].source.load = Some(64);
        candidates[4].confirmed = false;
        assert_eq!(order(&stats, candidates, now), [good, busy, poor, guess, unbound]);
    }

    #[test]
    fn own_attempts_count_as_load() {
        let ([a, b], now) = (peers(), Instant::now());
        let mut stats = SourceStats::new(&Config::default());
        let all = || vec![confirmed(a, Some(500)), confirmed(b, Some(500))];
        let first = order(&stats, all(), now)[0];
        for _ in 0..8 {
            stats.attempt_started(first, now);
        }
        assert_ne!(order(&stats, all(), now)[0], first);
        for _ in 0..9 {
            stats.attempt_ended(first);
        }
        assert_eq!(order(&stats, all(), now)[0], first);
    }

    #[test]
    fn lost_race_demotes_a_source_until_it_delivers() {
        let ([a, b], now) = (peers(), Instant::now());
        let mut stats = SourceStats::new(&Config::default());
        let all = || vec![confirmed(a, Some(500)), confirmed(b, Some(500))];
        let first = order(&stats, all(), now)[0];
        stats.record_lost_race(first);
        assert_ne!(order(&stats, all(), now)[0], first);
        stats.record_success(first, now);
        assert_eq!(order(&stats, all(), now)[0], first);
    }

    /// Simulates 1,000 misses, each served by the source chosen first, which takes `group` per
    /// group. Returns how many each source served.
    fn misses(stats: &mut SourceStats, sources: &[(PeerId, Duration)], from: Instant) -> Vec<u32> {
        let mut asked = vec![0; sources.len()];
        for n in 0..1000u32 {
            let now = from + n * 100 * MS;
            let all = sources.iter().map(|(peer, _)| confirmed(*peer, Some(500))).collect();
            let ranked = stats.rank(BlobId(*blake3::hash(&n.to_le_bytes()).as_bytes()), all, now);
            let peer = ranked[stats.select_first(&ranked, now)].candidate.source.peer;
            let index = sources.iter().position(|(other, _)| *other == peer).unwrap();
            stats.attempt_started(peer, now);
            delivers(stats, peer, 40 * MS, sources[index].1, now);
            stats.attempt_ended(peer);
            asked[index] += 1;
        }
        asked
    }

    #[test]
    fn similar_sources_share_the_misses() {
        let [a, b, c] = peers();
        let mut stats = SourceStats::new(&Config::default());
        let now = Instant::now();
        delivers(&mut stats, a, 40 * MS, MS / 2, now);
        let asked = misses(&mut stats, &[a, b, c].map(|peer| (peer, MS / 2)), now);
        assert!(asked.iter().all(|asked| (230..430).contains(asked)), "{asked:?}");
    }

    #[test]
    fn slow_source_recovers_once_it_is_fast() {
        let ([a, b], now) = (peers(), Instant::now());
        let mut stats = SourceStats::new(&Config::default());
        let asked = misses(&mut stats, &[(a, MS / 2), (b, 20 * MS)], now);
        assert!(asked[1] <= 2, "{asked:?}");
        for _ in 0..3 {
            stats.record_lost_race(b);
        }
        let later = now + Duration::from_secs(3600);
        let asked = misses(&mut stats, &[(a, MS / 2), (b, MS / 2)], later);
        assert!(asked.iter().all(|asked| *asked > 300), "{asked:?}");
    }

    #[test]
    fn failing_speculative_or_unbound_sources_are_not_explored() {
        let [best, failing, guess, unbound] = peers();
        let mut stats = SourceStats::new(&Config::default());
        let now = Instant::now();
        delivers(&mut stats, best, MS, MS, now);
        stats.record_failure(failing, SourceFault::Failed, now);
        let mut all = vec![
            confirmed(best, Some(900)),
            confirmed(failing, Some(900)),
            confirmed(unbound, None),
        ];
        all.push(Candidate { confirmed: false, ..confirmed(guess, Some(900)) });
        let ranked = stats.rank(ID, all, now);
        for _ in 0..3 * EXPLORE_ONE_IN {
            assert_eq!(stats.select_first(&ranked, now), 0);
        }
    }

    #[test]
    fn busy_source_is_last_until_its_retry_time() {
        let ([a, b], now) = (peers(), Instant::now());
        let mut stats = SourceStats::new(&Config::default());
        let all = || vec![confirmed(a, Some(900)), confirmed(b, None)];
        stats.busy(a, now + 2 * MS);
        assert_eq!(order(&stats, all(), now + MS), [b, a]);
        assert_eq!(order(&stats, all(), now + 2 * MS), [a, b]);
    }

    #[test]
    fn failed_source_is_last_and_open_breaker_excludes() {
        let [a, b, c] = peers();
        let config = Config::default();
        let mut stats = SourceStats::new(&config);
        let now = Instant::now();
        let all = || vec![confirmed(a, Some(900)), confirmed(b, None), confirmed(c, Some(100))];
        assert_eq!(order(&stats, all(), now), [a, c, b]);
        stats.record_failure(a, SourceFault::Failed, now);
        assert_eq!(order(&stats, all(), now), [c, b, a]);
        stats.record_success(a, now);
        assert_eq!(order(&stats, all(), now), [a, c, b]);
        stats.record_failure(a, SourceFault::Corrupt, now);
        assert_eq!(order(&stats, all(), now), [c, b]);
        assert_eq!(stats.breakers(now), [("closed", 0), ("half_open", 0), ("open", 1)]);
        // At most half may be left out: one of three, and none of one.
        stats.record_failure(c, SourceFault::Corrupt, now + MS);
        assert_eq!(order(&stats, all(), now + MS), [b, a]);
        assert_eq!(order(&stats, vec![confirmed(c, None)], now + MS), [c]);
        let later = now + config.breaker.corrupt_for + MS;
        assert_eq!(stats.breakers(later), [("closed", 0), ("half_open", 2), ("open", 0)]);
        assert_eq!(order(&stats, all(), later), [b, a, c], "half open: after those that work");
    }

    #[test]
    fn similar_sources_share_blobs_by_hash() {
        let peers: [PeerId; 4] = peers();
        let stats = SourceStats::new(&Config::default());
        let now = Instant::now();
        let all = || peers.map(|peer| confirmed(peer, Some(500))).to_vec();
        let first = |n: u8| {
            let ranked = stats.rank(BlobId([n; 32]), all(), now);
            ranked[0].candidate.source.peer
        };
        assert_eq!(first(1), first(1));
        for peer in peers {
            let share = (0..=255).filter(|n| first(*n) == peer).count();
            assert!((20..130).contains(&share), "{share} of 256");
        }
    }

    proptest! {
        #[test]
        fn ranking_keeps_each_source_not_ejected_once(
            scores in prop::collection::vec(any::<Option<u16>>(), 0..40),
            faults in prop::collection::vec((0usize..40, 0u64..5000, 0u8..3), 0..80),
        ) {
            let mut stats = SourceStats::new(&Config { book: 8, ..Config::default() });
            let now = Instant::now();
            let all: Vec<_> =
                scores.into_iter().map(|score| confirmed(PeerId::random(), score)).collect();
            for (at, ms, event) in faults {
                if let Some(candidate) = all.get(at) {
                    let peer = candidate.source.peer;
                    match event {
                        0 => stats.first(peer, Duration::from_millis(ms), now),
                        1 => stats.record_failure(peer, SourceFault::Failed, now),
                        _ => stats.record_failure(peer, SourceFault::Corrupt, now),
                    }
                }
            }
            prop_assert!(stats.entries.len() <= 8);
            let twice = [all.clone(), all.clone()].concat();
            let mut ranked = order(&stats, twice, now);
            let [_, _, (_, open)] = stats.breakers(now);
            let left = all.len() - usize::try_from(open).unwrap().min(all.len() / 2);
            prop_assert_eq!(ranked.len(), left);
            ranked.sort();
            ranked.dedup();
            prop_assert_eq!(ranked.len(), left);
        }
    }
}
