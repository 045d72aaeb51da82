//! What must hold during and after the faults.

use super::{machine::Machine, network::Network};
use futures::{StreamExt, stream};
use nsn_p2p::gossip::{PublishError, Topic, score::THRESHOLDS};
use rand::seq::IndexedRandom;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time in which a published message must arrive, or a node must report its state.
const TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Nodes that look up each key, and lookups at a time.
const SEEKERS: usize = 2;
const PARALLEL_LOOKUPS: usize = 8;

/// Polls until there are no violations. Returns those that remain after [`TIMEOUT`].
async fn remaining(violations: impl AsyncFn() -> Vec<String>) -> Vec<String> {
    let end = Instant::now() + TIMEOUT;
    loop {
        let found = violations().await;
        if found.is_empty() || Instant::now() > end {
            return found;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The messages from a time on that do not reach each sound node once.
pub(crate) async fn undelivered(network: &Network, since: Instant) -> Vec<String> {
    let subscribers = network.sound_nodes();
    let records = || network.messages.since(since);
    let faults = async || records().iter().filter_map(|it| it.fault(&subscribers)).collect();
    let mut faults = remaining(faults).await;

    let accepted = records().iter().filter(|record| record.result == Some(Ok(()))).count();
    if accepted < records().len() / 4 {
        faults.push(format!("only {accepted} of {} messages were accepted", records().len()));
    }
    faults
}

/// The sound nodes that lack a neighbour on the ring, or that report running peers as lost. Chance can
/// join the sides of a split too, but leaves such nodes.
pub(crate) async fn unjoined(network: &Network) -> Vec<String> {
    let off = network.machines.iter().filter(|machine| machine.node().is_none()).count();
    let mut faults = Vec::new();
    for number in network.sound_nodes() {
        let status = network.machines[number].node().unwrap().overlay.peers.status().await.unwrap();
        let direct = status.topics[0].direct;
        if status.lost_peers > off || direct < 2 {
            faults.push(format!(
                "node {number} has {direct} direct peers and {} lost ones",
                status.lost_peers
            ));
        }
    }
    faults
}

/// The keys of sound nodes that other sound nodes do not find at the first try.
pub(crate) async fn unfound(network: &mut Network) -> Vec<String> {
    let sound: Vec<_> = network.sound_nodes().iter().map(|it| &network.machines[*it]).collect();
    let mut lookups = Vec::new();
    for provider in &sound {
        for (round, key) in provider.keys.iter().enumerate() {
            for seeker in sound.sample(&mut network.rng, SEEKERS) {
                lookups.push(async move {
                    let found = seeker.node()?.overlay.dht.find_providers(*key, 1).await;
                    (found != Ok(vec![provider.identity.peer_id()])).then(|| {
                        let key = format!("key {round} of node {}", provider.number);
                        format!("node {} gets {found:?} for {key}", seeker.number)
                    })
                });
            }
        }
    }
    stream::iter(lookups).buffer_unordered(PARALLEL_LOOKUPS).flat_map(stream::iter).collect().await
}

/// Checks that no node has recorded a fault of a peer, banned one, or graylisted one by itself.
pub(crate) async fn check_scores(network: &Network) {
    for machine in &network.machines {
        let Some(node) = machine.node() else { continue };
        assert_eq!(node.overlay.peers.bans().await.unwrap(), []);

        for other in &network.machines {
            let score = node.overlay.gossip.explain_score(other.identity.peer_id()).await.unwrap();
            let is_graylisted = score.behaviours.iter().any(|it| it.measured < THRESHOLDS.graylist);
            assert!(
                score.guilt == 0.0 && !is_graylisted,
                "node {} punishes node {}: {:?}",
                machine.number,
                other.number,
                score.words
            );
        }
    }
}

/// Checks that a node reports each topic as without subscribers, or without a mesh.
pub(crate) async fn check_reports_no_mesh(machine: &Machine) {
    let Some(node) = machine.node() else { return };
    let meshes = remaining(async || {
        let topics = node.overlay.peers.status().await.unwrap().topics.into_iter();
        let unreported = topics.filter(|it| it.subscribers > 0 && it.without_mesh_secs.is_none());
        unreported.map(|it| format!("{it:?}")).collect()
    });
    assert_eq!(meshes.await, [""; 0], "node {}", machine.number);
}

/// Checks that a node that is cut off says so, and accepts no message.
pub(crate) async fn check_reports_no_peers(machine: &Machine) {
    let Some(node) = machine.node() else { return };
    let peers = remaining(async || {
        let peers = node.overlay.peers.connected_peers().await.unwrap();
        peers.into_iter().map(|peer| peer.peer_id).collect()
    });
    assert_eq!(peers.await, [""; 0], "node {}", machine.number);
    check_reports_no_mesh(machine).await;

    let result = node.overlay.gossip.publish(Topic::Tasks, []).await;
    assert!(
        matches!(result, Err(PublishError::NoPeers(_) | PublishError::Graylisted)),
        "{result:?}"
    );
}
