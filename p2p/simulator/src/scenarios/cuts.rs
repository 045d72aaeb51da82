//! A steady stream of messages while nodes are cut off, the network splits, and nodes restart.

use super::{
    network::{Installation, Member, Setup, report_progress, start_all},
    sides::lower_is_better,
};
use crate::{kernel::kernel, process::simulate};
use nsn_base::sync::lock;
use nsn_p2p::gossip::Topic;
use nsn_testnet::bench::{
    report::{Failure, Outcomes},
    stats::real,
};
use rand::{RngExt, rngs::StdRng, seq::index::sample};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{Instant, sleep};

const TOPIC: Topic = Topic::Tasks;
const PAYLOAD_BYTES: usize = 256;

/// Time between two messages: 30 a second.
const GAP: Duration = Duration::from_micros(33_333);

/// Each kind of fault happens once for each of these durations, in seconds.
const DURATIONS: [u64; 2] = [8, 30];

/// Time between two faults.
const CALM: Duration = Duration::from_secs(15);

/// One of so many nodes is cut off or restarts at once.
const FAULTY_ONE_IN: usize = 10;

/// Time for which a node publishes nothing before it is killed, since a message that has not left dies with it.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// Time after the last message in which a delivery still counts.
const DRAIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Time for which one node is alone at the end.
const LONG_CUT: Duration = Duration::from_secs(600);

/// Options of the scenario.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Number of nodes, at least 10
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(10..))]
    nodes: u16,
    /// End without the ten minutes for which one node is alone
    #[arg(long)]
    short: bool,
}

/// What the reader of one node has got, over all starts of the node.
#[derive(Default)]
struct Reader {
    numbers: BTreeSet<u64>,
    /// Messages that it has got more than once.
    repeated: u64,
    gaps: u64,
}

struct Machine {
    installation: Installation,
    member: Option<Member>,
    reader: Arc<Mutex<Reader>>,
    may_publish: bool,
}

impl Machine {
    fn attach(&mut self, member: Member) -> Result<(), Failure> {
        let mut subscription = member.node.overlay.gossip.subscribe(TOPIC)?;
        let reader = Arc::clone(&self.reader);
        member.process.spawn(async move {
            while let Some(delivery) = subscription.peek().await {
                subscription.consume(&delivery);
                let number = delivery.message.payload.first_chunk().expect("a number");
                let mut reader = lock(&reader);
                let is_new = reader.numbers.insert(u64::from_be_bytes(*number));
                reader.repeated += u64::from(!is_new);
                reader.gaps += u64::from(delivery.progress.has_gap);
            }
        });
        self.member = Some(member);
        self.may_publish = true;
        Ok(())
    }
}

struct Network {
    machines: Vec<Machine>,
    rng: StdRng,
    calls: u64,
    /// The messages whose calls have succeeded.
    published: Arc<Mutex<BTreeSet<u64>>>,
}

impl Network {
    /// Lets random nodes publish, also those that are cut off.
    async fn publish_for(&mut self, duration: Duration) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            let author = &self.machines[self.rng.random_range(..self.machines.len())];
            let Some(member) = author.member.as_ref().filter(|_| author.may_publish) else {
                continue;
            };
            self.calls += 1;

