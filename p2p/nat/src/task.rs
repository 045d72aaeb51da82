//! NAT traversal in the overlay's task: passes swarm events to the reachability state machine and
//! executes its actions.

mod neighbours;
mod observation;

use self::observation::Forwarding;
use super::{
    Behaviour, Config, Effect, ReachabilityStatus,
    autonat::client::DialBackResult,
    behaviour::BehaviourEvent,
    metrics::NatMetrics,
    observed_ports::{NeededPorts, ObservedPorts},
    reachability::{Action, DialBack, Event, Reachability, ReachabilityState},
    relay_client::{NatDeps, RelayClient},
    service_addrs::ServiceAddrs,
    services::ServicePorts,
    turn::{
        TurnEvent,
        task::{TurnSide, TurnTask},
    },
};
use crate::{
    AddressPolicy, ConnectionGate, Multiaddr, PeerId,
    address::{CircuitAddr, CircuitHint, ip_of, is_circuit, is_udp},
};
use libp2p::{
    TransportError,
    core::{
        ConnectedPoint,
        transport::{ListenerId, PortUse},
    },
    identify,
    multiaddr::Protocol,
    swarm::ConnectionId,
};
use nsn_base::{
    Tasks,
    routes::is_ipv6_beside_vpn,
    uplink::{Family, Reading, Uplink, UplinkChange, UplinkTracker, set_ipv6_hidden},
};
use nsn_mapping::{BackgroundTasks, Port, StunReport, Transport};
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

/// Time that the router gets to map all ports again, before they are tested.
const REMAP_TIME: Duration = Duration::from_secs(3);

/// An open connection.
struct Connection {
    /// IP address of the peer; `None` for in-process connections and circuits.
    ip: Option<IpAddr>,
    udp: bool,
    /// Address at which this node dialled the peer.
    dialled: Option<Multiaddr>,
    /// Whether this node dialled from its listen port, so that the peer observes the mapping of
    /// that port.
    shows_port: bool,
    since: Instant,
}

/// Event from a background task.
pub enum BackgroundEvent {
    /// Of STUN or port mapping.
    Mapping(nsn_mapping::Event),
    /// Of the TURN client.
    Turn(TurnEvent),
}

/// State of NAT traversal. Takes 400 bytes per open connection, besides the state of
/// [`Reachability`], the background tasks and the relay client.
pub struct Nat {
    pub(super) policy: AddressPolicy,
    has_network: bool,
    pub(super) uplink: UplinkTracker,
    /// Whether IPv6 is left unused while a VPN carries only IPv4.
    may_hide_ipv6: bool,
    pub(super) service_ports: ServicePorts,
    pub(super) service_addrs: ServiceAddrs,
    /// Whether the router has refused the port of HTTPS, so that the high one is mapped too.
    pub(super) maps_high_port: bool,
    forwarding: Option<Forwarding>,
    /// Dial-backs to request for these, each with a server to avoid.
    service_tests: Vec<(Multiaddr, Option<PeerId>)>,
    /// Families of the addresses that peers have advertised since the last call of `advance`.
    identified: Vec<(ConnectionId, Vec<Family>)>,
    gate: ConnectionGate,
    pub(super) reachability: Reachability,
    pub(super) relayed: RelayClient,
    pub(super) background: BackgroundTasks,
    connections: HashMap<ConnectionId, Connection>,
    /// Observed addresses reported since the last call of `advance`; offered to peers in hole
    /// punches.
    observed_addrs: Vec<Multiaddr>,
    /// Whether earlier observed addresses are outdated.
    is_addr_outdated: bool,
    observed_ports: ObservedPorts,
    /// When UDP attempts were last allowed while UDP is considered blocked, and how often one is.
    udp_tried: Option<Instant>,
    seen_retry: Duration,
    /// Connections that served only to observe a port, and can be closed.
    finished_probes: Vec<ConnectionId>,
    /// Listen ports, with the number of addresses that use each.
    ports: HashMap<Port, usize>,
    pub(super) turn: TurnTask,
    metrics: Arc<NatMetrics>,
    last_status: ReachabilityStatus,
    /// Whether an event or a tick has occurred since the last call of `advance`.
    pub(super) due: bool,
}

