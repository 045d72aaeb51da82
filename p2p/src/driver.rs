//! The task that owns the swarm. It takes the next event or command, passes it to the domain that
//! owns the state, and applies the results.

mod commands;
mod dials;
mod effects;
mod events;
mod inbound_checks;
mod inputs;
mod listen;
mod lookup_eviction;
mod peers_handle;
#[cfg(test)]
mod tests;

use crate::{
    AddressPolicy, Config, Deps, Metrics, Multiaddr, PeerId, Protocols, Reputation, RunError,
    address::{has_name, ip_of, is_circuit},
    behaviour::Behaviour,
    bootstrap::{self, Bootstrap, Probes},
    clock::{sleep_until, unix_ms},
    connections::{self, BannedPeers, ConnectionGate, breaker::DialBreakers},
    dht::{self, Dht},
    duplicate_key::DuplicateKeyDetector,
    gossip::{self, Gossip},
    identity::key_of,
    nat::{self, Nat},
    own_names::OwnNames,
    peers::{self, Book, BookWriter, Changes, Context, MovedPeers, Peers},
    shards,
    transport::{self, IpEndpoints, ResolvedAddrs},
};
use futures::StreamExt;
pub(crate) use inputs::Inputs;
use libp2p::{
    core::upgrade::Version,
    kad::Mode,
    swarm::{self, Swarm},
};
use nsn_base::{Tasks, failed_dials::FailedDials, uplink::Uplink};
pub use peers_handle::PeersHandle;
use std::{
    num::NonZeroU8,
    sync::{Arc, OnceLock},
    time::Instant,
};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, timeout_at},
};
use tokio_util::sync::CancellationToken;

/// Number of addresses of one dial that may be in progress at once. Higher than any dial has: at
/// most 16 from the routing table and 6 circuit addresses.
const DIAL_CONCURRENCY: NonZeroU8 = NonZeroU8::new(32).unwrap();

type OverlaySwarm = Swarm<IpEndpoints<Behaviour>>;

/// The overlay's task, before it runs.
pub struct Driver {
    pub(crate) config: Config,
    pub(crate) deps: Deps,
    pub(crate) inputs: Inputs,
    pub(crate) channels: DomainChannels,
    /// Set when the bans are loaded.
    pub(crate) banned: Arc<OnceLock<BannedPeers>>,
    pub(crate) tasks: Tasks,
}