            let number = self.calls;
            let mut payload = number.to_be_bytes().to_vec();
            payload.resize(PAYLOAD_BYTES, 0);
            let gossip = member.node.overlay.gossip.clone();
            let published = Arc::clone(&self.published);
            let reader = Arc::clone(&author.reader);
            member.process.spawn(async move {
                if gossip.publish(TOPIC, payload).await.is_ok() {
                    lock(&published).insert(number);
                    lock(&reader).numbers.insert(number);
                }
            });
            sleep(GAP).await;
        }
    }

    fn choose(&mut self, one_in: usize) -> Vec<usize> {
        sample(&mut self.rng, self.machines.len(), self.machines.len() / one_in).into_vec()
    }

    async fn cut(&mut self, duration: Duration) {
        for number in self.choose(FAULTY_ONE_IN) {
            kernel().internet.silence(self.machines[number].installation.host);
        }
        self.repair_after(duration).await;
    }

    async fn split(&mut self, duration: Duration) {
        let side =
            self.choose(2).into_iter().map(|it| self.machines[it].installation.host).collect();
        kernel().internet.split(side);
        self.repair_after(duration).await;
    }

    async fn repair_after(&mut self, duration: Duration) {
        self.publish_for(duration).await;
        kernel().internet.repair();
        self.publish_for(CALM).await;
    }

    async fn restart(&mut self, duration: Duration) -> Result<(), Failure> {
        let chosen = self.choose(FAULTY_ONE_IN);
        chosen.iter().for_each(|number| self.machines[*number].may_publish = false);
        self.publish_for(LAST_WORDS).await;
        chosen.iter().for_each(|number| self.machines[*number].member = None);
        self.publish_for(duration).await;

        for number in chosen {
            let machine = &mut self.machines[number];
            machine.attach(machine.installation.start()?)?;
        }
        self.publish_for(CALM).await;
        Ok(())
    }

    fn sum(&self, read: impl Fn(&Reader) -> u64) -> u64 {
        self.machines.iter().map(|machine| read(&lock(&machine.reader))).sum()
    }

    fn lost(&self) -> u64 {
        let published = lock(&self.published);
        self.sum(|reader| published.difference(&reader.numbers).count() as u64)
    }

    /// Whether the reader of a node gets a gap after the node was alone for long.
    async fn has_gap_after_long_cut(&mut self) -> bool {
        let last = self.machines.len() - 1;
        let gaps_before = lock(&self.machines[last].reader).gaps;
        kernel().internet.silence(self.machines[last].installation.host);
        sleep(LONG_CUT).await;
        kernel().internet.repair();

        for _ in 0..DRAIN.as_secs() {
            self.publish_for(GAP).await;
            sleep(Duration::from_secs(1)).await;
        }
        lock(&self.machines[last].reader).gaps > gaps_before
    }
}

/// Runs the scenario.
pub fn run(setup: Setup, options: &Options) -> Outcomes {
    simulate(setup.seed, measure(setup, options))
}

async fn measure(setup: Setup, options: &Options) -> Outcomes {
    let disks = tempfile::tempdir()?;
    let mut installations = Installation::network(setup, options.nodes.into())?;
    for (number, installation) in installations.iter_mut().enumerate() {
        installation.set_dir(disks.path().join(number.to_string()));
    }

    let mut machines = Vec::new();
    for (member, installation) in start_all(&installations).await?.into_iter().zip(installations) {
        let mut machine =
            Machine { installation, member: None, reader: Arc::default(), may_publish: false };
        machine.attach(member)?;
        machines.push(machine);
    }
    let mut network = Network { machines, rng: setup.rng(), calls: 0, published: Arc::default() };

    for duration in DURATIONS.map(Duration::from_secs) {
        network.restart(duration).await?;
        network.cut(duration).await;
        network.split(duration).await;
        report_progress(&format!(
            "faults of {duration:?} have ended; {} deliveries are open",
            network.lost()
        ));
    }
    let ended = Instant::now();
    while network.lost() > 0 && ended.elapsed() < DRAIN {
        sleep(POLL_INTERVAL).await;
    }
    report_progress(&format!(
        "{} of {} calls have succeeded",
        lock(&network.published).len(),
        network.calls
    ));

    let mut outcomes = vec![
        lower_is_better("sim.cuts.lost", real(network.lost()), "deliveries", Some(0.0)),
        lower_is_better(
            "sim.cuts.repeated",
            real(network.sum(|it| it.repeated)),
            "deliveries",
            Some(0.0),
        ),
        lower_is_better(
            "sim.cuts.gaps",
            real(network.sum(|it| it.gaps)),
            "deliveries with a gap",
            None,
        ),
    ];
    if !options.short {
        let is_silent = !network.has_gap_after_long_cut().await;
        outcomes.push(lower_is_better(
            "sim.cuts.silent",
            f64::from(is_silent),
            "readers without a gap",
            Some(0.0),
        ));
    }
    Ok(outcomes)
}
