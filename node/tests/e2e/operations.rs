//! Operation of a node: service failures, metrics, subcommands and bans.

use jsonrpsee::rpc_params;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::{Node, Setup, TIMEOUT, outcome, relay_setup, run, stdout, stop_all, until};

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_a_service_restarts_it_beside_the_chain() {
    let node = Node::start(&Setup::validator(&["--relay", "--test-panic", "overlay=2"]));
    node.wait_log("panicked: asked for by --test-panic");
    let height = node.height().await;
    node.wait_height(height + 2).await;
    // The restarted overlay answers.
    node.query_until("p2p_v1_status", |_| true).await;
    assert_eq!(node.metric("nsn_service_failures_total"), 1.0);
    assert_eq!(
        node.metric("nsn_service_up"),
        8.0,
        "chain view, catalogue, overlay, relay, wiring, audit, http, network"
    );
    assert!(node.stop().1.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn service_failure_exit_stops_the_node() {
    let args = ["--alice", "--validator", "--service-failure=exit", "--test-panic", "overlay=1"];
    let node = Node::start(&Setup::dev(&args));
    node.wait_log("stopping the node (--service-failure=exit)");
    until(TIMEOUT, "exit", async || node.try_call("system_name", rpc_params![]).await.err()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signals_and_second_node_leave_it_running() {
    let setup = Setup::dev(&["--relay"]).with_settings("");
    let node = Node::start(&setup);
    setup.write_settings("shards.server.bytes_per_second = \"5 MB\"\n");
    // Service managers and log rotation send these.
    for signal in [Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGHUP] {
        node.signal(signal);
    }
    node.wait_log("settings changed on SIGHUP: shards.server.bytes_per_second");

    let refused = async |setup: Setup| {
        let mut command = setup.command();
        let out = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        assert!(!out.status.success());
        String::from_utf8(out.stderr).unwrap()
    };
    let text = refused(Setup { base: setup.base.clone(), ..Setup::dev(&[]) }).await;
    assert!(text.contains("another nsn-node uses this data folder"), "{text}");
    let mut same_port = Setup::dev(&[]);
    let port = node.rpc_url.rsplit(':').next().unwrap();
    let rpc_port = same_port.args.iter_mut().find(|arg| arg.starts_with("--rpc-port")).unwrap();
    *rpc_port = format!("--rpc-port={port}");
    let text = refused(same_port).await;
    assert!(text.contains(port) && text.contains("--rpc-port"), "{text}");
    assert!(node.stop().1.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn rpc_errors_name_the_missing_option() {
    let node = Node::start(&Setup::validator(&["--no-overlay"]));
    node.wait_height(1).await;
    node.refuses("p2p_v1_status", rpc_params![], "--no-overlay").await;
    node.refuses("relay_v1_status", rpc_params![], "--relay").await;
    node.refuses("content_v1_publish", rpc_params!["x"], "--super-node").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoint_has_metrics_of_every_service() {
    let node = Node::start(&Setup::validator(&["--super-node", "--relay"]));
    node.shard_addr().await;
    node.overlay_addrs().await;
    node.wait_height(1).await;
    let text = node.metrics_text();
    for prefix in
        ["nsn_p2p_", "nsn_relay_", "nsn_chain_view_", "nsn_service_", "substrate_block_height"]
    {
        assert!(text.lines().any(|line| line.starts_with(prefix)), "no metric {prefix}*\n{text}");
    }
    // Zombienet cannot parse double underscores in a name or the OpenMetrics end marker.
    for line in text.lines().filter(|line| line.starts_with("nsn_")) {
        let name = line.split(['{', ' ']).next().unwrap();
        assert!(!name.contains("__"), "{name}");
    }
    assert!(!text.contains("# EOF"));
}

#[tokio::test(flavor = "multi_thread")]
async fn session_keys_rotate_with_proof_of_ownership() {
    let node = Node::start(&Setup::dev(&["--rpc-methods=unsafe"]));
    let owner = sp_keyring::Sr25519Keyring::Alice.to_account_id();
    let owner = format!("0x{}", hex::encode(<_ as AsRef<[u8]>>::as_ref(&owner)));
    let generated = node.call("author_rotateKeysWithOwner", rpc_params![owner]).await;
    let keys = generated["keys"].as_str().unwrap();
    assert_eq!(keys.len(), 2 + 3 * 64, "aura, grandpa and im_online: {generated}");
    assert!(generated["proof"].as_str().unwrap().len() > 2, "{generated}");
    let has = node.call("author_hasSessionKeys", rpc_params![keys]).await;
    assert_eq!(has, true);
}

#[tokio::test(flavor = "multi_thread")]
async fn substrate_subcommands_work() {
    let dir = tempfile::tempdir().unwrap();
    let base = dir.path().join("node");
    let base_arg = base.to_str().unwrap();
    let args = ["--alice", "--validator", "--force-authoring"];
    let node = Node::start(&Setup::of_chain("dev", &base, &args));
    node.wait_height(2).await;
    assert!(node.stop().1.success());

    let blocks = dir.path().join("blocks");
    let on_chain = async |args: &[&str]| {
        stdout(run(&[args, &["--chain=dev", "--base-path", base_arg]].concat()).await)
    };
    on_chain(&["export-blocks", "--to=1", blocks.to_str().unwrap()]).await;
    assert!(std::fs::metadata(&blocks).unwrap().len() > 0);
    on_chain(&["check-block", "1"]).await;
    on_chain(&["purge-chain", "-y"]).await;

    for command in [&["build-spec", "--chain=local"], &["export-chain-spec", "--chain=local"]] {
        assert_eq!(outcome(run(command).await).unwrap()["chainType"], "Local", "{command:?}");
    }
    let config =
        outcome(run(&["config", "--relay", "--relay-cache-size=5GiB", "--json"]).await).unwrap();
    assert_eq!(config["relay"], true);
    assert_eq!(config["shards"]["cache"]["capacity"], 5_u64 << 30);
    // Without --chain, the settings are those for a public chain.
    assert_eq!(config["overlay"]["address_policy"], "global");
    let config = outcome(run(&["config", "--chain=local", "--json"]).await).unwrap();
    assert_eq!(config["overlay"]["address_policy"], "any");
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_survives_restart_until_it_is_lifted() {
    let setup = Setup::validator(&["--rpc-methods=unsafe"]);
    let banning = Node::start(&setup);
    let banned = Node::start(&relay_setup(&banning, &[]).await);
    banning.wait_overlay_peers(1).await;
    let peer = banned.peer_id().await;

    let ban = banning.call("p2p_v1_ban", rpc_params![&peer, 3600, "spam"]).await;
    assert_eq!((&ban["peer"], &ban["reason"]), (&peer, &"spam".into()));
    let alone = |status: &Value| status["connected_peers"] == 0;
    banning.query_until("p2p_v1_status", alone).await;
    for (target, expected) in [("8.8.8", "a PeerId, an IPv4 address"), ("::/64", "is not banned")] {
        banning.refuses("p2p_v1_unban", rpc_params![target], expected).await;
    }

    assert!(banning.stop().1.success());
    let banning = Node::start(&setup);
    banning.query_until("p2p_v1_bans", |bans| bans[0]["peer"] == peer).await;
    // The banned peer keeps dialling and is refused.
    let refused = || banning.labelled("nsn_p2p_connections_refused_total", "\"banned\"");
    until(TIMEOUT, "a dial of the banned peer", async || (refused() >= 1.0).then_some(())).await;
    assert_eq!(banning.call("p2p_v1_unban", rpc_params![&peer]).await, ban);
    banning.wait_overlay_peers(1).await;
    stop_all([banning, banned]);
}
