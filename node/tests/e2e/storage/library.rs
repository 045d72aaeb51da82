//! A publisher looks after its films.

use super::{
    bad_input::{registration, submit},
    *,
};
use crate::harness::{curl, has_clients};

/// Runs a command that must succeed, and returns both of its outputs.
async fn all_output(node: &Node, args: &[&str]) -> String {
    let out = node.run(args).await;
    String::from_utf8_lossy(&out.stderr).into_owned() + &stdout(out)
}

#[tokio::test(flavor = "multi_thread")]
async fn publisher_lists_renews_and_raises_its_films() {
    if !has_clients() {
        return;
    }
    let network = Network::new().await;
    let node = &network.validator;
    let nodes = network.add_storage_nodes(&OPERATORS[..3], &["--relay"]).await;
    let address = PUBLISHER.to_account_id().to_ss58check();
    let (late, soon, _) = tokio::join!(
        network.publish_as(PUBLISHER, "late.bin", "--weeks=8 --link=talk"),
        network.publish_as(PUBLISHER, "soon.bin", "--weeks=7"),
        network.publish_as(Eve, "other.bin", "--weeks=20"),
    );
    submit(node, PUBLISHER, registration([7; 32], 1000)).await;
    let undelivered = "07".repeat(32);

    let is_counted = |it: &Value| {
        it["missing_copies"]["arriving"] == 1 && it["missing_copies"]["is_incomplete"] == false
    };
    node.query_until("network_v1_status", |it| is_counted(it) && it["ending_rent"]["count"] == 2)
        .await;
    let list = ["content", "list", "--publisher", &address];
    let listed = stdout(node.run(&list).await);
    assert_eq!(
        Vec::from_iter(listed.lines().map(|line| &line[..64])),
        [&undelivered, &soon.id, &late.id]
    );
    assert!(
        listed.contains("(arriving)") && listed.matches("(2 of 2 copies)").count() == 2,
        "{listed}"
    );

    let warning = "rent of 2 films ends within 8 weeks";
    for command in [
        &list[..],
        &["account", "balance", &address],
        &["network", "status"],
        &["doctor", "--json"],
    ] {
        let output = all_output(node, command).await;
        assert!(output.contains(warning), "{output}");
    }
    assert!(curl(&node.url("/network").await, &[]).await.text().contains(warning));
    assert_eq!(node.metric("nsn_network_contents_ending"), 2.0);

    // Two commands at once pay once, and a later one pays nothing.
    let renew = || network.sign(PUBLISHER, "content renew --all --weeks=30");
    let (first, second) = tokio::join!(renew(), renew());
    let renewed = first.or(second).unwrap();
    assert_eq!(renewed["skipped"], json!([undelivered]));
    let balance = network.balance(PUBLISHER).await;
    assert_eq!(renew().await.unwrap()["renewed"], 0);
    assert_eq!(network.balance(PUBLISHER).await, balance);
    for film in [&soon, &late] {
        assert_eq!(
            node.call("content_v1_registration", rpc_params![&film.id]).await["ends"],
            renewed["ends"]
        );
    }
    node.query_until("network_v1_status", |it| it["ending_rent"]["count"] == 1).await;

    let raise = |copies| format!("content raise-copies {} --copies={copies}", soon.id);
    assert!(network.sign(Eve, &raise(3)).await.unwrap_err().contains("only its publisher"));
    assert!(network.sign(PUBLISHER, &raise(4)).await.unwrap_err().contains("3 accounts only"));
    network.sign(PUBLISHER, &raise(3)).await.unwrap();
    assert_eq!(network.sign(PUBLISHER, &raise(3)).await.unwrap()["block"], Value::Null);
    wait_copies(&nodes, &soon.id).await;

    // The title of a link outlasts the registration.
    network.sign(PUBLISHER, "link set talk --title=Keynote").await.unwrap();
    network.sign(PUBLISHER, &format!("content retire {}", late.id)).await.unwrap();
    network.publish_as(PUBLISHER, "late.bin", "").await;
    let search = nodes[0].node.url("/?q=keynote").await;
    until(TIMEOUT, "the title", async || {
        curl(&search, &[]).await.text().contains("Keynote").then_some(())
    })
    .await;
}
