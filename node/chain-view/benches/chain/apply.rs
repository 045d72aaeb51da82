//! `chain.feed.apply_vs_rebuild`: the time to apply a block's changes, compared with building the
//! map again.

use std::{collections::HashMap, hint::black_box, time::Instant};

use pallet_reputation_runtime_api::{Earned, OverlayKey, PeerEarned};
use rand::{SeedableRng as _, rngs::StdRng};
use serde_json::json;

use crate::{
    Outcome, Outcomes,
    script::{self, CHANGES, SimulatedChain},
    stats::{median, quantile, rounded},
};

const PEERS: usize = 100_000;
/// New bindings among the changes of a block.
const BOUND: usize = 10;
const BLOCKS_A_ROUND: usize = 100;

type Map = HashMap<OverlayKey, Earned, foldhash::quality::RandomState>;

/// A driver processes block after block (applies changes to the spare table, swaps, and grows the
/// table at times). Between rounds a `HashMap` of the right size is built from the decoded pairs.
pub(crate) fn run(quick: bool) -> Outcomes {
    let rounds = if quick { 10 } else { 40 };
    let mut rng = StdRng::seed_from_u64(1);
    let script = SimulatedChain::new(script::peers(PEERS));
    let (view, driver) = nsn_chain_view::build(script.clone(), script::metrics()?);
    let mut known = PEERS;
    let (mut blocks, mut maps) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        for _ in 0..BLOCKS_A_ROUND {
            script.push(script::changes(&mut rng, known, BOUND, blocks.len()));
            known += BOUND;
            let started = Instant::now();
            driver.refresh();
            blocks.push(started.elapsed().as_secs_f64() * 1e6);
        }
        maps.push(build_map(&script::peers(PEERS)));
    }
    if view.snapshot().finalized.bound() != known {
        return Err("the view differs from the chain's state".into());
    }
    // The mean includes blocks that grow the table.
    let block = blocks.iter().sum::<f64>() / blocks.len() as f64;
    let map = median(&mut maps);
    Ok(vec![Outcome {
        bench: "chain.feed.apply_vs_rebuild",
        value: rounded(block / map),
        unit: "x building the map",
        better: "lower",
        target: Some(rounded(1.0 / 30.0)),
        detail: json!({
            "peers": PEERS,
            "changes": CHANGES,
            "new_bindings": BOUND,
            "blocks": blocks.len(),
            "block_us_mean": rounded(block),
            "block_us_p50": rounded(median(&mut blocks)),
            "block_us_p99": rounded(quantile(&mut blocks, 0.99)),
            "block_us_max": rounded(quantile(&mut blocks, 1.0)),
            "build_hashmap_us": rounded(map),
        }),
    }])
}

/// Microseconds to build a `HashMap` of the right size, with the view's hasher.
fn build_map(peers: &[PeerEarned]) -> f64 {
    let started = Instant::now();
    let mut map = Map::with_capacity_and_hasher(peers.len(), Default::default());
    map.extend(peers.iter().map(|peer| (peer.key, peer.earned)));
    let took = started.elapsed();
    black_box(map);
    took.as_secs_f64() * 1e6
}
