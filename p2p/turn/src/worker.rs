//! The task that keeps an allocation: selects the server, and retries after failures.

use super::{
    client::Client,
    config::{TurnConfig, TurnServer, TurnTransport},
    credentials::{Credentials, CredentialsError},
    event::{Allocation, AllocationRules},
    metrics::TurnMetrics,
    outcome::TurnOutcome,
    server_rotation::ServerRotation,
    server_socket::ServerSocket,
    session::Session,
    socket::RelayedSockets,
};
use crate::AddressPolicy;
use nsn_base::{resolver::Resolver, uplink::has_route};
use std::{
    net::{IpAddr, SocketAddr},
    time::Instant,
};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep_until, timeout},
};

/// Commands to the worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TurnCommand {
    /// Whether an allocation is wanted.
    SetWanted(bool),
    /// This node's address may have changed: refresh the allocation to see whether it still exists.
    Renew,
    /// Create permissions for these addresses. The event [`TurnEvent::Permitted`] with this token
    /// reports the result.
    Permit {
        /// Identifies the command.
        token: u64,
        /// The addresses.
        ips: Vec<IpAddr>,
    },
}

/// Events of the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnEvent {
    /// An allocation was created, and its socket is offered to the transport.
    Opened {
        /// The relayed address.
        relayed: SocketAddr,
        /// This node's reflexive address, as the server sees it.
        mapped: Option<SocketAddr>,
    },
    /// The allocation has ended.
    Lost {
        /// The relayed address.
        relayed: SocketAddr,
    },
    /// Whether at least one of the addresses has a permission.
    Permitted {
        /// The token of the command.
        token: u64,
        /// Whether there is a permission.
        any: bool,
    },
}

/// State of the worker, for the node's status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllocationState {
    /// The current or last server.
    pub server: Option<TurnServer>,
    /// The current allocation.
    pub allocation: Option<Allocation>,
    /// Number of IP addresses with a permission.
    pub permissions: usize,
    /// Number of channels.
    pub channels: usize,
    /// Why the last allocation failed or ended.
    pub last: Option<TurnOutcome>,
}

/// The worker's ends of its channels.
pub struct WorkerChannels {
    /// Commands to the worker.
    pub commands: mpsc::Receiver<TurnCommand>,
    /// Events of the worker.
    pub events: mpsc::Sender<TurnEvent>,
    /// Its state.
    pub state: watch::Sender<AllocationState>,
    /// Where it offers its sockets to the transport.
    pub sockets: RelayedSockets,
}

/// Keeps one allocation while it is wanted. Uses one socket, two datagram queues, the memory of
/// [`Client`], and 64 KB more over TCP.
pub struct Worker {
    pub(super) config: TurnConfig,
    policy: AddressPolicy,
    pub(super) channels: WorkerChannels,
    pub(super) metrics: TurnMetrics,
    wanted: bool,
}

/// Why the worker stopped using a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopReason {
    /// The node is shutting down.
    Closed,
    /// No allocation is wanted any more.
    Unwanted,
    /// The reason, and whether there was an allocation.
    Failed(TurnOutcome, bool),
}

impl Worker {
    /// The worker, which does nothing before [`Self::run`].
    pub fn new(
        config: &TurnConfig,
        policy: AddressPolicy,
        channels: WorkerChannels,
        metrics: TurnMetrics,
    ) -> Self {
        Self { config: config.clone(), policy, channels, metrics, wanted: false }
    }

    /// Runs until the command channel is closed, and then releases the allocation, within
    /// `release_timeout`.
    pub async fn run(mut self) {
        let servers = self.config.servers.clone();
        let mut rotation = ServerRotation::new(&self.config);
        let mut known_credentials = None;
        loop {
            if !self.wanted {
                match self.channels.commands.recv().await {
                    Some(command) => self.on_idle_command(command).await,
                    None => return,
                }
                continue;
            }
            let events = self.channels.events.clone();
            let credentials = tokio::select! {
                credentials = self.config.load_credentials() => credentials,
                () = events.closed() => return,
            };
            let usable_credentials = credentials.as_ref().ok().cloned();
            if known_credentials != usable_credentials {
                rotation.on_new_credentials();
                known_credentials = usable_credentials;
            }
            let now = Instant::now();
            let index = match rotation.next(now) {
                Ok(index) => index,
                Err(Some(at)) => {
                    // Look for new credentials meanwhile.
                    if !self.pause(at.min(now + self.config.retry)).await {
                        return;
                    }
                    continue;
                }
                Err(None) => return,
            };
            let Some(server) = servers.get(index) else { return };
            let reason = Box::pin(self.use_server(server, credentials)).await;
            tracing::debug!(target: "nsn::nat", %server, ?reason, "stopped using TURN server");
            match reason {
                StopReason::Closed => return,
                StopReason::Unwanted => self.wanted = false,
                StopReason::Failed(outcome, had_allocation) => {
                    self.metrics.count_lost_allocation(outcome);
                    self.channels.state.send_modify(|state| state.last = Some(outcome));
                    rotation.on_failed(index, outcome, had_allocation, Instant::now());
                }
            }
        }
    }

