//! Decides from snapshots of GRANDPA's rounds which voters are silent. Pure: no clock and no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// Time without a vote after which a voter is silent. A round can end without a slow one.
const SILENCE: Duration = Duration::from_mins(1);

/// Time after which a round is stuck. Rounds take a second or two, also without new blocks.
const STUCK: Duration = Duration::from_secs(20);

/// What a node sees of the voting at one moment. `K` is the key of a voter.
pub(super) struct Snapshot<K> {
    pub(super) voters: BTreeSet<K>,
    /// Number of the newest round.
    pub(super) round: u64,
    /// The voters that have done what that round waits for: prevotes, or precommits once there are
    /// enough prevotes.
    pub(super) present: BTreeSet<K>,
    /// The voters of all open rounds, with the round's number.
    pub(super) votes: BTreeSet<(u64, K)>,
    /// Number of the finalised block.
    pub(super) finalized: u32,
}

/// What is remembered from earlier snapshots.
pub(super) struct Tally<K> {
    began: Instant,
    /// Time of each voter's last vote, or at which it became a voter.
    heard: BTreeMap<K, Instant>,
    /// The voters of the first snapshot that have not voted since.
    unknown: BTreeSet<K>,
    previous: Snapshot<K>,
    round_began: Instant,
    finalized_at: Instant,
}

impl<K: Ord + Clone> Tally<K> {
    pub(super) fn new(first: Snapshot<K>, now: Instant) -> Self {
        let unknown = first.voters.clone();
        Self {
            began: now,
            heard: BTreeMap::new(),
            unknown,
            previous: first,
            round_began: now,
            finalized_at: now,
        }
    }

    /// Returns the silent voters; `None` if the snapshots do not show the votes, or not yet.
    pub(super) fn update(&mut self, snapshot: Snapshot<K>, now: Instant) -> Option<Vec<K>> {
        self.record(snapshot, now);
        let Snapshot { voters, present, .. } = &self.previous;

        if now - self.round_began >= STUCK {
            // A voter cannot vote again before the round ends.
            self.heard.extend(present.iter().map(|voter| (voter.clone(), now)));
            // If finality moves, the others are in later rounds.
            let is_stalled = now - self.finalized_at >= STUCK && !present.is_empty();
            return is_stalled.then(|| voters.difference(present).cloned().collect());
        }

        let silent = self.heard.iter().filter(|(_, at)| now - **at >= SILENCE);
        let is_complete = self.unknown.is_empty() || now - self.began >= SILENCE;
        is_complete.then(|| silent.map(|(voter, _)| voter.clone()).collect())
    }

    fn record(&mut self, snapshot: Snapshot<K>, now: Instant) {
        for (_, voter) in snapshot.votes.difference(&self.previous.votes) {
            self.heard.insert(voter.clone(), now);
            self.unknown.remove(voter);
        }

        self.heard.retain(|voter, _| snapshot.voters.contains(voter));
        for voter in &snapshot.voters {
            self.heard.entry(voter.clone()).or_insert(now);
        }

        if snapshot.round != self.previous.round {
            self.round_began = now;
        }
        if snapshot.finalized != self.previous.finalized {
            self.finalized_at = now;
        }
        self.previous = snapshot;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(round: u32, finalized: u32, voting: &str) -> Snapshot<char> {
        let round = u64::from(round);
        let votes = voting.chars().map(|voter| (round, voter)).collect();
        Snapshot {
            voters: "abcd".chars().collect(),
            round,
            present: voting.chars().collect(),
            votes,
            finalized,
        }
    }

    /// The silent voters after one snapshot for each second.
    fn silent_after(seconds: u32, at: impl Fn(u32) -> Snapshot<char>) -> Option<String> {
        let began = Instant::now();
        let mut tally = Tally::new(at(0), began);
        let mut silent = None;
        for second in 1..=seconds {
            silent = tally.update(at(second), began + Duration::from_secs(second.into()));
        }
        silent.map(String::from_iter)
    }

    #[test]
    fn voter_is_named_after_a_minute_without_a_vote() {
        let at = |second| snapshot(second, second, if second % 100 == 10 { "abcd" } else { "abc" });
        let expected = [(9, None), (69, Some("")), (70, Some("d")), (110, Some(""))];
        for (seconds, silent) in expected {
            assert_eq!(silent_after(seconds, at).as_deref(), silent, "after {seconds} s");
        }
    }

    #[test]
    fn stall_names_only_the_voters_that_the_round_waits_for() {
        let at = |second| match second {
            ..10 => snapshot(second, second, "abcd"),
            10..200 => snapshot(10, 10, "ab"),
            _ => snapshot(second, second, "c"),
        };
        for (seconds, silent) in [(29, ""), (30, "cd"), (199, "cd"), (200, "d")] {
            assert_eq!(silent_after(seconds, at).as_deref(), Some(silent), "after {seconds} s");
        }
    }

    #[test]
    fn node_that_is_left_in_an_old_round_names_nobody() {
        assert_eq!(silent_after(99, |second| snapshot(1, second, "a")), None);
        assert_eq!(silent_after(99, |_| snapshot(1, 0, "")), None);
    }
}
