//! Lookups of providers, in the overlay and in networks of stock libp2p-kad; then again with silent nodes.

use super::{
    network::{Installation, SETTLE, START_GAP, Setup, address_of, report_progress, start_all},
    sides::{Figure, OWN, Selection, Side},
};
use crate::{
    kernel::kernel,
    process::{Process, simulate},
};
use futures::future::{join_all, try_join_all};
use nsn_testnet::{
    bench::{
        net::{announce, key},
        report::{Failure, Outcomes},
        stats::{quantile, real},
    },
    stock::kad::{self, Query, Settings},
};
use rand::{
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Number of keys with a provider, and of those without, which are looked up last.
const KEYS: usize = 100;
const ABSENT_KEYS: usize = 10;

/// Number of different nodes that look up each key.
const SEEKERS: usize = 4;

/// Time between the starts of two lookups, or of two announcements.
const GAP: Duration = Duration::from_millis(50);

/// Time in which the connections of the previous step are closed as idle, and its cached answers expire.
const REST: Duration = Duration::from_secs(60);

/// One of so many nodes falls silent.
const SILENT_ONE_IN: usize = 4;

/// Options of the scenario.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Number of nodes; at least 40, since 20 hold each record and need no lookup for it
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(40..))]
    nodes: u16,
    #[command(flatten)]
    selection: Selection,
}

/// A node of either program, and its process. Keys are named by their numbers.
struct Peer {
    process: Process,
    node: Directory,
}

/// The nodes of one side.
struct Network {
    peers: Vec<Peer>,
    /// A further node without `V1Lazy`, which provides all keys in the others' place. With it, libp2p-kad drops the
    /// stream of an announcement before the peer has confirmed the protocol, and most records are lost.
    sole_provider: Option<Peer>,
}

enum Directory {
    Own(Box<nsn_testnet::Node>),
    Stock(kad::Node),
}

