//! `chain.snapshot.bytes_per_peer`: memory of a view with 1,000,000 peers.

use nsn_chain_view::MAX_PEERS;
use rand::{SeedableRng as _, rngs::StdRng};
use serde_json::json;

use crate::{
    ALLOCATOR, Outcome, Outcomes,
    script::{self, SimulatedChain},
    stats::rounded,
};

/// Keys bound before the first block. The blocks bind the rest.
const INITIAL_PEERS: usize = 990_000;

/// Measures the live bytes of the view and its driver after each of some hundred blocks, and
/// reports the maximum.
pub(crate) fn run(quick: bool) -> Outcomes {
    let blocks = if quick { 100 } else { 400 };
    let bound = (MAX_PEERS - INITIAL_PEERS) / blocks;
    let before = ALLOCATOR.current_usage();
    let script = SimulatedChain::new(script::peers(INITIAL_PEERS));
    let (view, driver) = nsn_chain_view::build(script.clone(), script::metrics()?);
    ALLOCATOR.reset_peak_usage();
    let mut rng = StdRng::seed_from_u64(4);
    let (mut known, mut max_bytes) = (INITIAL_PEERS, 0);
    for block in 0..blocks {
        script.push(script::changes(&mut rng, known, bound, block));
        driver.refresh();
        known += bound;
        max_bytes = max_bytes.max(ALLOCATOR.current_usage().saturating_sub(before));
    }
    if view.snapshot().finalized.bound() != known {
        return Err("the view differs from the chain's state".into());
    }
    let per_peer = |bytes: usize| rounded(bytes as f64 / known as f64);
    Ok(vec![Outcome {
        bench: "chain.snapshot.bytes_per_peer",
        value: per_peer(max_bytes),
        unit: "bytes",
        better: "lower",
        target: Some(120.0),
        detail: json!({
            "peers": known,
            "blocks": blocks,
            "live_bytes": max_bytes,
            "peak_bytes_a_peer_while_stepping": per_peer(
                ALLOCATOR.peak_usage().saturating_sub(before)
            ),
        }),
    }])
}
