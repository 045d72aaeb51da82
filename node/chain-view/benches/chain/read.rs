//! `chain.feed.read_vs_hashmap` and `chain.feed.read_p999_ns`: the time to read a peer's scores.

use std::{
    collections::HashMap,
    hint::black_box,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Instant,
};

use nsn_chain_view::{ChainView, Driver};
use pallet_reputation_runtime_api::{OverlayKey, Scores};
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::{Value, json};

use crate::{
    Outcome, Outcomes,
    script::{self, CHANGES, SimulatedChain},
    stats::{median, quantile, rounded},
};

const PEERS: usize = 100_000;

/// A `HashMap` with the view's hasher.
type Map = HashMap<OverlayKey, Scores, foldhash::quality::RandomState>;

/// Reads present and absent keys in random order from the view and from a `HashMap`, alternately.
///
/// The main result is from *dependent* reads, in which the next key depends on the previous scores.
/// That resembles the overlay, which looks up the sender of one message after the other. In a loop
/// of independent reads the CPU overlaps the cache misses of a `HashMap`, but not across the atomic
/// operations that protect a snapshot. Those times are in the details too.
pub(crate) fn run(quick: bool) -> Outcomes {
    let rounds = if quick { 7 } else { 31 };
    let mut rng = StdRng::seed_from_u64(2);
    let peers = script::peers(PEERS);
    let map: Map =
        peers.iter().map(|peer| (peer.key, peer.earned.scores_on(script::DAY))).collect();
    let mut hits: Vec<OverlayKey> = peers.iter().map(|peer| peer.key).collect();
    hits.shuffle(&mut rng);
    let misses: Vec<OverlayKey> = (PEERS..2 * PEERS).map(script::key).collect();
    let script = SimulatedChain::new(peers);
    let (view, driver) = nsn_chain_view::build(script.clone(), script::metrics()?);

    let [hit, hit_loop] = compare(&hits, rounds, &view, &map);
    let [miss, miss_loop] = compare(&misses, rounds, &view, &map);
    let ratio = |times: &Times| rounded(times.view / times.map);
    let mut tail = tail(&hits, &view, &driver, &script, if quick { 1 << 20 } else { 1 << 23 });
    let p999 = quantile(&mut tail.reads, 0.999);
    let detail = json!({
        "reads": tail.reads.len(),
        "p50_ns": rounded(median(&mut tail.reads)),
        "p99_ns": rounded(quantile(&mut tail.reads, 0.99)),
        "p9999_ns": rounded(quantile(&mut tail.reads, 0.9999)),
        "timer_p50_ns": rounded(median(&mut tail.timer)),
        "timer_p999_ns": rounded(quantile(&mut tail.timer, 0.999)),
        "blocks_written_meanwhile": tail.blocks,
        "changes_a_block": CHANGES,
        "note": "times include the timer",
    });
    Ok(vec![
        Outcome {
            bench: "chain.feed.read_vs_hashmap",
            value: ratio(&hit),
            unit: "x plain HashMap",
            better: "lower",
            target: Some(1.5),
            detail: json!({
                "peers": PEERS,
                "decayed": "one read in ten",
                "miss_ratio": ratio(&miss),
                "hit": hit.json(),
                "miss": miss.json(),
                "independent_reads": {
                    "hit_ratio": ratio(&hit_loop),
                    "miss_ratio": ratio(&miss_loop),
                    "hit": hit_loop.json(),
                    "miss": miss_loop.json(),
                },
            }),
        },
        Outcome {
            bench: "chain.feed.read_p999_ns",
            value: rounded(p999),
            unit: "ns",
            better: "lower",
            target: Some(1_000.0),
            detail,
        },
    ])
}

/// Nanoseconds per read.
struct Times {
    view: f64,
    map: f64,
}

impl Times {
    fn json(&self) -> Value {
        json!({ "view_ns": rounded(self.view), "hashmap_ns": rounded(self.map) })
    }
}

/// Medians over `rounds` of reads of all `keys`: dependent reads, then independent ones.
fn compare(keys: &[OverlayKey], rounds: usize, view: &ChainView, map: &Map) -> [Times; 2] {
    let mut times: [[Vec<f64>; 2]; 2] = Default::default();
    for _ in 0..rounds {
        let [dependent, independent] = &mut times;
        dependent[0].push(follow(keys, |key| view.scores(key)));
        dependent[1].push(follow(keys, |key| map.get(key).copied()));
        independent[0].push(each(keys, |key| view.scores(key)));
        independent[1].push(each(keys, |key| map.get(key).copied()));
    }
    times.map(|[mut view, mut map]| Times { view: median(&mut view), map: median(&mut map) })
}

/// Performs `keys.len()` reads, each of which depends on the previous result. (Odd scores skip a
/// key, so the keys are passed more than once.)
fn follow(keys: &[OverlayKey], read: impl Fn(&OverlayKey) -> Option<Scores>) -> f64 {
    let started = Instant::now();
    let mut at = 0;
    for _ in keys {
        let scores = keys.get(at).and_then(&read);
        at += 1 + usize::from(scores.map_or(0, |scores| scores.seeder) & 1);
        if at >= keys.len() {
            at -= keys.len();
        }
    }
    black_box(at);
    started.elapsed().as_secs_f64() * 1e9 / keys.len() as f64
}

/// Reads every key once.
fn each(keys: &[OverlayKey], read: impl Fn(&OverlayKey) -> Option<Scores>) -> f64 {
    let started = Instant::now();
    for key in keys {
        black_box(read(key));
    }
    started.elapsed().as_secs_f64() * 1e9 / keys.len() as f64
}

struct Tail {
    /// Nanoseconds of single reads, including the timer.
    reads: Vec<f64>,
    /// Nanoseconds of the timer alone.
    timer: Vec<f64>,
    blocks: usize,
}

/// Times single reads while another thread applies block after block.
fn tail(
    keys: &[OverlayKey],
    view: &ChainView,
    driver: &Driver<SimulatedChain>,
    script: &SimulatedChain,
    reads: usize,
) -> Tail {
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let (mut rng, mut blocks) = (StdRng::seed_from_u64(3), 0);
            while !done.load(Ordering::Relaxed) {
                script.push(script::changes(&mut rng, PEERS, 0, blocks));
                driver.refresh();
                blocks += 1;
            }
            blocks
        });
        let time_read = |read: &dyn Fn(&OverlayKey) -> Option<Scores>, key| {
            let started = Instant::now();
            black_box(read(key));
            started.elapsed().as_secs_f64() * 1e9
        };
        let keys = || keys.iter().cycle();
        let timer = keys().take(reads / 8).map(|key| time_read(&|_| None, key)).collect();
        let reads = keys().take(reads).map(|key| time_read(&|key| view.scores(key), key)).collect();
        done.store(true, Ordering::Relaxed);
        Tail { reads, timer, blocks: writer.join().unwrap_or_default() }
    })
}
