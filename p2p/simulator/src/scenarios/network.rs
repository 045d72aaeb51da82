//! What the scenarios share: their hosts, and a network of the overlay on them.

use crate::{
    clock,
    internet::{Host, Line},
    kernel::kernel,
    process::Process,
};
use nsn_base::AutoSwitch;
use nsn_p2p::{Config, Identity, Multiaddr, Standing};
use nsn_testnet::{
    GENESIS, Node, StaticReputation,
    bench::{memory, net::cpu_us, report::Failure},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    io::{Write as _, stderr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// Longest wait of a packet for a line.
const QUEUE: Duration = Duration::from_millis(100);

/// Time between the starts of two nodes.
pub(super) const START_GAP: Duration = Duration::from_millis(100);

/// Time after the last start in which tables and meshes form, and the connections of joining are closed.
pub(super) const SETTLE: Duration = Duration::from_secs(90);

/// A network has one bootnode, and another for so many nodes. Each node knows two of them.
const NODES_PER_BOOTNODE: usize = 64;
const BOOTNODES_PER_NODE: usize = 2;

/// The options of all scenarios.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Setup {
    /// Chooses places, keys, faults and all randomness of the nodes
    #[arg(long, global = true, default_value_t = 1)]
    pub seed: u64,
    /// Rate of each node's line in each direction, in whole Mbit/s
    #[arg(long, global = true, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    pub mbit: u32,
    /// Packets that are lost on their way, in percent, such as 0.5
    #[arg(long, global = true, default_value_t = 0.0, value_parser = parse_percent)]
    pub loss: f64,
}

fn parse_percent(text: &str) -> Result<f64, &'static str> {
    let percent = text.parse().ok().filter(|it| (0.0..=100.0).contains(it));
    percent.ok_or("not a number from 0 to 100")
}

impl Setup {
    /// Adds a host. With the same seed, each network gets the same places.
    pub(super) fn add_host(self) -> Host {
        let line = Line { mbit: self.mbit, queue: QUEUE, loss: self.loss / 100.0 };
        kernel().internet.add_host(line)
    }

    /// Randomness for the choices of a scenario, which are the same for each compared network.
    pub(super) fn rng(self) -> StdRng {
        StdRng::seed_from_u64(self.seed.rotate_left(32))
    }
}

/// The address at which the node of a host listens.
pub(super) fn address_of(host: Host) -> Multiaddr {
    format!("/ip4/{}/udp/9000/quic-v1", host.ip()).parse().expect("a valid address")
}

/// Prints a step, with the virtual time and what the simulation has cost.
pub(super) fn report_progress(step: &str) {
    let virtual_secs = clock::elapsed().as_secs();
    let cpu_secs = cpu_us().unwrap_or_default() / 1_000_000;
    let megabytes = memory::live().unwrap_or_default() >> 20;
    let _ = writeln!(stderr(), "[{virtual_secs} s, CPU {cpu_secs} s, {megabytes} MiB] {step}");
}

/// What a node of the overlay keeps when it restarts.
#[derive(Clone)]
pub(super) struct Installation {
    pub(super) host: Host,
    identity: Identity,
    config: Config,
    chain: Arc<StaticReputation>,
}

/// A running node of the overlay. It is killed when this is dropped.
pub(super) struct Member {
    pub(super) process: Process,
    pub(super) node: Node,
}

impl Installation {
    /// A network of validators with a neutral reputation and the default settings. It has only QUIC, and neither a
    /// STUN server nor a router to ask.
    pub(super) fn network(setup: Setup, nodes: usize) -> Result<Vec<Self>, Failure> {
        let chain = Arc::<StaticReputation>::default();
        let mut bootnodes: Vec<Multiaddr> = Vec::new();
        let mut installations = Vec::new();
        for number in 0..nodes {
            let host = setup.add_host();
            let identity = Identity::from_secret(rand::rng().random())?;
            chain.set_silently(identity.key(), Some(Standing::NEUTRAL));
            chain.set_validator(identity.key(), true);

            let mut config = Config { listen: vec![address_of(host)], ..Config::default() };
            config.nat.stun.servers.clear();
            config.nat.mapping.enabled = AutoSwitch::Off;
            let rotated = bootnodes.iter().cycle().skip(number).take(bootnodes.len());
            config.bootstrap.bootnodes = rotated.take(BOOTNODES_PER_NODE).cloned().collect();

            if number <= nodes / NODES_PER_BOOTNODE {
                bootnodes.extend(address_of(host).with_p2p(identity.peer_id()));
            }
            installations.push(Self { host, identity, config, chain: Arc::clone(&chain) });
        }
        Ok(installations)
    }

    /// Gives the node a folder for its peers, bans and records.
    pub(super) fn set_dir(&mut self, dir: PathBuf) {
        self.config.dir = Some(dir);
    }

    pub(super) fn start(&self) -> Result<Member, Failure> {
        let Self { host, identity, config, chain } = self.clone();
        let process = Process::start(host);
        let node = process.enter(|| Node::start(config, identity, GENESIS, &chain))?;
        Ok(Member { process, node })
    }
}

/// Starts the nodes one after the other, and lets the network settle.
pub(super) async fn start_all(installations: &[Installation]) -> Result<Vec<Member>, Failure> {
    let mut members = Vec::new();
    for installation in installations {
        members.push(installation.start()?);
        sleep(START_GAP).await;
        if members.len().is_multiple_of(100) {
            report_progress(&format!("nsn: {} nodes have started", members.len()));
        }
    }
    sleep(SETTLE).await;

    let peers: usize =
        members.iter().map(|it| it.node.overlay.peers.changes().borrow().connected).sum();
    report_progress(&format!("nsn: settled, with {} peers a node", peers / members.len()));
    Ok(members)
}
