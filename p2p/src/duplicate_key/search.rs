//! One search for a node with a given key, made with a throwaway key.

use crate::{
    Config, Identity, Metrics, Multiaddr, PeerId, Protocols,
    address::{is_circuit, strip_peer_id},
    connections::ConnectionGate,
    dht::{client, rpc::Contact},
    nat, transport,
};
use futures::StreamExt;
use libp2p::{
    Swarm,
    swarm::{
        self, SwarmEvent,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use std::{
    collections::HashSet,
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Timeout of all requests together, and of a dial.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Time in which this node notices a connection of the throwaway key to itself.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of addresses that are dialled, one after the other.
const MAX_DIALS: usize = 8;

/// What to search for, and where.
pub(super) struct Search {
    /// PeerId of the key.
    pub(super) target: PeerId,
    /// The peers to ask.
    pub(super) servers: Vec<Contact>,
    /// Addresses to dial besides those that the peers report.
    pub(super) addresses: Vec<Multiaddr>,
    /// Addresses of this node, without PeerId, which are not dialled.
    pub(super) own: HashSet<Multiaddr>,
    /// Number of connections of the throwaway key to this node.
    pub(super) arrivals: Arc<AtomicU32>,
}

type SearchSwarm = Swarm<client::Behaviour>;

impl Search {
    /// Returns the PeerId of the throwaway key, and the search, which ends with the address of
    /// another node that proved the key.
    pub(super) fn prepare(
        self,
        config: &Config,
        protocols: &Protocols,
        gate: &ConnectionGate,
        tasks: &nsn_base::Tasks,
    ) -> Result<(PeerId, impl Future<Output = Option<Multiaddr>> + Send + use<>), Box<dyn Error>>
    {
        let identity = Identity::from_secret(rand::random())?;
        let searcher = identity.peer_id();
        // The search is not part of the node's traffic.
        let metrics = Metrics::unregistered()?;
        let paths = nat::SharedPaths::new(&config.nat.strategies, metrics.nat.clone());
        let sockets = nat::RelayedSockets::default();
        let (transport, _) = transport::build(
            config,
            &identity,
            protocols,
            transport::Deps {
                gate,
                paths: &paths,
                sockets: &sockets,
                resolved: &Default::default(),
                failures: &Default::default(),
                metrics: &metrics,
                tasks,
            },
        )?;
        let client =
            client::Behaviour::new(&config.dht, config.address_policy, protocols, &metrics.dht);
        let tasks = tasks.clone();
        let settings = swarm::Config::with_executor(move |task| tasks.spawn_detached(task));
        let swarm = Swarm::new(transport, client, searcher, settings);
        Ok((searcher, self.run(swarm)))
    }

    async fn run(self, mut swarm: SearchSwarm) -> Option<Multiaddr> {
        let mut addresses = self.addresses.clone();
        // What was reported until the timeout is used.
        let _ = timeout(TIMEOUT, self.ask(&mut swarm, &mut addresses)).await;
        let mut seen = self.own.clone();
        // The transport dials no circuits.
        let direct = addresses.iter().filter(|addr| !is_circuit(addr)).map(strip_peer_id);
        let foreign = direct.filter(|addr| seen.insert(addr.clone()));
        for address in foreign.take(MAX_DIALS) {
            if self.is_another_node(&mut swarm, &address).await {
                return Some(address);
            }
        }
        None
    }

    /// Asks the servers for the addresses of the target.
    async fn ask(&self, swarm: &mut SearchSwarm, addresses: &mut Vec<Multiaddr>) {
        let deadline = Instant::now() + TIMEOUT;
        for (id, server) in (0..).zip(&self.servers) {
            swarm.behaviour_mut().find_peer(id, server.clone(), &self.target, deadline);
        }
        let mut pending = self.servers.len();
        while pending > 0 {
            if let SwarmEvent::Behaviour(event) = swarm.select_next_some().await {
                pending -= 1;
                let of_target = event.closer().iter().filter(|peer| peer.peer == self.target);
                addresses.extend(of_target.flat_map(|peer| peer.addresses.iter().cloned()));
            }
        }
    }

    /// Whether a node other than this one proves the key at an address.
    async fn is_another_node(&self, swarm: &mut SearchSwarm, address: &Multiaddr) -> bool {
        let before = self.arrivals.load(Ordering::Acquire);
        let opts = DialOpts::peer_id(self.target).condition(PeerCondition::Always);
        let opts = opts.addresses(vec![address.clone()]).build();
        let id = opts.connection_id();
        if swarm.dial(opts).is_err() {
            return false;
        }
        let is_proven = async {
            loop {
                match swarm.select_next_some().await {
                    SwarmEvent::ConnectionEstablished { connection_id, .. }
                        if connection_id == id =>
                    {
                        return true;
                    }
                    SwarmEvent::OutgoingConnectionError { connection_id, .. }
                        if connection_id == id =>
                    {
                        return false;
                    }
                    _ => {}
                }
            }
        };
        if !timeout(TIMEOUT, is_proven).await.unwrap_or(false) {
            return false;
        }
        let keep_open = async { while swarm.next().await.is_some() {} };
        let _ = timeout(ARRIVAL_TIMEOUT, keep_open).await;
        // Fails only if the other side has closed the connection.
        let _ = swarm.disconnect_peer_id(self.target);
        self.arrivals.load(Ordering::Acquire) == before
    }
}