impl Driver {
    /// Listens, connects and serves until `shutdown` is cancelled. Then closes all connections,
    /// writes the peer book and returns within `close_timeout`. Must be called within a tokio
    /// runtime. Returns an error at once if a configured address cannot be listened on, or
    /// when one of its tasks panics.
    pub async fn run(self, shutdown: CancellationToken) -> Result<(), RunError> {
        let Self { config, deps, mut inputs, mut channels, banned, tasks } = self;
        // Dropped last, after everything that could still set the gauges.
        let _gauge_reset = GaugeResetGuard(deps.metrics.clone());
        let close_timeout = config.close_timeout;
        let tick = config.tick;
        let saved_bans = connections::load(config.dir.clone()).await;
        let (ban_sender, ban_changes) = watch::channel(Vec::new());
        // Ends when the gate, which reports changed bans, is dropped.
        tasks.spawn(connections::run_ban_writer(config.dir.clone(), ban_changes));
        let local = deps.identity.peer_id();
        let gate = ConnectionGate::new(
            config.gate(),
            local,
            saved_bans,
            ban_sender,
            deps.metrics.gate.clone(),
        );
        // Set nowhere else, so this cannot fail.
        let _ = banned.set(gate.banned_peers());
        let directory = match &config.dir {
            Some(folder) => {
                tasks.spawn(channels.logs.persist(folder.clone(), &config.gossip));
                Some(dht::open_persisted_state(folder, &config.dht, &deps.metrics.dht).await)
            }
            None => None,
        };
        let book = open_book(&config, &deps).await;
        let start = RunningOverlay::start(config, deps, gate, channels, book, &tasks);
        // Boxed to keep this future small.
        let mut overlay = Box::new(start?);
        if let Some((state, disk, writer)) = directory {
            // Ends when `disk` is finished or dropped.
            tasks.spawn(writer);
            let kad = &mut overlay.swarm.behaviour_mut().kad;
            overlay.dht.restore(state, disk, kad, (Instant::now(), unix_ms()));
        }
        let mut ticks = interval(tick);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let result = loop {
            let wakes_at = overlay.wakes_at();
            tokio::select! {
                () = shutdown.cancelled() => break Ok(()),
                event = overlay.swarm.select_next_some() => {
                    if let Err(error) = overlay.on_event(event) {
                        break Err(error);
                    }
                }
                input = inputs.next() => overlay.on_input(input),
                results = overlay.gossip.next_results() => match results {
                    Some(batch) => overlay.on_validation_results(batch),
                    None => break Err(RunError::Panicked),
                },
                () = tasks.panicked() => break Err(RunError::Panicked),
                event = overlay.nat.next_background_event() => {
                    overlay.nat.on_background_event(event, Instant::now());
                }
                Ok(()) = overlay.named_addrs.changed() => overlay.on_named_addrs(),
                _ = ticks.tick() => overlay.on_tick(),
                () = sleep_until(wakes_at) => {}
            }
            overlay.advance();

            let behaviours = overlay.swarm.behaviour_mut().gossip();
            if overlay.gossip.advance(behaviours, Instant::now(), unix_ms()) {
                // The connections' tasks must empty their send queues. On a busy machine, the next
                // messages would be due before this task ever waits.
                tokio::task::yield_now().await;
            }
        };
        // From here on, pending commands fail with `Closed`.
        drop(inputs);
        // Port mappings are deleted while connections close.
        overlay.nat.close();
        // Closing a connection takes at most half of `close_timeout` (see `transport`). A quarter
        // remains for saving state and for the background tasks.
        let started = tokio::time::Instant::now();
        overlay.close(started + close_timeout * 3 / 4).await;
        overlay.nat.release_turn_allocation();
        if timeout_at(started + close_timeout, overlay.save()).await.is_err() {
            tracing::warn!(target: "nsn::overlay", "shutdown timed out before the overlay's state was saved to disk");
        }
        drop(overlay);
        if timeout_at(started + close_timeout, tasks.finished()).await.is_err() {
            tracing::warn!(
                target: "nsn::overlay",
                left = tasks.running(),
                "shutdown timed out while overlay tasks were running",
            );
        }
        result
    }
}

/// The listen addresses of this node, without those at circuit relays.
fn listen_addrs(swarm: &OverlaySwarm) -> impl Iterator<Item = &Multiaddr> {
    swarm.listeners().filter(|addr| !is_circuit(addr))
}

/// Resets the overlay's gauges to zero when the overlay ends for any reason.
struct GaugeResetGuard(Metrics);

impl Drop for GaugeResetGuard {
    fn drop(&mut self) {
        self.0.overlay_ended();
    }
}

/// The driver's ends of channels that domains and behaviours need.
pub(crate) struct DomainChannels {
    pub(crate) logs: gossip::LogWriter,
    pub(crate) changes: watch::Sender<Changes>,
    pub(crate) acceptor: shards::StreamAcceptor,
}

/// The swarm and the state of each domain.
pub(crate) struct RunningOverlay {
    swarm: OverlaySwarm,
    gossip: Gossip,
    dht: Dht,
    peers: Peers,
    nat: Nat,
    bootstrap: Bootstrap,
    probes: Probes,
    block_addrs: crate::block_addrs::Exchange,
    moved_peers: MovedPeers,
    duplicate_key: DuplicateKeyDetector,
    changes: watch::Sender<Changes>,
    /// Whether the listen addresses may differ from those in `changes`.
    has_new_listeners: bool,
    /// External addresses from the configuration.
    public_addrs: Vec<Multiaddr>,
    /// The addresses to which their names lead.
    named_addrs: watch::Receiver<Vec<Multiaddr>>,
    failed_dials: FailedDials,
    inbound_checks: inbound_checks::InboundChecks,
    gate: ConnectionGate,
    reputation: Arc<dyn Reputation>,
}

