//! Messages of random authors, in the overlay and in networks of stock gossipsub.

use super::{
    delays::Delays,
    network::{Installation, SETTLE, Setup, address_of, report_progress, start_all},
    sides::{Figure, OWN, Selection, Side},
};
use crate::{
    internet::Host,
    kernel::kernel,
    process::{Process, simulate},
};
use clap::builder::RangedU64ValueParser;
use nsn_p2p::gossip::Topic;
use nsn_testnet::{
    bench::{
        report::{Failure, Outcomes},
        stats::{quantile, real},
    },
    stock::{
        gossipsub::{self, SETTINGS, Settings},
        stamped, unix_now,
    },
};
use rand::{RngExt, seq::IndexedRandom};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until};

/// Stock gossipsub with a near peer beside few random ones, so that the mesh includes it. A node cannot find that
/// peer by itself, so this is no rival.
const NEAR: Settings = Settings { name: "stock_near", dials: 3, flood_publish: false };

/// Number of random nodes of which the nearest is taken.
const NEAR_CANDIDATES: usize = 100;

/// Options of the scenario.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(2..))]
    nodes: u16,
    /// Number of messages
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    messages: u32,
    /// Messages a second, of all nodes together; a whole number
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Bytes of each payload: at most 1 MiB, or 16 MiB with --topic video
    #[arg(long, default_value_t = 256, value_parser = RangedU64ValueParser::<usize>::new().range(..=16 << 20))]
    size: usize,
    /// The topic [default: each in turn]
    #[arg(long)]
    topic: Option<Topic>,
    #[command(flatten)]
    selection: Selection,
}

struct Figures {
    median_secs: f64,
    p99_secs: f64,
    /// Of the direct paths from the authors, without their lines.
    direct_p99_secs: f64,
    /// All bytes of all nodes, for each delivery.
    bytes: f64,
    lost: f64,
}

/// Runs the scenario.
pub fn run(setup: Setup, options: &Options) -> Outcomes {
    let others = [SETTINGS[0], SETTINGS[1], NEAR];
    options.selection.check(&others.map(|it| it.name))?;

    let mut sides = Vec::new();
    if options.selection.includes(OWN) {
        let figures = simulate(setup.seed, on_overlay(setup, options))?;
        sides.push(Side { name: OWN, is_rival: false, figures });
    }
    for settings in others.into_iter().filter(|it| options.selection.includes(it.name)) {
        let figures = simulate(setup.seed, on_stock(setup, options, settings))?;
        sides.push(Side { name: settings.name, is_rival: settings.name != NEAR.name, figures });
    }

    let figure = |bench, unit, read: fn(&Figures) -> f64| Figure { bench, unit, read };
    let mut outcomes = vec![
        figure("sim.gossip.p50", "s", |it| it.median_secs).outcome(&sides, None),
        figure("sim.gossip.p99", "s", |it| it.p99_secs).against_rivals(&sides, 0.8),
        figure("sim.gossip.direct_p99", "s", |it| it.direct_p99_secs).outcome(&sides, None),
        figure("sim.gossip.bytes", "bytes a delivery", |it| it.bytes).against_rivals(&sides, 1.0),
        figure("sim.gossip.lost", "deliveries", |it| it.lost).outcome(&sides, Some(0.0)),
    ];
    outcomes.extend(figure("sim.gossip.p99_near", "s", |it| it.p99_secs).against_others(&sides));
    Ok(outcomes)
}

/// Runs the scenario `burst`, in the overlay alone.
pub fn run_burst(setup: Setup) -> Outcomes {
    let options = Options {
        nodes: 100,
        messages: 10_000,
        rate: 1000,
        size: 256,
        topic: None,
        selection: Selection::default(),
    };
    let figures = simulate(setup.seed, on_overlay(setup, &options))?;
    let sides = [Side { name: OWN, is_rival: false, figures }];

    let figure = |bench, unit, read: fn(&Figures) -> f64| Figure { bench, unit, read };
    Ok(vec![
        figure("sim.burst.p99", "s", |it| it.p99_secs).outcome(&sides, Some(0.5)),
        figure("sim.burst.bytes", "bytes a delivery", |it| it.bytes).outcome(&sides, None),
        figure("sim.burst.lost", "deliveries", |it| it.lost).outcome(&sides, Some(0.0)),
    ])
}

