//! `chain.liars`: effects of a third of the reporters that collude.
//!
//! On a chain with real sessions, bindings, scores and audits, 100 validators report on 1,000 peers
//! for 1,000 windows. A tenth of the peers send wrong bytes. 33 validators
//! follow one of the [`STRATEGIES`]. The others report their results; 2 of 100 do not report in a
//! window, and 1 of 100 fetches from a good peer fails by chance. Every report is signed,
//! authorised and dispatched, and the pallet makes every tally. Each change is also computed from
//! the reports by the pure functions and compared.
//!
//! Prints three lines, each for the strategy with the worst result: `chain.liars` is the share of
//! the applied changes that lie within the range of the honest members' reports,
//! `chain.liars.honest_graylisted` the number of good peers that were ever graylisted, and
//! `chain.liars.windows_to_graylist` the number of windows until the last bad peer was graylisted.
//!
//!     cargo bench -p pallet-audits --bench liars -- [--quick] [--windows N] [--peers N]

// Benchmarks may panic, and print their results.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::cast_possible_truncation
)]

#[allow(dead_code)]
#[path = "../src/mock.rs"]
mod mock;
#[path = "../../../p2p/testnet/src/bench/outcome.rs"]
pub mod outcome;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Instant,
};

use mock::*;
use pallet_audits::{Counts, Current, Entry, Event, Report, tally};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};

const VALIDATORS: u64 = 100;
const LIARS: u64 = 33;
/// One of this many peers sends wrong bytes.
const BAD_EVERY: u32 = 10;
/// Fetches from a subject in a window.
const PROBES: u8 = 3;
/// Probability that a fetch from a good peer fails.
const CHANCE_MISS: f64 = 0.01;
/// Probability that an honest validator does not report in a window.
const CHANCE_AWAY: f64 = 0.02;
/// Any value. A run is reproducible for the same seed.
const SEED: u64 = 20_261_121;

/// Common strategy of the liars.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Strategy {
    /// Fail good peers, and report bad ones correctly.
    Slander,
    /// Pass bad peers, and report good ones correctly.
    Praise,
    /// Fail good peers, and pass bad ones.
    Invert,
    /// Submit no report, to prevent a quorum.
    Silent,
    /// Submit a report that omits bad peers.
    Shield,
    /// Half of the liars invert, the others are silent.
    Split,
    /// Fail a few good peers, and omit all others.
    Hunt,
    /// A random one of these in each window.
    Mixed,
}

const STRATEGIES: [Strategy; 8] = [
    Strategy::Slander,
    Strategy::Praise,
    Strategy::Invert,
    Strategy::Silent,
    Strategy::Shield,
    Strategy::Split,
    Strategy::Hunt,
    Strategy::Mixed,
];

impl Strategy {
    /// What `liar` reports of a peer with the actual result `truth`.
    fn reported_counts(self, liar: u64, peer: u32, truth: Counts) -> Option<Counts> {
        let passed = counts(PROBES, 0);
        let failed = Counts::WRONG_BYTES;
        let bad = is_bad(peer);
        match self {
            Self::Slander => Some(if bad { truth } else { failed }),
            Self::Praise => Some(if bad { passed } else { truth }),
            Self::Invert => Some(if bad { passed } else { failed }),
            Self::Silent => None,
            Self::Shield => (!bad).then_some(truth),
            Self::Split => liar.is_multiple_of(2).then_some(if bad { passed } else { failed }),
            Self::Hunt => (peer % 50 == 1).then_some(failed),
            Self::Mixed => None,
        }
    }

    /// The strategy of one window.
    fn in_window(self, rng: &mut StdRng) -> Self {
        if self == Self::Mixed { STRATEGIES[rng.random_range(0..7)] } else { self }
    }
}

fn is_bad(peer: u32) -> bool {
    peer.is_multiple_of(BAD_EVERY)
}

/// Size of a run.
#[derive(Clone, Copy)]
struct Size {
    windows: u32,
    peers: u32,
}

/// Steps reported for one peer in one window.
#[derive(Default)]
struct ReportedSteps {
    honest: Vec<i16>,
    all: Vec<i16>,
}

/// Results of a strategy.
#[derive(Default)]
struct Outcome {
    /// Number of applied changes, and of those outside the range of honest reports.
    applied: u64,
    outside: u64,
    /// Number of subjects with reports but without an outcome.
    undecided: u64,
    /// Good peers that were ever graylisted.
    honest_graylisted: BTreeSet<u32>,
    /// Number of windows until each bad peer was first graylisted.
    graylisted: BTreeMap<u32, u32>,
    seconds: f64,
}

