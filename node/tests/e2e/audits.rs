//! Audits end to end: a validator audits and reports, the chain adjusts the scores, and all nodes
//! apply them.

use jsonrpsee::rpc_params;
use serde_json::Value;
use sp_keyring::Sr25519Keyring::{Bob, Charlie};

use crate::harness::{Node, Setup, make_file, origin, publish, start_relay, stop_all};

/// Blocks of a session of the development chain.
pub(crate) const SESSION: u64 = 20;

/// Starts a super-node in `bootnode`'s network with the node key `secret`.
async fn super_node(bootnode: &Node, secret: [u8; 32], args: &[&str]) -> Node {
    let setup = Setup::dev(&["--super-node", "--node-key", &hex::encode(secret)]).with(args);
    Node::start(&setup.joining(bootnode).await)
}

/// The overlay key of the node key `secret`, in hexadecimal.
fn key_of(secret: [u8; 32]) -> String {
    use sp_core::Pair as _;
    hex::encode(sp_core::ed25519::Pair::from_seed(&secret).public().0)
}

/// The seeder component of the peer `peer_id` in an answer of `p2p_v1_peers`.
pub(crate) fn seeder_of(peers: &Value, peer_id: &Value) -> Option<u64> {
    let peers = peers.as_array()?;
    peers.iter().find(|peer| peer["peer_id"] == *peer_id)?["reputation"]["seeder"].as_u64()
}

/// The reputation of `peer` at a finalised block that all `nodes` have, which must be the same on
/// each.
async fn at_one_block(nodes: &[&Node], peer: &Value) -> Value {
    let mut views = Vec::new();
    // A block takes seconds and the requests take milliseconds, so the first attempt usually
    // succeeds.
    for _ in 0..20 {
        views.clear();
        for node in nodes {
            views.push(node.call("p2p_v1_reputation", rpc_params![peer]).await["finalized"].take());
        }
        let number = views[0]["number"].as_u64().unwrap();
        if views.iter().all(|view| view["number"] == number) {
            break;
        }
        let is_later = |answer: &Value| answer["finalized"]["number"].as_u64() > Some(number);
        nodes[0].query_until("p2p_v1_reputation", is_later).await;
    }
    assert!(views.iter().all(|view| *view == views[0]), "{views:?}");
    views.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn audits_reward_serving_and_punish_withholding() {
    let dir = tempfile::tempdir().unwrap();
    let validator = Node::start(&Setup::validator(&["--rpc-methods=unsafe"]));
    let (good, bad) = ([41; 32], [42; 32]);
    let honest = super_node(&validator, good, &[]).await;
    let withholder = super_node(&validator, bad, &["--test-withhold"]).await;
    validator.wait_overlay_peers(2).await;

    let file = dir.path().join("film.mp4");
    make_file(&file, 3_500_000);
    let published = publish(&honest, &file).await;
    assert_eq!(published["content_id"], publish(&withholder, &file).await["content_id"]);
    validator.bind(&good, Bob).await;
    validator.bind(&bad, Charlie).await;

    let (of_honest, of_withholder) = (honest.peer_id().await, withholder.peer_id().await);
    // Subjects are drawn at the start of a session, so there is no audit in the session of the
    // binding.
    validator.wait_height(SESSION).await;
    let is_scored = |peers: &Value| {
        let [honest, withholder] =
            [&of_honest, &of_withholder].map(|peer| seeder_of(peers, peer).unwrap_or(500));
        honest > 500 && withholder < 500
    };
    let peers = validator.query_until("p2p_v1_peers", is_scored).await;
    // One audit window: +10 and +3 for three successful test fetches, -50 for two that failed.
    assert_eq!(seeder_of(&peers, &of_honest), Some(513), "{peers}");
    assert_eq!(seeder_of(&peers, &of_withholder), Some(450), "{peers}");
    let score = rpc_params!["ReputationApi_peer_score", format!("0x{}", key_of(bad))];
    let on_chain = validator.call("state_call", score.clone()).await;
    honest.call_until("state_call", score, |answer| *answer == on_chain).await;

    let view = at_one_block(&[&validator, &honest, &withholder], &of_withholder).await;
    assert_eq!(
        (view["peers"].as_u64(), view["digest"].as_str().map(str::len)),
        (Some(2), Some(64))
    );
    assert_eq!(view["peer"]["key"], key_of(bad));
    assert!(view["peer"]["scores"]["seeder"].as_u64() < Some(500), "{view}");
    assert!(view["peer"]["total"].as_u64() < Some(500), "{view}");
    validator
        .refuses("p2p_v1_reputation", rpc_params!["nobody"], "neither a PeerId nor a key")
        .await;

    assert!(validator.labelled("nsn_audit_probes_total", "outcome=\"served\"") >= 3.0);
    assert!(validator.labelled("nsn_audit_probes_total", "outcome=\"not_found\"") >= 2.0);
    assert!(validator.labelled("nsn_audit_reports_total", "outcome=\"submitted\"") >= 1.0);
    assert!(!honest.metrics_text().contains("nsn_audit_"), "only validators audit");
    stop_all([validator, honest, withholder]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute; scripts/test.sh --long runs it"]
async fn validator_audits_relay_of_its_own_content() {
    let validator = origin();
    let secret = [43; 32];
    let relay = start_relay(&validator, &["--node-key", &hex::encode(secret)]).await;
    validator.bind(&secret, Bob).await;
    validator.publish_film("film.mp4", 3_500_000).await.fetch_from(&relay).await;

    let of_relay = relay.peer_id().await;
    validator.wait_height(SESSION).await;
    let is_rewarded = |peers: &Value| seeder_of(peers, &of_relay) > Some(500);
    validator.query_until("p2p_v1_peers", is_rewarded).await;
}