impl Directory {
    async fn provide(&self, number: usize) -> Result<(), Failure> {
        match self {
            Self::Own(node) => announce(node, key(number)).await,
            Self::Stock(node) if node.run(Query::Provide(number)).await => Ok(()),
            Self::Stock(_) => Err("libp2p-kad has not provided a key".into()),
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
}

struct Answers {
    median_secs: f64,
    p95_secs: f64,
    /// All bytes of all nodes, for each lookup.
    bytes: f64,
    unfound: f64,
}

struct Figures {
    sound: Answers,
    silent: Answers,
    absent: Answers,
}

/// Runs the scenario.
pub fn run(setup: Setup, options: &Options) -> Outcomes {
    let nodes = options.nodes.into();
    let others = [kad::DEFAULT, kad::EAGER, kad::LAZY];
    options.selection.check(&others.map(|it| it.name))?;

    let mut sides = Vec::new();
    if options.selection.includes(OWN) {
        let scenario = async { measure(OWN, setup, start_overlay(setup, nodes).await?).await };
        sides.push(Side { name: OWN, is_rival: false, figures: simulate(setup.seed, scenario)? });
    }
    for settings in others {
        let name = settings.name;
        if options.selection.includes(name) {
            let scenario =
                async { measure(name, setup, start_stock(setup, nodes, settings).await?).await };
            let figures = simulate(setup.seed, scenario)?;
            sides.push(Side { name, is_rival: name != kad::LAZY.name, figures });
        }
    }

    let figure = |bench, unit, read: fn(&Figures) -> f64| Figure { bench, unit, read };
    let unfound = figure("sim.lookups.unfound", "keys", |it| it.sound.unfound + it.silent.unfound);
    let mut outcomes = vec![
        figure("sim.lookups.p50", "s", |it| it.sound.median_secs).outcome(&sides, None),
        figure("sim.lookups.p95", "s", |it| it.sound.p95_secs).against_rivals(&sides, 0.7),
        figure("sim.lookups.bytes", "bytes a lookup", |it| it.sound.bytes).outcome(&sides, None),
        figure("sim.lookups.silent_p95", "s", |it| it.silent.p95_secs).against_rivals(&sides, 0.7),
        figure("sim.lookups.absent_p95", "s", |it| it.absent.p95_secs).against_rivals(&sides, 0.7),
        unfound.outcome(&sides, Some(0.0)),
    ];
    let with_lazy = [
        figure("sim.lookups.p95_lazy", "s", |it| it.sound.p95_secs),
        figure("sim.lookups.silent_p95_lazy", "s", |it| it.silent.p95_secs),
    ];
    outcomes.extend(with_lazy.iter().filter_map(|figure| figure.against_others(&sides)));
    Ok(outcomes)
}

async fn start_overlay(setup: Setup, nodes: usize) -> Result<Network, Failure> {
    let members = start_all(&Installation::network(setup, nodes)?).await?.into_iter();
    let peers =
        members.map(|it| Peer { process: it.process, node: Directory::Own(Box::new(it.node)) });
    Ok(Network { peers: peers.collect(), sole_provider: None })
}

async fn start_stock(setup: Setup, nodes: usize, settings: Settings) -> Result<Network, Failure> {
    let of_provider = (settings.name == kad::LAZY.name).then_some(kad::EAGER);
    let mut bootnode = None;
    let mut started = Vec::new();
    for settings in std::iter::repeat_n(settings, nodes).chain(of_provider) {
        let process = Process::start(setup.add_host());
        let address = address_of(process.host()).to_string();
        let known = bootnode.clone();
        let node = process
            .spawn(async move { kad::Node::start(settings, &address, known).await })
            .await??;
        bootnode.get_or_insert(node.address.clone());
        started.push((process, node));
        sleep(START_GAP).await;
    }

    // Each has filled its table by itself. The early ones do it again, as they would within five minutes.
    join_all(started.iter().map(|(_, node)| node.run(Query::Bootstrap))).await;
    sleep(SETTLE).await;

    let as_peer = |(process, node)| Peer { process, node: Directory::Stock(node) };
    let mut peers: Vec<_> = started.into_iter().map(as_peer).collect();
    let sole_provider = peers.split_off(nodes).pop();
    Ok(Network { peers, sole_provider })
}

async fn measure(name: &str, setup: Setup, network: Network) -> Result<Figures, Failure> {
    let Network { mut peers, sole_provider } = network;
    let rng = &mut setup.rng();
    peers.shuffle(rng);
    let (silent, answering) = peers.split_at(peers.len() / SILENT_ONE_IN);

    let providers = sole_provider.as_ref().map_or(answering, std::slice::from_ref);
    let providers = (0..KEYS).zip(providers.iter().cycle());
    try_join_all((0..).zip(providers).map(|(turn, (key, peer))| async move {
        sleep(GAP * turn).await;
        peer.node.provide(key).await
    }))
    .await?;
    sleep(REST).await;
    let sound = look_up(0..KEYS, &peers, rng).await;
    if sound.unfound > real((KEYS * SEEKERS / 2) as u64) {
        return Err(format!("{name} has not found most keys, so its times mean nothing").into());
    }

    sleep(REST).await;
    silent.iter().for_each(|peer| kernel().internet.silence(peer.process.host()));
    let silent = look_up(0..KEYS, answering, rng).await;
    let absent = look_up(KEYS..KEYS + ABSENT_KEYS, answering, rng).await;
    report_progress(&format!("{name}: p95 {:.3} s, then {:.3} s", sound.p95_secs, silent.p95_secs));
    Ok(Figures { sound, silent, absent })
}

/// Lets random ones of `seekers` look up each key. No node asks twice for a key, since it may have cached the answer.
async fn look_up(keys: std::ops::Range<usize>, seekers: &[Peer], rng: &mut StdRng) -> Answers {
    let bytes_before = kernel().internet.traffic().bytes;
    let mut questions = Vec::new();
    for key in keys {
        questions.extend(seekers.sample(rng, SEEKERS).map(|seeker| (seeker, key)));
    }
    questions.shuffle(rng);
    let lookups = (0..).zip(questions).map(|(turn, (seeker, key))| async move {
        sleep(GAP * turn).await;
        let began = Instant::now();
        let is_found = seeker.node.finds(key).await;
        (f64::from(!is_found), began.elapsed().as_secs_f64())
    });

    let (unfound, mut times): (Vec<_>, Vec<_>) = join_all(lookups).await.into_iter().unzip();
    let bytes = kernel().internet.traffic().bytes - bytes_before;
    Answers {
        median_secs: quantile(&mut times, 0.5),
        p95_secs: quantile(&mut times, 0.95),
        bytes: real(bytes) / real(times.len() as u64),
        unfound: unfound.iter().sum(),
    }
}
