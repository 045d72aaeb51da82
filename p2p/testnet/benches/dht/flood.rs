//! `dht.flood`: peers store as many records on one node as possible.

use crate::{
    Failure, Outcome, Outcomes,
    memory::{Peak, live},
    net::{block_on, found, key, numbered_bytes, provide},
    stats::{real, rounded},
};
use futures::{StreamExt, stream};
use libp2p::{
    identity::Keypair,
    request_response::{Event, Message, ProtocolSupport},
    swarm::SwarmEvent,
};
use nsn_p2p::{
    Identity, Multiaddr, Standing,
    dht::{Key, StoreLimits},
};
use nsn_testnet::{
    GENESIS, Node, StaticReputation, config, numbered,
    stock::{protocol, streams, swarm},
    wire::{Bytes, providers_request, record},
};
use serde_json::json;
use std::{
    io::{Write as _, stderr},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// Number of keys that the node provides, and of records that a bound peer stores on it.
const OWN: usize = 1_000;
const BOUND: usize = 1_000;
/// Number of records that a single peer sends, and that each of many peers sends.
const OF_ONE: usize = 50_000;
const PEERS: usize = 1_000;
const OF_EACH: usize = 900;
const QUICK_PEERS: usize = 200;
/// Peers that send at the same time.
const AT_ONCE: usize = 50;
/// Timeout for a response, and for closing connections.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum memory of a full store, as documented at [`StoreLimits`].
const BOUND_MB: f64 = 89.0;
/// Number of the first key of each kind.
const BOUND_KEYS: usize = 1 << 20;
const FLOOD_KEYS: usize = 1 << 24;

pub(crate) fn run(quick: bool) -> Outcomes {
    block_on(flood(quick))
}

/// A node under a flood of records.
struct TargetNode {
    node: Node,
    address: Multiaddr,
    chain: Arc<StaticReputation>,
    before: usize,
    peak: Peak,
}

/// State of the node after a flood.
struct StoreUsage {
    records: usize,
    refused: f64,
    bytes: usize,
    /// Maximum memory above the level before the flood, including peers and their connections.
    peak: usize,
}

impl TargetNode {
    /// Starts a node with keys of its own and records of a bound peer. The flood must not evict
    /// them.
    async fn start() -> Result<Self, Failure> {
        let chain = Arc::new(StaticReputation::default());
        let node = Node::start(config(), numbered(0)?, GENESIS, &chain)?;
        let address = node.address().await?;
        provide(&node, (0..OWN).map(key)).await?;
        let bound = Identity::from_secret(secret(0))?;
        chain.set(bound.key(), Some(Standing::NEUTRAL));
        let flooded = Self { node, address, chain, before: 0, peak: Peak::begin()? };
        let keys = (BOUND_KEYS..BOUND_KEYS + BOUND).map(key);
        if !flooded.store_records(secret(0), keys).await? {
            return Err("the bound peer could not place its records".into());
        }
        flooded.wait_until_disconnected().await?;
        Ok(Self { before: live()?, peak: Peak::begin()?, ..flooded })
    }

    /// Connects as the peer with this secret key, stores provider records for `keys`, and
    /// disconnects. Returns whether the node has read all of them.
    async fn store_records(
        &self,
        secret: [u8; 32],
        keys: impl Iterator<Item = Key>,
    ) -> Result<bool, Failure> {
        let keypair = Keypair::ed25519_from_bytes(secret)?;
        let (own, at) = (keypair.public().to_peer_id(), ["/memory/7".parse()?]);
        let mut messages: Vec<u8> = keys.flat_map(|key| record(key.as_bytes(), own, &at)).collect();
        // The response to this request confirms that the node has read everything before.
        messages.extend(providers_request(key(0).as_bytes()));
        let mut peer = swarm(
            &keypair,
            streams(Bytes::Whole, protocol("kad/1"), ProtocolSupport::Outbound, TIMEOUT),
        );
        peer.behaviour_mut().send_request_with_addresses(
            &self.node.peer_id(),
            messages,
            vec![self.address.clone()],
        );
        loop {
            match peer.select_next_some().await {
                SwarmEvent::Behaviour(Event::Message {
                    message: Message::Response { response, .. },
                    ..
                }) => return Ok(!response.is_empty()),
                SwarmEvent::Behaviour(Event::OutboundFailure { .. }) => return Ok(false),
                _ => {}
            }
        }
    }

    /// Floods the node from `peers` peers with `of_each` records each. Returns how many were read
    /// completely; a peer whose connection is refused cannot send records.
    async fn flood(&self, peers: usize, of_each: usize) -> usize {
        let sending = (0..peers).map(|n| {
            let first = FLOOD_KEYS + n * OF_EACH;
            self.store_records(secret(n + 1), (first..first + of_each).map(key))
        });
        let sent = stream::iter(sending).buffer_unordered(AT_ONCE);
        sent.filter(|sent| std::future::ready(matches!(sent, Ok(true)))).count().await
    }

    /// Waits until no peer is connected.
    async fn wait_until_disconnected(&self) -> Result<(), Failure> {
        let mut changes = self.node.overlay.peers.changes();
        let disconnected = changes.wait_for(|changes| changes.connected == 0);
        tokio::time::timeout(TIMEOUT, disconnected)
            .await
            .map_err(|_| "the peers have not left")??;
        Ok(())
    }

    async fn usage(&self) -> Result<StoreUsage, Failure> {
        self.wait_until_disconnected().await?;
        // Buffers of the last streams are freed when their tasks end.
        sleep(Duration::from_millis(500)).await;
        let bytes = live()?.saturating_sub(self.before);
        let peak = self.peak.most()?.saturating_sub(self.before);
        let status = self.node.overlay.dht.status().await?;
        Ok(StoreUsage { records: status.records, refused: self.refused(), bytes, peak })
    }

    fn refused(&self) -> f64 {
        ["rate", "per_provider", "providers", "total", "per_key"]
            .iter()
            .map(|reason| {
                let name = "nsn_p2p_kademlia_records_refused_total";
                self.node.metric(&format!("{name}{{reason=\"{reason}\"}}"))
            })
            .sum()
    }

    /// Fractions of the node's own keys and of the bound peer's keys that another node finds
    /// through it.
    async fn found(self) -> Result<(f64, f64), Failure> {
        let mut config = config();
        config.bootstrap.bootnodes = vec![self.address.clone()];
        // Stores nothing itself, so that it has to send requests.
        config.dht.store.per_provider = 1;
        let clients = Node::start(config, numbered(1)?, GENESIS, &self.chain)?;
        clients.wait_for("the flooded node", |c| c.routing_table >= 1).await?;
        let clients = [clients];
        let share = |found: usize, of: usize| -> Result<f64, Failure> {
            Ok(real(found.try_into()?) / real(of.try_into()?))
        };
        let own = found(&clients, (0..OWN).map(key), self.node.peer_id(), 16).await;
        let keys = (BOUND_KEYS..BOUND_KEYS + BOUND).map(key);
        let bound = found(&clients, keys, Identity::from_secret(secret(0))?.peer_id(), 16).await;
        for node in clients.into_iter().chain([self.node]) {
            node.stop().await??;
        }
        Ok((share(own, OWN)?, share(bound, BOUND)?))
    }
}

async fn flood(quick: bool) -> Outcomes {
    let peers = if quick { QUICK_PEERS } else { PEERS };
    let limits = StoreLimits::default();
    writeln!(stderr(), "  one peer sends {OF_ONE} records ...")?;
    let one = TargetNode::start().await?;
    one.store_records(secret(1), (FLOOD_KEYS..FLOOD_KEYS + OF_ONE).map(key)).await?;
    let of_one = one.usage().await?;
    let (one_own, one_bound) = Box::pin(one.found()).await?;

    // Memory that other tables use for these peers does not belong to the store, so measure it
    // separately.
    writeln!(stderr(), "  {peers} peers send a request and no records ...")?;
    let silent = TargetNode::start().await?;
    silent.flood(peers, 0).await;
    let of_silent = silent.usage().await?;
    silent.node.stop().await??;

    writeln!(stderr(), "  {peers} peers send {OF_EACH} records each ...")?;
    let many = TargetNode::start().await?;
    let sent = many.flood(peers, OF_EACH).await;
    let of_many = many.usage().await?;
    let (many_own, many_bound) = Box::pin(many.found()).await?;
    let summary = |usage: &StoreUsage| {
        json!({
            "records_held": usage.records,
            "records_refused": usage.refused,
            "bytes": usage.bytes,
            "bytes_at_the_most_meanwhile": usage.peak,
        })
    };
    let max_bytes = of_one.bytes.max(of_many.bytes.saturating_sub(of_silent.bytes));
    Ok(vec![
        Outcome {
            bench: "dht.flood",
            value: rounded(real(max_bytes.try_into()?) / 1e6),
            unit: "MB",
            better: "lower",
            target: Some(BOUND_MB),
            detail: json!({
                "how": "a real node, and peers that speak kad by hand, on the in-process transport",
                "most_records": limits.total,
                "of_one_peer": summary(&of_one),
                "of_many_peers": summary(&of_many),
                "of_as_many_without_records": summary(&of_silent),
                "peers": peers,
                "peers_heard_out": sent,
                "records_of_each": OF_EACH,
            }),
        },
        Outcome {
            bench: "dht.flood.found",
            value: rounded(one_own.min(one_bound).min(many_own).min(many_bound)),
            unit: "share found",
            better: "higher",
            target: Some(1.0),
            detail: json!({
                "after_one_peer": { "own": one_own, "of_a_bound_peer": one_bound },
                "after_many_peers": { "own": many_own, "of_a_bound_peer": many_bound },
            }),
        },
    ])
}

/// The secret key of the `n`th flooding peer.
fn secret(n: usize) -> [u8; 32] {
    numbered_bytes(0xf1, n)
}
