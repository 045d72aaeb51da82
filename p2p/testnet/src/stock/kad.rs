//! A node of stock libp2p-kad, which learns the addresses of its peers from identify.

use super::{SwarmSettings, listen, socket_swarm};
use crate::bench::{net::numbered_bytes, report::Failure};
use futures::StreamExt;
use libp2p::{
    Multiaddr, Swarm,
    core::upgrade::Version,
    identify,
    identity::Keypair,
    kad::{
        self, GetProvidersOk, InboundRequest, QueryId, QueryResult, RecordKey,
        store::{MemoryStore, MemoryStoreConfig},
    },
    swarm::{NetworkBehaviour, SwarmEvent},
};
use std::{
    collections::HashMap,
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// The default of libp2p and of the overlay.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// What an application chooses.
#[derive(Clone, Copy)]
pub struct Settings {
    /// Its name in results.
    pub name: &'static str,
    /// Requests of a lookup that run at a time.
    parallelism: NonZeroUsize,
    /// For a dial, and for a request.
    timeout: Duration,
    negotiation: Version,
}

/// The defaults of libp2p.
pub const DEFAULT: Settings = Settings {
    name: "stock",
    parallelism: kad::ALPHA_VALUE,
    timeout: Duration::from_secs(10),
    negotiation: Version::V1,
};

/// The overlay's timeout for a request, and the parallelism of Kubo.
pub const EAGER: Settings = Settings {
    name: "stock_eager",
    parallelism: NonZeroUsize::new(10).unwrap(),
    timeout: Duration::from_secs(3),
    ..DEFAULT
};

/// As [`EAGER`], and a request does not wait for the confirmation of its protocol.
pub const LAZY: Settings = Settings { name: "stock_lazy", negotiation: Version::V1Lazy, ..EAGER };

/// A job for a node. Keys are named by their numbers.
#[derive(Clone, Copy)]
pub enum Query {
    /// Fills the routing table.
    Bootstrap,
    /// Stores a provider record at the peers that are closest to a key.
    Provide(usize),
    /// Looks a key up, until the first provider.
    Find(usize),
}

struct Call {
    query: Query,
    /// Gets whether the query has succeeded.
    answer: oneshot::Sender<bool>,
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    kad: kad::Behaviour<MemoryStore>,
    identify: identify::Behaviour,
}

/// A running node. It ends when this is dropped.
pub struct Node {
    /// Its address, with the PeerId.
    pub address: Multiaddr,
    calls: mpsc::UnboundedSender<Call>,
    lookup_requests: Arc<AtomicU64>,
}

struct Driver {
    swarm: Swarm<Behaviour>,
    running: HashMap<QueryId, oneshot::Sender<bool>>,
    lookup_requests: Arc<AtomicU64>,
}

impl Node {
    /// Starts a node that listens on `address`.
    pub async fn start(
        settings: Settings,
        address: &str,
        bootnode: Option<Multiaddr>,
    ) -> Result<Self, Failure> {
        let mut swarm = build(settings);
        let address = listen(&mut swarm, address).await;
        // Without an address in its records, only peers that have it in their tables name it as a provider.
        swarm.add_external_address(address.clone());

        if let Some(bootnode) = bootnode {
            let Some(libp2p::multiaddr::Protocol::P2p(peer)) = bootnode.iter().last() else {
                return Err("the bootnode has no PeerId".into());
            };
            swarm.behaviour_mut().kad.add_address(&peer, bootnode);
        }

        let (calls, queue) = mpsc::unbounded_channel();
        let node = Self { address, calls, lookup_requests: Arc::default() };
        let lookup_requests = Arc::clone(&node.lookup_requests);
        tokio::spawn(Driver { swarm, running: HashMap::new(), lookup_requests }.run(queue));
        Ok(node)
    }

    /// Runs a query, and returns whether it has succeeded.
    pub async fn run(&self, query: Query) -> bool {
        let (answer, answered) = oneshot::channel();
        self.calls.send(Call { query, answer }).is_ok() && answered.await == Ok(true)
    }

    /// Number of the FIND_NODE requests that it has received.
    pub fn lookup_requests(&self) -> u64 {
        self.lookup_requests.load(Relaxed)
    }
}

fn build(Settings { parallelism, timeout, negotiation, .. }: Settings) -> Swarm<Behaviour> {
    let keypair = Keypair::generate_ed25519();
    let peer = keypair.public().to_peer_id();
    let mut config = kad::Config::new(kad::PROTOCOL_NAME);
    config.set_parallelism(parallelism).set_substreams_timeout(timeout);
    // Its lookups would count as those of providing.
    config.set_periodic_bootstrap_interval(None);

    let limits = MemoryStoreConfig { max_provided_keys: usize::MAX, ..Default::default() };
    let mut kad = kad::Behaviour::with_config(peer, MemoryStore::with_config(peer, limits), config);
    kad.set_mode(Some(kad::Mode::Server));

    let identify = identify::Config::new("ipfs/0.1.0".into(), keypair.public());
    let behaviour = Behaviour { kad, identify: identify::Behaviour::new(identify) };
    let settings = SwarmSettings { dial_timeout: timeout, idle_timeout: IDLE_TIMEOUT, negotiation };
    socket_swarm(&keypair, behaviour, settings)
}

impl Driver {
    async fn run(mut self, mut calls: mpsc::UnboundedReceiver<Call>) {
        loop {
            tokio::select! {
                event = self.swarm.select_next_some() => {
                    if let SwarmEvent::Behaviour(event) = event {
                        self.on_event(event);
                    }
                }
                call = calls.recv() => match call {
                    Some(call) => self.on_call(call),
                    None => return,
                },
            }
        }
    }

    fn on_call(&mut self, Call { query, answer }: Call) {
        let kad = &mut self.swarm.behaviour_mut().kad;
        let key = |number| RecordKey::new(&numbered_bytes(0, number));
        let id = match query {
            Query::Bootstrap => kad.bootstrap().ok(),
            Query::Provide(number) => kad.start_providing(key(number)).ok(),
            Query::Find(number) => Some(kad.get_providers(key(number))),
        };
        self.running.extend(id.map(|id| (id, answer)));
    }

    fn on_event(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Identify(identify::Event::Received { peer_id, info, .. }) => {
                for address in info.listen_addrs {
                    self.swarm.behaviour_mut().kad.add_address(&peer_id, address);
                }
            }
            BehaviourEvent::Kad(kad::Event::InboundRequest {
                request: InboundRequest::FindNode { .. },
            }) => {
                self.lookup_requests.fetch_add(1, Relaxed);
            }
            BehaviourEvent::Kad(kad::Event::OutboundQueryProgressed {
                id, result, step, ..
            }) => {
                self.on_progress(id, &result, step.last);
            }
            _ => {}
        }
    }

    fn on_progress(&mut self, id: QueryId, result: &QueryResult, is_last: bool) {
        let has_succeeded = match result {
            QueryResult::GetProviders(Ok(GetProvidersOk::FoundProviders { providers, .. })) => {
                !providers.is_empty()
            }
            QueryResult::StartProviding(Ok(_)) | QueryResult::Bootstrap(Ok(_)) => is_last,
            _ => false,
        };
        if !has_succeeded && !is_last {
            return;
        }

        if let Some(mut query) = self.swarm.behaviour_mut().kad.query_mut(&id) {
            query.finish();
        }
        if let Some(answer) = self.running.remove(&id) {
            let _ = answer.send(has_succeeded);
        }
    }
}
