//! Finding relays by region through the directory, and relays that determine their region
//! themselves.

use jsonrpsee::rpc_params;
use libp2p::Multiaddr;
use nsn_relay::{
    client::{Config, ViewError, Viewer},
    wire::ExchangeError,
};
use pallet_reputation::Outcome;
use serde_json::Value;
use sp_core::crypto::Ss58Codec as _;
use sp_keyring::Sr25519Keyring::{Alice, Bob};

use crate::{
    harness::{Film, Node, Setup, TIMEOUT, origin, outcome, relay_setup, run, same, until},
    tx,
};

/// Waits until `relay` reports that it is listed in its region, or that it is not.
async fn wait_listed(relay: &Node, listed: bool) {
    let is_listed = |status: &Value| status["region"]["listed"] == listed;
    relay.query_until("relay_v1_status", is_listed).await;
}

/// Queries the relays of region `eu` from `node` until it finds `count`.
async fn wait_found(node: &Node, count: usize) -> Value {
    let found = |found: &Value| found.as_array().is_some_and(|all| all.len() == count);
    node.call_until("relay_v1_find", rpc_params!["eu"], found).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_bound_relay_is_found_by_its_region() {
    let dir = tempfile::tempdir().unwrap();
    let node = origin();
    let secret = [43; 32];
    let node_key = hex::encode(secret);
    let args = ["--region", "eu", "--node-key", &node_key];
    let relay = Node::start(&relay_setup(&node, &args).await);
    let settings = "[shards.server]\nmax_connections = 1\nidle_timeout = \"5m\"\n";
    let unbound = relay_setup(&node, &["--region", "eu"]).await;
    let unbound = Node::start(&unbound.with_settings(settings));
    node.wait_overlay_peers(2).await;
    for relay in [&relay, &unbound] {
        relay.wait_log("this node's key is not bound to an account");
        wait_listed(relay, false).await;
    }
    wait_found(&node, 0).await;

    node.bind(&secret, Bob).await;
    wait_listed(&relay, true).await;
    let found = &wait_found(&node, 1).await[0];
    let peer_id = relay.peer_id().await;
    assert_eq!(found["peer_id"], peer_id);
    assert_eq!(found["account"], Bob.to_account_id().to_ss58check());
    assert_eq!((&found["seeder_score"], &found["region"]), (&500.into(), &"eu".into()));
    assert_eq!(found["shard_addrs"][0], relay.shard_addr().await);
    assert_eq!(found["load"], 0);
    wait_listed(&unbound, false).await;

    // The default region is that of the node. An empty result of an earlier search may be cached.
    relay.query_until("relay_v1_find", |found| found[0]["peer_id"] == peer_id).await;
    for (params, said) in [
        (rpc_params![], "--region"),
        (rpc_params!["EU"], "1 to 32"),
        (rpc_params!["eu", 0], "at least 1"),
    ] {
        node.refuses("relay_v1_find", params, said).await;
    }

    // A viewer needs only the name of the region and the RPC of any node.
    let Film { file, id } = node.publish_film("film", 2_500_000).await;
    let out = dir.path().join("out");
    let out = out.to_str().unwrap();
    let get = async |region: &str| {
        let args = ["content", "get", &id, "--region", region, "--rpc", &node.rpc_url, "-o", out];
        outcome(run(&[&args[..], &["--json"]].concat()).await)
    };
    let some = |found: &Value| found.as_array().is_some_and(|all| !all.is_empty());
    relay.call_until("content_v1_findProviders", rpc_params![&id, 1], some).await;
    assert_eq!(get("eu").await.unwrap()["from"], found["shard_addrs"][0]);
    assert!(same(&file, out.as_ref()));
    node.call_until("network_v1_relays", rpc_params![1], some).await;
    assert_eq!(get("us").await.unwrap()["from"], found["shard_addrs"][0], "another region");
    for (region, status) in [("eu", 0), ("us", 1)] {
        let args = ["content", "get", &id, "--region", region, "--strict-region", "-o", out];
        assert_eq!(node.run(&args).await.status.code(), Some(status), "only {region}");
    }

    // A full relay names the others of its region.
    let full = unbound.shard_addr().await.parse().unwrap();
    let connect = async || Viewer::connect(full, None, Config::default()).await.unwrap();
    let served = connect().await;
    let named = until(TIMEOUT, "another relay for refused viewers", async || {
        // The relay would close an idle viewer for the next one.
        served.manifest(id.parse().unwrap()).await.unwrap();
        match connect().await.status().await.unwrap_err() {
            ViewError::Exchange(ExchangeError::Refused { busy, .. }) => busy.unwrap().others.pop(),
            error => panic!("{error}"),
        }
    });
    let addr: Multiaddr = relay.shard_addr().await.parse().unwrap();
    assert_eq!(named.await, addr.to_vec());

    // The relay is delisted while its account is graylisted.
    node.submit(tx::record(Bob, Outcome::AuditFailed, 7), Alice, 0).await;
    wait_listed(&relay, false).await;
    wait_found(&node, 0).await;
    node.submit(tx::record(Bob, Outcome::AuditPassed, 40), Alice, 1).await;
    wait_listed(&relay, true).await;
    wait_found(&node, 1).await;

    assert!(relay.stop().1.success());
    wait_found(&node, 0).await;
    assert!(unbound.stop().1.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_adopts_region_of_bound_super_node() {
    let secret = [44; 32];
    let node_key = hex::encode(secret);
    let node = Node::start(&Setup::origin().with(&["--region", "eu", "--node-key", &node_key]));
    let relay = Node::start(&relay_setup(&node, &[]).await);
    node.wait_overlay_peers(1).await;
    relay.wait_log("region not known yet");
    let status = relay.query("relay_v1_status").await;
    assert!(status["region"].is_null(), "the super-node is not bound to an account: {status}");

    node.bind(&secret, Bob).await;
    let found = |status: &Value| status["region"]["name"] == "eu";
    let status = relay.query_until("relay_v1_status", found).await;
    assert_eq!(status["region"]["set"], false);
    assert_eq!(status["relay"]["region"]["measured"][0]["region"], "eu");
    relay.wait_log("this node's key is not bound to an account");

    let film = node.publish_film("film", 2_500_000).await;
    // The relay prefetches the manifest and three shards before any request.
    let prefetched = |status: &Value| status["relay"]["cache"]["entries"] == 4;
    let status = relay.query_until("relay_v1_status", prefetched).await;
    assert_eq!(status["relay"]["prefetch"]["announced"], 4);
    assert_eq!(status["relay"]["misses"], 0);
    film.fetch_from(&relay).await;
    let used = |status: &Value| status["relay"]["prefetch"]["used"] == 4;
    let status = relay.query_until("relay_v1_status", used).await;
    assert_eq!(
        (&status["relay"]["misses"], &status["relay"]["upstream_fetches"]),
        (&0.into(), &4.into())
    );
}
