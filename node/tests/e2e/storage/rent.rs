//! Storage nodes are paid for the audit windows that they deliver, and others stand in for those that do not.

use super::{
    bad_input::{batch, registration, submit},
    *,
};
use crate::audits::seeder_of;

/// Blocks of an audit window.
const WINDOW: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Honest,
    /// Is off for some windows.
    Absent,
    /// Keeps 70 % of the films that it is responsible for.
    Lazy,
    /// Refuses all films.
    Refusing,
}

/// A film, with the positions of the nodes in its line.
struct Line {
    id: String,
    nodes: Vec<usize>,
}

/// Registers small films, and waits until each has its copies.
async fn fill(network: &Network, nodes: &[StorageNode], films: usize) -> Vec<Line> {
    const LEN: usize = 20_000;
    let (validator, mut ids) = (&network.validator, Vec::new());
    for film in 0..films {
        ids.push(validator.publish_film(&format!("{film}.bin"), LEN).await.id);
    }
    let calls = ids.iter().map(|id| registration(id.parse::<ContentId>().unwrap().0.0, LEN as u64));
    submit(validator, PUBLISHER, batch(calls.collect())).await;
    for node in nodes {
        let is_filled = async || {
            let status = node.node.query("storage_v1_status").await;
            (status["contents"] != 0 && status["whole"] == status["contents"]).then_some(())
        };
        until(4 * TIMEOUT, "the films of a storage node", is_filled).await;
    }
    // A busy machine may have made a node miss its audits, and a paused one is in no line.
    for node in nodes {
        network.wait_pause(&node.peer_id, false).await;
    }
    let mut lines = Vec::new();
    for id in ids {
        let line = validator.call("content_v1_storageNodes", rpc_params![&id]).await;
        let position =
            |it: &Value| nodes.iter().position(|node| it["peer_id"] == node.peer_id).unwrap();
        lines.push(Line { id, nodes: line.as_array().unwrap().iter().map(position).collect() });
    }
    lines
}