async fn on_overlay(setup: Setup, options: &Options) -> Result<Figures, Failure> {
    let members = start_all(&Installation::network(setup, options.nodes.into())?).await?;
    let delays = Delays::default();
    members.iter().try_for_each(|member| delays.follow(member, &Topic::ALL))?;

    let hosts: Vec<_> = members.iter().map(|member| member.process.host()).collect();
    let first_refusal = Arc::new(OnceLock::new());
    let publish = |author: usize, topic, payload| {
        let gossip = members[author].node.overlay.gossip.clone();
        let first_refusal = Arc::clone(&first_refusal);
        members[author].process.spawn(async move {
            if let Err(error) = gossip.publish(topic, payload).await {
                first_refusal
                    .get_or_init(|| format!("an author has refused a message on {topic}: {error}"));
            }
        });
    };

    let figures = carry(OWN, setup, options, &hosts, &delays, publish).await;
    first_refusal.get().map_or(figures, |refusal| Err(refusal.as_str().into()))
}

async fn on_stock(setup: Setup, options: &Options, settings: Settings) -> Result<Figures, Failure> {
    let delays = Delays::default();
    let hosts: Vec<_> = (0..options.nodes).map(|_| setup.add_host()).collect();
    let processes: Vec<_> = hosts.iter().copied().map(Process::start).collect();
    let mut nodes = Vec::new();
    for process in &processes {
        let reader = process.host();
        let address = address_of(reader).to_string();
        let delays = delays.clone();
        let deliver = move |payload: &[u8]| delays.record(reader, payload);
        let start = async move { gossipsub::Node::start(settings, &address, deliver).await };
        nodes.push(process.spawn(start).await??);
    }

    for (number, node) in nodes.iter().enumerate() {
        let others: Vec<_> = (0..nodes.len()).filter(|other| *other != number).collect();
        let random = |count| others.sample(&mut rand::rng(), count).copied();
        let distance = |other: &usize| kernel().internet.delay(hosts[number], hosts[*other]);
        let near =
            random(NEAR_CANDIDATES).min_by_key(distance).filter(|_| settings.name == NEAR.name);
        random(settings.dials).chain(near).for_each(|peer| node.dial(&nodes[peer]));
    }
    sleep(SETTLE).await;

    let publish = |author: usize, topic, payload| nodes[author].publish(topic, payload);
    carry(settings.name, setup, options, &hosts, &delays, publish).await
}

/// Publishes all messages, and waits for their deliveries. Fails without any, since there is no delay to report.
async fn carry(
    name: &str,
    setup: Setup,
    options: &Options,
    hosts: &[Host],
    delays: &Delays,
    publish: impl Fn(usize, Topic, Vec<u8>),
) -> Result<Figures, Failure> {
    let mut rng = setup.rng();
    let bytes_before = kernel().internet.traffic().bytes;
    let mut direct = Vec::new();
    let start = Instant::now();
    for (number, in_turn) in (0..options.messages).zip(Topic::ALL.into_iter().cycle()) {
        sleep_until(start + Duration::from_secs(number.into()) / options.rate).await;
        let author = rng.random_range(..hosts.len());
        publish(author, options.topic.unwrap_or(in_turn), stamped(unix_now(), options.size));

        let readers = hosts.iter().filter(|host| **host != hosts[author]);
        direct.extend(readers.map(|to| kernel().internet.delay(hosts[author], *to).as_secs_f64()));
    }

    let expected = direct.len() as u64;
    delays.wait_for(expected).await;
    report_progress(&format!("{name}: {} of {expected} deliveries", delays.count()));
    if delays.count() == 0 {
        return Err(format!("{name} has delivered nothing").into());
    }

    let bytes = kernel().internet.traffic().bytes - bytes_before;
    let lost = expected.saturating_sub(delays.count());
    let mut delays = delays.secs(direct.len());
    Ok(Figures {
        median_secs: quantile(&mut delays, 0.5),
        p99_secs: quantile(&mut delays, 0.99),
        direct_p99_secs: quantile(&mut direct, 0.99),
        bytes: real(bytes) / real(expected),
        lost: real(lost),
    })
}
