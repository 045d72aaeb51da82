//! Large messages of random authors: alone, and beside small ones.

use super::{
    delays::Delays,
    network::{Installation, Member, Setup, report_progress, start_all},
    sides::lower_is_better,
};
use crate::{kernel::kernel, process::simulate};
use clap::builder::RangedU64ValueParser;
use nsn_p2p::gossip::Topic;
use nsn_testnet::{
    bench::{
        report::{Failure, Outcomes},
        stats::{quantile, real},
    },
    stock::{stamped, unix_now},
};
use rand::{rngs::StdRng, seq::IndexedRandom};
use std::time::Duration;
use tokio::time::sleep;

/// The small messages: votes of 256 bytes, ten a second, for ten seconds.
const SMALL_TOPIC: Topic = Topic::Bft;
const SMALL_SIZE: usize = 256;
const SMALL_MESSAGES: usize = 100;
const SMALL_GAP: Duration = Duration::from_millis(100);

/// Largest payload of the control topics, in bytes.
const CONTROL_SIZE: usize = 1 << 20;

/// Time before each large message, in which the last copies of the previous one arrive.
const REST: Duration = Duration::from_secs(5);

/// Options of the scenario.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(2..))]
    nodes: u16,
    /// Number of large messages without small ones beside them, and with them
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    messages: u16,
    /// Bytes of each payload: at most 16 MiB. Up to 1 MiB they travel on `tasks`, and else on `video`
    #[arg(long, default_value_t = CONTROL_SIZE, value_parser = RangedU64ValueParser::<usize>::new().range(1..=16 << 20))]
    size: usize,
}

struct Network {
    members: Vec<Member>,
    rng: StdRng,
    size: usize,
    small: Delays,
    large: Delays,
}

impl Network {
    fn readers(&self) -> usize {
        self.members.len() - 1
    }

    async fn publish(&mut self, topic: Topic, size: usize) -> Result<(), Failure> {
        let author = self.members.choose(&mut self.rng).expect("two nodes");
        let gossip = author.node.overlay.gossip.clone();
        let payload = stamped(unix_now(), size);
        Ok(author.process.spawn(async move { gossip.publish(topic, payload).await }).await??)
    }

    async fn publish_large(&mut self) -> Result<(), Failure> {
        sleep(REST).await;
        self.publish(if self.size > CONTROL_SIZE { Topic::Video } else { Topic::Tasks }, self.size)
            .await
    }

    /// Publishes the small messages, and returns their delays in seconds.
    async fn carry_small(&mut self) -> Result<Vec<f64>, Failure> {
        self.small.clear();
        for _ in 0..SMALL_MESSAGES {
            self.publish(SMALL_TOPIC, SMALL_SIZE).await?;
            sleep(SMALL_GAP).await;
        }
        let expected = SMALL_MESSAGES * self.readers();
        self.small.wait_for(expected as u64).await;
        Ok(self.small.secs(expected))
    }
}

/// Runs the scenario.
pub fn run(setup: Setup, options: &Options) -> Outcomes {
    simulate(setup.seed, measure(setup, options))
}

async fn measure(setup: Setup, options: &Options) -> Outcomes {
    let members = start_all(&Installation::network(setup, options.nodes.into())?).await?;
    let Options { size, messages, .. } = *options;
    let small = Delays::default();
    let large = Delays::default();
    for member in &members {
        small.follow(member, &[SMALL_TOPIC])?;
        large.follow(member, &[Topic::Tasks, Topic::Video])?;
    }
    let mut network = Network { members, rng: setup.rng(), size, small, large };
    let readers = network.readers() as u64;

    let bytes_before = kernel().internet.traffic().bytes;
    for number in 1..=u64::from(messages) {
        network.publish_large().await?;
        network.large.wait_for(number * readers).await;
    }
    sleep(REST).await;
    let bytes = kernel().internet.traffic().bytes - bytes_before;
    let deliveries = usize::from(messages) * network.readers();
    let mut large = network.large.secs(deliveries);
    report_progress(&format!(
        "{} of {deliveries} deliveries of large messages",
        network.large.count()
    ));

    let mut alone = Vec::new();
    let mut beside = Vec::new();
    for number in 1..=u64::from(messages) {
        sleep(REST).await;
        alone.extend(network.carry_small().await?);
        network.publish_large().await?;
        beside.extend(network.carry_small().await?);
        network.large.wait_for(deliveries as u64 + number * readers).await;
    }

    let lost = 2 * deliveries as u64 - network.large.count();
    let alone = quantile(&mut alone, 0.99);
    let copies = real(bytes) / real((deliveries * size) as u64);
    Ok(vec![
        lower_is_better("sim.large.p50", quantile(&mut large, 0.5), "s", None),
        lower_is_better("sim.large.p99", quantile(&mut large, 0.99), "s", None),
        lower_is_better(
            "sim.large.copies",
            copies,
            "x the payload, all bytes of the network",
            Some(1.3),
        ),
        lower_is_better("sim.large.lost", real(lost), "deliveries", Some(0.0)),
        lower_is_better("sim.large.small_alone", alone, "s at p99", None),
        lower_is_better(
            "sim.large.small_beside",
            quantile(&mut beside, 0.99) / alone,
            "x that",
            Some(1.5),
        ),
    ])
}
