//! Background tasks: STUN and port mapping. Holds their channels and results, and the
//! requests that a busy task has not accepted yet.

use crate::{
    Identity, Multiaddr, Settings,
    metrics::MappingMetrics,
    router::{self, MappingAskView, MappingCommand, MappingState, MappingView, Port},
    stun::{self, RoundResult, StunReport, StunServers, StunView},
};
use nsn_base::{
    Tasks,
    uplink::{Family, UplinkChange},
};
use std::{net::SocketAddr, time::Instant};
use tokio::sync::{mpsc, watch};

/// Capacity of the queue of mapping events; 400 bytes each.
const MAPPING_EVENT_QUEUE: usize = 64;

/// What the key of the port mappings' nonces is derived for.
const NONCE_KEY: &[u8] = b"nsn port mapping nonce 1";

/// Event from a background task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A STUN round has ended.
    StunRound {
        /// The results.
        report: StunReport,
        /// Whether the round used a new socket, whose public port is another one.
        is_new_socket: bool,
    },
    /// The router has created a port mapping of this port, with this external address.
    Mapped(Port, Multiaddr),
    /// Such a port mapping has ended.
    Unmapped(Port, Multiaddr),
    /// The router has restarted or has another public address. All mappings are being requested again.
    RouterChanged,
}

/// Channels to the STUN worker.
struct StunChannels {
    /// Whether the round is to discover.
    requests: mpsc::Sender<bool>,
    results: mpsc::Receiver<RoundResult>,
}

/// Channels to the mapping worker.
struct MappingChannels {
    commands: mpsc::Sender<MappingCommand>,
    events: mpsc::Receiver<Event>,
    state: watch::Receiver<MappingState>,
}

/// The tasks, which end when this is closed or dropped.
pub struct BackgroundTasks {
    stun: Option<StunChannels>,
    stun_servers: StunServers,
    /// Whether the next STUN round is to discover, until the worker accepts it.
    next_stun_round: Option<bool>,
    mapping: Option<MappingChannels>,
    /// A change of the uplink, until the worker accepts it.
    next_uplink: Option<UplinkChange>,
    /// Ports to map, until the worker accepts the list.
    next_ports: Option<Vec<Port>>,
    /// Whether the worker still needs the request to map the ports again.
    remap: bool,
}

impl BackgroundTasks {
    /// Starts the tasks that the settings enable; none without `has_network`.
    pub fn start(
        Settings { stun, mapping, policy }: Settings<'_>,
        has_network: bool,
        identity: &Identity,
        metrics: &MappingMetrics,
        tasks: &Tasks,
    ) -> Self {
        let stun_servers = StunServers::new(&stun.servers);
        let stun = (has_network && !stun.servers.is_empty()).then(|| {
            let (request_sender, request_receiver) = mpsc::channel(1);
            let (result_sender, results) = mpsc::channel(1);
            let outcomes = metrics.stun_answers.clone();
            let worker = stun::Worker::new(stun, policy, outcomes);
            tasks.spawn(worker.run(request_receiver, result_sender));
            StunChannels { requests: request_sender, results }
        });
        let mapping = (has_network && mapping.enabled.is_enabled(policy)).then(|| {
            // One of each kind.
            let (commands, command_receiver) = mpsc::channel(3);
            let (event_sender, events) = mpsc::channel(MAPPING_EVENT_QUEUE);
            let (state_sender, state) = watch::channel(MappingState::default());
            // Only keys of other types than ed25519 may have no secret to derive one from.
            let nonce_key = identity.keypair().derive_secret(NONCE_KEY);
            let worker = router::Worker::new(
                mapping,
                policy,
                nonce_key.unwrap_or_else(rand::random),
                command_receiver,
                event_sender,
                state_sender,
                metrics.mapping_answers.clone(),
            );
            tasks.spawn(worker.run());
            MappingChannels { commands, events, state }
        });
        Self {
            stun,
            stun_servers,
            next_stun_round: None,
            mapping,
            next_uplink: None,
            next_ports: None,
            remap: false,
        }
    }