impl RunningOverlay {
    fn start(
        config: Config,
        deps: Deps,
        gate: ConnectionGate,
        DomainChannels { logs, changes, acceptor }: DomainChannels,
        (book, book_writer): (Book, Option<BookWriter>),
        tasks: &Tasks,
    ) -> Result<Self, RunError> {
        let Deps { identity, genesis_hash, reputation, metrics, .. } = &deps;
        let protocols = Protocols::new(genesis_hash);
        let policy = config.address_policy;
        let paths = nat::SharedPaths::new(&config.nat.strategies, metrics.nat.clone());
        let sockets = nat::RelayedSockets::default();
        let resolved = ResolvedAddrs::default();
        let failed_dials = FailedDials::default();
        let shared = transport::Deps {
            gate: &gate,
            paths: &paths,
            sockets: &sockets,
            resolved: &resolved,
            failures: &failed_dials,
            metrics,
            tasks,
        };
        let (transport, relay_client) = transport::build(&config, identity, &protocols, shared)?;
        let nat_deps = nat::NatDeps {
            identity: identity.clone(),
            protocols: protocols.clone(),
            policy,
            has_network: config.listen.iter().any(|addr| ip_of(addr).is_some()),
            public_addrs: config.public_addrs.clone(),
            bootnodes: config.bootstrap.nodes().into_iter().map(|(peer, _)| peer).collect(),
            reputation: reputation.clone(),
            gate: gate.clone(),
            shared: paths.clone(),
            sockets,
        };
        let nat = nat::Behaviour::new(&config.nat, &nat_deps, relay_client, &metrics.nat);
        let behaviour = Behaviour::new(&config, &deps, gate.clone(), paths, acceptor, nat)?;
        let (gossip, validation) = Gossip::new(
            config.gossip.clone(),
            gossip::GossipDeps {
                policy,
                identity,
                chain: &protocols,
                reputation: reputation.clone(),
                has_bootnodes: config
                    .bootstrap
                    .nodes()
                    .iter()
                    .any(|(peer, _)| *peer != identity.peer_id()),
                metrics: metrics.gossip.clone(),
            },
            logs,
            Instant::now(),
        );
        // Ends when `gossip` is dropped.
        tasks.spawn(validation.run());
        let nat = Nat::start(&config.nat, nat_deps, metrics.nat.clone(), tasks, Instant::now());
        let duplicate_key = DuplicateKeyDetector::new(&config, &deps, &gate, tasks, Instant::now());
        let own_names = OwnNames {
            local: identity.peer_id(),
            names: config.public_addrs.iter().filter(|addr| has_name(addr)).cloned().collect(),
            policy,
            failures: failed_dials.clone(),
        };
        let (named_sender, named_addrs) = watch::channel(Vec::new());
        tasks.spawn(own_names.run(named_sender));
        let tasks = tasks.clone();
        let settings = swarm::Config::with_executor(move |task| tasks.spawn(task))
            .with_idle_connection_timeout(config.peers.idle_timeout)
            // The swarm starts all addresses of a dial at once; `nat::Attempt` decides when each is
            // tried.
            .with_dial_concurrency_factor(DIAL_CONCURRENCY)
            .with_substream_upgrade_protocol_override(Version::V1Lazy);
        // A viewer waits for these two, mostly on a new connection.
        let lazy = [protocols.kad(), protocols.services()].into();
        let mut swarm = Swarm::new(
            transport,
            IpEndpoints::new(behaviour, resolved, lazy),
            identity.peer_id(),
            settings,
        );
        listen::listen_on_all(&mut swarm, &config)?;
        Ok(Self {
            nat,
            gossip,
            dht: Dht::new(
                identity.peer_id(),
                &config.dht,
                policy,
                reputation.clone(),
                metrics.dht.clone(),
            ),
            peers: Peers::new(&config, &deps, gate.clone(), book, book_writer),
            bootstrap: Bootstrap::new(&config.bootstrap, identity.peer_id(), Instant::now()),
            probes: Probes::new(&config.bootstrap, Instant::now()),
            moved_peers: MovedPeers::new(config.nat.strategies.direct_timeout),
            duplicate_key,
            swarm,
            changes,
            block_addrs: Default::default(),
            has_new_listeners: true,
            public_addrs: config.public_addrs,
            named_addrs,
            failed_dials,
            inbound_checks: Default::default(),
            gate,
            reputation: deps.reputation,
        })
    }

