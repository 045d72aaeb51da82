//! A machine with IPv4 alone, or with IPv6 alone except for loopback.

use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

use super::may_create_networks;
use crate::harness::{Node, Setup, fast};

/// Starts a node that listens on all addresses, as by default, and publishes and fetches a film.
/// `script` sets up the network of its machine, which has the address `own`.
fn works_with(script: &str, own: &str) {
    if !may_create_networks() {
        return;
    }
    // For this thread, and those and the processes that it starts from now on.
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let links = "ip link set lo up; ip link add eth0 type veth peer name eth1; ip link set eth1 up";
    let script = format!("{links}; {script}; ip link set eth0 up");
    assert!(Command::new("sh").args(["-ec", &script]).status().unwrap().success());
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut setup = Setup::dev(&[]);
        let args =
            "--alice --validator --force-authoring --super-node --relay --no-mdns --no-telemetry";
        setup.args = args.split(' ').map(str::to_owned).collect();
        let chain = format!("--chain={}", fast("dev"));
        let node = Node::start(&setup.with(&[&chain, "--unsafe-force-node-key-generation"]));
        let film = node.publish_film("film.mp4", 2_500_000).await;
        let peer = node.peer_id().await;
        film.fetch(&format!("{own}/udp/9003/quic-v1/p2p/{}", peer.as_str().unwrap())).await;
        let is_listed = |status: &Value| status["listen_addrs"].to_string().contains(own);
        node.query_until("p2p_v1_status", is_listed).await;
        node.wait_height(1).await;
    });
}

#[test]
fn node_works_with_ipv4_alone() {
    let no_ipv6 = "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6";
    works_with(&format!("{no_ipv6}; ip addr add 10.0.0.2/24 dev eth0"), "/ip4/10.0.0.2");
}

#[test]
fn node_works_with_ipv6_alone() {
    works_with("ip addr add fd00::2/64 dev eth0 nodad", "/ip6/fd00::2");
}