impl Nat {
    /// Starts the background tasks. They end when this value is closed or dropped.
    pub fn start(
        config: &Config,
        deps: NatDeps,
        metrics: Arc<NatMetrics>,
        tasks: &Tasks,
        now: Instant,
    ) -> Self {
        let (policy, gate) = (deps.policy, deps.gate.clone());
        let names_ipv6 = deps.public_addrs.iter().filter_map(ip_of).any(|ip| ip.is_ipv6());
        let may_hide_ipv6 =
            policy == AddressPolicy::Global && !config.ipv6_beside_vpn && !names_ipv6;
        let uplink = deps.has_network.then(|| read_uplink(may_hide_ipv6));
        let mut background = BackgroundTasks::start(
            config.mapping_settings(policy),
            deps.has_network,
            &deps.identity,
            &metrics.mapping,
            tasks,
        );
        background
            .set_uplink(UplinkChange { uplink: uplink.unwrap_or_default(), families: Vec::new() });
        let turn = TurnTask::start(config, &deps, metrics.turn.clone(), tasks);
        Self {
            policy,
            has_network: deps.has_network,
            may_hide_ipv6,
            uplink: UplinkTracker::new(Reading::now(uplink.unwrap_or_default())),
            service_ports: ServicePorts::default(),
            service_addrs: ServiceAddrs::new(config),
            maps_high_port: false,
            forwarding: None,
            identified: Vec::new(),
            service_tests: Vec::new(),
            gate,
            reachability: Reachability::new(config, policy, &deps.public_addrs, uplink, now),
            relayed: RelayClient::new(&config.relay.client, deps),
            background,
            connections: HashMap::new(),
            observed_addrs: Vec::new(),
            is_addr_outdated: false,
            observed_ports: ObservedPorts::new(config),
            udp_tried: None,
            seen_retry: config.seen_retry,
            finished_probes: Vec::new(),
            ports: HashMap::new(),
            turn,
            metrics,
            last_status: ReachabilityStatus::default(),
            due: true,
        }
    }

    /// Waits for the next event of a background task, forever if there are none. Cancel-safe.
    pub async fn next_background_event(&mut self) -> BackgroundEvent {
        tokio::select! {
            event = self.background.next() => BackgroundEvent::Mapping(event),
            Some(event) = self.turn.next_event() => BackgroundEvent::Turn(event),
        }
    }

    fn apply_event(&mut self, event: Event, now: Instant) {
        self.reachability.on_event(event, now);
        self.due = true;
    }

    /// Handles an event of a background task.
    pub fn on_background_event(&mut self, event: BackgroundEvent, now: Instant) {
        match event {
            BackgroundEvent::Mapping(nsn_mapping::Event::StunRound { report, is_new_socket }) => {
                self.on_stun_round(report, is_new_socket, now);
            }
            BackgroundEvent::Mapping(nsn_mapping::Event::Mapped(port, addr)) => {
                tracing::info!(target: "nsn::nat", %addr, "port mapping established");
                // The mappings of the services are read with each tick.
                if self.ports.contains_key(&port) {
                    self.apply_event(Event::Mapped(addr), now);
                }
            }
            BackgroundEvent::Mapping(nsn_mapping::Event::Unmapped(_, addr)) => {
                tracing::info!(target: "nsn::nat", %addr, "port mapping lost");
                self.apply_event(Event::Unmapped(addr), now);
            }
            BackgroundEvent::Mapping(nsn_mapping::Event::RouterChanged) => {
                tracing::info!(target: "nsn::nat", "the router has restarted or has another address; mapping the ports again");
                self.on_router_back(now);
            }
            BackgroundEvent::Turn(event) => {
                self.turn.on_worker_event(event, now);
                self.due = true;
            }
        }
    }