    /// Writes unsaved state to disk.
    async fn save(&mut self) {
        let directory = self.dht.finish(&mut self.swarm.behaviour_mut().kad, unix_ms());
        futures::join!(directory, self.peers.save(unix_ms()));
    }

    fn breakers(&self) -> &DialBreakers {
        &self.swarm.behaviour().gate.backoff.breakers
    }

    /// The peers and the context that their methods need.
    fn peers(&mut self) -> (&mut Peers, Context<'_>) {
        // That the overlay's port is reachable does not mean that the shard service's is. So listen
        // addresses apply to both on local chains only.
        let is_local = self.peers.policy == AddressPolicy::Any;
        let named = if is_local { self.named_addrs.borrow().clone() } else { Vec::new() };
        let listeners = self.swarm.listeners().filter(|_| is_local);
        let uplink = if is_local { self.nat.uplink() } else { Uplink::default() };
        let hosts = peers::host_ips(self.public_addrs.iter().chain(&named), listeners, uplink);
        let shard_addrs = peers::ShardAddrs { hosts, found: self.nat.shard_addrs().collect() };
        let behaviour = &mut **self.swarm.behaviour_mut();
        let cx = Context {
            services: &mut behaviour.services,
            backoff: &behaviour.gate.backoff,
            shard_addrs,
            now: Instant::now(),
            now_ms: unix_ms(),
        };
        (&mut self.peers, cx)
    }

    fn on_named_addrs(&mut self) {
        let addrs = self.named_addrs.borrow_and_update().clone();
        tracing::info!(target: "nsn::nat", ?addrs, "the names of this node lead to these addresses");
        self.nat.set_named_addrs(addrs, Instant::now());
    }

    fn on_validation_results(&mut self, batch: Vec<gossip::ValidatedMessage>) {
        let behaviours = self.swarm.behaviour_mut().gossip();
        let banned = self.gate.banned_peers();
        self.gossip.on_results(
            batch,
            |peer| banned.contains(peer),
            behaviours,
            Instant::now(),
            unix_ms(),
        );
    }

    fn on_tick(&mut self) {
        let now = Instant::now();
        if self.nat.on_tick(now) {
            // Failures through the previous uplink say nothing about the peers.
            self.swarm.behaviour_mut().gate.backoff.breakers.clear();
            self.bootstrap.restart(now);
        }
        self.dht.on_tick(self.swarm.behaviour_mut().dht(), now, unix_ms());
        let (peers, cx) = self.peers();
        peers.on_tick(&cx);
        self.search_duplicate_key(now);
        self.swarm.behaviour_mut().gate.backoff.on_tick(now);
        self.swarm.behaviour_mut().path_selection.on_tick(now);
        self.gate.on_tick(|peer| key_of(peer).and_then(|key| self.reputation.standing(&key)));
        let is_server = self.swarm.behaviour().kad.mode() == Mode::Server;
        self.gossip.on_tick(self.swarm.behaviour_mut().gossip(), is_server, now, unix_ms());
        self.swarm.behaviour_mut().shards.expire(now);
        self.dial_moved_peers(now);
        let connected = |peer: &PeerId| self.peers.is_connected(peer);
        for (peer, addrs) in self.bootstrap.due(self.peers.connected_count(), connected, now) {
            self.dial(bootstrap::dial(peer, addrs));
        }
        self.dial_from_book();
        self.probe(now);
        if self.bootstrap.should_find_peers(self.peers.connected_count(), now) {
            self.dht.refresh_table_now(now);
        }
    }

