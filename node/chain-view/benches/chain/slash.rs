//! `chain.slash_to_score_ms`: the time from the finalisation of a penalty until the overlay applies
//! it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nsn_p2p::{AddressPolicy, Config, Deps, Identity, Metrics, Overlay, PeerId, peers::PeerView};
use nsn_testnet::{self as testnet, StaticReputation};
use pallet_reputation_runtime_api::{Earned, OverlayKey, PeerChange, PeerEarned, Scores};
use prometheus_endpoint::Registry;
use serde_json::json;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    Failure, Outcome, Outcomes,
    script::{self, DAY, SimulatedChain},
    stats::{median, quantile, rounded},
};

/// Timeout for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of other peers in the view.
const PEERS: usize = 100_000;
/// The director score after a slash. It makes up 50 % of the total, from which the gossip score is
/// derived. Compared with the neutral score, the gossip score falls by 3.4, without graylisting.
const SLASHED: u16 = 250;
/// A director score at which the peer is graylisted.
const GRAYLISTED: u16 = 100;

/// Runs two overlays over loopback (QUIC, the default heartbeat of one second). One reads
/// reputation from the view of a simulated chain, on which the other is slashed and restored
/// repeatedly and finally graylisted. Measures the time from the finality notification until the
/// overlay reports the lower gossip score or has disconnected the peer.
pub(crate) fn run(quick: bool) -> Outcomes {
    let slashes = if quick { 20 } else { 50 };
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(slash(slashes))
}

async fn slash(slashes: usize) -> Outcomes {
    let peer = Identity::from_secret([2; 32])?;
    let mut peers = script::peers(PEERS);
    peers.push(PeerEarned { key: peer.key(), earned: director(500) });
    let script = SimulatedChain::new(peers);
    let (view, driver) = nsn_chain_view::build(script.clone(), script::metrics()?);
    let stop = CancellationToken::new();
    let follower = tokio::spawn(Arc::new(driver).run(stop.clone()));
    let deps = Deps {
        identity: Identity::from_secret([1; 32])?,
        genesis_hash: testnet::GENESIS,
        reputation_changed: view.changes(),
        reputation: Arc::new(view),
        metrics: Metrics::register(&Registry::new())?,
        problems: nsn_base::Problems::default(),
    };
    let (overlay, overlay_driver) = nsn_p2p::build(config()?, deps)?;
    let running = tokio::spawn(overlay_driver.run(stop.clone()));

    let mut other = config()?;
    other.bootstrap.bootnodes.push(address(&overlay).await?);
    let reputation = Arc::new(StaticReputation::default());
    let other = testnet::Node::start(other, peer.clone(), testnet::GENESIS, &reputation)?;
    let mut changes = overlay.peers.changes();
    timeout(STEP_TIMEOUT, changes.wait_for(|c| c.connected == 1 && c.fewest_listeners == 1))
        .await??;

    let slashed_peer = SlashedPeer { script, overlay, key: peer.key(), peer: peer.peer_id() };
    let mut slashed = Vec::new();
    for _ in 0..slashes {
        slashed.push(
            slashed_peer
                .change(SLASHED, |before, now| now.is_some_and(|now| now < before - 1.0))
                .await?,
        );
        slashed_peer.change(500, |before, now| now.is_some_and(|now| now > before + 1.0)).await?;
    }
    let graylisted = slashed_peer.change(GRAYLISTED, |_, now| now.is_none()).await?;

    stop.cancel();
    follower.await?;
    running.await??;
    other.stop().await??;
    let heartbeat = Config::default().gossip.heartbeat.as_secs_f64() * 1e3;
    Ok(vec![Outcome {
        bench: "chain.slash_to_score_ms",
        value: rounded(quantile(&mut slashed, 1.0).max(graylisted)),
        unit: "ms",
        better: "lower",
        target: Some(heartbeat + 100.0),
        detail: json!({
            "slashes": slashes,
            "p50_ms": rounded(median(&mut slashed)),
            "max_ms": rounded(quantile(&mut slashed, 1.0)),
            "graylisted_to_gone_ms": rounded(graylisted),
            "bound_peers": PEERS + 1,
        }),
    }])
}

fn director(score: u16) -> Earned {
    Earned::new(Scores { director: score, ..Scores::default() }, DAY)
}

fn config() -> Result<Config, Failure> {
    Ok(Config {
        listen: vec!["/ip4/127.0.0.1/udp/0/quic-v1".parse()?],
        address_policy: AddressPolicy::Any,
        ..Config::default()
    })
}

/// Address of an overlay. Waits until it listens.
async fn address(overlay: &Overlay) -> Result<nsn_p2p::Multiaddr, Failure> {
    let mut changes = overlay.peers.changes();
    let listening = timeout(STEP_TIMEOUT, changes.wait_for(|c| !c.listen.is_empty())).await??;
    let addr = listening.listen.first().ok_or("the overlay has no listen address")?.clone();
    addr.with_p2p(overlay.peers.local())
        .map_err(|addr| format!("{addr} contains another PeerId").into())
}

struct SlashedPeer {
    script: SimulatedChain,
    overlay: Overlay,
    key: OverlayKey,
    peer: PeerId,
}

impl SlashedPeer {
    /// Finalises a block with a new score of the peer. Returns the milliseconds until `is_applied`
    /// is true. Its arguments are the peer's gossip score before the change and now, the latter
    /// `None` if disconnected.
    async fn change(
        &self,
        score: u16,
        is_applied: impl Fn(f64, Option<f64>) -> bool,
    ) -> Result<f64, Failure> {
        let before = self.score().await?.ok_or("the peer is not connected")?;
        let change = PeerChange { key: self.key, earned: Some(director(score)) };
        let started = Instant::now();
        self.script.push(vec![change]);
        let is_applied = async {
            while !is_applied(before, self.score().await?) {}
            Ok::<_, Failure>(started.elapsed().as_secs_f64() * 1e3)
        };
        timeout(STEP_TIMEOUT, is_applied).await?
    }

    async fn score(&self) -> Result<Option<f64>, Failure> {
        let peers = self.overlay.peers.connected_peers().await?;
        let is_it = |peer: &&PeerView| peer.peer_id == self.peer.to_string();
        Ok(peers.iter().find(is_it).map(|peer| peer.gossip_score))
    }
}
