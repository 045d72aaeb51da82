//! Registrations whose bytes never come neither stop the audits nor raise an alarm.

use super::{
    bad_input::{batch, registration, submit},
    *,
};
use crate::harness::{curl, has_clients};

/// Blocks of an audit window, and the number of windows that are watched.
const WINDOW: u64 = 10;
const WINDOWS: u32 = 5;

/// How many of the next [`WINDOWS`] each node is paid for.
async fn paid_windows(network: &Network, nodes: &[StorageNode]) -> Vec<u32> {
    // A window is tallied in the first block of the next one.
    let delivered_before = async |window: u64| {
        while network.validator.finalized().await < window * WINDOW + 1 {
            network.validator.wait_finalized(1).await;
        }
        join_all(nodes.iter().map(async |it| network.earnings(&it.peer_id).await.delivered)).await
    };

    let first = network.validator.height().await / WINDOW + 1;
    let before = delivered_before(first).await;
    let after = delivered_before(first + u64::from(WINDOWS)).await;
    after.iter().zip(before).map(|(after, before)| after - before).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes three minutes and an idle machine; scripts/test.sh --long runs it"]
async fn nodes_are_paid_beside_a_thousand_undelivered_films() {
    assert!(has_clients());
    let network = Network::new().await;
    let validator = &network.validator;
    let nodes =
        network.add_storage_nodes(&OPERATORS[..3], &["--relay", "--rpc-methods=unsafe"]).await;
    let films = join_all(["a.bin", "b.bin"].map(|name| network.publish(name, 20_000))).await;

    // Each is a thousand times as long as a real film, and so is drawn first.
    for _ in 0..4 {
        let calls = (0..250).map(|_| registration(rand::random(), 20_000_000));
        submit(validator, Eve, batch(calls.collect())).await;
    }
    let is_audited =
        async || (network.earnings(&nodes[0].peer_id).await.delivered > 0).then_some(());
    until(2 * TIMEOUT, "the first audits", is_audited).await;
    assert_eq!(paid_windows(&network, &nodes).await, [WINDOWS; 3]);

    validator.query_until("network_v1_status", |it| it["missing_copies"]["arriving"] == 1000).await;
    assert!(stdout(validator.run(&["network", "status"]).await).contains("No film lacks copies"));

    nodes[2].node.call("relay_v1_deny", rpc_params![&films[0].id]).await;
    assert_eq!(paid_windows(&network, &nodes).await, [WINDOWS, WINDOWS, 0]);
    assert!(stdout(nodes[2].node.run(&["doctor"]).await).contains("was not paid for"));
    assert!(validator.wait_problem("copies_missing").await.contains(&films[0].id));

    let front = nodes[0].node.url("/").await;
    let has_only_real_films = async || {
        let page = curl(&front, &[]).await.text();
        (page.contains(&films[1].id) && !page.contains("Lost")).then_some(())
    };
    until(TIMEOUT, "a front page without the undelivered films", has_only_real_films).await;
}
