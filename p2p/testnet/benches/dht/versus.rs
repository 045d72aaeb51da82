//! `dht.versus`: a network of the overlay and one of stock libp2p-kad do the same job in turn, over TCP on loopback.

use crate::{
    Failure, Outcome, Outcomes,
    net::{Work, all_announced, at_rest, block_on, key, provide},
    stats::{quantile, real, rounded},
    stock_node::{self, LISTEN, Query, Settings, StockNode},
};
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use nsn_p2p::{AddressPolicy, Config, Multiaddr, Standing};
use nsn_testnet::{GENESIS, Node, StaticReputation, numbered};
use serde_json::{Map, Value, json};
use std::{
    ops::Range,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};
use tokio::{
    runtime::{Builder, Handle},
    time::sleep,
};

/// Every so many nodes, one falls silent.
const SILENT_EVERY: u32 = 4;

/// Pause after the start of each node, and the time in which the connections of a step are closed.
const START_PAUSE: Duration = Duration::from_millis(100);
const SETTLE: Duration = Duration::from_secs(15);

/// Lookups for keys with a provider and without one, and the pauses between their starts, which leave the cores idle.
const PRESENT: Lookups = Lookups { keys: 0..200, pause: Duration::from_millis(50) };
const ABSENT: Lookups = Lookups { keys: 200..260, pause: Duration::from_millis(200) };

/// Keys that the stock node provides at a time. It has 32 streams to each peer.
const PROVIDED_AT_ONCE: usize = 16;

/// Nodes that provide a key at a time. More would fill the cores, and nodes would learn long response times.
const PROVIDERS_AT_ONCE: usize = 4;

struct Lookups {
    keys: Range<usize>,
    pause: Duration,
}

/// One of the compared programs.
#[derive(Clone)]
enum Program {
    Own(Arc<StaticReputation>),
    Stock(Settings),
}

/// A running node of either.
enum Member {
    Own(Box<Node>),
    Stock(StockNode),
}

/// The nodes of a network, without and with the runtime that can be stopped.
#[derive(Default)]
struct Network {
    answering: Vec<Member>,
    stoppable: Vec<Member>,
}

struct Answers {
    share_found: f64,
    p95_ms: f64,
}

/// The lookups of one network.
struct Side {
    name: &'static str,
    present: Answers,
    absent: Answers,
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
                let node = StockNode::start(settings, bootnode).await?;
                node.run(Query::Bootstrap).await;
                Ok(Member::Stock(node))
            }
        }
    }

    async fn start_network(&self, quick: bool, stoppable: &Handle) -> Result<Network, Failure> {
        let mut network = Network::default();
        let mut bootnode = None;
        for number in 1..=if quick { 40 } else { 100 } {
            let starting = self.clone().start(number, bootnode.clone());
            if number.is_multiple_of(SILENT_EVERY) {
                network.stoppable.push(stoppable.spawn(starting).await??);
            } else {
                let member = tokio::spawn(starting).await??;
                bootnode.get_or_insert(member.address().await?);
                network.answering.push(member);
            }
            sleep(START_PAUSE).await;
        }

        at_rest().await?;
        sleep(SETTLE).await;
        Ok(network)
    }

    /// Silent nodes keep their sockets open, like machines that have lost power.
    fn look_up_among_silent(&self, quick: bool) -> Result<Side, Failure> {
        let stoppable = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        block_on(async {
            let network = self.start_network(quick, stoppable.handle()).await?;
            let providers = network.answering.iter().rev().cycle().zip(PRESENT.keys);
            let providing = stream::iter(providers).map(|(node, key)| node.provide(key..key + 1));
            providing.buffer_unordered(PROVIDERS_AT_ONCE).try_collect::<()>().await?;
            sleep(SETTLE).await;

            // Blocks the only thread of that runtime until the lookups have ended.
            let (_silence, ended) = mpsc::channel::<()>();
            stoppable.spawn(async move { ended.recv() });
            let present = PRESENT.run(&network.answering).await;
            let absent = ABSENT.run(&network.answering).await;
            Ok(Side { name: self.name(), present, absent })
        })
    }

    /// The requests of the lookups with which one node provides so many keys.
    async fn requests_to_provide(&self, keys: usize, quick: bool) -> Result<f64, Failure> {
        let network = self.start_network(quick, &Handle::current()).await?;
        let members = || network.answering.iter().chain(&network.stoppable);
        let before: f64 = members().map(Member::lookup_requests).sum();
        members().last().ok_or("there are no nodes")?.provide(0..keys).await?;
        let requests = members().map(Member::lookup_requests).sum::<f64>() - before;

        if PRESENT.run(&network.answering).await.share_found < 1.0 {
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

impl Lookups {
    /// Each key is looked up by the next node.
    async fn run(self, nodes: &[Member]) -> Answers {
        let Self { keys, pause } = self;
        let lookups =
            (1..).zip(keys).zip(nodes.iter().cycle()).map(|((turn, key), node)| async move {
                sleep(pause * turn).await;
                let began = Instant::now();
                let is_found = node.finds(key).await;
                (f64::from(is_found), began.elapsed().as_secs_f64() * 1e3)
            });

        let (found, mut times): (Vec<_>, Vec<_>) = join_all(lookups).await.into_iter().unzip();
        let share_found = found.iter().sum::<f64>() / found.len() as f64;
        Answers { share_found, p95_ms: quantile(&mut times, 0.95) }
    }
}

pub(crate) fn silent(quick: bool) -> Outcomes {
    let own = Program::Own(Arc::default()).look_up_among_silent(quick)?;
    let default = Program::Stock(stock_node::DEFAULT).look_up_among_silent(quick)?;
    let eager = Program::Stock(stock_node::EAGER).look_up_among_silent(quick)?;

    let detail = |figure: fn(&Side) -> f64| {
        let sides = [&own, &default, &eager].map(|it| (it.name.into(), rounded(figure(it)).into()));
        Value::Object(Map::from_iter(sides))
    };
    let time = |bench, figure: fn(&Side) -> f64| Outcome {
        bench,
        value: rounded(figure(&own) / figure(&default).min(figure(&eager))),
        unit: "x the best other's p95 in ms",
        better: "lower",
        target: Some(0.5),
        detail: detail(figure),
    };
    Ok(vec![
        time("dht.versus.silent.present", |it| it.present.p95_ms),
        time("dht.versus.silent.absent", |it| it.absent.p95_ms),
        Outcome {
            bench: "dht.versus.silent.found",
            value: own.present.share_found,
            unit: "share found",
            better: "higher",
            target: Some(default.present.share_found.max(eager.present.share_found)),
            detail: detail(|it| it.present.share_found),
        },
    ])
}

/// More parallelism would only add to the requests of the stock node.
pub(crate) fn providing(quick: bool) -> Outcomes {
    let keys = if quick { 1_000 } else { 10_000 };
    let own = block_on(Program::Own(Arc::default()).requests_to_provide(keys, quick))?;
    let stock = block_on(Program::Stock(stock_node::DEFAULT).requests_to_provide(keys, quick))?;
    Ok(vec![Outcome {
        bench: "dht.versus.provide",
        value: rounded(own / stock),
        unit: "x the other's requests of lookups",
        better: "lower",
        target: Some(0.2),
        detail: json!({ "nsn": own, "stock": stock }),
    }])
}
