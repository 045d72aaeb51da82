//! `dht.versus`: a network of the overlay and one of stock libp2p-kad do the same job in turn, over TCP on loopback.

use crate::{
    Failure, Outcome, Outcomes,
    net::{Work, all_announced, at_rest, block_on, key, provide},
    stats::{real, rounded},
};
use futures::{StreamExt, future::join_all, stream};
use nsn_p2p::{AddressPolicy, Config, Multiaddr, Standing};
use nsn_testnet::{
    GENESIS, Node, StaticReputation, numbered,
    stock::kad::{self, Query, Settings},
};
use serde_json::json;
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::sleep;

const LISTEN: &str = "/ip4/127.0.0.1/tcp/0";

/// Pause after the start of each node, and the time in which the connections of a step are closed.
const START_PAUSE: Duration = Duration::from_millis(100);
const SETTLE: Duration = Duration::from_secs(15);

/// Keys that are looked up afterwards, and the pause between the starts of two lookups.
const CHECKED_KEYS: usize = 200;
const LOOKUP_PAUSE: Duration = Duration::from_millis(50);

/// Keys that the stock node provides at a time. It has 32 streams to each peer.
const PROVIDED_AT_ONCE: usize = 16;

/// One of the compared programs.
#[derive(Clone)]
enum Program {
    Own(Arc<StaticReputation>),
    Stock(Settings),
}

/// A running node of either.
enum Member {
    Own(Box<Node>),
    Stock(kad::Node),
}

impl Program {
    fn name(&self) -> &'static str {
        match self {
            Self::Own(_) => "nsn",
            Self::Stock(settings) => settings.name,
        }
    }

    async fn start(self, number: u32, bootnode: Option<Multiaddr>) -> Result<Member, Failure> {
        match self {
            Self::Own(reputation) => {
                let listen = vec![LISTEN.parse()?];
                let mut config =
                    Config { listen, address_policy: AddressPolicy::Any, ..Config::default() };
                config.bootstrap.bootnodes.extend(bootnode);
                let identity = numbered(number)?;
                reputation.set(identity.key(), Some(Standing::NEUTRAL));
                Ok(Member::Own(Box::new(Node::start(config, identity, GENESIS, &reputation)?)))
            }
            Self::Stock(settings) => {
                let node = kad::Node::start(settings, LISTEN, bootnode).await?;
                node.run(Query::Bootstrap).await;
                Ok(Member::Stock(node))
            }
        }
    }

    async fn start_network(&self, quick: bool) -> Result<Vec<Member>, Failure> {
        let mut members = Vec::new();
        let mut bootnode = None;
        for number in 1..=if quick { 40 } else { 100 } {
            let member = tokio::spawn(self.clone().start(number, bootnode.clone())).await??;
            bootnode.get_or_insert(member.address().await?);
            members.push(member);
            sleep(START_PAUSE).await;
        }

        at_rest().await?;
        sleep(SETTLE).await;
        Ok(members)
    }

    /// The requests of the lookups with which one node provides so many keys.
    async fn requests_to_provide(&self, keys: usize, quick: bool) -> Result<f64, Failure> {
        let members = self.start_network(quick).await?;
        let (provider, others) = members.split_last().ok_or("there are no nodes")?;
        let before: f64 = members.iter().map(Member::lookup_requests).sum();
        provider.provide(0..keys).await?;
        let requests = members.iter().map(Member::lookup_requests).sum::<f64>() - before;

        if !finds_all(others).await {
            return Err(
                format!("{} does not find all keys that it has provided", self.name()).into()
            );
        }
        Ok(requests)
    }
}

impl Member {
    async fn address(&self) -> Result<Multiaddr, Failure> {
        match self {
            Self::Own(node) => Ok(node.address().await?),
            Self::Stock(node) => Ok(node.address.clone()),
        }
    }

    async fn provide(&self, keys: Range<usize>) -> Result<(), Failure> {
        match self {
            Self::Own(node) => {
                provide(node, keys.map(key)).await?;
                all_announced(node).await
            }
            Self::Stock(node) => {
                let queries = stream::iter(keys).map(|key| node.run(Query::Provide(key)));
                let are_provided =
                    queries.buffer_unordered(PROVIDED_AT_ONCE).all(std::future::ready);
                are_provided.await.then_some(()).ok_or_else(|| "kad has not provided a key".into())
            }
        }
    }

    async fn finds(&self, number: usize) -> bool {
        match self {
            Self::Own(node) => {
                node.overlay.dht.find_providers(key(number), 1).await.is_ok_and(|it| !it.is_empty())
            }
            Self::Stock(node) => node.run(Query::Find(number)).await,
        }
    }

    /// Its part of the network's requests for lookups of providing: those that it has sent, or else received.
    fn lookup_requests(&self) -> f64 {
        match self {
            Self::Own(node) => Work::of(node, "explore").questions,
            Self::Stock(node) => real(node.lookup_requests()),
        }
    }
}

/// Whether the first keys are found, each by the next node.
async fn finds_all(nodes: &[Member]) -> bool {
    let seekers = (1..).zip(0..CHECKED_KEYS).zip(nodes.iter().cycle());
    let lookups = seekers.map(|((turn, key), node)| async move {
        sleep(LOOKUP_PAUSE * turn).await;
        node.finds(key).await
    });
    !join_all(lookups).await.contains(&false)
}

/// More parallelism would only add to the requests of the stock node.
pub(crate) fn providing(quick: bool) -> Outcomes {
    let keys = if quick { 1_000 } else { 10_000 };
    let own = block_on(Program::Own(Arc::default()).requests_to_provide(keys, quick))?;
    let stock = block_on(Program::Stock(kad::DEFAULT).requests_to_provide(keys, quick))?;
    Ok(vec![Outcome {
        bench: "dht.versus.provide",
        value: rounded(own / stock),
        unit: "x the other's requests of lookups",
        better: "lower",
        target: Some(0.2),
        detail: json!({ "nsn": own, "stock": stock }),
    }])
}