    /// Waits until `ends`, or until no allocation is wanted any more. Returns false if the node
    /// shuts down.
    async fn pause(&mut self, ends: Instant) -> bool {
        while self.wanted {
            tokio::select! {
                () = sleep_until(ends.into()) => return true,
                command = self.channels.commands.recv() => match command {
                    Some(command) => self.on_idle_command(command).await,
                    None => return false,
                }
            }
        }
        true
    }

    /// Handles a command while there is no allocation.
    async fn on_idle_command(&mut self, command: TurnCommand) {
        match command {
            TurnCommand::SetWanted(wanted) => self.wanted = wanted,
            TurnCommand::Renew => {}
            TurnCommand::Permit { token, .. } => {
                self.send_events([TurnEvent::Permitted { token, any: false }]).await
            }
        }
    }

    pub(super) async fn send_events(&self, events: impl IntoIterator<Item = TurnEvent>) {
        for event in events {
            // Fails only if the receiver is dropped.
            let _ = self.channels.events.send(event).await;
        }
    }

    /// Uses the first address of a server that answers, until there is a reason to stop.
    async fn use_server(
        &mut self,
        server: &TurnServer,
        credentials: Result<Option<Credentials>, CredentialsError>,
    ) -> StopReason {
        self.channels.state.send_modify(|state| state.server = Some(server.clone()));
        let credentials = match credentials {
            Ok(credentials) => credentials,
            Err(error) => {
                tracing::warn!(target: "nsn::nat", %error, "cannot load TURN credentials");
                return StopReason::Failed(TurnOutcome::Credentials, false);
            }
        };
        let events = self.channels.events.clone();
        let resolved = tokio::select! {
            resolved = self.resolve(server) => resolved,
            () = events.closed() => return StopReason::Closed,
        };

        // One at a time, since each that answers would make an allocation.
        let mut reason = StopReason::Failed(TurnOutcome::Unresolved, false);
        for addr in resolved {
            reason = self.use_address(server, addr, credentials.as_ref()).await;
            if !matches!(
                reason,
                StopReason::Failed(TurnOutcome::Timeout | TurnOutcome::Unreachable, false)
            ) {
                break;
            }
        }
        reason
    }

    /// Uses an address of a server, and those to which it redirects.
    async fn use_address(
        &mut self,
        server: &TurnServer,
        mut addr: SocketAddr,
        credentials: Option<&Credentials>,
    ) -> StopReason {
        let events = self.channels.events.clone();
        let mut tried = vec![addr];
        loop {
            let opened = tokio::select! {
                opened = ServerSocket::open(server.transport, addr, self.config.timeout) => opened,
                () = events.closed() => return StopReason::Closed,
            };
            let socket = match opened {
                Ok(socket) => socket,
                Err(outcome) => return StopReason::Failed(outcome, false),
            };
            let rules = self.rules(server.transport, addr);
            let client = Client::new(rules, credentials.cloned(), Instant::now());
            match Session::new(self, client, socket).run().await {
                Ok(reason) => return reason,
                Err(next) => {
                    let is_allowed = next.port() != 0
                        && next.is_ipv4() == addr.is_ipv4()
                        && self.policy.allows_ip(next.ip())
                        && !tried.contains(&next);
                    if !is_allowed || tried.len() > self.config.redirects {
                        return StopReason::Failed(TurnOutcome::Redirect, false);
                    }
                    tried.push(next);
                    addr = next;
                }
            }
        }
    }

    /// The addresses of a server. Those with a route come first, then IPv4, since that is where NATs are.
    async fn resolve(&self, server: &TurnServer) -> Vec<SocketAddr> {
        let lookup = Resolver::for_settings().sockets(&server.host, server.port);
        let found = timeout(self.config.resolve_timeout, lookup).await;

        let mut addrs = found.ok().and_then(Result::ok).unwrap_or_default();
        addrs.sort_by_cached_key(|addr| (!has_route(addr.ip()), !addr.is_ipv4()));
        addrs
    }

    fn rules(&self, transport: TurnTransport, server: SocketAddr) -> AllocationRules {
        let TurnConfig { lifetime, keep_alive, max_peers, idle, timeout, .. } = self.config;
        let (stream, timeouts, keep_alive) = match transport {
            TurnTransport::Udp => {
                let timeouts = self.config.retransmit.iter().map(|wait| **wait).collect();
                (false, timeouts, Some(keep_alive))
            }
            TurnTransport::Tcp => (true, vec![timeout], None),
        };
        let (policy, v6) = (self.policy, server.is_ipv6());
        AllocationRules { timeouts, lifetime, keep_alive, stream, max_peers, idle, policy, v6 }
    }
}
