//! `--sync warp` on short chains. Long chains are in `long_chain`.

use crate::harness::{Node, Setup, relay_setup, stop_all};

#[tokio::test(flavor = "multi_thread")]
async fn relay_follows_a_pruned_peer_also_after_a_restart() {
    let validator = Node::start(&Setup::validator(&["--blocks-pruning=20"]));
    validator.wait_finalized(22).await;
    let setup = relay_setup(&validator, &["--sync=warp"]).await;

    for _ in 0..2 {
        let relay = Node::start(&setup);
        let height = validator.height().await + 3;
        let is_read =
            |view: &serde_json::Value| view["finalized"]["number"].as_u64() > Some(height);
        relay.query_until("p2p_v1_reputation", is_read).await;

        assert!(relay.block_hash(1).await.is_null());
        assert!(relay.metric("substrate_sync_gap_body_empty_responses_total") < 200.0);
        stop_all([relay]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn validator_makes_no_block_before_its_warp_sync() {
    let validator = Node::start(&Setup::validator(&["--sync=warp", "--no-overlay"]));
    validator.wait_problem("sync_stalled").await;

    validator.assert_doctor_says("no progress").await;
    assert_eq!(validator.height().await, 0);
}