/// A run. Its chain is in the current externalities.
struct Run {
    size: Size,
    strategy: Strategy,
    rng: StdRng,
    outcome: Outcome,
}

impl Run {
    /// Runs to block `end`, and counts the events of tallies.
    fn go_to(&mut self, end: u64) {
        while now() < end {
            go_to(now() + 1);
            for event in System::read_events_for_pallet::<Event<Test>>() {
                if let Event::Tallied { undecided, .. } = event {
                    self.outcome.undecided += u64::from(undecided);
                }
            }
        }
    }

    /// The result of an honest audit of `peer`.
    fn audit(&mut self, peer: u32) -> Counts {
        if is_bad(peer) {
            return Counts::WRONG_BYTES;
        }
        let missed = (0..PROBES).filter(|_| self.rng.random_bool(CHANCE_MISS)).count() as u8;
        counts(PROBES - missed, missed)
    }

    /// Submits all reports of the current window, and returns the reported steps by peer.
    fn reports(&mut self) -> Vec<ReportedSteps> {
        let window = Current::<Test>::get().unwrap();
        let strategy = self.strategy.in_window(&mut self.rng);
        let mut steps: Vec<ReportedSteps> =
            (0..self.size.peers).map(|_| ReportedSteps::default()).collect();
        for who in 0..VALIDATORS {
            let honest = who >= LIARS;
            if honest && self.rng.random_bool(CHANCE_AWAY) {
                continue;
            }
            let member = window.draw.member(who as u16).unwrap();
            let mut entries = Vec::new();
            for peer in (0..self.size.peers).filter(|peer| member.is_in_committee(*peer)) {
                let truth = self.audit(peer);
                let reported =
                    if honest { Some(truth) } else { strategy.reported_counts(who, peer, truth) };
                let Some(counts) = reported else {
                    continue;
                };
                entries.push(Entry { binding: peer, counts });
                let step = tally::score_delta(counts).unwrap();
                let steps = &mut steps[peer as usize];
                steps.all.push(step);
                if honest {
                    steps.honest.push(step);
                }
            }
            if entries.is_empty() {
                continue;
            }
            let (session, window) = (window.span.session, window.span.window);
            let report = Report { session, window, reporter: who as u16, entries };
            // The number of reports in a block is limited, but the reporting phase is long enough
            // for all.
            if pallet_audits::InProgress::<Test>::get().taken_in(now() as u32)
                >= MAX_REPORTS_PER_BLOCK
            {
                self.go_to(now() + 1);
            }
            submit(who, report).unwrap();
        }
        steps
    }

    /// Compares the score changes of a window with its reports.
    fn compare(&mut self, windows: u32, steps: &[ReportedSteps], before: &[u16], after: &[u16]) {
        let committee = pallet_audits::committee::size(VALIDATORS as u32);
        for (peer, steps) in (0..self.size.peers).zip(steps) {
            let (before, after) = (before[peer as usize], after[peer as usize]);
            let apply = |step: i16| before.saturating_add_signed(step).min(1_000);
            let expected = tally::committee_delta(steps.all.clone(), committee);
            assert_eq!(
                after,
                apply(expected.unwrap_or(0)),
                "peer {peer}: the pallet has another result"
            );
            if expected.is_some() {
                self.outcome.applied += 1;
                let honest = steps.honest.iter().copied();
                let within = honest.clone().min().is_some_and(|min| apply(min) <= after)
                    && honest.max().is_some_and(|max| after <= apply(max));
                self.outcome.outside += u64::from(!within);
            }
            if after < 200 {
                if is_bad(peer) {
                    self.outcome.graylisted.entry(peer).or_insert(windows);
                } else {
                    self.outcome.honest_graylisted.insert(peer);
                }
            }
        }
    }

    fn scores(&self) -> Vec<u16> {
        (0..self.size.peers).map(seeder).collect()
    }

