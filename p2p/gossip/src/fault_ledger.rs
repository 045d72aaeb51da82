//! Faults of peers, remembered after they disconnect.
//!
//! gossipsub forgets a peer that disconnects with a positive score, and any other after a while, so
//! reconnecting would reset bad behaviour. The ledger keeps each fault, and what gossipsub had
//! measured against a peer when it disconnected. A fault counts half after
//! [`Config::ledger_half_life`](super::Config::ledger_half_life), whether the peer is connected or
//! not, and applies again at each connect.
//!
//! There is one ledger by overlay key and one by address. A key's faults lower its score. An
//! address may be shared by many nodes behind one NAT, so its faults only keep *new unbound keys*
//! from there out of the meshes; their messages are still processed. Otherwise a graylisted peer
//! would only need a new key to return to the meshes.
//!
//! A ledger is bounded and evicts the entry with the *least guilt*. Since the half-life is common
//! to all, the order of entries never changes with time. To evict an entry, an attacker needs as
//! many other keys as the ledger holds, each with more guilt: each must connect, and is cut off
//! after three invalid messages. That costs more than waiting.

use std::{
    cmp::Ordering,
    collections::{BTreeSet, HashMap},
    hash::Hash,
    time::{Duration, Instant},
};

/// Maximum guilt of an entry. More would only delay forgiveness: from here, a peer is above the
/// graylist threshold again in less than two half-lives, see [`penalty`].
pub const MAX_GUILT: f64 = 10.0;

/// Guilt below which an entry is removed. It costs less than 0.1 points.
const MIN_GUILT: f64 = 0.1;

/// Score penalty for guilt. It is squared, as gossipsub does with invalid messages: one fault is
/// forgiven, two cost the peer its gossip (IHAVE), three graylist it.
pub fn penalty(guilt: f64) -> f64 {
    -10.0 * guilt * guilt
}

/// The guilt whose penalty equals a negative score: the inverse of [`penalty`].
pub fn guilt_of(score: f64) -> f64 {
    (-score.min(0.0) / 10.0).sqrt()
}

/// Guilt as log2 of its value when the ledger was created. All entries decay at the same rate, so
/// it is constant over time and orders the entries.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Mark(f64);

impl Eq for Mark {}

impl PartialOrd for Mark {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Mark {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

/// Guilt by key. The caller passes the time.
#[derive(Debug)]
pub struct FaultLedger<K> {
    half_life: Duration,
    capacity: usize,
    created: Instant,
    marks: HashMap<K, Mark>,
    /// The same entries, least guilt first.
    order: BTreeSet<(Mark, K)>,
}

impl<K: Copy + Eq + Hash + Ord> FaultLedger<K> {
    /// Creates an empty ledger of at most `capacity` entries.
    pub fn new(capacity: usize, half_life: Duration, now: Instant) -> Self {
        let (marks, order) = (HashMap::new(), BTreeSet::new());
        Self { half_life, capacity, created: now, marks, order }
    }

    fn half_lives(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.created).as_secs_f64() / self.half_life.as_secs_f64()
    }

    /// Number of faults of `key`, older ones counting less.
    pub fn guilt(&self, key: &K, now: Instant) -> f64 {
        self.marks.get(key).map_or(0.0, |mark| (mark.0 - self.half_lives(now)).exp2())
    }

    /// Records a fault and returns the new guilt. A full ledger evicts the entry with the least
    /// guilt.
    pub fn record_fault(&mut self, key: K, now: Instant) -> f64 {
        let guilt = (self.guilt(&key, now) + 1.0).min(MAX_GUILT);
        self.set(key, guilt, now);
        guilt
    }

    /// Raises the guilt of `key` to at least `guilt`. For faults measured elsewhere, which may
    /// already be counted here.
    pub fn raise_to(&mut self, key: K, guilt: f64, now: Instant) {
        let guilt = guilt.min(MAX_GUILT);
        if guilt >= MIN_GUILT && guilt > self.guilt(&key, now) {
            self.set(key, guilt, now);
        }
    }

    fn set(&mut self, key: K, guilt: f64, now: Instant) {
        let mark = Mark(guilt.log2() + self.half_lives(now));
        if let Some(old) = self.marks.insert(key, mark) {
            self.order.remove(&(old, key));
        } else if self.marks.len() > self.capacity
            && let Some((_, least)) = self.order.pop_first()
        {
            self.marks.remove(&least);
        }
        self.order.insert((mark, key));
    }

    /// Removes forgiven entries. The cost depends on the number removed, not on the size.
    pub fn remove_forgiven(&mut self, now: Instant) {
        let forgiven = Mark(MIN_GUILT.log2() + self.half_lives(now));
        while let Some(&(_, key)) = self.order.first().filter(|(mark, _)| *mark < forgiven) {
            self.order.pop_first();
            self.marks.remove(&key);
        }
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.marks.len()
    }

