//! `overlay.graylist`: time until a node stops reading messages of a flooding peer, and whether the
//! peer remains graylisted.

use crate::{
    Failure, Outcome, Outcomes,
    node::{ReceivedMessages, local_config, with_bound_peers},
    process::Load,
    stats::{real, rounded},
};
use nsn_p2p::{
    Config, Identity, Multiaddr, PeerId,
    gossip::{Topic, score::THRESHOLDS},
};
use nsn_testnet::{
    GENESIS, Node, StaticReputation, bench::net::block_on, stock::light_peer_secret,
};
use serde_json::json;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Number of honest peers, and their messages per second in total.
const HONEST: u32 = 20;
const RATE: u32 = 40;
/// Invalid messages per second of the attacker.
const FLOOD: u32 = 200;
/// Seed of the attacker's key.
const SEED: u64 = 666;
/// Timeout for any condition.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Metric of messages without a valid envelope.
const MALFORMED: &str =
    "nsn_p2p_gossipsub_messages_refused_total{reason=\"malformed\",topic=\"tasks\"}";

/// Two real nodes. The second one is connected to honest peers only through the first one, which
/// the attacker floods.
pub(crate) fn run(quick: bool) -> Outcomes {
    block_on(graylist(quick))
}

async fn graylist(quick: bool) -> Outcomes {
    let seconds = if quick { 6 } else { 30 };
    let reputation = with_bound_peers(HONEST)?;
    let first = start(1, &reputation, vec![])?;
    let address = first.address().await?;
    let second = start(2, &reputation, vec![address.clone()])?;
    let connected = second.wait_for("the first node", |c| c.fewest_listeners == 1);
    connected.await?;
    let received = [ReceivedMessages::default(), ReceivedMessages::default()];
    for (node, received) in [&first, &second].into_iter().zip(received.clone()) {
        tokio::spawn(received.listen(node.overlay.gossip.subscribe(Topic::Tasks)?));
    }
    let address = address.to_string();
    let honest = Load::start(
        &address,
        &format!("--peers {HONEST} --rate {RATE} --topic tasks --duration {seconds} --linger 1"),
    )?;
    sleep(Duration::from_secs(2)).await;

    let attacker = Identity::from_secret(light_peer_secret(SEED, "bad", 0))?.peer_id();
    let attack = |rate, time| {
        format!(
            "--peers 0 --misbehave malformed --bad-rate {rate} --topic tasks --seed {SEED} \
             --duration {time} --linger 0"
        )
    };
    let flood = Load::start(&address, &attack(FLOOD, 4))?;
    // The flood starts as soon as the attacker is connected.
    let flood_started = until(&first, |score| score.is_some(), attacker).await?;
    until(&first, |_| first.metric(MALFORMED) > 0.0, attacker).await?;
    let below = |score: Option<f64>| score.is_none_or(|score| score < THRESHOLDS.graylist);
    let graylisted = until(&first, below, attacker).await?;
    let read = first.metric(MALFORMED);
    let took = graylisted.duration_since(flood_started);
    tokio::task::spawn_blocking(|| flood.finish()).await??;
    while score(&first, attacker).await?.is_some() {
        sleep(Duration::from_millis(20)).await;
    }

    // Reconnects with the same key, without sending messages.
    let silent = Load::start(&address, &attack(0, 3))?;
    let (mut best, mut seen) = (None::<f64>, false);
    let reconnected = Instant::now();
    while reconnected.elapsed() < Duration::from_secs(3) {
        if let Some(score) = score(&first, attacker).await? {
            (best, seen) = (Some(best.map_or(score, |best| best.max(score))), true);
        }
        sleep(Duration::from_millis(10)).await;
    }
    tokio::task::spawn_blocking(|| silent.finish()).await??;
    let honest = tokio::task::spawn_blocking(|| honest.finish()).await??;
    let published = honest.count("published");
    let received = received.map(|received| received.delivered());
    let heartbeat = Config::default().gossip.heartbeat.as_secs_f64();
    for node in [second, first] {
        node.stop().await??;
    }
    let share = |received: u64| rounded(real(received) / real(published.max(1)) * 100.0);
    Ok(vec![
        Outcome {
            bench: "overlay.graylist",
            value: rounded(took.as_secs_f64() / heartbeat),
            unit: "heartbeats",
            better: "lower",
            target: Some(3.0),
            detail: json!({
                "invalid_messages_read": read,
                "invalid_messages_per_second": FLOOD,
                "let_in_again": seen,
                "best_score_after_coming_back": best.map(rounded),
                "graylisted_after_coming_back": below(best),
            }),
        },
        Outcome {
            bench: "overlay.graylist.delivered",
            value: share(received[0]).min(share(received[1])),
            unit: "% of honest messages",
            better: "higher",
            target: Some(100.0),
            detail: json!({
                "published": published,
                "at_the_flooded_node": received[0],
                "through_the_flooded_node": received[1],
            }),
        },
    ])
}

fn start(
    n: u8,
    reputation: &Arc<StaticReputation>,
    bootnodes: Vec<Multiaddr>,
) -> Result<Node, Failure> {
    let mut config = local_config("/ip4/127.0.0.1/tcp/0".parse()?);
    config.bootstrap.bootnodes = bootnodes;
    Ok(Node::start(config, Identity::from_secret([n; 32])?, GENESIS, reputation)?)
}

/// The gossip score of a peer, if it is connected.
async fn score(node: &Node, peer: PeerId) -> Result<Option<f64>, Failure> {
    let (peers, peer) = (node.overlay.peers.connected_peers().await?, peer.to_string());
    Ok(peers.into_iter().find(|p| p.peer_id == peer).map(|p| p.gossip_score))
}

/// Waits until the score of a peer fulfils a condition. Returns the time at which it did.
async fn until(
    node: &Node,
    wanted: impl Fn(Option<f64>) -> bool,
    peer: PeerId,
) -> Result<Instant, Failure> {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        if wanted(score(node, peer).await?) {
            return Ok(Instant::now());
        }
        sleep(Duration::from_millis(2)).await;
    }
    Err("the attacker was not seen, or not graylisted".into())
}