    /// Waits for the next event, forever if there are no tasks. Cancel-safe.
    pub async fn next(&mut self) -> Event {
        let round = async { self.stun.as_mut()?.results.recv().await };
        let mapping = async { self.mapping.as_mut()?.events.recv().await };
        tokio::select! {
            Some(round) = round => {
                self.stun_servers.on_round(&round, Instant::now());
                let RoundResult { report, is_new_socket, .. } = round;
                Event::StunRound { report, is_new_socket }
            }
            Some(event) = mapping => event,
            else => std::future::pending().await,
        }
    }

    /// Requests a STUN round, which includes the discovery of the NAT's behaviour if this or a
    /// pending request asks for it.
    pub fn start_stun_round(&mut self, discover: bool) {
        *self.next_stun_round.get_or_insert(false) |= discover;
    }

    /// Sets the listen ports to map.
    pub fn set_ports(&mut self, ports: Vec<Port>) {
        self.next_ports = Some(ports);
    }

    /// Sets the uplink. Mappings of the changed families end, and are requested again.
    pub fn set_uplink(&mut self, mut change: UplinkChange) {
        change.families.extend(self.next_uplink.take().into_iter().flat_map(|it| it.families));
        change.families.sort_unstable();
        change.families.dedup();
        self.next_uplink = Some(change);
    }

    /// Requests all port mappings again.
    pub fn remap(&mut self) {
        self.remap = true;
    }

    /// Sends pending requests, as far as the tasks accept them now.
    pub fn send_requests(&mut self) {
        if let (Some(channels), Some(request)) = (&self.stun, self.next_stun_round)
            && channels.requests.try_send(request).is_ok()
        {
            self.next_stun_round = None;
        }
        if let Some(channels) = &self.mapping {
            if let Some(change) = &self.next_uplink {
                // Nothing is mapped before the worker knows the uplink.
                if channels.commands.try_send(MappingCommand::Uplink(change.clone())).is_err() {
                    return;
                }
                self.next_uplink = None;
            }
            if let Some(ports) = &self.next_ports
                && channels.commands.try_send(MappingCommand::MapPorts(ports.clone())).is_ok()
            {
                self.next_ports = None;
            }
            if self.remap && self.next_ports.is_none() {
                self.remap = channels.commands.try_send(MappingCommand::Retry).is_err();
            }
        }
    }

    /// Returns the reflexive address in the last response of each STUN server.
    pub fn reflexive_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.stun_servers.reflexive_addresses()
    }

    /// Returns the last result of each STUN server, in the order of the configuration.
    pub fn stun_views(&self, now: Instant) -> Vec<StunView> {
        self.stun_servers.views(now)
    }

    /// Returns the active port mappings, and the last attempt for each port and method.
    pub fn mapping_views(&self, now: Instant) -> (Vec<MappingView>, Vec<MappingAskView>) {
        let channels = self.mapping.as_ref();
        channels.map(|channels| channels.state.borrow().views(now)).unwrap_or_default()
    }

    /// Returns the external addresses of a port's mappings, those with the requested ports first.
    pub fn external_addresses(&self, port: Port, family: Family) -> Vec<SocketAddr> {
        let Some(channels) = &self.mapping else { return Vec::new() };
        let state = channels.state.borrow();
        let mapped = state.active.iter().filter(|active| active.port == port).map(|it| it.external);

        let mut addrs: Vec<_> = mapped.filter(|addr| Family::of(addr.ip()) == family).collect();
        addrs.sort_by_key(|addr| port.external_ports().take_while(|it| *it != addr.port()).count());
        addrs
    }

    /// Whether the IPv4 router has refused the last request for a port by any method.
    pub fn is_refused(&self, port: Port) -> bool {
        self.mapping.as_ref().is_some_and(|channels| channels.state.borrow().is_refused(port))
    }

    /// Updates the gauges of the port mappings.
    pub fn update_metrics(&self, metrics: &MappingMetrics) {
        match &self.mapping {
            Some(channels) => metrics.update(&channels.state.borrow().active),
            None => metrics.update(&[]),
        }
    }

    /// Closes the STUN socket and removes all port mappings.
    pub fn close(&mut self) {
        self.stun = None;
        self.mapping = None;
    }
}