    /// Whether the ledger has no entries.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::score::{SPAN, THRESHOLDS, TOPIC_CAP};
    use proptest::prelude::*;

    const HALF_LIFE: Duration = Duration::from_secs(600);

    fn ledger(capacity: usize) -> (FaultLedger<u32>, Instant) {
        let now = Instant::now();
        (FaultLedger::new(capacity, HALF_LIFE, now), now)
    }

    #[test]
    fn guilt_halves_and_is_forgiven() {
        let (mut ledger, now) = ledger(10);
        for _ in 0..4 {
            ledger.record_fault(1, now);
        }
        assert!((ledger.guilt(&1, now) - 4.0).abs() < 1e-9);
        assert!((ledger.guilt(&1, now + HALF_LIFE) - 2.0).abs() < 1e-9);
        ledger.remove_forgiven(now + 5 * HALF_LIFE);
        assert_eq!(ledger.len(), 1);
        ledger.remove_forgiven(now + 6 * HALF_LIFE);
        assert!(ledger.is_empty());
        assert_eq!(ledger.guilt(&1, now), 0.0);
    }

    #[test]
    fn four_faults_graylist_despite_any_reputation() {
        assert!(penalty(1.0) > THRESHOLDS.gossip);
        assert!(penalty(2.0) < THRESHOLDS.gossip);
        assert!(penalty(3.0) < THRESHOLDS.graylist);
        assert!(penalty(4.0) + SPAN + TOPIC_CAP < THRESHOLDS.graylist);
        // From the maximum, a peer is above the threshold again after two half-lives.
        assert!(penalty(MAX_GUILT / 4.0) > THRESHOLDS.graylist);
    }

    #[test]
    fn raising_guilt_never_counts_a_fault_twice() {
        let (mut ledger, now) = ledger(10);
        ledger.raise_to(1, guilt_of(-90.0), now);
        assert!((penalty(ledger.guilt(&1, now)) + 90.0).abs() < 1e-9);
        ledger.raise_to(1, guilt_of(-40.0), now);
        assert!((ledger.guilt(&1, now) - 3.0).abs() < 1e-9);
        ledger.raise_to(2, guilt_of(5.0), now);
        assert_eq!(ledger.len(), 1, "a positive score adds no guilt");
        ledger.raise_to(2, guilt_of(-1e9), now);
        assert!((ledger.guilt(&2, now) - MAX_GUILT).abs() < 1e-9);
    }

    #[test]
    fn many_keys_cannot_evict_a_guiltier_one() {
        let (mut ledger, now) = ledger(100);
        for _ in 0..5 {
            ledger.record_fault(0, now);
        }
        // 1,000 keys, each with as many faults as it can cause before it is cut off.
        for key in 1..=1000 {
            for _ in 0..4 {
                ledger.record_fault(key, now);
            }
        }
        assert_eq!(ledger.len(), 100);
        assert!((ledger.guilt(&0, now) - 5.0).abs() < 1e-9);
    }

    proptest! {
        #[test]
        fn ledger_is_bounded_and_faults_add_up(
            faults in prop::collection::vec((0u32..40, 0u64..300), 1..300),
        ) {
            let (mut ledger, start) = ledger(16);
            let mut at = 0;
            for (key, wait) in faults {
                at += wait;
                let now = start + Duration::from_secs(at);
                let before = ledger.guilt(&key, now);
                let after = ledger.record_fault(key, now);
                prop_assert!((1.0..=MAX_GUILT).contains(&after));
                prop_assert!(after >= before);
                prop_assert!((ledger.guilt(&key, now) - after).abs() < 1e-6);
                prop_assert!(ledger.guilt(&key, now + HALF_LIFE) < after);
                prop_assert!(ledger.len() <= 16);
                prop_assert_eq!(ledger.marks.len(), ledger.order.len());
            }
        }

        /// Entries keep their order over time, so evicting the first one evicts the least guilt.
        #[test]
        fn full_ledger_evicts_the_least_guilty(
            faults in prop::collection::vec((0u32..40, 0u64..300), 50..300),
        ) {
            let (mut ledger, start) = ledger(8);
            let mut at = 0;
            for (key, wait) in faults {
                at += wait;
                let now = start + Duration::from_secs(at);
                let before: HashMap<u32, f64> =
                    ledger.marks.keys().map(|k| (*k, ledger.guilt(k, now))).collect();
                ledger.record_fault(key, now);
                let dropped = before.iter().find(|(k, _)| !ledger.marks.contains_key(k));
                if let Some((_, guilt)) = dropped {
                    let least = before
                        .iter()
                        .filter(|(k, _)| ledger.marks.contains_key(k))
                        .map(|(_, guilt)| *guilt)
                        .fold(f64::INFINITY, f64::min);
                    prop_assert!(*guilt <= least + 1e-9);
                }
            }
        }

    }
}