    fn on_stun_round(&mut self, report: StunReport, is_new_socket: bool, now: Instant) {
        if is_new_socket {
            self.observed_ports.on_new_socket();
        }
        let mut has_changed = false;
        for server in &report.results {
            if let Ok(mapped) = server.result {
                has_changed |= self.observed_ports.on_stun_response(server.server, mapped, now);
            }
        }
        if has_changed {
            self.on_rebound(now);
        }
        self.apply_event(Event::Stun(report), now);
    }

    fn on_rebound(&mut self, now: Instant) {
        tracing::info!(target: "nsn::nat", "public address or NAT mapping changed");
        self.is_addr_outdated = true;
        self.turn.on_network_change();
        self.apply_event(Event::NatRebound, now);
    }

    /// Tests the addresses again that have failed while the router was away, without their backoff.
    fn on_router_back(&mut self, now: Instant) {
        self.service_addrs.retry_failed(now + REMAP_TIME);
        self.apply_event(Event::RouterBack(now + REMAP_TIME), now);
    }

    /// Handles a new listen address.
    pub fn on_listening(&mut self, listener: ListenerId, addr: &Multiaddr, now: Instant) {
        if is_circuit(addr) {
            self.due = true;
            return self.relayed.on_circuit_address(listener, addr);
        }
        if let Some(port) = port_of(addr, self.policy) {
            *self.ports.entry(port).or_default() += 1;
            self.map_ports();
        }
        self.apply_event(Event::Listening(addr.clone()), now);
    }

