//! The network of a run: starts its nodes, lets them publish, and injects the faults.

use super::{
    Lab, invariants,
    machine::{ChainChange, Machine},
    messages::Messages,
    plan::{BOOTNODES, Burst, Fault, OPEN_TOPICS, Plan, Rank, Round},
};
use nsn_base::AutoSwitch;
use nsn_p2p::{Config, Identity, dht::Key, gossip::Topic};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval, sleep};

/// Interval at which a random node publishes a message.
const STEP: Duration = Duration::from_millis(333);

/// Messages that the author of a burst publishes at once in each step. That makes 30 a second in all.
const BURST_MESSAGES: usize = 9;

/// Time by which a node's view of the chain can be behind: one block.
const CHAIN_LAG: Duration = Duration::from_secs(3);

/// Time between the starts of two nodes.
const START_GAP: Duration = Duration::from_millis(300);

/// The default settings. Timers are divided by `speed`, and no server or router is asked.
fn config(speed: u32) -> Config {
    let mut config = Config::default();
    config.nat.stun.servers.clear();
    config.nat.mapping.enabled = AutoSwitch::Off;
    if speed == 1 {
        return config;
    }

    config.tick /= speed;
    config.bootstrap.ask_every /= speed;
    config.bootstrap.book_retry /= speed;
    config.gossip.unbound_saved /= speed;
    config.peers.idle_timeout /= speed;
    config.peers.book.save_every /= speed;
    config.peers.dials_per_ip = Some(10 * speed);
    config.dht.save_every /= speed;
    config
}

/// The machines of a run, in their lab.
pub struct Network {
    pub(crate) machines: Vec<Machine>,
    pub(crate) messages: Messages,
    pub(crate) rng: StdRng,
    lab: Box<dyn Lab>,
    config: Config,
    /// Factor by which timers and rounds are shortened.
    speed: u32,
}

impl Network {
    pub(crate) async fn start(plan: &Plan, mut lab: Box<dyn Lab>, speed: u32) -> Self {
        let mut rng = StdRng::seed_from_u64(plan.seed);
        let mut machines = Vec::new();
        for (number, node) in plan.nodes.iter().enumerate() {
            let identity = Identity::from_secret(rng.random()).unwrap();
            lab.add_machine(node.has_nat);
            machines.push(Machine::new(number, identity, node.rank));
        }

        let mut config = config(speed);
        let address =
            |it: &Machine| lab.address(it.number).with_p2p(it.identity.peer_id()).unwrap();
        config.bootstrap.bootnodes = machines[..BOOTNODES].iter().map(address).collect();
        let messages = Messages::default();
        let mut network = Self { machines, messages, rng, lab, config, speed };
        for (number, node) in plan.nodes.iter().enumerate() {
            network.set_rank(number, node.rank, Duration::ZERO);
        }

        for number in 0..plan.nodes.len() {
            sleep(START_GAP / speed).await;
            network.start_node(number).await;
        }
        network.provide_keys().await;
        network
    }

    /// The running nodes of at least neutral reputation.
    pub(crate) fn sound_nodes(&self) -> Vec<usize> {
        let is_sound = |it: &&Machine| it.node().is_some() && it.rank.is_at_least_neutral();
        self.machines.iter().filter(is_sound).map(|machine| machine.number).collect()
    }

    /// Lets the nodes publish for a time, and then checks the scores.
    pub(crate) async fn publish_for(&mut self, time: Duration, burst: Option<Burst>) {
        let end = Instant::now() + time / self.speed;
        let mut steps = interval(STEP);
        steps.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while steps.tick().await.into_std() < end {
            let author = *self.sound_nodes().choose(&mut self.rng).unwrap();
            let is_validator = self.machines[author].rank == Rank::High;
            let topics = if is_validator { &Topic::ALL[..] } else { &OPEN_TOPICS[..] };
            let topic = *topics.choose(&mut self.rng).unwrap();
            self.publish(author, topic);

            if let Some(Burst { author, topic }) = burst {
                (0..BURST_MESSAGES).for_each(|_| self.publish(author, topic));
            }
        }
        invariants::check_scores(self).await;
    }

    fn publish(&self, author: usize, topic: Topic) {
        if let Some(node) = self.machines[author].node() {
            self.messages.publish(author, topic, node.overlay.gossip.clone());
        }
    }

    /// Injects the faults of a round, and repairs them.
    pub(crate) async fn run_round(&mut self, round: &Round) {
        if round.burst.is_some() {
            self.publish_for(round.duration / 4, round.burst).await;
        }
        for fault in &round.faults {
            self.inject(fault).await;
        }
        self.publish_for(round.duration / 4, round.burst).await;
        if round.has_keys {
            self.provide_keys().await;
        }
        self.publish_for(round.duration * 3 / 4, round.burst).await;

        for fault in &round.faults {
            if let Fault::Split(side) = fault
                && let [node] = side[..]
            {
                invariants::check_reports_no_peers(&self.machines[node]).await;
            }
        }

        let dropped = self.lab.repair();
        for fault in &round.faults {
            match fault {
                Fault::Split(_) | Fault::Loss { .. } => assert!(dropped > 0, "{fault:?}"),
                Fault::Reputation { node, after, .. } => self.set_rank(*node, *after, CHAIN_LAG),
                Fault::Restart(_) | Fault::Outage(_) | Fault::LostBootnodes => {}
            }
        }
        for node in 0..self.machines.len() {
            self.start_node(node).await;
        }
    }

    async fn inject(&mut self, fault: &Fault) {
        match fault {
            Fault::Split(side) => self.lab.split(side),
            Fault::Loss { percent } => self.lab.lose(*percent),
            Fault::Restart(nodes) => {
                for node in nodes {
                    self.machines[*node].kill();
                    self.start_node(*node).await;
                }
            }
            Fault::Outage(nodes) => nodes.iter().for_each(|node| self.machines[*node].kill()),
            Fault::LostBootnodes => {
                for machine in &mut self.machines[..BOOTNODES] {
                    machine.kill();
                    machine.is_destroyed = true;
                }
            }
            Fault::Reputation { node, during, .. } => self.set_rank(*node, *during, CHAIN_LAG),
        }
    }

    async fn start_node(&mut self, node: usize) {
        self.machines[node].start(&*self.lab, &self.config, &self.messages).await;
    }

    async fn provide_keys(&mut self) {
        for machine in &mut self.machines {
            machine.provide(Key::content(&self.rng.random())).await;
        }
    }

    /// Changes the chain. Each node sees that after its own delay, within `lag`.
    fn set_rank(&mut self, node: usize, rank: Rank, lag: Duration) {
        self.machines[node].rank = rank;
        let key = self.machines[node].identity.key();

        for machine in &self.machines {
            let share = f64::from(machine.identity.key()[0]) / f64::from(u8::MAX);
            let delay = lag.mul_f64(share) / self.speed;
            let change = ChainChange { key, rank, at: Instant::now() + delay };
            machine.chain_changes.send(change).unwrap();
        }
    }
}