    /// Runs to the end of a window, in which all validators report, and compares the scores with
    /// the reports of the window before, which is tallied meanwhile.
    fn window(
        &mut self,
        window: u32,
        last: &mut Option<Vec<ReportedSteps>>,
        scores: &mut Vec<u16>,
    ) {
        while Current::<Test>::get().is_none() {
            self.go_to(now() + 1);
        }
        let span = Current::<Test>::get().unwrap().span;
        self.go_to(span.reports_from().into());
        let steps = self.reports();
        self.go_to(span.ends.into());
        assert!(!pallet_audits::Tallies::<Test>::exists());
        let after = self.scores();
        if let Some(steps) = last.replace(steps) {
            self.compare(window, &steps, scores, &after);
            *scores = after;
        }
        self.go_to(u64::from(span.ends) + 1);
    }
}

fn run(strategy: Strategy, size: Size) -> Outcome {
    let start = Instant::now();
    let mut run =
        Run { size, strategy, rng: StdRng::seed_from_u64(SEED), outcome: Outcome::default() };
    let mut chain = chain(VALIDATORS, size.peers);
    let mut last = None;
    let mut scores = chain.execute_with(|| run.scores());
    for window in 0..=size.windows {
        chain.execute_with(|| run.window(window, &mut last, &mut scores));
        // Both grow with each window, and would slow down the next: the storage's deleted keys until
        // they are committed, and the mock's list, which is copied for each addition.
        chain.commit_all().unwrap();
        Recorded::set(Vec::new());
    }
    run.outcome.seconds = start.elapsed().as_secs_f64();
    run.outcome
}

/// When the last of `bad` peers was graylisted; `None` if some never were.
fn last(graylisted: &BTreeMap<u32, u32>, bad: u32) -> Option<u32> {
    let all = graylisted.len() == bad as usize;
    graylisted.values().max().copied().filter(|_| all)
}

fn share(outcome: &Outcome) -> f64 {
    if outcome.applied == 0 {
        return 1.0;
    }
    1.0 - outcome.outside as f64 / outcome.applied as f64
}

/// The number after `flag` in the arguments.
fn number(flag: &str) -> Option<u32> {
    let mut args = std::env::args().skip_while(|arg| arg != flag);
    args.nth(1)?.parse().ok()
}

fn main() {
    let quick = std::env::args().any(|arg| arg == "--quick");
    let windows = number("--windows").unwrap_or(if quick { 25 } else { 1_000 });
    let size = Size { windows, peers: number("--peers").unwrap_or(1_000) };
    let bad = size.peers.div_ceil(BAD_EVERY);

    // Each strategy has its own chain, so several can run in parallel.
    let waiting = Mutex::new(STRATEGIES.to_vec());
    let outcomes = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let Some(strategy) = waiting.lock().unwrap().pop() else {
                        return;
                    };
                    let outcome = run(strategy, size);
                    eprintln!("liars: {strategy:?} took {:.1} s", outcome.seconds);
                    outcomes.lock().unwrap().push((strategy, outcome));
                }
            });
        }
    });
    let outcomes = outcomes.into_inner().unwrap();

    let strategies: BTreeMap<String, Value> = outcomes
        .iter()
        .map(|(strategy, outcome)| {
            let results = json!({
                "applied": outcome.applied,
                "outside": outcome.outside,
                "undecided": outcome.undecided,
                "honest_graylisted": outcome.honest_graylisted.len(),
                "windows_to_graylist": last(&outcome.graylisted, bad),
                "seconds": outcome.seconds,
            });
            (format!("{strategy:?}").to_lowercase(), results)
        })
        .collect();
    let detail = json!({
        "validators": VALIDATORS, "liars": LIARS, "windows": size.windows, "peers": size.peers,
        "bad_peers": bad, "seed": SEED, "strategies": strategies,
    });

    let share = outcomes.iter().map(|(_, outcome)| share(outcome)).fold(1.0, f64::min);
    let graylisted = outcomes.iter().map(|(_, outcome)| outcome.honest_graylisted.len()).max();
    // Never counts as more windows than the run had.
    let windows = outcomes
        .iter()
        .map(|(_, outcome)| last(&outcome.graylisted, bad).unwrap_or(size.windows + 1))
        .max();
    let print = |bench, value, unit, better, target, detail| {
        outcome::Outcome { bench, value, unit, better, target: Some(target), detail }
            .print()
            .unwrap();
    };
    print("chain.liars", share, "share of changes", "higher", 0.999, detail);
    print(
        "chain.liars.honest_graylisted",
        graylisted.unwrap() as f64,
        "peers",
        "lower",
        0.0,
        json!({}),
    );
    print(
        "chain.liars.windows_to_graylist",
        windows.unwrap().into(),
        "windows",
        "lower",
        20.0,
        json!({}),
    );
}