    /// Handles the end of a listen address.
    pub fn on_listen_addr_expired(&mut self, addr: &Multiaddr, now: Instant) {
        if is_circuit(addr) {
            return;
        }
        if let Some(port) = port_of(addr, self.policy)
            && let Some(count) = self.ports.get_mut(&port)
        {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.ports.remove(&port);
            }
            self.map_ports();
        }
        self.apply_event(Event::ListenerClosed(addr.clone()), now);
    }

    /// Sets the addresses to which the names among the operator's addresses lead now.
    pub fn set_named_addrs(&mut self, addrs: Vec<Multiaddr>, now: Instant) {
        self.apply_event(Event::Named(addrs), now);
        self.update_candidates(now);
    }

    /// Whether peers can open a connection to this node; `None` while no peer can test that.
    pub fn accepts_inbound(&self, behaviour: &Behaviour) -> Option<bool> {
        behaviour.autonat_client.has_servers().then(|| self.reachability.has_working_address())
    }

    /// Requests port mappings for the current listen ports.
    pub(super) fn map_ports(&mut self) {
        let mut ports: Vec<Port> = self.ports.keys().copied().collect();
        ports.sort_unstable();
        ports.extend(self.mappable_service_ports());
        self.background.set_ports(ports);
    }

    /// Handles a new connection. Returns whether it uses a TURN allocation: then the remote address
    /// must not be stored or shared, as it is valid only for this connection.
    pub fn on_established(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        endpoint: &ConnectedPoint,
        now: Instant,
    ) -> bool {
        let turn_side = self.turn.on_established(peer, id, endpoint, now);
        let remote = endpoint.get_remote_address();
        let shows_port =
            matches!(endpoint, ConnectedPoint::Dialer { port_use: PortUse::Reuse, .. });
        // Connections through this node's own TURN server do not show whether UDP works. Addresses
        // dialled at a peer's TURN server are temporary.
        let udp = is_udp(remote) && turn_side != Some(TurnSide::Own);
        let dialled = endpoint.is_dialer() && !endpoint.is_relayed() && turn_side.is_none();
        let connection = Connection {
            ip: ip_of(remote),
            udp,
            dialled: dialled.then(|| remote.clone()),
            shows_port,
            since: now,
        };
        // After a power failure, the machine is up long before the line.
        if self.connections.is_empty() && self.last_status.state == ReachabilityState::Offline {
            self.background.remap();
            self.on_router_back(now);
        }
        self.connections.insert(id, connection);
        self.update_connection_counts(now);
        turn_side.is_some()
    }

    /// Handles a closed connection. `is_circuit` tells whether it went through a circuit relay.
    pub fn on_closed(&mut self, peer: &PeerId, id: ConnectionId, is_circuit: bool, now: Instant) {
        self.turn.on_closed(peer, id, is_circuit, now);
        self.connections.remove(&id);
        self.update_connection_counts(now);
    }

    /// Handles a failed dial. Returns whether the failure says nothing about the peer.
    pub fn on_dial_failed(&mut self, id: ConnectionId, now: Instant) -> bool {
        self.due = true;
        self.observed_ports.take_dial(id) || self.turn.on_dial_failed(id, now)
    }

    /// Handles an event of [`Behaviour`].
    pub fn on_behaviour(&mut self, event: BehaviourEvent, now: Instant) {
        match event {
            BehaviourEvent::AutonatClient(result) => self.on_dial_back_result(result, now),
            BehaviourEvent::TurnRendezvous(event) => self.turn.on_rendezvous_event(event, now),
            BehaviourEvent::RelayClient(event) => self.relayed.on_circuits(&event, now),
            // These behaviours count in the metrics themselves.
            BehaviourEvent::AutonatServer(_) | BehaviourEvent::RelayServer(_) => return,
            BehaviourEvent::Dcutr(never) => match never {},
        }
        self.due = true;
    }

    /// The last connection to a peer has closed.
    pub fn on_peer_disconnected(&mut self, peer: &PeerId, now: Instant) {
        self.relayed.reservations.on_disconnected(peer, now);
    }

    /// Records a round-trip time.
    pub fn on_ping(&mut self, peer: &PeerId, rtt: Duration) {
        self.relayed.reservations.on_ping(peer, rtt);
    }

    /// Handles identify information of a peer.
    pub fn on_identified(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        info: &identify::Info,
        now: Instant,
    ) {
        self.relayed.shared.lock().on_identified(id);
        self.on_observed(id, &info.observed_addr, now);
        if self.observed_ports.take_dial(id) && !self.keeps_mapping(id) {
            self.finished_probes.push(id);
        }
        let connection = self.connections.get(&id);
        let dialled = connection.and_then(|connection| connection.dialled.as_ref());
        let advertised = info.listen_addrs.iter().filter(|addr| self.policy.allows(addr));
        self.identified.push((id, advertised.clone().filter_map(ip_of).map(Family::of).collect()));
        if let Some(dialled) = dialled {
            let known = std::iter::once(dialled).chain(advertised);
            let known: Vec<_> = known.filter(|addr| self.is_main_family(ip_of(addr))).collect();
            self.observed_ports.add_peer(peer, &known);
        }
        self.relayed.on_identified(peer, info, dialled, now);
        self.due = true;
    }

    /// Takes circuit addresses of a peer from a third party. Returns whether any is new.
    pub fn learn(&self, hint: CircuitHint) -> bool {
        self.relayed.learn(hint)
    }

    /// Returns whether the closed listener belonged to a relay reservation or a TURN allocation.
    pub fn on_listener_closed(
        &mut self,
        listener: ListenerId,
        reason: &Result<(), io::Error>,
        now: Instant,
    ) -> bool {
        self.due = true;
        self.turn.on_listener_closed(listener)
            || self.relayed.on_listener_closed(listener, reason, &self.metrics, now)
    }

    fn update_connection_counts(&mut self, now: Instant) {
        let open = self.connections.len();
        let udp = self.connections.values().filter(|connection| connection.udp).count();
        self.apply_event(Event::Connections { open, udp }, now);
    }

    fn on_dial_back_result(
        &mut self,
        DialBackResult { addr, outcome }: DialBackResult,
        now: Instant,
    ) {
        tracing::debug!(target: "nsn::nat", %addr, ?outcome, "dial-back finished");
        self.poll_service_addrs(now);
        if !self.service_addrs.on_dial_back(&addr, outcome, now) {
            self.metrics.count_dial_back(&outcome);
            self.apply_event(Event::DialBack { addr, outcome }, now);
        } else if self.service_addrs.take_failed_mapping() {
            self.background.remap();
        }
    }

    fn on_uplink_changed(&mut self, change: UplinkChange, now: Instant) {
        let Uplink { v4, v6 } = change.uplink;
        tracing::info!(target: "nsn::nat", ?v4, ?v6, "uplink changed, or the machine has slept");
        self.metrics.count_network_change();
        self.forwarding = None;
        self.relayed.shared.lock().forget_quic_failures();
        self.observed_ports.on_network_change(now);
        self.is_addr_outdated = true;
        self.turn.on_network_change();
        for family in &change.families {
            self.service_addrs.forget(*family);
        }
        self.background.set_uplink(change.clone());
        self.map_ports();
        self.apply_event(Event::UplinkChanged(change), now);
    }

    /// Reads the uplink, and updates the status and the metrics. Returns whether the uplink has
    /// changed.
    pub fn on_tick(&mut self, now: Instant) -> bool {
        let reading = self.has_network.then(|| read_uplink(self.may_hide_ipv6));
        let change = reading.and_then(|uplink| self.uplink.on_reading(Reading::now(uplink)));
        let has_changed = change.is_some();
        match change {
            Some(change) => self.on_uplink_changed(change, now),
            // Not before the next tick, by which the old mappings have ended.
            None => self.update_candidates(now),
        }
        self.forwarding =
            self.forwarding.or(self.service_addrs.forwarded_ip(self.uplink()).map(Forwarding::new));
        self.due = true;
        let verdict = self.reachability.verdict(now);
        let (state, nat) = (verdict.state, verdict.nat);
        if (state, nat) != (self.last_status.state, self.last_status.nat) {
            let (state, nat, percent) = (state.label(), nat.label(), verdict.confidence);
            tracing::info!(target: "nsn::nat", state, nat, percent, "NAT status changed");
        }
        // Allow a UDP attempt from time to time, as only a UDP connection can show that UDP works
        // again.
        let blocked = verdict.state == ReachabilityState::UdpBlocked;
        let since = |at: Instant| now.saturating_duration_since(at);
        let trial = blocked && self.udp_tried.is_none_or(|at| since(at) >= self.seen_retry);
        if trial || !blocked {
            self.udp_tried = Some(now);
        }
        self.relayed.shared.set_udp_usable(!blocked, trial);
        self.turn.on_tick(&verdict, self.reflexive_addresses(), now);
        self.last_status = verdict;
        self.metrics.update(&self.reachability, &verdict);
        self.background.update_metrics(&self.metrics.mapping);
        has_changed
    }

    /// The uplink; without routes if the overlay has no network.
    pub fn uplink(&self) -> Uplink {
        self.uplink.current()
    }

    /// Reflexive addresses from STUN servers, followed by this node's other addresses.
    fn reflexive_addresses(&self) -> Vec<SocketAddr> {
        let own_addrs = self.reachability.addresses();
        let own_addrs =
            own_addrs.iter().filter_map(|(addr, _)| Some(SocketAddr::new(ip_of(addr)?, 0)));
        self.background.reflexive_addresses().chain(own_addrs).collect()
    }

    /// Executes pending actions, and returns those for the swarm. Called after every event.
    pub fn advance(&mut self, behaviour: &mut Behaviour, now: Instant) -> Vec<Effect> {
        if !std::mem::take(&mut self.due) {
            return Vec::new();
        }
        let mut effects = self.turn.advance(&mut behaviour.turn_rendezvous, now);
        let client = &mut behaviour.autonat_client;
        for (id, families) in self.identified.drain(..) {
            client.on_advertised(id, &families);
        }
        let servers = client.has_servers();
        if servers {
            self.poll_service_addrs(now);
        }
        for (addr, avoid) in self.service_tests.drain(..) {
            if !client.request_dial_back(addr.clone(), avoid.as_slice()) {
                self.service_addrs.on_dial_back(&addr, DialBack::Unanswered, now);
            }
        }
        for action in self.reachability.poll(servers, now) {
            match action {
                Action::Advertise(addr) => effects.push(Effect::Advertise(addr)),
                Action::Withdraw(addr) => {
                    tracing::info!(target: "nsn::nat", %addr, "external address withdrawn: no longer reachable");
                    effects.push(Effect::Withdraw(addr));
                }
                Action::Test { addr, avoid } => {
                    if !client.request_dial_back(addr.clone(), &avoid) {
                        let outcome = DialBack::Unanswered;
                        self.reachability.on_event(Event::DialBack { addr, outcome }, now);
                    }
                }
                Action::StartStunRound { discover } => self.background.start_stun_round(discover),
                Action::RequestMappings => self.background.remap(),
            }
        }
        if effects.iter().any(|effect| matches!(effect, Effect::Advertise(_))) {
            // libp2p lists the newest address first, and keeps 20. Those of the uplink have to stay
            // ahead of those of containers.
            let is_uplink = |ip| self.uplink().source(Family::of(ip)) == Some(ip);
            let first =
                self.reachability.advertised().filter(|addr| ip_of(addr).is_some_and(is_uplink));
            effects.extend(first.cloned().map(Effect::Advertise));
        }
        let is_outdated = std::mem::take(&mut self.is_addr_outdated);
        let observed_addrs = std::mem::take(&mut self.observed_addrs);
        if let Some(punch) = behaviour.dcutr.as_mut() {
            if is_outdated {
                punch.clear_observed_addrs();
            }
            for addr in &observed_addrs {
                punch.add_observed_addr(addr);
            }
        }
        effects.extend(self.finished_probes.drain(..).map(Effect::Close));
        effects.extend(self.observe_ports(now).map(Effect::Dial));
        // Peers with IPv6 alone want shards too.
        let needs_ipv6 = self.service_ports.shards.is_some()
            && !self.reachability.advertised().filter_map(ip_of).any(|ip| ip.is_ipv6());
        let (reach, server) = (self.reachability.reach(), &mut behaviour.relay_server);
        effects.extend(self.relayed.advance(reach, needs_ipv6, server, &self.metrics, now));
        self.background.send_requests();
        effects
    }

    fn poll_service_addrs(&mut self, now: Instant) {
        if let Some(arrivals) = &self.service_ports.arrivals {
            let tests =
                self.service_addrs.poll(|service, family| arrivals.last(service, family), now);
            self.service_tests.extend(tests);
        }
    }

    /// Handles the result of [`Effect::Listen`].
    pub fn on_listen(
        &mut self,
        address: &Multiaddr,
        result: Result<ListenerId, TransportError<io::Error>>,
        now: Instant,
    ) {
        match CircuitAddr::parse(address) {
            Some(circuit) => self.relayed.on_listen(&circuit.relay, result, now),
            None => self.turn.on_listen(result),
        }
    }

    /// Stops the background tasks that are not needed during shutdown: closes the STUN socket and
    /// removes all port mappings.
    pub fn close(&mut self) {
        self.background.close();
    }

    /// Releases the TURN allocation. Call after the connections through it have closed.
    pub fn release_turn_allocation(&mut self) {
        self.turn.close();
    }
}

/// Returns the port of a listen address that a router can map.
fn port_of(addr: &Multiaddr, policy: AddressPolicy) -> Option<Port> {
    let ip = ip_of(addr)?;
    let (transport, port) = match addr.iter().nth(1)? {
        Protocol::Udp(port) => (Transport::Udp, port),
        Protocol::Tcp(port) => (Transport::Tcp, port),
        _ => return None,
    };
    // Loopback addresses count only where all nodes run on one machine.
    let is_mappable = if ip.is_ipv4() {
        !ip.is_loopback() || policy == AddressPolicy::Any
    } else {
        AddressPolicy::Global.allows_ip(ip)
    };
    is_mappable.then_some(Port::new(transport, port))
}

/// Reads the uplink. If IPv6 would reveal the line behind a VPN, it counts as having no route, so that it
/// is neither advertised, mapped nor dialled.
fn read_uplink(may_hide_ipv6: bool) -> Uplink {
    let uplink = Uplink::read();
    let is_hidden = may_hide_ipv6 && is_ipv6_beside_vpn(uplink);
    set_ipv6_hidden(is_hidden);
    Uplink { v6: uplink.v6.filter(|_| !is_hidden), ..uplink }
}