    /// Runs after every event and command: starts pending work and publishes changes to watchers.
    fn advance(&mut self) {
        self.advance_nat();
        let changed = self.swarm.behaviour_mut().kad_client.take_changed_providers();
        if !changed.is_empty() {
            let now = Instant::now();
            let backoff = &self.swarm.behaviour().gate.backoff;
            // Later dials use the new addresses anyway.
            for contact in changed.into_iter().filter(|contact| backoff.is_dialling(&contact.peer))
            {
                self.moved_peers.record(contact.peer, contact.addresses, now);
            }
            self.dial_moved_peers(now);
        }
        self.check_peers();
        self.dht.advance(self.swarm.behaviour_mut().dht(), Instant::now(), unix_ms());
        while let Some(output) = self.dht.next_output() {
            match output {
                dht::Output::Located(peer, addrs) => {
                    self.swarm.behaviour_mut().shards.on_located(peer, addrs.clone());
                    let (peers, mut cx) = self.peers();
                    peers.on_located(peer, addrs, &mut cx);
                }
                dht::Output::CircuitAddrs(hint) => self.learn_circuits(hint),
            }
        }
        self.evict_lookup_connections();
        let (swarm, peers, dht, gossip) = (&self.swarm, &self.peers, &self.dht, &self.gossip);
        let has_new_listeners = std::mem::take(&mut self.has_new_listeners);
        self.changes.send_if_modified(|changes| {
            let unchanged = changes.connected == peers.connected_count()
                && changes.routing_table == dht.routing_table()
                && changes.fewest_listeners == gossip.min_subscribers()
                && (!has_new_listeners || changes.listen.iter().eq(listen_addrs(swarm)));
            if !unchanged {
                *changes = Changes {
                    listen: listen_addrs(swarm).cloned().collect(),
                    connected: peers.connected_count(),
                    routing_table: dht.routing_table(),
                    fewest_listeners: gossip.min_subscribers(),
                };
            }
            !unchanged
        });
    }

    /// When the driver has to run next if no event arrives.
    fn wakes_at(&self) -> Option<Instant> {
        let now = Instant::now();
        let directory = self.dht.wakes_at(&self.swarm.behaviour().kad_client, now);
        directory.into_iter().chain(self.gossip.wakes_at(now)).min()
    }

    /// Closes all connections, so that peers notice the shutdown at once.
    async fn close(&mut self, deadline: tokio::time::Instant) {
        let peers: Vec<PeerId> = self.swarm.connected_peers().copied().collect();
        for peer in peers {
            // Fails only if the peer has disconnected meanwhile.
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let closed = async {
            while self.swarm.connected_peers().next().is_some() {
                self.swarm.select_next_some().await;
            }
        };
        if timeout_at(deadline, closed).await.is_err() {
            tracing::debug!(
                target: "nsn::overlay",
                "shutdown timed out while overlay connections were open",
            );
        }
    }
}

/// Loads the peer book; also returns its writer if the overlay has a folder.
async fn open_book(config: &Config, deps: &Deps) -> (Book, Option<BookWriter>) {
    let (settings, policy) = (&config.peers.book, config.address_policy);
    let Some(folder) = &config.dir else { return (Book::new(settings, policy), None) };
    let saved = BookWriter::read(folder).await;
    let dropped = |reason| deps.metrics.book_dropped.with_label_values(&[reason]).inc();
    let local = deps.identity.peer_id();
    let book = Book::load(settings, policy, &local, saved, unix_ms(), dropped);
    tracing::debug!(target: "nsn::overlay", peers = book.len(), "loaded peer book");
    (book, Some(BookWriter::new(folder, settings, Instant::now())))
}
