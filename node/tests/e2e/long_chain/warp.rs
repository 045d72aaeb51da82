//! New relays on a long chain.

use std::time::{Duration, Instant};

use jsonrpsee::rpc_params;
use serde_json::Value;
use sp_keyring::Sr25519Keyring::Alice;

use super::{Founder, lists_and_plays, old_blocks};
use crate::harness::{
    Node, Setup, TIMEOUT, key_file, outcome, relay_setup, signed, stop_all, until,
};

const BLOCKS: u32 = 10_000;
const LIMIT: Duration = Duration::from_secs(60);

/// Starts an empty relay that knows `peer`, and waits until it plays the film.
async fn warp_from(peer: &Node, founder: &Founder, args: &[&str]) -> (Node, Setup) {
    let setup = relay_setup(peer, args).await;
    let setup = setup.with_each("--reserved-nodes", &peer.chain_addrs().await);
    let start = Instant::now();

    let relay = Node::start(&setup);
    lists_and_plays(&relay, &founder.films[0], LIMIT.saturating_sub(start.elapsed())).await;
    eprintln!("a new relay plays after {:.1?}", start.elapsed());
    relay.wait_log("Warp sync is complete");
    (relay, setup)
}

async fn wait_voter_set(node: &Node, id: u64) {
    node.query_until("grandpa_roundState", |state| state["setId"] == id).await;
    node.wait_finalized(3).await;
}

/// Waits until the node has fetched the blocks that its warp sync has skipped.
async fn wait_history(node: &Node) {
    node.wait_log("Block history download is complete");
    node.call_until("chain_getBlockHash", rpc_params![BLOCKS], Value::is_string).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes ten minutes; scripts/test.sh --long runs it"]
async fn empty_relay_warps_or_else_syncs_in_full() {
    let mut founder = Founder::new().await;
    founder.write_blocks(BLOCKS, BLOCKS, &founder.first_calls());
    let validator = Node::start(&founder.setup);
    let dir = tempfile::tempdir().unwrap();
    let root = key_file(dir.path(), Alice);
    validator.wait_finalized(3).await;

    let (pruned, pruned_setup) =
        warp_from(&validator, &founder, &["--blocks-pruning=16", "--state-pruning=16"]).await;
    wait_history(&pruned).await;
    signed(&validator, &["validator", "set-keys"], &root).await.unwrap();
    wait_voter_set(&pruned, 1).await;
    pruned.wait_finalized(20).await;

    // A relay that has warped serves the next one.
    let (first, _) = warp_from(&validator, &founder, &[]).await;
    wait_history(&first).await;
    let (second, _) = warp_from(&first, &founder, &["--reserved-only"]).await;
    stop_all([first, second]);

    // A pruned peer has the proofs, but not the bodies of old blocks.
    let (warped, warped_setup) = warp_from(&pruned, &founder, &["--reserved-only"]).await;
    warped.wait_finalized(30).await;
    let old_block = validator.block_hash(5).await;
    old_blocks::check(warped, &warped_setup, &founder.films[0], &old_block).await;
    old_blocks::check(pruned, &pruned_setup, &founder.films[0], &old_block).await;

    // Root forces a change of voters while the voter is off.
    stop_all([validator]);
    founder.setup.args.push("--no-grandpa".into());
    let validator = Node::start(&founder.setup);
    let last = validator.finalized().await;
    validator.wait_height(last + 25).await;
    let stalled = [
        "validator",
        "note-stalled",
        &last.to_string(),
        "--json",
        "--key-file",
        root.to_str().unwrap(),
    ];
    outcome(validator.run(&stalled).await).unwrap();
    validator.wait_log("Applying authority set change forced");
    stop_all([validator]);
    founder.setup.args.pop();
    let validator = Node::start(&founder.setup);
    wait_voter_set(&validator, 2).await;

    let start = Instant::now();
    let relay = Node::start(&relay_setup(&validator, &[]).await);
    relay.wait_problem("sync_stalled").await;
    relay.assert_doctor_says("no progress").await;
    relay.wait_height(1).await;
    eprintln!("the full sync begins after {:.1?}", start.elapsed());
    assert!(start.elapsed() < LIMIT);

    until(4 * TIMEOUT, "the full sync", async || (relay.finalized().await > last).then_some(()))
        .await;
    eprintln!("it ends after {:.1?}", start.elapsed());
    lists_and_plays(&relay, &founder.films[0], TIMEOUT).await;
    relay.wait_solved("sync_stalled").await;
}