/// Runs storage nodes with these `roles` for at least so many `windows`. The first one is absent for
/// `absence` windows, and until it is paused. Returns the share of the windows that each was paid for.
async fn paid_shares(roles: &[Role], films: usize, windows: u64, absence: u64) -> Vec<f64> {
    let network = Network::new().await;
    let validator = &network.validator;
    let settings = network.dir.path().join("storage.toml");
    // Not so often that nodes stand in for those that are still fetching.
    fs::write(&settings, format!("shards.keep.count_every = '{}s'", films * films / 48)).unwrap();
    let args = ["--nsn-config", settings.to_str().unwrap(), "--rpc-methods=unsafe"];
    let operators =
        Sr25519Keyring::iter().filter(|it| ![Sr25519Keyring::Alice, PUBLISHER].contains(it));
    let operators: Vec<_> = operators.take(roles.len()).collect();
    let mut nodes = Vec::new();
    for operators in operators.chunks(6) {
        nodes.extend(network.add_storage_nodes(operators, &args).await);
    }
    let lines = fill(&network, &nodes, films).await;
    for (at, role) in roles.iter().enumerate() {
        let own: Vec<_> = lines.iter().filter(|line| line.nodes[..COPIES].contains(&at)).collect();
        let refused = match role {
            Role::Honest | Role::Absent => vec![],
            Role::Lazy => {
                own[..(own.len() * 3 + 5) / 10].iter().map(|line| line.id.clone()).collect()
            }
            Role::Refusing => lines.iter().map(|line| line.id.clone()).collect(),
        };
        for id in refused {
            nodes[at].node.call("relay_v1_deny", rpc_params![id]).await;
        }
    }

    // A window is tallied in the first block of the next one.
    let wait_window = async |window: u64| {
        while validator.finalized().await < window * WINDOW + 1 {
            validator.wait_finalized(1).await;
        }
    };
    let peers: Vec<_> = nodes.iter().map(|node| node.peer_id.clone()).collect();
    let earnings = async || join_all(peers.iter().map(|peer| network.earnings(peer))).await;
    let first = validator.height().await / WINDOW + 1;
    wait_window(first).await;
    let before = earnings().await;
    let score =
        async || seeder_of(&validator.query("p2p_v1_peers").await, &peers[0].clone().into());
    let (score_before, absent) = (score().await.unwrap(), nodes.remove(0));
    assert!(absent.node.stop().1.success());
    network.wait_pause(&absent.peer_id, true).await;
    wait_window(first + absence).await;
    let args = [&["--super-node"], &args[..]].concat();
    let node = start(network.setup(&absent.operator.to_string(), &args)).await;
    network.wait_pause(&absent.peer_id, false).await;
    assert!(score().await >= Some(score_before - 50), "silence costs points once");
    nodes.insert(0, StorageNode { node, ..absent });
    let last = (first + windows).max(validator.finalized().await / WINDOW);
    wait_window(last).await;
    let after = earnings().await;

    let is_honest = |at: &&usize| matches!(roles[**at], Role::Honest | Role::Absent);
    let safe: Vec<_> =
        lines.iter().filter(|line| line.nodes.iter().filter(is_honest).count() >= COPIES).collect();
    assert!(
        safe.iter().any(|line| line.nodes[..COPIES].iter().any(|at| roles[*at] == Role::Refusing))
    );
    for line in safe {
        wait_copies(&nodes, &line.id).await;
    }
    let has_returned = async || {
        let status = nodes[0].node.run(&["storage", "status"]).await.stdout;
        String::from_utf8(status).ok().filter(|status| !status.contains("paused"))
    };
    let status = until(TIMEOUT, "the end of the problem", has_returned).await;
    assert!(status.contains("audit windows this week"), "{status}");
    let key = network.key_file(nodes[0].operator);
    let error =
        signed(&nodes[0].node, &["storage", "register", "--units=65536"], &key).await.unwrap_err();
    assert!(error.contains("the node's disk has room for"), "{error}");

    let share =
        |at: usize| f64::from(after[at].delivered - before[at].delivered) / (last - first) as f64;
    let shares: Vec<_> = (0..roles.len()).map(share).collect();
    eprintln!(
        "{status}{} windows: {:.3?}",
        last - first,
        roles.iter().zip(&shares).collect::<Vec<_>>()
    );
    shares
}

#[tokio::test(flavor = "multi_thread")]
async fn refusing_node_earns_nothing_and_absent_one_returns() {
    let shares =
        paid_shares(&[Role::Absent, Role::Refusing, Role::Honest, Role::Honest], 12, 0, 0).await;
    assert!(shares[1] == 0.0 && shares[0] < shares[2].max(shares[3]), "{shares:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes 55 minutes; scripts/test.sh --long runs it"]
async fn twelve_nodes_are_paid_for_what_they_deliver() {
    use Role::*;
    let roles = [&[Absent, Lazy, Refusing, Lazy, Lazy, Refusing][..], &[Honest; 6]].concat();
    let windows = std::env::var("NSN_WINDOWS").map_or(288, |windows| windows.parse().unwrap());
    let shares = paid_shares(&roles, 160, windows, 12).await;
    // A window whose report a busy validator has missed pays no storage node, and so changes no share.
    let audited = shares.iter().copied().fold(0.0, f64::max);
    assert!(audited > 0.9, "{shares:?}");
    let shares: Vec<_> = shares.iter().map(|share| share / audited).collect();
    // Of 288 windows, the absent node is paid for 93 %, and the lazy one for 34 ± 9 %.
    let (lost, tolerance) =
        ((1.0 - shares[0]) * windows as f64, 0.09 * (288.0 / windows as f64).sqrt());
    assert!(lost < 20.1 && (shares[1] - 0.34).abs() <= tolerance, "{shares:?}");
    assert!(shares[2] == 0.0 && shares[6..].iter().all(|share| *share > 0.95), "{shares:?}");
}
